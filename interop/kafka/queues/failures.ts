/** Where the cases with `kill -9` run, and how they kill servers. */
import { startStorage } from '../../cluster/nodes.ts'
import { deployCluster, type Deployment } from '../../deployment.ts'
import { onServer } from '../scene.ts'

/** Like `onServer`, with three nodes on MinIO. */
export const onMinio: typeof onServer = async (topics, action) => {
  await using minio = await startStorage('minio')
  await onServer(topics, action, [], (options) => deployCluster(options, minio))
}

/** Kills each process in turn, and starts it again. `untilProgress` runs after each start, and in a cluster also while a node is down. */
export async function killEachServer(server: Deployment, untilProgress: () => Promise<void>): Promise<void> {
  const { cluster } = server
  if (cluster === undefined) return server.crash().then(untilProgress)
  for (const node of cluster.nodes) {
    await node.server.child.kill()
    await cluster.untilServedBy(cluster.nodes.filter((one) => one !== node))
    await untilProgress()
    await node.start()
    await cluster.untilServedBy()
    await untilProgress()
  }
}
