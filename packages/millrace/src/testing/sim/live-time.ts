/**
 * Runs a simulated world inside an ordinary program, which calls it and awaits the answers. `Timeline.run` is for the opposite
 * case: a scenario that runs inside the world.
 *
 * Events that are due run by themselves, one per turn of the event loop, so calls that need only disk and network complete
 * while virtual time stands still. Time also skips over short pauses, such as the one between two attempts of a call.
 * Everything else, such as the end of a lease, waits for `advance`.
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
  /** In the order of the calls, and so of their targets. */
  readonly #advances: Advance[] = []
  /** Whether a turn is scheduled. */
  #awake = false

  constructor(timeline: Timeline) {
    this.#timeline = timeline
    timeline.onScheduled = () => this.#wake()
  }

  /** Lets time pass. Resolves when everything that came due has run, and all that it led to without a further pause. */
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
    nextLoopIteration(() => this.#turn())
  }

  #turn(): void {
    this.#awake = false
    const { nextUs } = this.#timeline
    const targetUs = this.#advances[0]?.targetUs
    const due = nextUs !== undefined && nextUs <= Math.max(this.#timeline.nowUs, targetUs ?? 0)
    if (due || (targetUs === undefined && this.#timeline.hasUrgent)) {
      // Before the event runs: if its callback throws, the others still run.
      this.#wake()
      this.#timeline.step()
    } else if (targetUs !== undefined) {
      this.#timeline.moveTo(Math.max(targetUs, this.#timeline.nowUs))
      this.#advances.shift()!.resolve()
      this.#wake()
    }
  }
}
