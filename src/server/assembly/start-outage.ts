/**
 * Decides whether the start of a single server ends an outage. It does only if another process can have been waiting for the store.
 * Otherwise a program that opens it for a second would never close a window. A node of a cluster notes the moves of containers instead.
 */
import { OUTAGE_MS_MIN } from '../../protocol/segment/holds.ts'
import type { SegmentStore } from '../../segment-store/segment-store.ts'
import type { Context } from './context.ts'

export class StartOutage {
  readonly #store: SegmentStore
  readonly #isAwaited: boolean
  readonly #openingMs: number
  /** Until then, a process that connects through the directory may have waited for a slow start. */
  #joiningUntilMs = -Infinity

  /** Call before the first write. `openingMs` is when the store began to open, by the monotonic clock. */
  constructor({ options }: Pick<Context, 'options'>, store: SegmentStore, openingMs: number) {
    const isNew = store.containers.every(({ operationCount }) => operationCount === 0)
    this.#store = store
    this.#isAwaited = !store.isNode && !isNew && (options.listen !== undefined || options.takesOver === true)
    this.#openingMs = openingMs
    if (this.#isAwaited) store.outages.note('restart')
  }

  /** Call when the server begins to answer. */
  onServing(): void {
    const nowMs = this.#store.host.clock.monotonicMs()
    if (this.#isAwaited) this.#store.outages.note('restart')
    if (nowMs - this.#openingMs > OUTAGE_MS_MIN) this.#joiningUntilMs = nowMs + OUTAGE_MS_MIN
  }

  /** Call when a process that shares the directory connects. */
  onNeighbour(): void {
    if (this.#store.host.clock.monotonicMs() < this.#joiningUntilMs) this.#store.outages.note('restart')
  }
}
