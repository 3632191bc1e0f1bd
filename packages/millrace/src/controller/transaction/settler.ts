/**
 * Carries out commits and aborts in the background. Each stream has one batch of commits at a time, in the order of the requests;
 * aborts run in parallel to it. A transaction is committed once it is merged; its record is removed a moment later, together with those of
 * the next ones. Failed work is retried until it succeeds, because clients were told that it would be done.
 */
import type { Clock, Timer } from '../../base/host.ts'
import { pause } from '../../base/waiting.ts'
import { ControllerError } from '../../protocol/controller/service.ts'
import { epochOfTransaction } from '../../protocol/names.ts'
import { uuidHex } from '../../protocol/uuid.ts'
import { isSegmentError, type SegmentError } from '../../client/wire/segment-calls.ts'
import type { Commit, ScopeTable, Streams } from '../stream/streams.ts'
import type { FinishedState } from './lifecycle.ts'
import type { CommitBatch, Transaction, StreamTransactions } from './stream-transactions.ts'

type Kind = 'commit' | 'blocked-commit' | 'abort' | 'write-off'

const KINDS: readonly Kind[] = ['commit', 'blocked-commit', 'abort', 'write-off']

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
  readonly onFailure: (failure: { rpc: 'commitTransaction' | 'abortTransaction'; error: unknown }) => void
}

/** To write off costs three syncs, however many transactions there are. Whoever has to wait for it ends this pause. */
const GATHER_MS = 50
const RETRY_MS_FIRST = 100
const RETRY_MS_MAX = 3000

