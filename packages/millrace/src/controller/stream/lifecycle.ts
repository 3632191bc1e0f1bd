/**
 * The state machine of a stream, without any effects: how events change the record, and which work each state requires.
 *
 *     (nothing) --create--> creating --> active --seal--> sealing --> sealed --delete--> deleting --> (nothing)
 *                                        active --truncate--> truncating --> active
 *                                        active --scale, configure--> scaling --> active
 *                                        active --roll--> rolling --> rolled --> active
 *
 * Arrows without a name are taken when the work of a state is done (`afterWork`). The work follows from the record alone and can
 * be repeated, so after a crash the next call for the stream finishes it.
 * A change of the configuration needs `scaling` only if it asks for another number of segments.
 *
 * A scale adds its epoch to the history first, then creates the new segments, and seals the old ones last. Clients that find a
 * segment sealed therefore always find its successors.
 *
 * A roll commits transactions that were opened before the stream scaled. It duplicates the segments of their epoch, merges the
 * transactions into the duplicates and seals these. Only then does the history get both epochs, and the current segments are
 * sealed in favour of their own duplicates. Readers and writers wait only for this second, short part.
 */
import { assert, unreachable } from '../../base/assert.ts'
import type { CutMap, RetentionPolicy, ScalingPolicy } from '../../protocol/controller/messages.ts'
import { ScaleType } from '../../protocol/controller/messages.ts'
import { splitEvenly } from '../../protocol/key-range.ts'
import { showSegmentId } from '../../protocol/names.ts'
import { planScale, type ScaleRequest } from './plan.ts'
import { refuse, type Refused } from './refusal.ts'
import type { Subscriber } from './subscribers.ts'
import { forgetPassed } from './forgetting.ts'
import {
  cutOf,
  END,
  epochsOf,
  type Frontier,
  frontierOf,
  headCut,
  isBefore,
  overtakenBy,
  segmentsBefore,
  segmentsBetween,
  withEndsOf,
} from './cut.ts'
import {
  currentEpoch,
  currentSegments,
  everySegment,
  findSegment,
  firstEpoch,
  firstNumber,
  type History,
  nextSegmentNumber,
  rolledHistory,
  rolledSegments,
  scaledHistory,
  segmentsOfEpoch,
} from './history.ts'
import { type EpochCause, newSegment, type StreamSegment } from './segment.ts'

export interface StreamSettings {
  readonly scalingPolicy: ScalingPolicy
  readonly retentionPolicy: RetentionPolicy | undefined
  readonly tags: readonly string[]
  readonly timestampAggregationTimeout: bigint
  readonly rolloverSizeBytes: bigint
}

export type StreamState =
  | { readonly kind: 'creating' }
  | { readonly kind: 'active' }
  /**
   * The stream begins at `cut` already. `obsolete` are the segments that are entirely before it, `pages` those of the past that the
   * history has forgotten.
   */
  | {
      readonly kind: 'truncating'
      readonly cut: CutMap
      readonly obsolete: Obsolete
      readonly pages?: readonly string[]
    }
  /** The current epoch is the new one. */
  | { readonly kind: 'scaling' }
  /** The two epochs of the roll are not in the history yet. */
  | ({ readonly kind: 'rolling'; readonly startedAtMs: number } & Roll)
  /** The two epochs of the roll are in the history. The fields of the roll are stored, but no longer used. */
  | ({ readonly kind: 'rolled' } & Roll)
  | { readonly kind: 'sealing' }
  | { readonly kind: 'sealed' }
  | { readonly kind: 'deleting' }

/** Ids of segments or, if there are too many for the record, the earliest epoch in which one of them was created. */
export type Obsolete = readonly bigint[] | { readonly sinceEpoch: number }

/** Transactions of one epoch, in the order of their commits. Ids are 32 hexadecimal digits. */
export interface Roll {
  readonly epoch: number
  readonly transactions: readonly string[]
}

