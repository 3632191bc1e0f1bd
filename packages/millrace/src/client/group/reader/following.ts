/** What a reader group continues with once it has read a segment to its end. */
import type { Host } from '../../../base/host.ts'
import type { KeyRange } from '../../../protocol/key-range.ts'
import { segmentIdOfName } from '../../../protocol/names.ts'
import type { GroupState, Jump } from '../../../protocol/reader-group/group-state.ts'
import type { FirstKnown, StreamMetadata } from '../../metadata/metadata.ts'
import { unreadOfFirstKnown } from '../../read/segment-order.ts'
import type { Wait } from '../../wire/segment-calls.ts'

export type Following =
  /** The segments that took over its keys; none if the stream was sealed. */
  | { readonly kind: 'successors'; readonly successors: readonly FollowingSegment[] }
  /**
   * The stream was deleted and created again. The group goes on with the `first` known epoch of the new one, and passes what was truncated away: the
   * head itself may be amid a merge, and moves while readers ask.
   */
  | { readonly kind: 'replaced'; readonly first: FirstKnown }
  /**
   * The segment was truncated away so long ago that the stream no longer knows what came next. The group finds its way from successor to successor as
   * ever, but from the `first` known epoch on. That may lack segments which the group has come to.
   */
  | { readonly kind: 'forgotten'; readonly first: FirstKnown }

export interface FollowingSegment {
  readonly segment: string
  readonly range: KeyRange | undefined
  /** The ids of all segments that must be read to their ends before this one. */
  readonly predecessors: readonly bigint[]
}

/** Waits until the controller knows what follows the segment. */
export async function followingOf(
  { metadata, group }: { readonly metadata: StreamMetadata; readonly group: { readonly state: GroupState } },
  segment: string,
  wait: Wait & { host: Host },
): Promise<Following> {
  const id = segmentIdOfName(segment)
  const following = await metadata.awaitSuccessors(id, wait)
  if (following === 'sealed') return { kind: 'successors', successors: [] }
  if (following === 'replaced') return { kind: 'replaced', first: await metadata.firstKnown(wait) }
  if (following === 'forgotten') {
    // The keys of the segment tell more than what else the group is reading.
    const hasKeys = group.state.rangeOf(segment) !== undefined
    const first = hasKeys
      ? metadata.firstKnown(wait)
      : unreadOfFirstKnown(metadata, group.state.readable().map(segmentIdOfName), wait)
    await Promise.allSettled([first])
    // It may be of a stream that was created since the first answer.
    const isSame = (await metadata.knownSuccessors(id, wait)) === 'forgotten'
    return isSame
      ? { kind: 'forgotten', first: await first }
      : followingOf({ metadata, group }, segment, wait)
  }
  const successors = following.map(({ name, low, high, predecessors }) => ({
    segment: name,
    range: { low, high },
    predecessors,
  }))
  return { kind: 'successors', successors }
}

/**
 * Whether the group has jumped, since the controller was asked, to segments that this answer does not know. It may lead into what the group has jumped
 * over: the segments there would wait for ever for their predecessors, or lead a second time to those that follow.
 */
export function isOutdated(following: Following, jumps: { asked: Jump; now: Jump }): boolean {
  if (jumps.asked === jumps.now) return false
  if (following.kind === 'successors') return true
  const known = new Map(following.first.segments.map((segment) => [segment.name, segment]))
  // One that was forgotten since stands for other keys than its own.
  const isKnown = ({ segment, range }: Jump['to'][number]): boolean =>
    range !== undefined && known.get(segment)?.low === range.low && known.get(segment)?.high === range.high
  for (let jump = jumps.asked.next; jump?.to.every(isKnown) === true; jump = jump.next)
    if (jump === jumps.now) return false
  return true
}
