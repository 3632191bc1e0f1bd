/** Lets the command line recognize the directories that a cluster leaves without a store. */
import type { Disk } from '../base/host.ts'
import { IDENTITY_NAME, refuseClusterDirectory } from '../segment-store/identity.ts'

/** See `refuseClusterDirectory`. */
export async function checkNotOfCluster(disk: Disk, directory: string): Promise<void> {
  await refuseClusterDirectory({ disk, directory }, await disk.list(directory).catch(() => []))
}

/** Whether a directory with these files is a single server's. */
export function holdsStore(names: readonly string[]): boolean {
  return names.includes(IDENTITY_NAME)
}