export interface StreamRecord extends History {
  readonly state: StreamState
  readonly createdAtMs: number
  readonly settings: StreamSettings
  /** Whether it has a mark stream, which holds its watermarks. Mark streams have none. */
  readonly hasMark: boolean
  /** Where the stream begins; undefined if it begins with its first epoch, and while it is being truncated. */
  readonly truncatedAt: CutMap | undefined
  /** Only in records of versions that had no table for them. Whatever is done with the stream, they move there first. */
  readonly subscribers?: readonly Subscriber[]
}

/** Events that end a stream which may still have transactions. */
export type StreamEnd = ({ readonly kind: 'seal' } | { readonly kind: 'delete'; readonly force: true }) &
  IncarnationGuard

export type StreamEvent = StreamEnd | (StreamUpdate & IncarnationGuard)

/** Which stream a call is about: the one that existed when it was made, not one that another program has created since. */
export interface IncarnationGuard {
  /** A segment of it has this number. Those of later streams of the same name have greater ones. */
  readonly segmentNumber?: number | undefined
}

/** With `keepsScaling`, the stream keeps its scaling policy and its segments, whatever the settings say; with `keepsRetention`, its retention. */
interface Configuration {
  readonly settings: StreamSettings
  readonly keepsScaling?: boolean
  readonly keepsRetention?: boolean
}

export type StreamUpdate =
  | ({ readonly kind: 'configure'; readonly nowMs: number } & Configuration)
  /** Epochs from `inUseSince` on may have transactions. */
  | {
      readonly kind: 'truncate'
      readonly cut: CutMap
      readonly inUseSince: number
      readonly pagesKept?: number | undefined
    }
  | ({ readonly kind: 'scale'; readonly nowMs: number } & Scale)
  | ({ readonly kind: 'roll'; readonly nowMs: number } & Roll)
  /** Refused unless the stream is sealed. */
  | { readonly kind: 'delete'; readonly force: false }

export interface Scale extends ScaleRequest {
  readonly cause: EpochCause
  readonly detail?: string | undefined
}

/** The next record; the same object if nothing changes. */
export type StreamChange = { readonly record: StreamRecord } | Refused

export type SegmentWork =
  | { readonly kind: 'create-segment' | 'seal-segment' | 'delete-segment'; readonly id: bigint }
  | { readonly kind: 'truncate-segment'; readonly id: bigint; readonly offset: number }
  | ({ readonly kind: 'merge-transactions' } & Merge)
  /** Deletes the events that an aborted transaction wrote for the segment. */
  | { readonly kind: 'drop-transaction'; readonly id: bigint; readonly transaction: string }

/** Merges the events that transactions wrote for the segment `from` into the segment `id`, in the order of the transactions. */
export interface Merge {
  readonly from: bigint
  readonly id: bigint
  readonly transactions: readonly string[]
}

export type StreamWork =
  | SegmentWork
  | { readonly kind: 'create-mark' | 'delete-mark' | 'welcome-subscribers' | 'dismiss-subscribers' }
  | { readonly kind: 'move-subscribers'; readonly subscribers: readonly Subscriber[] }
  | { readonly kind: 'remove-pages'; readonly pages: readonly string[] }
  /** `nextNumber` is for the first segment of the next stream of this name. */
  | { readonly kind: 'put-tombstone'; readonly nextNumber: number }

export function newStream(birth: {
  settings: StreamSettings
  firstNumber: number
  hasMark: boolean
  nowMs: number
}): StreamRecord {
  const { settings, firstNumber, hasMark, nowMs } = birth
  const count = settings.scalingPolicy.minNumSegments
  return {
    state: { kind: 'creating' },
    createdAtMs: nowMs,
    settings,
    hasMark,
    ...firstEpoch({ number: firstNumber, count, startedAtMs: nowMs }),
    truncatedAt: undefined,
  }
}

