/** Streams as retention sees them: it finds out what they keep, and truncates them. */
import { greatestOf } from '../../base/extremes.ts'
import { inParallel, mapInParallel } from '../../base/queues.ts'
import type { Cut } from '../../client/metadata/metadata.ts'
import { cutSince } from '../../client/read/time-cut.ts'
import { isSegmentError, knownState, type SegmentCalls } from '../../client/wire/segment-calls.ts'
import { isInternalName, segmentNameOfId, type StreamName } from '../../protocol/names.ts'
import { CALL_CONCURRENCY } from '../limits.ts'
import type { Scopes } from '../scopes.ts'
import {
  cutOf,
  epochsOf,
  type Frontier,
  frontierOf,
  isBefore,
  overtakenBy,
  segmentsBetween,
  tailFrontier,
  withFinished,
} from '../stream/cut.ts'
import { currentSegments, firstNumber, successorsSince } from '../stream/history.ts'
import { haveSameRetention, headOf, type StreamRecord } from '../stream/lifecycle.ts'
import type { ScopeTable, Streams } from '../stream/streams.ts'
import type { ReadByAll } from '../stream/subscribers.ts'
import type { Transactions } from '../transaction/transactions.ts'
import { askIndex, eventAt } from './boundaries.ts'
import { type Decision, decide, type Limits, limitsOf, type NextCheck, nextCheck } from './decide.ts'
import { cutsKeeping } from './scope-size.ts'
import { cutKeeping, type Extent, type MeasuredStream } from './size-cut.ts'

export interface EnforcementResult {
  readonly next: NextCheck
  /** Whether something is kept only because a subscriber has not read it. */
  readonly isHeld: boolean
  readonly truncated: boolean
  /** Why one of the streams of a scope could not be truncated. */
  readonly failure?: unknown
}

export interface RetainableStreams {
  /** Deletes what the policy of the stream does not keep. Undefined if it has none that can be obeyed. */
  enforce(name: StreamName, growth: { readonly bytesPerMs: number }): Promise<EnforcementResult | undefined>
  /** Deletes the oldest events of a scope until it has at most `bytes`. Sealed streams keep theirs, and do not count. */
  enforceScope(scope: string, bytes: number): Promise<EnforcementResult>
  /** Calls `forget` if the stream has no policy that can be obeyed. Meanwhile it cannot get one. */
  unlessRetained(name: StreamName, forget: () => Promise<void>): Promise<boolean>
  /** All streams with a policy, page by page. This takes long in a large store. */
  everyRetained(): AsyncIterable<readonly StreamName[]>
}

interface Controlled {
  readonly scopes: Pick<Scopes, 'open' | 'everyScope'>
  readonly streams: Streams
  readonly transactions: Pick<Transactions, 'firstEpoch'>
  readonly segments: SegmentCalls
}

/**
 * `soonest` tells when to look again at what will be older by some time: the store may find out that more time has passed than it was
 * certain of.
 */
export function retainableStreams(
  controlled: Controlled,
  soonest: (inMs: number) => number,
): RetainableStreams {
  const { scopes, streams } = controlled
  return {
    async enforce({ scope, stream }, growth) {
      const open = await scopes.open(scope)
      const record = open === undefined ? undefined : await streams.read(open, stream)
      if (open === undefined || !isRetained(record)) return undefined
      const retained = new RetainedStream(controlled, { open, stream, record })
      const limits = limitsOf(record.settings.retentionPolicy)
      return limits.by === 'time' ? retained.obeyTime(limits, growth, soonest) : retained.obeySize(limits)
    },
    async enforceScope(scope, bytes) {
      const open = await scopes.open(scope)
      const found: RetainedStream[] = []
      if (open !== undefined)
        for await (const page of streams.everyRecord(open))
          for (const { stream, record } of page)
            if (!isInternalName(stream) && canBeTruncated(record))
              found.push(new RetainedStream(controlled, { open, stream, record }))
      return shrinkTogether(found, bytes)
    },
    async unlessRetained({ scope, stream }, forget) {
      const open = await scopes.open(scope)
      const decideNow = async (record: StreamRecord | undefined): Promise<boolean> => {
        if (isRetained(record)) return false
        await forget()
        return true
      }
      return open === undefined ? decideNow(undefined) : streams.hold(open, stream, decideNow)
    },
    async *everyRetained() {
      for await (const open of scopes.everyScope())
        for await (const page of streams.everyRecord(open))
          yield page
            .filter(({ record }) => isRetained(record))
            .map(({ stream }) => ({ scope: open.scope, stream }))
    },
  }
}

