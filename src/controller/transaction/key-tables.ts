/**
 * The two layouts of stored idempotency keys (docs/formats/metadata.md). Format 11 has one table of texts for each stream. Later
 * ones have a table of hashes for each issuer and lifetime, so that keys expire in order, and a table's size is what its owner uses.
 */
import { hash } from 'node:crypto'
import type { TableEntry, TableUpdate } from '../../client/wire/segment-calls.ts'
import { BRIEF_KEY_PREFIX } from '../../client/brief-keys.ts'
import type { AgedKey } from '../../protocol/admin/mirror-progress.ts'
import { decodeRecord, encodeRecord, plainCodec } from '../records/codec.ts'
import type { StreamIncarnation } from './numbers.ts'
import { splitStoredKey } from './stream-tokens.ts'

export const TEXT_INDEX = '_system/_tables/idempotency-key-tables'
export const HASH_INDEX = '_system/_tables/idempotency-hash-tables'
/** In a table of texts, the entry with the number of the next key. */
export const COUNT: Buffer = Buffer.from('count')

const TEXTS = 'idempotency-keys'
const HASHES = /^idempotency-hashes\.(users|[0-9a-f]{32})\.(brief|full)$/
const TEXT_PREFIX = 'k/'
const TIME_BYTES = 6
const CODEC = plainCodec<unknown>('idempotency key')

/** A key in either form. */
export type KeyName = Pick<AgedKey, 'key' | 'hashedIn'>

export interface StoredKey extends KeyName {
  readonly digest: string
  readonly atMs: number
}

/** What the name of a table says. */
export interface KeyTable extends StreamIncarnation {
  readonly scope: string
  /** Undefined for a table of texts. */
  readonly hashedIn: string | undefined
  /** A hash of the account whose stream tokens have these keys. */
  readonly issuer: string | undefined
}

/** Below the scope's table, so that the memory is charged to the scope. */
export function prefixOf({ table, stream, firstNumber }: StreamIncarnation): string {
  return `${table}/s/${stream}/${firstNumber}/`
}

export function tableOf(stream: StreamIncarnation, { hashedIn }: Partial<KeyName> = {}): string {
  return prefixOf(stream) + (hashedIn ?? TEXTS)
}

export function parseTable(name: string): KeyTable {
  const parts = name.split('/')
  const [stream = '', first, last = ''] = parts.slice(-3)
  const [hashedIn, owner] = HASHES.exec(last) ?? []
  const issuer = owner === 'users' ? undefined : owner
  const table = parts.slice(0, -4).join('/')
  return { scope: parts[2]!, table, stream, firstNumber: Number(first), hashedIn, issuer }
}

export function indexOf(table: string): string {
  return table.endsWith(TEXTS) ? TEXT_INDEX : HASH_INDEX
}

export function hashed(name: KeyName): KeyName {
  if (name.hashedIn !== undefined) {
    if (!HASHES.test(name.hashedIn)) throw new Error(`Unknown table of idempotency keys: ${name.hashedIn}`)
    return name
  }
  const { namespace } = splitStoredKey(name.key)
  const owner = namespace === undefined ? 'users' : hashOf(namespace)
  return {
    key: hashOf(name.key),
    hashedIn: `idempotency-hashes.${owner}.${isBrief(name) ? 'brief' : 'full'}`,
  }
}

export function isBrief({ key, hashedIn }: KeyName): boolean {
  return hashedIn?.endsWith('.brief') ?? splitStoredKey(key).key.startsWith(BRIEF_KEY_PREFIX)
}

export function entryKey({ key, hashedIn }: KeyName): Buffer {
  return hashedIn === undefined ? Buffer.from(TEXT_PREFIX + key) : Buffer.from(key, 'hex')
}

export function decodeKey({ key, value }: TableEntry, hashedIn: string | undefined): StoredKey {
  if (hashedIn !== undefined) {
    const atMs = value.readUIntBE(0, TIME_BYTES)
    return { key: key.toString('hex'), hashedIn, atMs, digest: value.toString('hex', TIME_BYTES) }
  }
  const { digest, atMs } = decodeRecord(CODEC, { key: key.toString(), value }).record as StoredKey
  return { key: key.toString('utf8', TEXT_PREFIX.length), digest, atMs }
}

export function hashUpdates(keys: readonly StoredKey[]): TableUpdate[] {
  return keys.map((one) => {
    const value = Buffer.concat([Buffer.alloc(TIME_BYTES), Buffer.from(one.digest, 'hex')])
    value.writeUIntBE(Math.max(0, Math.ceil(one.atMs)), 0, TIME_BYTES)
    return { key: entryKey(one), value, condition: 'any' }
  })
}

/** Only the releases of format 11 use the numbers. `count` is rewritten with every key, and so is listed after all of them. */
export function textUpdates(keys: readonly StoredKey[], count: TableEntry | undefined): TableUpdate[] {
  const first = count === undefined ? 0 : (decodeRecord(CODEC, { ...count, key: 'count' }).record as number)
  const update = (key: Buffer, record: unknown): TableUpdate => ({
    key,
    value: encodeRecord(CODEC, { key: key.toString(), record, writeId: '' }),
    condition: 'any',
  })
  return [
    ...keys.map((one, nth) =>
      update(entryKey(one), { digest: one.digest, atMs: one.atMs, number: first + nth }),
    ),
    update(COUNT, first + keys.length),
  ]
}

/** A cryptographic hash, so that nobody can make up a key that suppresses another's write. */
function hashOf(text: string): string {
  return hash('sha256', text).slice(0, 32)
}
