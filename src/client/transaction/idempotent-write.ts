/**
 * Writes with `idempotencyKey`: a transaction that the controller commits only if none with one of its keys was committed.
 * The writes of one tick share their first attempt, unless the server stores them without a transaction (keyed-append.ts).
 * A write that this leaves unsettled continues alone, and so gets its own error.
 */
import { Backoff, UNTIL_DONE } from '../../base/concurrency/waiting.ts'
import { STREAM_TOKEN_TRANSACTIONS } from '../../protocol/access/stream-token-rights.ts'
import type { KeyState } from '../../protocol/controller/messages.ts'
import { IDEMPOTENCY_KEY_BYTES_MAX, TRANSACTION_KEYS_MAX } from '../../protocol/limits.ts'
import { murmur3OfText } from '../../protocol/murmur3.ts'
import {
  asMillraceError,
  type ErrorCode,
  invalidArgument,
  isMillraceError,
  MillraceError,
  type Sending,
} from '../errors.ts'
import type { EventForm } from '../read/events.ts'
import type { EncodedEvent } from '../write/event-pusher.ts'
import { SINGLE_ORDER } from '../write/routing.ts'
import type { Wait } from '../wire/segment-calls.ts'
import { type Begun, beginTransaction } from './calls.ts'
import { appendWithKeys, type KeyedWrite, mayHaveExpired } from './keyed-append.ts'
import { TransactionHandle, type TransactionParts } from './transaction.ts'
import { keyIn } from '../events/event-metadata.ts'
import { routingKeyHash } from '../../protocol/hash.ts'

/** The transaction lost to another with the same key, or its lease or outcome was lost. The key tells what happened. */
const ASK_AGAIN: readonly ErrorCode[] = ['txn-aborted', 'txn-not-found', 'unknown-outcome']
/** Each write would fail alone in the same way. */
const OF_ALL: readonly ErrorCode[] = ['stream-not-found', 'unavailable', 'unauthorized', 'closed']
const TRIES_MAX = 6
/** The longest that every caller may have. */
const LEASE_MS = STREAM_TOKEN_TRANSACTIONS.leaseMs
/** A larger write gains nothing from sharing, and would delay the others. */
const SHARED_BYTES_MAX = 1024 * 1024

/** A write that is `unused` or `committing` needs another attempt. For `expired`, see `mayHaveExpired`. */
type Outcome = KeyState | 'expired'

/** Resolves when the events are readable, whichever call stored them. Rejects `conflict`, `unknown-outcome` and `unsupported`. */
export async function writeOnce<T>(
  parts: TransactionParts<T>,
  events: readonly EncodedEvent[],
  key: string,
  sending: Sending,
): Promise<void> {
  const { signal } = sending
  const { host, closing, joined } = parts.context
  const { stream } = parts.calls.metadata
  checkKey(key)
  const write = { events, idempotency: { key, digest: digestOf(events) }, sending }
  const send = (writes: readonly KeyedWrite[], wait: Wait): Promise<Outcome[]> =>
    firstAttempt(parts, writes, wait)
  // A handle without keys routes its events in another way.
  const name = `${parts.form.keyOf === null ? 'write without keys' : 'write'} ${stream}`
  let outcome = await joined.join(name, { send, shareOf }).call(write, signal)
  for (let tries = 1, backoff: Backoff | undefined; outcome === 'unused' || outcome === 'committing';) {
    await backoff?.wait(signal, closing)
    backoff ??= new Backoff(host, UNTIL_DONE)
    signal?.throwIfAborted()
    try {
      outcome = (await attempt(parts, [write], { signal }))[0]!
    } catch (error) {
      if (!asksAgain(error) || ++tries === TRIES_MAX) throw error
    }
  }
  if (outcome === 'committed') return
  if (outcome === 'expired') {
    const problem = `The events may or may not have been stored in ${stream}: the connection was lost for longer than the stream keeps the idempotency key '${key}'. Look for them in the stream before you write them again`
    throw new MillraceError('unknown-outcome', problem, { stream })
  }
  const problem = `Nothing was written: the idempotency key '${key}' was already used for other events of ${stream}, or with another delayMs or notBefore. If this call repeats that write, it is stored already. Use a new key for new events`
  throw new MillraceError('conflict', problem, { stream })
}

function shareOf({ events }: KeyedWrite): number {
  const bytes = events.reduce((sum, event) => sum + event.bytes.length, 0)
  return Math.max(1 / TRANSACTION_KEYS_MAX, bytes / SHARED_BYTES_MAX)
}

async function firstAttempt<T>(
  parts: TransactionParts<T>,
  writes: readonly KeyedWrite[],
  wait: Wait,
): Promise<Outcome[]> {
  const byKey = new Map<string, KeyedWrite>()
  for (const write of writes) byKey.getOrInsert(write.idempotency.key, write)
  const distinct = [...byKey.values()]
  const keylessHash = parts.form.keyOf === null ? keylessHashOf(distinct[0]!) : SINGLE_ORDER
  const target = { stream: parts.calls.metadata.stream, keylessHash }
  const appended = await appendWithKeys(parts.context, target, distinct, wait)
  const settled = new Map<KeyedWrite, Outcome>(appended.map((write) => [write, 'committed']))
  const rest = distinct.filter((write) => !settled.has(write))
  try {
    const outcomes = rest.length === 0 ? [] : await attempt(parts, rest, wait)
    for (const [nth, outcome] of outcomes.entries()) settled.set(rest[nth]!, outcome)
  } catch (error) {
    const failure = asMillraceError(error, parts.form.stream)
    const isOfAll = appended.length === 0 && isMillraceError(failure) && OF_ALL.includes(failure.code)
    if (isOfAll || (writes.length === 1 && !asksAgain(error))) throw error
  }
  return writes.map((write) => settled.get(write) ?? 'unused')
}

