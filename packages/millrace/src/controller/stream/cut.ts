/**
 * Compares stream cuts. A cut names segments with offsets. To compare cuts, each is turned into a frontier: for every key, the segment
 * and offset at which the cut divides the stream.
 *
 * The offset -1 has two meanings (pravega.md 82). Readers give it to a segment that they have read to its end, Pravega's controller to
 * one that waits for its predecessors. This is the only place that tells them apart. A frontier, and so every cut that is made of
 * one, has the first meaning only.
 *
 * Pravega compares the highest epochs of the segments instead, which makes some cuts with waiting segments lie before themselves.
 */
import type { CutMap } from '../../protocol/controller/messages.ts'
import { firstIndexWhere } from '../../base/binary-search.ts'
import { byKey, eachOverlap, type KeyRange } from '../../protocol/key-range.ts'
import { showSegmentId } from '../../protocol/names.ts'
import {
  currentSegments,
  findSegment,
  type History,
  isForgotten,
  segmentsBetweenEpochs,
  segmentsOfEpoch,
} from './history.ts'
import { refuse, type Refused } from './refusal.ts'
import type { StreamSegment } from './segment.ts'

export interface FrontierPiece extends KeyRange {
  readonly id: bigint
  /** `END` if the segment is read to its end. */
  readonly offset: number
}

export const END: number = Number.POSITIVE_INFINITY

/** Pieces sorted by key that cover [0, 1] once. */
export type Frontier = readonly FrontierPiece[]

/** A segment of a cut, with all its keys. */
type CutSegment = FrontierPiece

/** Stands for all forgotten segments, which are before every known one. */
const FORGOTTEN: CutSegment = { id: -1n, offset: 0, low: 0, high: 1 }

/**
 * The frontier of a cut; refused if the stream has no such cut. What comes before a waiting segment has been read to its end, or is still being read. So
 * nobody has to go back further, through thousands of epochs.
 */
export function frontierOf(history: History, cut: CutMap): Frontier | Refused {
  const named = dividedBy(history, cut)
  if ('refused' in named || !named.some(isWaiting)) return named
  const frontier = dividedBy(history, withPredecessors(history, named))
  const waiting = 'refused' in frontier ? undefined : frontier.find(isWaiting)
  if (waiting === undefined) return frontier
  return refuse(
    'invalid-cut',
    `Segment ${showSegmentId(waiting.id)} is not reached, but one that follows it is to be next`,
  )
}

/**
 * Of the segments that share a key, the latest reached one counts: a cut can name a segment together with one of its successors, since
 * another successor may still wait for other predecessors. Keys without a reached segment have the next waiting one, at -1.
 * Forgotten segments have all keys that no reached segment has. Nothing waits for them: only Pravega's controller names waiting segments, and it
 * forgets none.
 */
function dividedBy(history: History, cut: CutMap): Frontier | Refused {
  if (cut.size === 0) return refuse('invalid-cut', 'The cut is empty')
  const named: CutSegment[] = []
  let rest: CutSegment | undefined
  for (const [id, offset] of cut) {
    const segment = findSegment(history, id)
    if (segment === undefined && isForgotten(history, id)) {
      rest = FORGOTTEN
      continue
    }
    if (segment === undefined) return refuse('invalid-cut', `The stream has no segment ${showSegmentId(id)}`)
    if (offset < -1) return refuse('invalid-cut', `Segment ${showSegmentId(id)} cannot be cut at ${offset}`)
    const { low, high } = segment
    named.push({ id, offset: offset === -1 ? END : offset, low, high })
  }
  const segments = named.toSorted(byKey)
  // Most cuts name one segment for each key.
  const isNext = ({ low }: KeyRange, i: number): boolean => low === (segments[i - 1]?.high ?? 0)
  if (rest === undefined && segments.every(isNext) && segments.at(-1)?.high === 1) return segments
  const borders = bordersOf(segments)
  const waiting = waitingOf(segments)
  const reached = segments.filter(({ id }) => !waiting.has(id))
  const latest = ownersOf(borders, reached.toSorted(byId).toReversed())
  const ahead = segments.filter(({ id }) => waiting.has(id)).map((segment) => ({ ...segment, offset: -1 }))
  const next = ownersOf(borders, ahead.toSorted(byId))
  const owners = latest.map((segment, i) => segment ?? next[i] ?? rest)
  return problemOf(reached, { borders, latest, next, owners }) ?? piecesOf(borders, owners)
}