export class TransactionSettler {
  readonly #with: Dependencies
  readonly #runs: Readonly<Record<Kind, Map<StreamTransactions, Promise<Failure | undefined>>>> = {
    commit: new Map(),
    'blocked-commit': new Map(),
    abort: new Map(),
    'write-off': new Map(),
  }
  readonly #retries: Readonly<Record<Kind, Map<StreamTransactions, Retry>>> = {
    commit: new Map(),
    'blocked-commit': new Map(),
    abort: new Map(),
    'write-off': new Map(),
  }
  /** Aborted to write off at once. */
  readonly #gathering = new Map<StreamTransactions, AbortController>()
  #isClosed = false

  constructor(dependencies: Dependencies) {
    this.#with = dependencies
  }

  /** Starts all work of the stream that is not waiting for a retry. */
  wake(stream: StreamTransactions): void {
    if (this.#isClosed) return
    for (const kind of KINDS)
      if (hasWork(stream, kind) && this.#retries[kind].get(stream)?.timer === undefined)
        void this.#run(stream, kind)
  }

  /** Works until only blocked commits are left or `isEnough` returns true. Does not wait for retries: rejects with the first failure. */
  async settle(stream: StreamTransactions, isEnough: () => boolean = () => false): Promise<void> {
    while (!isEnough()) {
      const due = KINDS.filter((kind) => kind !== 'blocked-commit' && hasWork(stream, kind))
      if (due.length === 0) return
      if (this.#isClosed) throw new ControllerError('unavailable', 'The controller is closed')
      for (const kind of due) {
        // Work that began before this call may fail for a reason that no longer holds: the end of a stream waits for no damage.
        this.#stopGathering(stream)
        await this.#runs[kind].get(stream)
        if (!hasWork(stream, kind)) continue
        const run = this.#run(stream, kind)
        this.#stopGathering(stream)
        const failure = await run
        if (failure !== undefined) throw failure.error
      }
    }
  }

  /** Whether a commit or abort is being carried out, as opposed to waiting for a retry. */
  isAtWork(stream: StreamTransactions): boolean {
    return KINDS.some((kind) => kind !== 'write-off' && this.#runs[kind].has(stream))
  }

  /** Why the transaction cannot be committed, if that is because of a damaged container. */
  corruptionOf(transaction: Transaction): SegmentError | undefined {
    const { stream } = transaction
    if (!stream.isBlocked(transaction)) return undefined
    const error = this.#retries['blocked-commit'].get(stream)?.error
    return isSegmentError(error, 'data-loss') ? error : undefined
  }

  /** Starts no more commits and aborts, and resolves when the current ones have ended and are written off. */
  async close(): Promise<void> {
    this.#isClosed = true
    for (const kind of KINDS) for (const { timer } of this.#retries[kind].values()) timer?.cancel()
    const running = KINDS.flatMap((kind) => [...this.#runs[kind]])
    for (const [stream] of running) stream.endWaiting()
    await Promise.allSettled(this.#runs.commit.values())
    for (const gathering of this.#gathering.values()) gathering.abort()
    await Promise.allSettled(running.map(([, run]) => run))
    const streams = new Set(running.map(([stream]) => stream))
    await Promise.allSettled(
      [...streams].map(async (stream) => {
        while (stream.hasMerged) await this.#writeOff(stream)
      }),
    )
  }

  #stopGathering(stream: StreamTransactions): void {
    this.#gathering.get(stream)?.abort()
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
        // Requests that came meanwhile are the next batch.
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
      case 'write-off':
        return this.#writeOff(stream)
    }
  }

  async #writeOff(stream: StreamTransactions): Promise<void> {
    if (!stream.hasBatchOfMerged && !this.#isClosed) {
      const hurry = new AbortController()
      this.#gathering.set(stream, hurry)
      // Not weak: a program that just ends would leave the next one transactions that are committing again.
      await pause(this.#with.clock, GATHER_MS, hurry.signal)
      this.#gathering.delete(stream)
    }
    await this.#with.finish(stream, stream.nextMerged(), 'committed')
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
    retry.timer = this.#with.clock.setTimer(delayMs, again, { weak: true })
    this.#retries[kind].set(stream, retry)
    this.#with.onFailure({ rpc: kind === 'abort' ? 'abortTransaction' : 'commitTransaction', error })
  }

  #forgetRetry(stream: StreamTransactions, kind: Kind): void {
    this.#retries[kind].get(stream)?.timer?.cancel()
    this.#retries[kind].delete(stream)
  }

  async #commitNext(stream: StreamTransactions, most?: number): Promise<void> {
    let batch: CommitBatch | undefined
    try {
      await this.#commit(stream, () => (batch = stream.nextCommits(most)))
    } catch (error) {
      // The end of a stream passes over damaged segments, but not over a damaged record of the stream.
      if (!isSegmentError(error, 'data-loss') || batch === undefined || stream.isEnding) throw error
      const { transactions } = batch
      if (transactions.length === 1) return stream.noteBlocked(transactions[0]!)
      // The damage may concern only some of them. The others keep their places, and the next batch has the rest.
      await this.#commitNext(stream, Math.ceil(transactions.length / 2))
    }
  }

  /** One by one, since they may wait for different containers. */
  async #commitBlocked(stream: StreamTransactions): Promise<void> {
    let damage: Failure | undefined
    for (const transaction of stream.blocked)
      try {
        const batch = { epoch: epochOfTransaction(transaction.id), transactions: [transaction] }
        // The end of the stream takes all of them, from the first one on.
        await this.#commit(stream, () =>
          stream.isBlocked(transaction) && !stream.isEnding ? batch : undefined,
        )
      } catch (error) {
        if (!isSegmentError(error, 'data-loss')) throw error
        damage ??= { error }
      }
    if (damage !== undefined) throw damage.error
  }

  async #commit(stream: StreamTransactions, next: () => CommitBatch | undefined): Promise<void> {
    const open = await this.#openScope(stream)
    let batch = next()
    // The commit waits for other changes of the stream. Taking the batch only then includes requests that came meanwhile.
    const take = (): Commit | undefined => {
      batch = next()
      if (batch === undefined) return undefined
      const { epoch, transactions } = batch
      const idsOf = (some: readonly Transaction[]): readonly string[] => some.map(({ id }) => uuidHex(id))
      return {
        epoch,
        transactions: idsOf(transactions),
        writtenTo: (id) => idsOf(transactions.filter(({ writtenTo }) => writtenTo?.has(id) ?? true)),
        isEnding: stream.isEnding,
        isDeleting: stream.isDeleting,
      }
    }
    const outcome = open === undefined ? 'missing' : await this.#with.streams.commit(open, stream.name, take)
    const transactions = batch?.transactions ?? []
    if (outcome === 'merged') stream.noteMerged(transactions)
    if (stream.hasBatchOfMerged) this.#stopGathering(stream)
    // Streams are sealed and deleted after their transactions ended, unless another controller did this, or nobody could read those.
    if (outcome === 'missing' || outcome === 'sealed') await this.#abort(stream, transactions)
  }

  async #abort(stream: StreamTransactions, transactions: readonly Transaction[]): Promise<void> {
    const open = await this.#openScope(stream)
    const dropped = transactions.map(({ id, writtenTo }) => {
      return { epoch: epochOfTransaction(id), id: uuidHex(id), writtenTo }
    })
    if (open !== undefined) await this.#with.streams.drop(open, stream.name, dropped)
    // Outcomes are listed in the order in which they are stored. A write-off that has failed must not hold up aborts, though.
    const last = stream.lastMerged
    const writeOffs = this.#runs['write-off']
    while (last !== undefined && stream.unfinished.has(last.id) && writeOffs.has(stream)) {
      this.#stopGathering(stream)
      await writeOffs.get(stream)
    }
    await this.#with.finish(stream, transactions, 'aborted')
  }

  async #openScope(stream: StreamTransactions): Promise<ScopeTable | undefined> {
    stream.openScope ??= await this.#with.findScope(stream.scope)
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
    case 'write-off':
      return stream.hasMerged
  }
}
