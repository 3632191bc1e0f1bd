/**
 * The end of the log after a crash. Frames up to `durableThrough` were synced. Later ones may be acknowledged or not, whole or
 * torn, and even whole ones may be only in the page cache. So before any container sees them, the frames that are whole and
 * follow without a gap are written again, to a new file of a new epoch. The others are cut.
 *
 * The new file gets its name when it is synced. Before that, a crash changes nothing that counts. After that, the next start finds the frames
 * there, and ignores their copies in the old files, because those are of an older epoch.
 *
 * If the last file has few frames, all of them are written again, and the file is removed. Otherwise a program that opens the store
 * again and again, each time for a few events, would leave a file each time.
 */
import { roundUp } from '../../../base/bytes.ts'
import type { Disk, File } from '../../../base/host.ts'
import { tolerantRead } from '../../tolerant-read.ts'
import { isFull } from '../files/disk-failure.ts'
import { LogError } from '../durable-log.ts'
import type { Manifest } from '../format/manifest.ts'
import { blockCrc } from '../format/block-crc.ts'
import { FrameScanner } from './frame-scanner.ts'
import {
  blocksPosition,
  bodyBytes,
  encodeMarker,
  endOf,
  ENTRY_BYTES,
  type FrameHeader,
  HEADER_BYTES,
  lastSequence,
  NO_CONTAINER,
  PAGE_BYTES,
  readBody,
  readEntry,
  writeHeader,
} from '../format/frame.ts'
import type { FoundFile } from './inventory.ts'
import { checkNewestFile, type FoundLog, HiddenFrames, isAbandoned } from './lost-end.ts'
import { removeIfThere, withFile } from '../files/files.ts'
import { createLogFile, FIRST_FRAME_POSITION, type LogFile, type LogRun } from '../files/log-file.ts'

export interface NewEpoch {
  readonly run: LogRun
  /** Begins with the frames that were written again, and takes the next ones. */
  readonly file: LogFile
  /** Sequence of the last frame that is kept. */
  readonly sequenceLast: number
  /** Its container. */
  readonly lastContainer: number
  /** The older files that are left. */
  readonly files: readonly FoundFile[]
}

interface Tail {
  /** Frames up to this sequence stay where they are. */
  readonly durableThrough: number
  /** The frames after it, without a gap. Their bodies may be damaged. */
  readonly frames: readonly TailFrame[]
  /** Set if the disk cannot read those that follow. */
  readonly hidden: HiddenFrames | undefined
  /** So many of them were synced and must not be cut. */
  readonly synced: number
  /** Container of the frame `durableThrough`. */
  readonly lastContainer: number
}

interface LastFile {
  readonly file: FoundFile
  readonly tail: Tail
}

interface FoundTail {
  readonly lastEpoch: number
  readonly found: readonly TailFrame[]
  /** The frames that may not have been synced. */
  readonly tail: Tail
  /** The last file with all its frames, if they are few. */
  readonly lastFile: LastFile | undefined
  /** Files after the last frame. */
  readonly unused: readonly FoundFile[]
}

/** A frame or a mark. */
interface TailFrame {
  readonly file: FoundFile
  readonly header: FrameHeader
  /** How many pages the disk cannot read where a frame before it should begin. */
  readonly hiddenBefore: number
  /** Whether the mark that ended its write, or a later frame, comes next, as far as the disk can read. If not, the write was cut short. */
  isWritten: boolean
}

interface TailOptions extends Omit<LogRun, 'epoch' | 'epochStart'> {
  readonly fileBytesFirst: number
}

/** Writes the tail of the log to a new file, and removes files that are of no use then. */
export async function beginEpoch(options: TailOptions, log: FoundLog): Promise<NewEpoch> {
  const { disk, reserve } = options
  const { files, manifest } = log
  const { lastEpoch, found, tail, lastFile, unused } = await findTail(options, log)
  const left = new Set(files)
  const remove = async (file: FoundFile): Promise<void> => {
    await reserve.lend(() => removeIfThere(disk, file.path))
    left.delete(file)
  }
  for (const file of unused) await remove(file)
  // Before the new file, which is smaller if there is no room for both. Otherwise a later start might find none.
  await reserve.restore()
  if (reserve.isShort && (await trimLastFile(disk, { found, tail }).catch(unlessImpossible)))
    await reserve.restore()
  const epoch = Math.max(lastEpoch, manifest.end.epoch) + 1
  const fileNumber = Math.max(manifest.end.fileNumber, files.at(-1)?.fileNumber ?? 0) + 1
  const copy = (frames: Tail): Promise<Omit<NewEpoch, 'files'>> =>
    copyTail(options, { tail: frames, found, epoch, fileNumber })
  if (lastFile !== undefined) {
    const copied = await copy(lastFile.tail).catch(unlessImpossible)
    if (copied !== undefined) {
      // At once: a process that is killed while it reads the log, again and again, must not leave a file each time.
      await copied.file.orClose(remove(lastFile.file))
      return { ...copied, files: [...left] }
    }
  }
  for (let rest = tail; ; ) {
    try {
      return { ...(await copy(rest)), files: [...left] }
    } catch (error) {
      if (isFull(error)) {
        const through = await writeInPlace(disk, rest)
        if (through === rest.durableThrough) throw error
        rest = tailAfter(through, found, through)
        continue
      }
      // One page is a bad sector. More may be a fault that passes, so nothing is decided then.
      if (!(error instanceof HiddenFrames) || (error.pages > 1 && !isAbandoned(log))) throw error
      // The frames stay where they are, with those before them, because a later start may be able to read them.
      await syncFiles(disk, found)
      rest = tailAfter(error.through, found, error.through)
    }
  }
}