export function matchesIncarnation(
  record: StreamRecord,
  { segmentNumber = Infinity }: IncarnationGuard,
): boolean {
  return firstNumber(record) <= segmentNumber
}

export function haveSameRetention(one: StreamRecord, other: StreamRecord): boolean {
  const [a, b] = [one.settings.retentionPolicy, other.settings.retentionPolicy]
  return (
    a?.retentionType === b?.retentionType &&
    a?.retentionParam === b?.retentionParam &&
    a?.retentionMax === b?.retentionMax
  )
}

/** Whether work remains to be done before the record can change again. */
export function hasWork(record: StreamRecord): boolean {
  return (
    record.subscribers !== undefined || (record.state.kind !== 'active' && record.state.kind !== 'sealed')
  )
}

/** Whether readers can use the record although work remains: until a roll has merged, the segments stay the same. */
export function isReadable(record: StreamRecord): boolean {
  return record.state.kind === 'rolling'
}

/** Applies an event to a record without remaining work. */
export function changeStream(record: StreamRecord, event: StreamEvent): StreamChange {
  switch (event.kind) {
    case 'configure':
      return configure(record, event)
    case 'truncate':
      return truncate(record, event)
    case 'scale':
      return scale(record, event)
    case 'roll': {
      if (record.state.kind === 'sealed') return refuse('sealed', 'A sealed stream accepts no commits')
      const { epoch, transactions, nowMs } = event
      return { record: { ...record, state: { kind: 'rolling', epoch, transactions, startedAtMs: nowMs } } }
    }
    case 'seal':
      if (record.state.kind === 'sealed') return { record }
      return { record: { ...record, state: { kind: 'sealing' } } }
    case 'delete':
      if (record.state.kind !== 'sealed' && !event.force)
        return refuse('not-sealed', 'Only a sealed stream can be deleted')
      return { record: { ...record, state: { kind: 'deleting' } } }
    default:
      return unreachable(event)
  }
}

/** Stages run one after the other; the work inside a stage can be done in any order. */
export function workOf(record: StreamRecord): readonly (readonly StreamWork[])[] {
  const { state, subscribers } = record
  if (subscribers !== undefined) return [[{ kind: 'move-subscribers', subscribers }]]
  switch (state.kind) {
    case 'active':
    case 'sealed':
      return []
    case 'creating':
      return [
        each('create-segment', currentSegments(record)),
        record.hasMark ? [{ kind: 'create-mark' }, { kind: 'welcome-subscribers' }] : [],
      ]
    case 'truncating':
      return [
        // Offset 0 leaves the whole segment. Those at -1 were read to their ends, and are among the obsolete ones below.
        [...state.cut]
          .filter(([, offset]) => offset > 0)
          .map(([id, offset]) => ({ kind: 'truncate-segment', id, offset }) as const),
        [
          ...obsoleteIds(record, state.obsolete).map((id) => ({ kind: 'delete-segment', id }) as const),
          ...(state.pages === undefined ? [] : [{ kind: 'remove-pages', pages: state.pages } as const]),
        ],
      ]
    case 'scaling': {
      const epoch = currentEpoch(record)
      const created = currentSegments(record).filter((segment) => segment.epoch === epoch)
      return [each('create-segment', created), each('seal-segment', sealedBy(record, epoch))]
    }
    case 'rolling': {
      const { again, current } = rolledSegments(record, state.epoch)
      const parts = segmentsOfEpoch(record, state.epoch) ?? []
      const merges = parts.map(({ id: from }, i) => {
        return {
          kind: 'merge-transactions',
          id: again[i]!.id,
          from,
          transactions: state.transactions,
        } as const
      })
      return [each('create-segment', [...again, ...current]), merges, each('seal-segment', again)]
    }
    case 'rolled':
      return [each('seal-segment', sealedBy(record, currentEpoch(record) - 1))]
    case 'sealing':
      return [each('seal-segment', currentSegments(record))]
    case 'deleting':
      return [
        // Comes first: once any segment is deleted, no later stream of the same name may use its number.
        [{ kind: 'put-tombstone', nextNumber: nextSegmentNumber(record) }],
        [{ kind: 'dismiss-subscribers' }, ...(record.hasMark ? [{ kind: 'delete-mark' } as const] : [])],
        each('delete-segment', [...everySegment(record)]),
      ]
    default:
      return unreachable(state)
  }
}

