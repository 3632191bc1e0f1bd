/**
 * Keeps what remains of finished transactions: their outcomes and idempotency keys, and for mirrors a count of the commits. A key
 * is in the transaction's record, and moves to idempotency-keys.ts before that record is removed.
 */
import { HeapCache } from '../../base/collections/lru.ts'
import { assert } from '../../base/assert.ts'
import type { Clock } from '../../base/host.ts'
import type { SegmentCalls } from '../../client/wire/segment-calls.ts'
import { scopedName, type StreamName } from '../../protocol/names.ts'
import type { FormatGate } from '../../protocol/store-format.ts'
import type { StreamRecord } from '../stream/lifecycle.ts'
import { type FinishedTransaction, FinishedTransactions, type Time } from './finished.ts'
import { IdempotencyKeys } from './idempotency-keys.ts'
import { unlessCorrupt } from '../records/fallback-tables.ts'
import type { Tasks } from '../../base/concurrency/tasks.ts'
import type { ScopeTable, StreamOutcome, Streams } from '../stream/streams.ts'
import type { FinishedState, TransactionLimits } from './lifecycle.ts'
import { keysOf, type Transaction, type StreamTransactions } from './stream-transactions.ts'
import { incarnationOf, type StreamIncarnation } from './numbers.ts'
import type { CommitTime } from './record.ts'
import { TransactionSettler } from './settler.ts'
import type { AgedKey, KeyCursor, KeyPage } from '../../protocol/admin/mirror-progress.ts'
import type { UnfinishedTransactions } from './unfinished.ts'

export interface OutcomeParts {
  readonly segments: SegmentCalls
  readonly clock: Clock
  readonly time: Time
  readonly streams: Streams
  readonly format: FormatGate
  /** The existing streams that this one continues, newest first. */
  readonly streamsBefore: (scope: ScopeTable, stream: string) => Promise<readonly string[]>
  /** Also finds a scope that is being created or deleted. */
  readonly findScope: (scope: string) => Promise<ScopeTable | undefined>
  /** Notes the times of commits whose events are readable. Never rejects. */
  readonly noteTimes: (
    stream: { scope: string; stream: string },
    times: readonly CommitTime[],
  ) => Promise<void>
  /** See `ControllerOptions`. */
  readonly hasTable?: ((table: string) => boolean) | undefined
  /** Aborts when the server begins to stop. */
  readonly closing: AbortSignal
  /** Reports failures of background work. */
  readonly tasks: Tasks
}

export class Outcomes {
  readonly finished: FinishedTransactions
  readonly keys: IdempotencyKeys
  readonly settler: TransactionSettler
  readonly #parts: OutcomeParts
  readonly #unfinished: UnfinishedTransactions
  /** By stream, only for those that mirrors copy. An evicted stream gets a new number, as after a commit. */
  readonly #commitCounts = new HeapCache<number>(4 * 1024 * 1024)
  #lastCount = 0

  constructor(parts: OutcomeParts, limits: TransactionLimits, unfinished: UnfinishedTransactions) {
    this.#parts = parts
    this.#unfinished = unfinished
    this.finished = new FinishedTransactions(parts, { keptMs: limits.keptMs })
    this.keys = new IdempotencyKeys(parts, limits)
    this.settler = new TransactionSettler({
      ...parts,
      onCommit: ({ scope, name }) => this.noteCommit({ scope, stream: name }),
      finish: (stream, transactions, state) => this.#finish(stream, transactions, state),
    })
  }