type Retained = StreamRecord & {
  readonly settings: { readonly retentionPolicy: NonNullable<StreamRecord['settings']['retentionPolicy']> }
}

function isRetained(record: StreamRecord | undefined): record is Retained {
  return record?.settings.retentionPolicy !== undefined && canBeTruncated(record)
}

/** A sealed stream keeps what it has, as in Pravega. */
function canBeTruncated({ state }: StreamRecord): boolean {
  return state.kind !== 'sealed' && state.kind !== 'deleting'
}

async function shrinkTogether(streams: readonly RetainedStream[], limit: number): Promise<EnforcementResult> {
  const measured = await mapInParallel(streams, CALL_CONCURRENCY, (stream) => stream.measure())
  const { cuts, bytes } = await cutsKeeping(measured, limit)
  let truncated = false
  // A stream that cannot be truncated must not keep the others from it.
  const failures: unknown[] = []
  await inParallel([...streams.entries()], CALL_CONCURRENCY, async ([index, stream]) => {
    const outcome = await stream.truncateAt(cuts[index]!).catch((error: unknown) => failures.push(error))
    if (outcome === 'done') truncated = true
  })
  const look = lookBySize({ by: 'size', min: limit, max: limit }, { ...NO_SUBSCRIBERS, bytes, truncated })
  return failures.length === 0 ? look : { ...look, next: { inMs: AGAIN_MS }, failure: failures[0] }
}

function lookBySize(
  limits: Limits,
  left: Omit<Decision, 'place'> & { bytes: number; truncated: boolean },
): EnforcementResult {
  const next = nextCheck(limits, left)
  const { isHeld, truncated } = left
  // While the clock stands still, the end of a segment is as far as one truncation gets.
  const isDone = !truncated || next.bytes !== 0
  return { next: isDone ? next : { inMs: AGAIN_MS }, isHeld, truncated }
}

/** A stream during one look. What it does meanwhile counts the next time. */
class RetainedStream {
  readonly #controlled: Controlled
  readonly #open: ScopeTable
  readonly #stream: string
  readonly #record: StreamRecord
  /** Asks for segments and the index. */
  readonly #searched: Pick<MeasuredStream, 'segments' | 'nameOf' | 'successors'>
  /** Asked for once: there may be thousands of segments. */
  #successors: Promise<ReturnType<typeof successorsAhead>> | undefined

