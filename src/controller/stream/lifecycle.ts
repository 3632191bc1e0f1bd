/**
 * The pure state machine of a stream: how events change the record, and which work each state requires.
 *
 *     (nothing) --create--> creating --> active --seal--> sealing --> sealed --delete--> deleting --> (nothing)
 *                                        active --truncate--> truncating --> active
 *                                        sealed --truncate--> truncating --> sealed
 *                                        active --scale, configure--> scaling --> active
 *                                        active --roll--> rolling --> rolled --> active
 *                                        active, sealed --expire--> expiring --> deleting
 *                                                                   expiring --> unfencing --> active, sealed
 *
 * An unlabelled transition happens when the work of a state is done (`afterWork`). The work is idempotent and derived
 * from the record alone, so after a crash the next call on the stream finishes it. A configuration change goes through
 * `scaling` only if it requires a different number of segments. A new tiering policy is applied to the existing
 * segments first, in either state.
 *
 * A scale adds its epoch to the history, then creates the new segments, and seals the old ones last. A client that
 * finds a segment sealed therefore always finds its successors.
 *
 * If Java's writers could not follow a scale or a roll (plan.ts), a scale first splits the segments at the other epoch's
 * boundaries. After that scale, or after the roll, the record's `nextScale` merges the parts.
 *
 * A roll commits transactions that were opened before the stream scaled. It duplicates the segments of their epoch,
 * merges the transactions into the duplicates and seals them. It then adds both epochs to the history and replaces the
 * current segments with their own duplicates. Readers and writers wait only for this short second phase.
 */
import { assert, unreachable } from '../../base/assert.ts'
import type {
  CutMap,
  RetentionPolicy,
  ScalingPolicy,
  TieringPolicy,
} from '../../protocol/controller/messages.ts'
import { ScaleType } from '../../protocol/controller/messages.ts'
import type { Continuation, Continues } from '../../protocol/admin/aliases.ts'
import type { Fork } from '../../protocol/admin/mirror-rounds.ts'
import type { ExpiryObstacle, StreamKind } from '../../protocol/admin/policy.ts'
import type { StreamQueues } from '../../protocol/admin/queues.ts'
import { cutAt, joined, type KeyRange, splitWithin } from '../../protocol/key-range.ts'
import { SEGMENTS_MAX } from '../../protocol/limits.ts'
import { showSegmentId } from '../../protocol/names.ts'
import { STATE_TAG } from '../../protocol/serialization/state-changes.ts'
import { isCompacted, isDeleting } from '../../protocol/kafka/topics.ts'
import { isExplicit, type PermitFor } from './deleters.ts'
import { bordersOf, type Layout, numbering, type TopicRecord } from './partitions.ts'
import type { MirrorRecord, StagedRound } from './mirror.ts'
import { mayHangJavaWriter, partsOf, planScale, type ScaleRequest } from './plan.ts'
import { refuse, type Refused } from './refusal.ts'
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
  tailFrontier,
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
  overlapping,
  rolledHistory,
  rolledSegments,
  scaledHistory,
  segmentsOfEpoch,
} from './history.ts'
import { type Epoch, type EpochCause, newSegment, type StreamSegment } from './segment.ts'

export interface StreamSettings {
  readonly scalingPolicy: ScalingPolicy
  /** See `retentionInForce`. */
  readonly retentionPolicy: RetentionPolicy | undefined
  /** Set if nobody chose the limit by age, or its absence. It was copied from the server's default, and does not follow that. */
  readonly hasDefaultAge?: true
  readonly tags: readonly string[]
  readonly timestampAggregationTimeout: bigint
  readonly rolloverSizeBytes: bigint
  readonly tiering?: TieringPolicy
  /** For each segment. */
  readonly guaranteedBytesPerSecond?: bigint
  /** Absent for `off`. It reaches the segments together with the tiering policy. */
  readonly validate?: 'id' | 'full'
  /** Fixed at creation. Absent for a plain stream. */
  readonly kind?: StreamKind
  /** Only for the kind `metadata`. It is the opposite of `exposeEnvelopes`. */
  readonly hidesEnvelopes?: true
  /** Set once a topic has `compact`, and never removed, because its homes may have gaps from then on. */
  readonly wasCompacted?: true
  /** See the role `protected` in rules.ts. A new mirror takes it from its source, and then each site sets its own. */
  readonly isProtected?: true
  /** Like retention, it is not copied to mirrors. */
  readonly expireAfterMs?: bigint
  /** Absent for the default. Mirrors follow their source. */
  readonly idempotencyMs?: number
}

export type Permit = PermitFor<StreamRecord>

declare const PERMITTED: unique symbol

/** Marks the states that delete events, for the compiler only. Only `changeStream` makes them, and it needs a permit. */
interface Permitted {
  readonly [PERMITTED]: true
}