/** The cut in the form that readers can start with: no segment in it waits for others. */
export function cutOf(frontier: Frontier): CutMap {
  return new Map(frontier.map(({ id, offset }) => [id, offset === END ? -1 : offset]))
}

/** For comparing a cut with an earlier one from `cutOf`, where -1 means a segment's end. There this may have the length of the segment, which the history does not know. */
export function withEndsOf(earlier: CutMap | undefined, cut: CutMap): CutMap {
  return new Map([...cut].map(([id, offset]) => [id, offset >= 0 && earlier?.get(id) === -1 ? -1 : offset]))
}

/** The start of the stream: where it was truncated, or else the start of its first epoch. */
export function headCut(history: History, truncatedAt: CutMap | undefined): CutMap {
  if (truncatedAt !== undefined) return truncatedAt
  return new Map(segmentsOfEpoch(history, 0)?.map((segment) => [segment.id, 0]))
}

export function tailFrontier(history: History): Frontier {
  return currentSegments(history).map((segment) => ({ ...segment, offset: END }))
}

/** Whether `a` is before `b` for at least one key. */
export function isBefore(a: Frontier, b: Frontier): boolean {
  let found = false
  eachOverlap(a, b, (one, other) => {
    if (isLess(one, other)) found = true
  })
  return found
}

/** For each key the earlier of two places. Whoever reads on from there misses nothing that is after one of them. */
export function earlierOf(a: Frontier, b: Frontier): Frontier {
  return chosen(a, b, isLess)
}

/** For each key the later of two places. */
export function laterOf(a: Frontier, b: Frontier): Frontier {
  return chosen(a, b, (one, other) => isLess(other, one))
}

/** The pieces of one frontier or the other. Where a segment has not ended in one of them, the other has no successor of only some keys. */
function chosen(
  a: Frontier,
  b: Frontier,
  isFirst: (one: FrontierPiece, other: FrontierPiece) => boolean,
): Frontier {
  const pieces: FrontierPiece[] = []
  eachOverlap(a, b, (one, other) => {
    const { id, offset } = isFirst(one, other) ? one : other
    const range = { low: Math.max(one.low, other.low), high: Math.min(one.high, other.high) }
    const last = pieces.at(-1)
    if (last?.id === id && last.high === range.low) pieces.pop()
    pieces.push({ id, offset, low: last?.id === id ? last.low : range.low, high: range.high })
  })
  return pieces
}

/**
 * For a frontier that was put together from two, before it becomes a cut. It may have a segment at its length, and a later one with some of its keys
 * at `END`: in a cut, that one would seem to wait. The earlier one is finished, so it gets `END`, too.
 */
export function withFinished(history: History, frontier: Frontier): Frontier {
  const finished = new Set<bigint>()
  const keys = new Keys()
  for (const { id, offset } of frontier.toSorted(byId).toReversed()) {
    const segment = findSegment(history, id)
    if (segment === undefined || (offset !== END && !keys.hasSome(segment))) continue
    finished.add(id)
    keys.add(segment)
  }
  return frontier.map((piece) => (finished.has(piece.id) ? { ...piece, offset: END } : piece))
}

function isLess(one: FrontierPiece, other: FrontierPiece): boolean {
  return one.id < other.id || (one.id === other.id && one.offset < other.offset)
}

/**
 * Segments that are at least partly between two frontiers, in the order of their ids. Those that `from` has read to their ends are not:
 * Java asks for the length of each, and truncation deletes them.
 */
export function segmentsBetween(
  history: History,
  bounds: { from: Frontier; to: Frontier },
): readonly StreamSegment[] {
  const { from, to } = bounds
  const epochs = { first: epochsOf(from).first, last: epochsOf(to).last }
  const candidates = [...segmentsBetweenEpochs(history, epochs)].toSorted(byId)
  // During a merge, a segment and its successor can both have pieces in a frontier.
  const isDivided = new Map(from.map(({ id, offset }) => [id, offset !== END]))
  const passed = overlapping(candidates, from, (segment, piece) => segment.id < piece.id)
  const later = overlapping(candidates.toReversed(), to, (segment, piece) => segment.id > piece.id)
  return candidates.filter(({ id }) => (isDivided.get(id) ?? !passed.has(id)) && !later.has(id))
}