  constructor(controlled: Controlled, found: { open: ScopeTable; stream: string; record: StreamRecord }) {
    const { open, stream, record } = found
    this.#controlled = controlled
    this.#open = open
    this.#stream = stream
    this.#record = record
    this.#searched = {
      segments: controlled.segments,
      nameOf: (id) => segmentNameOfId(open.scope, stream, id),
      successors: async (id) => (await (this.#successors ??= this.#ask(successorsAhead)))(id),
    }
  }

  async obeyTime(
    limits: Limits,
    { bytesPerMs }: { readonly bytesPerMs: number },
    soonest: (inMs: number) => number,
  ): Promise<EnforcementResult> {
    const head = await this.#ask((known) => cutOf(headOf(known)))
    const since = async (ageMs: number): Promise<Cut> => {
      const value = Math.min(ageMs, Number.MAX_SAFE_INTEGER)
      return (await cutSince(this.#searched, { head, since: { about: 'younger', value } })) ?? head
    }
    const { decision, truncated } = await this.#obey(limits, since)
    if (decision === undefined) return { ...LOOK_AGAIN, truncated }
    const { isHeld } = decision
    const ages = await this.#agesAfter(decision.place)
    if (ages.length === 0)
      return { next: nextCheck(limits, { ...decision, oldestAgeMs: undefined }), isHeld, truncated }
    const { inMs } = nextCheck(limits, { ...decision, oldestAgeMs: greatestOf(ages), bytesPerMs })
    return { next: { inMs: soonest(inMs) }, isHeld, truncated }
  }

  async obeySize(limits: Limits): Promise<EnforcementResult> {
    const measured = await this.measure()
    const { decision, truncated } = await this.#obey(limits, (bytes) => cutKeeping(measured, bytes))
    if (decision === undefined) return { ...LOOK_AGAIN, truncated }
    const bytes = await measured.bytesAfter(cutOf(decision.place))
    return lookBySize(limits, { ...decision, bytes, truncated })
  }

  /**
   * Truncates at the place that the limits and the subscribers allow. `keeping` finds the newest place that keeps so much. No decision stands if a
   * subscriber or a policy has come meanwhile that allows less.
   */
  async #obey(
    limits: Limits,
    keeping: (limit: number) => Promise<Cut>,
    assumed?: 'nothing',
  ): Promise<{ decision?: Decision; truncated: boolean }> {
    const min = await keeping(limits.min)
    const unchanged = await this.#ask((known) => {
      const head = headOf(known)
      return isBefore(head, placeOf(known, min)) ? undefined : { place: head, ...NO_SUBSCRIBERS }
    })
    if (unchanged !== undefined) return { decision: unchanged, truncated: false }
    const read = assumed ?? (await this.#controlled.streams.readByAll(this.#open, this.#stream))
    const max = read === 'no-subscribers' || limits.max === Infinity ? undefined : await keeping(limits.max)
    const decideFor = (known: StreamRecord, byAll: ReadByAll): Decision => {
      const head = headOf(known)
      const decision = decide({
        head,
        min: placeOf(known, min),
        max: max === undefined ? head : placeOf(known, max),
        read: byAll,
      })
      return { ...decision, place: withFinished(known, decision.place) }
    }
    const settle = async (byAll: ReadByAll): Promise<{ decision: Decision; cut: Cut }> => {
      const decision = await this.#ask((known) => decideFor(known, byAll))
      const cut = await this.#atBorders(cutOf(decision.place), [min, max])
      return typeof byAll === 'string' || (await this.#isReachable(cut, decision.place))
        ? { decision, cut }
        : settle('nothing')
    }
    const { decision, cut } = await settle(read)
    // Until the stream is truncated, groups may subscribe or begin again, and it may get another policy.
    const isKept = (known: StreamRecord, byAll: ReadByAll): boolean =>
      !haveSameRetention(known, this.#record) || isBefore(decideFor(known, byAll).place, placeOf(known, cut))
    const outcome = await this.truncateAt(cut, isKept)
    if (outcome !== 'kept') return { decision, truncated: outcome === 'done' }
    // Groups could begin again at every look. What is beyond the maximum goes even if they have read nothing.
    return { truncated: read !== 'nothing' && (await this.#obey(limits, keeping, 'nothing')).truncated }
  }

  /** Who may only read the stream can subscribe to it, and report any offset. Those of the `found` cuts come from the index. */
  async #atBorders(cut: Cut, found: readonly (Cut | undefined)[]): Promise<Cut> {
    const head = await this.#ask((known) => cutOf(headOf(known)))
    const reported = [...cut].filter(
      ([id, offset]) => offset > 0 && ![head, ...found].some((one) => one?.get(id) === offset),
    )
    const stream = { ...this.#searched, segments: this.#controlled.segments }
    const checked = new Map(cut)
    await inParallel(reported, CALL_CONCURRENCY, async ([id, offset]) => {
      checked.set(id, await eventAt(stream, { id, from: head.get(id) ?? 0, offset }))
    })
    return checked
  }

  /**
   * They can also report a segment together with an unfinished one that it follows. From such a head, readers would get the events of a key in
   * the wrong order. Or the `decided` place has only some keys of a segment: then its cut is later, and would be refused again and again.
   */
  async #isReachable(cut: Cut, decided: Frontier): Promise<boolean> {
    const overtaken = await this.#ask((known) => {
      const place = frontierOf(known, cut)
      return 'refused' in place || isBefore(decided, place) ? undefined : overtakenBy(known, place)
    })
    if (overtaken === undefined) return false
    const finished = await mapInParallel([...overtaken], CALL_CONCURRENCY, async (id) => {
      const offset = cut.get(id)
      return offset !== undefined && (offset === -1 || offset >= (await this.#extentOf(id)).end)
    })
    return !finished.includes(false)
  }

  /** `none` if the stream begins there already, or somebody has changed it meanwhile. */
  async truncateAt(
    cut: Cut,
    isKept?: (known: StreamRecord, byAll: ReadByAll) => boolean,
  ): Promise<'done' | 'none' | 'kept'> {
    const isNew = await this.#ask((known) => isBefore(headOf(known), placeOf(known, cut)))
    if (!isNew) return 'none'
    const { streams, transactions } = this.#controlled
    const { scope } = this.#open
    const outcome = await streams.truncate(this.#open, this.#stream, {
      segmentNumber: firstNumber(this.#record),
      cut,
      inUseSince: () => transactions.firstEpoch({ scope, stream: this.#stream }),
      isKept,
    })
    if (outcome === 'done') return 'done'
    // Somebody else has truncated, sealed or deleted the stream meanwhile. The next look finds out.
    if (outcome === 'missing') return 'none'
    const { code, reason } = outcome.refused
    if (code === 'backwards-cut' || code === 'sealed') return 'none'
    if (code === 'kept') return 'kept'
    throw new Error(reason)
  }

  async measure(): Promise<MeasuredStream> {
    const extents = new Map<bigint, Extent>()
    const { head, tail, live } = await this.#ask((known) => {
      const from = headOf(known)
      const between = segmentsBetween(known, { from, to: tailFrontier(known) })
      return {
        head: cutOf(from),
        tail: currentSegments(known).map(({ id }) => id),
        live: between.map(({ id }) => id),
      }
    })
    await inParallel(live, CALL_CONCURRENCY, async (id) => void extents.set(id, await this.#extentOf(id)))
    return {
      ...this.#searched,
      head,
      tail: new Map(tail.map((id) => [id, extents.get(id)!.end])),
      extents,
      bytesAfter: (cut) =>
        this.#ask((known) => {
          const after = segmentsBetween(known, { from: placeOf(known, cut), to: tailFrontier(known) })
          return after.reduce((sum, { id }) => {
            const { start, end } = extents.get(id) ?? NOTHING
            return sum + Math.max(0, end - Math.max(start, cut.get(id) ?? 0))
          }, 0)
        }),
    }
  }

  /** What is damaged counts as far as it can still be read. */
  async #extentOf(id: bigint): Promise<Extent> {
    try {
      const name = this.#searched.nameOf(id)
      const { startOffset, writeOffset } = await knownState(this.#controlled.segments, name)
      return { start: startOffset, end: writeOffset }
    } catch (error) {
      if (isSegmentError(error, 'data-loss') || isSegmentError(error, 'no-such-segment')) return NOTHING
      throw error
    }
  }

  /** Segments that the place has passed for all keys have nothing left, but those that follow them may have old events. */
  async #agesAfter(place: Frontier): Promise<readonly number[]> {
    const found: number[] = []
    const offsets = cutOf(place)
    const after = await this.#ask((known) => segmentsBetween(known, { from: place, to: tailFrontier(known) }))
    await inParallel(after, CALL_CONCURRENCY, async ({ id }) => {
      const answer = await askIndex(this.#searched, id, { about: 'age', value: offsets.get(id) ?? 0 })
      if (answer !== undefined) found.push(answer)
    })
    return found
  }

  #ask<T>(question: (record: StreamRecord) => T): Promise<T> {
    return this.#controlled.streams.ask(this.#open, this.#stream, { record: this.#record, question })
  }
}

const AGAIN_MS = 8000

/** Of a decision in which subscribers have had no say. */
const NO_SUBSCRIBERS = { isHeld: false, keepsRead: false }

const LOOK_AGAIN = { next: { inMs: AGAIN_MS }, isHeld: true }

const NOTHING: Extent = { start: 0, end: 0 }

/** Only those that begin after the head. */
function successorsAhead(
  known: StreamRecord,
): (id: bigint) => { id: bigint; predecessors: readonly bigint[] }[] {
  const head = headOf(known)
  const named = cutOf(head)
  const after = segmentsBetween(known, { from: head, to: tailFrontier(known) })
  const ahead = new Set(after.flatMap(({ id }) => (named.has(id) ? [] : [id])))
  const successorsOf = successorsSince(known, epochsOf(head).first)
  return (id) =>
    successorsOf(id)
      .filter(({ segment }) => ahead.has(segment.id))
      .map(({ segment, predecessors }) => ({ id: segment.id, predecessors }))
}

/** A place that the stream does not know, or has forgotten, is before everything that it has. */
function placeOf(known: StreamRecord, cut: Cut): Frontier {
  const found = frontierOf(known, cut)
  return 'refused' in found ? headOf(known) : found
}
