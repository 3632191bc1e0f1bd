/**
 * Recovers the tail of the log after a crash. Frames up to `durableThrough` were fsynced. Later frames may or may not
 * be acknowledged, may be torn, and may exist only in the page cache. So before any container sees them, the intact
 * frames that follow without a gap are rewritten to a new file of a new epoch. The rest are discarded, and so are
 * the frames that are linked to those.
 *
 * The commit point is the rename of the new file, after its fsync. A crash before that loses no valid frame. After it,
 * recovery reads the frames from the new file and ignores the originals, which belong to an older epoch.
 *
 * If the last file has only a few frames, all of them are rewritten and the file is removed. Otherwise a short-lived
 * application would leave one mostly empty file per run.
 */
import { roundUp } from '../../../base/parsing/bytes.ts'
import type { Disk, File } from '../../../base/host.ts'
import { tolerantRead } from '../../tolerant-read.ts'
import { isFull } from '../files/disk-failure.ts'
import { LogError } from '../durable-log.ts'
import type { LogPoint, Manifest } from '../format/manifest.ts'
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
  /** Starts with the rewritten frames, and receives new ones. */
  readonly file: LogFile
  /** Sequence of the last frame that is kept. */
  readonly sequenceLast: number
  /** Container of that frame. */
  readonly lastContainer: number
  /** The older files that remain. */
  readonly files: readonly FoundFile[]
  /** The last frames and end markers of the previous epoch, including discarded ones. */
  readonly found: readonly { readonly header: FrameHeader }[]
}

interface Tail {
  /** Frames up to this sequence stay where they are. */
  readonly durableThrough: number
  /** The frames that follow without a gap. Their bodies may be corrupt. */
  readonly frames: readonly TailFrame[]
  /** Set if the frames after these are unreadable. */
  readonly hidden: HiddenFrames | undefined
  /** How many of `frames` were fsynced and must not be discarded. */
  readonly synced: number
  /** Container of frame `durableThrough`. */
  readonly lastContainer: number
}

interface LastFile {
  readonly file: FoundFile
  readonly tail: Tail
}

interface FoundTail {
  readonly lastEpoch: number
  readonly found: readonly TailFrame[]
  /** The frames that may not have been fsynced. */
  readonly tail: Tail
  /** The last file with all its frames, if they are few. */
  readonly lastFile: LastFile | undefined
  /** Files after the last frame. */
  readonly unused: readonly FoundFile[]
}

/** A frame or an end marker. */
interface TailFrame {
  readonly file: FoundFile
  readonly header: FrameHeader
  /** Number of unreadable pages where an earlier frame should begin. */
  readonly hiddenBefore: number
  /** Whether an end marker, a later frame or an unreadable page follows directly. If not, the write was torn. */
  isWritten: boolean
}

interface TailOptions extends Omit<LogRun, 'epoch' | 'epochStart'> {
  readonly fileBytesFirst: number
}

type ScanOptions = Pick<TailOptions, 'disk' | 'directory' | 'storeId' | 'fileBytesFirst'>

/** Where `beginEpoch` would end the log if it left the frames in place. Writes nothing. */
export async function findEnd(
  options: Omit<ScanOptions, 'fileBytesFirst'>,
  log: FoundLog,
): Promise<LogPoint> {
  const { lastEpoch, found, tail } = await findTail({ ...options, fileBytesFirst: 0 }, log)
  for (let rest = tail; ;) {
    try {
      let last = rest.durableThrough
      for await (const { header } of intactFrames(options, rest)) last = header.sequence
      return { ...nextEpoch(log, lastEpoch), position: FIRST_FRAME_POSITION, sequence: last + 1 }
    } catch (error) {
      rest = tailAfterHidden(error, found, log)
    }
  }
}

function nextEpoch(
  { files, manifest: { end } }: FoundLog,
  lastEpoch: number,
): { epoch: number; fileNumber: number } {
  return {
    epoch: Math.max(lastEpoch, end.epoch) + 1,
    fileNumber: Math.max(end.fileNumber, files.at(-1)?.fileNumber ?? 0) + 1,
  }
}

/** The tail after the frames that `error` reports as unreadable. Throws any other error. */
function tailAfterHidden(error: unknown, found: readonly TailFrame[], log: FoundLog): Tail {
  // One unreadable page is a bad sector. Several may be a transient fault, so refuse to decide.
  if (!(error instanceof HiddenFrames) || (error.pages > 1 && !isAbandoned(log))) throw error
  return tailAfter(error.through, found, error.through)
}

/** Rewrites the tail of the log to a new file, and removes the files that this makes obsolete. */
export async function beginEpoch(options: TailOptions, log: FoundLog): Promise<NewEpoch> {
  const { disk, reserve } = options
  const { files } = log
  const { lastEpoch, found, tail, lastFile, unused } = await findTail(options, log)
  const left = new Set(files)
  const remove = async (file: FoundFile): Promise<void> => {
    await reserve.lend(() => removeIfThere(disk, file.path))
    left.delete(file)
  }
  for (const file of unused) await remove(file)
  // Refill the reserve first, and let the new file shrink if both do not fit. Otherwise a later recovery might have no
  // space at all.
  await reserve.restore()
  if (reserve.isShort && (await trimLastFile(disk, { found, tail }).catch(unlessImpossible)))
    await reserve.restore()
  const { epoch, fileNumber } = nextEpoch(log, lastEpoch)
  const copy = (frames: Tail): Promise<Omit<NewEpoch, 'files'>> =>
    copyTail(options, { tail: frames, found, epoch, fileNumber })
  if (lastFile !== undefined) {
    const copied = await copy(lastFile.tail).catch(unlessImpossible)
    if (copied !== undefined) {
      // Remove it before replay: a process that is repeatedly killed during replay must not leave a file each time.
      await copied.file.orClose(remove(lastFile.file))
      return { ...copied, files: [...left] }
    }
  }
  for (let rest = tail; ;) {
    try {
      return { ...(await copy(rest)), files: [...left] }
    } catch (error) {
      if (isFull(error)) {
        const through = await writeInPlace(disk, rest)
        if (through === rest.durableThrough) throw error
        rest = tailAfter(through, found, through)
        continue
      }
      rest = tailAfterHidden(error, found, log)
      // Leave these frames and the earlier ones in place, because a later recovery may be able to read them.
      await syncFiles(disk, found)
    }
  }
}