/** Segments that were created in `sinceEpoch` or later and are at least partly before the frontier, in the order of their ids. */
export function segmentsBefore(
  history: History,
  bounds: { sinceEpoch: number; to: Frontier },
): readonly StreamSegment[] {
  const from = [{ id: BigInt(bounds.sinceEpoch) << 32n, offset: 0, low: 0, high: 1 }]
  return segmentsBetween(history, { from, to: bounds.to })
}

/**
 * Segments that a reader finishes before it comes to one of the frontier, although for some of their keys the frontier is still in them or
 * before them. No reader is at such a place, unless it is at their ends.
 */
export function overtakenBy(history: History, frontier: Frontier): ReadonlySet<bigint> {
  const named = new Set(frontier.map(({ id }) => id))
  const reached = new Keys()
  const ancestors: StreamSegment[] = []
  for (const segment of [...segmentsBetweenEpochs(history, epochsOf(frontier))].toSorted(byId).toReversed()) {
    const isAncestor = reached.hasSome(segment)
    if (isAncestor) ancestors.push(segment)
    if (isAncestor || named.has(segment.id)) reached.add(segment)
  }
  return overlapping(ancestors, frontier, (segment, piece) => segment.id >= piece.id)
}

/** The epochs in which the earliest and the latest segment of the frontier were created. */
export function epochsOf(frontier: Frontier): { readonly first: number; readonly last: number } {
  let [first, last] = [Number.POSITIVE_INFINITY, 0]
  for (const { id } of frontier) {
    const epoch = Number(id >> 32n)
    first = Math.min(first, epoch)
    last = Math.max(last, epoch)
  }
  return { first, last }
}

/**
 * Segments at -1 that have not been reached: the cut divides an earlier segment that has some of their keys, or one that has some is
 * not reached itself.
 */
function waitingOf(segments: readonly CutSegment[]): ReadonlySet<bigint> {
  const waiting = new Set<bigint>()
  const unread = new Keys()
  for (const segment of segments.toSorted(byId)) {
    if (segment.offset === END && !unread.hasSome(segment)) continue
    if (segment.offset === END) waiting.add(segment.id)
    unread.add(segment)
  }
  return waiting
}

function isWaiting({ offset }: FrontierPiece): boolean {
  return offset === -1
}

/** The cut that names, in place of each waiting segment, those that had its keys before and are read to their ends. */
function withPredecessors(history: History, frontier: Frontier): CutMap {
  const cut = new Map(cutOf(frontier.filter((piece) => !isWaiting(piece))))
  const waiting = frontier.filter(isWaiting)
  const { first, last } = epochsOf(waiting)
  const sealed = Map.groupBy(
    segmentsBetweenEpochs(history, { first: first - 1, last }),
    ({ sealedIn }) => sealedIn,
  )
  for (const [epoch, pieces] of Map.groupBy(waiting, ({ id }) => Number(id >> 32n)))
    eachOverlap(pieces, sealed.get(epoch)?.toSorted(byKey) ?? [], (_, { id }) => cut.set(id, -1))
  return cut
}

interface Division {
  /** Ascending; between two of them, no segment of the cut begins or ends. */
  readonly borders: readonly number[]
  /** The latest reached segment, and the next one that waits, between each border and the following one. */
  readonly latest: readonly (CutSegment | undefined)[]
  readonly next: readonly (CutSegment | undefined)[]
  /** The segment that counts there; undefined if the cut names none. */
  readonly owners: readonly (CutSegment | undefined)[]
}

function problemOf(
  reached: readonly CutSegment[],
  { borders, latest, next, owners }: Division,
): Refused | undefined {
  for (const [i, later] of next.entries()) {
    const earlier = latest[i]
    if (later === undefined || earlier === undefined || later.id > earlier.id) continue
    const ids = `${showSegmentId(later.id)} is not reached, but ${showSegmentId(earlier.id)}`
    return refuse('invalid-cut', `Segment ${ids}, which follows it, is`)
  }
  const counting = new Set(latest)
  const hidden = reached.find((segment) => segment.offset !== END && !counting.has(segment))
  if (hidden !== undefined)
    return refuse('invalid-cut', `Segments of the cut share the keys from ${hidden.low} to ${hidden.high}`)
  const gap = owners.indexOf(undefined)
  if (gap < 0) return undefined
  return refuse('invalid-cut', `The cut leaves out the keys from ${borders[gap]} to ${borders[gap + 1]}`)
}

