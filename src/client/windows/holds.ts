/** Asks a segment which events are on their way to it, or were delayed through no fault of their writers. */
import { NEVER } from '../../protocol/windows.ts'
import { type SegmentCalls, unlessMissing, type Wait } from '../wire/segment-calls.ts'

/** After an outage, writers have this long to return and to catch up. */
const RECOVERY_MS = 30_000

/**
 * Since when the events from `offset` on have waited, by the server's clock. That includes those that are withheld or refused.
 * Undefined if none waits. `length` is a length that the segment has had.
 */
export async function waitingIn(
  segments: SegmentCalls,
  segment: string,
  { offset, length }: { offset: number; length: number },
  wait: Wait,
): Promise<number | undefined> {
  const ask = (about: 'refused' | 'withheld' | 'arrival' | 'clock'): Promise<number | undefined> =>
    unlessMissing(segments.ask(segment, { about, value: offset }, wait))
  const [nowMs = NEVER, refusedMs = NEVER, withheldMs] = await Promise.all([
    ask('clock'),
    ask('refused'),
    ask('withheld'),
  ])
  const arrivedMs = await ask('arrival')
  if (arrivedMs === undefined && offset < length) return NEVER
  if ((arrivedMs ?? nowMs) >= refusedMs && (arrivedMs ?? nowMs) < refusedMs + RECOVERY_MS) return NEVER
  return arrivedMs === undefined ? withheldMs : Math.min(arrivedMs, withheldMs ?? Infinity)
}

/** Whether an outage may have delayed an event between these offsets. Their order then says nothing about their writers. */
export async function isDelayedIn(
  segments: SegmentCalls,
  segment: string,
  { from }: { from: number; to: number },
  wait: Wait,
): Promise<boolean> {
  const ask = (about: 'refused' | 'arrival'): Promise<number | undefined> =>
    unlessMissing(segments.ask(segment, { about, value: from }, wait))
  const [refusedMs = NEVER, arrivedMs = Infinity] = await Promise.all([ask('refused'), ask('arrival')])
  return arrivedMs < refusedMs + RECOVERY_MS
}
