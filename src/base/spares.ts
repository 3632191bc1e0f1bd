/** Uses freed buffers again, because the page faults of new memory cost more than filling it. */
import type { Clock } from './host.ts'
import { free, recycle } from './offload.ts'

/** Sizes are multiples of this. */
const STEP_BYTES = 64 * 1024
/** An idle server keeps none. */
const KEPT_MS = 10_000

export class Spares {
  readonly #clock: Clock
  readonly #bytesMax: number
  /** Oldest first. */
  readonly #buffers: ArrayBuffer[] = []
  #isDropDue = false

  constructor(clock: Clock, bytesMax: number) {
    this.#clock = clock
    this.#bytesMax = bytesMax
  }

  get bytes(): number {
    return this.#buffers.reduce((sum, { byteLength }) => sum + byteLength, 0)
  }

  /** Like `Buffer.allocUnsafe`. The memory comes back with `free`, and otherwise goes to the collector. */
  allocate(bytes: number): Buffer {
    if (bytes < STEP_BYTES || bytes > this.#bytesMax / 2) return Buffer.allocUnsafe(bytes)
    const size = Math.ceil(bytes / STEP_BYTES) * STEP_BYTES
    const nth = this.#buffers.findLastIndex(
      ({ byteLength }) => size <= byteLength && byteLength <= 1.25 * size,
    )
    const buffer = nth < 0 ? Buffer.allocUnsafeSlow(size).buffer : this.#buffers.splice(nth, 1)[0]!
    recycle(buffer, this.#keep)
    return Buffer.from(buffer, 0, bytes)
  }

  readonly #keep = (buffer: ArrayBuffer): void => {
    this.#buffers.push(buffer)
    while (this.bytes > this.#bytesMax) free(this.#buffers.shift()!)
    if (this.#isDropDue) return
    this.#isDropDue = true
    this.#clock.setTimer(KEPT_MS, () => this.#drop(), { weak: true })
  }

  #drop(): void {
    this.#isDropDue = false
    for (const buffer of this.#buffers.splice(0)) free(buffer)
  }
}
