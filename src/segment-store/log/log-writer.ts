/**
 * Writes the frames of all containers to the log, with group commit and several writes in flight.
 *
 * A slot is one write plus its fsync. A free slot takes the queued frames of all containers and writes them as one
 * batch. Frames that arrive meanwhile form the next batch, so batches grow with the load without a timer.
 *
 * Invariants:
 * 1. Frames are acknowledged in sequence order, whichever slot finishes first.
 * 2. A frame header claims as durable only sequences that were fsynced when the header was built.
 * 3. A container's frames are written in the order in which they were taken.
 * 4. Nothing is written after the first failure.
 * 5. Linked frames are consecutive, and in one write.
 */
import { Histogram } from '../../base/collections/histogram.ts'
import { assert } from '../../base/assert.ts'
import { roundUp } from '../../base/parsing/bytes.ts'
import type { Clock, Timer } from '../../base/host.ts'
import { Batch } from './batch.ts'
import { asLogError, isFull } from './files/disk-failure.ts'
import {
  FILE_BLOCKS_MAX,
  type DiskSpace,
  type EndMarker,
  type FileNumber,
  type LogError,
} from './durable-log.ts'
import type { FilePreparer } from './files/file-preparer.ts'
import type { LogPoint } from './format/manifest.ts'
import {
  encodeHead,
  encodeMarker,
  type FramePosition,
  measureFrame,
  NO_CONTAINER,
  PAGE_BYTES,
} from './format/frame.ts'
import { LAST_MARKER_BYTES, type LogFile, type LogRun } from './files/log-file.ts'
import { retryWhenFull } from './files/retry-when-full.ts'
import {
  brokenLink,
  type FrameQueue,
  LinkedFrames,
  type Taken,
  type WriterContainer,
} from './frame-queues.ts'

const LAST_PART_BYTES_MAX = 1024 * 1024

/** After this much idle time, an end marker records that all frames are durable. */
const MARKER_DELAY_MS = 100

/**
 * Preallocation of the second file waits until this fraction of the first is used, or until the first idle end marker.
 * Zero-filling it would slow down the first writes, and a short-lived process never needs it.
 */
const PREPARE_AFTER = 1 / 16

export interface LogWriterOptions {
  readonly run: LogRun
  readonly clock: Clock
  readonly preparer: FilePreparer
  readonly file: LogFile
  /** Sequence of the next frame. All earlier frames are durable. */
  readonly sequence: number
  readonly previousContainer: number
  /** The log has rolled past this file, and all its frames are durable. */
  readonly onFileSealed: (file: LogFile) => void
  /** The log has rolled over to this file. */
  readonly onFileEntered: (file: LogFile) => void
  /** A file's first frame is durable. */
  readonly onFileUsed: () => void
  /** Called once, after all frames have failed. */
  readonly onFailed: (error: LogError) => void
}

export class LogWriter {
  readonly #options: LogWriterOptions
  readonly #containers: WriterContainer[] = []
  readonly #linked = new LinkedFrames()
  /** Those that may have a frame, in round-robin order. */
  readonly #queue = new Set<FrameQueue>()
  readonly #idleSlots: number[]
  /** A reusable end marker page for each slot. */
  readonly #markers: Buffer[] = []
  /** Batches in flight, in log order. */
  #batches: Batch[] = []
  #file: LogFile
  /** The last file with a durable frame of this process. */
  #fileUsed: LogFile | undefined
  /** Files before this one take frames only while no other is ready. */
  #rollsTo: FileNumber = 0
  #sequence: number
  #durableThrough: number
  /** The `#durableThrough` that the last header written carries. */
  #recordedThrough: number
  #previousContainer: number
  /** Container that wrote the last durable frame. */
  #durableContainer: number
  #isPumpDue = false
  #markerTimer: Timer | undefined
  #failure: LogError | undefined
  #closing: LogError | undefined
  #onIdle: (() => void) | undefined
  /**
   * Writes being retried after ENOSPC. No new write starts meanwhile: it could not be acknowledged first, and would use
   * the space they need.
   */
  #writesLacking = 0
  /** Retried writes that failed even with the reserve and the unused end of their file. */
  #writesStuck = 0
  readonly #stopping = new AbortController()
  readonly #puts = new Set<Promise<void>>()
  #syncs = 0
  readonly syncDurations: Histogram = new Histogram()
  #frames = 0
  #frameBytes = 0