/**
 * Truncates the unused end of the last file with frames. A completely full volume may need that space for the new file.
 * Resolves with false if there is nothing to free.
 */
async function trimLastFile(
  disk: Disk,
  { found, tail }: Pick<FoundTail, 'found' | 'tail'>,
): Promise<boolean> {
  const last = found.at(-1)
  // Do not truncate while fsynced frames are missing: they may lie past the last readable frame.
  if (last === undefined || lastSequence(last.header) < tail.durableThrough) return false
  return shorten(disk, last.file, endOf(last.header))
}

/**
 * Truncates the frames and end markers that refer to sequences after `sequenceLast`. Otherwise only the new epoch's
 * files would invalidate them, and if those files were lost, the discarded frames would pass for their contents. This
 * must precede the rename of the new file, since later recoveries scan only the last epoch.
 */
async function removeCut(disk: Disk, found: readonly TailFrame[], sequenceLast: number): Promise<void> {
  for (const { file, header } of found)
    if (lastSequence(header) > sequenceLast) await shorten(disk, file, header.position)
}

/** Resolves with false if the file is already that short. */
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
 * Rewrites and fsyncs the tail frames in place, when the volume has no space for a copy. Resolves with the sequence of
 * the last intact frame.
 */
async function writeInPlace(disk: Disk, tail: Tail): Promise<number> {
  let through = tail.durableThrough
  for await (const { file, header, bytes } of intactFrames({ disk }, tail)) {
    await withFile(disk, file.path, 'write', async (opened) => {
      await opened.write([bytes], header.position).catch((error: unknown) => {
        // A copy-on-write file system may refuse the overwrite. The original write already has its space, so the fsync
        // below suffices.
        if (!isFull(error)) throw error
      })
      await opened.sync()
    })
    through = header.sequence
  }
  return through
}

/** A killed process may have left the frames only in the page cache. */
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

/** Swallows ENOSPC and corruption, for steps that are optional. */
function unlessImpossible(error: unknown): undefined {
  if (!isFull(error) && !(error instanceof LogError && error.code === 'damaged')) throw error
}

/** Scans the files of the last epoch, newest first, until it finds the frames that follow `durableThrough`. */
async function findTail(options: ScanOptions, log: FoundLog): Promise<FoundTail> {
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
    // Every write ends with an end marker, so one unreadable page cannot hide a frame after the last one found. Several
    // pages can, and the frame's container would be unknown.
    const isEndHidden = next === undefined && hiddenPages > 1
    // The file had no readable frames a moment ago, so the disk is failing intermittently.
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
  // If the last durable frame is missing, it may be in a file that only looks unused.
  const isWhole = durableThrough === 0 || found.some(({ header }) => lastSequence(header) === durableThrough)
  const tail = tailAfter(durableThrough, found, durableThrough)
  const lastFile = sparseLastFile(options, { manifest, found, durableThrough })
  return { lastEpoch: epoch, found, tail, lastFile, unused: isWhole ? unused : [] }
}

/**
 * The last file, if it is worth rewriting entirely. Undefined if it has many frames or lacks some. Also undefined if a
 * container was quarantined after the file's first frame, since only files up to that point are kept for it.
 */
function sparseLastFile(
  { fileBytesFirst }: ScanOptions,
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
  // Cheap early exit: each frame takes at least a page, and there may be tens of thousands.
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

/** The tail that follows frame `sequenceBefore`. Frames up to `durableThrough` were fsynced. */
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
      // Each frame starts a page. With fewer unreadable pages than missing frames, some frame was never written.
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

/** Also returns where the next frame would begin, and how many pages from there on are unreadable. */
function readHeaders(
  { disk, storeId }: ScanOptions,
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

/** Rejects with `damaged`, having changed nothing, if fsynced frames cannot be copied. */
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
    if (kept < tail.synced) throw new LogError('damaged', 'Frames of the last log file are corrupt')
    // This becomes true when the file is fsynced and renamed, and recovery does not read it before then.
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
    // Fall back to the smallest file. Without one the store cannot open, so nothing could be deleted.
    .catch(orSmaller(() => 0))
  return { run, file, sequenceLast: tail.durableThrough + kept, lastContainer, found }
}

interface IntactFrame extends Pick<TailFrame, 'file' | 'header'> {
  readonly bytes: Buffer
}

/**
 * Reads frames up to the first corrupt one, without those that are linked to it. Throws `HiddenFrames` if an unreadable page may be
 * the only fault.
 */
async function* intactFrames(
  { disk }: Pick<LogRun, 'disk'>,
  { frames, hidden }: Tail,
): AsyncGenerator<IntactFrame> {
  const linked: IntactFrame[] = []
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
      linked.push({ file, header, bytes })
      if (!header.isLinked) yield* linked.splice(0)
    }
    if (hidden !== undefined) throw hidden
  } finally {
    await opened?.close()
  }
}

/** Verifies a frame's checksums. Parts that overlap a page in `unread` (offsets into `bytes`) are presumed intact. */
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