export type StreamState =
  /** With `takesWrites`, clients learn of the segments as soon as they exist, so those may already have events. */
  | { readonly kind: 'creating'; readonly takesWrites?: true }
  | { readonly kind: 'active' }
  /**
   * The stream already begins at `cut`. `obsolete` lists the segments entirely before it, and `pages` the history pages
   * that were dropped.
   */
  | ({
      readonly kind: 'truncating'
      readonly cut: CutMap
      readonly obsolete: Obsolete
      readonly pages?: readonly string[]
      readonly isSealed?: true
      /** See `isExplicit`. */
      readonly erases?: true
    } & Permitted)
  /** The current epoch is the new one. `roll` follows it. */
  | { readonly kind: 'scaling'; readonly roll?: Roll & { readonly startedAtMs: number } }
  /** The two epochs of the roll are not in the history yet. */
  | ({ readonly kind: 'rolling'; readonly startedAtMs: number } & Roll)
  /** The two epochs of the roll are in the history. The fields of the roll are stored, but no longer used. */
  | ({ readonly kind: 'rolled' } & Roll)
  | { readonly kind: 'sealing' }
  | { readonly kind: 'sealed' }
  /** See expiry/expirer.ts. Only `ExpiryHooks.confirm` leads to `deleting`. */
  | { readonly kind: 'expiring' | 'unfencing'; readonly isSealed?: true }
  | ({ readonly kind: 'deleting'; readonly isExpired?: true } & Permitted)

/** Segment ids or, if there are too many for the record, the earliest epoch that created one of them. */
export type Obsolete = readonly bigint[] | { readonly sinceEpoch: number }

/** Transactions of one epoch, in the order of their commits. Ids are 32 hexadecimal digits. */
export interface Roll {
  readonly epoch: number
  readonly transactions: readonly string[]
}

/** New segments, sorted by key. They replace the open ones that they overlap. */
interface NewEpoch {
  readonly into: readonly KeyRange[]
  readonly began: Omit<Epoch, 'epoch'>
}

/** Both times are in store time. */
export interface ExpiryRecord {
  /** The period starts no earlier: when the setting took effect, or the last write to a segment that was truncated away. */
  readonly sinceMs: number
  /** The store in which the period began. A restored store has another id, and a rollback adds `@VERSION`. */
  readonly storeId: string
  /** The next check. `EXPIRING_TABLE` has an entry with this time. */
  readonly dueMs: number
  /** What kept the stream at its last check, although its period was over. */
  readonly obstacle?: ExpiryObstacle | undefined
  /** The queue that kept it then. */
  readonly queue?: string | undefined
}

export interface StreamRecord extends History {
  readonly state: StreamState
  readonly createdAtMs: number
  readonly settings: StreamSettings
  /** A client has created it under the name of a group's state or of watermarks. Quotas count it like any stream. */
  readonly isOfClient?: boolean
  /** The head of the stream. Undefined if it was never truncated, and during a truncation. */
  readonly truncatedAt: CutMap | undefined
  /** The stream once had its `dotted` name, with the segment numbers below this. A later stream of that name has none of them. */
  readonly dottedBelow?: number
  /** In a store that may have lost writes: the era in which the stream left the lost history. See lost-history.ts. */
  readonly era?: number
  /** Ends an intermediate epoch, once the pending work is done. */
  readonly nextScale?: NewEpoch
  /** The time of the last write to the segments that truncations have deleted. */
  readonly truncatedWriteMs?: number
  /** By segment id, oldest first. See deleted-lengths.ts. */
  readonly deletedLengths?: CutMap
  /** Present while `periodInForce` is defined. */
  readonly expiry?: ExpiryRecord | undefined
  /** The latest value of the segments' attribute `FENCE`. Absent for 0. */
  readonly fence?: number
  /** What DeleteRecords has asked to truncate, while it waits. It is never mirrored. See `TopicCalls.truncate`. */
  readonly pendingCut?: CutMap | undefined
  /** Some segments may still have an earlier tiering policy, `validate` or read-only state. */
  readonly hasPendingAttributes?: true
  /** Present for the kind `topic`, and for another stream once Kafka's clients have used it. */
  readonly topic?: TopicRecord
  /** Absent if the stream has never had a queue. */
  readonly queues?: StreamQueues
  /** Set when the switch of an alias seals the stream. */
  readonly continuedIn?: Continuation
  /** The latest switch to this stream. It was only begun unless that stream's `continuedIn` agrees. */
  readonly continues?: Continues
  /** Present while the stream is a read-only copy of a stream at another site. */
  readonly mirror?: MirrorRecord | undefined
  /** Set once another site has had a hold on the stream. Without it, a corrupt table of subscribers hides no mirror. */
  readonly wasMirrored?: true
  /** Set before a group's steps first write to the stream. The order of their events says nothing about their times. */
  readonly hasSteps?: true
  /** Rises with each promotion of a mirror. Absent for 0. */
  readonly term?: number
  /** The wall-clock time of the last promotion or `restoreStream` at this site. */
  readonly promotedAtMs?: number
  /** Set once the stream has stepped down at this site. */
  readonly wasSource?: true
  /** The forced promotions that led to this stream. */
  readonly forks?: readonly Fork[] | undefined
  /** The old source of a forced promotion, until it has been told to step down. */
  readonly fencing?: (Pick<MirrorRecord, 'site' | 'groups'> & { readonly term: number }) | undefined
  /** The id of the store from which `restoreStream` has brought the stream back. */
  readonly restoredFrom?: string | undefined
  /** Set by a promotion, until the stream that continues this one is promoted too. */
  readonly promotesNext?: { readonly force: boolean } | undefined
}

