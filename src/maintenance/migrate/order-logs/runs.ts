/** Gives offsets to events as the follower would. A `copied` entry moves its segment's cursor, so all earlier events need theirs first. */
import { Kind } from '../../../broker/partition/entries.ts'
import { Events } from '../../../protocol/kafka/envelopes.ts'
import { EVENT_HEADER_BYTES } from '../../../protocol/limits.ts'
import type { Part } from '../image.ts'
import type { OldPartition } from './partition.ts'

/** As in the follower. */
const RUN_BYTES_MAX = 256 * 1024

export type Numbered = 'numbered' | 'no-events'

/** Adds the `copied` entries of the batches whose events lie after events without offsets. */
export async function releaseWaiting(partition: OldPartition, nowMs: number): Promise<Numbered> {
  for (const [segment, spans] of partition.survey.waiting)
    for (let span = spans.shift(); span !== undefined; span = spans.shift()) {
      if ((await numberEvents(partition, segment, span.from)) === 'no-events') return 'no-events'
      partition.append({ kind: Kind.copied, ...span, copiedTo: partition.state.copiedTo, atMs: nowMs })
    }
  return 'numbered'
}

/** Adds runs for the segment's events from its cursor up to an offset. */
export async function numberEvents(
  partition: OldPartition,
  segment: bigint,
  until: number,
): Promise<Numbered> {
  const { stream, state } = partition
  const part = stream.find(segment)
  if (part === undefined) return 'numbered'
  const { startOffset, sparseIndex } = part.segment
  for (let from = Math.max(startOffset, state.cursors.get(segment)?.at ?? 0); from < until;) {
    // A run has one time of arrival, so it ends where later events begin.
    const [range, later] = sparseIndex.between(from, Math.min(until, from + RUN_BYTES_MAX))
    const atMs = Math.ceil(range?.untilMs ?? part.segment.lastModifiedMs)
    const bytes = await wholeEvents(part, { from, to: later?.offset ?? from + RUN_BYTES_MAX, until })
    const events = new Events(bytes)
    let count = 0
    let timestamp = -1
    while (events.next()) {
      count++
      timestamp = Math.max(
        timestamp,
        stream.record.settings.kind === 'metadata' ? events.timestampOr(atMs) : atMs,
      )
    }
    if (count === 0) return 'no-events'
    const length = events.end
    partition.append({
      kind: Kind.run,
      segment,
      from,
      length,
      count,
      bytes: length,
      timestamp,
      atMs,
      skipped: 0,
    })
    from += length
  }
  return 'numbered'
}

/** The bytes up to `to`, or the first event if that is larger. They end no later than `until`. */
async function wholeEvents(
  { read }: Part,
  { from, to, until }: Record<'from' | 'to' | 'until', number>,
): Promise<Buffer> {
  const bytes = await read(from, Math.min(until, Math.max(to, from + EVENT_HEADER_BYTES)))
  const firstEnd = bytes.length < EVENT_HEADER_BYTES ? 0 : EVENT_HEADER_BYTES + bytes.readUInt32BE(4)
  return firstEnd > bytes.length && from + firstEnd <= until ? read(from, from + firstEnd) : bytes
}
