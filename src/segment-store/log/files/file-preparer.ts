/**
 * Preallocates the next log file while the current one is being written, by recycling a freed file or zero-filling a
 * new one. While zeros do not pay (zero-filling.ts), and the volume has space for many more files, the next one is sparse.
 *
 * The reserve must be at least as large as any log file, so the writer gets a new file only if both fit. On a full
 * volume the next file borrows from the reserve, but only once a frame needs it. The preparer then retries until the
 * reserve and a file fit again. Any failure other than ENOSPC stops the log.
 */
import { assert } from '../../../base/assert.ts'
import { roundUp } from '../../../base/parsing/bytes.ts'
import type { Clock } from '../../../base/host.ts'
import { pause } from '../../../base/concurrency/waiting.ts'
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
import { ZeroFilling } from './zero-filling.ts'

const SPARES_MAX = 2
/** In multiples of `fileBytesMax`. A recycled file never shrinks, so larger ones would keep the log above its local size. */
const SPARE_SIZE_MAX = 4
/** A file may be sparse only if this many would fit, so that it fills up long before the volume does. */
const SPARSE_AMONG = 16
const RETRY_MS = 500
/**
 * The pause after each small step limits zeros to 50 MB/s. A cloud volume delays all writes for the rest of a time slice once its
 * quota is used up, so zero-filling at full speed would stall the log for about 100 ms in each file.
 */
const STEP_PAUSE_MS = 10
/** In bytes per millisecond. For a faster log, pauses would only make the next file late. */
const PACED_RATE_MAX = 50_000
/** Slack after the frame in a minimal file, which is used when a larger file does not fit. */
const SMALL_FILE_REST_BYTES: number = 2 * PAGE_BYTES
/** Between the largest small change (256 KiB) and a typical compaction chunk (512 KiB). */
const SMALL_FRAME_BYTES_MAX: number = 384 * 1024

export interface FilePreparerOptions {
  readonly run: LogRun
  readonly clock: Clock
  readonly fileNumber: number
  readonly fileBytesFirst: number
  readonly fileBytesMax: number
  /** See `ZeroFilling`. */
  readonly sparseFromBytes: number
  /** Called when a file is ready, or when there is no space for one. */
  readonly onChange: () => void
  /** The largest size for a file on a full volume, unless its first frame needs more. */
  readonly bytesForFile: () => Promise<number>
  /** Called when a frame needs `bytes` and even the reserve lacks them. Resolves with whether they were freed. */
  readonly onStuck: (bytes: number) => Promise<boolean>
  readonly onFailure: (error: unknown) => void
}

export class FilePreparer {
  /** A recycled file keeps stale frames, so an erasure turns this off. */
  recycles = true
  readonly zeros: ZeroFilling
  readonly #options: FilePreparerOptions
  readonly #spares: SpareFile[] = []
  #fileNumber: number
  /** Size of the next file; doubles with each. */
  #fileBytes: number
  /** Sizes of the largest frame that is expected, and of the largest accepted frame that is waiting for the file. */
  #expectedBytes = 0
  #waitingBytes = 0
  #ready: LogFile | undefined
  #making: Promise<void> | undefined
  /** How fast the log has consumed its last file, in bytes per millisecond. */
  #logRate = 0
  /** The last file handed to the writer, and when. */
  #taken: { readonly file: LogFile; readonly atMs: number } | undefined
  #noSpace = false
  #isStuck = false
  readonly #stopping = new AbortController()
  /** Aborted to end the back-off early, when a retry may succeed. */
  #pausing: AbortController | undefined

