/** Records of unfinished transactions. They have their own table, which the controller loads at startup. */
import type { Idempotency } from '../../protocol/controller/messages.ts'
import type { Era } from '../../protocol/era.ts'
import { uuidHex, uuidOfHex } from '../../protocol/uuid.ts'
import { plainCodec, type RecordCodec } from '../records/codec.ts'
import type { RecordKey } from '../records/records.ts'
import type { UnfinishedState } from './lifecycle.ts'
import type { DecidedBy } from '../../protocol/steps.ts'

export interface TransactionRecord {
  readonly state: UnfinishedState
  readonly createdAtMs: number
  /** The era in which it began. */
  readonly era: Era
  /** The longest lease that was requested. A restart grants it again. */
  readonly leaseMs: number
  readonly idempotency?: Idempotency | undefined
  /** Its further idempotency keys. A commit takes all or none. */
  readonly moreKeys?: readonly Idempotency[] | undefined
  readonly decidedBy?: DecidedBy | undefined
  /** Its client may have promised the commit to others, and can no longer write the events again. */
  readonly isPrepared?: true
  /** Position among the commits of the stream; undefined unless committing. */
  readonly order?: number | undefined
  /** The time to note for watermarks once the events are readable, if the commit came with one. */
  readonly noted?: CommitTime | undefined
}

export function keysIn(
  record: Pick<TransactionRecord, 'idempotency' | 'moreKeys'> | undefined,
): readonly Idempotency[] {
  return record?.idempotency === undefined ? [] : [record.idempotency, ...(record.moreKeys ?? [])]
}

export interface CommitTime {
  readonly writer: string
  readonly time: bigint
}

export const TRANSACTION_CODEC: RecordCodec<TransactionRecord> = plainCodec('transaction')

export const TRANSACTIONS_TABLE = '_system/_tables/transactions'

/** `id` as sixteen characters. */
export interface TransactionName {
  readonly scope: string
  readonly stream: string
  readonly id: string
}

export function transactionKey({ scope, stream, id }: TransactionName): RecordKey {
  return { table: TRANSACTIONS_TABLE, key: `${scope}/${stream}/${uuidHex(id)}` }
}

export function parseTransactionKey(key: string): TransactionName {
  const [scope = '', stream = '', hex = ''] = key.split('/')
  return { scope, stream, id: uuidOfHex(hex) }
}