  /** A number that changes with each commit. Undefined inside one. Call it under the stream's lock. */
  countCommits({ scope, stream }: { scope: string; stream: string }): number | undefined {
    const name = scopedName(scope, stream)
    if (this.#commitCounts.peek(name) === undefined) this.#commitCounts.set(name, ++this.#lastCount)
    return this.#unfinished.of({ scope, stream })?.isInsideCommit ? undefined : this.#commitCounts.get(name)
  }

  noteCommit({ scope, stream }: { scope: string; stream: string }): void {
    const count = this.#commitCounts.get(scopedName(scope, stream))
    if (count !== undefined) this.#commitCounts.set(scopedName(scope, stream), ++this.#lastCount)
  }

  /** The digests of the keys that are stored for the stream, or for one that it continues. A switch waits until those have stored all. */
  async digestsOf(scope: ScopeTable, stream: string, keys: readonly string[]): Promise<Map<string, string>> {
    const { streams, streamsBefore } = this.#parts
    const digests = new Map<string, string>()
    // Oldest first, because a deletion moves keys to the next stream.
    for (const one of [stream, ...(await streamsBefore(scope, stream))].toReversed()) {
      const unknown = keys.filter((key) => !digests.has(key))
      if (unknown.length === 0) break
      const record = await streams.peek(scope, one)
      // The new source may lack the events of an earlier stream that is fenced.
      if (record === undefined || (one !== stream && record.mirror?.stop !== undefined)) continue
      for (const [key, digest] of await this.keys.digestsOf(incarnationOf(scope, one, record), unknown))
        digests.set(key, digest)
    }
    return digests
  }

  /** Covers every commit that is readable. See `ProgressSourceService.getIdempotencyKeys`. */
  async listKeys(scope: ScopeTable, stream: string, after: KeyCursor | undefined): Promise<KeyPage> {
    const record = await this.#parts.streams.peek(scope, stream)
    if (record === undefined) return { keys: [] }
    await this.#recordReported({ scope: scope.scope, stream })
    return this.keys.list(incarnationOf(scope, stream, record), after)
  }

  /** For a mirror that has the events of these keys. */
  async addKeys(scope: ScopeTable, stream: string, keys: readonly AgedKey[]): Promise<void> {
    const name = { scope: scope.scope, stream }
    const record = await this.#parts.streams.describe(scope, name)
    assert(record.mirror !== undefined, 'Only a mirror gets the keys of another site')
    await this.keys.add(incarnationOf(scope, stream, record), keys)
    // The mirrors of this mirror ask for keys only after a commit.
    this.noteCommit(name)
  }

  /** Call before a mirror begins. It shares its incarnation with earlier copies, whose events it may never get. */
  forgetKeys(stream: StreamIncarnation): Promise<void> {
    return this.keys.forget(stream)
  }

  /** Newest first. */
  async newestFinished(
    scope: ScopeTable | undefined,
    name: { scope: string; stream: string },
  ): Promise<readonly FinishedTransaction[]> {
    const record = await this.#parts.streams.describe(scope, name)
    assert(scope !== undefined, 'A stream that is described is in a scope')
    await this.#recordReported(name)
    return this.finished.newest(incarnationOf(scope, name.stream, record))
  }

  /** Drops a stream's listed outcomes and keys if `remove` deletes it. It must have no unfinished transactions. */
  async deleteStream(
    scope: ScopeTable,
    stream: string,
    remove: () => Promise<StreamOutcome>,
  ): Promise<StreamOutcome> {
    const record = await this.#parts.streams.peek(scope, stream)
    if (record !== undefined) await unlessCorrupt(this.#passKeysOn(scope, stream, record))
    const outcome = await remove()
    // Whatever remains after a failure expires.
    if (outcome === 'done' && record !== undefined)
      for (const kept of [this.finished, this.keys])
        await kept.forget(incarnationOf(scope, stream, record)).catch(() => undefined)
    return outcome
  }

  /** A retry through an alias must still find the keys of a stream that is deleted after its switch. */
  async #passKeysOn(scope: ScopeTable, stream: string, record: StreamRecord): Promise<void> {
    const { streams, streamsBefore } = this.#parts
    const next = record.continuedIn?.stream
    if (next === undefined || record.mirror?.stop !== undefined) return
    const [heir, [before]] = [await streams.peek(scope, next), await streamsBefore(scope, next)]
    if (heir === undefined || before !== stream) return
    await this.keys.copy(incarnationOf(scope, stream, record), incarnationOf(scope, next, heir))
    this.noteCommit({ scope: scope.scope, stream: next })
  }

  /** A commit that was reported to a client must appear in the lists of outcomes and keys. */
  async #recordReported(name: StreamName): Promise<void> {
    const stream = this.#unfinished.of(name)
    const reported = stream?.knownCommitted() ?? []
    if (stream !== undefined)
      await this.settler.settle(stream, () =>
        reported.every((one) => !stream.unfinished.has(one.id) || stream.isBlocked(one)),
      )
  }

  /** Stores the outcome of transactions and removes their records. */
  async #finish(
    stream: StreamTransactions,
    transactions: readonly Transaction[],
    state: FinishedState,
  ): Promise<void> {
    const open = stream.openScope ?? (await this.#parts.findScope(stream.scope))
    const record = open === undefined ? undefined : await this.#parts.streams.peek(open, stream.name)
    // Before the records are removed, so that the next controller repeats this after a crash.
    const times =
      state === 'committed' ? transactions.flatMap(({ stored }) => stored?.record.noted ?? []) : []
    if (record !== undefined && times.length > 0)
      await this.#parts.noteTimes({ scope: stream.scope, stream: stream.name }, times)
    const used = state === 'committed' ? transactions.flatMap(keysOf) : []
    if (open !== undefined && record !== undefined && used.length > 0)
      await this.keys.add(incarnationOf(open, stream.name, record), used)
    // Once the stream is deleted, no call can ask for the outcome.
    if (open !== undefined && record !== undefined)
      await this.finished.add(
        incarnationOf(open, stream.name, record),
        transactions.map(({ id }) => ({ id, state })),
      )
    for (const transaction of transactions) stream.markEnded(transaction, state)
    await this.#unfinished.removeRecords(transactions)
    for (const transaction of transactions) this.#unfinished.drop(transaction)
    this.#unfinished.dropIfEmpty(stream)
  }
}
