/**
 * A file on which all others depend holds its content twice, each copy in pages of its own, so that damage to one of them harms
 * nothing. Two files would not do: after a crash they could differ, and the older one could need what was removed since. Older
 * versions wrote one copy.
 */
import { roundUp } from '../../../base/bytes.ts'
import { isFull } from './disk-failure.ts'
import { type HeldFile, LogError } from '../durable-log.ts'
import { PAGE_BYTES } from '../format/frame.ts'
import { type DiskDirectory, readWholeFile, replaceFile } from './files.ts'

export function writeTwice(target: DiskDirectory, name: string, content: Buffer): Promise<void> {
  return replaceFile(target, name, [twice(content)])
}

/** The file as `writeTwice` would make it, for a backup. */
export function heldTwice(name: string, content: Buffer): HeldFile {
  const bytes = twice(content)
  return { name, bytes: bytes.length, content: bytes.toString('base64') }
}

/** Replaces a file that can be used as it is. On a full volume it stays, and the next start tries again. */
export async function rewrite(target: DiskDirectory, name: string, content: Buffer): Promise<void> {
  try {
    await writeTwice(target, name, content)
  } catch (error) {
    if (!isFull(error)) throw error
  }
}

export interface ReadEitherOptions<T> {
  /** Of one copy. */
  readonly bytesMax: number
  /** Returns undefined for anything but a whole and intact copy. */
  readonly decode: (copy: Buffer) => T | undefined
  /** Only with it, a damaged file is written again: a backup may lie where nobody can write. */
  readonly onRepair?: ((corruption: LogError) => void) | undefined
}

/** Reads the content from a copy that is intact. Undefined if neither is intact. */
export async function readEither<T>(
  target: DiskDirectory,
  name: string,
  { bytesMax, decode, onRepair }: ReadEitherOptions<T>,
): Promise<T | undefined> {
  const path = `${target.directory}/${name}`
  const bytes = await readWholeFile(target.disk, path, 2 * roundUp(bytesMax, PAGE_BYTES))
  if (bytes === undefined) return undefined
  for (const copy of copiesIn(bytes)) {
    const value = decode(copy)
    if (value === undefined) continue
    const whole = twice(copy)
    if (onRepair === undefined || whole.equals(bytes)) return value
    const message = `${path} was damaged; it is written again from an intact copy`
    if (whole.length === bytes.length) onRepair(new LogError('damaged', message, { path }))
    await rewrite(target, name, copy)
    return value
  }
  return undefined
}

function twice(content: Buffer): Buffer {
  const second = roundUp(content.length, PAGE_BYTES)
  const bytes = Buffer.alloc(second + content.length)
  bytes.set(content)
  bytes.set(content, second)
  return bytes
}

/** What may be a copy: the whole file if an older version wrote it, or else its two parts. */
function copiesIn(bytes: Buffer): Buffer[] {
  const second = roundUp(bytes.length / 2, PAGE_BYTES)
  if (bytes.length <= second) return [bytes]
  return [bytes, bytes.subarray(0, bytes.length - second), bytes.subarray(second)]
}
