/**
 * Deletes streams that have had no write for their `expireAfterMs`.
 *
 * A write does nothing for its stream's expiry. When a check is due, the segments tell when their last events arrived, and a
 * stream that is still in use gets a later check.
 *
 * The segments may be in different containers, so the deletion takes two phases. In the state `expiring`, the controller fences
 * all segments, and then asks them again. A write that precedes a fence is seen, and the fences are lifted. A write that
 * follows one is retried by its client, until the fence or the stream is gone. One write to the record decides which it is.
 *
 * A writer that has missed its acknowledgement asks again. The answer restarts the period, and obeys the fence like a write.
 */
import { greatestOf, leastOf } from '../../base/collections/extremes.ts'
import { inParallel, mapInParallel } from '../../base/concurrency/queues.ts'
import type { Task, Tasks } from '../../base/concurrency/tasks.ts'
import { pause } from '../../base/concurrency/waiting.ts'
import { isDeepStrictEqual } from '../../base/equal.ts'
import type { Clock } from '../../base/host.ts'
import { type SegmentCalls, unlessMissing } from '../../client/wire/segment-calls.ts'
import type { ExpiryObstacle } from '../../protocol/admin/policy.ts'
import { parseRejection } from '../../protocol/controller/rejection.ts'
import { partitionSegmentName } from '../../protocol/kafka/topics.ts'
import { scopedName, segmentNameOfId, type StreamName } from '../../protocol/names.ts'
import type { Aliases } from '../aliases/aliases.ts'
import { retryDelayMs } from '../autoscale/settings.ts'
import { CALL_CONCURRENCY } from '../limits.ts'
import { unlessCorrupt, withFallbacks } from '../records/fallback-tables.ts'
import type { Holds, Located, Verdict } from '../retention/holds.ts'
import type { Scopes } from '../scopes.ts'
import { EXPIRING_TABLE, type ExpiryHooks, periodInForce } from '../stream/expiry.ts'
import { firstNumber } from '../stream/history.ts'
import {
  eachFence,
  type ExpiryRecord,
  isSealed,
  obsoleteIds,
  type Permit,
  retainedSegments,
  type StreamChange,
  type StreamRecord,
} from '../stream/lifecycle.ts'
import { refuse } from '../stream/refusal.ts'
import { SegmentWorker } from '../stream/segment-worker.ts'
import type { StreamOutcome, Streams } from '../stream/streams.ts'
import type { TransactionBarrier } from '../transaction/barrier.ts'
import type { MirrorLedger } from './mirror-ledger.ts'
import { type Check, Schedule } from './schedule.ts'

interface Parts {
  readonly segments: SegmentCalls
  readonly clock: Clock
  /** Store time. */
  readonly time: { now(): number; ageOf(ms: number): number; soonest(inMs: number): number }
  readonly tasks: Tasks
  /** See `ExpiryRecord.storeId`. */
  readonly storeId: string
  readonly scopes: Pick<Scopes, 'find'>
  readonly streams: Streams
  readonly ledger: MirrorLedger
  readonly barrier: Pick<TransactionBarrier, 'deleteUnlessInUse'>
  readonly aliases: Pick<Aliases, 'endStream'>
  readonly holds: Holds
  /** See `ControllerOptions`. */
  readonly hasTable?: ((table: string) => boolean) | undefined
  readonly onExpired?: ((name: StreamName) => void) | undefined
}

/** When to check a stream again. */
interface Delay {
  readonly inMs: number
  readonly obstacle?: ExpiryObstacle
  readonly queue?: string | undefined
}

/** A deletion between its two phases. */
interface Attempt {
  /** The lengths of the order logs and inboxes, from before they were found to have no open transaction. */
  readonly logLengths: readonly number[]
  readonly permit: Verdict['permit']
  failure?: { readonly error: unknown }
}

const AGAIN: Delay = { inMs: 1000 }
const OVERDUE_WAIT_MS = 1000
const OBSTACLE_MS_MAX = 24 * 3_600_000

