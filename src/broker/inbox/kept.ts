/**
 * An inbox keeps the events of a checked batch until it has delivered them, and so need not read and convert the batch again. It
 * can always do that instead, so nothing waits for this memory.
 */
import type { Flow } from '../../admission/flow.ts'
import type { Conversion, Converted } from './parts.ts'

export interface Kept extends Converted {
  /** Ends its charge. Call it once. */
  release(): void
}

export class KeptEvents {
  readonly #bytesMax: number
  #bytes = 0

  constructor(bytesMax: number) {
    this.#bytesMax = bytesMax
  }

  /** Finishes the conversion at the producer's cost. Undefined if the broker or the producer has no room for the result. */
  keep(conversion: Conversion, flow: Flow): Kept | undefined {
    const bytes = conversion.memoryBytes
    if (this.#bytes + bytes > this.#bytesMax || !flow.hasCapacity('inFlight')) return undefined
    const { events, parts } = conversion.finish()
    this.#charge(flow, bytes)
    return { events, parts, release: () => this.#charge(flow, -bytes) }
  }

  #charge(flow: Flow, bytes: number): void {
    this.#bytes += bytes
    flow.charge('inFlight', bytes)
  }
}
