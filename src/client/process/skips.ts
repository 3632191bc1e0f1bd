/** Tells the controller what only a worker of `process()` knows about skipped events, so that later windows do not look whole. */
import { INPUTS_PER_CALL, type ProcessingRequest, type ProcessingResponse } from '../../protocol/steps.ts'
import { NEVER } from '../../protocol/windows.ts'
import type { GroupSource } from '../group/reader/source.ts'
import type { Event, EventForm } from '../read/events.ts'
import type { Gap } from '../read/gaps.ts'
import { eventTimeIn } from '../steps/event-time.ts'
import type { StoreContext } from '../store-context.ts'

export interface SkipsParts<T> {
  readonly context: StoreContext
  readonly form: EventForm<T>
  readonly source: GroupSource
  /** See `ProcessingResponse.oldestMs`. */
  readonly oldestMs: number | undefined
  tell(news: Pick<ProcessingRequest, 'missed' | 'oldestMs'>): Promise<ProcessingResponse>
}

export class Skips<T> {
  readonly #parts: SkipsParts<T>
  readonly #gaps = new Map<string, Gap>()
  #oldestMs = Infinity
  #reportedMs: number

  constructor(parts: SkipsParts<T>) {
    this.#parts = parts
    this.#reportedMs = parts.oldestMs ?? NEVER
    parts.source.gaps = this.#gaps
    // No step may follow for long. If this fails, the next one reports the gap.
    parts.source.afterGap = () => void this.report().catch(() => undefined)
  }

  /** Whether `report` must precede the next commit. */
  get isDue(): boolean {
    return this.#gaps.size > 0 || this.#oldestMs < this.#reportedMs
  }

  /** The time that the outputs of an event get. Call it for each event. */
  handle(event: Event<T>): number | undefined {
    const timeMs = eventTimeIn(this.#parts.form, event)
    if (timeMs !== undefined && timeMs < this.#oldestMs) this.#oldestMs = Math.max(NEVER, Math.floor(timeMs))
    return timeMs
  }

  /** See `Progress.timeMs`. */
  timeOf(event: Event<T>): number | undefined {
    const { context, form } = this.#parts
    const timeMs = Math.floor(Math.min(eventTimeIn(form, event) ?? Number.NaN, context.host.clock.now()))
    return Number.isSafeInteger(timeMs) ? timeMs : undefined
  }

  async report(): Promise<void> {
    const gaps = [...this.#gaps.values()]
    await this.reportMissed(new Map(gaps.map(({ segment, from }) => [segment, from])))
    for (const gap of gaps) if (this.#gaps.get(gap.segment) === gap) this.#gaps.delete(gap.segment)
    const oldestMs = this.#oldestMs
    if (oldestMs >= this.#reportedMs) return
    await this.#parts.tell({ oldestMs })
    this.#reportedMs = Math.min(this.#reportedMs, oldestMs)
  }

  /** Also for segments that begin after their progress: the worker that passed their gap may have been killed. */
  async reportMissed(positions: ReadonlyMap<string, number>): Promise<void> {
    for (const all = [...positions]; all.length > 0;)
      await this.#parts.tell({ missed: all.splice(0, INPUTS_PER_CALL) })
  }
}
