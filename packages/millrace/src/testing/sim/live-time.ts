/**
 * Drives a simulated world from ordinary code that calls into it and awaits the results, as `testStore` needs.
 * `Timeline.run` covers the opposite case: a scenario that runs inside the world.
 *
 * Due events run automatically, one per event-loop iteration, so calls that need only disk and network complete while
 * virtual time stands still. Time also skips short pauses, such as a retry backoff. Anything longer, such as the expiry
 * of a lease, waits for `advance`.
 */
import { assert } from '../../base/assert.ts'
import type { Timeline } from './sim-clock.ts'
import { nextLoopIteration } from './loop-iteration.ts'

interface Advance {
  readonly targetUs: number
  readonly resolve: () => void
}

export class LiveTime {
  readonly #timeline: Timeline
  /** In call order, which is also the order of their target times. */
  readonly #advances: Advance[] = []
  /** Whether an iteration is scheduled. */
  #awake = false

  constructor(timeline: Timeline) {
    this.#timeline = timeline
    timeline.onScheduled = () => this.#wake()
  }

  /** Advances time. Resolves when all due events have run, including those that they scheduled without a delay. */
  advance(delayMs: number): Promise<void> {
    assert(Number.isFinite(delayMs) && delayMs >= 0, `Time cannot pass for ${delayMs} ms`)
    const fromUs = this.#advances.at(-1)?.targetUs ?? this.#timeline.nowUs
    return new Promise((resolve) => {
      this.#advances.push({ targetUs: fromUs + Math.ceil(delayMs * 1000), resolve })
      this.#wake()
    })
  }

  #wake(): void {
    if (this.#awake) return
    this.#awake = true
    nextLoopIteration(() => this.#iterate())
  }

  #iterate(): void {
    this.#awake = false
    if (this.#timeline.isHeld) return this.#wake()
    const { nextUs } = this.#timeline
    const targetUs = this.#advances[0]?.targetUs
    const due = nextUs !== undefined && nextUs <= Math.max(this.#timeline.nowUs, targetUs ?? 0)
    if (due || (targetUs === undefined && this.#timeline.hasUrgent)) {
      // Wake first, so that later events still run if this callback throws.
      this.#wake()
      this.#timeline.step()
    } else if (targetUs !== undefined) {
      this.#timeline.moveTo(Math.max(targetUs, this.#timeline.nowUs))
      this.#advances.shift()!.resolve()
      this.#wake()
    }
  }
}