/**
 * Gives back what the last file with frames has not used: nothing is written there any more. Without that room, a volume that is full to the last
 * byte might have none for the new file. Resolves with false if there is nothing to give back.
 */
async function trimLastFile(
  disk: Disk,
  { found, tail }: Pick<FoundTail, 'found' | 'tail'>,
): Promise<boolean> {
  const last = found.at(-1)
  // Otherwise synced frames are missing, and may be behind it.
  if (last === undefined || lastSequence(last.header) < tail.durableThrough) return false
  return shorten(disk, last.file, endOf(last.header))
}

/**
 * Removes frames and marks that tell of later frames than the last one that is kept. Otherwise only the files of the new epoch would say that these do not
 * count, and if those were lost, the frames would pass for theirs. Before the new file has its name, since later starts search only the last epoch.
 */
async function removeCut(disk: Disk, found: readonly TailFrame[], sequenceLast: number): Promise<void> {
  for (const { file, header } of found)
    if (lastSequence(header) > sequenceLast) await shorten(disk, file, header.position)
}

/** Resolves with false if the file is no longer than that. */
async function shorten(disk: Disk, file: FoundFile, bytes: number): Promise<boolean> {
  if (bytes >= file.bytes) return false
  await withFile(disk, file.path, 'write', async (opened) => {
    await opened.truncate(bytes)
    file.bytes = bytes
    await opened.sync()
  })
  return true
}

/**
 * Writes frames that may not have been synced once more where they are, because the volume has no room for a copy. Resolves with the sequence of
 * the last one that is whole.
 */
async function writeInPlace(disk: Disk, tail: Tail): Promise<number> {
  let through = tail.durableThrough
  for await (const { file, header, bytes } of intactFrames({ disk }, tail)) {
    await withFile(disk, file.path, 'write', async (opened) => {
      await opened.write([bytes], header.position).catch((error: unknown) => {
        // Some file systems write everything to a new place. What they have taken already has its room.
        if (!isFull(error)) throw error
      })
      await opened.sync()
    })
    through = header.sequence
  }
  return through
}

/** A process that was killed may have left the frames in the page cache alone. */
async function syncFiles(disk: Disk, frames: readonly TailFrame[]): Promise<void> {
  for (const path of new Set(frames.map(({ file }) => file.path))) {
    const file = await disk.open(path, 'write')
    try {
      await file.sync()
    } finally {
      await file.close()
    }
  }
}

/** There is no room, not even for this, or some frames are damaged. */
function unlessImpossible(error: unknown): undefined {
  if (!isFull(error) && !(error instanceof LogError && error.code === 'damaged')) throw error
}

/**
 * Searches the files of the last epoch from the end, until it finds the frames that follow `durableThrough`.
 */
