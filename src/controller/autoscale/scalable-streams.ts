/** The auto-scaler's view of streams: it can only describe and scale them. */
import type { Clock } from '../../base/host.ts'
import { type ScalingPolicy, ScaleType } from '../../protocol/controller/messages.ts'
import { parseRejection } from '../../protocol/controller/rejection.ts'
import { ControllerError } from '../../protocol/controller/service.ts'
import { byKey, cutAt, type KeyRange } from '../../protocol/key-range.ts'
import type { StreamName } from '../../protocol/names.ts'
import type { Scopes } from '../scopes.ts'
import { bordersOfScales, isElastic, isSealed, type StreamRecord } from '../stream/lifecycle.ts'
import {
  currentSegments,
  findEpoch,
  type History,
  overlapping,
  segmentsBetweenEpochs,
} from '../stream/history.ts'
import { bordersOf } from '../stream/partitions.ts'
import { refuse, type Refused } from '../stream/refusal.ts'
import type { Epoch, StreamSegment } from '../stream/segment.ts'
import type { ScopeTable, StreamOutcome, Streams } from '../stream/streams.ts'

export interface ScalableStreams {
  /** Undefined if the stream does not exist. */
  describe(name: StreamName): Promise<StreamDescription | undefined>
  scale(name: StreamName, change: LoadScale): Promise<StreamOutcome>
}

/** Replaces the segments in `seal` by new ones. The ranges in `into` must cover exactly their keys. */
export interface LoadScale {
  readonly seal: readonly bigint[]
  readonly into: readonly KeyRange[]
  readonly cause: 'load'
  /** The reason, in one line. */
  readonly detail: string
  readonly isOptional?: boolean | undefined
}

export interface StreamDescription {
  readonly policy: ScalingPolicy
  /** False once the stream is sealed or being deleted, and while it is a mirror. */
  readonly isOpen: boolean
  /** Set for a topic, and for a stream with a guarantee, whose reserved capacity readers must not spend. */
  readonly ignoresReaders?: true
  /** Sorted by key; together they cover [0, 1] once. */
  readonly segments: readonly DescribedSegment[]
}

export interface DescribedSegment extends KeyRange {
  readonly id: bigint
  /** Time since the split that created its key range; undefined if that was long ago, or no split did. */
  readonly splitAgeMs: number | undefined
  /** It is the first of a Kafka partition, so it cannot merge with the segment before it. */
  readonly isHome?: boolean
}

export function canAutoScale({ policy, isOpen }: Pick<StreamDescription, 'policy' | 'isOpen'>): boolean {
  return isOpen && policy.scaleType !== ScaleType.FIXED_NUM_SEGMENTS && policy.targetRate > 0
}

/** Merges leave the policy's minimum, and a segment for each partition. */
export function segmentsMinOf({ policy, segments }: Pick<StreamDescription, 'policy' | 'segments'>): number {
  return Math.max(1, policy.minNumSegments, segments.filter(({ isHome }) => isHome).length)
}

export function isAboveMinimum(description: StreamDescription): boolean {
  return description.segments.length > segmentsMinOf(description)
}

/** Whether auto-scaling would merge segments of the stream if it had no load. */
export function canShrink(record: StreamRecord | undefined): boolean {
  if (record === undefined) return false
  const policy = record.settings.scalingPolicy
  const isOpen = record.mirror === undefined && !isSealed(record)
  return canAutoScale({ policy, isOpen }) && isAboveMinimum(describeStream(record, { nowMs: 0, withinMs: 0 }))
}

/** The streams of a controller. Splits that are older than `withinMs` are ignored. */
export function scalableStreams(
  { scopes, streams, clock }: Controlled,
  { withinMs }: { withinMs: number },
): ScalableStreams {
  return {
    async describe({ scope, stream }) {
      const open = await scopes.open(scope)
      const record = open === undefined ? undefined : await streams.read(open, stream)
      if (open === undefined || record === undefined) return undefined
      const question = (known: StreamRecord): StreamDescription =>
        describeStream(known, { nowMs: clock.now(), withinMs })
      return streams.ask(open, stream, { record, question })
    },
    async scale({ scope, stream }, change) {
      const open = await scopes.open(scope)
      const outcome =
        open === undefined ? 'missing' : await streams.scale(open, stream, change).catch(asRefusal)
      if (outcome === 'missing' || 'refused' in outcome) return outcome
      if (change.into.length > change.seal.length) await cutAtPartitions(streams, open!, stream)
      return 'done'
    },
  }
}

/**
 * Cuts the segments of a stream that scales at the borders of its partitions, so that each has only one follower. Followers can
 * pick their events without that. So it gives way to any refusal, and spends neither guaranteed capacity nor all of a quota.
 */
