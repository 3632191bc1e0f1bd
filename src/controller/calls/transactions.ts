/** Controller calls that open, ping, commit, abort and list transactions. */
import type { Clock } from '../../base/host.ts'
import { accountOf } from '../../protocol/access/identity.ts'
import { STREAM_TOKEN_TRANSACTIONS, streamTokenRefusal } from '../../protocol/access/stream-token-rights.ts'
import {
  PingTxnStatus,
  type SegmentRange,
  TxnResponse,
  TxnState,
  TxnStatus,
  type TxnId,
} from '../../protocol/controller/messages.ts'
import {
  type CallContext,
  ControllerError,
  type ControllerService,
} from '../../protocol/controller/service.ts'
import type { OutputIdentity } from '../../protocol/steps.ts'
import { longsOfUuid, uuidOfLongs } from '../../protocol/uuid.ts'
import type { Expirer } from '../expiry/expirer.ts'
import type { Scopes } from '../scopes.ts'
import { checkedDecidedBy, checkedKeys } from '../requests.ts'
import { firstNumber } from '../stream/history.ts'
import type { StreamRecord } from '../stream/lifecycle.ts'
import { rangesOf } from './segments.ts'
import { checkedWriter } from './watermarks.ts'
import type { PingAnswer, TransactionState } from '../transaction/lifecycle.ts'
import type { TransactionName } from '../transaction/record.ts'
import { storedKeyOf } from '../transaction/stream-tokens.ts'
import { type DecisionOutcome, findUnused, type Transactions } from '../transaction/transactions.ts'

type TransactionCalls = Pick<
  ControllerService,
  | 'createTransaction'
  | 'commitTransaction'
  | 'abortTransaction'
  | 'pingTransaction'
  | 'checkTransactionState'
  | 'listCompletedTransactions'
  | 'listUnfinishedTransactions'
>

/** The timestamp of a commit that notes no time. */
const NO_TIME = -(2n ** 63n)

export function transactionCalls(
  scopes: Scopes,
  transactions: Transactions,
  expirer: Pick<Expirer, 'keepIfCommitted'>,
  clock: Clock,
): TransactionCalls {
  // One fsync can complete a thousand creations, and the list of a wide stream takes megabytes.
  const shared = new WeakMap<object, readonly SegmentRange[]>()

  return {
    async createTransaction({ streamInfo, lease, idempotency: asked, moreKeys = [], decidedBy }, call) {
      const issuer = issuerOf(call)
      if (issuer !== undefined && (!asked || lease > STREAM_TOKEN_TRANSACTIONS.leaseMs))
        throw new ControllerError(
          'permission-denied',
          `Permission denied: the transaction of a stream token needs an idempotency key, and a lease of at most ${STREAM_TOKEN_TRANSACTIONS.leaseMs} ms`,
        )
      if (asked && decidedBy)
        throw new ControllerError(
          'invalid-argument',
          'The transaction of a step cannot have an idempotency key',
        )
      // The limits of stream tokens count transactions, so each of their writes has its own.
      const takesMore = moreKeys.length > 0 && issuer === undefined && transactions.takesMoreKeys
      const keys = checkedKeys(asked ? [asked, ...(takesMore ? moreKeys : [])] : []).map(
        ({ key, digest }) => ({
          key: storedKeyOf(key, issuer),
          digest,
        }),
      )
      const { scope, stream } = streamInfo
      const open = await scopes.open(scope)
      if (open === undefined) throw new ControllerError('not-found', `There is no stream ${scope}/${stream}`)
      const inFormer = asked ? await transactions.findFormerKeys(open, call?.formerMembers ?? [], keys) : []
      const keyStates = await findUnused(inFormer, keys, (unused) =>
        expirer.keepIfCommitted(streamInfo, () => transactions.findKeys(open, stream, unused)),
      )
      const [idempotency, ...more] = keys.filter((_, nth) => keyStates[nth] === 'unused')
      const ofKeys = asked && {
        keyState: idempotency ? 'unused' : keyStates[0],
        ...(takesMore && { keyStates }),
      }
      if (asked && !idempotency)
        return { txnId: { highBits: 0n, lowBits: 0n }, activeSegments: [], delegationToken: '', ...ofKeys }
      const { id, segments, record } = await transactions.create(open, stream, {
        issuer,
        leaseMs: Number(lease),
        ...(decidedBy && { decidedBy: checkedDecidedBy(decidedBy) }),
        ...(idempotency && { idempotency }),
        ...(more.length > 0 && { moreKeys: more }),
      })
      const { high: highBits, low: lowBits } = longsOfUuid(id)
      const activeSegments = shared.get(segments) ?? rangesOf(streamInfo, segments, record)
      shared.set(segments, activeSegments)
      return {
        txnId: { highBits, lowBits },
        activeSegments,
        delegationToken: '',
        ...ofKeys,
        ...(asked && !issuer && transactions.keyedAppends.termsOf(open, stream, record)),
        ...(decidedBy && { output: identityOf(record, clock.now()) }),
      }
    },

    async commitTransaction(request, call) {
      const { writerId, timestamp: time } = request
      const noted =
        writerId === '' || time === NO_TIME ? undefined : { writer: checkedWriter(writerId), time }
      const issuer = issuerOf(call)
      if (issuer !== undefined) {
        // The time would move the stream's watermarks.
        if (noted !== undefined) throw streamTokenRefusal()
        await transactions.admitStreamToken(issuer, nameOf(request))
      }
      return { status: statusOf(await transactions.commit(nameOf(request), noted)) }
    },

    async abortTransaction(request, call) {
      const issuer = issuerOf(call)
      if (issuer !== undefined) await transactions.admitStreamToken(issuer, nameOf(request))
      return { status: statusOf(await transactions.abort(nameOf(request))) }
    },

    async pingTransaction(request, call) {
      if (request.lease < 1n)
        throw new ControllerError('invalid-argument', `A lease is at least 1 ms, not ${request.lease}`)
      const issuer = issuerOf(call)
      if (issuer !== undefined) {
        // A prepared transaction would keep the owner from sealing the stream.
        if (request.prepare) throw streamTokenRefusal()
        const { leaseMs, lifetimeMs } = STREAM_TOKEN_TRANSACTIONS
        const ageMs = await transactions.admitStreamToken(issuer, nameOf(request))
        if (request.lease > leaseMs) return { status: PINGED['lease-too-large'] }
        if (ageMs + Number(request.lease) > lifetimeMs) return { status: PINGED['execution-exceeded'] }
      }
      if (request.prepare) await transactions.prepare(nameOf(request))
      return { status: PINGED[await transactions.ping(nameOf(request), Number(request.lease))] }
    },

    async checkTransactionState(request, call) {
      const name = nameOf(request)
      const issuer = issuerOf(call)
      if (issuer !== undefined) await transactions.admitStreamToken(issuer, name)
      const state = await expirer.keepIfCommitted(name, () => transactions.state(name))
      return { state: state === undefined ? TxnState.UNKNOWN : STATES[state] }
    },

    async listUnfinishedTransactions({ scope, stream }) {
      return {
        transactions: await transactions.oldestUnfinished(await scopes.open(scope), { scope, stream }),
      }
    },

    async listCompletedTransactions({ streamInfo }) {
      const open = await scopes.open(streamInfo.scope)
      const finished = await transactions.outcomes.newestFinished(open, streamInfo)
      return {
        response: finished.map(({ id, state }) => {
          const { high: highBits, low: lowBits } = longsOfUuid(id)
          return { txnId: { highBits, lowBits }, status: ENDED[state] }
        }),
      }
    },
  }
}

