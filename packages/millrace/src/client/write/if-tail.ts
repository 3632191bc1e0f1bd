/** Writes with `ifTail`: one conditional append to the segment of the events' key. */
import { Backoff, orAborted } from '../../base/concurrency/waiting.ts'
import type { Era } from '../../protocol/era.ts'
import { EVENT_BYTES_MAX, EVENT_HEADER_BYTES } from '../../protocol/limits.ts'
import { looksLikePosition } from '../../protocol/position.ts'
import { afterLostResponse, eventsOutcomeUnknown, invalidArgument, MillraceError } from '../errors.ts'
import type { Cut, StreamMetadata } from '../metadata/metadata.ts'
import { targetOf } from '../metadata/resolve.ts'
import { checkReached, cutOfAnother, parseCuts, type StreamCut } from '../read/cuts.ts'
import type { StoreContext } from '../store-context.ts'
import { routeOf } from '../wire/routes.ts'
import { isSegmentError, unlessMissing, type Wait } from '../wire/segment-calls.ts'
import { ConditionalWriter, newAuthor } from './conditional-writer.ts'
import type { EncodedEvent } from './event-pusher.ts'
import { withHeaders } from './event-queue.ts'
import { viewOf } from '../../protocol/segment/envelope.ts'
import { beginEnvelope, envelopeBytesMax, isSameKey, keyIn, refusalOf } from './event-metadata.ts'
import type { KindGuard } from './kind-guard.ts'
import { Routing, SINGLE_ORDER } from './routing.ts'

interface Parts {
  readonly context: StoreContext
  readonly metadata: StreamMetadata
  readonly guard: KindGuard
  /** Whether events without a key have no fixed segment. */
  readonly spreads: boolean
}

/** Rejects `conflict` unless the segment is still open and ends at the cut, or `position-lost`. */
export async function writeIfTail(
  parts: Parts,
  events: readonly EncodedEvent[],
  { ifTail, signal }: Wait & { readonly ifTail: StreamCut },
): Promise<void> {
  const { context, metadata } = parts
  const { stream } = metadata
  if (typeof ifTail !== 'string' || !looksLikePosition(ifTail))
    throw invalidArgument("ifTail must be an exact position, such as the result of stream.cut('tail')")
  const cuts = parseCuts(ifTail)
  const isOwn = cuts.of(stream) !== undefined
  const target = isOwn ? metadata : await targetOf(metadata, { signal })
  if (target === metadata && !isOwn) throw cutOfAnother(stream)
  // The alias may have moved to another stream since the cut.
  const cut: Cut = cuts.of(target.stream) ?? new Map<bigint, number>()
  if (events.length === 0) return
  const key = keyIn(events[0]!.metadata)
  if (events.some((event) => !isSameKey(keyIn(event.metadata), key)))
    throw invalidArgument(`All events of a write to ${stream} with ifTail must have the same key`)
  if (key === undefined && parts.spreads && cut.size > 1)
    throw invalidArgument(`A write with ifTail needs a key, because ${stream} has several segments`)
  const open = await target.writable({ signal })
  const routing = new Routing(open)
  const conflict = parts.guard.refusalOf(routing.kind, target === metadata)
  if (conflict !== undefined) throw conflict
  const nowMs = context.host.clock.now()
  const payloads = events.map((event) => {
    const refusal = refusalOf(stream, routing.hasEnvelopes, event.metadata)
    if (refusal !== undefined) throw refusal
    return routing.hasEnvelopes ? envelopeOf(event, nowMs) : event.bytes
  })
  const data = oneAppendOf(payloads, stream)
  const hash = key === undefined ? SINGLE_ORDER : context.keyHashes.of(key.toString())
  const { id, name, kind, expireAfterMs } = routeOf(open, routing.hashOf(hash, events[0]!.metadata))!
  // The cut lacks a segment that was created after it, and has no offset for one that a reader had not reached.
  const expectedOffset = cut.get(id) ?? -1
  const attempt = (): ReturnType<typeof append> =>
    orAborted(append(parts, name, { data, expectedOffset, tag: cut.tags?.get(id), expireAfterMs }), signal)
  let outcome = expectedOffset < 0 ? 'sealed' : await attempt()
  // Behind an open Kafka transaction, a partition refuses although its tail has not moved. After a `conflict`, the
  // application would find the same tail and try again at once.
  for (const backoff = new Backoff(context.host); kind === 'topic' && outcome === 'grown'; ) {
    const state = await unlessMissing(context.segments.segmentState(name, { signal }))
    if (state?.writeOffset !== expectedOffset) break
    await backoff.wait(signal, context.closing)
    outcome = await attempt()
  }
  if (outcome === 'stored') return context.writes.count(events.length, data.length)
  if (outcome === 'sealed' && cut.tags?.size)
    await checkReached(target, context.segments, { cut, wait: { signal } })
  const what = outcome === 'grown' ? 'no longer ends at the ifTail cut' : 'was sealed after the ifTail cut'
  const problem = `Nothing was written to ${stream}: the key's segment ${what}. Read up to the current tail, and decide again`
  throw new MillraceError('conflict', problem, { stream })
}

async function append(
  { context, metadata }: Parts,
  segment: string,
  conditional: {
    readonly data: Buffer
    readonly expectedOffset: number
    readonly tag: Era | undefined
    readonly expireAfterMs: number | undefined
  },
): Promise<'stored' | 'grown' | 'sealed'> {
  const { host, locations, appendPool: pool, idleAuthors } = context
  const author = idleAuthors.pop() ?? newAuthor(host)
  const writer = new ConditionalWriter({ host, locations, pool }, segment, author)
  try {
    return (await writer.append(conditional)) ? 'stored' : 'grown'
  } catch (error) {
    const isDeleted = isSegmentError(error, 'no-such-segment')
    // A `conflict` would make the application write the events again.
    if (writer.isInDoubt)
      throw isDeleted
        ? eventsOutcomeUnknown(metadata.stream, segment)
        : afterLostResponse(error, metadata.stream)
    if (isDeleted || isSegmentError(error, 'sealed')) return 'sealed'
    throw error
  } finally {
    // An attempt that is still in flight must not be mistaken for the next call's.
    if (!writer.isInDoubt) idleAuthors.push(author)
  }
}

function envelopeOf({ bytes, metadata }: EncodedEvent, nowMs: number): Buffer {
  const envelope = Buffer.allocUnsafe(envelopeBytesMax(metadata) + bytes.length)
  const at = beginEnvelope({ bytes: envelope, view: viewOf(envelope) }, 0, metadata, nowMs)
  return envelope.subarray(0, at + bytes.copy(envelope, at))
}

function oneAppendOf(payloads: readonly Buffer[], stream: string): Buffer {
  const length = payloads.reduce((sum, bytes) => sum + EVENT_HEADER_BYTES + bytes.length, 0)
  if (length > EVENT_HEADER_BYTES + EVENT_BYTES_MAX) {
    const problem = `Write with ifTail too large for ${stream}: ${length - EVENT_HEADER_BYTES} bytes, and the limit for all its events is ${EVENT_BYTES_MAX}`
    throw new MillraceError('event-too-large', problem, { stream, bytesMax: EVENT_BYTES_MAX })
  }
  return withHeaders(payloads)
}
