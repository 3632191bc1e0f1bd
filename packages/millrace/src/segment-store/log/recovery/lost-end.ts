/**
 * When a start refuses to go on: the newest frames are missing or cannot be read, and going on would cut them for good. A user who cannot get
 * them back creates a file that gives them up.
 */
import { LogError } from '../durable-log.ts'
import type { Manifest } from '../format/manifest.ts'
import { type FrameHeader, lastSequence } from '../format/frame.ts'
import { logName } from '../format/names.ts'
import type { FoundFile, Inventory } from './inventory.ts'

export type FoundLog = Pick<Inventory, 'files' | 'names'> & { readonly manifest: Manifest }

/** The disk cannot read a place where frames were written that may be acknowledged. */
export class HiddenFrames extends LogError {
  /** The last of them. */
  readonly through: number
  /** How many pages cannot be read. */
  readonly pages: number

  constructor({ path }: FoundFile, position: number, { through, pages }: { through: number; pages: number }) {
    const message = `The disk cannot read all of ${path}, and events may be there that were acknowledged. Try again, or create ${path}.lost to go on without them`
    super('damaged', message, { path, position })
    this.through = through
    this.pages = pages
  }
}

/** Whether a user goes on without the end of the log. What they gave up earlier says nothing about the present end. */
export function isAbandoned({ names, manifest }: FoundLog): boolean {
  return [...names.abandoned].some((fileNumber) => fileNumber >= manifest.end.fileNumber)
}

/**
 * The anchor tells of a frame in each file. If neither that frame nor anything of its file is there, the newest file is missing, and nothing else knows
 * what was in it. Going on without it would cut its frames for good, also for a user who can still put it back.
 */
export function checkNewestFile(
  { files, manifest }: FoundLog,
  { directory, headers }: { directory: string; headers: readonly FrameHeader[] },
): void {
  const { fileNumber, epoch } = manifest.end
  // A start that has begun a later epoch had all files.
  const isKnown = (file: FoundFile): boolean =>
    file.header !== undefined && (file.fileNumber === fileNumber || file.header.epoch > epoch)
  if (files.some(isKnown)) return
  // An earlier epoch may have headers of frames that were cut, and whose sequences were used again.
  const isLast = (header: FrameHeader): boolean =>
    header.epoch >= epoch && lastSequence(header) >= manifest.durableThrough
  if (manifest.durableThrough === 0 || headers.some(isLast)) return
  const path = `${directory}/${logName(fileNumber)}`
  throw new LogError(
    'damaged',
    `${path} is missing or has lost its content, and with it events that were acknowledged. Put it back, or create ${path}.lost to go on without them`,
    { path },
  )
}
