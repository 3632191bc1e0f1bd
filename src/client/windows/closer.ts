/**
 * Raises the group's watermark, and closes the windows that it has passed. Any worker may do that: two of them only conflict.
 *
 * Invariant: a window that ends by the stored watermark never changes, because each step that adds is conditional on that entry.
 */
import { Backoff } from '../../base/concurrency/waiting.ts'
import { runKey } from '../../protocol/steps.ts'
import type { Barrier } from '../../protocol/windows.ts'
import { WINDOWS_PER_STEP, type WindowsParts } from './adding.ts'
import { serverTime } from './backlog.ts'
import { closeSome, removalOf } from './closing.ts'
import type { Times, Watermark } from './entries.ts'
import { nextTime } from './next-time.ts'
import { arrivalFor, lastEndOf, watermarkAt } from './watermark.ts'

/** A regular `round`, the `last` of a call, or one because the table is `full`. */
type Occasion = 'round' | 'last' | 'full'

export class Closer<T, A> {
  readonly #parts: WindowsParts<T, A>
  #closing: Promise<unknown> = Promise.resolve()
  #barrier: Barrier | undefined

  constructor(parts: WindowsParts<T, A>) {
    this.#parts = parts
  }

  /**
   * Closes all that the watermark allows. Resolves with the milliseconds until the next window is due: infinite if none is open,
   * and 0 if that is unknown. Calls take turns, so that a worker's calls of `onClose` don't overlap.
   */
  close(occasion: Occasion): Promise<number> {
    const closing = this.#closing.then(() => this.#closeAll(occasion))
    this.#closing = closing
    return closing
  }

  async #closeAll(occasion: Occasion): Promise<number> {
    const { context, entries, windows: options, signal } = this.#parts
    const conflicts = new Backoff(context.host)
    for (let hasRaised = false; ;) {
      const times = await entries.times()
      const { watermark, firstEnd } = times
      // A period ends by its watermark, even if it has no event.
      if (firstEnd === Infinity && watermark.ms >= (options.periodMs?.endMs ?? -Infinity)) return Infinity
      if (firstEnd <= watermark.ms) {
        if (await closeSome(this.#parts, watermark.ms)) conflicts.reset()
        else await conflicts.wait(signal)
        continue
      }
      if (hasRaised) return 0
      const leftMs = occasion === 'round' ? await this.#untilDueMs(times) : undefined
      if (leftMs !== undefined) return leftMs
      const outcome = await this.#raise(occasion)
      if (outcome === 'unchanged') return 0
      if (outcome === 'conflict') await conflicts.wait(signal)
      hasRaised = outcome === 'raised'
    }
  }

  /** Undefined if the clock allows a higher watermark. Until then, no stage needs a look. */
  async #untilDueMs({ watermark, segments, firstEnd }: Times): Promise<number | undefined> {
    const { windows: options, tableSegment } = this.#parts
    if (options.periodMs !== undefined) return undefined
    const nowMs = await serverTime(this.#parts, tableSegment)
    const times = [...segments.values()]
    if (isNews(watermark, watermarkAt(times, nowMs, options), options)) return undefined
    // The watermark of an earlier `windows()` can be ahead of the times of its results.
    const fedMs = (await this.#parts.isFed()) ? firstEnd + options.graceMs : Infinity
    if (fedMs <= nowMs) return undefined
    const dueMs = Math.min(fedMs, arrivalFor(times, firstEnd, options))
    return dueMs === Infinity ? 0 : Math.max(0, Math.ceil(dueMs - nowMs))
  }

  async #raise(occasion: Occasion): Promise<'raised' | 'unchanged' | 'conflict'> {
    const { entries, committer, run, windows: options } = this.#parts
    const { times, backlogs, next } = await nextTime(this.#parts, this.#barrier)
    const { watermark, segments } = times
    this.#barrier = next.barrier
    // The next call continues the barrier. Otherwise calls with `until` might never see one pass.
    const leavesBarrier =
      occasion === 'last' && JSON.stringify(next.barrier) !== JSON.stringify(watermark.barrier)
    if (!leavesBarrier && !isNews(watermark, next.watermark, options)) return 'unchanged'
    // A stream that has moved to another site is silent here, although its windows lack events.
    if (!(await this.#parts.mayProcess(undefined))) return 'unchanged'
    const [running] = await entries.read([runKey(run)])
    if (running === undefined) return 'unchanged'
    const reading = new Set(backlogs.map(({ segment }) => segment))
    const finished = [...segments]
      .filter(([segment, time]) => !reading.has(segment) && lastEndOf(time) <= next.watermark)
      .slice(0, WINDOWS_PER_STEP)
    const stored = { ...next, barrier: leavesBarrier ? next.barrier : undefined }
    const isRaised = await committer.change({
      puts: [{ ...watermark, value: Buffer.from(JSON.stringify(stored)) }],
      removals: finished.map(([, { entry }]) => removalOf(entry)),
      checks: [{ key: running.key, condition: running.version }],
    })
    return isRaised ? 'raised' : 'conflict'
  }
}

/** The grace is stored at once, because the server's monitoring needs it to tell when a window is overdue. */
function isNews(stored: Watermark, ms: number, { graceMs }: { graceMs: number }): boolean {
  return ms > stored.ms || stored.graceMs !== graceMs
}
