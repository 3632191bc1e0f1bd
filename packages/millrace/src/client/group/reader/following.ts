/** What a reader group continues with once it has read a segment to its end. */
import type { Host } from '../../../base/host.ts'
import type { KeyRange } from '../../../protocol/key-range.ts'
import type { FirstKnown, Segment, StreamMetadata } from '../../metadata/metadata.ts'
import { unreadOfFirstKnown } from '../../read/segment-order.ts'
import type { Wait } from '../../wire/segment-calls.ts'

export type Following =
  /** The segments that took over its keys; none if the stream was sealed. */
  | { readonly kind: 'successors'; readonly successors: readonly FollowingSegment[] }
  /** The stream was deleted and created again. The group goes on at `head`, and `known` holds the ids of all segments from there on. */
  | {
      readonly kind: 'replaced'
      readonly head: readonly FollowingSegment[]
      readonly known: ReadonlySet<bigint>
    }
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

/** Waits until the controller knows what follows the segment. `reading` returns all segments that the group is reading, or undefined if it knows the keys of this one, which tell more. */
export async function followingOf(
  metadata: StreamMetadata,
  { id, reading }: { id: bigint; reading: () => readonly bigint[] | undefined },
  wait: Wait & { host: Host },
): Promise<Following> {
  const following = await metadata.awaitSuccessors(id, wait)
  if (following === 'sealed') return { kind: 'successors', successors: [] }
  if (following === 'replaced') return restart(metadata, wait)
  if (following === 'forgotten') {
    const ids = reading()
    const { segments, isForgotten } = await (ids === undefined
      ? metadata.firstKnown(wait)
      : unreadOfFirstKnown(metadata, ids, wait))
    return { kind: 'forgotten', unread: segments, isForgotten }
  }
  const successors = following.map(({ name, low, high, predecessors }) => ({
    segment: name,
    range: { low, high },
    predecessors,
  }))
  return { kind: 'successors', successors }
}

async function restart(metadata: StreamMetadata, wait: Wait): Promise<Following> {
  const start = await metadata.head(wait)
  const known = await metadata.between(start, new Map(), wait)
  const head = [...start.keys()].map((id) => ({
    segment: metadata.nameOf(id),
    range: undefined,
    predecessors: [],
  }))
  return { kind: 'replaced', head, known }
}
