/** A transaction as programs use it: events of one stream that become readable all together, or never. */
import { orAborted } from '../../base/waiting.ts'
import { ControllerError } from '../../protocol/controller/service.ts'
import { routingKeyHash } from '../../protocol/hash.ts'
import { Completion } from '../write/completion.ts'
import {
  asMillraceError,
  type ErrorCode,
  invalidArgument,
  isMillraceError,
  MillraceError,
  storeClosed,
  txnAborted,
  txnCommitted,
  txnLacksEvents,
  txnNotFound,
} from '../errors.ts'
import { checkOptions, checkWriteAll } from '../options.ts'
import { EventPusher, isCollection, type WriteOptions } from '../write/event-pusher.ts'
import type { EventForm } from '../read/events.ts'
import { LeaseKeeper } from './lease-keeper.ts'
import type { Wait } from '../wire/segment-calls.ts'
import type { Closeable, StoreContext } from '../store-context.ts'
import type { Segment } from '../metadata/metadata.ts'
import {
  beginTransaction,
  type TransactionCalls,
  transactionCalls,
  type TransactionCallsParts,
  type TransactionStatus,
} from './calls.ts'
import { TransactionWriter } from './writer.ts'
import type { EventSink } from '../write/event-sink.ts'

/**
 * Its events cannot be read before it is committed. It is aborted when it is disposed of without a call of `commit`, and when the
 * server has not heard from its program for the length of its lease. Closing the store does not abort it: until the lease ends,
 * `openTransaction` opens it again.
 */
export interface Transaction<T> extends AsyncDisposable {
  /** A UUID, as in Pravega's Java client. */
  readonly id: string
  /** Resolves when the event is durable in the transaction. Events of one key become readable in the order of their writes. */
  write(value: T, options?: Wait & WriteOptions): Promise<void>
  /** Takes its values like that of a stream. If one is invalid, those before it stay in the transaction: go on behind them, or abort it. */
  writeAll(values: Iterable<T>, options?: Wait): Promise<void>
  /**
   * Resolves when everything written before is durable in the transaction, with all values of a `writeAll` that has not ended.
   * Rejects once an event could not be stored. A write that is refused for its value, options or signal fails only itself, and a flush or commit
   * that is called before it has ended.
   */
  flush(options?: Wait): Promise<void>
  /**
   * Flushes, and resolves when the events can be read. Rejects `txn-aborted` or `unknown-outcome`; with other errors, such as
   * `disk-full`, the transaction stays open. May be called again.
   */
  commit(options?: Wait): Promise<void>
  /** Rejects `txn-committed` if it is too late. May be called again. */
  abort(): Promise<void>
}

export interface TransactionOptions extends Wait {
  /** The server aborts the transaction when it has not heard from the program for this long. One minute by default, and at least 20 s. */
  readonly leaseMs?: number | undefined
}

const LEASE_MS = 60_000
/** Shorter leases could end before a program has noticed, within 10 s, that its connection to the controller has fallen silent. */
const LEASE_MS_MIN = 20_000
const BYTES_MAX = 16 * 1024 * 1024
/** How long leaving a block waits for a server that is away. After that, the end of the lease aborts the transaction. */
const LEAVE_MS_MAX = 5000

export interface TransactionParts<T> {
  readonly context: StoreContext
  readonly calls: TransactionCallsParts
  readonly form: EventForm<T>
}

export async function newTransaction<T>(
  parts: TransactionParts<T>,
  options: TransactionOptions,
): Promise<Transaction<T>> {
  const leaseMs = checkedLease(options)
  const begun = await beginTransaction(parts.calls, leaseMs, options)
  return new TransactionHandle(parts, { ...begun, leaseMs, isNew: true })
}

/**
 * Accepts a committed transaction too: its `commit` resolves when the events can be read. Rejects `txn-aborted` and
 * `txn-not-found`.
 */
