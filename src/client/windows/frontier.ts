/** Decides how far the group's watermark may rise. It passes no event that is still on its way through Millrace. */
import { greatestOf, leastOf } from '../../base/collections/extremes.ts'
import type { Barrier, Gap, Stage } from '../../protocol/windows.ts'
import { upstreamOf } from '../group/processed-offsets.ts'
import type { WindowsParts } from './parts.ts'
import { OWN, type OwnStage, ownStageOf, serverTime } from './backlog.ts'
import { isWaiting, moved, type Proposal, thinned } from './barrier.ts'
import type { Times } from './entries.ts'
import { LookAhead } from './look-ahead.ts'
import { gapsOf } from './partial.ts'
import { isSettling, startOfWindow, watermarkAt, watermarkBehind } from './watermark.ts'

/** A backlog that a barrier passes within this time is not worth reading twice. */
const PATIENCE_MS = 3000

export interface Decision {
  readonly times: Times
  /** The segments that the group reads now. */
  readonly reading: ReadonlySet<string>
  /** Never below the stored one. */
  readonly watermark: number
  /** Where the feeders' outputs are missing. */
  readonly gaps: readonly Gap[]
  /** The barrier that passes next, unless the watermark rises without one. */
  readonly barrier: Barrier | undefined
  readonly nowMs: number
  /** Whether it can rise further although the group takes no more events. */
  readonly mayRise: boolean
}

/** What one round has found. */
interface Survey {
  readonly stages: readonly Stage[]
  readonly own: OwnStage
  readonly times: Times
  /** Whether the order of arrivals is that of the writers. */
  readonly isOrdered: boolean
}

export class Frontier<T, A> {
  readonly #parts: WindowsParts<T, A>
  /** In the order of their proposal. Each would raise the watermark. */
  #barriers: readonly Barrier[] = []
  #lookAhead: LookAhead<T, A> | undefined

  constructor(parts: WindowsParts<T, A>) {
    this.#parts = parts
  }

  /** With `isFull`, the table takes no more windows, so the group cannot work through its backlog to let a barrier pass. */
  async decide({ isFull }: { isFull: boolean }): Promise<Decision> {
    const startMs = await serverTime(this.#parts, this.#parts.tableSegment)
    const survey = await this.#survey()
    const { stages, own, times, isOrdered } = survey
    const earlier = this.#barriers.length > 0 ? this.#barriers : [times.watermark.barrier ?? []].flat()
    const proposal = { watermark: this.#watermarkAt(survey, startMs), startMs }
    const short = stages.some(({ closedTo }) => closedTo !== undefined)
      ? [{ ...proposal, isShort: true as const }]
      : []
    const barriers = [...earlier, ...short, proposal].map((one) => moved(one, stages))
    const allowed = barriers.filter((one) => !isWaiting(one)).map((one) => this.#allowedBy(survey, one))
    const { periodMs, onMissed, graceMs } = this.#parts.windows
    const awaitsOnlyMirror = stages.length === 1 && own.isDrained && periodMs === undefined
    // Such a backlog needs no barrier: the arrival of its oldest event says enough.
    if (isOrdered || awaitsOnlyMirror)
      allowed.push(this.#watermarkAt(survey, Math.min(own.processedMs, startMs)))
    if (own.processedMs === Infinity) allowed.push(this.#watermarkAt(survey, Infinity))
    if (this.#lookAhead !== undefined) allowed.push(await this.#allowedAhead(survey, this.#lookAhead))
    const watermark = Math.max(times.watermark.ms, greatestOf(allowed))
    const useful = barriers.filter(isWaiting).filter((one) => this.#allowedBy(survey, one) > watermark)
    this.#barriers = thinned(useful)
    if (!isOrdered) this.#steerLookAhead(survey, watermark, isFull ? 0 : PATIENCE_MS)
    const mayRise = !isOrdered && this.#mayRise(survey)
    // Such a period totals the events that there are.
    const acceptsGaps = periodMs !== undefined && onMissed === 'skip'
    return {
      times,
      gaps: acceptsGaps ? [] : stages.flatMap((stage) => gapsOf(stage, graceMs)),
      reading: own.reading,
      watermark,
      barrier: isOrdered ? undefined : this.#barriers.find(({ isShort }) => !isShort),
      nowMs: own.nowMs,
      mayRise,
    }
  }

  /** Checks the stages in the order in which events pass them. */
  async #survey(): Promise<Survey> {
    const { identity, synchronizer, entries, windows, signal } = this.#parts
    const feeders = await upstreamOf(identity, synchronizer.state.config, { signal })
    const own = await ownStageOf(this.#parts)
    // After the stages, so that the times include all processed events.
    const times = await entries.times()
    const isOrdered = windows.periodMs === undefined && feeders.length === 0 && !(await this.#parts.isFed())
    return { stages: [...feeders, own], own, times, isOrdered }
  }

  /** What the processed events that had arrived by this time say. The stream is not silent while an event waits in any stage. */
  #watermarkAt({ stages, own, times, isOrdered }: Survey, arrivalMs: number): number {
    const { windows } = this.#parts
    if (windows.periodMs !== undefined) return windows.periodMs.endMs
    const segments = [...times.segments.values()]
    const waitingMs =
      own.processedMs === Infinity ? Infinity : leastOf(stages.map(({ sinceMs = Infinity }) => sinceMs))
    const moment = { arrivalMs, silentUntilMs: Math.min(arrivalMs, waitingMs) }
    if (isOrdered) return watermarkAt(segments, moment, windows)
    const fedTo = leastOf(stages.map(({ watermark = Infinity }) => watermark))
    return watermarkBehind(fedTo, segments, moment, windows)
  }

  /** A barrier allows more once the group has processed more of the events that had arrived before its start. */
  #allowedBy(survey: Survey, { watermark, startMs, limit }: Proposal): number {
    const ms = Math.max(watermark, this.#watermarkAt(survey, startMs))
    return limit === undefined ? ms : Math.min(ms, startOfWindow(limit, this.#parts.windows))
  }

  async #allowedAhead(survey: Survey, lookAhead: LookAhead<T, A>): Promise<number> {
    const oldestMs = await lookAhead.oldestMs()
    const allowed = this.#allowedBy(survey, lookAhead.barrier)
    return oldestMs >= allowed ? allowed : startOfWindow(oldestMs, this.#parts.windows)
  }

  #steerLookAhead(survey: Survey, watermark: number, patienceMs: number): void {
    const { own } = survey
    if (this.#lookAhead !== undefined) {
      const { barrier } = this.#lookAhead
      const hasPassed = own.sinceMs > barrier.atMs
      const isUsedUp = own.sinceMs > barrier.startMs && this.#allowedBy(survey, barrier) <= watermark
      if (!hasPassed && !isUsedUp) return
      this.#lookAhead.stop()
      this.#lookAhead = undefined
    }
    const waiting = this.#barriers.filter(({ stage }) => stage === OWN)
    if (!waiting.some(({ atMs }) => own.nowMs - atMs >= patienceMs) || !own.isBehind) return
    const fromMs = Math.max(watermark, this.#parts.windows.periodMs?.startMs ?? watermark)
    this.#lookAhead = new LookAhead(this.#parts, waiting.at(-1)!, fromMs)
  }

  #mayRise({ own, times }: Survey): boolean {
    if (this.#lookAhead?.isReading === true) return true
    if (this.#lookAhead !== undefined) return false
    return (
      this.#barriers.some(({ stage }) => stage !== OWN) || isSettling([...times.segments.values()], own.nowMs)
    )
  }
}
