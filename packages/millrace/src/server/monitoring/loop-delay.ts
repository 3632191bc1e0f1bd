import { createHistogram, type RecordableHistogram } from 'node:perf_hooks'
import type { Clock } from '../../base/host.ts'

/** In microseconds, accurate to 1%. All are 0 if nothing was measured. */
export interface LoopDelays {
  readonly p50: number
  readonly p99: number
  readonly max: number
}

/**
 * Measures event loop delay as the time that deferred callbacks wait. Unlike Node's `monitorEventLoopDelay`, this needs
 * no timer, so an idle process stays idle. It reads only the given clock, so simulations stay deterministic.
 */
export class LoopDelay {
  readonly #delays: RecordableHistogram = createHistogram({ figures: 2 })

  /** Wraps a clock to measure its deferred callbacks. */
  watch(clock: Clock): Clock {
    return {
      now: () => clock.now(),
      monotonicMs: () => clock.monotonicMs(),
      setTimer: (delayMs, callback, options) => clock.setTimer(delayMs, callback, options),
      defer: (callback) => {
        const dueMs = clock.monotonicMs()
        clock.defer(() => {
          // The histogram accepts only positive integers.
          this.#delays.record(Math.max(1, Math.round((clock.monotonicMs() - dueMs) * 1000)))
          callback()
        })
      },
    }
  }

  /** Returns the delays since the previous call. */
  take(): LoopDelays {
    const delays = this.#delays
    const taken = { p50: delays.percentile(50), p99: delays.percentile(99), max: delays.max }
    delays.reset()
    return taken
  }
}
