/**
 * Prepares the next log file while the current one is written: reuses a freed file, or writes zeros to a new one. The reserve is at least
 * as large as any log file, so the writer gets the new file only when there was room for both. On a full volume the next file is made in
 * the reserve, but not before a frame needs it. Then the preparer tries until there is room for the reserve and a file. Every other
 * failure ends the log.
 *
 * If the log uses up files nearly as fast as zeros can be written, and the volume has room for many more, the next file is sparse.
 */
import { assert } from '../../../base/assert.ts'
import { roundUp } from '../../../base/bytes.ts'
import type { Clock } from '../../../base/host.ts'
import { pause } from '../../../base/waiting.ts'
import { isFull } from './disk-failure.ts'
import { PAGE_BYTES } from '../format/frame.ts'
import {
  createLogFile,
  FIRST_FRAME_POSITION,
  LAST_MARKER_BYTES,
  type LogFile,
  type LogRun,
} from './log-file.ts'
import type { SpareFile } from './log-file.ts'
import { freeBytesOf, removeIfThere } from './files.ts'

const SPARES_MAX = 2
/** As many files must have room where one of them is sparse: then it is full long before the volume is. */
const SPARSE_AMONG = 16
const RETRY_MS = 500
/** What a file has left behind the frame for which it was made, if the volume has no room for a larger one. */
const SMALL_FILE_REST_BYTES: number = 2 * PAGE_BYTES
/** Between the largest small change, 256 KiB, and a usual part of compaction's copy, 512 KiB. */
const SMALL_FRAME_BYTES_MAX: number = 384 * 1024

export interface FilePreparerOptions {
  readonly run: LogRun
  readonly clock: Clock
  readonly fileNumber: number
  readonly fileBytesFirst: number
  readonly fileBytesMax: number
  /** If the log uses up files faster than this share of the speed at which zeros can be written, the next ones are sparse. */
  readonly sparseFrom: number
  /** Called when a file is ready, or when there is no room for one. */
  readonly onChange: () => void
  /** The most that a file should take of a full volume, unless its first frame needs more. */
  readonly bytesForFile: () => Promise<number>
  /** Called when a frame waits for so many bytes, which there are not even without the reserve. Resolves with whether they were made free. */
  readonly onStuck: (bytes: number) => Promise<boolean>
  readonly onFailure: (error: unknown) => void
}

export class FilePreparer {
  readonly #options: FilePreparerOptions
  readonly #spares: SpareFile[] = []
  #fileNumber: number
  /** Size of the next file; doubles with each. */
  #fileBytes: number
  /** Size of the largest frame that may come, and of the largest one that was accepted and waits for the file. */
  #expectedBytes = 0
  #waitingBytes = 0
  #ready: LogFile | undefined
  #making: Promise<void> | undefined
  /** Bytes per millisecond at which zeros can be written to large files. Infinite until one is made. */
  #zerosRate = Number.POSITIVE_INFINITY
  /** The log needs files faster than zeros can be written, or nearly so. */
  #isHurried = false
  /** What the log was given last, and when. */
  #taken: { readonly bytes: number; readonly atMs: number } | undefined
  #noSpace = false
  #isStuck = false
  readonly #stopping = new AbortController()
  /** Aborted when another attempt to make a file may succeed. */
  #pausing: AbortController | undefined

  constructor(options: FilePreparerOptions) {
    this.#options = options
    this.#fileNumber = options.fileNumber
    this.#fileBytes = Math.min(options.fileBytesFirst * 2, options.fileBytesMax)
  }

  /** The next file, if it is prepared. */
  get ready(): LogFile | undefined {
    return this.#ready?.takesFrames(this.#options.run) === true ? this.#ready : undefined
  }

  /** The last attempt failed because the volume is full. */
  get noSpace(): boolean {
    return this.#noSpace
  }

  /** A frame waits for a file, and there is no room for one even without the reserve. */
  get isStuck(): boolean {
    return this.#isStuck
  }

  get spares(): readonly SpareFile[] {
    return this.#spares
  }