export class Expirer implements ExpiryHooks {
  readonly #parts: Parts
  readonly #schedule: Schedule
  /** By `scope/stream`. A stream that is `expiring` without an attempt was interrupted, and stays. */
  readonly #attempts = new Map<string, Attempt>()
  /** In store time. */
  #startedMs = 0
  readonly #caughtUp = new AbortController()

  constructor(parts: Parts) {
    this.#parts = parts
    this.#schedule = new Schedule(parts, (check) => this.#run(check))
  }

  /** Until then, streams are scheduled, but none is deleted. */
  start(): void {
    this.#startedMs = Math.ceil(this.#parts.time.now())
    this.#schedule.start({ isEmpty: this.#isUnused(), onCaughtUp: () => this.#caughtUp.abort() })
  }

  /** Waits briefly for the checks that were due at the start. A store that is only ever open for a moment would finish none. */
  async finishOverdue(): Promise<void> {
    if (!this.#isUnused()) await pause(this.#parts.clock, OVERDUE_WAIT_MS, this.#caughtUp.signal)
  }

  #isUnused(): boolean {
    const { hasTable = (): boolean => true } = this.#parts
    return !withFallbacks(EXPIRING_TABLE).some((table) => hasTable(table))
  }

  /** Asks for the state of a transaction, or for those of several. After an answer `committed`, their stream stays for at least half a period. */
  async keepIfCommitted<State>(name: StreamName, ask: () => Promise<State>): Promise<State> {
    const { scopes, streams, time } = this.#parts
    if (this.#isUnused()) return ask()
    const state = await ask()
    const open = [state].flat().some((one) => one === 'committed') ? await scopes.find(name.scope) : undefined
    if (open === undefined) return state
    const at = { ...open, stream: name.stream }
    const record = await streams.peek(at, at.stream)
    if (record === undefined) return ask()
    if (record.expiry === undefined) return state
    const periodMs = periodInForce(record)
    if (periodMs !== undefined && ((await unlessCorrupt(this.#msLeft(at, record))) ?? 0) > periodMs / 2)
      return state
    // This waits for a deletion that has begun.
    await this.#restart(at, Math.ceil(time.now()))
    return ask()
  }

  close(): Promise<void> {
    return this.#parts.tasks.close()
  }

  async prepare(at: Located, before: StreamRecord | undefined, changed: StreamRecord): Promise<StreamRecord> {
    const next = await this.#withTruncatedWrites(at, changed)
    const periodMs = periodInForce(next)
    if (periodMs === undefined) return next.expiry === undefined ? next : { ...next, expiry: undefined }
    const nowMs = Math.ceil(this.#parts.time.now())
    const running = before !== undefined && periodInForce(before) === periodMs ? next.expiry : undefined
    const expiry = running ?? { sinceMs: nowMs, dueMs: nowMs + periodMs, storeId: this.#parts.storeId }
    // The check comes first, so that a crash cannot leave a stream without one.
    if (expiry.dueMs !== before?.expiry?.dueMs) await this.#schedule.add({ ...at, dueMs: expiry.dueMs })
    return { ...next, expiry }
  }

  async release(at: Located, { dueMs }: ExpiryRecord): Promise<void> {
    // A check that remains is removed when it is due.
    await this.#removeIfStale(at, dueMs).catch(() => undefined)
  }

  async confirm(at: Located, record: StreamRecord): Promise<Permit | undefined> {
    const attempt = this.#attempts.get(nameOf(at))
    if (attempt === undefined) return undefined
    this.#attempts.delete(nameOf(at))
    try {
      const worker = new SegmentWorker(this.#parts.segments)
      const fences = await this.#parts.streams.ask(at, at.stream, { record, question: eachFence })
      await inParallel(fences, CALL_CONCURRENCY, (work) => worker.do(at, record.settings, work))
      const isConfirmed =
        (await this.#msLeft(at, record)) <= 0 &&
        isDeepStrictEqual(await this.#logLengths(at, record), attempt.logLengths) &&
        (await attempt.permit.allows(record, undefined))
      return isConfirmed ? attempt.permit : undefined
    } catch (error) {
      attempt.failure = { error }
      return undefined
    }
  }

  announce(at: Located, record: StreamRecord, subscribers: readonly string[]): Promise<void> {
    return this.#parts.ledger.addExpired(at, record, subscribers)
  }

  async #run(check: Check): Promise<void> {
    const { scopes, streams, tasks } = this.#parts
    const open = await scopes.find(check.scope)
    if (open === undefined) return this.#schedule.remove(check)
    const at = { ...open, stream: check.stream }
    // With the lock, because the change that has added the check may still be writing the record.
    const record = await streams.hold(at, at.stream, async (found) => found)
    if (record?.expiry?.dueMs === check.dueMs) {
      const task = taskOf(at)
      let delay: Delay | undefined = { inMs: retryDelayMs(tasks.failureOf(task)?.attempts ?? 0) }
      await tasks.run(task, async () => {
        delay = await this.#expire(at, record)
      })
      if (delay !== undefined) await this.#postpone(at, check, delay)
    }
    await this.#removeIfStale(at, check.dueMs)
  }

  /** Resolves with undefined if it has deleted the stream. */
  async #expire(at: Located, record: StreamRecord): Promise<Delay | undefined> {
    // A restore or a rollback has lost the last writes. It was no later than this start.
    if (record.expiry!.storeId !== this.#parts.storeId) {
      await this.#restart(at, this.#startedMs)
      return AGAIN
    }
    const leftMs = await this.#msLeft(at, record)
    if (leftMs > 0) return { inMs: this.#parts.time.soonest(leftMs) }
    const logLengths = await this.#logLengths(at, record)
    const { holder, failure, permit } = await this.#parts.holds.mayDelete(at, record, 'stream', 'expiry')
    if (failure !== undefined) throw failure
    const outcome = holder?.kind ?? (await this.#delete(at, record, { logLengths, permit }))
    if (outcome === 'changed') return AGAIN
    if (outcome === 'deleted') {
      this.#parts.onExpired?.({ scope: at.scope, stream: at.stream })
      return undefined
    }
    // A stopped group can hold a million streams, so their checks must become rare.
    const inMs = Math.max(AGAIN.inMs, periodInForce(record)! / 100, -leftMs / 2)
    return {
      inMs: Math.min(inMs, OBSTACLE_MS_MAX),
      obstacle: outcome,
      queue: outcome === 'queue' ? holder?.name : undefined,
    }
  }

  async #delete(
    at: Located,
    record: StreamRecord,
    attempt: Attempt,
  ): Promise<'deleted' | 'changed' | 'alias'> {
    const { streams, barrier, aliases } = this.#parts
    const { stream } = at
    const segmentNumber = firstNumber(record)
    const changed = refuse('conflict', 'The stream has changed since its check')
    const to = (now: StreamRecord): StreamChange => {
      if (now.expiry?.dueMs !== record.expiry!.dueMs) return changed
      this.#attempts.set(nameOf(at), attempt)
      const state = { kind: 'expiring', ...(isSealed(now) && { isSealed: true as const }) } as const
      return { record: { ...now, state, fence: (now.fence ?? 0) + 1 } }
    }
    const remove = async (): Promise<StreamOutcome> => {
      const outcome = await streams.end(at, stream, { kind: 'change', as: 'expire', segmentNumber, to })
      if (attempt.failure !== undefined) throw attempt.failure.error
      const after = await streams.peek(at, stream)
      return after !== undefined && firstNumber(after) === segmentNumber ? changed : outcome
    }
    try {
      const event = {
        kind: 'delete',
        force: true,
        as: 'expire',
        segmentNumber,
        permit: attempt.permit,
      } as const
      const end = (): Promise<StreamOutcome> => barrier.deleteUnlessInUse(at, stream, remove)
      return (await aliases.endStream(at, stream, event, end)) === 'done' ? 'deleted' : 'changed'
    } catch (error) {
      // A group has yet to follow the alias into its next stream.
      if (parseRejection(error)?.code === 'conflict') return 'alias'
      throw error
    } finally {
      this.#attempts.delete(nameOf(at))
    }
  }

  async #restart(at: Located, fromMs: number): Promise<void> {
    const { streams, storeId } = this.#parts
    const to = (now: StreamRecord): StreamChange => {
      const expiry = now.expiry && { ...now.expiry, storeId, sinceMs: Math.max(now.expiry.sinceMs, fromMs) }
      return { record: { ...now, expiry } }
    }
    await streams.apply(at, at.stream, { kind: 'change', as: 'progress', to })
  }

  async #postpone(at: Located, check: Check, { inMs, obstacle, queue }: Delay): Promise<void> {
    const dueMs = Math.max(Math.ceil(this.#parts.time.now() + inMs), check.dueMs + 1)
    const to = (now: StreamRecord): StreamChange => ({
      record:
        now.expiry?.dueMs === check.dueMs
          ? { ...now, expiry: { ...now.expiry, dueMs, obstacle, queue } }
          : now,
    })
    await this.#parts.streams.apply(at, at.stream, { kind: 'change', as: 'progress', to })
  }

  #removeIfStale(at: Located, dueMs: number): Promise<void> {
    return this.#parts.streams.hold(at, at.stream, async (record) => {
      if (record?.expiry === undefined) this.#parts.tasks.clear(taskOf(at))
      if (record?.expiry?.dueMs !== dueMs) await this.#schedule.remove({ ...at, dueMs })
    })
  }

  /** A truncation may delete the segment with the last write, so the record takes over its time. */
  async #withTruncatedWrites(at: Located, record: StreamRecord): Promise<StreamRecord> {
    const { state, expiry, truncatedWriteMs = 0 } = record
    if (state.kind !== 'truncating') return record
    const names = obsoleteIds(record, state.obsolete).map((id) => segmentNameOfId(at.scope, at.stream, id))
    const written = await this.#askEach(names, 'written', unlessCorrupt)
    if (written.length === 0) return record
    const next = { ...record, truncatedWriteMs: greatestOf([truncatedWriteMs, ...written]) }
    if (expiry === undefined) return next
    const idleMs = leastOf(await this.#askEach(names, 'idle', unlessCorrupt))
    return {
      ...next,
      expiry: { ...expiry, sinceMs: Math.max(expiry.sinceMs, this.#parts.time.now() - idleMs) },
    }
  }

  /** Negative once the period is over. Rejects if a segment is corrupt, because that may have the last write. */
  async #msLeft(at: Located, record: StreamRecord): Promise<number> {
    const { streams, time } = this.#parts
    const retained = await streams.ask(at, at.stream, { record, question: retainedSegments })
    // An inbox knows when a producer last learned of a stored batch.
    const names = [
      ...retained.map(({ id }) => segmentNameOfId(at.scope, at.stream, id)),
      ...inboxesOf(at, record),
    ]
    const ages = [time.ageOf(record.expiry!.sinceMs), ...(await this.#askEach(names, 'idle'))]
    return periodInForce(record)! - leastOf(ages)
  }

  /** The answers of the segments that have had a write. */
  async #askEach(
    names: readonly string[],
    about: 'written' | 'idle',
    guard = (answer: Promise<number | undefined>): Promise<number | undefined> => answer,
  ): Promise<number[]> {
    const answers = await mapInParallel(names, CALL_CONCURRENCY, (name) =>
      guard(unlessMissing(this.#parts.segments.ask(name, { about, value: 0 }))),
    )
    return answers.filter((answer) => answer !== undefined)
  }

  #logLengths(name: StreamName, record: StreamRecord): Promise<number[]> {
    const logs = (record.topic?.layout?.partitions ?? []).map(({ home }) =>
      partitionSegmentName(name, home, 'log'),
    )
    return mapInParallel([...logs, ...inboxesOf(name, record)], CALL_CONCURRENCY, (log) =>
      this.#lengthOf(log),
    )
  }

  async #lengthOf(segment: string): Promise<number> {
    return (await unlessMissing(this.#parts.segments.segmentState(segment)))?.writeOffset ?? 0
  }
}

function inboxesOf(name: StreamName, { topic }: StreamRecord): string[] {
  return topic?.hasInboxes
    ? topic.layout!.partitions.map(({ home }) => partitionSegmentName(name, home, 'inbox'))
    : []
}

function nameOf({ scope, stream }: StreamName): string {
  return scopedName(scope, stream)
}

function taskOf(name: StreamName): Task {
  return { name: 'expiry', subject: nameOf(name) }
}
