/**
 * Memory that events are encoded into. Slabs come in few sizes and are used again, so a steady stream of events allocates none.
 * Each batch that is not durable pins its slab, and so does a connection that still sends from it. Without pins, the slab returns
 * to the pool.
 */
import { assert } from '../../base/assert.ts'

const KIB = 1024
const MIB = 1024 * KIB
/** The large ones have room for an event of one to eight MiB and its header. */
const SIZES: readonly number[] = [
  16 * KIB,
  64 * KIB,
  256 * KIB,
  ...[1, 2, 4, 8].map((size) => size * MIB + 4 * KIB),
]

/** The pool keeps at most this much unused memory; the garbage collector takes the rest. */
const FREE_BYTES_MAX = 64 * MIB
/** And this much when nothing is being written. */
const IDLE_BYTES_MAX = 16 * MIB

export class Slab {
  readonly bytes: Buffer
  readonly #pool: SlabPool
  #pins = 0

  constructor(pool: SlabPool, bytes: Buffer) {
    this.#pool = pool
    this.bytes = bytes
  }

  pin(): this {
    this.#pins++
    return this
  }

  unpin(): void {
    assert(this.#pins > 0, 'Only a pinned slab is unpinned')
    if (--this.#pins === 0) this.#pool.release(this)
  }
}

export class SlabPool {
  readonly #free: Slab[][] = SIZES.map(() => [])
  #freeBytes = 0
  #pinnedBytes = 0

  /** Size of the slabs that are pinned. */
  get pinnedBytes(): number {
    return this.#pinnedBytes
  }

  /** A slab of at least `bytes`, pinned once. Above the largest size it is made to measure and not used again. */
  take(bytes: number): Slab {
    const index = SIZES.findIndex((size) => size >= bytes)
    const free = this.#free[index]?.pop()
    const slab = free ?? new Slab(this, Buffer.allocUnsafeSlow(SIZES[index] ?? bytes))
    if (free !== undefined) this.#freeBytes -= free.bytes.length
    this.#pinnedBytes += slab.bytes.length
    return slab.pin()
  }

  /** Only for a slab that nothing pins. */
  release(slab: Slab): void {
    const size = slab.bytes.length
    this.#pinnedBytes -= size
    const free = this.#free[SIZES.indexOf(size)]
    if (free !== undefined && this.#freeBytes + size <= FREE_BYTES_MAX) {
      this.#freeBytes += size
      free.push(slab)
    }
    if (this.#pinnedBytes === 0) this.#shrink()
  }

  /** Drops the largest slabs first, since they are soon made again. */
  #shrink(): void {
    for (const free of this.#free.toReversed())
      while (this.#freeBytes > IDLE_BYTES_MAX && free.length > 0) this.#freeBytes -= free.pop()!.bytes.length
  }
}
