/**
 * Executes commits and aborts in the background. Each stream commits one batch at a time, in request order, while
 * aborts run concurrently. A transaction counts as committed once it is merged. Its record is removed shortly
 * afterwards in a batched cleanup. Failed work is retried until it succeeds, because it was already acknowledged to the
 * client.
 */
import type { Clock, Timer } from '../../base/host.ts'
import { pause } from '../../base/concurrency/waiting.ts'
import type { Task, Tasks } from '../../base/concurrency/tasks.ts'
import { ControllerError } from '../../protocol/controller/service.ts'
import { epochOfTransaction } from '../../protocol/names.ts'
import { uuidHex } from '../../protocol/uuid.ts'
import { isSegmentError, type SegmentError } from '../../client/wire/segment-calls.ts'
import type { Commit } from '../stream/merger.ts'
import type { ScopeTable, Streams } from '../stream/streams.ts'
import type { FinishedState } from './lifecycle.ts'
import type { CommitBatch, Transaction, StreamTransactions } from './stream-transactions.ts'

type Kind = 'commit' | 'blocked-commit' | 'abort' | 'cleanup'

const KINDS: readonly Kind[] = ['commit', 'blocked-commit', 'abort', 'cleanup']

interface Failure {
  readonly error: unknown
}

/** Kept from a failure until the next success. `timer` is undefined during an attempt. */
interface Retry {
  readonly error: unknown
  readonly delayMs: number
  timer: Timer | undefined
}

interface Dependencies {
  readonly clock: Clock
  readonly streams: Streams
  /** Also finds a scope that is being created or deleted. */
  readonly findScope: (scope: string) => Promise<ScopeTable | undefined>
  /** Stores the outcome of transactions and removes their records. */
  readonly finish: (
    stream: StreamTransactions,
    transactions: readonly Transaction[],
    state: FinishedState,
  ) => Promise<void>
  /** Called under the stream's lock, before transactions are merged. */
  readonly onCommit: (stream: StreamTransactions) => void
  /** Aborts when the server begins to stop. */
  readonly closing: AbortSignal
  readonly tasks: Tasks
}

/** A cleanup costs three fsyncs regardless of its size, so it lingers to batch. A waiting caller cuts this short. */
const LINGER_MS = 50
/** More steps usually follow one, and their worker keeps the process alive anyway. */
const LINGER_MS_OF_STEPS = 1000
const RETRY_MS_FIRST = 100
const RETRY_MS_MAX = 3000

