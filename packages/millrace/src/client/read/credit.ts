import type { ByteBudget } from '../../base/byte-budget.ts'

/**
 * What one segment's reader holds of the memory that all segments of a reader share. If readers waited for memory while they hold
 * some, each could wait for the others for ever. So a reader that has to wait first gives up the event that it has begun to read.
 * Only chunks keep their memory, until the program takes them.
 *
 * An event larger than all of that memory is read alone.
 */
export class Credit {
  readonly #budget: ByteBudget
  /** For an event that has begun, and for the next reply. */
  #bytes = 0

  constructor(budget: ByteBudget) {
    this.#budget = budget
  }

  get bytes(): number {
    return this.#bytes
  }

  has(bytes: number): boolean {
    return this.#bytes >= this.#limited(bytes)
  }

  /** Returns false if there is not enough memory now. */
  growTo(bytes: number): boolean {
    const missing = this.#limited(bytes) - this.#bytes
    if (missing <= 0) return true
    if (!this.#budget.tryAcquire(missing)) return false
    this.#bytes += missing
    return true
  }

  shrinkTo(bytes: number): void {
    const excess = this.#bytes - bytes
    if (excess <= 0) return
    this.#bytes = bytes
    this.#budget.release(excess)
  }

  /** Resolves when there is room for so many bytes. Readers get it in the order in which they ask. */
  async waitFor(bytes: number, signal: AbortSignal): Promise<void> {
    this.shrinkTo(0)
    await this.#budget.acquire(this.#limited(bytes), { signal })
    this.#bytes = this.#limited(bytes)
  }

  /** So many of the bytes are a chunk now, and stay in memory until `freeChunk`. */
  keepChunk(bytes: number): void {
    this.#bytes -= this.#limited(bytes)
  }

  freeChunk(bytes: number): void {
    this.#budget.release(this.#limited(bytes))
  }

  #limited(bytes: number): number {
    return Math.min(bytes, this.#budget.bytesMax)
  }
}