  /** Starts to prepare a file with room for a frame of this size, unless there is one, and restores the reserve if it is short. */
  prepare(frameBytes: number): void {
    this.#expectedBytes = Math.max(this.#expectedBytes, frameBytes)
    if (this.#making !== undefined || this.#stopping.signal.aborted || this.#isPrepared) return
    this.#making = this.#make().then(
      () => {
        this.#making = undefined
        // A write may have drawn on the reserve since `#make` has looked, and its `prepare` was passed over.
        if (this.#options.run.reserve.isShort) this.prepare(0)
        this.#options.onChange()
      },
      (error: unknown) => {
        this.#making = undefined
        if (error !== this.#stopping.signal.reason) this.#options.onFailure(error)
      },
    )
  }

  /** Prepares a file for a frame that was accepted: on a full volume, in place of the reserve. */
  need(frameBytes: number): void {
    if (frameBytes > this.#waitingBytes) {
      this.#waitingBytes = frameBytes
      this.#pausing?.abort()
    }
    this.prepare(frameBytes)
  }

  take(): LogFile {
    const file = this.#ready
    assert(file !== undefined, 'The next file is ready')
    const { clock, sparseFrom } = this.#options
    const atMs = clock.monotonicMs()
    if (this.#taken !== undefined)
      this.#isHurried = this.#taken.bytes >= (atMs - this.#taken.atMs) * this.#zerosRate * sparseFrom
    this.#taken = { bytes: file.bytes, atMs }
    this.#ready = undefined
    this.#expectedBytes = 0
    this.#waitingBytes = 0
    return file
  }

  /** Keeps a freed file for reuse, or removes it if it is too small, there are enough, or its room is needed. */
  async release(spare: SpareFile): Promise<void> {
    const isWelcome = spare.bytes >= this.#fileBytes / 2 && !this.#options.run.reserve.isShort
    if (isWelcome && this.#spares.length < SPARES_MAX) this.#spares.push(spare)
    else await removeIfThere(this.#options.run.disk, spare.path)
    this.onSpace()
  }

  /** The volume has more room than at the last attempt. */
  onSpace(): void {
    this.#pausing?.abort()
  }

  /** Gives up the room of files that have nothing yet. The next one is small. */
  async releaseSpares(): Promise<void> {
    while (await this.#removeSpare());
    const file = this.#ready
    const { fileBytesFirst } = this.#options
    if (file === undefined || file.bytes <= fileBytesFirst) return
    if (this.#making !== undefined || this.#waitingBytes > 0 || this.#stopping.signal.aborted) return
    this.#ready = undefined
    this.#fileBytes = fileBytesFirst
    this.#expectedBytes = 0
    this.#making = this.#remove(file)
    await this.#making.finally(() => (this.#making = undefined))
    this.prepare(0)
  }

  /** Stops preparing and removes the file that is ready, because the next start creates its own. */
  async stop(): Promise<void> {
    this.#stopping.abort()
    this.#pausing?.abort()
    await this.#making
    const file = this.#ready
    if (file === undefined) return
    this.#ready = undefined
    await this.#remove(file)
  }

  get #isPrepared(): boolean {
    return this.#isReadyFor(this.#expectedBytes) && !this.#options.run.reserve.isShort
  }

  #isReadyFor(frameBytes: number): boolean {
    return this.ready !== undefined && this.ready.bytes >= sizeFor(frameBytes)
  }

  async #make(): Promise<void> {
    const { signal } = this.#stopping
    const { reserve } = this.#options.run
    while (!signal.aborted) {
      try {
        await reserve.grow(this.#ready === undefined ? 0 : sizeFor(this.#expectedBytes))
        if (!this.#isReadyFor(this.#expectedBytes)) await this.#provide(this.#fileBytes, this.#expectedBytes)
        this.#noSpace = false
        this.#isStuck = false
        // Meanwhile a larger frame may have come, or a write may have drawn on the reserve.
        if (this.#isPrepared) return
      } catch (error) {
        if (!isFull(error)) throw error
        await this.#onFull()
      }
    }
  }

  /** Makes the next file, or the one that is ready large enough. `isLent` says that it may take the room of the reserve. */
  async #provide(fileBytes: number, frameBytes: number, isLent = false): Promise<void> {
    const file = this.#ready
    const bytes = sizeFor(frameBytes)
    if (file === undefined) return this.#makeReady(Math.max(fileBytes, bytes), isLent)
    // Not `ready` while it grows, so that the writer does not use it.
    this.#ready = undefined
    try {
      await file.grow(this.#options.run.disk, bytes)
    } finally {
      this.#ready = file
    }
  }

  async #makeReady(bytes: number, isLent: boolean): Promise<void> {
    const { run, clock, fileBytesMax } = this.#options
    const spare = this.#spares.shift()
    const isSparse = spare === undefined && !isLent && (await this.#maySparse(bytes))
    const startMs = clock.monotonicMs()
    const made = await createLogFile(run, {
      fileNumber: this.#fileNumber,
      bytes: Math.max(spare?.bytes ?? 0, bytes),
      isSparse,
      spare,
      signal: this.#stopping.signal,
    })
    if (spare === undefined && !isSparse && made.bytes >= fileBytesMax / 2)
      this.#recordZeros(made.bytes / (clock.monotonicMs() - startMs))
    try {
      if (!isLent) await run.reserve.grow(made.bytes)
    } catch (error) {
      await this.#remove(made)
      throw error
    }
    this.#fileNumber++
    this.#fileBytes = Math.min(this.#fileBytes * 2, fileBytesMax)
    this.#ready = made
  }

  /** The best rate counts: what is written meanwhile slows others down, and no zeros are written once files are sparse. */
  #recordZeros(rate: number): void {
    this.#zerosRate = this.#zerosRate === Number.POSITIVE_INFINITY ? rate : Math.max(this.#zerosRate, rate)
  }

  async #maySparse(bytes: number): Promise<boolean> {
    const { run } = this.#options
    if (!this.#isHurried || run.reserve.isShort) return false
    return ((await freeBytesOf(run)) ?? 0) >= SPARSE_AMONG * bytes
  }

  /** Removes a file that was not used. If that is impossible now, the next file takes its place. */
  async #remove(file: LogFile): Promise<void> {
    this.#fileNumber = file.fileNumber
    await file.closeSlots()
    await removeIfThere(this.#options.run.disk, file.path).catch((error: unknown) => {
      if (!isFull(error)) throw error
    })
  }

  /** There is no room for the next file, or none for the reserve beside it. */
  async #onFull(): Promise<void> {
    const { fileBytesFirst, run, clock } = this.#options
    if ((await this.#removeSpare()) || (await this.#dropReady())) return
    const isLarge = this.#fileBytes > Math.max(fileBytesFirst, sizeFor(this.#expectedBytes))
    if (this.#ready === undefined && isLarge && !run.reserve.isShort) {
      // Half as much may still fit.
      this.#fileBytes = Math.max(Math.floor(this.#fileBytes / 2 / PAGE_BYTES) * PAGE_BYTES, fileBytesFirst)
      return
    }
    if (this.#waitingBytes > 0 && !this.#isReadyFor(this.#waitingBytes)) await this.#useReserve()
    this.#noSpace = true
    this.#expectedBytes = this.#waitingBytes
    // First: the writer may take the file and need the next one at once.
    this.#pausing = new AbortController()
    this.#options.onChange()
    if (this.#stopping.signal.aborted) return
    await pause(clock, RETRY_MS, this.#pausing.signal, { weak: true })
  }

  async #removeSpare(): Promise<boolean> {
    const spare = this.#spares.pop()
    if (spare === undefined) return false
    try {
      await removeIfThere(this.#options.run.disk, spare.path)
      return true
    } catch (error) {
      if (!isFull(error)) throw error
      this.#spares.push(spare)
      return false
    }
  }

  /** Gives the room of a file that nothing waits for back to the reserve, if that makes it whole. The next file may be smaller. */
  async #dropReady(): Promise<boolean> {
    const file = this.#ready
    const { reserve } = this.#options.run
    if (file === undefined) return false
    const helps = this.#waitingBytes === 0 && reserve.isShort && reserve.missingBytes <= file.bytes
    if (!helps && !file.isSparse) return false
    this.#ready = undefined
    await this.#remove(file)
    return true
  }

  async #useReserve(): Promise<void> {
    const { reserve } = this.#options.run
    // The frame may find room elsewhere before there is a file.
    const waitingBytes = this.#waitingBytes
    // Each file keeps its last part unused. A copy would lose too much that way in small ones.
    const mostBytes = waitingBytes > SMALL_FRAME_BYTES_MAX ? reserve.fileBytes : reserve.smallFileBytes
    // Little may be written to it, and the next frame needs room, too.
    const shareBytes = roundUp(reserve.usableBytes / 4, PAGE_BYTES)
    const usualBytes = Math.min(mostBytes, shareBytes, await this.#options.bytesForFile())
    // A second large frame might not fit, and leave much of the file unused. So the first one gets a file that it fills.
    const isLarge = waitingBytes > reserve.fileBytes / 8
    // Even a small file will do: this frame or the next one may free room. It keeps some pages for frames without blocks.
    const leastBytes = sizeFor(waitingBytes) + SMALL_FILE_REST_BYTES
    const provide = (fileBytes: number): Promise<void> =>
      reserve.lend(() => this.#provide(fileBytes, waitingBytes, true))
    try {
      await provide(isLarge ? 0 : Math.max(usualBytes, leastBytes)).catch((error: unknown) => {
        if (!isFull(error)) throw error
        return provide(leastBytes)
      })
      this.#isStuck = false
    } catch (error) {
      if (!isFull(error)) throw error
      this.#isStuck = !(await this.#options.onStuck(leastBytes))
    }
  }
}

/** Size of a file that has room for a frame. */
function sizeFor(frameBytes: number): number {
  return frameBytes === 0 ? 0 : roundUp(FIRST_FRAME_POSITION + frameBytes + LAST_MARKER_BYTES, PAGE_BYTES)
}