/** What a user can ask of a stream. These are the columns of the table in rules.ts. */
export type ChangeKind =
  | 'configure'
  | 'setRetention'
  | 'trimPartition'
  | 'configureTopic'
  | 'compact'
  | 'scale'
  | 'addPartitions'
  | 'addQueue'
  | 'truncate'
  | 'seal'
  | 'delete'
  | 'expire'
  | 'point'
  | 'switchFrom'
  | 'switchTo'
  | 'promote'
  | 'stepDown'
  | 'deleteMirror'

/** Events that end a stream which may still have transactions. */
export type StreamEnd = (
  | { readonly kind: 'seal'; readonly continuedIn?: Continuation }
  /** Without `as`, it is part of deleting a scope, a group or another stream, and no rule refuses it. */
  | {
      readonly kind: 'delete'
      readonly force: true
      readonly permit: Permit
      readonly as?: 'deleteMirror' | 'sealAndDelete' | 'expire'
    }
  | Extract<StreamUpdate, { kind: 'change' }>
) &
  IncarnationGuard

export type StreamEvent = StreamEnd | (StreamUpdate & IncarnationGuard)

/** Pins a call to one incarnation of a stream, so that it cannot affect a stream re-created under the same name. */
export interface IncarnationGuard {
  /** The number of any segment of that incarnation. Later incarnations have only greater numbers. */
  readonly segmentNumber?: number | undefined
}

/** An absent setting stays as it is. One that is present and undefined is removed. */
export type SettingsPatch = {
  readonly [Name in keyof StreamSettings]?:
    | StreamSettings[Name]
    | (undefined extends StreamSettings[Name] ? undefined : never)
}

export type StreamUpdate =
  | { readonly kind: 'configure'; readonly settings: SettingsPatch; readonly nowMs: number }
  /** Epochs from `inUseSince` on may have transactions. */
  | {
      readonly kind: 'truncate'
      readonly cut: CutMap
      readonly permit: Permit
      readonly inUseSince: number
      readonly pagesKept?: number | undefined
    }
  | ({ readonly kind: 'scale'; readonly nowMs: number } & Scale)
  | ({ readonly kind: 'roll'; readonly nowMs: number } & Roll)
  /** Composes other events, and changes of `topic` and `mirror`. No rule refuses `progress`: a mirror's bookkeeping, or a fence. */
  | {
      readonly kind: 'change'
      readonly as: ChangeKind | 'progress'
      readonly to: (record: StreamRecord) => StreamChange
    }
  /** Refused unless the stream is sealed. */
  | { readonly kind: 'delete'; readonly force: false; readonly permit: Permit }

export interface Scale extends ScaleRequest {
  readonly cause: EpochCause
  readonly detail?: string | undefined
  /** No writer needs this split, so it may use only half of the scope's quota of segments. */
  readonly isOptional?: boolean | undefined
  /** No new segment gets a lower number. */
  readonly leastNumber?: number
}

/** The next record, which is the same object if nothing changes. It has a `permit` if it deletes events. */
export type StreamChange = { readonly record: StreamRecord; readonly permit?: Permit } | Refused

export type SegmentWork =
  /** For a home of a topic, it also creates the order log with the number `orderLog`. */
  | { readonly kind: 'create-segment'; readonly id: bigint; readonly orderLog?: number }
  | {
      readonly kind: 'set-tiering' | 'seal-segment' | 'delete-segment'
      readonly id: bigint
    }
  /** Raises `FENCE` to the value, also on the order log with the number `orderLog`. */
  | {
      readonly kind: 'set-fence'
      readonly id: bigint
      readonly value: number
      readonly orderLog?: number | undefined
    }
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
  | { readonly kind: 'delete-mark' | 'attach-subscribers' | 'detach-subscribers' }
  | { readonly kind: 'continue-subscribers'; readonly to: Continuation }
  | { readonly kind: 'delete-partition' | 'set-partition-tiering'; readonly home: number }
  | { readonly kind: 'delete-staging'; readonly segment: string; readonly transaction: string }
  | { readonly kind: 'remove-pages'; readonly pages: readonly string[] }
  /** `nextNumber` is for the first segment of the next stream of this name. */
  | { readonly kind: 'put-tombstone'; readonly nextNumber: number; readonly firstNumber: number }