export async function cutAtPartitions(
  streams: Pick<Streams, 'read' | 'scale'>,
  open: ScopeTable,
  stream: string,
): Promise<void> {
  const record = await streams.read(open, stream)
  if (record?.topic?.layout === undefined || record.topic.layout.isOnlySeen) return
  if (!isElastic(record) || record.settings.guaranteedBytesPerSecond) return
  const borders = bordersOf(record.topic.layout)
  const shared = currentSegments(record).filter((segment) => cutAt(borders, segment).length > 1)
  if (shared.length === 0) return
  const seal = shared.map(({ id }) => id)
  const into = shared.flatMap((segment) => cutAt(borders, segment))
  await streams
    .scale(open, stream, {
      seal,
      into,
      cause: 'policy',
      detail: `Kafka's clients or a queue use ${borders.length} partitions, and each needs a segment`,
      isOptional: true,
    })
    .catch((error: unknown) => {
      const isFull = error instanceof ControllerError && error.code === 'resource-exhausted'
      if (!isFull && parseRejection(error) === undefined) throw error
    })
}

function asRefusal(error: unknown): Refused {
  const rejected = parseRejection(error)
  if (rejected === undefined) throw error
  return refuse('not-admitted', rejected.text)
}

interface Controlled {
  readonly scopes: Pick<Scopes, 'open'>
  readonly streams: Pick<Streams, 'ask' | 'read' | 'scale'>
  readonly clock: Clock
}

/** `nowMs` is wall-clock time, as in the epochs of the record. */
export function describeStream(
  record: History & Pick<StreamRecord, 'state' | 'settings' | 'topic' | 'mirror'>,
  time: { readonly nowMs: number; readonly withinMs: number },
): StreamDescription {
  const ageOf = splitAges(record, time)
  const borders = new Set(bordersOfScales(record))
  const { scalingPolicy, kind, guaranteedBytesPerSecond = 0n } = record.settings
  return {
    policy: scalingPolicy,
    ...((kind === 'topic' || guaranteedBytesPerSecond > 0n) && { ignoresReaders: true }),
    // A roll is brief, and the stream stays in use during it.
    isOpen:
      (record.state.kind === 'active' || record.state.kind === 'rolling') && record.mirror === undefined,
    segments: currentSegments(record).map((segment) => {
      const { id, low, high } = segment
      return { id, low, high, splitAgeMs: ageOf(segment), ...(borders.has(low) && { isHome: true }) }
    }),
  }
}

function splitAges(
  history: History,
  { nowMs, withinMs }: { nowMs: number; withinMs: number },
): (segment: StreamSegment) => number | undefined {
  const ages = new Map<number, number | undefined>()
  const ageOf = (epoch: number): number | undefined =>
    ages.getOrInsertComputed(epoch, () => recentAge(history, epoch, { nowMs, withinMs }))
  const recent = Map.groupBy(history.segments, (one) => one.sealedIn)
  /** Sorted by key. */
  const sealed = new Map<number, readonly StreamSegment[]>()
  const sealedIn = (epoch: number): readonly StreamSegment[] => {
    const before = { first: epoch - 1, last: epoch - 1 }
    const all = { ...history, segments: recent.get(epoch) ?? [] }
    return sealed.getOrInsertComputed(epoch, () =>
      [...segmentsBetweenEpochs(all, before)].filter((one) => one.sealedIn === epoch).toSorted(byKey),
    )
  }
  return (segment) => {
    let at: StreamSegment | undefined = segment
    while (at !== undefined && ageOf(at.epoch) !== undefined) {
      const { low, high, epoch }: StreamSegment = at
      const before: readonly StreamSegment[] = overlapping(sealedIn(epoch), segment)
      if (before.some((predecessor) => predecessor.low < low || predecessor.high > high)) return ageOf(epoch)
      // The commit of a transaction may have replaced a segment by one with the same range: the split lies further back.
      at = before.length === 1 ? before[0] : undefined
    }
    return undefined
  }
}

/** Undefined if the epoch is older than `withinMs`. Needs history pages only if the record's first epoch is recent. */
function recentAge(
  history: History,
  epoch: number,
  { nowMs, withinMs }: { nowMs: number; withinMs: number },
): number | undefined {
  // The age would be negative if the clock was set back.
  const ageOf = (known: Epoch | undefined): number =>
    known === undefined ? Infinity : Math.max(0, nowMs - known.startedAtMs)
  const [first] = history.epochs
  const ageMs = epoch < first!.epoch && ageOf(first) >= withinMs ? Infinity : ageOf(findEpoch(history, epoch))
  return ageMs < withinMs ? ageMs : undefined
}
