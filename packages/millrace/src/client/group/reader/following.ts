/** What a reader group continues with once it has read a segment to its end. */
import type { Host } from '../../../base/host.ts'
import type { KeyRange } from '../../../protocol/key-range.ts'
import { segmentIdOfName } from '../../../protocol/names.ts'
import type { GroupState } from '../../../protocol/reader-group/group-state.ts'
import type { FirstKnown, Segment, StreamMetadata } from '../../metadata/metadata.ts'
import { unreadOfFirstKnown } from '../../read/segment-order.ts'
import type { Wait } from '../../wire/segment-calls.ts'

export type Following =
  /** The segments that took over its keys; none if the stream was sealed. */
  | { readonly kind: 'successors'; readonly successors: readonly FollowingSegment[] }
  /**
   * The stream was deleted and created again. The group goes on with the `first` known epoch of the new one, and passes what was truncated away: the
   * head itself may be amid a merge, and moves while readers ask.
   */
  | { readonly kind: 'replaced'; readonly first: readonly Segment[] }
  /**
   * The segment was truncated away so long ago that the stream no longer knows what came next. The group finds its way from successor to successor as
   * ever, but from the first known epoch on. `unread` are those of its segments that the group may not have come to.
   */
  | ({ readonly kind: 'forgotten'; readonly unread: readonly Segment[] } & Pick<FirstKnown, 'isForgotten'>)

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
  const following = await metadata.awaitSuccessors(segmentIdOfName(segment), wait)
  if (following === 'sealed') return { kind: 'successors', successors: [] }
  if (following === 'replaced') return { kind: 'replaced', first: (await metadata.firstKnown(wait)).segments }
  if (following === 'forgotten') {
    const { state } = group
    // The keys of the segment tell more than what else the group is reading.
    const { segments, isForgotten } = await (state.rangeOf(segment) === undefined
      ? unreadOfFirstKnown(metadata, idsOf(state, metadata.stream), wait)
      : metadata.firstKnown(wait))
    return { kind: 'forgotten', unread: segments, isForgotten }
  }
  const successors = following.map(({ name, low, high, predecessors }) => ({
    segment: name,
    range: { low, high },
    predecessors,
  }))
  return { kind: 'successors', successors }
}

/**
 * Whether another reader has got a later answer, such as that the stream was replaced: segments have begun to wait that this answer does not know.
 * With it, the group would go on in both streams at once, and begin the new one again when the old one has ended.
 */
export function isOutdated(
  following: Following,
  waiting: { before: readonly string[]; now: readonly string[] },
): boolean {
  if (waiting.now.length === waiting.before.length) return false
  const named =
    following.kind === 'successors'
      ? following.successors.map(({ segment }) => segment)
      : (following.kind === 'replaced' ? following.first : following.unread).map(({ name }) => name)
  const known = new Set([...waiting.before, ...named])
  return waiting.now.some((segment) => !known.has(segment))
}

function idsOf(state: GroupState, stream: string): readonly bigint[] {
  return [...(state.positions().get(stream)?.keys() ?? [])].map(segmentIdOfName)
}
