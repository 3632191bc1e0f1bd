/** The unfinished transactions of one stream, in memory. */
import type { Clock } from '../../base/host.ts'
import { pause } from '../../base/concurrency/waiting.ts'
import type { Idempotency } from '../../protocol/controller/messages.ts'
import { epochOfTransaction } from '../../protocol/names.ts'
import type { Scheduled } from './deadlines.ts'
import { STATE_WAIT_MS_MAX, TRANSACTION_BATCH_MAX } from '../limits.ts'
import type { StoredRecord } from '../records/records.ts'
import type { ScopeTable } from '../stream/streams.ts'
import type { FinishedState, TransactionState } from './lifecycle.ts'
import { keysIn, type TransactionName, type TransactionRecord } from './record.ts'

/** Its deadline is the expiry of its lease. */
export interface Transaction extends Scheduled {
  /** Sixteen characters. */
  readonly id: string
  readonly stream: StreamTransactions
  /** The record as last written; undefined until the first write succeeds. */
  stored: StoredRecord<TransactionRecord> | undefined
  /** Set once a commit is readable or an abort has deleted its segments. The record may still exist. */
  ended: FinishedState | undefined
  /** When it is aborted even if it is pinged, on the monotonic clock. */
  readonly executionEndMs: number
  /** Loaded from the table, so an earlier process may have partly committed or aborted it. */
  readonly isResumed: boolean
  /** Its commit has begun to merge. */
  isMerging?: true
  /** The stream segments it may have written to. Undefined if it was opened by an earlier process. */
  readonly writtenTo: Set<bigint> | undefined
}

export interface CommitBatch {
  /** All of them were opened in this epoch. */
  readonly epoch: number
  /** In the order in which their commits were requested. */
  readonly transactions: readonly Transaction[]
}

/** Approximate memory per unfinished transaction, including its record. */
const TRANSACTION_BYTES = 1000
/** For each of its idempotency keys, without the key's text. */
const KEY_BYTES = 400

export class StreamTransactions {
  readonly scope: string
  /** Name of the stream, without its scope. */
  readonly name: string
  /** Cached; undefined until it is first needed. */
  openScope: ScopeTable | undefined
  readonly unfinished: Map<string, Transaction> = new Map()
  /** Unfinished transactions by idempotency key, once their records are stored. */
  readonly #byKey = new Map<string, Map<Transaction, Idempotency>>()
  /** The memory of each unfinished transaction, by its id. */
  readonly #bytes = new Map<string, number>()
  readonly #committing = new Set<Transaction>()
  /** Commits blocked by a corrupt container. They are retried separately so that later commits need not wait. */
  readonly #blocked = new Set<Transaction>()
  /** Their events can be read; their records are still to be removed. */
  readonly #merged = new Set<Transaction>()
  readonly #aborting = new Set<Transaction>()
  /** Calls that wait for the end of a transaction. The signal wakes them. */
  readonly #awaited = new Map<Transaction, AbortController>()
  #orderLast = 0
  /** Whether the stream is being sealed or deleted. No transaction can be opened meanwhile. */
  isEnding = false
  isDeleting = false

  readonly #countMemory: (bytes: number) => void

  constructor({ scope, stream }: { scope: string; stream: string }, countMemory: (bytes: number) => void) {
    this.#countMemory = countMemory
    this.scope = scope
    this.name = stream
  }

  get hasCommits(): boolean {
    return this.#commits.length > 0
  }

