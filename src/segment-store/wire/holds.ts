/** Answers whether events are on their way to a segment, and why. See `HoldQuery`. */
import { HOLD_CAUSES, type HoldQuery, NONE_WAITS, SINCE_UNKNOWN } from '../../protocol/segment/holds.ts'
import type { Container } from '../container/container.ts'
import type { Outage } from '../outages/outages.ts'
import type { SegmentStore } from '../segment-store.ts'
import { isComputed, type Segment } from '../state/segment.ts'
import { scopeOf } from '../state/state-memory.ts'

export interface HoldParts {
  readonly store: SegmentStore
  readonly container: Container
  readonly segment: Segment
}

/** Rejects with `LogError` if a topic's order log cannot be read. */
export async function answerOfHold(parts: HoldParts, query: HoldQuery): Promise<number | undefined> {
  const { store, segment } = parts
  const { time } = store
  if (query.about === 'waiting') {
    const sinceMs = await waitingSince(parts, query.value)
    if (sinceMs === undefined) return NONE_WAITS
    return sinceMs === 0 ? SINCE_UNKNOWN : Math.floor(time.toWall(sinceMs))
  }
  const outage = outageOf(parts)
  // Only a time in the past can be converted.
  if (query.about === 'recovery') return outage && Math.ceil(time.wallNow() + outage.untilMs - time.now())
  if (outage !== undefined) return HOLD_CAUSES.indexOf(outage.cause)
  const withheldMs = isComputed(segment) ? await store.topics?.heldSince(segment, segment.length) : undefined
  return withheldMs === undefined
    ? undefined
    : HOLD_CAUSES.indexOf(withheldMs === 0 ? 'restart' : 'transaction')
}

/** In store time. Undefined if no event waits. */
async function waitingSince(parts: HoldParts, offset: number): Promise<number | undefined> {
  const { store, container, segment } = parts
  const reachedMs = isComputed(segment) ? await store.topics?.heldSince(segment, offset) : undefined
  const isHeld = outageOf(parts) !== undefined
  const hasEvent = offset < segment.length
  if (!hasEvent && !isHeld && reachedMs === undefined) return undefined
  const nowMs = store.time.now()
  const { fromMs = nowMs, untilMs = nowMs } =
    (hasEvent && segment.sparseIndex.at(Math.max(offset, segment.startOffset))) || {}
  return container.outages.delayedSince(segment, { fromMs: Math.min(fromMs, reachedMs ?? fromMs), untilMs })
}

/** The present outage of a segment that ends last. A sealed segment gets no more events, so its writers wait for its successors. */
function outageOf({ store, segment }: HoldParts): Outage | undefined {
  const nowMs = store.time.now()
  // The containers share the log, and a writer that waits for one sends nothing to the others.
  for (const { failure, outages } of store.containers) if (failure === undefined) outages.checkLog(nowMs)
  if (!store.outages.hasAny(nowMs) || segment.sealed) return undefined
  const current = store.outages.affecting(scopeOf(segment.name)).filter(({ untilMs }) => nowMs < untilMs)
  return current.toSorted((one, other) => one.untilMs - other.untilMs).at(-1)
}
