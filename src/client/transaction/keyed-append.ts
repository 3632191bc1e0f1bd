/**
 * Writes with `idempotencyKey` as one request for each segment. The transaction of an earlier write has told whether the server
 * takes those for this stream, and has listed its segments. Whatever does not succeed here continues as a transaction.
 */
import type { Idempotency } from '../../protocol/controller/messages.ts'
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
  for (const { sending } of writes) sending.mayBeStored = true
  const request = { segment: segment.name, delegationToken: '', entries, eventCount: events.length, data }
  const reply = await connection.request({ kind: 'keyed-append', ...request })
  if (reply.kind === 'keyed-appended' && reply.success) {
    meter.count(events.length, data.length)
    return writes
  }
  for (const { sending } of writes) sending.mayBeStored = false
  return []
}