export async function reopenTransaction<T>(
  parts: TransactionParts<T>,
  id: string,
  { signal, ...options }: TransactionOptions,
): Promise<Transaction<T>> {
  const leaseMs = checkedLease(options)
  const calls = transactionCalls(parts.calls, id)
  const status = await calls.status({ signal })
  if (status === 'unknown') throw txnNotFound(calls.name)
  if (status === 'aborting' || status === 'aborted') throw txnAborted(calls.name)
  const segments = status === 'open' ? await calls.segments({ signal }) : []
  return new TransactionHandle(parts, { calls, segments, leaseMs, isNew: false })
}

function checkedLease(options: TransactionOptions): number {
  checkOptions('transaction()', options, { leaseMs: true, signal: true })
  const { leaseMs = LEASE_MS } = options
  if (Number.isSafeInteger(leaseMs) && leaseMs >= 1) return Math.max(leaseMs, LEASE_MS_MIN)
  throw invalidArgument(`leaseMs is a whole number from 1 on, not ${leaseMs}`)
}

interface TransactionState {
  readonly calls: TransactionCalls
  /** Empty if the transaction is committed, or about to be. */
  readonly segments: readonly Segment[]
  readonly leaseMs: number
  /** The server has just created it, and knows the length of its lease. */
  readonly isNew: boolean
}

/** Errors that say that the transaction has ended. */
const ENDED: readonly ErrorCode[] = ['txn-aborted', 'txn-committed', 'txn-not-found']

class TransactionHandle<T> implements Transaction<T> {
  readonly id: string
  readonly #context: StoreContext
  readonly #calls: TransactionCalls
  readonly #pusher: EventPusher<T>
  readonly #sink: EventSink
  readonly #lease: LeaseKeeper | undefined
  /** Registered with the store, which closes it when the store itself is closed. */
  readonly #closeable: Closeable
  /** Calls of `write` and `writeAll` whose events are not all durable yet. */
  readonly #writing = new Set<Promise<void>>()
  /** If set, every new write is rejected with this error. */
  #refusal: MillraceError | undefined
  /** Why an event was not stored. The transaction is incomplete without it, and must not be committed. */
  #failure: Error | undefined
  /** Calls of `commit` that are under way. */
  readonly #committing = new Set<Promise<void>>()
  #isCommitRequested = false
  /** Settles with the controller's answer to `abort`. */
  #aborting: Promise<unknown> = Promise.resolve()
  /** This handle has let go of the transaction: it neither pings nor writes any more. */
  #isFinished = false

  constructor({ context, form }: TransactionParts<T>, { calls, segments, leaseMs, isNew }: TransactionState) {
    context.closing.throwIfAborted()
    const { host, locations, slabs, appendPool } = context
    this.id = calls.name.transaction
    this.#context = context
    this.#calls = calls
    // As in Pravega, events without a key all go to one segment, which keeps them in order.
    const keyless = routingKeyHash(this.id)
    this.#pusher = new EventPusher(form, context.keyHashes, () => keyless)
    this.#sink = new TransactionWriter(
      { host, locations, slabs, pool: appendPool },
      {
        stream: form.stream,
        transaction: calls.uuid,
        segments,
        bytesMax: BYTES_MAX,
        onSegmentDeleted: () => void this.#finishAsStatusSays(),
        onClosed: () => context.sinks.delete(this.#sink),
      },
    ).sink
    context.sinks.add(this.#sink)
    const close = async (): Promise<void> => this.#finish(storeClosed())
    this.#closeable = { close, [Symbol.asyncDispose]: close }
    context.open.add(this.#closeable)
    if (segments.length === 0) {
      this.#refusal = txnCommitted(calls.name)
      this.#isCommitRequested = true
      return
    }
    const keeping = {
      host,
      leaseMs,
      ping: (ms: number) => calls.ping(ms),
      onEnded: (status: TransactionStatus) => this.#finish(this.#errorOf(status)),
    }
    this.#lease = new LeaseKeeper(keeping, { pingNow: !isNew })
  }

  write(value: T, options: Wait & WriteOptions = {}): Promise<void> {
    return this.#unlessRefused(() => this.#write(value, options), options)
  }

  writeAll(values: Iterable<T>, options: Wait = {}): Promise<void> {
    return this.#unlessRefused(() => this.#writeAll(values, options), options)
  }

  #unlessRefused(write: () => Promise<void>, wait: Wait | null): Promise<void> {
    const signal = wait?.signal
    return this.#call(signal, async () => {
      const refusal = this.#refusal
      // A later commit would count on the event, and may overtake an abort.
      const isAfterCommit = this.#isCommitRequested || this.#committing.size > 0
      if (!isAfterCommit) this.#failure ??= refusal
      await orAborted(refusal === undefined ? this.#track(write()) : Promise.reject(refusal), signal)
    })
  }