async function findTail(options: TailOptions, log: FoundLog): Promise<FoundTail> {
  const { files, manifest } = log
  const last = files.findLast((file) => file.header !== undefined)?.header
  const epoch = last?.epoch ?? manifest.end.epoch
  let durableThrough = Math.max(manifest.durableThrough, (last?.epochStart ?? 1) - 1)
  let found: TailFrame[] = []
  const unused: FoundFile[] = []
  for (const file of files.toReversed()) {
    if (file.header !== undefined && file.header.epoch !== epoch) break
    const { frames, end, hiddenPages } = await readHeaders(options, file)
    const [next] = found
    // Every write ends with a mark. So one page alone hides no frame after the last that was found. More may, and nobody knows whose.
    const isEndHidden = next === undefined && hiddenPages > 1
    // Without a header, it had no frames that could be read a moment ago.
    const hasReturned = file.header === undefined && frames.length > 0
    if ((isEndHidden || hasReturned) && !isAbandoned(log))
      throw new HiddenFrames(file, end, { through: Number.POSITIVE_INFINITY, pages: hiddenPages })
    if (frames.length === 0 && next === undefined && !file.hasIndex) unused.push(file)
    if (next !== undefined) found[0] = { ...next, hiddenBefore: next.hiddenBefore + hiddenPages }
    found = [...frames, ...found]
    for (const { header } of frames) durableThrough = Math.max(durableThrough, header.durableThrough)
    if (frames.some(({ header }) => header.kind === 'frame' && header.sequence <= durableThrough + 1)) break
  }
  checkNewestFile(log, { directory: options.directory, headers: found.map(({ header }) => header) })
  // If the last durable frame is missing, it may be in a file that only seems unused.
  const isWhole = durableThrough === 0 || found.some(({ header }) => lastSequence(header) === durableThrough)
  const tail = tailAfter(durableThrough, found, durableThrough)
  const lastFile = sparseLastFile(options, { manifest, found, durableThrough })
  return { lastEpoch: epoch, found, tail, lastFile, unused: isWhole ? unused : [] }
}

/**
 * Undefined if the last file has many frames or lacks some. It also stays if a container was shut after its first frame: what such a
 * container had is kept only in files up to that point.
 */
function sparseLastFile(
  { fileBytesFirst }: TailOptions,
  {
    manifest,
    found,
    durableThrough,
  }: { manifest: Manifest; found: readonly TailFrame[]; durableThrough: number },
): LastFile | undefined {
  const [first] = found
  if (first === undefined || found.some(({ file }) => file !== first.file)) return undefined
  const { position, sequence } = first.header
  if (position !== FIRST_FRAME_POSITION || sequence > durableThrough + 1) return undefined
  // Each has a page at least, and there may be tens of thousands.
  if ((durableThrough - sequence) * PAGE_BYTES > fileBytesFirst / 2) return undefined
  if (
    manifest.entries.some(
      ({ quarantinedAt }) => quarantinedAt !== undefined && quarantinedAt.sequence > sequence,
    )
  )
    return undefined
  const tail = tailAfter(sequence - 1, found, durableThrough)
  const isSparse = tail.frames.length >= tail.synced && bytesOf(tail.frames) <= fileBytesFirst / 2
  return isSparse ? { file: first.file, tail } : undefined
}

function bytesOf(frames: readonly TailFrame[]): number {
  return frames.reduce((total, { header }) => total + endOf(header) - header.position, 0)
}

/** The tail that begins after a frame. Frames up to `durableThrough` were synced. */
function tailAfter(sequenceBefore: number, found: readonly TailFrame[], durableThrough: number): Tail {
  const frames: TailFrame[] = []
  let hidden: HiddenFrames | undefined
  let lastContainer = NO_CONTAINER
  for (const one of found) {
    const { kind, sequence, container, previousContainer } = one.header
    if (sequence === sequenceBefore + 1) lastContainer = previousContainer
    if (kind === 'frame' && sequence === sequenceBefore) lastContainer = container
    const next = sequenceBefore + 1 + frames.length
    if (sequence > next) {
      // Each of them has a page of its own. If one of these can be read, it was not written.
      const { file, header, hiddenBefore: pages } = one
      if (sequence - next <= pages)
        hidden = new HiddenFrames(file, header.position, { through: sequence - 1, pages })
      break
    }
    if (kind === 'frame' && sequence === next) frames.push(one)
  }
  const synced = durableThrough - sequenceBefore
  return { durableThrough: sequenceBefore, frames, hidden, synced, lastContainer }
}

/** Also tells where the next frame would begin, and how many pages from there on cannot be read. */
function readHeaders(
  { disk, storeId }: TailOptions,
  file: FoundFile,
): Promise<{ frames: TailFrame[]; end: number; hiddenPages: number }> {
  return withFile(disk, file.path, 'read', async (opened) => {
    const frames: TailFrame[] = []
    const scanner = new FrameScanner({ ...file, file: opened, storeId })
    for (let header = await scanner.next(); header !== undefined; header = await scanner.next()) {
      const hiddenBefore = scanner.hiddenPages
      const last = frames.at(-1)
      if (last !== undefined) last.isWritten = !scanner.hasSkipped || hiddenBefore > 0
      frames.push({ file, header, hiddenBefore, isWritten: false })
      if (header.kind === 'last-mark') return { frames, end: scanner.position, hiddenPages: 0 }
    }
    const { position: end, hiddenPages } = scanner
    if (scanner.unreadable === undefined) file.unusedFrom = end
    if (hiddenPages > 0 && frames.length > 0) frames.at(-1)!.isWritten = true
    return { frames, end, hiddenPages }
  })
}