export function newStream(options: {
  settings: StreamSettings
  firstNumber: number
  nowMs: number
}): StreamRecord {
  const { settings, firstNumber, nowMs } = options
  const count = settings.scalingPolicy.minNumSegments
  return {
    state: { kind: 'creating' },
    createdAtMs: nowMs,
    settings,
    ...firstEpoch({ number: firstNumber, count, startedAtMs: nowMs }),
    truncatedAt: undefined,
  }
}

/** Makes each segment of a new topic the home of a partition. A mirror has the partitions of its source. */
export function withFirstLayout(
  record: StreamRecord,
  place: Omit<Layout, 'partitions'> | undefined,
): StreamRecord {
  if (record.settings.kind !== 'topic' || record.mirror !== undefined || place === undefined) return record
  const partitions = currentSegments(record).map(({ low, number }) => ({ low, home: number, sinceEpoch: 0 }))
  return { ...record, topic: { configs: {}, ...record.topic, layout: { ...place, partitions } } }
}

export function matchesIncarnation(
  record: StreamRecord,
  { segmentNumber = Infinity }: IncarnationGuard,
): boolean {
  return firstNumber(record) <= segmentNumber
}

/**
 * As in Kafka, the retention of a topic that is only compacted is stored, but applies only once the topic deletes too. The
 * mirror of a compacted topic has the head of its source. A state may have a policy from before its tag.
 */
export function appliesRetention(record: StreamRecord): boolean {
  const configs = record.topic?.configs ?? {}
  return (
    isDeleting(configs) && (record.mirror === undefined || !isCompacted(configs)) && !isSharedState(record)
  )
}

/** Only the clients of a `store.state()` know which of its changes a snapshot has replaced. */
export function isSharedState({ settings }: StreamRecord): boolean {
  return settings.tags.includes(STATE_TAG)
}

export function retentionInForce(record: StreamRecord): RetentionPolicy | undefined {
  return appliesRetention(record) ? record.settings.retentionPolicy : undefined
}

export function haveSameRetention(one: StreamRecord, other: StreamRecord): boolean {
  return isSameRetention(retentionInForce(one), retentionInForce(other))
}

export function isSameRetention(a: RetentionPolicy | undefined, b: RetentionPolicy | undefined): boolean {
  return (
    a?.retentionType === b?.retentionType &&
    a?.retentionParam === b?.retentionParam &&
    a?.retentionMax === b?.retentionMax &&
    a?.sizeLimit?.retentionParam === b?.sizeLimit?.retentionParam &&
    a?.sizeLimit?.retentionMax === b?.sizeLimit?.retentionMax
  )
}

/** Whether work remains to be done before the record can change again. */
export function hasWork(record: StreamRecord): boolean {
  return (
    record.hasPendingAttributes === true || (record.state.kind !== 'active' && record.state.kind !== 'sealed')
  )
}

/** Whether readers can use the record despite pending work. The segments do not change until a roll has merged. */
export function isReadable(record: StreamRecord): boolean {
  return record.state.kind === 'rolling'
}

/** Applies an event to a record without pending work. The rules between features must have allowed it. */
export function changeStream(record: StreamRecord, event: StreamEvent): StreamChange {
  switch (event.kind) {
    case 'configure':
      return configure(record, event)
    case 'truncate':
      return truncate(record, event)
    case 'scale':
      return scale(record, event)
    case 'change':
      return event.to(record)
    case 'roll':
      return roll(record, event)
    case 'seal':
      return seal(record, event.continuedIn)
    case 'delete':
      return deletion(record, event.permit)
    default:
      return unreachable(event)
  }
}

export function deletion(record: StreamRecord, permit: Permit): { record: StreamRecord; permit: Permit } {
  const state = { kind: 'deleting', ...(record.state.kind === 'expiring' && { isExpired: true }) }
  return { record: { ...record, state: state as StreamState }, permit }
}

