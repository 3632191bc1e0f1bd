/** Answers whether a segment only looks silent. See `HoldQuery`. */
import type { HoldQuery } from '../../protocol/segment/segment-index.ts'
import type { Container } from '../container/container.ts'
import { isComputed, type Segment } from '../state/segment.ts'
import type { ClientConnection } from './client-connection.ts'

export function answerOfHold(
  { store, tenants }: Pick<ClientConnection, 'store' | 'tenants'>,
  { time, openedMs = time.startedMs }: Container,
  segment: Segment,
  { about }: HoldQuery,
): number | undefined {
  let ms = -Infinity
  if (about === 'withheld') ms = (isComputed(segment) ? store.topics?.withheldSince(segment) : ms) ?? ms
  else {
    const nowMs = time.now()
    const firstMs = segment.sparseIndex.at(0)?.fromMs ?? Infinity
    // A new segment has no writer that has waited for it.
    if (store.hasRemoteWriters && firstMs < (openedMs ?? ms)) ms = openedMs!
    ms = Math.max(ms, store.isDiskFull ? nowMs : store.fullAtMs, nowMs - tenants.refusedAgoMs(segment.name))
  }
  return ms === -Infinity ? undefined : time.toWall(Math.ceil(ms))
}
