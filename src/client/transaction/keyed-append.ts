/**
 * Writes with `idempotencyKey` as one request for each segment. The transaction of an earlier write has told whether the server
 * takes those for this stream, and has listed its segments. Whatever does not succeed here continues as a transaction.
 */
import type { Idempotency } from '../../protocol/controller/messages.ts'
import { BRIEF_KEY_MS, BRIEF_KEY_PREFIX } from '../brief-keys.ts'
import type { Sending } from '../errors.ts'
import type { Segment } from '../metadata/metadata.ts'
import type { StoreContext } from '../store-context.ts'
import { routeOf } from '../wire/routes.ts'
import type { Wait } from '../wire/segment-calls.ts'
import { connectTo } from '../wire/segment-connection.ts'
import type { EncodedEvent } from '../write/event-pusher.ts'
import { withHeaders } from '../write/event-queue.ts'
import { payloadsOf } from '../write/one-append.ts'

/** A transaction streams larger writes, and checks the size of each event. */
const BYTES_MAX = 2 * 1024 * 1024

export interface KeyedWrite {
  readonly events: readonly EncodedEvent[]
  readonly idempotency: Idempotency
  readonly sending: Sending
  /** When its append was sent, unless a reply has come. */
  unansweredSinceMs?: number | undefined
}

export interface KeyedTarget {
  readonly stream: string
  /** The hash that routes the events without a key. */
  readonly keylessHash: number
}

/** Resolves with the writes whose events are durable. Of the others, only their keys tell whether they are stored. */
export async function appendWithKeys(
  context: StoreContext,
  { stream, keylessHash }: KeyedTarget,
  writes: readonly KeyedWrite[],
  wait: Wait,
): Promise<KeyedWrite[]> {
  const segments = context.keyedTargets.get(stream)
  if (segments === undefined) return []
  const onlySegmentOf = ({ events }: KeyedWrite): Segment | undefined => {
    const all = events.map(({ keyHash }) => routeOf(segments, keyHash ?? keylessHash))
    return all.every((one) => one === all[0]) ? all[0] : undefined
  }
  const appends = Array.from(Map.groupBy(writes, onlySegmentOf), async ([segment, some]) =>
    // The transaction meets a lasting error again, and reports it.
    segment === undefined ? [] : append(context, { stream, segment }, some, wait).catch(() => []),
  )
  return (await Promise.all(appends)).flat()
}

async function append(
  { host, locations, appendPool: pool, writes: meter }: StoreContext,
  { stream, segment }: { stream: string; segment: Segment },
  all: readonly KeyedWrite[],
  { signal }: Wait,
): Promise<KeyedWrite[]> {
  // The server gives a tenant its own connections, and declines its appends.
  if (pool.connectionKeyOf(segment.name) !== '') return []
  const connection = await connectTo({ host, locations, pool }, segment.name, signal)
  // A write that rejects with its signal's reason is never stored.
  const writes = all.filter(({ sending }) => sending.signal?.aborted !== true)
  const events = writes.flatMap((write) => write.events)
  const hasEnvelopes = segment.kind !== undefined
  const data = withHeaders(payloadsOf(events, { stream, hasEnvelopes, nowMs: host.clock.now() }))
  if (writes.length === 0 || data.length > BYTES_MAX) return []
  const entries = writes.map(({ idempotency: { key, digest } }) => ({
    key: Buffer.from(key),
    value: Buffer.from(digest, 'hex'),
    version: -1,
  }))
  noteUnanswered(writes, host.clock.monotonicMs())
  const request = { segment: segment.name, delegationToken: '', entries, eventCount: events.length, data }
  const reply = await connection.request({ kind: 'keyed-append', ...request })
  if (reply.kind === 'keyed-appended' && reply.success) {
    meter.count(events.length, data.length)
    return writes
  }
  noteUnanswered(writes, undefined)
  return []
}

function noteUnanswered(writes: readonly KeyedWrite[], sinceMs: number | undefined): void {
  for (const write of writes) {
    write.unansweredSinceMs = sinceMs
    write.sending.mayBeStored = sinceMs !== undefined
  }
}

/** Whether an append may have stored the write so long ago that its key no longer tells. */
export function mayHaveExpired(write: KeyedWrite, keysKeptMs: number, nowMs: number): boolean {
  const keptMs = write.idempotency.key.startsWith(BRIEF_KEY_PREFIX) ? BRIEF_KEY_MS : keysKeptMs
  return write.unansweredSinceMs !== undefined && nowMs - write.unansweredSinceMs >= keptMs
}
