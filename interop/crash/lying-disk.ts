/** A planted bug for the crash test: a disk that pretends its last sync before a power failure. */
import type { Disk } from '../../packages/millrace/src/base/host.ts'
import { wrapDisk, wrapFile } from '../../packages/millrace/src/testing/disks/wrapped-disk.ts'

export interface LyingDisk extends Disk {
  /**
   * Answers the next durable write, which is one of the log, without a sync, and calls back. If it has only a mark, nothing is lost. Later syncs
   * are never answered, as if the power had failed: after a second lie the log itself would notice that frames are missing before others, and refuse to open.
   */
  lie(onLied: () => void): void
}

/**
 * Wraps a disk that forgets what was not synced. A kill then loses what the pretended sync acknowledged, and nothing else. The store
 * opens again without complaint: only a comparison with the list of acknowledged events shows the loss.
 */
export function lyingDisk(disk: Disk): LyingDisk {
  let onLied: (() => void) | undefined
  let hasLied = false
  const honestly = (sync: () => Promise<void>): Promise<void> =>
    hasLied ? new Promise(() => undefined) : sync()
  const wrapped = wrapDisk(disk, {
    open: async (path, mode) => {
      const file = await disk.open(path, mode)
      return wrapFile(file, {
        writeDurable: async (pieces, position) => {
          if (onLied === undefined || hasLied) return honestly(() => file.writeDurable(pieces, position))
          hasLied = true
          await file.write(pieces, position)
          onLied()
        },
        sync: () => honestly(() => file.sync()),
      })
    },
    syncDirectory: (path) => honestly(() => disk.syncDirectory(path)),
  })
  return {
    ...wrapped,
    lie: (callback) => {
      onLied = callback
    },
  }
}
