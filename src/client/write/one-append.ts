/** Encodes the events of a write that one append stores. */
import { viewOf } from '../../protocol/segment/envelope.ts'
import { beginEnvelope, envelopeBytesMax, refusalOf } from '../events/event-metadata.ts'
import type { EncodedEvent } from './event-pusher.ts'

/** The events without their headers. Throws if this kind of stream cannot store one. */
export function payloadsOf(
  events: readonly EncodedEvent[],
  { stream, hasEnvelopes, nowMs }: { stream: string; hasEnvelopes: boolean; nowMs: number },
): Buffer[] {
  return events.map(({ bytes, metadata }) => {
    const refusal = refusalOf(stream, hasEnvelopes, metadata)
    if (refusal !== undefined) throw refusal
    if (!hasEnvelopes) return bytes
    const envelope = Buffer.allocUnsafe(envelopeBytesMax(metadata) + bytes.length)
    const at = beginEnvelope({ bytes: envelope, view: viewOf(envelope) }, 0, metadata, nowMs)
    return envelope.subarray(0, at + bytes.copy(envelope, at))
  })
}
