/**
 * Raises the group's watermark, and closes the windows that it has passed. Any worker may do that: two of them only conflict.
 *
 * Invariant: a window that ends by the stored watermark never changes, because each step that adds is conditional on that entry.
 */
import { Backoff } from '../../base/concurrency/waiting.ts'
import { runKey } from '../../protocol/steps.ts'
import type { GroupTime } from '../../protocol/windows.ts'
import { isSegmentError } from '../wire/segment-calls.ts'
import { WINDOWS_PER_STEP, type WindowsParts } from './parts.ts'
import { serverTime } from './backlog.ts'
import { closeSome, removalOf } from './closing.ts'
import type { Times, Watermark } from './entries.ts'
import { type Decision, Frontier } from './frontier.ts'
import { gapsAt } from './partial.ts'
import { requireInput } from './empty-input.ts'
import { passGaps } from './start.ts'
import { arrivalFor, lastEndOf, watermarkAt } from './watermark.ts'

/** A regular `round`, the `last` of a call, or one because the table is `full`. */
type Occasion = 'round' | 'last' | 'full'

const NO_ROOM = ['memory-full', 'quota-exceeded', 'disk-full'] as const

export type Closed =
  | { readonly kind: 'none-open' }
  | { readonly kind: 'due'; readonly inMs: number }
  /** The next window waits for events to be processed, here or in a feeder. See `Decision.mayRise`. */
  | { readonly kind: 'waiting'; readonly mayRise: boolean; readonly barrierAgeMs?: number | undefined }

export class Closer<T, A> {
  readonly #parts: WindowsParts<T, A>
  readonly #frontier: Frontier<T, A>
  #closing: Promise<unknown> = Promise.resolve()

  constructor(parts: WindowsParts<T, A>) {
    this.#parts = parts
    this.#frontier = new Frontier(parts)
  }

  /** Closes all that the watermark allows. Calls take turns, so that a worker's calls of `onClose` don't overlap. */
  close(occasion: Occasion): Promise<Closed> {
    const closing = this.#closing.then(() => this.#closeAll(occasion))
    this.#closing = closing
    return closing
  }

  async #closeAll(occasion: Occasion): Promise<Closed> {
    const { context, entries, windows: options, signal } = this.#parts
    const conflicts = new Backoff(context.host)
    for (let raised: Decision | undefined; ;) {
      const times = await entries.times()
      const { watermark, firstEnd } = times
      // A period ends by its watermark, even if it has no event.
      if (firstEnd === Infinity && watermark.ms >= (options.periodMs?.endMs ?? -Infinity))
        return { kind: 'none-open' }
      if (firstEnd <= watermark.ms) {
        if (await closeSome(this.#parts, watermark)) conflicts.reset()
        else await conflicts.wait(signal)
        continue
      }
      const inMs = occasion === 'round' ? await this.#untilDueMs(times) : undefined
      if (inMs !== undefined)
        return inMs === Infinity ? { kind: 'waiting', mayRise: false } : { kind: 'due', inMs }
      if (raised !== undefined) return waitingAfter(raised)
      const decision = await this.#frontier.decide({ isFull: occasion === 'full' })
      if (decision.watermark >= (options.periodMs?.endMs ?? Infinity)) await requireInput(this.#parts)
      // If this worker's reader has passed a gap meanwhile, the decision then conflicts.
      await passGaps(this.#parts)
      const outcome = await this.#store(decision, occasion)
      if (outcome === 'unchanged') return waitingAfter(decision)
      if (outcome === 'conflict') await conflicts.wait(signal)
      else raised = decision
    }
  }

  /** Undefined if the clock allows a higher watermark. Until then, no stage needs a look. */
  async #untilDueMs({ watermark, segments, firstEnd }: Times): Promise<number | undefined> {
    const { windows: options, tableSegment } = this.#parts
    if (options.periodMs !== undefined) return undefined
    const nowMs = await serverTime(this.#parts, tableSegment)
    const times = [...segments.values()]
    if (isNews(watermark, watermarkAt(times, { arrivalMs: nowMs, silentUntilMs: nowMs }, options), options))
      return undefined
    // The watermark of an earlier `windows()` can be ahead of the times of its results.
    const fedMs = (await this.#parts.isFed()) ? firstEnd + options.graceMs : Infinity
    if (fedMs <= nowMs) return undefined
    const dueMs = Math.min(fedMs, arrivalFor(times, firstEnd, options))
    return Math.max(0, Math.ceil(dueMs - nowMs))
  }

  async #store(decision: Decision, occasion: Occasion): Promise<'raised' | 'unchanged' | 'conflict'> {
    const { entries, committer, run, windows: options } = this.#parts
    const { watermark, segments } = decision.times
    // The next call continues the barrier. Otherwise calls with `until` might never see one pass.
    const barrier = occasion === 'last' ? decision.barrier : undefined
    const next: GroupTime = {
      watermark: decision.watermark,
      graceMs: options.graceMs,
      barrier,
      partial: gapsAt(watermark, decision.watermark, decision.gaps, options),
      resumeMs: watermark.resumeMs,
    }
    const hasMoved = barrier !== undefined && JSON.stringify(barrier) !== JSON.stringify(watermark.barrier)
    if (!hasMoved && !isNews(watermark, next.watermark, options)) return 'unchanged'
    // A stream that has moved to another site is silent here, although its windows lack events.
    if (!(await this.#parts.mayProcess(undefined))) return 'unchanged'
    const [running] = await entries.read([runKey(run)])
    if (running === undefined) return 'unchanged'
    const finished = [...segments]
      .filter(([segment, time]) => !decision.reading.has(segment) && lastEndOf(time) <= next.watermark)
      .slice(0, WINDOWS_PER_STEP)
    const change = {
      puts: [{ ...watermark, value: Buffer.from(JSON.stringify(next)) }],
      removals: finished.map(([, { entry }]) => removalOf(entry)),
      checks: [{ key: running.key, condition: running.version }],
    }
    try {
      return (await committer.change(change)) ? 'raised' : 'conflict'
    } catch (error) {
      // Without the barrier the entry does not grow, and perhaps needs no write at all.
      if (barrier === undefined || !NO_ROOM.some((code) => isSegmentError(error, code))) throw error
      return this.#store(decision, 'round')
    }
  }
}

/** The grace is stored at once, because the server's monitoring needs it to tell when a window is overdue. */
function isNews(stored: Watermark, ms: number, { graceMs }: { graceMs: number }): boolean {
  return ms > stored.ms || stored.graceMs !== graceMs
}

function waitingAfter({ mayRise, barrier, nowMs }: Decision): Closed {
  return { kind: 'waiting', mayRise, barrierAgeMs: barrier && nowMs - barrier.startMs }
}