  flush({ signal }: Wait = {}): Promise<void> {
    return this.#call(signal, async () => {
      signal?.throwIfAborted()
      this.#context.closing.throwIfAborted()
      await this.#flush({ signal })
      if (this.#refusal?.code === 'txn-aborted') throw this.#refusal
    })
  }

  commit({ signal }: Wait = {}): Promise<void> {
    return this.#call(signal, async () => {
      signal?.throwIfAborted()
      this.#context.closing.throwIfAborted()
      const commit = this.#commit({ signal })
      this.#committing.add(commit)
      try {
        await commit
      } finally {
        this.#committing.delete(commit)
        // The controller was not asked to commit, or has refused to, and no other call is about to: the program may write again.
        const isOpen = !this.#isCommitRequested && !this.#sink.closed && this.#committing.size === 0
        if (isOpen && this.#refusal?.code === 'txn-committed') this.#refusal = undefined
      }
    })
  }

  async #commit(wait: Wait): Promise<void> {
    const refusal = txnCommitted(this.#calls.name)
    this.#refusal ??= refusal
    await this.#flush(wait)
    this.#isCommitRequested = true
    try {
      await this.#finishIfEnded(() => this.#calls.commit(wait))
    } catch (error) {
      if (error instanceof ControllerError) this.#isCommitRequested = false
      throw error
    }
    this.#finish(refusal)
  }

  abort(): Promise<void> {
    return this.#abort({})
  }

  #abort(wait: Wait): Promise<void> {
    return this.#call(wait.signal, async () => {
      if (this.#isFinished && this.#refusal?.code === 'txn-aborted') return
      if (this.#isFinished && this.#refusal?.code === 'txn-committed') throw this.#refusal
      this.#context.closing.throwIfAborted()
      const refusal = txnAborted(this.#calls.name)
      // Otherwise only the controller knows which of the two comes first.
      if (!this.#isFinished && !this.#isCommitRequested) this.#refusal = refusal
      this.#lease?.stop()
      this.#sink.close(refusal)
      const aborting = this.#finishIfEnded(() => this.#calls.abort(wait))
      this.#aborting = Promise.allSettled([aborting])
      await aborting
      this.#finish(refusal)
    })
  }

  async [Symbol.asyncDispose](): Promise<void> {
    if (this.#isFinished) return
    const closed = new MillraceError(
      'closed',
      `The handle of the transaction ${this.id} was closed`,
      this.#calls.name,
    )
    // The outcome of a commit may be unknown: the program can open the transaction again, or else its lease ends.
    if (this.#isCommitRequested || this.#context.closing.aborted) return this.#finish(closed)
    const patience = new AbortController()
    const timer = this.#context.host.clock.setTimer(LEAVE_MS_MAX, () => patience.abort(closed))
    try {
      // As after `return transaction.commit()`, whose caller hears how it ends.
      if (this.#committing.size > 0) await orAborted(Promise.allSettled(this.#committing), patience.signal)
      if (this.#isCommitRequested) this.#finish(closed)
      else await this.#abort({ signal: patience.signal })
    } catch {
      // The transaction has ended, or its lease will end it. An error from here would hide the one that left the block.
      this.#finish(closed)
    } finally {
      timer.cancel()
    }
  }

  /** Invalid values and arguments, too, fail a `commit` that is called in the same tick. */
  async #write(value: T, options: Wait & WriteOptions): Promise<void> {
    if (options.key === undefined) checkOptions('write()', options, { key: true, signal: true })
    options.signal?.throwIfAborted()
    const completion = new Completion()
    this.#pusher.push(this.#sink, value, options, completion)
    await this.#durable(completion)
  }

  async #writeAll(values: Iterable<T>, options: Wait): Promise<void> {
    checkWriteAll(values, options)
    const { signal } = options
    signal?.throwIfAborted()
    const completion = new Completion()
    const waitsForDiskSpace = !isCollection(values)
    try {
      for (const value of values) {
        // A `commit` that was called meanwhile waits for the rest. Only the end of the transaction closes the sink.
        if (this.#sink.closed) throw this.#refusal ?? storeClosed()
        this.#pusher.push(this.#sink, value, undefined, completion)
        if (waitsForDiskSpace && this.#sink.capacity !== undefined)
          await orAborted(this.#sink.capacity, signal)
        if (completion.error !== undefined) break
      }
    } catch (error) {
      // The values before an invalid one stay in the transaction.
      void this.#track(this.#durable(completion))
      throw error
    }
    await this.#durable(completion)
  }

  /** Resolves when all events of the completion are durable. */
  async #durable(completion: Completion): Promise<void> {
    try {
      await completion.done()
    } catch (error) {
      this.#failure ??= txnLacksEvents(error)
      throw error
    }
  }

  /** Makes `flush` and `commit` wait for a write. Callers may ignore a rejection. */
  #track(write: Promise<void>): Promise<void> {
    this.#writing.add(write)
    const forget = (): boolean => this.#writing.delete(write)
    write.then(forget, forget)
    return write
  }

  async #flush({ signal }: Wait): Promise<void> {
    if (this.#failure !== undefined) throw this.#failure
    // The write may be worth another try, but not in this transaction.
    const written = Promise.all(this.#writing).catch((error: Error) => Promise.reject(this.#failure ?? error))
    await orAborted(written, signal)
  }

  /** Asks the controller how the transaction has ended. */
  async #finishAsStatusSays(): Promise<void> {
    try {
      this.#finish(this.#errorOf(await this.#calls.status({ signal: this.#context.closing })))
    } catch (error) {
      this.#finish(asMillraceError(error, this.#calls.name.stream) as MillraceError)
    }
  }

  #errorOf(status: TransactionStatus): MillraceError {
    const { name } = this.#calls
    switch (status) {
      case 'committing':
      case 'committed':
        return txnCommitted(name)
      case 'aborting':
      case 'aborted':
        return txnAborted(name)
      case 'unknown':
        return txnNotFound(name)
      case 'open':
        return new MillraceError('internal', `A segment of the open transaction ${this.id} was deleted`, name)
    }
  }

  /** Finishes if the call fails because the transaction has ended. */
  async #finishIfEnded(call: () => Promise<void>): Promise<void> {
    try {
      await call()
    } catch (error) {
      if (isMillraceError(error) && ENDED.includes(error.code)) this.#finish(error)
      throw error
    }
  }

  /** Rejects all writes that are not durable, and all later ones, with the error. */
  #finish(error: MillraceError): void {
    if (this.#isFinished) return
    this.#isFinished = true
    this.#refusal = error
    this.#lease?.stop()
    this.#sink.close(error)
    this.#context.open.delete(this.#closeable)
  }

  /** Turns failures of the layers below into a `MillraceError`. */
  async #call<R>(signal: Wait['signal'], call: () => Promise<R>): Promise<R> {
    try {
      return await call()
    } catch (error) {
      if (isMillraceError(error) && error.code === 'txn-aborted') {
        // `abort` ends the writes at once, but another program may have committed first.
        await orAborted(this.#aborting, signal)
        if (this.#isFinished && this.#refusal?.code === 'txn-committed') throw this.#refusal
      }
      throw asMillraceError(error, this.#calls.name.stream)
    }
  }
}
