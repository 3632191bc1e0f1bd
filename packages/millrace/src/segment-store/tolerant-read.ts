/** Reads files whose bytes are checked afterwards: what the disk cannot read is then damage like any other. */
import { DiskError, type File } from '../base/host.ts'

const PAGE_BYTES = 4096

/**
 * Reads like `File.read`, but pages that the disk cannot read come as zeros, for which no checksum is right. So one bad sector does
 * not hide what is around it. `onUnreadable` hears why a page cannot be read, and where the read of it began.
 */
export async function tolerantRead(
  file: Pick<File, 'read'>,
  target: Uint8Array,
  position: number,
  onUnreadable?: (error: DiskError, position: number) => void,
): Promise<number> {
  let failure: DiskError
  try {
    return await file.read(target, position)
  } catch (error) {
    if (!(error instanceof DiskError) || error.code !== 'io') throw error
    failure = error
  }
  const middle = position + target.length / 2
  const pages = [Math.floor(middle / PAGE_BYTES), Math.ceil(middle / PAGE_BYTES)]
  const split = pages.map((page) => page * PAGE_BYTES - position).find((at) => at > 0 && at < target.length)
  if (split === undefined) {
    onUnreadable?.(failure, position)
    target.fill(0)
    return target.length
  }
  const filled = await tolerantRead(file, target.subarray(0, split), position, onUnreadable)
  if (filled < split) return filled
  return split + (await tolerantRead(file, target.subarray(split), position + split, onUnreadable))
}
