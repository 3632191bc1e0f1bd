/** Lets the command line recognize the directories that a cluster leaves without a store. */
import type { Disk } from '../base/host.ts'
import { refuseClusterDirectory } from '../segment-store/identity.ts'

/** See `refuseClusterDirectory`. */
export async function checkNotOfCluster(disk: Disk, directory: string): Promise<void> {
  await refuseClusterDirectory({ disk, directory }, await disk.list(directory).catch(() => []))
}