/** Rejects with `damaged` if frames that were synced cannot be copied; then nothing has changed. */
async function copyTail(
  options: TailOptions,
  {
    tail,
    found,
    epoch,
    fileNumber,
  }: Pick<FoundTail, 'tail' | 'found'> & { epoch: number; fileNumber: number },
): Promise<Omit<NewEpoch, 'files'>> {
  const epochStart = tail.durableThrough + 1
  const run: LogRun = { ...options, epoch, epochStart }
  let kept = 0
  let { lastContainer } = tail
  const fill = async (target: File): Promise<number> => {
    kept = 0
    let position = FIRST_FRAME_POSITION
    const { storeId } = run
    for await (const { header, bytes } of intactFrames(run, tail)) {
      const { durableThrough } = tail
      writeHeader(
        bytes,
        storeId,
        { ...header, fileNumber, position, epoch, epochStart, durableThrough },
        header,
      )
      const padding = Buffer.alloc(roundUp(bytes.length, PAGE_BYTES) - bytes.length)
      await target.write([bytes, padding], position)
      position += bytes.length + padding.length
      kept++
      lastContainer = header.container
    }
    if (kept < tail.synced) throw new LogError('damaged', 'Frames of the last file are damaged')
    // True once the file has its name, and until then no start reads it.
    const durableThrough = tail.durableThrough + kept
    await removeCut(run.disk, found, durableThrough).catch(unlessImpossible)
    const sequence = durableThrough + 1
    const mark = {
      fileNumber,
      position,
      epoch,
      epochStart,
      sequence,
      durableThrough,
      previousContainer: lastContainer,
    }
    await target.write([encodeMarker(mark, { storeId, last: false })], position)
    return position
  }
  const create = (bytes: number): Promise<LogFile> => createLogFile(run, { fileNumber, bytes, fill })
  const orSmaller = (bytes: () => number) => (error: unknown) => {
    if (!isFull(error)) throw error
    return run.reserve.lend(() => create(bytes()))
  }
  const file = await create(options.fileBytesFirst)
    .catch(orSmaller(() => run.reserve.fileBytes))
    // Even the smallest will do: without it, the store could not be opened, and nothing deleted.
    .catch(orSmaller(() => 0))
  return { run, file, sequenceLast: tail.durableThrough + kept, lastContainer }
}

/** Reads whole frames up to the first that is damaged. Throws `HiddenFrames` if that may be the fault of the disk. */
async function* intactFrames(
  { disk }: Pick<LogRun, 'disk'>,
  { frames, hidden }: Tail,
): AsyncGenerator<{ file: FoundFile; header: FrameHeader; bytes: Buffer }> {
  let opened: File | undefined
  try {
    for (const { file, header, isWritten } of frames) {
      if (opened?.path !== file.path) {
        await opened?.close()
        opened = await disk.open(file.path, 'read')
      }
      const bytes = Buffer.allocUnsafeSlow(header.totalBytes)
      const unread: number[] = []
      const filled = await tolerantRead(opened, bytes, header.position, (_, position) =>
        unread.push(position - header.position),
      )
      if (filled < bytes.length || !isIntact(header, bytes, isWritten ? unread : [])) return
      if (unread.length > 0 && isWritten)
        throw new HiddenFrames(file, header.position, { through: header.sequence, pages: unread.length })
      yield { file, header, bytes }
    }
    if (hidden !== undefined) throw hidden
  } finally {
    await opened?.close()
  }
}

/** What touches one of the pages that begin at `unread` in the bytes may be intact. */
export function isIntact(header: FrameHeader, bytes: Buffer, unread: readonly number[] = []): boolean {
  const isUnread = (start: number, length: number): boolean =>
    unread.some((page) => page < start + length && start < page + PAGE_BYTES)
  const body = readBody(header, bytes.subarray(HEADER_BYTES, HEADER_BYTES + bodyBytes(header)))
  if (body === undefined) return isUnread(HEADER_BYTES, bodyBytes(header))
  let at = blocksPosition(header) - header.position
  for (let start = 0; start < body.table.length; start += ENTRY_BYTES) {
    const { extent, offset, length, crc } = readEntry(body.table, start)
    const block = { extent, offset, bytes: bytes.subarray(at, at + length) }
    if (block.bytes.length !== length) return false
    if (blockCrc(header.container, block) !== crc && !isUnread(at, length)) return false
    at += length
  }
  return at === bytes.length
}