/** The pending work in stages. Stages run sequentially, and the work within a stage in any order. */
export function workOf(record: StreamRecord): readonly (readonly StreamWork[])[] {
  const { state } = record
  if (record.hasPendingAttributes)
    return [
      [...each('set-tiering', retainedSegments(record)), ...eachPartition('set-partition-tiering', record)],
    ]
  switch (state.kind) {
    case 'active':
    case 'sealed':
    case 'expiring':
      return []
    case 'unfencing':
      return [eachFence(record)]
    case 'creating':
      return [eachCreation(record, currentSegments(record)), [{ kind: 'attach-subscribers' }]]
    case 'truncating':
      return [
        // Offset 0 keeps the whole segment. Segments at -1 are fully read and are deleted as obsolete below.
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
      return [eachCreation(record, created), each('seal-segment', sealedBy(record, epoch))]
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
      return [eachCreation(record, [...again, ...current]), merges, each('seal-segment', again)]
    }
    case 'rolled':
      return [each('seal-segment', sealedBy(record, currentEpoch(record) - 1))]
    case 'sealing':
      return [
        each('seal-segment', currentSegments(record)),
        ...(record.continuedIn ? [[{ kind: 'continue-subscribers', to: record.continuedIn } as const]] : []),
      ]
    case 'deleting':
      return [
        // The tombstone comes first: once a segment is deleted, a later incarnation must not reuse its number.
        [{ kind: 'put-tombstone', nextNumber: unusedNumber(record), firstNumber: firstNumber(record) }],
        [{ kind: 'detach-subscribers' }, { kind: 'delete-mark' }],
        // A home without its order log would look corrupt to a reader.
        ...(record.settings.kind === 'topic' ? [each('delete-segment', [...everySegment(record)])] : []),
        eachPartition('delete-partition', record),
        ...(record.mirror?.staged ? [eachStaging(record.mirror.staged)] : []),
        ...(record.settings.kind === 'topic' ? [] : [each('delete-segment', [...everySegment(record)])]),
        ...(record.mirror?.restart
          ? [[{ kind: 'remove-pages', pages: record.past.map(({ id }) => id) } as const]]
          : []),
      ]
    default:
      return unreachable(state)
  }
}

/**
 * Renumbers new segments that hash to a corrupt container, which moves them to other containers. This is safe because
 * no client knows them yet. The duplicates of a roll must stay in the container of their original. Returns undefined if
 * there is nothing to change.
 */
export function renumbered(record: StreamRecord, blocked: readonly SegmentWork[]): StreamRecord | undefined {
  if (record.state.kind !== 'creating' && record.state.kind !== 'scaling') return undefined
  if ('takesWrites' in record.state) return undefined
  // The ids of a mirror are its source's.
  if (record.mirror !== undefined) return undefined
  // A later home must stay in the container of its order log.
  if (record.settings.kind === 'topic' && record.state.kind === 'scaling') return undefined
  const ids = new Set(blocked.flatMap(({ kind, id }) => (kind === 'create-segment' ? [id] : [])))
  if (ids.size === 0) return undefined
  let number = nextSegmentNumber(record)
  const segments = record.segments.map((segment) =>
    ids.has(segment.id) ? newSegment({ ...segment, number: number++ }) : segment,
  )
  // Preserve the first number. It names the subscriber table, and was chosen to put that in a healthy container.
  const forgotten = record.forgotten ?? { before: 0, firstNumber: firstNumber(record) }
  return withFirstLayout({ ...record, forgotten, segments }, record.topic?.layout)
}

/** The record once the work of its state is done; undefined if the stream is deleted. */
export function afterWork(record: StreamRecord): StreamRecord | undefined {
  const { state } = record
  const { hasPendingAttributes, ...applied } = record
  if (hasPendingAttributes) return applied
  switch (state.kind) {
    case 'active':
    case 'sealed':
      return record
    case 'creating':
    case 'scaling':
    case 'rolled':
      if ('roll' in state) return { ...record, state: { kind: 'rolling', ...state.roll } }
      return withNextScale({ ...record, state: { kind: 'active' } })
    case 'rolling': {
      const { epoch, transactions, startedAtMs } = state
      const history = rolledHistory(record, epoch, { startedAtMs, cause: 'commit' })
      return { ...record, ...history, state: { kind: 'rolled', epoch, transactions } }
    }
    // No fence is lifted before this is stored, because a write that decides on the deletion may still be in flight.
    case 'expiring':
      return { ...record, fence: record.fence! + 1, state: { ...state, kind: 'unfencing' } }
    case 'unfencing':
      return { ...record, state: { kind: state.isSealed ? 'sealed' : 'active' } }
    case 'truncating':
      return {
        ...record,
        state: { kind: state.isSealed ? 'sealed' : 'active' },
        truncatedAt: state.cut,
      }
    case 'sealing':
      return { ...record, state: { kind: 'sealed' } }
    case 'deleting':
      return restarted(record)
    default:
      return unreachable(state)
  }
}

/** A stream that rejoins its source continues as an empty mirror with the same settings. */
function restarted({ mirror, settings, createdAtMs }: StreamRecord): StreamRecord | undefined {
  if (mirror?.restart === undefined) return undefined
  const { site, groups } = mirror
  const empty = newStream({ settings, firstNumber: 0, nowMs: createdAtMs })
  return {
    ...empty,
    ...mirror.restart,
    mirror: { site, groups, isComplete: false },
  }
}

/** Use this for a record that may have pending work, because a sealed stream can be in the middle of a truncation. */
export function isSealed({ state }: StreamRecord): boolean {
  return state.kind === 'sealed' || ('isSealed' in state && state.isSealed === true)
}

