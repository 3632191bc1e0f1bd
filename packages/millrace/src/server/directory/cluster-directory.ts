/** Lets the command line recognize the directories that a cluster leaves without a store. */
import { nodeHost } from '../../base/node/host.ts'
import { IDENTITY_NAME, refuseClusterDirectory } from '../../segment-store/identity.ts'

/** Rejects if the directory is a node's, or its store has moved to a cluster. */
export async function refuseIfOfCluster(directory: string): Promise<void> {
  const { disk } = nodeHost()
  await refuseClusterDirectory({ disk, directory }, await disk.list(directory).catch(() => []))
}

/** Whether a directory with these files is a single server's. */
export function holdsStore(names: readonly string[]): boolean {
  return names.includes(IDENTITY_NAME)
}