  /** Whether some segments may have the events of a transaction, and others not yet. */
  get isInsideCommit(): boolean {
    return [...this.#committing].some(({ isResumed, isMerging }) => isResumed || isMerging)
  }

  get hasBlocked(): boolean {
    return this.blocked.length > 0
  }

  /** Empty while the stream is being sealed or deleted, because that does not wait for a repair. */
  get blocked(): readonly Transaction[] {
    return this.isEnding ? [] : [...this.#blocked]
  }

  get #commits(): readonly Transaction[] {
    return this.isEnding ? [...this.#blocked, ...this.#committing] : [...this.#committing]
  }

  get hasMerged(): boolean {
    return this.#merged.size > 0
  }

  get hasBatchOfMerged(): boolean {
    return this.#merged.size >= TRANSACTION_BATCH_MAX
  }

  get hasAborts(): boolean {
    return this.#aborting.size > 0
  }

  withKey(key: string): readonly Transaction[] {
    return [...(this.#byKey.get(key)?.keys() ?? [])]
  }

  /** The transaction whose commit has taken the key, with the key's digest. */
  holderOf(key: string): { readonly transaction: Transaction; readonly digest: string } | undefined {
    for (const [transaction, { digest }] of this.#byKey.get(key) ?? [])
      if (['committing', 'committed'].includes(stateOf(transaction))) return { transaction, digest }
    return undefined
  }

  /** Allocates the next position in the commit order. */
  takeOrder(): number {
    return ++this.#orderLast
  }

  /** Adds the transaction, or files it under its new state. */
  put(transaction: Transaction): void {
    const { state, order = 0 } = transaction.stored?.record ?? { state: 'open' }
    const keys = keysOf(transaction)
    this.#count(
      transaction.id,
      keys.reduce((sum, { key }) => sum + KEY_BYTES + 2 * key.length, TRANSACTION_BYTES),
    )
    this.unfinished.set(transaction.id, transaction)
    for (const one of keys) this.#byKey.getOrInsertComputed(one.key, () => new Map()).set(transaction, one)
    this.#orderLast = Math.max(this.#orderLast, order)
    if (state === 'committing') this.#committing.add(transaction)
    if (state === 'aborting') this.#aborting.add(transaction)
  }

  /** Releases the transactions before they are reloaded. */
  forget(): void {
    for (const id of this.unfinished.keys()) this.#count(id, 0)
    this.unfinished.clear()
    this.#byKey.clear()
  }

  #count(id: string, bytes: number): void {
    this.#countMemory(bytes - (this.#bytes.get(id) ?? 0))
    if (bytes === 0) this.#bytes.delete(id)
    else this.#bytes.set(id, bytes)
  }

  remove(transaction: Transaction): void {
    this.unfinished.delete(transaction.id)
    this.#count(transaction.id, 0)
    for (const { key } of keysOf(transaction)) {
      const same = this.#byKey.get(key)
      if (same?.delete(transaction) === true && same.size === 0) this.#byKey.delete(key)
    }
    this.#committing.delete(transaction)
    this.#blocked.delete(transaction)
    this.#aborting.delete(transaction)
    this.#merged.delete(transaction)
    this.#wake(transaction)
  }

  /** Called when the events of these transactions can be read. */
  markMerged(transactions: readonly Transaction[]): void {
    for (const transaction of transactions) {
      this.#committing.delete(transaction)
      this.#blocked.delete(transaction)
      this.#merged.add(transaction)
      this.markEnded(transaction, 'committed')
    }
  }

  /** Called when a corrupt container blocks this commit. */
  markBlocked(transaction: Transaction): void {
    if (this.#committing.delete(transaction)) this.#blocked.add(transaction)
  }

  isBlocked(transaction: Transaction): boolean {
    return this.#blocked.has(transaction)
  }

  markEnded(transaction: Transaction, state: FinishedState): void {
    transaction.ended = state
    this.#wake(transaction)
  }

  /** Resolves when the transaction ends, or after `STATE_WAIT_MS_MAX`. */
  untilEnded(transaction: Transaction, clock: Clock): Promise<void> {
    if (transaction.ended !== undefined) return Promise.resolve()
    const waiting = this.#awaited.getOrInsertComputed(transaction, () => new AbortController())
    return pause(clock, STATE_WAIT_MS_MAX, waiting.signal)
  }

  /** Wakes all waiting calls. Used after a failure, because the next attempt may be a long way off. */
  endWaiting(): void {
    for (const transaction of this.#awaited.keys()) this.#wake(transaction)
  }

  #wake(transaction: Transaction): void {
    const waiting = this.#awaited.get(transaction)
    this.#awaited.delete(transaction)
    waiting?.abort()
  }

  /** Undefined if nothing is to be committed. */
  nextCommits(most: number = TRANSACTION_BATCH_MAX): CommitBatch | undefined {
    const inOrder = this.#commits.toSorted(byOrder)
    const first = inOrder[0]
    if (first === undefined) return undefined
    const epoch = epochOfTransaction(first.id)
    // Commits keep their order, so a transaction of another epoch ends the batch.
    const other = inOrder.findIndex(({ id }) => epochOfTransaction(id) !== epoch)
    const count = Math.min(other < 0 ? inOrder.length : other, most)
    return { epoch, transactions: inOrder.slice(0, count) }
  }

  get lastMerged(): Transaction | undefined {
    return [...this.#merged].at(-1)
  }

  nextMerged(): readonly Transaction[] {
    return [...this.#merged].slice(0, TRANSACTION_BATCH_MAX)
  }

  nextAborts(): readonly Transaction[] {
    return [...this.#aborting].slice(0, TRANSACTION_BATCH_MAX)
  }

  /** Unblocked transactions that this or an earlier process may already have reported as committed. */
  knownCommitted(): readonly Transaction[] {
    return [...this.#merged, ...[...this.#committing].filter(({ isResumed }) => isResumed)]
  }
}

export function nameOf({ stream, id }: Transaction): TransactionName {
  return { scope: stream.scope, stream: stream.name, id }
}

export function stateOf({ stored, ended }: Transaction): TransactionState {
  return ended ?? stored?.record.state ?? 'open'
}

export function keysOf({ stored }: Transaction): readonly Idempotency[] {
  return keysIn(stored?.record)
}

function byOrder(a: Transaction, b: Transaction): number {
  const order = (a.stored?.record.order ?? 0) - (b.stored?.record.order ?? 0)
  return order !== 0 ? order : a.id < b.id ? -1 : 1
}
