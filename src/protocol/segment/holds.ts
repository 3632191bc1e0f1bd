/** Why a segment may only look silent. Its writers are not to blame then, so `windows()` waits for their events. */

/** After an outage, writers have this long to return and to catch up. */
export const RECOVERY_MS = 30_000
/** A shorter wait for the storage or for a rate limit is no outage. The grace of a window has to cover it. */
export const OUTAGE_MS_MIN = 5000

/** A query answers with an index into this list, so add only at its end. */
export const HOLD_CAUSES = [
  /** Also a fail-over. */
  'restart',
  /** Slow storage, a frozen process, or Kafka's records that are slow to leave an inbox. */
  'stall',
  'disk-full',
  'memory-full',
  'quota',
  'rate-limit',
  /** An open Kafka transaction, in a topic. */
  'transaction',
] as const
export type HoldCause = (typeof HOLD_CAUSES)[number]
export type OutageCause = Exclude<HoldCause, 'transaction'>

/** The answer to `waiting` if no event waits. It differs from no answer, which comes from a server that lacks the query. */
export const NONE_WAITS = -1
/** The answer to `waiting` if events may have waited for any time. */
export const SINCE_UNKNOWN = 0

export type HoldQuery =
  /** Since when the events from this offset on have waited, also those that an outage delays or a Kafka transaction withholds. */
  | { readonly about: 'waiting'; readonly value: number }
  /** What keeps events from the segment now, as an index into `HOLD_CAUSES`. The value is ignored. */
  | { readonly about: 'hold'; readonly value: number }
  /** When the recovery from the present outage ends at the earliest. The value is ignored. */
  | { readonly about: 'recovery'; readonly value: number }

export function isHoldQuery(query: { readonly about: string }): query is HoldQuery {
  return query.about === 'waiting' || query.about === 'hold' || query.about === 'recovery'
}
