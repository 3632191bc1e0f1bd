/** Asks a segment which events are on their way to it, or were delayed through no fault of their writers. */
import type { OpenTransaction } from '../../protocol/admin/resource-views.ts'
import { HOLD_CAUSES, type HoldCause, NONE_WAITS, SINCE_UNKNOWN } from '../../protocol/segment/holds.ts'
import type { Arrival } from '../../protocol/segment/segment-copy.ts'
import type { IndexQuery } from '../../protocol/segment/segment-index.ts'
import { NEVER } from '../../protocol/windows.ts'
import { type SegmentCalls, unlessMissing, type Wait } from '../wire/segment-calls.ts'

/** What keeps events from a segment now. */
export interface Hold {
  readonly cause: HoldCause
  /** By the server's clock: the earliest end of an outage's recovery, or the timeout of a transaction. */
  readonly untilMs?: number | undefined
  readonly transactionalId?: string | undefined
}

/**
 * Since when the events from `offset` on have waited, by the server's clock. That includes those that an outage delays or a Kafka
 * transaction withholds. Undefined if none waits, and `NEVER` if the time is unknown. `length` is a length that the segment has had.
 */
export async function waitingIn(
  segments: SegmentCalls,
  segment: string,
  { offset, length }: { offset: number; length: number },
  wait: Wait,
): Promise<number | undefined> {
  const ask = (about: 'waiting' | 'arrival'): Promise<number | undefined> =>
    unlessMissing(segments.ask(segment, { about, value: offset }, wait))
  // An older server knows only the arrival.
  const sinceMs = (await ask('waiting')) ?? (await ask('arrival')) ?? NONE_WAITS
  if (sinceMs === NONE_WAITS) return offset < length ? NEVER : undefined
  return sinceMs === SINCE_UNKNOWN ? NEVER : sinceMs
}

/** Whether an outage may have delayed one of these events. Their order then says nothing about their writers. */
export function isDelayedIn(arrivals: readonly Arrival[]): boolean {
  return arrivals.some(({ isDelayed }) => isDelayed === true)
}

/** Undefined if nothing holds the segment. `transactions` lists those of its stream, as far as the caller may see them. */
export async function holdOf(
  segments: SegmentCalls,
  segment: string,
  { transactions, signal }: Wait & { readonly transactions?: () => Promise<readonly OpenTransaction[]> },
): Promise<Hold | undefined> {
  const ask = (about: IndexQuery['about']): Promise<number | undefined> =>
    unlessMissing(segments.ask(segment, { about, value: 0 }, { signal }))
  const index = await ask('hold')
  if (index === undefined) return undefined
  // A later release may know more causes.
  const cause = HOLD_CAUSES[index] ?? 'stall'
  if (cause !== 'transaction') return { cause, untilMs: await ask('recovery') }
  const [nowMs, open = []] = await Promise.all([ask('clock'), transactions?.()])
  const [oldest] = open
    .filter(({ type }) => type === 'kafka')
    .toSorted((one, other) => other.ageMs - one.ageMs)
  const untilMs =
    nowMs === undefined || oldest?.expiresInMs === undefined ? undefined : nowMs + oldest.expiresInMs
  return { cause, untilMs, transactionalId: oldest?.id }
}
