/**
 * Opens transactions and decides them. A commit or abort decision is durable before it is acknowledged. It is executed afterwards
 * (settler.ts), if necessary by the next controller.
 *
 * An idempotency key is taken by the commit decision, not when the transaction begins, so a client that dies holds nothing.
 */
import { assert } from '../../base/assert.ts'
import type { Random } from '../../base/host.ts'
import { isSegmentError } from '../../client/wire/segment-calls.ts'
import type { Idempotency, KeyState } from '../../protocol/controller/messages.ts'
import { rejection } from '../../protocol/controller/rejection.ts'
import { ControllerError } from '../../protocol/controller/service.ts'
import {
  epochOfTransaction,
  isMarkStream,
  type ParsedSegmentName,
  parseTransactionSegment,
  scopedName,
  segmentIdOf,
  type StreamName,
} from '../../protocol/names.ts'
import type { OpenTransaction } from '../../protocol/admin/resource-views.ts'
import { type Era, NO_ERA } from '../../protocol/era.ts'
import { streamTokenRefusal } from '../../protocol/access/stream-token-rights.ts'
import { showUuid } from '../../protocol/uuid.ts'
import { SLICE_LISTS } from './finished.ts'
import { type KeyedQueue, inParallel, mapInParallel } from '../../base/concurrency/queues.ts'
import { CALL_CONCURRENCY, CONFLICTS_MAX } from '../limits.ts'
import type { StreamRecord } from '../stream/lifecycle.ts'
import { currentEpoch, currentSegments, findSegment, isInEpoch } from '../stream/history.ts'
import type { StreamSegment } from '../stream/segment.ts'
import { readOnlyReason } from '../stream/mirror.ts'
import { transactionAttributesOf, segmentOptions } from '../stream/segment-worker.ts'
import type { ScopeMemory } from '../stream/segment-budget.ts'
import type { ScopeTable } from '../stream/streams.ts'
import {
  answerPing,
  changeTransaction,
  type FinishedState,
  leaseProblem,
  type PingAnswer,
  type TransactionLimits,
  type TransactionState,
} from './lifecycle.ts'
import { keysOf, nameOf, stateOf, type Transaction, type StreamTransactions } from './stream-transactions.ts'
import { incarnationOf, transactionId, TransactionNumbers } from './numbers.ts'
import {
  type CommitTime,
  keysIn,
  type TransactionName,
  type TransactionRecord,
  transactionKey,
  TRANSACTIONS_TABLE,
} from './record.ts'
import { isStepCommitted, outcomeOfStep } from './step-outcome.ts'
import { prepareKeyOf, TransactionBarrier } from './barrier.ts'
import { KeyedAppends } from './keyed-appends.ts'
import { Leases } from './leases.ts'
import { type OutcomeParts, Outcomes } from './outcomes.ts'
import { isKeyOfIssuer } from './stream-tokens.ts'
import { UnfinishedTransactions } from './unfinished.ts'

export interface NewTransaction {
  /** Sixteen characters. */
  readonly id: string
  /** The stream's segments. The transaction gets its own segment for each when it first writes there. */
  readonly segments: readonly StreamSegment[]
  readonly record: StreamRecord
}

interface Terms extends Pick<TransactionRecord, 'leaseMs' | 'idempotency' | 'moreKeys' | 'decidedBy'> {
  /** The account that has issued the caller's stream token. */
  readonly issuer?: string | undefined
}

/** `done` also for a repeated request; `unknown` if the transaction never existed or is forgotten. */
export type DecisionOutcome = 'done' | 'unknown' | { readonly refused: TransactionState }

interface Dependencies extends OutcomeParts {
  readonly random: Random
  readonly isCluster?: boolean | undefined
  readonly era?: (() => number) | undefined
  readonly queue: KeyedQueue
  readonly memory: Pick<ScopeMemory, 'add'>
}

/** Concurrent segment creations per transaction. Thousands at a time would stall other clients. */
const CREATION_LANES = 8n
const LISTED_MAX = 1000

export class Transactions {
  readonly unfinished: UnfinishedTransactions
  readonly outcomes: Outcomes
  readonly barrier: TransactionBarrier
  readonly keyedAppends: KeyedAppends
  readonly #parts: Dependencies
  readonly #limits: TransactionLimits
  readonly #numbers: TransactionNumbers
  readonly #leases: Leases

