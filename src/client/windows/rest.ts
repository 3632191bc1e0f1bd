/** Finds what follows a group's position in a segment. The closer asks for its own group, and the controller for the feeders. */
import { leastOf } from '../../base/collections/extremes.ts'
import { mapInParallel } from '../../base/concurrency/queues.ts'
import { behindOriginMs } from '../../protocol/admin/mirror-health.ts'
import { segmentIdOfName } from '../../protocol/names.ts'
import { NEVER } from '../../protocol/windows.ts'
import type { StreamMetadata } from '../metadata/metadata.ts'
import { unlessNotFound } from '../metadata/resolve.ts'
import { SEGMENTS_AT_ONCE } from '../metadata/segment-order.ts'
import type { SegmentCalls, Wait } from '../wire/segment-calls.ts'
import { waitingIn } from './holds.ts'

export interface Rest {
  /** Since when its oldest event has waited, also one in a successor or on its way. Infinite if none waits. */
  readonly sinceMs: number
  /** Whether it has no event, and no segment will follow. */
  readonly hasEnded: boolean
  /** That of the segment's own next event. */
  readonly offset?: number
}

export interface RestParts extends Wait {
  readonly segments: SegmentCalls
  /** Of any stream. */
  readonly metadata: StreamMetadata
  /** The `sinceMs` of a corrupt segment. */
  readonly corruptMs: number
}

export const UNKNOWN: Rest = { sinceMs: NEVER, hasEnded: false }

/** `later` has the successors that are known, because merges lead to one segment by many ways. */
export async function restOf(
  parts: RestParts,
  { segment, from }: { segment: string; from: number },
  later: Map<string, Promise<Rest>> = new Map(),
): Promise<Rest> {
  const { segments, signal } = parts
  const wait = { signal }
  const metadata = parts.metadata.ofSegment(segment)
  const id = segmentIdOfName(segment)
  const state = await metadata.stateOf(segments, id, wait)
  if (state === undefined) return UNKNOWN
  if (state.isCorrupt) return { sinceMs: parts.corruptMs, hasEnded: false }
  const length = state.writeOffset
  // The reader fails at deleted events, or gives up their windows. Either comes first.
  if (from < state.startOffset) return UNKNOWN
  const offset = Math.min(from, length)
  if (offset < length || !state.sealed) {
    const sinceMs = (await waitingIn(segments, segment, { offset, length }, wait)) ?? Infinity
    return { sinceMs, hasEnded: false, ...(offset < length && { offset }) }
  }
  // A sealed segment is not silent. It stands for its successors until the group has them.
  const after = await unlessNotFound(metadata.after(id, wait))
  const successors = after === 'sealed' ? await metadata.continuation(id, wait) : after
  if (typeof successors !== 'object') return UNKNOWN
  const rests = await mapInParallel(successors, SEGMENTS_AT_ONCE, ({ name }) =>
    later.getOrInsertComputed(name, () => restOf(parts, { segment: name, from: 0 }, later)),
  )
  return { sinceMs: leastOf(rests.map(({ sinceMs }) => sinceMs)), hasEnded: successors.length === 0 }
}

/** A mirror that lags only looks silent. It has all that was written at this time, which is infinite for any other stream. */
export async function copiedUntil(metadata: StreamMetadata, nowMs: number, wait: Wait): Promise<number> {
  if ((await metadata.config(wait)).isMirror !== true) return Infinity
  return Math.max(NEVER, nowMs - behindOriginMs(await metadata.mirror(wait)))
}