/** Whether readers may be in this stream for some keys, and in another one for the rest. */
export function isSwitched({ continuedIn, continues }: StreamRecord): boolean {
  return continuedIn !== undefined || continues !== undefined
}

/** Where the stream begins. */
export function headOf(record: StreamRecord): Frontier {
  const cut = record.state.kind === 'truncating' ? record.state.cut : record.truncatedAt
  const head = frontierOf(record, headCut(record, cut))
  assert(!('refused' in head), 'The stored cut belongs to the stream')
  return head
}

/** The open segments, and the sealed ones that truncation has not deleted. */
export function retainedSegments(record: StreamRecord): readonly StreamSegment[] {
  return segmentsBetween(record, { from: headOf(record), to: tailFrontier(record) })
}

/** Whether the stream scales by itself, and stores the keys of its events. */
export function isElastic({ settings: { kind, scalingPolicy } }: StreamRecord): boolean {
  return kind === 'metadata' && scalingPolicy.scaleType !== ScaleType.FIXED_NUM_SEGMENTS
}

/** The partitions' borders, if no new segment may span them. Until a stream with metadata is used and cut there, it scales freely. */
export function bordersInForce(record: History & Pick<StreamRecord, 'settings' | 'topic'>): number[] {
  if (record.topic?.layout?.isOnlySeen) return []
  const borders = bordersOf(record.topic?.layout ?? { partitions: [] })
  const spans = (segment: KeyRange): boolean => cutAt(borders, segment).length > 1
  return record.settings.kind === 'metadata' && currentSegments(record).some(spans) ? [] : borders
}

/** Where no scale may join keys. Those are also the ends of each `keepsBare`, because such a segment's keys would change their partition. */
export function bordersOfScales(record: History & Pick<StreamRecord, 'settings' | 'topic'>): number[] {
  const borders = bordersInForce(record)
  const kept = record.topic?.layout?.partitions.flatMap(({ keepsBare }) => keepsBare ?? []) ?? []
  const lows = new Set(kept.length === 0 ? [] : currentSegments(record).map(({ low }) => low))
  const ends = kept.flatMap(({ low, high }) => [low, high]).filter((end) => end > 0 && lows.has(end))
  return ends.length === 0 ? borders : [...new Set([0, ...borders, ...ends])].toSorted((a, b) => a - b)
}

/** No segment or order log of the stream has this number, or a higher one. */
export function unusedNumber(record: StreamRecord): number {
  const partitions = record.topic?.layout?.partitions ?? []
  return partitions.reduce((number, { home }) => Math.max(number, home + 1), nextSegmentNumber(record))
}

function each(
  kind: 'set-tiering' | 'seal-segment' | 'delete-segment',
  segments: readonly StreamSegment[],
): readonly StreamWork[] {
  return segments.map(({ id }) => ({ kind, id }))
}

function eachCreation(
  { settings, topic }: StreamRecord,
  segments: readonly StreamSegment[],
): readonly StreamWork[] {
  if (settings.kind !== 'topic') return segments.map(({ id }) => ({ kind: 'create-segment', id }))
  const orderLogs = new Map(topic?.layout?.partitions.map(({ low, home }) => [low, home]))
  return segments.map(({ id, low }) => {
    const orderLog = orderLogs.get(low)
    assert(orderLog !== undefined, 'Every segment of a topic is the home of a partition')
    return { kind: 'create-segment', id, orderLog }
  })
}

export function eachFence(record: StreamRecord): readonly SegmentWork[] {
  const orderLogs = new Map(record.topic?.layout?.partitions.map(({ low, home }) => [low, home]))
  const value = record.fence!
  // A sealed segment takes no writes, but it still confirms them.
  const retained = retainedSegments(record)
  const lows = new Set(retained.map(({ low }) => low))
  // No segment may begin where a partition does.
  const shared = [...orderLogs.keys()].flatMap((low) => (lows.has(low) ? [] : { id: retained[0]!.id, low }))
  return [...retained, ...shared].map(({ id, low }) => ({
    kind: 'set-fence',
    id,
    value,
    orderLog: orderLogs.get(low),
  }))
}

function eachStaging({ id, parts }: StagedRound): readonly StreamWork[] {
  return parts.map(({ segment }) => ({ kind: 'delete-staging', segment, transaction: id }))
}

function eachPartition(
  kind: 'delete-partition' | 'set-partition-tiering',
  { topic }: StreamRecord,
): readonly StreamWork[] {
  return (topic?.layout?.partitions ?? []).map(({ home }) => ({ kind, home }))
}

/** Segments that are open in the previous epoch but not in this one. */
function sealedBy(record: StreamRecord, epoch: number): readonly StreamSegment[] {
  return (segmentsOfEpoch(record, epoch - 1) ?? []).filter(({ sealedIn }) => sealedIn === epoch)
}

