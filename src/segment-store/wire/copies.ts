/** Answers the two requests of a mirror: for arrival times at its source, and to store what it has read there. */
import { changesStream, needsToken, segmentsOf } from '../../protocol/access/rights.ts'
import { COPYING } from '../../protocol/segment/segment-attributes.ts'
import type { AnyMessage, Message } from '../../protocol/wire/commands.ts'
import type { Container } from '../container/container.ts'
import { overlaps } from '../outages/history.ts'
import { copiedMarks } from '../state/marks.ts'
import { readOnlySourceOf } from '../state/read-only.ts'
import type { Request } from '../state/requests.ts'
import { isComputed, type Segment } from '../state/segment.ts'
import type { ClientConnection } from './client-connection.ts'
import { quotaRefusal } from './quotas.ts'
import { codedReply, errorMessage, refusalReply } from './replies.ts'

/** Refuses a client's request that would seal, delete or annotate a mirror's segment. Its truncation is the mirror's own. */
export function readOnlyReply(container: Container, message: AnyMessage): AnyMessage | undefined {
  if (!needsToken(message) || message.kind === 'truncate-segment' || message.kind === 'copy-segment')
    return undefined
  if (message.kind !== 'update-segment-attribute' && !changesStream(message)) return undefined
  for (const name of segmentsOf(message)) {
    const segment = container.find(name)
    const source = segment && readOnlySourceOf(segment)
    if (source !== undefined)
      return refusalReply({ code: 'read-only', segment: name, source }, message.requestId)
  }
  return undefined
}

export function readArrivals(container: Container, message: Message<'read-arrivals'>): AnyMessage {
  const { requestId, segment: name, from, to } = message
  const segment = container.find(name)
  if (segment === undefined) return refusalReply({ code: 'no-such-segment', segment: name }, requestId)
  const ranges = segment.sparseIndex.between(Math.max(from, segment.startOffset), to)
  const outages = container.outages.spansOf(segment)
  const delayed = ranges.filter((range) => outages.some((outage) => overlaps(outage, range)))
  return {
    kind: 'arrivals-read',
    requestId,
    offsets: ranges.map(({ offset }) => offset),
    events: ranges.map(({ events }) => events),
    fromMs: ranges.map(({ fromMs }) => container.time.toWall(fromMs)),
    untilMs: ranges.map(({ untilMs }) => container.time.toWall(untilMs)),
    delayed: delayed.map(({ offset }) => offset),
  }
}

export function copy(
  connection: ClientConnection,
  container: Container,
  message: Message<'copy-segment'>,
): AnyMessage {
  const { requestId, segment: name, offset, skippedEvents } = message
  if (!connection.isInside) return errorMessage(requestId, name, 'Only the server can copy into a segment')
  const segment = container.find(name)
  if (segment === undefined) return refusalReply({ code: 'no-such-segment', segment: name }, requestId)
  if (isComputed(segment) && (message.data.length > 0 || message.parts !== ''))
    return errorMessage(requestId, name, 'The home of a topic stores no bytes')
  const skips = skippedEvents >= 0 && segment.length < offset
  if (!skips && segment.length !== offset) return { kind: 'segment-copied', requestId, success: false }
  const overQuota =
    message.data.length > 0 ? quotaRefusal(connection, segment, message.data.length) : undefined
  if (overQuota !== undefined) return codedReply(requestId, name, overQuota)
  const requests = requestsOf(container, segment, message)
  if (skips) requests.unshift({ kind: 'skip', name, offset, events: skippedEvents })
  const marks = message.marks && copiedMarks(segment, message.marks)
  if (marks !== undefined) requests.unshift({ kind: 'marks', name, marks })
  for (const request of requests) {
    const outcome = container.submit(request)
    if ('refused' in outcome) return refusalReply(outcome.refused, requestId)
  }
  return { kind: 'segment-copied', requestId, success: true }
}

/** A crash may keep only the first few. Each ends with a whole event. */
function requestsOf({ time }: Container, segment: Segment, message: Message<'copy-segment'>): Request[] {
  const { parts, lengths, eventCounts, arrivedMs, data } = message
  if (parts !== '')
    return [
      {
        kind: 'merge',
        target: segment.name,
        source: parts,
        updates: [],
        isOwn: true,
        isCopy: message.marks !== undefined,
      },
    ]
  let end = 0
  return lengths.map(Number).map((length, nth) => {
    const wallMs = Number(arrivedMs[nth])
    end += length
    return {
      kind: 'append',
      segment,
      writerId: COPYING,
      eventNumber: 0,
      eventCount: Number(eventCounts[nth]),
      expectedOffset: -1,
      data: isComputed(segment) ? [] : [data.subarray(end - length, end)],
      length,
      copiedMs: wallMs < 0 ? Infinity : time.ofWall(wallMs),
    }
  })
}