  constructor(options: FilePreparerOptions) {
    this.#options = options
    this.zeros = new ZeroFilling(options.clock, options.sparseFromBytes)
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

  /** A frame is waiting for a file that does not fit even with the reserve. */
  get isStuck(): boolean {
    return this.#isStuck
  }

  get spares(): readonly SpareFile[] {
    return this.#spares
  }

  /** Whether a file is being made. That takes long only if it is zero-filled. */
  get isBusy(): boolean {
    return this.#making !== undefined
  }

  /** Starts preparing a file for a frame of this size, unless one is ready. Also refills a short reserve. */
  prepare(frameBytes: number): void {
    this.#expectedBytes = Math.max(this.#expectedBytes, frameBytes)
    if (this.#making !== undefined || this.#stopping.signal.aborted || this.#isPrepared) return
    this.#making = this.#make().then(
      () => {
        this.#making = undefined
        // A write may have borrowed from the reserve since `#make` checked, and its `prepare` call was ignored.
        if (this.#options.run.reserve.isShort) this.prepare(0)
        this.#options.onChange()
      },
      (error: unknown) => {
        this.#making = undefined
        if (error !== this.#stopping.signal.reason) this.#options.onFailure(error)
      },
    )
  }

  /** Prepares a file for an accepted frame, borrowing from the reserve if the volume is full. */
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
    const atMs = this.#options.clock.monotonicMs()
    if (this.#taken !== undefined) this.#logRate = this.#taken.file.filledBytes / (atMs - this.#taken.atMs)
    this.#taken = { file, atMs }
    this.#ready = undefined
    this.#expectedBytes = 0
    this.#waitingBytes = 0
    return file
  }

  /** Keeps a freed file for recycling. Removes it if it is too small or too large, there are enough spares, or space is short. */
  async release(spare: SpareFile): Promise<void> {
    const { run, fileBytesMax } = this.#options
    const fits =
      this.recycles && spare.bytes >= this.#fileBytes / 2 && spare.bytes <= SPARE_SIZE_MAX * fileBytesMax
    if (fits && !run.reserve.isShort && this.#spares.length < SPARES_MAX) this.#spares.push(spare)
    else await removeIfThere(run.disk, spare.path)
    this.onSpace()
  }

  /** Call when space was freed, to retry immediately. */
  onSpace(): void {
    this.#pausing?.abort()
  }

  async removeSpares(): Promise<void> {
    while (await this.#removeSpare());
  }

  /** Frees space by removing the spare files and replacing a large prepared file with a small one. */
  async releaseSpares(): Promise<void> {
    await this.removeSpares()
    const file = this.#ready
    const { fileBytesFirst } = this.#options
    if (file === undefined || file.bytes <= fileBytesFirst) return
    if (this.#making !== undefined || this.#waitingBytes > 0 || this.#stopping.signal.aborted) return
    this.#ready = undefined
    this.#fileBytes = fileBytesFirst
    this.#expectedBytes = 0
    this.#making = this.#remove(file)
    await this.#making.finally(() => {
      this.#making = undefined
    })
    this.prepare(0)
  }

  /** Stops preparing. Removes the prepared file, because recovery creates its own. */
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
    return this.#isReadyFor(this.#expectedBytes) && !this.#options.run.reserve.isShort && !this.#isOutdated
  }

  /** The prepared file is sparse, and the large writes have ended since. */
  get #isOutdated(): boolean {
    return this.#ready?.isSparse === true && this.zeros.isNeeded && this.#waitingBytes === 0
  }

  #isReadyFor(frameBytes: number): boolean {
    return this.ready !== undefined && this.ready.bytes >= sizeFor(frameBytes)
  }

  async #make(): Promise<void> {
    const { signal } = this.#stopping
    const { reserve } = this.#options.run
    while (!signal.aborted) {
      try {
        if (this.#isOutdated) await this.#dropReady()
        await reserve.grow(this.#ready === undefined ? 0 : sizeFor(this.#expectedBytes))
        if (!this.#isReadyFor(this.#expectedBytes)) await this.#provide(this.#fileBytes, this.#expectedBytes)
        this.#noSpace = false
        this.#isStuck = false
        // Meanwhile a larger frame may have arrived, or a write may have borrowed from the reserve.
        if (this.#isPrepared) return
      } catch (error) {
        if (!isFull(error)) throw error
        await this.#onFull()
      }
    }
  }

  /** Creates the next file, or grows the prepared one. With `isLent`, the file may take the reserve's space. */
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
    const spare = this.recycles ? this.#spares.shift() : undefined
    const isSparse = spare === undefined && !isLent && (await this.#maySparse(bytes))
    const { signal } = this.#stopping
    const made = await createLogFile(run, {
      fileNumber: this.#fileNumber,
      bytes: Math.max(spare?.bytes ?? 0, bytes),
      isSparse,
      spare,
      hasTime: (filled) => this.#hasTime(filled),
      onSmallStep: async () => {
        if (this.#logRate <= PACED_RATE_MAX) await pause(clock, STEP_PAUSE_MS, signal)
      },
      signal,
    })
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

  /** Whether nothing waits for the next file, and it is on course to be ready when the current one is three quarters full. */
  #hasTime(filled: number): boolean {
    const file = this.#taken?.file
    return file !== undefined && this.#expectedBytes === 0 && file.position / file.bytes < 1 / 4 + filled / 2
  }

  async #maySparse(bytes: number): Promise<boolean> {
    const { run } = this.#options
    if (this.zeros.pays || run.reserve.isShort) return false
    return ((await freeBytesOf(run)) ?? 0) >= SPARSE_AMONG * bytes
  }

  /** Removes an unused file. If ENOSPC prevents that, the next file replaces it under the same number. */
  async #remove(file: LogFile): Promise<void> {
    this.#fileNumber = file.fileNumber
    await file.closeSlots()
    await removeIfThere(this.#options.run.disk, file.path).catch((error: unknown) => {
      if (!isFull(error)) throw error
    })
  }

  /** Handles ENOSPC while creating the next file or growing the reserve to match it. */
  async #onFull(): Promise<void> {
    const { fileBytesFirst, run, clock } = this.#options
    if ((await this.#removeSpare()) || (await this.#dropReady())) return
    const isLarge = this.#fileBytes > Math.max(fileBytesFirst, sizeFor(this.#expectedBytes))
    if (this.#ready === undefined && isLarge && !run.reserve.isShort) {
      // Half the size may still fit.
      this.#fileBytes = Math.max(Math.floor(this.#fileBytes / 2 / PAGE_BYTES) * PAGE_BYTES, fileBytesFirst)
      return
    }
    if (this.#waitingBytes > 0 && !this.#isReadyFor(this.#waitingBytes)) await this.#useReserve()
    this.#noSpace = true
    this.#expectedBytes = this.#waitingBytes
    // Set before `onChange`, which may take the file and request the next one synchronously.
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

  /**
   * Removes the prepared file if it is sparse, or if no frame needs it and its space would refill the reserve. The next
   * file may be smaller.
   */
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
    // Take a snapshot: the frame may be written elsewhere before the file exists.
    const waitingBytes = this.#waitingBytes
    // The end of each file stays unused. Compaction would waste too much space that way with small files.
    const mostBytes = waitingBytes > SMALL_FRAME_BYTES_MAX ? reserve.fileBytes : reserve.smallFileBytes
    // The file may stay mostly empty, so leave space for the next one.
    const shareBytes = roundUp(reserve.usableBytes / 4, PAGE_BYTES)
    const usualBytes = Math.min(mostBytes, shareBytes, await this.#options.bytesForFile())
    // A second large frame might not fit and leave much of the file unused. So a large frame gets an exact fit.
    const isLarge = waitingBytes > reserve.fileBytes / 8
    // A minimal file is better than none, because this frame or the next may free space. It has a few extra pages for
    // frames without blocks.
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

/** Size of the smallest file that holds a frame. */
function sizeFor(frameBytes: number): number {
  return frameBytes === 0 ? 0 : roundUp(FIRST_FRAME_POSITION + frameBytes + LAST_MARKER_BYTES, PAGE_BYTES)
}