  constructor(dependencies: Dependencies, limits: TransactionLimits) {
    const abort = (name: TransactionName): Promise<DecisionOutcome> => this.abort(name)
    const onDecided = (stream: StreamTransactions): void => this.outcomes.settler.wake(stream)
    this.#parts = dependencies
    this.#limits = limits
    this.#numbers = new TransactionNumbers(dependencies)
    this.#leases = new Leases({ ...dependencies, abort })
    this.unfinished = new UnfinishedTransactions({ ...dependencies, leases: this.#leases, onDecided }, limits)
    this.outcomes = new Outcomes(dependencies, limits, this.unfinished)
    const { unfinished, outcomes } = this
    this.barrier = new TransactionBarrier({ ...dependencies, unfinished, outcomes, abort })
    this.keyedAppends = new KeyedAppends({ ...dependencies, unfinished, outcomes })
  }

  /** The age at which a transaction is aborted, even if its lease is renewed. */
  get lifetimeMs(): number {
    return this.#limits.executionMsMax
  }

  /** Resumes the pending work of the loaded transactions in the background. */
  resume(): void {
    const streams = [...this.unfinished.byStream.values()]
    for (const stream of streams) this.outcomes.settler.wake(stream)
    if (SLICE_LISTS.some((table) => this.#parts.hasTable?.(table) !== false))
      this.outcomes.finished.sweepInBackground()
    this.outcomes.keys.resume()
    // `Scopes.resume` gets to these streams too, and reports a failure.
    inParallel(streams, CALL_CONCURRENCY, (stream) => this.#settleStream(stream)).catch(() => undefined)
  }

  /** Whether a transaction may have several idempotency keys. */
  get takesMoreKeys(): boolean {
    return this.#parts.format.allows('moreKeys')
  }

  /** A key is unused if no transaction with it was committed. Waits briefly for one that is committing. */
  async findKeys(scope: ScopeTable, stream: string, keys: readonly Idempotency[]): Promise<KeyState[]> {
    const name = { scope: scope.scope, stream }
    const record = await this.#parts.streams.describe(scope, name)
    // The new source may lack the events of a fenced stream, so its keys must not acknowledge a write.
    if (record.mirror?.stop !== undefined) return keys.map(() => 'unused')
    // Memory first: a key that leaves it is in the table by then.
    const holders = keys.map(({ key }) => this.unfinished.of(name)?.holderOf(key))
    const unheld = keys.filter((_, nth) => holders[nth] === undefined).map(({ key }) => key)
    const digests = await this.outcomes.digestsOf(scope, stream, unheld)
    const committed = new Set<Transaction>()
    const same = keys.flatMap(({ digest }, nth) =>
      holders[nth]?.digest === digest ? holders[nth].transaction : [],
    )
    await inParallel([...new Set(same)], CALL_CONCURRENCY, async (holder) => {
      if ((await this.state(nameOf(holder))) === 'committed') committed.add(holder)
    })
    return keys.map(({ key, digest }, nth) => {
      const holder = holders[nth]
      const found = holder?.digest ?? digests.get(key)
      if (found !== digest) return found === undefined ? 'unused' : 'conflict'
      return holder === undefined || committed.has(holder.transaction) ? 'committed' : 'committing'
    })
  }

  /** Like `findKeys`, in streams that took a set's writes before. They stay open, so an attempt that is still in one is aborted. */
  async findFormerKeys(
    scope: ScopeTable,
    streams: readonly string[],
    keys: readonly Idempotency[],
  ): Promise<KeyState[]> {
    let states = keys.map((): KeyState => 'unused')
    for (const stream of streams) {
      if ((await this.#parts.streams.peek(scope, stream)) === undefined) continue
      const unfinished = this.unfinished.of({ scope: scope.scope, stream })
      const attempts = new Set(keys.flatMap(({ key }) => unfinished?.withKey(key) ?? []))
      await mapInParallel([...attempts], CALL_CONCURRENCY, (one) => this.abort(nameOf(one)))
      states = await findUnused(states, keys, (unused) => this.findKeys(scope, stream, unused))
      if (!states.includes('unused')) break
    }
    return states
  }

  async create(scope: ScopeTable, streamName: string, terms: Terms): Promise<NewTransaction> {
    const problem = leaseProblem(terms.leaseMs, this.#limits)
    if (problem !== undefined) {
      const { leaseMsMin, leaseMsMax } = this.#limits
      throw rejection('invalid-argument', problem, `lease-${leaseMsMin}-${leaseMsMax}`)
    }
    // A mark stream is deleted together with its stream, and nothing would end its transactions first.
    if (isMarkStream(streamName))
      throw new ControllerError(
        'invalid-argument',
        `Stream ${scope.scope}/${streamName} holds watermarks and does not accept transactions`,
      )
    const key = { scope: scope.scope, table: TRANSACTIONS_TABLE, key: streamName }
    return this.#parts.streams.reserveWhile(key, (reserve) => {
      // A visitor's empty commits must not use up the allowance for metadata that a scope over its quota has.
      reserve(1, terms.issuer === undefined ? 'metadata' : 'data')
      return this.#begin(scope, streamName, terms)
    })
  }

  async #begin(scope: ScopeTable, streamName: string, { issuer, ...terms }: Terms): Promise<NewTransaction> {
    const name = { scope: scope.scope, stream: streamName }
    const number = await this.#numbers.next()
    await this.#parts.streams.leaveLostHistory(scope, streamName, { isEvents: true })
    // Wait for a seal, delete or growth in progress, whose outcome decides whether and where the transaction can write.
    const { record, transaction } = await this.barrier.withEndLock(name, async () => {
      const record = await this.#parts.streams.describe(scope, name)
      this.#requireCanBegin(name, record)
      const incarnation = incarnationOf(scope, streamName, record)
      // A key that is in flight has been admitted, and its first attempt may still commit.
      const newKey = keysIn(terms).find(({ key }) => !this.unfinished.of(name)?.withKey(key).length)
      if (newKey !== undefined) this.outcomes.keys.requireRoom(incarnation, newKey.key)
      if (issuer !== undefined) this.unfinished.ofTokens.requireRoom(issuer, name)
      const stream = this.unfinished.ofStream(name)
      stream.openScope = scope
      const id = transactionId(incarnation, { epoch: currentEpoch(record), number })
      const transaction = this.unfinished.newTransaction(stream, { id })
      stream.put(transaction)
      if (issuer !== undefined) this.unfinished.ofTokens.add(transaction, issuer)
      return { record, transaction }
    })
    await this.#withLock(nameOf(transaction), async () => {
      try {
        const createdAtMs = this.#parts.time.now()
        const era = this.#era()
        transaction.stored = await this.unfinished.putNew(nameOf(transaction), {
          state: 'open',
          createdAtMs,
          era,
          ...terms,
        })
      } catch (error) {
        this.unfinished.drop(transaction)
        throw error
      }
      transaction.stream.put(transaction)
      this.#leases.grant(transaction, terms.leaseMs)
    })
    return { id: transaction.id, segments: currentSegments(record), record }
  }

  /**
   * Creates the segment that buffers a transaction's events for one stream segment. Does nothing unless the transaction
   * is open. Creation is lazy because a stream can have thousands of segments and most transactions write to few.
   */
  async createSegment(segment: string, issuer?: string): Promise<void> {
    const named = parseTransactionSegment(segment)
    if (named === undefined) return
    const { queue } = this.#parts
    const name = { scope: named.scope, stream: named.stream, id: named.transaction }
    if (issuer !== undefined) await this.admitStreamToken(issuer, name)
    const lockKey = lockKeyOf(name)
    // Run several concurrently, since each waits for the disk. Serialize duplicates, because a failed attempt could
    // undo the other's update of `writtenTo`.
    const lane = `${lockKey}\0${segmentIdOf(named) % CREATION_LANES}`
    await queue.runShared(lockKey, () => queue.run(lane, () => this.#createSegment(segment, named)))
  }

  async #createSegment(segment: string, named: ParsedSegmentName & { transaction: string }): Promise<void> {
    const { scope, stream, transaction: id } = named
    const found = await this.#find({ scope, stream, id })
    if (typeof found !== 'object' || stateOf(found) !== 'open') return
    const open = await this.#parts.findScope(scope)
    const record = open === undefined ? undefined : await this.#parts.streams.peek(open, stream)
    if (open === undefined || record === undefined) return
    const question = (known: StreamRecord): StreamSegment | undefined =>
      findSegment(known, segmentIdOf(named))
    const parent = await this.#parts.streams.ask(open, stream, { record, question })
    if (parent === undefined || !isInEpoch(parent, epochOfTransaction(id))) return
    const isFirst = found.writtenTo?.has(parent.id) === false
    found.writtenTo?.add(parent.id)
    try {
      const tiering = transactionAttributesOf(record, parent)
      await this.#parts.segments.createSegment(segment, { ...segmentOptions(record.settings), tiering })
    } catch (error) {
      // The corrupt container holds at most an empty segment, which must not block the commit.
      if (isFirst && isSegmentError(error, 'data-loss')) found.writtenTo?.delete(parent.id)
      throw error
    }
  }

  /** Rejects unless a stream token of this issuer has begun the transaction, or it has finished. Resolves with its age. */
  async admitStreamToken(issuer: string, name: TransactionName): Promise<number> {
    const found = await this.#find(name)
    if (typeof found !== 'object') return 0
    const record = found.stored?.record
    if (record === undefined || !isKeyOfIssuer(record.idempotency?.key, issuer)) throw streamTokenRefusal()
    return this.#parts.time.ageOf(record.createdAtMs)
  }

  async ping(name: TransactionName, leaseMs: number): Promise<PingAnswer | 'unknown'> {
    const found = await this.#find(name)
    if (found === undefined) return 'unknown'
    if (typeof found === 'string')
      return answerPing({ state: found, executionLeftMs: 0 }, leaseMs, this.#limits)
    if (this.#mayLackEvents(found)) await this.abort(name)
    const now = this.#parts.clock.monotonicMs()
    const state = stateOf(found)
    const answer = answerPing({ state, executionLeftMs: found.executionEndMs - now }, leaseMs, this.#limits)
    if (answer !== 'ok') return answer
    this.#leases.grant(found, leaseMs)
    if (leaseMs > (found.stored?.record.leaseMs ?? leaseMs)) await this.#storeLease(found, leaseMs)
    return 'ok'
  }

  /** Durably protects an open transaction from seals, switches and planned promotions. Waits for one in progress, which aborts it. */
  prepare(name: TransactionName): Promise<void> {
    return this.#parts.queue.runShared(prepareKeyOf(name), () =>
      this.#withLock(name, async () => {
        const found = await this.#find(name)
        if (typeof found !== 'object' || stateOf(found) !== 'open' || found.stored?.record.isPrepared) return
        if (this.#mayLackEvents(found)) return
        if (!(await this.unfinished.amend(found, { isPrepared: true })))
          throw new ControllerError('unavailable', 'Another controller has changed the transaction. Retry')
      }),
    )
  }

  commit(name: TransactionName, noted?: CommitTime): Promise<DecisionOutcome> {
    return this.#decide(name, 'commit', noted)
  }

  abort(name: TransactionName): Promise<DecisionOutcome> {
    return this.#decide(name, 'abort')
  }

  /** Decides the open transactions of a run or a table of `process()`. Those of committed steps refuse the abort, and commit. */
  async endSteps(of: 'run' | 'table', name: string): Promise<void> {
    const steps = this.unfinished.all().filter(({ stored }) => stored?.record.decidedBy?.[of] === name)
    await mapInParallel(steps, CALL_CONCURRENCY, (one) => this.abort(nameOf(one)))
  }

  /** Resolves once the committed steps of a run, or those with an output, are readable. Steps in flight go on. */
  async finishSteps(of: { readonly run: string } | StreamName): Promise<void> {
    const steps = this.unfinished
      .all()
      .filter(({ stored, stream }) =>
        'run' in of
          ? stored?.record.decidedBy?.run === of.run
          : stream.scope === of.scope && stream.name === of.stream,
      )
    await inParallel(steps, CALL_CONCURRENCY, async (one) => {
      if (stateOf(one) === 'open' && (await isStepCommitted(this.#parts.segments, one)))
        await this.commit(nameOf(one))
      await this.outcomes.settler.settle(one.stream, () => stateOf(one) !== 'committing')
      if (stateOf(one) === 'committing')
        throw new ControllerError(
          'unavailable',
          `A commit to ${scopedName(one.stream.scope, one.stream.name)} is unfinished`,
        )
    })
  }

  /**
   * Waits briefly if the transaction is about to finish, so that clients need not poll. Rejects with `data-loss` while
   * a corrupt container blocks its commit.
   */
  async state(name: TransactionName): Promise<TransactionState | undefined> {
    const found = await this.#find(name)
    if (typeof found !== 'object') return found
    const { stream } = found
    if (stateOf(found) !== 'open' && this.outcomes.settler.isBusy(stream))
      await stream.untilEnded(found, this.#parts.clock)
    const state = stateOf(found)
    const corruption = state === 'committing' ? this.outcomes.settler.corruptionOf(found) : undefined
    if (corruption !== undefined) throw corruption
    return state
  }

  /** Up to 1,000, oldest first. */
  async oldestUnfinished(
    scope: ScopeTable | undefined,
    name: { scope: string; stream: string },
  ): Promise<readonly OpenTransaction[]> {
    const { streams, time, clock } = this.#parts
    await streams.describe(scope, name)
    const all = this.unfinished.of(name)?.unfinished.values() ?? []
    return [...all]
      .flatMap(({ id, stored, ended, dueMs }): OpenTransaction[] => {
        if (stored === undefined || ended !== undefined) return []
        const { state: status, createdAtMs, leaseMs } = stored.record
        const leftMs = Math.max(0, Math.round(dueMs - clock.monotonicMs()))
        const ageMs = Math.round(time.ageOf(createdAtMs))
        const expiresInMs = status === 'open' ? leftMs : undefined
        const prepared = status === 'open' ? stored.record.isPrepared : undefined
        return [{ type: 'pravega', id: showUuid(id), status, ageMs, leaseMs, expiresInMs, prepared }]
      })
      .toSorted((one, other) => other.ageMs - one.ageMs)
      .slice(0, LISTED_MAX)
  }

  /** Starts no more work and resolves when current work has ended. */
  async close(): Promise<void> {
    this.#leases.close()
    // The tasks stop at once. A stuck commit ends only when the store's client closes, and they would report that as a failure.
    await Promise.all([this.outcomes.settler.close(), this.#parts.tasks.close()])
  }

  #requireCanBegin(name: { scope: string; stream: string }, record: StreamRecord): void {
    const stream = this.unfinished.of(name)
    if (record.mirror !== undefined)
      throw rejection('read-only', readOnlyReason(record.mirror, 'accepts no writes'))
    // Not `failed-precondition`: clients would retry that for a minute.
    if (record.state.kind === 'sealed')
      throw new ControllerError(
        'invalid-argument',
        `Stream ${name.scope}/${name.stream} is sealed and does not accept transactions`,
      )
    const count = stream?.unfinished.size ?? 0
    if (count >= this.#limits.unfinishedMax)
      throw new ControllerError(
        'failed-precondition',
        `Stream ${name.scope}/${name.stream} has reached the limit of ${count} unfinished transactions. Commit or abort some first`,
      )
  }

  /** Reading the stream finishes a change that an earlier controller began. */
  async #settleStream({ scope, name }: StreamTransactions): Promise<void> {
    const open = await this.#parts.findScope(scope)
    if (open !== undefined) await this.#parts.streams.read(open, name)
  }

  /** Decisions on transactions with the same idempotency key are serialized, and only the first commit is accepted. */
  async #decide(
    name: TransactionName,
    event: 'commit' | 'abort',
    noted?: CommitTime,
  ): Promise<DecisionOutcome> {
    const found = await this.#find(name)
    const keys = typeof found === 'object' ? keysOf(found).map(({ key }) => key) : []
    if (typeof found !== 'object' || keys.length === 0) return this.#apply(name, event, noted)
    const decide = async (): Promise<DecisionOutcome> => {
      const isLate = event === 'commit' && stateOf(found) === 'open' && !(await this.#clearKeys(found, keys))
      if (isLate) await this.#apply(name, 'abort')
      return this.#apply(name, event, noted)
    }
    // All take their locks in the same order, so that no two wait for each other.
    const locks = keys.toSorted().map((key) => `key\0${scopedName(name.scope, name.stream)}\0${key}`)
    return locks.reduceRight((inner, lock) => () => this.#parts.queue.run(lock, inner), decide)()
  }

  /**
   * Aborts the other transactions with these keys, and resolves with false if one was committed. Their state in memory is
   * not enough, because a commit that failed may still have been recorded.
   */
  async #clearKeys(transaction: Transaction, keys: readonly string[]): Promise<boolean> {
    const { stream, id } = transaction
    const others = new Set(keys.flatMap((key) => stream.withKey(key)).filter((other) => other.id !== id))
    const outcomes = await mapInParallel([...others], CALL_CONCURRENCY, (other) =>
      this.#apply(nameOf(other), 'abort'),
    )
    if (outcomes.some((outcome) => typeof outcome === 'object')) return false
    const open = stream.openScope ?? (await this.#parts.findScope(stream.scope))
    const record = open && (await this.#parts.streams.peek(open, stream.name))
    if (open === undefined || record === undefined) return false
    return (await this.outcomes.digestsOf(open, stream.name, keys)).size === 0
  }

  #apply(name: TransactionName, event: 'commit' | 'abort', noted?: CommitTime): Promise<DecisionOutcome> {
    return this.#withLock(name, async () => {
      for (let attempt = 0; attempt < CONFLICTS_MAX; attempt++) {
        const found = await this.#find(name)
        if (found === undefined) return 'unknown'
        const before = typeof found === 'string' ? found : stateOf(found)
        const next = changeTransaction(before, event)
        if (next === undefined) return { refused: before }
        if (next === before) return 'done'
        assert(
          typeof found === 'object' && (next === 'committing' || next === 'aborting'),
          'Only an open transaction changes its state',
        )
        const state =
          (await outcomeOfStep(this.#parts.segments, found)) ??
          (this.#mayLackEvents(found) ? 'aborting' : next)
        if (await this.unfinished.decide(found, state, noted))
          return state === next ? 'done' : { refused: state }
      }
      throw new ControllerError(
        'aborted',
        `Transaction ${transactionKey(name).key} is being changed by another controller`,
      )
    })
  }

  /** A backup lacks the events that an open transaction got later. A prepared one already had them all. */
  #mayLackEvents({ stored }: Transaction): boolean {
    return stored !== undefined && stored.record.era !== this.#era() && !stored.record.isPrepared
  }

  #era(): Era {
    return this.#parts.era?.() ?? NO_ERA
  }

  /** Stores a longer lease, for the next controller to grant. */
  #storeLease(transaction: Transaction, leaseMs: number): Promise<void> {
    return this.#withLock(nameOf(transaction), async () => {
      const { stored } = transaction
      if (stored === undefined || stored.record.state !== 'open' || stored.record.leaseMs >= leaseMs) return
      await this.unfinished.amend(transaction, { leaseMs })
    })
  }

  /** The unfinished transaction, the outcome of a finished one, or undefined. */
  async #find(name: TransactionName): Promise<Transaction | FinishedState | undefined> {
    const { scope, stream, id } = name
    const known = this.unfinished.of({ scope, stream })?.unfinished.get(id)
    if (known !== undefined) return known
    const open = await this.#parts.findScope(scope)
    if (open === undefined) return undefined
    const record = await this.#parts.streams.peek(open, stream)
    if (record === undefined) return undefined
    const incarnation = incarnationOf(open, stream, record)
    const ended = this.outcomes.finished.known(incarnation, id)
    if (ended !== undefined) return ended
    // Check unfinished records first, so that corrupt outcomes of other transactions cannot block this one.
    const unfinished = await this.unfinished.read(name)
    if (unfinished === undefined) return this.outcomes.finished.find(incarnation, id)
    // Another controller opened or changed it, and may have recorded a commit or abort.
    const transaction = this.unfinished.adopt(name, unfinished)
    this.outcomes.settler.wake(transaction.stream)
    return transaction
  }

  /** Serializes the changes of a transaction, so that a commit waits until its creation is complete. */
  #withLock<T>(name: TransactionName, work: () => Promise<T>): Promise<T> {
    return this.#parts.queue.run(lockKeyOf(name), work)
  }
}

/** Asks again about the keys that are unused so far. */
export async function findUnused(
  states: readonly KeyState[],
  keys: readonly Idempotency[],
  find: (unused: readonly Idempotency[]) => Promise<readonly KeyState[]>,
): Promise<KeyState[]> {
  const unused = keys.filter((_, nth) => states[nth] === 'unused')
  const found = unused.length === 0 ? [] : await find(unused)
  let next = 0
  return states.map((state) => (state === 'unused' ? found[next++]! : state))
}

/** Includes the stream, because any client can send this id together with a stream of its own. */
function lockKeyOf({ scope, stream, id }: TransactionName): string {
  return `transaction\0${scopedName(scope, stream)}\0${id}`
}
