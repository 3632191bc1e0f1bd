/**
 * Controller calls for transactions. Begin, commit and abort are safe to retry after a lost response. If the controller
 * rejects a retry, the transaction's status shows whether the first attempt succeeded.
 */
import type { Host } from '../../base/host.ts'
import { Backoff, UNTIL_DONE } from '../../base/concurrency/waiting.ts'
import {
  type CreateTxnRequest,
  type CreateTxnResponse,
  type PingTxnStatus,
  type StreamInfo,
  type TxnId,
  TxnState,
  TxnStatus,
} from '../../protocol/controller/messages.ts'
import {
  ControllerError,
  type ControllerErrorCode,
  type ControllerService,
} from '../../protocol/controller/service.ts'
import { epochOfTransaction } from '../../protocol/names.ts'
import { ProtocolError } from '../../protocol/protocol-error.ts'
import { longsOfUuid, parseUuid, showUuid, uuidOfLongs } from '../../protocol/uuid.ts'
import {
  invalidArgument,
  MillraceError,
  streamNotFound,
  type TransactionName,
  txnAborted,
  txnCommitted,
  txnLimit,
  txnNotFound,
  txnOutcomeUnknown,
} from '../errors.ts'
import { RepeatError } from '../wire/retrying-controller.ts'
import type { Wait } from '../wire/segment-calls.ts'
import type { Segment, StreamMetadata } from '../metadata/metadata.ts'

/**
 * The state of a transaction.
 * - `'open'`: it accepts writes.
 * - `'committing'`, `'aborting'`: the outcome is decided, and the server is completing it.
 * - `'committed'`: its events are readable.
 * - `'aborted'`: its events are discarded.
 * - `'unknown'`: it never existed, or ended more than 24 hours ago.
 */
export type TransactionStatus = 'open' | 'committing' | 'committed' | 'aborting' | 'aborted' | 'unknown'

export interface TransactionCallsParts {
  readonly host: Host
  readonly controller: ControllerService
  /** Never retries. For pings, which `LeaseKeeper` retries itself. */
  readonly controllerOnce: ControllerService
  readonly metadata: StreamMetadata
  /** Aborted when the store closes. */
  readonly closing: AbortSignal
}

const STATUSES: Readonly<Record<TxnState['state'], TransactionStatus>> = {
  [TxnState.UNKNOWN]: 'unknown',
  [TxnState.OPEN]: 'open',
  [TxnState.COMMITTING]: 'committing',
  [TxnState.COMMITTED]: 'committed',
  [TxnState.ABORTING]: 'aborting',
  [TxnState.ABORTED]: 'aborted',
}

/** Errors that guarantee that the call had no effect. */
const REFUSALS: readonly ControllerErrorCode[] = [
  'invalid-argument',
  'not-found',
  'permission-denied',
  'unauthenticated',
  'unimplemented',
]

/** The wire value for "no event time". */
const NO_TIMESTAMP = -(2n ** 63n)
const TRIES_MAX = 6

type EndCall = 'commitTransaction' | 'abortTransaction'

export interface Begun extends Omit<CreateTxnResponse, 'txnId' | 'activeSegments' | 'delegationToken'> {
  /** The name by which it was begun, which can be an alias or a set. */
  readonly requested: string
  readonly calls: TransactionCalls
  readonly segments: readonly Segment[]
}

/** Rejects `stream-not-found`, `stream-sealed` and `txn-limit`. */
export async function beginTransaction(
  parts: TransactionCallsParts,
  leaseMs: number,
  { signal }: Wait,
  terms?: Pick<CreateTxnRequest, 'idempotency' | 'moreKeys' | 'decidedBy'>,
): Promise<Begun> {
  const { controller, metadata } = parts
  const request = {
    streamInfo: metadata.info,
    lease: BigInt(leaseMs),
    scaleGracePeriod: 0n,
    ...terms,
  }
  const { txnId, activeSegments, ...rest } = await metadata
    .unlessSealed(() => controller.createTransaction(request, { signal }), { signal })
    .catch((error: unknown) => {
      const isLimit = error instanceof ControllerError && error.code === 'failed-precondition'
      throw isLimit ? txnLimit(metadata.stream, error) : error
    })
  const uuid = uuidOfLongs(txnId.highBits, txnId.lowBits)
  const segments = activeSegments.map((range) => metadata.segment(range))
  // The transaction stays with its stream, wherever an alias points later.
  const own = segments.length === 0 ? metadata : metadata.ofSegment(segments[0]!.name)
  return {
    ...rest,
    requested: metadata.stream,
    calls: new TransactionCalls({ ...parts, metadata: own }, uuid, segments[0]?.expireAfterMs),
    segments,
  }
}

/** Throws `invalid-argument` if the id is not a UUID. */
export function transactionCalls(parts: TransactionCallsParts, id: string): TransactionCalls {
  try {
    return new TransactionCalls(parts, parseUuid(id))
  } catch (error) {
    if (!(error instanceof ProtocolError)) throw error
    throw invalidArgument(`Invalid transaction id '${id}': expected a UUID`, error)
  }
}

export class TransactionCalls {
  /** The id as sixteen latin1 characters, one for each byte. */
  readonly uuid: string
  readonly name: TransactionName
  readonly #parts: TransactionCallsParts
  readonly #request: { readonly streamInfo: StreamInfo; readonly txnId: TxnId }
  /** An attempt succeeded, or is unanswered and still might. After that, no rejection proves the transaction open. */
  #mayBeCommitted = false
  readonly #expireAfterMs: number