/**
 * Gives segments that a damaged container does not take other numbers, and with them other containers: no client knows them yet. The
 * copies of a roll have to stay where the original is. Undefined if there is nothing to change.
 */
export function renumbered(record: StreamRecord, blocked: readonly SegmentWork[]): StreamRecord | undefined {
  if (record.state.kind !== 'creating' && record.state.kind !== 'scaling') return undefined
  const ids = new Set(blocked.flatMap(({ kind, id }) => (kind === 'create-segment' ? [id] : [])))
  if (ids.size === 0) return undefined
  let number = nextSegmentNumber(record)
  const segments = record.segments.map((segment) =>
    ids.has(segment.id) ? newSegment({ ...segment, number: number++ }) : segment,
  )
  // The table of its subscribers has the first number, and was chosen since it is not damaged.
  const forgotten = record.forgotten ?? { before: 0, firstNumber: firstNumber(record) }
  return { ...record, forgotten, segments }
}

/** The record once the work of its state is done; undefined if the stream is deleted. */
export function afterWork(record: StreamRecord): StreamRecord | undefined {
  const { state, subscribers, ...rest } = record
  if (subscribers !== undefined) return { state, ...rest }
  switch (state.kind) {
    case 'active':
    case 'sealed':
      return record
    case 'creating':
    case 'scaling':
    case 'rolled':
      return { ...record, state: { kind: 'active' } }
    case 'rolling': {
      const { epoch, transactions, startedAtMs } = state
      const history = rolledHistory(record, epoch, { startedAtMs, cause: 'commit' })
      return { ...record, ...history, state: { kind: 'rolled', epoch, transactions } }
    }
    case 'truncating':
      return { ...record, state: { kind: 'active' }, truncatedAt: state.cut }
    case 'sealing':
      return { ...record, state: { kind: 'sealed' } }
    case 'deleting':
      return undefined
    default:
      return unreachable(state)
  }
}

/** Where the stream begins. */
export function headOf(record: StreamRecord): Frontier {
  const cut = record.state.kind === 'truncating' ? record.state.cut : record.truncatedAt
  const head = frontierOf(record, headCut(record, cut))
  assert(!('refused' in head), 'The stored cut belongs to the stream')
  return head
}

function each(
  kind: 'create-segment' | 'seal-segment' | 'delete-segment',
  segments: readonly StreamSegment[],
): readonly StreamWork[] {
  return segments.map(({ id }) => ({ kind, id }))
}

/** Segments that are open in the previous epoch but not in this one. */
function sealedBy(record: StreamRecord, epoch: number): readonly StreamSegment[] {
  return (segmentsOfEpoch(record, epoch - 1) ?? []).filter(({ sealedIn }) => sealedIn === epoch)
}

/** If the policy requires another number of segments, the key space is divided anew, as in Pravega. */
function configure(record: StreamRecord, event: Configuration & { nowMs: number }): StreamChange {
  if (record.state.kind === 'sealed')
    return refuse('sealed', 'The configuration of a sealed stream cannot change')
  const { nowMs } = event
  const { retentionPolicy } = event.keepsRetention === true ? record.settings : event.settings
  const settings = { ...event.settings, retentionPolicy }
  if (event.keepsScaling === true) {
    const { scalingPolicy } = record.settings
    return { record: { ...record, settings: { ...settings, scalingPolicy } } }
  }
  const { scaleType, minNumSegments } = settings.scalingPolicy
  const open = currentSegments(record)
  const isFixed = scaleType === ScaleType.FIXED_NUM_SEGMENTS
  const isServed = isFixed ? open.length === minNumSegments : open.length >= minNumSegments
  if (isServed) return { record: { ...record, settings } }
  const seal = open.map(({ id }) => id)
  const detail = `${isFixed ? '' : 'at least '}${minNumSegments} segments instead of ${open.length}`
  const into = splitEvenly(minNumSegments)
  return scale({ ...record, settings }, { seal, into, nowMs, cause: 'policy', detail })
}