/** Makes the existing segments get the attributes of the settings. */
export function withAttributesPending(record: StreamRecord): StreamRecord {
  // A corrupt history page must fail this call. As pending work, it would block every later one.
  retainedSegments(record)
  return { ...record, hasPendingAttributes: true }
}

/** Changes the settings, and checks nothing. */
export function withSettings(record: StreamRecord, patch: SettingsPatch): StreamRecord {
  const before = record.settings
  const {
    hasDefaultAge,
    tiering,
    guaranteedBytesPerSecond,
    validate,
    kind: _,
    hidesEnvelopes,
    wasCompacted,
    isProtected,
    expireAfterMs,
    idempotencyMs,
    ...required
  } = { ...before, ...patch }
  const settings = {
    ...required,
    // Without its tag, limits and expiry would delete the history of a `store.state()`.
    ...(before.tags.includes(STATE_TAG) && { tags: [...new Set([...required.tags, STATE_TAG])] }),
    ...(hasDefaultAge && { hasDefaultAge }),
    ...(tiering && { tiering }),
    ...(guaranteedBytesPerSecond !== undefined && { guaranteedBytesPerSecond }),
    ...(validate && { validate }),
    ...(before.kind && { kind: before.kind }),
    ...(wasCompacted && { wasCompacted }),
    ...(hidesEnvelopes && before.kind === 'metadata' && { hidesEnvelopes }),
    ...(isProtected && { isProtected }),
    ...(expireAfterMs !== undefined && { expireAfterMs }),
    ...(idempotencyMs !== undefined && { idempotencyMs }),
  }
  const changesSegments =
    'tiering' in patch ||
    validate !== before.validate ||
    wasCompacted !== before.wasCompacted ||
    settings.hidesEnvelopes !== before.hidesEnvelopes
  return { ...(changesSegments ? withAttributesPending(record) : record), settings }
}

/** If the policy requires a different number of segments, the key space is repartitioned evenly, as in Pravega. */
function configure(
  before: StreamRecord,
  { settings, nowMs }: StreamEvent & { kind: 'configure' },
): StreamChange {
  const { scalingPolicy } = settings
  const record = withSettings(before, settings)
  // A mirror and a sealed stream keep their segments. The rules refuse another policy for them.
  if (scalingPolicy === undefined || record.mirror !== undefined || isSealed(record)) return { record }
  const { scaleType, minNumSegments } = scalingPolicy
  const open = currentSegments(record)
  const isFixed = scaleType === ScaleType.FIXED_NUM_SEGMENTS
  const isServed = isFixed ? open.length === minNumSegments : open.length >= minNumSegments
  if (isServed) return { record }
  const ids = open.map(({ id }) => id)
  const detail = `new policy: ${isFixed ? '' : 'at least '}${minNumSegments} segments instead of ${open.length}`
  const borders = bordersOfScales(record)
  if (minNumSegments < borders.length)
    return refuse(
      'is-topic',
      `For queues and Kafka's clients, the stream has ${borders.length} partitions, and needs a segment for each`,
    )
  const into = splitWithin(borders, minNumSegments)
  return scale(record, { seal: ids, into, nowMs, cause: 'policy', detail })
}

function seal(record: StreamRecord, continuedIn: Continuation | undefined): StreamChange {
  if (record.state.kind === 'sealed') return { record }
  if (continuedIn !== undefined && continuedIn.number < nextSegmentNumber(record))
    return refuse('wrong-segments', 'The stream has scaled since its successors were created')
  return { record: { ...record, ...(continuedIn && { continuedIn }), state: { kind: 'sealing' } } }
}

function scale(record: StreamRecord, event: Scale & { nowMs: number }): StreamChange {
  const plan = planScale(record, event, record.settings.scalingPolicy.minNumSegments)
  if ('refused' in plan) return plan
  const { nowMs: startedAtMs, cause, detail } = event
  const borders = bordersOfScales(record)
  const spanning = plan.into.find((range) => cutAt(borders, range).length > 1)
  if (spanning !== undefined)
    return refuse(
      'is-topic',
      `For queues and Kafka's clients, the stream has ${borders.length} partitions, and a segment with the keys from ${spanning.low} to ${spanning.high} would span more than one. Scale it to a number of segments instead`,
    )
  const next = { into: plan.into, began: { startedAtMs, cause, detail } }
  const change = { from: currentSegments(record).filter(({ id }) => plan.seal.has(id)), to: plan.into }
  if (!mayHangJavaWriter(record, change)) return { record: scaled(record, next, event.leastNumber) }
  return { record: { ...scaled(record, { ...next, into: intermediate(record, change) }), nextScale: next } }
}

