/**
 * Writes the frames of all containers to the log, several writes at a time.
 *
 * A slot is one write and sync under way. A free slot takes what all containers have queued and writes it in one batch; frames
 * that arrive meanwhile form the next one. So batches grow with the load, without a timer.
 *
 * Invariants: (1) Frames are settled in the order of their sequence, whichever slot finishes first. (2) A frame's header
 * claims only those sequences as durable that were synced when it was made. (3) The frames of a container are written in the
 * order in which they were taken. (4) After the first failure nothing is written any more.
 */
import { assert } from '../../base/assert.ts'
import { roundUp } from '../../base/bytes.ts'
import type { Clock, Timer } from '../../base/host.ts'
import { Batch } from './batch.ts'
import { asLogError, isFull } from './files/disk-failure.ts'
import {
  FILE_BLOCKS_MAX,
  type DiskSpace,
  type EndMarker,
  type Frame,
  type FrameSource,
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

const LAST_PART_BYTES_MAX = 1024 * 1024

/** Pause in the traffic after which a mark says that all frames are durable. */
const MARKER_DELAY_MS = 100

/** A container as the writer knows it. */
export class WriterContainer {
  readonly id: number
  readonly source: FrameSource
  /** The frame that was taken and not yet written, for want of room in a file. */
  taken: Frame | undefined
  /** Sequence of its last frame; 0 if neither this process nor its start has seen one. */
  lastSequence: number

  constructor(options: { id: number; source: FrameSource; lastSequence: number }) {
    this.id = options.id
    this.source = options.source
    this.lastSequence = options.lastSequence
  }
}

export interface LogWriterOptions {
  readonly run: LogRun
  readonly clock: Clock
  readonly preparer: FilePreparer
  readonly file: LogFile
  /** Sequence of the next frame. All before it are durable. */
  readonly sequence: number
  readonly previousContainer: number
  /** The log has moved on from this file, and all frames in it are durable. */
  readonly onFileSealed: (file: LogFile) => void
  /** The log has moved on to this file. */
  readonly onFileEntered: (file: LogFile) => void
  /** The first frame that was written to a file is durable. */
  readonly onFileUsed: () => void
  /** Called once, after all frames have failed. */
  readonly onFailed: (error: LogError) => void
}

export class LogWriter {
  readonly #options: LogWriterOptions
  readonly #containers: WriterContainer[] = []
  /** Containers that may have a frame, in the order in which it is their turn. */
  readonly #queue = new Set<WriterContainer>()
  readonly #idleSlots: number[]
  /** The page for the mark of each slot's write. */
  readonly #markers: Buffer[] = []
  /** Those under way, in log order. */
  #batches: Batch[] = []
  #file: LogFile
  /** The last file with a durable frame of this process. */
  #fileUsed: LogFile | undefined
  #sequence: number
  #durableThrough: number
  /** What the last header says about `#durableThrough`. */
  #recordedThrough: number
  #previousContainer: number
  /** That of the frame `#durableThrough`. */
  #durableContainer: number
  #isPumpDue = false
  #markerTimer: Timer | undefined
  #failure: LogError | undefined
  #closing: LogError | undefined
  #onIdle: (() => void) | undefined
  /** Writes for which there was no room. What comes after them counts only when they do, so it must not take what they need. */
  #writesLacking = 0
  /** Those that even the reserve and the rest of their file have no room for. */
  #writesStuck = 0
  readonly #stopping = new AbortController()
  readonly #puts = new Set<Promise<void>>()
  #syncs = 0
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

  /** What a mark behind the durable frames says. */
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

  /** With `isFull`, what the volume has free is not for the log. */
  diskSpace(pendingBytes: number, newBytes: number, isFull: boolean): DiskSpace {
    const { preparer, run } = this.#options
    if (this.#isStuck) return 'stuck'
    const padding = (this.#containers.length + 1) * PAGE_BYTES
    const hasVolumeSpace = !isFull && !run.reserve.isShort
    // What is under way may take half of the room, so that large appends need not wait for ever.
    const neededBytes = newBytes === 0 ? 2 * pendingBytes : pendingBytes + newBytes
    const spaceHere = this.#guaranteedSpaceIn(this.#file) - lastPart(this.#file) - padding
    // This is asked for each request, and nearly always ends here.
    if (hasVolumeSpace && neededBytes <= spaceHere) return 'open'
    const freeBytes = Math.max(spaceHere, this.#guaranteedSpaceIn(preparer.ready) - padding)
    const full = pendingBytes <= freeBytes + run.reserve.bytesForChanges ? 'full' : 'scarce'
    if (!hasVolumeSpace) return full
    if (neededBytes <= freeBytes) return 'open'
    // Twice as much, because a sparse file is only as sure as half of the reserve, which is as large as the file.
    preparer.prepare(2 * (newBytes + padding))
    return preparer.noSpace ? full : 'wait'
  }

  /** Bytes that can be written whatever happens on the volume. */
  #guaranteedSpaceIn(file: LogFile | undefined): number {
    const { run } = this.#options
    if (file?.takesFrames(run) !== true) return 0
    return file.isSparse ? Math.min(spaceIn(file), run.reserve.spareBytes) : spaceIn(file)
  }

  get isDiskFull(): boolean {
    const { preparer, run } = this.#options
    return preparer.noSpace || run.reserve.isShort || this.#writesStuck > 0
  }

  /** Something that was accepted waits for room, and the reserve has none. */
  get #isStuck(): boolean {
    return this.#options.preparer.isStuck || this.#writesStuck > 0
  }

  /** Where the next frame goes. */
  get point(): LogPoint {
    const { fileNumber, position } = this.#file
    return { epoch: this.#options.run.epoch, fileNumber, position, sequence: this.#sequence }
  }

  add(container: WriterContainer): void {
    this.#containers.push(container)
  }

  wake(container: WriterContainer): void {
    this.#queue.add(container)
    if (this.#isPumpDue) return
    if (this.#idleSlots.length === 0 && this.#refusal === undefined) return
    this.#isPumpDue = true
    // Deferred, so that frames of the same turn share a batch.
    this.#options.clock.defer(() => {
      this.#isPumpDue = false
      this.pump()
    })
  }

  /** Starts writes as long as there are free slots, and frames for which there is room. */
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

  /** Ends the log for good. The next start may or may not find the frames that were not acknowledged. */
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

  /** Writes the frames that were taken, fails all others, and notes that everything is durable. */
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

  /** Resolves when no write is under way. After a failure one may go on, and must not reach files that the next process has taken over. */
  async settle(): Promise<void> {
    await Promise.all(this.#puts)
  }

  get #refusal(): LogError | undefined {
    return this.#failure ?? this.#closing
  }

  /** A container that was shut writes nothing more: a start would not look for it behind the place where that was noted. */
  drop(id: number, reason: LogError): void {
    for (const container of this.#containers) {
      if (container.id !== id) continue
      container.taken?.failed(reason)
      container.taken = undefined
    }
  }

  /** Fails frames that no batch has. Closing spares those already taken, unless they would wait for room. */
  #refuse(reason: LogError): void {
    const isFinal = this.#failure !== undefined || this.#isStuck
    for (const container of this.#containers) {
      if (isFinal) {
        container.taken?.failed(reason)
        container.taken = undefined
      }
      for (let frame = container.source.take(); frame !== undefined; frame = container.source.take())
        frame.failed(reason)
    }
  }

  /** Undefined if there are no frames, or no room for them. */
  #nextBatch(): Batch | undefined {
    let batch: Batch | undefined
    for (const container of this.#queue) {
      if (batch?.isFull === true) break
      container.taken ??= container.source.take()
      const frame = container.taken
      if (frame === undefined) {
        this.#queue.delete(container)
        continue
      }
      const bytes = measureFrame(frame)
      const file = this.#fileFor(frame, bytes, batch)
      // On a full volume, other containers may have frames that fit the reserve, such as those that free something.
      if (file === undefined && this.#options.preparer.noSpace) continue
      if (file === undefined || (batch !== undefined && file !== batch.file)) break
      batch ??= this.#beginBatch(file)
      this.#addFrame(batch, container, { frame, bytes })
      container.taken = undefined
      // Back to the end of the queue, so that no container starves.
      this.#queue.delete(container)
      this.#queue.add(container)
    }
    return batch
  }

  /** The file that has room for a frame. If there is none, the next one is being prepared. */
  #fileFor(frame: Frame, frameBytes: number, batch: Batch | undefined): LogFile | undefined {
    const { preparer } = this.#options
    const { ready } = preparer
    const needed = { bytes: roundUp(frameBytes, PAGE_BYTES), blocks: frame.blocks.length }
    const kept = ready === undefined && needed.blocks > 0 ? lastPart(this.#file) : 0
    const markerBytes = batch === undefined && this.#isWriting(this.#file) ? PAGE_BYTES : 0
    if (this.#file.takesFrames(this.#options.run) && hasSpace(this.#file, needed, kept + markerBytes))
      return this.#file
    if (ready !== undefined && hasSpace(ready, needed, 0)) return ready
    preparer.need(needed.bytes)
    return undefined
  }

  #beginBatch(file: LogFile): Batch {
    if (file !== this.#file) this.#enter(file)
    // The mark of the last write is replaced, unless that is still under way.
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

  #addFrame(
    batch: Batch,
    container: WriterContainer,
    { frame, bytes }: { frame: Frame; bytes: number },
  ): void {
    const { storeId } = this.#options.run
    const place = this.#nextPosition(container.id, container.lastSequence)
    batch.addFrame(container.id, frame, encodeHead(frame, place, { storeId, totalBytes: bytes }))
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
    this.#options.preparer.prepare(0)
  }

  /**
   * Some file systems need room for every write, also within a file. On a full volume what was accepted is then written in place of the
   * reserve, or when there is room again. Resolves with false if the log ends before that.
   */
  async #put({ file, buffers, position, bytes }: Batch, slot: number): Promise<boolean> {
    const { run, clock } = this.#options
    const write = (): Promise<void> =>
      run.reserve.lend(() => file.writeDurable(run.disk, slot, buffers, position))
    try {
      await write()
      return true
    } catch (error) {
      if (!isFull(error)) throw error
    }
    let attempts = 0
    this.#writesLacking++
    const isWritten = await retryWhenFull(clock, this.#stopping.signal, async () => {
      if (++attempts === 2) {
        this.#writesStuck++
        // The reserve may be whole, if even shortening it takes room. Whoever waits for this write has to hear of it all the same.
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
    // The next write starts before the containers are told, because that takes time.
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
   * Plans a newer mark for the next pause in the traffic. Without it no header says that the last frames are durable, and a start
   * would take damage to them for a write that a crash cut short.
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

/** The part that is kept for frames without blocks while there is no next file. */
function lastPart({ bytes }: LogFile): number {
  return Math.min(LAST_PART_BYTES_MAX, roundUp(bytes / 4, PAGE_BYTES))
}

function hasSpace(file: LogFile, needed: { bytes: number; blocks: number }, kept: number): boolean {
  if (needed.bytes + kept > spaceIn(file)) return false
  return needed.blocks === 0 || file.blocks === 0 || file.blocks + needed.blocks <= FILE_BLOCKS_MAX
}
