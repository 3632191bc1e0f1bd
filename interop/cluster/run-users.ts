/**
 * `node interop/cluster/run-users.ts directory|minio|bookkeeper`: the stored users of three nodes go through concurrent changes,
 * a killed node, commands on the storage, a restart of all nodes, a backup and a restore.
 */
import { mkdirSync } from 'node:fs'
import { basename, join } from 'node:path'
import { endOnSignals } from '../../scripts/harness/child.ts'
import { startMillrace, withDirectory } from '../server.ts'
import { fetchPravega } from '../servers/pravega.ts'
import { Cluster, STORAGES, startStorage } from './nodes.ts'
import { changeOn, expectToken, startWithAdmin } from './users.ts'

const kind = STORAGES.find((one) => one === process.argv[2])
if (kind === undefined) {
  console.error(`Name one of: ${STORAGES.join(', ')}`)
  process.exit(2)
}
endOnSignals()
if (kind === 'bookkeeper') await fetchPravega()
await withDirectory(async (directory) => {
  await using storage = await startStorage(kind)
  const settings = storage.settingsFor(directory)
  Object.assign(process.env, settings.env)
  const onStorage = (...args: string[]): Promise<unknown> =>
    startMillrace([...args, ...settings.args]).result()
  await using cluster = await startWithAdmin({ directory, ...settings })
  const { nodes } = cluster

  const tokens = await Promise.all(
    Array.from({ length: 30 }, async (_, nth) => {
      const { secret } = await changeOn(nodes[nth % nodes.length]!, {
        kind: 'addToken',
        name: `admin/t${nth}`,
      })
      await expectToken(nodes, secret!, 'accepted')
      return secret!
    }),
  )
  const expectRemoved = async (count: number, on = nodes): Promise<void> => {
    for (const [nth, token] of tokens.entries())
      await expectToken(on, token, nth < count ? 'unauthenticated' : 'accepted')
  }
  console.log('ok   concurrent changes through all nodes')

  await onStorage('token', 'remove', 'admin/t0')
  await expectRemoved(1)
  const backups = join(directory, 'backups')
  await onStorage('backup', backups)
  console.log('ok   a command on the storage, while nodes run')

  await nodes[0]!.server.child.kill()
  await changeOn(nodes[1]!, { kind: 'removeToken', name: 'admin/t1' })
  await expectRemoved(2, nodes.slice(1))
  console.log('ok   a change just after a node was killed')

  await cluster.kill()
  await onStorage('token', 'remove', 'admin/t2')
  await cluster.startAll()
  await expectRemoved(3)
  await cluster.stop()
  await onStorage('verify')
  console.log('ok   a command on the storage, after all nodes were killed')

  const second = join(directory, `${basename(directory)}-restored`)
  mkdirSync(second)
  const target = storage.settingsFor(second)
  await startMillrace(['restore', backups, ...target.args]).result()
  await using restored = await Cluster.start({ directory: second, ...target })
  await expectRemoved(1, restored.nodes)
  console.log("ok   a restored cluster has the backup's users")
})
console.log('users passed')