export class TransactionSettler {
  readonly #parts: Dependencies
  readonly #runs: Readonly<Record<Kind, Map<StreamTransactions, Promise<Failure | undefined>>>> = {
    commit: new Map(),
    'blocked-commit': new Map(),
    abort: new Map(),
    cleanup: new Map(),
  }
  readonly #retries: Readonly<Record<Kind, Map<StreamTransactions, Retry>>> = {
    commit: new Map(),
    'blocked-commit': new Map(),
    abort: new Map(),
    cleanup: new Map(),
  }
  /** Abort one to start that stream's cleanup immediately. */
  readonly #lingering = new Map<StreamTransactions, AbortController>()
  #isClosed = false

  constructor(dependencies: Dependencies) {
    this.#parts = dependencies
  }

  /** Starts all work of the stream that is not waiting for a retry. */
  wake(stream: StreamTransactions): void {
    if (this.#isClosed) return
    for (const kind of KINDS)
      if (hasWork(stream, kind) && this.#retries[kind].get(stream)?.timer === undefined)
        void this.#run(stream, kind)
  }

  /**
   * Runs until only blocked commits are left or `isEnough` returns true. Rejects on the first failure, without
   * retrying.
   */
  async settle(stream: StreamTransactions, isEnough: () => boolean = () => false): Promise<void> {
    while (!isEnough()) {
      const due = KINDS.filter((kind) => kind !== 'blocked-commit' && hasWork(stream, kind))
      if (due.length === 0) return
      if (this.#isClosed) throw new ControllerError('unavailable', 'The controller is closed')
      for (const kind of due) {
        // Ignore the result of an earlier run. It may have failed on corruption, which no longer blocks a stream that
        // is being sealed or deleted.
        this.#stopLingering(stream)
        await this.#runs[kind].get(stream)
        if (!hasWork(stream, kind)) continue
        const run = this.#run(stream, kind)
        this.#stopLingering(stream)
        const failure = await run
        if (failure !== undefined) throw failure.error
      }
    }
  }

  /** Whether a commit or abort is running, as opposed to waiting for a retry. */
  isBusy(stream: StreamTransactions): boolean {
    return KINDS.some((kind) => kind !== 'cleanup' && this.#runs[kind].has(stream))
  }

  /** The error that blocks this commit, if the cause is a corrupt container. */
  corruptionOf(transaction: Transaction): SegmentError | undefined {
    const { stream } = transaction
    if (!stream.isBlocked(transaction)) return undefined
    const error = this.#retries['blocked-commit'].get(stream)?.error
    return isSegmentError(error, 'data-loss') ? error : undefined
  }

  /** Starts no more commits or aborts, and resolves when the running ones have finished and been cleaned up. */
  async close(): Promise<void> {
    this.#isClosed = true
    for (const kind of KINDS) for (const { timer } of this.#retries[kind].values()) timer?.cancel()
    const running = KINDS.flatMap((kind) => [...this.#runs[kind]])
    for (const [stream] of running) stream.endWaiting()
    await Promise.allSettled(this.#runs.commit.values())
    for (const lingering of this.#lingering.values()) lingering.abort()
    await Promise.allSettled(running.map(([, run]) => run))
    const streams = new Set(running.map(([stream]) => stream))
    await Promise.allSettled(
      [...streams].map(async (stream) => {
        while (stream.hasMerged) await this.#cleanUp(stream)
      }),
    )
  }

  #stopLingering(stream: StreamTransactions): void {
    this.#lingering.get(stream)?.abort()
  }

  /** Joins work that is already running. Resolves with the failure, if any, after scheduling a retry. */
  #run(stream: StreamTransactions, kind: Kind): Promise<Failure | undefined> {
    const runs = this.#runs[kind]
    const running = runs.get(stream)
    if (running !== undefined) return running
    const run = this.#work(stream, kind).then(
      () => {
        runs.delete(stream)
        this.#forgetRetry(stream, kind)
        // Requests that arrived meanwhile form the next batch.
        this.wake(stream)
        return undefined
      },
      (error: unknown) => {
        runs.delete(stream)
        stream.endWaiting()
        this.#retryLater(stream, kind, error)
        return { error }
      },
    )
    runs.set(stream, run)
    return run
  }

  #work(stream: StreamTransactions, kind: Kind): Promise<void> {
    switch (kind) {
      case 'commit':
        return this.#commitNext(stream)
      case 'blocked-commit':
        return this.#commitBlocked(stream)
      case 'abort':
        return this.#abort(stream, stream.nextAborts())
      case 'cleanup':
        return this.#cleanUp(stream)
    }
  }

  async #cleanUp(stream: StreamTransactions): Promise<void> {
    if (!stream.hasBatchOfMerged && !this.#isClosed) {
      const hurry = new AbortController()
      this.#lingering.set(stream, hurry)
      // The timer keeps the process alive. Otherwise the next process would find these transactions still committing.
      const isOfStep = stream.lastMerged?.stored?.record.decidedBy !== undefined
      await pause(this.#parts.clock, isOfStep ? LINGER_MS_OF_STEPS : LINGER_MS, hurry.signal)
      this.#lingering.delete(stream)
    }
    await this.#parts.finish(stream, stream.nextMerged(), 'committed')
  }

  #retryLater(stream: StreamTransactions, kind: Kind, error: unknown): void {
    if (this.#isClosed || isSegmentError(error, 'closed')) return
    const before = this.#retries[kind].get(stream)
    before?.timer?.cancel()
    const delayMs = before === undefined ? RETRY_MS_FIRST : Math.min(before.delayMs * 2, RETRY_MS_MAX)
    const retry: Retry = { error, delayMs, timer: undefined }
    const again = (): void => {
      retry.timer = undefined
      if (hasWork(stream, kind)) this.wake(stream)
      else this.#forgetRetry(stream, kind)
    }
    retry.timer = this.#parts.clock.setTimer(delayMs, again, { weak: true })
    this.#retries[kind].set(stream, retry)
    // The leaders of topics stop before the controller does.
    if (!this.#parts.closing.aborted) this.#parts.tasks.fail(taskOf(stream, kind), error)
  }

  #forgetRetry(stream: StreamTransactions, kind: Kind): void {
    this.#retries[kind].get(stream)?.timer?.cancel()
    if (this.#retries[kind].delete(stream)) this.#parts.tasks.clear(taskOf(stream, kind))
  }

  async #commitNext(stream: StreamTransactions, most?: number): Promise<void> {
    let batch: CommitBatch | undefined
    try {
      await this.#commit(stream, () => {
        batch = stream.nextCommits(most)
        return batch
      })
    } catch (error) {
      // Sealing or deleting a stream skips corrupt segments, but cannot skip a corrupt stream record.
      if (!isSegmentError(error, 'data-loss') || batch === undefined || stream.isEnding) throw error
      const { transactions } = batch
      if (transactions.length === 1) return stream.markBlocked(transactions[0]!)
      // Bisect, because the corruption may affect only some of them. Order is preserved, and the rest follow in the
      // next batch.
      await this.#commitNext(stream, Math.ceil(transactions.length / 2))
    }
  }

  /** One at a time, because different containers may be blocking them. */
  async #commitBlocked(stream: StreamTransactions): Promise<void> {
    let corruption: Failure | undefined
    for (const transaction of stream.blocked)
      try {
        const batch = { epoch: epochOfTransaction(transaction.id), transactions: [transaction] }
        // A stream that is being sealed or deleted commits all of them itself, in order.
        await this.#commit(stream, () =>
          stream.isBlocked(transaction) && !stream.isEnding ? batch : undefined,
        )
      } catch (error) {
        if (!isSegmentError(error, 'data-loss')) throw error
        corruption ??= { error }
      }
    if (corruption !== undefined) throw corruption.error
  }

  async #commit(stream: StreamTransactions, next: () => CommitBatch | undefined): Promise<void> {
    const open = await this.#openScope(stream)
    let batch = next()
    // The commit waits for the stream's lock. Taking the batch only then includes requests that arrived meanwhile.
    const take = (): Commit | undefined => {
      batch = next()
      if (batch === undefined) return undefined
      const { epoch, transactions } = batch
      for (const transaction of transactions) transaction.isMerging = true
      this.#parts.onCommit(stream)
      const idsOf = (some: readonly Transaction[]): readonly string[] => some.map(({ id }) => uuidHex(id))
      return {
        epoch,
        transactions: idsOf(transactions),
        writtenTo: (id) => idsOf(transactions.filter(({ writtenTo }) => writtenTo?.has(id) ?? true)),
        isEnding: stream.isEnding,
        isDeleting: stream.isDeleting,
      }
    }
    if (open !== undefined && !stream.isDeleting)
      await this.#parts.streams.leaveLostHistory(open, stream.name, { isEvents: true })
    const outcome =
      open === undefined ? 'missing' : await this.#parts.streams.merger.commit(open, stream.name, take)
    const transactions = batch?.transactions ?? []
    if (outcome === 'merged') stream.markMerged(transactions)
    if (stream.hasBatchOfMerged) this.#stopLingering(stream)
    // A stream normally outlives its transactions. The exceptions are a second controller, or a deletion that makes the
    // commit pointless.
    if (outcome === 'missing' || outcome === 'sealed') await this.#abort(stream, transactions)
  }

  async #abort(stream: StreamTransactions, transactions: readonly Transaction[]): Promise<void> {
    const open = await this.#openScope(stream)
    const dropped = transactions.map(({ id, writtenTo }) => {
      return { epoch: epochOfTransaction(id), id: uuidHex(id), writtenTo }
    })
    if (open !== undefined) await this.#parts.streams.merger.drop(open, stream.name, dropped)
    // Wait for earlier commits, because outcomes are listed in stored order. A failed cleanup must not block aborts.
    const last = stream.lastMerged
    const cleanups = this.#runs['cleanup']
    while (last !== undefined && stream.unfinished.has(last.id) && cleanups.has(stream)) {
      this.#stopLingering(stream)
      await cleanups.get(stream)
    }
    await this.#parts.finish(stream, transactions, 'aborted')
  }

  async #openScope(stream: StreamTransactions): Promise<ScopeTable | undefined> {
    stream.openScope ??= await this.#parts.findScope(stream.scope)
    return stream.openScope
  }
}

function hasWork(stream: StreamTransactions, kind: Kind): boolean {
  switch (kind) {
    case 'commit':
      return stream.hasCommits
    case 'blocked-commit':
      return stream.hasBlocked
    case 'abort':
      return stream.hasAborts
    case 'cleanup':
      return stream.hasMerged
  }
}

function taskOf({ scope, name }: StreamTransactions, kind: Kind): Task {
  return { name: 'transactions', subject: `${scope}/${name}`, part: kind }
}