function roll(record: StreamRecord, { epoch, transactions, nowMs }: Roll & { nowMs: number }): StreamChange {
  if (record.state.kind === 'sealed') return refuse('sealed', 'A sealed stream accepts no commits')
  const roll = { epoch, transactions, startedAtMs: nowMs }
  const [from, to] = [currentSegments(record), segmentsOfEpoch(record, epoch)!]
  if (!mayHangJavaWriter(record, { from, to }) && !mayHangJavaWriter(record, { from: to, to: from }))
    return { record: { ...record, state: { kind: 'rolling', ...roll } } }
  const began = { startedAtMs: nowMs, cause: 'commit' } as const
  const into = intermediate(record, { from, to })
  const replaced = from.flatMap(({ low, high }) =>
    overlapping(into, { low, high }).length > 0 ? { low, high } : [],
  )
  const split = scaled(record, { into, began })
  return { record: { ...split, state: { kind: 'scaling', roll }, nextScale: { into: replaced, began } } }
}

/** Splits the open segments `from` at the boundaries of `to`. If that makes too many, it merges them instead. */
function intermediate(record: StreamRecord, change: Parameters<typeof partsOf>[0]): readonly KeyRange[] {
  const parts = partsOf(change).filter(({ length }) => length > 1)
  if (currentSegments(record).length - parts.length + parts.flat().length <= SEGMENTS_MAX) return parts.flat()
  const borders = bordersOfScales(record)
  return joined(change.from).flatMap((range) => cutAt(borders, range))
}

export function withNextScale({ nextScale, ...record }: StreamRecord): StreamRecord {
  return nextScale === undefined ? record : scaled(record, nextScale)
}

function scaled(record: StreamRecord, { into, began }: NewEpoch, leastNumber?: number): StreamRecord {
  const open = currentSegments(record)
  const seal = new Set(into.flatMap((range) => overlapping(open, range).map(({ id }) => id)))
  const layout = record.topic?.layout
  const history = scaledHistory(record, {
    seal,
    into,
    began,
    leastNumber,
    numberOf: layout && numbering(layout),
  })
  return { ...record, ...history, state: { kind: 'scaling' } }
}

function truncate(
  record: StreamRecord,
  { cut, permit, inUseSince, pagesKept }: StreamEvent & { kind: 'truncate' },
): StreamChange {
  const from = headOf(record)
  const to = frontierOf(record, withEndsOf(cutOf(from), cut))
  if ('refused' in to) return to
  const open = to.find(({ id, offset }) => offset === END && findSegment(record, id)?.sealedIn === undefined)
  if (open !== undefined)
    return refuse('invalid-cut', `Segment ${showSegmentId(open.id)} is still open, so its end is unknown`)
  if (isBefore(to, from)) return refuse('backwards-cut', 'The stream begins after this cut')
  if (!isBefore(from, to)) return { record }
  const head = cutOf(to)
  // A skipped segment would be deleted, leaving its successors unreachable from the head.
  const skipped = [...overtakenBy(record, to)].find((id) => !head.has(id))
  if (skipped !== undefined)
    return refuse('invalid-cut', `The cut skips segment ${showSegmentId(skipped)} for only some of its keys`)
  const passed = withoutDivided(segmentsBetween(record, { from, to }), to)
  const obsolete = passed.length <= OBSOLETE_IDS_MAX ? passed : { sinceEpoch: epochsOf(from).first }
  // The segments that this truncation passes have yet to be deleted, so forget only what earlier ones passed.
  const { history, pages } = forgetPassed(record, { head: from, inUseSince, pagesKept })
  const state = {
    kind: 'truncating',
    cut: head,
    obsolete,
    ...(pages.length === 0 ? {} : { pages }),
    ...(isSealed(record) && { isSealed: true as const }),
    ...(isExplicit(permit) && { erases: true as const }),
  } as StreamState
  // The old cut is no longer needed. With both cuts, the record of a stream with many segments could be too large.
  return { record: { ...record, ...history, truncatedAt: undefined, state }, permit }
}

/** More would not fit into the record of a stream with many segments. */
const OBSOLETE_IDS_MAX = 1000

/** `sinceEpoch` can also yield segments that earlier truncations have deleted. */
export function obsoleteIds(record: StreamRecord, obsolete: Obsolete): readonly bigint[] {
  if (!('sinceEpoch' in obsolete)) return obsolete
  const to = headOf(record)
  return withoutDivided(segmentsBefore(record, { sinceEpoch: obsolete.sinceEpoch, to }), to)
}

/** The ids of the segments that have no data after the frontier. */
function withoutDivided(segments: readonly StreamSegment[], frontier: Frontier): readonly bigint[] {
  const divided = new Set(frontier.filter(({ offset }) => offset !== END).map(({ id }) => id))
  return segments.flatMap(({ id }) => (divided.has(id) ? [] : [id]))
}

/** The number of segments in the record's intermediate epoch, or 0 without one. */
export function intermediateCount(record: StreamRecord): number {
  return record.nextScale === undefined ? 0 : currentSegments(record).length
}