/** Joins neighbouring keys of one segment. Keys without an owner are left out. */
function piecesOf(borders: readonly number[], owners: readonly (CutSegment | undefined)[]): Frontier {
  const pieces: FrontierPiece[] = []
  for (const [i, owner] of owners.entries()) {
    if (owner === undefined) continue
    const { id, offset } = owner
    const last = pieces.at(-1)
    const low = last?.id === id && last.high === borders[i] ? pieces.pop()!.low : borders[i]!
    pieces.push({ id, offset, low, high: borders[i + 1]! })
  }
  return pieces
}

/** Where the ranges begin and end, from 0 to 1. */
function bordersOf(ranges: readonly KeyRange[]): readonly number[] {
  const ends = new Float64Array(ranges.length * 2 + 1).fill(1)
  for (let i = 0; i < ranges.length; i++) {
    ends[i * 2] = ranges[i]!.low
    ends[i * 2 + 1] = ranges[i]!.high
  }
  let last = 0
  const borders = [last]
  for (const end of ends.sort()) {
    if (end !== last) borders.push(end)
    last = end
  }
  return borders
}

/** For the keys between each border and the following one, the first of the segments that has them. */
function ownersOf(borders: readonly number[], segments: readonly CutSegment[]): (CutSegment | undefined)[] {
  const owners = Array.from<CutSegment | undefined>({ length: borders.length - 1 })
  const free = new Indexes(owners.length)
  for (const segment of segments) {
    const first = firstIndexWhere(borders.length, (i) => borders[i]! >= segment.low)
    for (let i = free.from(first); borders[i]! < segment.high; i = free.from(i)) {
      owners[i] = segment
      free.remove(i)
    }
  }
  return owners
}

/**
 * Ids of the segments that share keys with a piece to which they have this relation. The segments are sorted so that a piece that lacks
 * the relation to one of them lacks it to all later ones.
 */
function overlapping(
  segments: readonly StreamSegment[],
  frontier: Frontier,
  isRelated: (segment: StreamSegment, piece: FrontierPiece) => boolean,
): ReadonlySet<bigint> {
  const found = new Set<bigint>()
  const related = new Indexes(frontier.length)
  for (const segment of segments) {
    let i = firstIndexWhere(frontier.length, (index) => frontier[index]!.high > segment.low)
    for (i = related.from(i); i < frontier.length && !isRelated(segment, frontier[i]!); i = related.from(i))
      related.remove(i)
    if (i < frontier.length && frontier[i]!.low < segment.high) found.add(segment.id)
  }
  return found
}

/** A set of keys that grows. */
class Keys {
  /** Sorted; none overlap. */
  readonly #ranges: KeyRange[] = []

  hasSome({ low, high }: KeyRange): boolean {
    return (this.#ranges[this.#firstAfter(low)]?.low ?? 1) < high
  }

  add({ low, high }: KeyRange): void {
    const ranges = this.#ranges
    const first = this.#firstAfter(low)
    let next = first
    while (next < ranges.length && ranges[next]!.low < high) next++
    const shared = ranges.slice(first, next)
    const all = { low: Math.min(low, shared[0]?.low ?? 1), high: Math.max(high, shared.at(-1)?.high ?? 0) }
    ranges.splice(first, shared.length, all)
  }

  #firstAfter(key: number): number {
    return firstIndexWhere(this.#ranges.length, (i) => this.#ranges[i]!.high > key)
  }
}

/** Indexes of a list, of which some are removed. It takes nearly constant time to find the next one that is left. */
class Indexes {
  /** For each index itself or, once it is removed, a later one. */
  readonly #next: Uint32Array

  constructor(count: number) {
    this.#next = new Uint32Array(count + 1)
    for (let index = 0; index <= count; index++) this.#next[index] = index
  }

  /** The first index that is left from this one on; the length of the list if there is none. */
  from(index: number): number {
    let first = index
    while (this.#next[first]! !== first) {
      this.#next[first] = this.#next[this.#next[first]!]!
      first = this.#next[first]!
    }
    return first
  }

  remove(index: number): void {
    this.#next[index] = index + 1
  }
}

function byId(one: { readonly id: bigint }, other: { readonly id: bigint }): number {
  return one.id < other.id ? -1 : one.id > other.id ? 1 : 0
}