/** The account that has issued the caller's stream token. Undefined for any other caller. */
function issuerOf(call: CallContext | undefined): string | undefined {
  return call?.identity?.isStreamToken === true ? accountOf(call.identity) : undefined
}

/** Clients store the id, so its text must not change. */
export function identityOf(record: StreamRecord, nowMs: number): OutputIdentity {
  const { createdAtMs, term = 0, forks, promotedAtMs = 0 } = record
  const id = [createdAtMs, firstNumber(record), term, forks?.at(-1)?.id].join()
  const terms = term + (record.continues?.terms ?? 0)
  return { id, isPromoted: term > 0, sinceMs: term > 0 ? promotedAtMs : createdAtMs, nowMs, terms }
}

function nameOf(request: { streamInfo: { scope: string; stream: string }; txnId: TxnId }): TransactionName {
  const { streamInfo, txnId } = request
  return {
    scope: streamInfo.scope,
    stream: streamInfo.stream,
    id: uuidOfLongs(txnId.highBits, txnId.lowBits),
  }
}

/** Unknown transactions and streams are also a `FAILURE`, because Pravega never reports them as not found. */
function statusOf(outcome: DecisionOutcome): TxnStatus['status'] {
  return outcome === 'done' ? TxnStatus.SUCCESS : TxnStatus.FAILURE
}

const PINGED: Readonly<Record<PingAnswer | 'unknown', PingTxnStatus['status']>> = {
  ok: PingTxnStatus.OK,
  'lease-too-large': PingTxnStatus.LEASE_TOO_LARGE,
  'execution-exceeded': PingTxnStatus.MAX_EXECUTION_TIME_EXCEEDED,
  committed: PingTxnStatus.COMMITTED,
  aborted: PingTxnStatus.ABORTED,
  unknown: PingTxnStatus.UNKNOWN,
}

const STATES: Readonly<Record<TransactionState, TxnState['state']>> = {
  open: TxnState.OPEN,
  committing: TxnState.COMMITTING,
  committed: TxnState.COMMITTED,
  aborting: TxnState.ABORTING,
  aborted: TxnState.ABORTED,
}

const ENDED = { committed: TxnResponse.COMMITTED, aborted: TxnResponse.ABORTED } as const