  constructor(options: LogWriterOptions) {
    this.#options = options
    this.#file = options.file
    this.#sequence = options.sequence
    this.#durableThrough = options.sequence - 1
    this.#recordedThrough = options.sequence - 1
    this.#previousContainer = options.previousContainer
    this.#durableContainer = options.previousContainer
    this.#idleSlots = Array.from({ length: options.run.slots }, (_, slot) => slot)
  }

  get failure(): LogError | undefined {
    return this.#failure
  }

  get durableThrough(): number {
    return this.#durableThrough
  }

  /** The end marker that would follow the last durable frame. */
  get endMarker(): EndMarker {
    const { epoch, epochStart } = this.#options.run
    return {
      epoch,
      epochStart,
      sequence: this.#durableThrough + 1,
      previousContainer: this.#durableContainer,
    }
  }

  get counts(): { syncs: number; frames: number; frameBytes: number } {
    return { syncs: this.#syncs, frames: this.#frames, frameBytes: this.#frameBytes }
  }

  /** `isFull` means that the volume's remaining space is reserved for checkpoints. */
  diskSpace(pendingBytes: number, newBytes: number, isFull: boolean): DiskSpace {
    const { preparer, run } = this.#options
    if (this.#isStuck) return 'stuck'
    const padding = (this.#containers.length + 1) * PAGE_BYTES
    const hasVolumeSpace = !isFull && !run.reserve.isShort
    // Without new bytes, pending ones may take only half the space, so that large appends do not starve.
    const neededBytes = newBytes === 0 ? 2 * pendingBytes : pendingBytes + newBytes
    const spaceHere = this.#guaranteedSpaceIn(this.#file) - lastPart(this.#file) - padding
    // Fast path: this runs for every request.
    if (hasVolumeSpace && neededBytes <= spaceHere) return 'open'
    const freeBytes = Math.max(spaceHere, this.#guaranteedSpaceIn(preparer.ready) - padding)
    const full = pendingBytes <= freeBytes + run.reserve.bytesForChanges ? 'full' : 'scarce'
    if (!hasVolumeSpace) return full
    if (neededBytes <= freeBytes) return 'open'
    // Twice the size, because only half of a sparse file is guaranteed: it is backed by half of a reserve of its size.
    preparer.prepare(2 * (newBytes + padding))
    return preparer.noSpace ? full : 'wait'
  }

  /** Bytes that can be written even if another process fills the volume. */
  #guaranteedSpaceIn(file: LogFile | undefined): number {
    const { run } = this.#options
    if (file?.takesFrames(run) !== true) return 0
    return file.isSparse ? Math.min(spaceIn(file), run.reserve.spareBytes) : spaceIn(file)
  }

  get isDiskFull(): boolean {
    const { preparer, run } = this.#options
    return preparer.noSpace || run.reserve.isShort || this.#writesStuck > 0
  }

  /** An accepted frame is waiting for space, and the reserve is exhausted. */
  get #isStuck(): boolean {
    return this.#options.preparer.isStuck || this.#writesStuck > 0
  }

  /** Where the next frame goes. */
  get point(): LogPoint {
    const { fileNumber, position } = this.#file
    return { epoch: this.#options.run.epoch, fileNumber, position, sequence: this.#sequence }
  }

  /** The file that takes the next frames. */
  get file(): LogFile {
    return this.#file
  }

  /** Makes the log leave the files before `first` early. Returns whether the next frame will leave one. */
  rollTo(first: FileNumber): boolean {
    this.#rollsTo = first
    this.#options.preparer.prepare(0)
    return this.#file.fileNumber < first && this.#options.preparer.ready !== undefined
  }

  add(container: WriterContainer): void {
    this.#containers.push(container)
  }

  /** See `DurableLog`. */
  link(containers: readonly WriterContainer[], bytes: number): void {
    // A large link takes its frames at once, and a closing log would still write those.
    this.#linked.link(containers, this.#refusal === undefined ? bytes : 0)
    this.wake(this.#linked)
  }

  wake(queue: FrameQueue): void {
    this.#queue.add(queue)
    if (this.#isPumpDue) return
    if (this.#idleSlots.length === 0 && this.#refusal === undefined) return
    this.#isPumpDue = true
    // Deferred, so that frames from the same loop iteration share a batch.
    this.#options.clock.defer(() => {
      this.#isPumpDue = false
      this.pump()
    })
  }

  /** Starts writes while there are free slots and frames that fit. */
  pump(): void {
    if (this.#refusal !== undefined) this.#refuse(this.#refusal)
    if (this.#failure !== undefined) return
    const fileBefore = this.#file
    try {
      while (this.#idleSlots.length > 0 && this.#writesLacking === 0) {
        const batch = this.#nextBatch()
        if (batch === undefined) break
        this.#write(batch)
      }
    } catch (error) {
      return this.fail(error)
    }
    if (this.#file !== fileBefore) this.#options.onFileEntered(this.#file)
    if (this.#batches.length > 0 || this.#queue.size > 0) return
    this.#onIdle?.()
    this.#armMarker()
  }

  /** Stops the log permanently. Recovery may or may not find the unacknowledged frames. */
  fail(cause: unknown): void {
    if (this.#failure !== undefined) return
    const failure = asLogError(cause)
    this.#failure = failure
    this.#markerTimer?.cancel()
    this.#stopping.abort()
    for (const batch of this.#batches.splice(0)) for (const { frame } of batch.frames) frame.failed(failure)
    this.#refuse(failure)
    this.#options.onFailed(failure)
    this.#onIdle?.()
  }

  /** Writes the frames already taken, fails all others, and writes the final end marker. */
  async close(reason: LogError): Promise<void> {
    if (this.#failure !== undefined) return
    this.#closing = reason
    this.#markerTimer?.cancel()
    this.#stopping.abort()
    await new Promise<void>((resolve) => {
      this.#onIdle = resolve
      this.pump()
    })
    if (this.#failure !== undefined) return
    const batch = new Batch(this.#file)
    batch.end(this.#encodeMarker({ last: true }))
    if (await this.#put(batch, 0)) this.#syncs++
  }

  /**
   * Resolves when no write is in flight. A write can outlive a failure, and must not land in files that the next
   * process has taken over.
   */
  async settle(): Promise<void> {
    await Promise.all(this.#puts)
  }

  get #refusal(): LogError | undefined {
    return this.#failure ?? this.#closing
  }

  /** A quarantined container must write nothing more: recovery ignores its frames after the quarantine point. */
  drop(id: number, reason: LogError): void {
    for (const container of this.#containers) {
      if (container.id !== id) continue
      if (container.links > 0) return this.fail(brokenLink(id))
      container.taken?.failed(reason)
      container.taken = undefined
    }
  }

  /**
   * Fails frames that are not in a batch. A clean close still writes those already taken, unless they would wait for
   * space.
   */
  #refuse(reason: LogError): void {
    const isFinal = this.#failure !== undefined || this.#isStuck
    if (isFinal) for (const { frame } of this.#linked.takeAll()) frame.failed(reason)
    for (const container of this.#containers) {
      if (isFinal) {
        container.taken?.failed(reason)
        container.taken = undefined
      }
      for (let frame = container.source.take(); frame !== undefined; frame = container.source.take())
        frame.failed(reason)
    }
  }

  /** Undefined if there are no frames, or none fits. */
  #nextBatch(): Batch | undefined {
    let batch: Batch | undefined
    for (const queue of this.#queue) {
      if (batch?.isFull === true) break
      const frames = queue.peek()
      if (frames === undefined) {
        this.#queue.delete(queue)
        continue
      }
      if (frames.length > 0) {
        const file = this.#fileFor(spaceFor(frames), batch)
        // On a full volume, another container may have a frame that fits in the reserve and frees space.
        if (file === undefined && this.#options.preparer.noSpace) continue
        if (file === undefined || (batch !== undefined && file !== batch.file)) break
        batch ??= this.#beginBatch(file)
        for (const taken of frames) this.#addFrame(batch, taken, { isLinked: taken !== frames.at(-1) })
      }
      // Back to the end of the queue, so that no container starves.
      this.#queue.delete(queue)
      for (const next of queue.shift()) this.#queue.add(next)
    }
    return batch
  }

  /** The file that has this space. If there is none, asks the preparer for one and returns undefined. */
  #fileFor(needed: Space, batch: Batch | undefined): LogFile | undefined {
    const { preparer } = this.#options
    const { ready } = preparer
    const kept = ready === undefined && needed.blocks > 0 ? lastPart(this.#file) : 0
    const markerBytes = batch === undefined && this.#isWriting(this.#file) ? PAGE_BYTES : 0
    const leavesEarly =
      this.#file.fileNumber < this.#rollsTo ||
      (this.#file.isSparse && ready?.isSparse === false && preparer.zeros.isNeeded)
    if (leavesEarly && ready !== undefined && hasSpace(ready, needed, 0)) return ready
    if (this.#file.takesFrames(this.#options.run) && hasSpace(this.#file, needed, kept + markerBytes))
      return this.#file
    if (ready !== undefined && hasSpace(ready, needed, 0)) return ready
    preparer.need(needed.bytes)
    return undefined
  }

  #beginBatch(file: LogFile): Batch {
    if (file !== this.#file) this.#enter(file)
    // A batch overwrites the previous end marker, unless that write is still in flight.
    if (this.#isWriting(file)) file.position += PAGE_BYTES
    const batch = new Batch(file)
    this.#batches.push(batch)
    return batch
  }

  #isWriting(file: LogFile): boolean {
    return this.#batches.at(-1)?.file === file
  }

  #enter(next: LogFile): void {
    const taken = this.#options.preparer.take()
    assert(taken === next, 'The log moves on to the file that is ready')
    const previous = this.#file
    this.#file = next
    previous.sealed = true
    if (previous.writesRunning === 0) this.#options.onFileSealed(previous)
  }

  #addFrame(batch: Batch, { container, frame }: Taken, { isLinked }: { isLinked: boolean }): void {
    const { storeId } = this.#options.run
    const place = this.#nextPosition(container.id, container.lastSequence)
    const head = encodeHead(frame, place, { storeId, totalBytes: measureFrame(frame), isLinked })
    batch.addFrame(container.id, frame, head)
    container.lastSequence = this.#sequence++
    this.#previousContainer = container.id
  }

  #write(batch: Batch): void {
    const { file } = batch
    const slot = this.#idleSlots.shift()!
    batch.lastSequence = this.#sequence - 1
    this.#markers[slot] = this.#encodeMarker({ last: false }, this.#markers[slot])
    batch.end(this.#markers[slot])
    this.#recordedThrough = this.#durableThrough
    file.writesRunning++
    const put = this.#put(batch, slot).then(
      (isWritten) => (isWritten ? this.#onSynced(batch, slot) : this.fail(this.#closing)),
      (error: unknown) => this.fail(error),
    )
    this.#puts.add(put)
    void put.then(() => this.#puts.delete(put))
    const { preparer, run, file: first } = this.#options
    if (batch.frames.length > 0) preparer.zeros.onWrite(batch.bytes)
    const isStartup = file === first && file.position < file.bytes * PREPARE_AFTER && batch.frames.length > 0
    if (!isStartup || run.reserve.isShort) preparer.prepare(0)
  }

  /**
   * Copy-on-write file systems need space even to overwrite a preallocated file. On ENOSPC the write borrows from the
   * reserve, or is retried until there is space. Resolves with false if the log stops first.
   */
  async #put({ file, buffers, position, bytes }: Batch, slot: number): Promise<boolean> {
    const { run, clock, preparer } = this.#options
    const write = (): Promise<void> =>
      run.reserve.lend(() => file.writeDurable(run.disk, slot, buffers, position))
    try {
      const startMs = clock.monotonicMs()
      await write()
      const tookMs = clock.monotonicMs() - startMs
      this.syncDurations.record(tookMs)
      preparer.zeros.onWritten(tookMs, { isBesideZeros: preparer.isBusy })
      return true
    } catch (error) {
      if (!isFull(error)) throw error
    }
    let attempts = 0
    this.#writesLacking++
    const isWritten = await retryWhenFull(clock, this.#stopping.signal, async () => {
      if (++attempts === 2) {
        this.#writesStuck++
        // Tell waiting requests that the log is stuck. The reserve may not have done so: even truncating it can fail
        // for lack of space.
        run.reserve.onChange()
      }
      if (file.position === position + bytes) await file.cut(run.disk, position)
      await write()
    })
    this.#writesLacking--
    if (attempts > 1) this.#writesStuck--
    return isWritten
  }

  #onSynced(batch: Batch, slot: number): void {
    if (this.#failure !== undefined) return
    batch.synced = true
    this.#syncs++
    this.#idleSlots.push(slot)
    const durable: Batch[] = []
    while (this.#batches[0]?.synced === true) durable.push(this.#batches.shift()!)
    this.#durableThrough = durable.at(-1)?.lastSequence ?? this.#durableThrough
    // Start the next write first, because notifying the containers takes time.
    this.pump()
    for (const one of durable) this.#settle(one)
  }

  #settle({ file, frames, position, bytes }: Batch): void {
    if (frames.length > 0) file.fixedBytes = position + bytes
    for (const { container, frame, table, blocksPosition } of frames) {
      this.#durableContainer = container
      if (frame.blocks.length > 0) {
        assert(file.index !== undefined, 'The index of a file is in memory while it is written')
        file.index.add(container, table, blocksPosition)
        file.pins.add(container)
      }
      try {
        frame.durable(file.fileNumber)
      } catch (error) {
        this.fail(error)
      }
    }
    this.#frames += frames.length
    this.#frameBytes += bytes
    if (frames.length > 0 && file !== this.#fileUsed) {
      this.#fileUsed = file
      this.#options.onFileUsed()
    }
    file.writesRunning--
    if (file.sealed && file.writesRunning === 0) this.#options.onFileSealed(file)
  }

  /**
   * Schedules an end marker for the next idle period. Without it no header says that the last frames are durable, and
   * recovery would mistake their corruption for a torn write.
   */
  #armMarker(): void {
    if (this.#markerTimer !== undefined || this.#durableThrough === this.#recordedThrough) return
    if (this.#refusal !== undefined) return
    const sequence = this.#sequence
    const onTimer = (): void => {
      this.#markerTimer = undefined
      if (this.#batches.length > 0 || this.#refusal !== undefined) return
      if (this.#sequence === sequence) this.#write(this.#beginBatch(this.#file))
      else this.#armMarker()
    }
    this.#markerTimer = this.#options.clock.setTimer(MARKER_DELAY_MS, onTimer, { weak: true })
  }

  #encodeMarker({ last }: { last: boolean }, page?: Buffer): Buffer {
    return encodeMarker(
      this.#nextPosition(NO_CONTAINER, 0),
      { storeId: this.#options.run.storeId, last },
      page,
    )
  }

  #nextPosition(container: number, containerPrevious: number): FramePosition {
    const { epoch, epochStart } = this.#options.run
    const { fileNumber, position } = this.#file
    return {
      container,
      containerPrevious,
      fileNumber,
      position,
      epoch,
      epochStart,
      sequence: this.#sequence,
      durableThrough: this.#durableThrough,
      previousContainer: this.#previousContainer,
    }
  }
}

/** Bytes that the file has left for frames. */
function spaceIn(file: LogFile | undefined): number {
  return file === undefined ? 0 : file.bytes - file.position - LAST_MARKER_BYTES
}

/** The end of a file that is reserved for frames without blocks while the next file is not ready. */
function lastPart({ bytes }: LogFile): number {
  return Math.min(LAST_PART_BYTES_MAX, roundUp(bytes / 4, PAGE_BYTES))
}

/** What frames take of a file. */
interface Space {
  bytes: number
  blocks: number
}

function spaceFor(frames: readonly Taken[]): Space {
  const space = { bytes: 0, blocks: 0 }
  for (const { frame } of frames) {
    space.bytes += roundUp(measureFrame(frame), PAGE_BYTES)
    space.blocks += frame.blocks.length
  }
  return space
}

function hasSpace(file: LogFile, needed: Space, kept: number): boolean {
  if (needed.bytes + kept > spaceIn(file)) return false
  return needed.blocks === 0 || file.blocks === 0 || file.blocks + needed.blocks <= FILE_BLOCKS_MAX
}