function noteTarget<T>({ context, calls }: TransactionParts<T>, begun: Begun): void {
  const { stream } = calls.metadata
  // An alias or a set can lead to another stream at any time.
  if (begun.takesKeyedAppends !== true || begun.calls.name.stream !== stream)
    return context.keyedTargets.delete(stream)
  const segments = begun.segments.toSorted((one, other) => one.high - other.high)
  context.keyedTargets.set(stream, segments, segments.length)
}

function keylessHashOf({ idempotency }: KeyedWrite): number {
  return routingKeyHash(idempotency.key)
}

/** Resolves with the outcomes of the first writes. A server of an earlier format takes only one. */
async function attempt<T>(
  parts: TransactionParts<T>,
  writes: readonly KeyedWrite[],
  wait: Wait,
): Promise<Outcome[]> {
  const [idempotency, ...moreKeys] = writes.map((write) => write.idempotency)
  const {
    keyState,
    keyStates = [],
    ...begun
  } = await beginTransaction(parts.calls, LEASE_MS, wait, { idempotency, moreKeys })
  if (!keyState) {
    await using _transaction = transactionOf(parts, begun, writes[0]!)
    const { stream } = parts.calls.metadata
    const problem = `Nothing was written to ${stream}: the server does not support idempotencyKey. It needs a current version of Millrace`
    throw new MillraceError('unsupported', problem, { stream })
  }
  const states = keyStates.length > 0 ? [...keyStates] : [keyState]
  for (const [nth, state] of states.entries())
    writes[nth]!.sending.mayBeStored ||= state === 'committed' || state === 'committing'
  if (keyState !== 'unused') return states
  noteTarget(parts, begun)
  const taken = writes.filter((_, nth) => states[nth] === 'unused')
  await using transaction = transactionOf(parts, begun, taken[0]!)
  const nowMs = parts.context.host.clock.monotonicMs()
  const expired = taken.filter((write) => mayHaveExpired(write, begun.keysKeptMs ?? 0, nowMs))
  // The transaction has all their keys, so it cannot commit without one of its writes.
  if (expired.length > 0)
    return states.map((state, nth) => (expired.includes(writes[nth]!) ? 'expired' : state))
  await transaction.writeAll(
    taken.flatMap(({ events }) => events),
    wait,
  )
  // A write that rejects with its signal's reason is never stored.
  if (taken.some(({ sending }) => sending.signal?.aborted)) return states
  for (const { sending } of taken) sending.mayBeStored = true
  await transaction.commit(wait)
  return states.map((state) => (state === 'unused' ? 'committed' : state))
}

function transactionOf<T>(
  parts: TransactionParts<T>,
  begun: Begun,
  first: KeyedWrite,
): TransactionHandle<EncodedEvent> {
  const form: EventForm<EncodedEvent> = {
    stream: parts.calls.metadata.stream,
    values: { check: (event) => event, encode: ({ bytes }) => bytes, decode: unused },
    keyOf: parts.form.keyOf === null ? null : undefined,
    metadataOf: ({ metadata }) => metadata,
  }
  const keylessHash = keylessHashOf(first)
  return new TransactionHandle({ ...parts, form }, { ...begun, leaseMs: LEASE_MS, isNew: true, keylessHash })
}

function asksAgain(error: unknown): boolean {
  return isMillraceError(error) && ASK_AGAIN.includes(error.code)
}

function checkKey(key: unknown): void {
  const bytes = Buffer.from(typeof key === 'string' ? key : '')
  // UTF-8 turns every half of a surrogate pair into the same character, which would make different keys equal.
  if (bytes.toString() !== key) throw invalidArgument('idempotencyKey must be a string of valid Unicode')
  const { length } = bytes
  if (length < 1 || length > IDEMPOTENCY_KEY_BYTES_MAX)
    throw invalidArgument(`idempotencyKey must have 1 to ${IDEMPOTENCY_KEY_BYTES_MAX} bytes, not ${length}`)
}

/**
 * Hashes the delays, routing keys and bytes of the events, in order. It only has to catch a key that is reused by mistake.
 * Headers and times do not count, because those of a retry differ.
 * Servers store it, so a change would turn repeats by a newer client into conflicts (docs/formats/metadata.md).
 */
function digestOf(events: readonly EncodedEvent[]): string {
  const digest = Buffer.alloc(16)
  for (const { metadata, bytes, delay = '' } of events) {
    // A tombstone must differ from an empty value.
    const key = typeof metadata === 'object' && metadata.isTombstone ? [metadata.key] : keyIn(metadata)
    const text = `${digest.toString('hex')}${delay}${JSON.stringify(key ?? null)}${bytes.toString('latin1')}`
    const { firstHigh, firstLow, secondHigh, secondLow } = murmur3OfText(text, 0)
    for (const [index, part] of [firstHigh, firstLow, secondHigh, secondLow].entries())
      digest.writeInt32BE(part, 4 * index)
  }
  return digest.toString('hex')
}

function unused(): never {
  throw new Error('A transaction decodes no events')
}
