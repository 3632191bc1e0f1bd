/** Makes the updates that complete segments, and give the group what follows them. */
import { type KeyRange, shareKeys } from '../../../protocol/key-range.ts'
import {
  parseSegmentName,
  segmentIdOfName,
  segmentNameOfId,
  splitSegmentId,
} from '../../../protocol/names.ts'
import type { FirstKnown, Segment } from '../../metadata/metadata.ts'
import type { GroupState } from '../../../protocol/reader-group/group-state.ts'
import type { GroupUpdate } from '../../../protocol/reader-group/group-updates.ts'
import type { Following, FollowingSegment } from './following.ts'
import type { Assignment } from './assignment.ts'

/**
 * Completes those that have ended; after a scale of the whole stream there may be thousands. A jump makes other answers outdated, so it is written only
 * together with those to the same epoch. The rest is left for the next round.
 */
export function complete(
  state: GroupState,
  reader: string,
  assignments: readonly Assignment[],
): { readonly completed: readonly Assignment[]; readonly updates: GroupUpdate[] } {
  const ended = assignments.filter((one) => one.end?.kind === 'at-group-end' || answerOf(one) !== undefined)
  if (ended.length === 0) return { completed: [], updates: [] }
  const target = ended.some((one) => targetOf(one) === undefined) ? undefined : targetOf(ended[0]!)
  const completed = ended.filter((one) => targetOf(one) === target)
  const completions = new Completions(state, reader)
  return { completed, updates: completed.map((one) => completions.add(one)) }
}

function answerOf({ end }: Assignment): Following | undefined {
  return end?.kind === 'ended' ? end.following : undefined
}

/** The epoch to which the group jumps after it, if it does. */
function targetOf(assignment: Assignment): bigint | undefined {
  const following = answerOf(assignment)
  return following?.kind === 'successors' ? undefined : following?.first.id
}

/** For updates that are written together: each knows what those before it add. */
class Completions {
  readonly #state: GroupState
  readonly #reader: string
  /** The segments that the group has, with their keys: also those that wait for others, and those that these updates add or complete. */
  readonly #present = new Map<string, KeyRange | undefined>()
  readonly #completed = new Set<string>()
  /** Segments that the group gets when it has read what comes before them, each with one that waits for it. */
  readonly #awaited = new Map<bigint, string>()

  constructor(state: GroupState, reader: string) {
    this.#state = state
    this.#reader = reader
    for (const name of [...state.readable(), ...state.future.keys()])
      this.#present.set(name, state.rangeOf(name))
    const known = new Set([...this.#present.keys()].map(segmentIdOfName))
    for (const [name, ids] of state.future)
      for (const id of ids) if (!known.has(id)) this.#awaited.set(id, name)
  }

  add(assignment: Assignment): GroupUpdate {
    const { segment } = assignment
    const following = answerOf(assignment)
    // First, since no segment of a jump may wait for it.
    this.#completed.add(segment)
    const isLast = this.#state.endSegments.has(segment) || following === undefined
    const next = isLast ? [] : this.#after(segment, following)
    const ranges = new Map([[segment, this.#state.rangeOf(segment)]])
    for (const { segment: name, range } of next) ranges.set(name, range)
    const successors = new Map(next.map(({ segment: name, predecessors }) => [name, predecessors]))
    return { kind: 'complete-segment', reader: this.#reader, segment, successors, ranges }
  }

  #after(segment: string, following: Following): readonly FollowingSegment[] {
    if (following.kind === 'successors') return this.#addNew(following.successors)
    const { kind, first } = following
    const next = kind === 'replaced' ? this.#inNewStream(segment, first) : this.#inFirstKnown(segment, first)
    if (next.length > 0) return next
    // Other readers must see the jump all the same. To name a segment that still waits for this one changes nothing else.
    const id = segmentIdOfName(segment)
    const waiting = first.segments.find(({ name }) => this.#state.future.get(name)?.has(id))
    return waiting === undefined ? [] : [asFollowing(waiting)]
  }

  /** The new stream waits for all segments of the old one. */
  #inNewStream(segment: string, first: FirstKnown): readonly FollowingSegment[] {
    // Those of the new stream have greater numbers. It may have forgotten some that an earlier jump has led to.
    const least = first.segments.reduce(
      (number, { id }) => Math.min(number, splitSegmentId(id).number),
      Infinity,
    )
    const isOld = (id: bigint): boolean => splitSegmentId(id).number < least || first.isForgotten(id)
    const lost = this.#addLost(segment, isOld)
    const added = this.#addNew(first.segments.map(asFollowing))
    if (added.length === 0) return lost
    const predecessors = this.#unfinished(isOld).map(({ id }) => id)
    return [...lost, ...added.map((one) => ({ ...one, predecessors }))]
  }

  /**
   * The group has begun no segment that comes after this one and has some of its keys. Each waits for all forgotten ones with its keys: when such a
   * one is completed, it would else be added again.
   */
  #inFirstKnown(segment: string, { segments, isForgotten }: FirstKnown): readonly FollowingSegment[] {
    const lost = this.#addLost(segment, isForgotten)
    const keys = this.#present.get(segment)
    const added = this.#addNew(segments.filter((one) => shareKeys(one, keys)).map(asFollowing))
    if (lost.length + added.length === 0) return []
    const forgotten = this.#unfinished(isForgotten)
    return [...lost, ...added].map((one) => {
      const own = segmentIdOfName(one.segment)
      const before = forgotten.filter(({ id, range }) => id < own && shareKeys(range, one.range))
      return { ...one, predecessors: before.map(({ id }) => id) }
    })
  }

  /**
   * Nobody finds out any more what came after a segment that is lost. So the group gets those that others wait for, and its readers pass them. Their
   * keys are not known: they stand for those of the segment that waits.
   */
  #addLost(completed: string, isLost: (id: bigint) => boolean): readonly FollowingSegment[] {
    const { scope, stream } = parseSegmentName(completed)
    const lost = [...this.#awaited].filter(([id]) => isLost(id))
    for (const [id] of lost) this.#awaited.delete(id)
    return this.#addNew(
      lost.map(([id, waiting]) => ({
        segment: segmentNameOfId(scope, stream, id),
        range: this.#present.get(waiting),
        predecessors: [],
      })),
    )
  }

  /** Returns those that are new. Each names all segments that it waits for: if thousands that have ended repeated that, the update could be too large. */
  #addNew(segments: readonly FollowingSegment[]): readonly FollowingSegment[] {
    const added = segments.filter(({ segment }) => !this.#present.has(segment))
    for (const { segment, range } of added) this.#present.set(segment, range)
    return added
  }

  #unfinished(
    isMeant: (id: bigint) => boolean,
  ): readonly { readonly id: bigint; readonly range: KeyRange | undefined }[] {
    return [...this.#present]
      .filter(([name]) => !this.#completed.has(name))
      .map(([name, range]) => ({ id: segmentIdOfName(name), range }))
      .filter(({ id }) => isMeant(id))
  }
}

function asFollowing({ name, low, high }: Segment): FollowingSegment {
  return { segment: name, range: { low, high }, predecessors: [] }
}
