/**
 * Finds the first event of a segment from a time on. A topic without compaction knows the arrival of each batch. Otherwise only the
 * index has arrivals. It has a border at each quarter of an hour. Between two of those, its ranges widen with age, so the stored times
 * of the events decide. They count only where they agree with the arrivals. Other events round toward older ones,
 * and so does a whole stream that steps write.
 */
import { EVENT_HEADER_BYTES } from '../../protocol/limits.ts'
import { ENVELOPE_BYTES, isEnvelope, timestampOf } from '../../protocol/segment/envelope.ts'
import { Form } from '../../protocol/segment/segment-attributes.ts'
import { QUARTER_HOUR_MS } from '../../protocol/segment/segment-index.ts'
import { EventWalker } from '../events/event-walker.ts'
import { isSegmentError, type SegmentCalls, type Wait } from '../wire/segment-calls.ts'

/** A stored time agrees with an arrival within this, which covers the skew of a writer's clock and the way to the server. */
const AGREES_MS = 1000
const SECOND_MS = 1000
const READ_BYTES = 128 * 1024
const HEAD_BYTES = EVENT_HEADER_BYTES + ENVELOPE_BYTES

export interface TimedSegment {
  readonly segments: Pick<SegmentCalls, 'ask' | 'segmentState' | 'readSegment' | 'readRecords'>
  readonly name: string
  readonly kind: 'metadata' | 'topic'
  /** An output has the time of its input. So after a stop of its step, a backlog looks like events that arrived on time. */
  readonly hasSteps: boolean
}

interface TimedEvent {
  readonly offset: number
  readonly endOffset: number
  /** -1 if none is stored. */
  readonly timeMs: number
}

interface Page {
  readonly events: readonly TimedEvent[]
  readonly next: number
}

/** The arrivals between which stored times decide. The border is final once the server's clock has reached `untilMs`. */
export function doubtAround(ms: number): { readonly fromMs: number; readonly untilMs: number } {
  const quarters = ms / QUARTER_HOUR_MS
  return {
    fromMs: Math.max(ms - AGREES_MS, Math.floor(quarters) * QUARTER_HOUR_MS),
    untilMs: Math.min(ms + AGREES_MS, Math.ceil(quarters) * QUARTER_HOUR_MS),
  }
}

/** Undefined if the server does not record arrival times. */
export async function borderIn(segment: TimedSegment, ms: number, wait: Wait): Promise<number | undefined> {
  const { segments, name } = segment
  const first = await segments.ask(name, { about: 'time', value: doubtAround(ms).fromMs }, wait)
  if (first === undefined) return undefined
  try {
    const exact =
      segment.kind === 'topic' ? await segments.ask(name, { about: 'border', value: ms }, wait) : undefined
    if (exact !== undefined) return exact
    if (segment.hasSteps) return await segments.ask(name, { about: 'time', value: ms }, wait)
    return await scan(segment, { first, ms }, wait)
  } catch (error) {
    if (isSegmentError(error, 'truncated')) return borderIn(segment, ms, wait)
    if (!isSegmentError(error, 'data-loss')) throw error
    // The times of corrupt events are unknown, so include them.
    return segments.ask(name, { about: 'time', value: ms }, wait)
  }
}

async function scan(
  segment: TimedSegment,
  { first, ms }: { readonly first: number; readonly ms: number },
  wait: Wait,
): Promise<number> {
  const { segments, name } = segment
  const ask = (about: 'arrival' | 'arrived' | 'time', value: number): Promise<number | undefined> =>
    segments.ask(name, { about, value }, wait)
  let border = first
  // A time in the whole second of `ms` may be rounded down. It counts as earlier only if a precise time follows.
  let afterRounded = first
  for (let start = first; ;) {
    const fromMs = await ask('arrival', start)
    if (fromMs === undefined || fromMs >= doubtAround(ms).untilMs) return border
    const { startOffset, writeOffset } = await segments.segmentState(name, wait)
    const untilMs = (await ask('arrived', start)) ?? fromMs
    const next = (await ask('time', untilMs + 1)) ?? start
    // The last range may have grown between the questions.
    const end = next > start ? next : writeOffset
    const mayLackFirst = start > 0 && start === startOffset
    let newestMs = fromMs
    let agrees = true
    for (let at = start; agrees && at < end;) {
      const page = await (segment.kind === 'topic' ? recordsAt : envelopesAt)(segment, { at, end }, wait)
      for (const { offset, endOffset, timeMs } of page.events) {
        // Only the arrival of the first event is known. If its time is off, then later ones may fit the range by chance.
        if (offset === start && !mayLackFirst) agrees = Math.abs(timeMs - fromMs) <= AGREES_MS
        if (!agrees || offset >= end) break
        // One writer's clock may be ahead, and another's behind.
        if (timeMs < newestMs - 2 * AGREES_MS || timeMs > untilMs + AGREES_MS) continue
        const isWhole = timeMs % SECOND_MS === 0
        if (timeMs >= ms) return isWhole ? border : Math.max(border, afterRounded)
        newestMs = Math.max(newestMs, timeMs)
        if (isWhole && timeMs + SECOND_MS > ms) afterRounded = endOffset
        else border = endOffset
      }
      at = page.next
    }
    if (next <= start || (!agrees && untilMs >= ms)) return border
    if (untilMs < ms) border = end
    start = end
  }
}

/** Reads only the heads of large events. */
async function envelopesAt(
  { segments, name }: TimedSegment,
  { at, end }: { readonly at: number; readonly end: number },
  wait: Wait,
): Promise<Page> {
  const bytes = Math.min(READ_BYTES, end - at)
  let data = Buffer.alloc(0)
  while (data.length < Math.min(HEAD_BYTES, bytes)) {
    const part = { offset: at + data.length, bytes: bytes - data.length }
    data = Buffer.concat([data, await segments.readSegment(name, part, wait)])
  }
  const events: TimedEvent[] = []
  let offset = at
  while (offset - at + EVENT_HEADER_BYTES <= data.length) {
    const start = offset - at + EVENT_HEADER_BYTES
    const length = data.readUInt32BE(start - 4)
    if (start + Math.min(length, ENVELOPE_BYTES) > data.length) break
    const endOffset = at + start + length
    if (endOffset > end) break
    events.push({ offset, endOffset, timeMs: timeAt(data, start, start + length) })
    offset = endOffset
  }
  // Bytes that are no events have no times.
  return { events, next: offset > at ? offset : end }
}

async function recordsAt(
  { segments, name }: TimedSegment,
  { at, end }: { readonly at: number; readonly end: number },
  wait: Wait,
): Promise<Page> {
  const part = { offset: at, bytes: Math.min(READ_BYTES, end - at) }
  const { data, next } = await segments.readRecords(name, part, wait)
  const events: TimedEvent[] = []
  for (const walker = new EventWalker({ data, offset: at, form: Form.records }); walker.next();) {
    const { offset, endOffset } = walker
    events.push({ offset, endOffset, timeMs: timeAt(data, walker.start, walker.end) })
  }
  return { events, next }
}

function timeAt(data: Buffer, start: number, end: number): number {
  const timeMs = end - start >= ENVELOPE_BYTES && isEnvelope(data, start, end) ? timestampOf(data, start) : -1
  return Number.isInteger(timeMs) ? timeMs : -1
}