function scale(record: StreamRecord, event: Scale & { nowMs: number }): StreamChange {
  if (record.state.kind === 'sealed') return refuse('sealed', 'A sealed stream cannot scale')
  const plan = planScale(record, event, record.settings.scalingPolicy.minNumSegments)
  if ('refused' in plan) return plan
  const { nowMs: startedAtMs, cause, detail } = event
  const history = scaledHistory(record, { ...plan, began: { startedAtMs, cause, detail } })
  return { record: { ...record, ...history, state: { kind: 'scaling' } } }
}

function truncate(
  record: StreamRecord,
  { cut, inUseSince, pagesKept }: StreamEvent & { kind: 'truncate' },
): StreamChange {
  if (record.state.kind === 'sealed') return refuse('sealed', 'A sealed stream cannot be truncated')
  const from = headOf(record)
  const to = frontierOf(record, withEndsOf(cutOf(from), cut))
  if ('refused' in to) return to
  const open = to.find(({ id, offset }) => offset === END && findSegment(record, id)?.sealedIn === undefined)
  if (open !== undefined)
    return refuse(
      'invalid-cut',
      `Segment ${showSegmentId(open.id)} still takes events, so that its end is not known`,
    )
  if (isBefore(to, from)) return refuse('backwards-cut', 'The stream begins after this cut')
  if (!isBefore(from, to)) return { record }
  const head = cutOf(to)
  // A segment that the cut passes over would be deleted, and nobody would get from the head to those that follow it.
  const skipped = [...overtakenBy(record, to)].find((id) => !head.has(id))
  if (skipped !== undefined)
    return refuse(
      'invalid-cut',
      `The cut passes over segment ${showSegmentId(skipped)} for only some of its keys`,
    )
  const passed = withoutDivided(segmentsBetween(record, { from, to }), to)
  const obsolete = passed.length <= OBSOLETE_IDS_MAX ? passed : { sinceEpoch: epochsOf(from).first }
  // What this truncation passes is still to be deleted, so only what earlier ones have passed is forgotten.
  const { history, pages } = forgetPassed(record, { head: from, inUseSince, pagesKept })
  const state = {
    kind: 'truncating',
    cut: head,
    obsolete,
    ...(pages.length === 0 ? {} : { pages }),
  } as const
  // The old cut is no longer needed. With both cuts, the record of a stream with many segments could be too large.
  return { record: { ...record, ...history, truncatedAt: undefined, state } }
}

/** More would not fit into the record of a stream with many segments. */
const OBSOLETE_IDS_MAX = 1000

/** `sinceEpoch` can also yield segments that earlier truncations have deleted. */
function obsoleteIds(record: StreamRecord, obsolete: Obsolete): readonly bigint[] {
  if (!('sinceEpoch' in obsolete)) return obsolete
  const to = headOf(record)
  return withoutDivided(segmentsBefore(record, { sinceEpoch: obsolete.sinceEpoch, to }), to)
}

/** The ids of the segments of which nothing is after the frontier. */
function withoutDivided(segments: readonly StreamSegment[], frontier: Frontier): readonly bigint[] {
  const divided = new Set(frontier.filter(({ offset }) => offset !== END).map(({ id }) => id))
  return segments.flatMap(({ id }) => (divided.has(id) ? [] : [id]))
}
