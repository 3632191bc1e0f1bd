/**
 * Decides whether new log files are zero-filled. Zeros double the bytes that reach the disk, and spare each fsync a change of
 * file system metadata. That pays only for small writes, and only while the disk has bandwidth to spare.
 */
import type { Clock } from '../../../base/host.ts'

/** About this many recent writes make the averages. */
const WRITES_AVERAGED = 32
/** A cloud volume whose quota is used up delays all writes for the rest of a time slice, which is about 100 ms. */
const STALL = { msMin: 50, timesAverage: 10 }
/** Fewer stalls can have another cause, such as a garbage collection. */
const GIVE_UP = { stalls: 3, withinMs: 10_000, forMs: 300_000 }

export class ZeroFilling {
  readonly #clock: Clock
  readonly #sparseFromBytes: number
  #averageBytes = 0
  #averageMs = 0
  /** When the recent stalls ended. */
  #stalls: number[] = []
  #resumesMs = -Infinity

  /** New files are sparse while the average write has `sparseFromBytes`. */
  constructor(clock: Clock, sparseFromBytes: number) {
    this.#clock = clock
    this.#sparseFromBytes = sparseFromBytes
  }

  /** Whether the next file should be zero-filled. */
  get pays(): boolean {
    return this.#averageBytes < this.#sparseFromBytes && this.#hasBandwidth
  }

  /** Whether the log should leave a sparse file early. The margin keeps it from doing so again and again. */
  get isNeeded(): boolean {
    return this.#averageBytes < this.#sparseFromBytes / 4 && this.#hasBandwidth
  }

  onWrite(bytes: number): void {
    this.#averageBytes += (bytes - this.#averageBytes) / WRITES_AVERAGED
  }

  onWritten(tookMs: number, { isBesideZeros }: { isBesideZeros: boolean }): void {
    const isStall = tookMs >= Math.max(STALL.msMin, STALL.timesAverage * this.#averageMs)
    this.#averageMs += (tookMs - this.#averageMs) / WRITES_AVERAGED
    if (!isStall || !isBesideZeros) return
    const nowMs = this.#clock.monotonicMs()
    // Concurrent writes see the same stall.
    const earlier = this.#stalls.filter((ms) => ms > nowMs - GIVE_UP.withinMs && ms < nowMs - tookMs / 2)
    this.#stalls = [...earlier, nowMs]
    if (this.#stalls.length >= GIVE_UP.stalls) this.#resumesMs = nowMs + GIVE_UP.forMs
  }

  get #hasBandwidth(): boolean {
    return this.#resumesMs === -Infinity || this.#clock.monotonicMs() >= this.#resumesMs
  }
}