  constructor(parts: TransactionCallsParts, uuid: string, expireAfterMs: number = Infinity) {
    this.#expireAfterMs = expireAfterMs
    const { high, low } = longsOfUuid(uuid)
    this.uuid = uuid
    this.name = { stream: parts.metadata.stream, transaction: showUuid(uuid) }
    this.#parts = parts
    this.#request = { streamInfo: parts.metadata.info, txnId: { highBits: high, lowBits: low } }
  }

  async status({ signal }: Wait = {}): Promise<TransactionStatus> {
    const request = { ...this.#request, writerId: '', timestamp: NO_TIMESTAMP }
    try {
      const { state } = await this.#parts.controller.checkTransactionState(request, { signal })
      return STATUSES[state]
    } catch (error) {
      if (error instanceof ControllerError && error.code === 'not-found') return 'unknown'
      throw error
    }
  }

  /**
   * The stream's segments in the transaction's epoch. Each is the parent of one transaction segment (pravega.md 45).
   */
  async segments(wait: Wait): Promise<readonly Segment[]> {
    return this.#parts.metadata.ofEpoch(epochOfTransaction(this.uuid), wait)
  }

  async ping(leaseMs: number): Promise<PingTxnStatus['status']> {
    const { controllerOnce, closing } = this.#parts
    const request = { ...this.#request, lease: BigInt(leaseMs) }
    const { status } = await controllerOnce.pingTransaction(request, { signal: closing })
    return status
  }

  /**
   * Resolves when the events can be read. Rejects `txn-aborted` or `unknown-outcome`; with any other error, such as a full disk, the
   * transaction is still open.
   */
  async commit({ signal }: Wait): Promise<void> {
    try {
      await this.#end('commitTransaction', { signal })
      this.#mayBeCommitted = true
      await this.#untilCommitted({ signal })
    } catch (error) {
      if (error instanceof MillraceError && error.code === 'txn-aborted') throw error
      this.#mayBeCommitted ||= error instanceof RepeatError
      const isOpen =
        !this.#mayBeCommitted && (isRefusal(error) || (await this.#isOpenAfter(error, { signal })))
      this.#mayBeCommitted ||= !isOpen
      signal?.throwIfAborted()
      throw isOpen ? error : txnOutcomeUnknown(this.name, error)
    }
  }

  /** A full disk can fail the commit before or after it is recorded. The status shows which. */
  async #isOpenAfter(error: unknown, wait: Wait): Promise<boolean> {
    if (!(error instanceof ControllerError) || error.code !== 'resource-exhausted') return false
    return this.status(wait).then(
      (status) => status === 'open',
      () => false,
    )
  }

  /** Resolves when the transaction can no longer be committed. Rejects `txn-committed` and `txn-not-found`. */
  async abort(wait: Wait): Promise<void> {
    await this.#end('abortTransaction', wait)
  }

  /** Resolves when the controller has recorded the outcome. It rejects any transaction that has already ended. */
  async #end(call: EndCall, { signal }: Wait): Promise<void> {
    const { host, controller, closing } = this.#parts
    const request = { ...this.#request, writerId: '', timestamp: NO_TIMESTAMP }
    const backoff = new Backoff(host)
    for (let tries = 1; ; tries++) {
      const { status } = await controller[call](request, { signal })
      if (status === TxnStatus.SUCCESS) return
      if (status === TxnStatus.STREAM_NOT_FOUND) throw streamNotFound(this.name.stream)
      const present = await this.status({ signal }).catch((error: unknown) => {
        // The controller may have refused because it is committed already.
        this.#mayBeCommitted = true
        throw error
      })
      if (present !== 'open') return this.#checkEnd(call, present)
      // A refusal may be temporary, for example while two controllers change the stream.
      if (tries === TRIES_MAX) throw new ControllerError('internal', `The controller keeps rejecting ${call}`)
      await backoff.wait(signal, closing)
    }
  }

  /** The controller responds once the commit is recorded, but the events become readable later (pravega.md 48). */
  async #untilCommitted({ signal }: Wait): Promise<void> {
    const { host, closing } = this.#parts
    const backoff = new Backoff(host, UNTIL_DONE)
    for (;;) {
      const askedMs = host.clock.monotonicMs()
      let status = await this.status({ signal })
      // The stream may have expired while the network held the answer.
      if (host.clock.monotonicMs() - askedMs > this.#expireAfterMs / 4) status = await this.status({ signal })
      if (status === 'committed') return
      if (status !== 'open') this.#checkEnd('commitTransaction', status)
      await backoff.wait(signal, closing)
    }
  }

  /** Throws if the transaction had the opposite outcome, or is unknown to the controller. */
  #checkEnd(call: EndCall, status: TransactionStatus): void {
    if (status === 'unknown') throw txnNotFound(this.name)
    const isCommitted = status === 'committing' || status === 'committed'
    if (isCommitted === (call === 'commitTransaction')) return
    throw isCommitted ? txnCommitted(this.name) : txnAborted(this.name)
  }
}

function isRefusal(error: unknown): boolean {
  if (error instanceof ControllerError) return REFUSALS.includes(error.code)
  return error instanceof MillraceError && error.code === 'stream-not-found'
}
