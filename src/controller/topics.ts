/** Streams as Kafka's topics. A topic's name, configs and partitions are part of its stream's record. */
import { firstIndexWhere } from '../base/collections/binary-search.ts'
import { retentionOf } from '../client/metadata/policy.ts'
import { type SegmentCalls, unlessMissing } from '../client/wire/segment-calls.ts'
import { DEAD_LETTER_TAG } from '../protocol/admin/queues.ts'
import { ScaleType } from '../protocol/controller/messages.ts'
import {
  type PartitionRange,
  type PartitionSegment,
  type Topic,
  topicOfStream,
} from '../protocol/kafka/topics.ts'
import { cutAt, type KeyRange, overlap, snapped, splitEvenly } from '../protocol/key-range.ts'
import { murmur3OfText } from '../protocol/murmur3.ts'
import { scopedName, segmentNameOfId, splitSegmentId, type StreamName } from '../protocol/names.ts'
import type { FormatGate } from '../protocol/store-format.ts'
import { retainedPart } from './retention/requested-cuts.ts'
import { segmentsBetween, tailFrontier } from './stream/cut.ts'
import {
  currentEpoch,
  currentSegments,
  findSegment,
  firstNumber,
  overlapping,
  segmentsBetweenEpochs,
} from './stream/history.ts'
import {
  bordersInForce,
  changeStream,
  headOf,
  isElastic,
  retainedSegments,
  type StreamChange,
  type StreamRecord,
  unusedNumber,
} from './stream/lifecycle.ts'
import { bordersOf, type Layout } from './stream/partitions.ts'
import { subscriptionsOf, withSubscriptions } from './stream/queues.ts'
import { refuse } from './stream/refusal.ts'
import type { ScopeTable, Streams } from './stream/streams.ts'
import { configsOf, keysOnlyRouteIn } from './stream/topic-configs.ts'

/** The fewest partitions that Kafka's clients get in a stream that scales. */
const STREAM_PARTITIONS = 8
/** As a `keepsBare`. */
const ALL_SEGMENTS = { low: 0, high: 1, epoch: -1 }

const KIND_NAMES = { plain: 'a plain stream', metadata: 'a stream with metadata', topic: 'a topic' }
const KIND_OPTIONS = {
  plain: '`metadata: false` (--no-metadata)',
  metadata: '`metadata: true` (--metadata)',
  topic: '`partitions` (--partitions)',
}

/** See `TopicCalls.earlierLayout`. */
export async function hasEarlierLayout(
  { streams, segments }: { readonly streams: Streams; readonly segments: SegmentCalls },
  at: ScopeTable & StreamName,
  record: StreamRecord,
): Promise<boolean> {
  const sinceEpoch = record.topic?.layout?.partitions.at(-1)!.sinceEpoch ?? 0
  const question = (known: StreamRecord): PartitionSegment[] => {
    const head = headOf(known)
    return segmentsBetween(known, { from: head, to: tailFrontier(known) })
      .filter(({ epoch }) => epoch < sinceEpoch)
      .flatMap((segment) => retainedPart(head, segment) ?? [])
  }
  for (const { id, startOffset } of await streams.ask(at, at.stream, { record, question })) {
    const state = await unlessMissing(segments.segmentState(segmentNameOfId(at.scope, at.stream, id)))
    if (state !== undefined && state.writeOffset > Math.max(startOffset, state.startOffset)) return true
  }
  return false
}

/**
 * Fixes the partitions of a stream. `format` lets their followers report events without an envelope. With `isLook`, the caller
 * only asks about them. Any other call uses them.
 */
export function withLayout(
  name: StreamName,
  record: StreamRecord,
  {
    containers,
    isForKafka,
    format,
    isLook = false,
  }: {
    readonly containers: number
    readonly isForKafka: boolean
    readonly format?: FormatGate
    readonly isLook?: boolean | undefined
  },
): StreamRecord & { topic: { layout: Layout } } {
  if (record.topic?.layout !== undefined)
    return (isLook ? record : withLayoutUsed(record)) as ReturnType<typeof withLayout>
  const partitions = isForKafka ? partitionsForKafka(record) : partitionsOf(record)
  const layout: Layout = {
    stream: scopedName(name.scope, name.stream),
    containers,
    partitions,
    ...(isForKafka && sharingOf(record, partitions, { format, isLook })),
  }
  return { ...record, topic: { configs: {}, ...record.topic, layout } }
}

/** If no retained segment spans a border of partitions in use, none ever will. A key then stays in the partition of its segments. */
function sharingOf(
  record: StreamRecord,
  partitions: readonly PartitionRange[],
  { format, isLook }: { readonly format: FormatGate | undefined; readonly isLook: boolean },
): Pick<Layout, 'reportsBare' | 'isOnlySeen'> {
  if (record.settings.kind !== 'metadata' || partitions.length === 1) return {}
  const reportsBare = format?.allows('bareEvents') && (isLook || isShared(record, partitions))
  return { ...(reportsBare && { reportsBare }), ...(isLook && { isOnlySeen: true }) }
}

function isShared(record: StreamRecord, partitions: readonly PartitionRange[]): boolean {
  const borders = bordersOf({ partitions })
  return retainedSegments(record).some((segment) => cutAt(borders, segment).length > 1)
}

/** Makes a layout that was only seen what a first use would make it now. */
export function withLayoutUsed(record: StreamRecord): StreamRecord {
  if (!record.topic?.layout?.isOnlySeen || record.mirror !== undefined) return record
  const { isOnlySeen: _, reportsBare, ...used } = record.topic.layout
  const reports = reportsBare && (keeperOfAll(used) !== undefined || isShared(record, used.partitions))
  return { ...record, topic: { ...record.topic, layout: { ...used, ...(reports && { reportsBare }) } } }
}

/** See `TopicCalls.keepBare`. */
export function withBareKept(record: StreamRecord, id: bigint): StreamRecord {
  const layout = record.topic!.layout!
  const segment = findSegment(record, id)
  if (segment === undefined) return record
  // The partitions can have one each, but only if no scale joins them from now on.
  if (layout.isOnlySeen && awaitsBare(record) && !isShared(record, layout.partitions))
    return withLayoutUsed(record)
  // The follower has not heard yet that the layout has lost `reportsBare`.
  if (!layout.reportsBare && cutAt(bordersOf(layout), segment).length === 1) return record
  const { low, high } = segment
  const { epoch } = splitSegmentId(id)
  const isKept = layout.partitions.some(({ keepsBare }) => keepsBare && overlap(keepsBare, segment))
  // Followers that did not report may have numbered the events of the successors.
  if (isKept || (!layout.reportsBare && segment.sealedIn !== undefined)) return record
  const first = layout.partitions
    .filter((one) => one.low <= low && one.sinceEpoch <= epoch)
    .reduce((one, other) => (other.low > one.low ? other : one))
  if (first.keepsBare !== undefined) return record
  const kept = layout.reportsBare ? ALL_SEGMENTS : { low, high, epoch }
  const keepsBare = { ...kept, setIn: currentEpoch(record) }
  const partitions = layout.partitions.map((one) => (one === first ? { ...one, keepsBare } : one))
  const next = { ...record, topic: { ...record.topic!, layout: { ...layout, partitions } } }
  // Retention must ask the leaders again, because that partition's queues now need more segments.
  return record.queues === undefined ? next : withSubscriptions(next, subscriptionsOf(record))
}

type SegmentsByLow = ReadonlyMap<number, readonly PartitionSegment[]>

/** All partitions of a topic share one listing. The key is not the record, which is copied whenever history pages are loaded. */
const listings = new WeakMap<
  StreamRecord['segments'],
  { inputs: readonly unknown[]; afterEpoch: number; byLow: SegmentsByLow }
>()

/** By a partition's `low`: its retained segments, oldest first. Those that were sealed by `afterEpoch` may be missing. */
export function segmentsByPartition(
  record: StreamRecord,
  partitions: readonly PartitionRange[],
  afterEpoch: number,
): SegmentsByLow {
  const inputs = [partitions, record.state, record.truncatedAt, record.forgotten]
  const known = listings.get(record.segments)
  if (known?.inputs.every((input, nth) => input === inputs[nth]) && known.afterEpoch <= afterEpoch)
    return known.byLow
  const head = headOf(record)
  const sorted = partitions.toSorted((a, b) => a.low - b.low)
  const retained = [...segmentsBetweenEpochs(record, { first: afterEpoch, last: Infinity })]
    .flatMap((segment) => retainedPart(head, segment) ?? [])
    .toSorted((a, b) => (a.id < b.id ? -1 : 1))
  const byLow = new Map(sorted.map(({ low }) => [low, [] as PartitionSegment[]]))
  const keepers = partitions.filter(({ keepsBare }) => keepsBare !== undefined)
  for (const part of retained) {
    const { epoch } = splitSegmentId(part.id)
    const keeper = keepers.find(
      ({ keepsBare: kept }) => kept!.epoch < epoch && kept!.low <= part.low && part.high <= kept!.high,
    )
    const segment = keeper === undefined ? part : { ...part, bareIn: keeper.low }
    let first = firstIndexWhere(sorted.length, (nth) => sorted[nth]!.low > segment.low) - 1
    while (sorted[first]!.sinceEpoch > epoch) first--
    // Only stored keys tell apart the events of several partitions.
    const high = record.settings.kind === 'metadata' ? segment.high : segment.low
    for (let nth = first; nth === first || (sorted[nth]?.low ?? 1) < high; nth++)
      if (sorted[nth]!.sinceEpoch <= epoch) byLow.get(sorted[nth]!.low)!.push(segment)
    const ofKeeper = keeper && byLow.get(keeper.low)!
    if (ofKeeper !== undefined && ofKeeper.at(-1) !== segment)
      ofKeeper.push({ ...segment, isOnlyForBare: true })
  }
  listings.set(record.segments, { inputs, afterEpoch, byLow })
  return byLow
}

/** Halves the widest partitions until there are `count`. The record must have its layout. */
export function withPartitions(record: StreamRecord, count: number, nowMs: number): StreamChange {
  const layout = record.topic!.layout!
  if (count <= layout.partitions.length) return { record }
  const added = halves(bordersOf(layout), count)
  const borders = [...bordersOf(layout), ...added.map(({ low }) => low)].toSorted((a, b) => a - b)
  // The policy's minimum rises to `count`, so no segment can stay shared.
  const shared = currentSegments(record).filter((segment) => cutAt(borders, segment).length > 1)
  // All homes of a topic are replaced, so that every writer routes its keys again.
  const scaled = rescaled(
    record,
    record.settings.kind === 'topic' ? [{ low: 0, high: 1 }] : [...added, ...shared],
    borders,
    nowMs,
  )
  if ('refused' in scaled) return scaled
  const [open, sinceEpoch] = [currentSegments(scaled.record), currentEpoch(scaled.record)]
  const numbers = new Map(open.map(({ low, number }) => [low, number]))
  const partitions = [
    ...layout.partitions,
    ...added.map(({ low }) => ({ low, home: numbers.get(low)!, sinceEpoch })),
  ]
  const { scalingPolicy } = record.settings
  const minNumSegments =
    scalingPolicy.scaleType === ScaleType.FIXED_NUM_SEGMENTS
      ? open.length
      : Math.max(count, scalingPolicy.minNumSegments)
  return {
    record: {
      ...scaled.record,
      settings: { ...record.settings, scalingPolicy: { ...scalingPolicy, minNumSegments } },
      topic: { ...record.topic!, layout: { ...layout, partitions } },
    },
  }
}

/** Replaces the current segments that overlap the ranges, and divides them at the borders. */
export function rescaled(
  record: StreamRecord,
  ranges: readonly KeyRange[],
  borders: readonly number[],
  nowMs: number,
): StreamChange {
  const current = currentSegments(record)
  const overlapped = new Set(ranges.flatMap((range) => overlapping(current, range)))
  const old = current.filter((segment) => overlapped.has(segment))
  return changeStream(record, {
    kind: 'scale',
    seal: old.map(({ id }) => id),
    into: old.flatMap((segment) => cutAt(borders, segment)),
    leastNumber: unusedNumber(record),
    nowMs,
    cause: 'policy',
    detail: `each of the ${borders.length} partitions needs a segment`,
  })
}

/**
 * Prepares the record of the stream to which an alias is switched at `epoch`. If Kafka's clients have used the old stream, the
 * new one gets the same partitions, because a key must stay in its partition. For a key that no envelope has, that may need
 * the segments of the epoch to be divided at `borders`.
 */
export function continuingTopic(
  old: StreamName & { readonly record: StreamRecord },
  next: StreamName & { readonly record: StreamRecord },
  { epoch, format }: { readonly epoch: number; readonly format: FormatGate },
): StreamChange & { readonly borders?: readonly number[] } {
  const isLook = old.record.topic?.layout?.isOnlySeen === true
  const record = old.record.topic?.layout === undefined || isLook ? next.record : withLayoutUsed(next.record)
  const { name, stream, id, continues } = topicOf(old, old.record)
  const [from, to] = [scopedName(old.scope, stream), scopedName(next.scope, next.stream)]
  const [oldKind, newKind] = [old.record, record].map(({ settings }) => KIND_NAMES[settings.kind ?? 'plain'])
  if (oldKind !== newKind)
    return refuse(
      'conflict',
      `${from} is ${oldKind}, and ${to} is ${newKind}. Switch to a stream that is created with ${KIND_OPTIONS[old.record.settings.kind ?? 'plain']}, or point the alias instead`,
    )
  const other = record.topic?.continues?.earlier[0]
  if (other !== undefined && other.id !== id)
    return refuse('is-topic', `It already continues the Kafka topic ${other.name}. Use a new stream`)
  const before = old.record.topic?.layout
  if (before === undefined) return { record }
  // Followers can pick the events of any partition by their stored keys.
  const free =
    record.settings.kind === 'metadata' ? partitionsAt(bordersOf(before), record) : partitionsOf(record)
  const own = record.topic?.layout?.partitions ?? free
  // Partitions that no client has seen yet can take the old order.
  const byLow = new Map(own.map((partition) => [partition.low, partition]))
  const partitions =
    record.topic?.layout?.partitions ?? before.partitions.flatMap(({ low }) => byLow.get(low) ?? [])
  const count = before.partitions.length
  if (own.length !== count || before.partitions.some(({ low }, nth) => partitions[nth]?.low !== low))
    return refuse(
      'is-topic',
      `${from} is a Kafka topic with ${count} partition${count === 1 ? '' : 's'}, and ${to} has ${own.length}${own.length === count ? ' with other keys' : ''}. Create the new topic with as many partitions as the old one had at first, and then add the same ones`,
    )
  let layout: Layout = record.topic?.layout ?? {
    stream: to,
    containers: before.containers,
    partitions,
    ...sharingOf(record, partitions, { format, isLook }),
  }
  const [oldKeeper, newKeeper] = [before, layout].map(keeperOfAll)
  const isSpread = spreadsBare(old.record)
  if (newKeeper !== undefined && (isSpread || newKeeper !== (oldKeeper ?? newKeeper)))
    return refuse(
      'is-topic',
      `The keys of Pravega's writers are in other Kafka partitions in ${to} than in ${from}. Switch to a new stream with ${count} segments, or point the alias instead`,
    )
  if (oldKeeper !== undefined && newKeeper === undefined) {
    // Events from before the switch may have offsets in a layout that clients have seen.
    const kept = record.topic?.layout === undefined ? ALL_SEGMENTS : { ...ALL_SEGMENTS, epoch: epoch - 1 }
    const keepsBare = { ...kept, setIn: 0 }
    layout = {
      ...layout,
      partitions: partitions.map((one) => (one.low === oldKeeper ? { ...one, keepsBare } : one)),
    }
  }
  const { reportsBare: _, ...spreading } = layout
  const topic = {
    configs: {},
    ...record.topic,
    layout: isSpread ? spreading : layout,
    continues: { epoch, earlier: [{ name, stream, id }, ...(continues?.earlier ?? [])] },
  }
  const borders = isSpread ? bordersOf(before) : [0]
  const ranges = currentSegments(record).flatMap((segment) => cutAt(borders, segment))
  const { scalingPolicy } = record.settings
  const isFixed = scalingPolicy.scaleType === ScaleType.FIXED_NUM_SEGMENTS
  const settings =
    isSpread && isFixed
      ? { ...record.settings, scalingPolicy: { ...scalingPolicy, minNumSegments: ranges.length } }
      : record.settings
  return { record: { ...record, settings, topic }, borders }
}

/** The `low` of the partition that gets all new events without an envelope. */
function keeperOfAll({ partitions }: Layout): number | undefined {
  return partitions.find(({ keepsBare }) => keepsBare?.low === 0 && keepsBare.high === 1)?.low
}

/** Whether each partition gets the events without an envelope of its own segments. No follower reports those. */
function spreadsBare(record: StreamRecord): boolean {
  const layout = record.topic!.layout!
  const hasKeeper = layout.partitions.some(({ keepsBare }) => keepsBare !== undefined)
  const isCut = bordersInForce(record).length > 1
  return record.settings.kind === 'metadata' && !layout.reportsBare && !hasKeeper && isCut
}

/** Whether a follower may yet find the first event without an envelope, and so decide which partition gets all of them. */
export function awaitsBare({ topic }: StreamRecord): boolean {
  return topic?.layout?.reportsBare === true && keeperOfAll(topic.layout) === undefined
}

/** Its id is derived from the first topic since it was pointed, so only `point` changes it. */
export function aliasOf(target: Topic, name: string, switchesSincePoint: number): Topic {
  const earlier = target.continues?.earlier.slice(0, switchesSincePoint) ?? []
  const id = aliasIdOf(name, (earlier.at(-1) ?? target).id)
  return { ...target, name, id, alias: { topic: target.name, id: target.id, switches: earlier.length } }
}

export function aliasIdOf(name: string, firstId: string): string {
  return hashedId(`${name}/${firstId}`)
}

export function topicOf({ scope, stream }: StreamName, record: StreamRecord): Topic {
  const { retentionPolicy, expireAfterMs, tags } = record.settings
  const ageMsMax = record.queues && retentionOf(retentionPolicy)?.ageMsMax
  return {
    scope,
    stream,
    name: topicOfStream(stream),
    id: idOf({ scope, stream }, record),
    createdAtMs: record.createdAtMs,
    ...(record.settings.kind && { kind: record.settings.kind }),
    isUsed: record.topic !== undefined,
    isFixed: record.topic?.layout !== undefined,
    ...(record.topic?.hasInboxes && { hasInboxes: true }),
    ...(record.topic?.layout?.reportsBare && { reportsBare: true }),
    ...(record.topic?.layout?.isOnlySeen && { isOnlySeen: true }),
    keysOnlyRoute: keysOnlyRouteIn(record),
    ...(record.hasSteps && { hasSteps: true }),
    ...(record.topic?.allowKafkaStreams && { allowKafkaStreams: true }),
    partitions: record.topic?.layout?.partitions ?? partitionsForKafka(record),
    configs: configsOf(record),
    ...(ageMsMax !== undefined && { ageMsMax }),
    ...((retentionPolicy ?? expireAfterMs) !== undefined && { forDeadLetters: 'limited' }),
    ...(tags.includes(DEAD_LETTER_TAG) && { forDeadLetters: 'tagged' }),
    ...(record.pendingCut && { hasPendingCut: true }),
    ...(record.topic?.refusesCompaction && { refusesCompaction: true }),
    ...(record.settings.hasDefaultAge && { hasDefaultAge: true }),
    ...(record.topic?.continues && { continues: record.topic.continues }),
    ...(record.topic?.partitioner && { partitioner: record.topic.partitioner }),
    ...(record.queues && { queues: record.queues }),
    ...(record.mirror && { mirrorOf: record.mirror.site }),
    ...(record.mirror?.stop && { hasStopped: true }),
    ...(record.term !== undefined && { term: record.term }),
    ...(record.topic?.forcedTerm !== undefined && {
      forcedTerm: record.topic.forcedTerm,
      forkEpoch: record.forks?.at(-1)?.epoch,
    }),
  }
}

/** See `Topic.revision`. */
export function revisionOf({ truncatedAt, state, continuedIn }: StreamRecord): Pick<Topic, 'revision'> {
  const isTruncating = state.kind === 'truncating'
  if (!isTruncating && truncatedAt === undefined && continuedIn === undefined) return {}
  const head = isTruncating ? state.cut : (truncatedAt ?? [])
  return { revision: hashedId([isTruncating, continuedIn?.stream, ...head].join()) }
}

/** Derived, so that a stream has it before it is ever used as a topic. */
export function idOf({ scope, stream }: StreamName, record: StreamRecord): string {
  return hashedId(`${scope}/${stream}/${record.createdAtMs}/${firstNumber(record)}`)
}

function hashedId(text: string): string {
  const hash = murmur3OfText(text, 0)
  const id = Buffer.alloc(16)
  for (const [nth, word] of Object.values(hash).entries()) id.writeInt32BE(word | 0, 4 * nth)
  // Kafka's tools would take an id that begins with '-' for an option.
  id[0]! &= 0x7f
  return id.toString('base64url')
}

/** A group has at most one consumer for each partition, and their number cannot follow the load. So it is generous. */
function partitionsForKafka(record: StreamRecord): PartitionRange[] {
  if (!isElastic(record)) return partitionsOf(record)
  const count = Math.max(STREAM_PARTITIONS, record.settings.scalingPolicy.minNumSegments)
  return partitionsAt(
    snapped(splitEvenly(count), currentSegments(record)).map(({ low }) => low),
    record,
  )
}

function partitionsAt(borders: readonly number[], record: StreamRecord): PartitionRange[] {
  return borders.map((low, nth) => ({ low, home: firstNumber(record) + nth, sinceEpoch: 0 }))
}

/** Begins partitions at borders that no retained segment spans, and makes at most as many as the stream's minimum. */
function partitionsOf(record: StreamRecord): PartitionRange[] {
  const open = currentSegments(record)
  const borders = open.map(({ low }) => low)
  const retained = segmentsBetween(record, { from: headOf(record), to: tailFrontier(record) })
  const spanned = new Set(
    retained.flatMap((segment) =>
      cutAt(borders, segment)
        .slice(1)
        .map(({ low }) => low),
    ),
  )
  const homes = open.filter(({ low }) => !spanned.has(low))
  const length = Math.min(homes.length, record.settings.scalingPolicy.minNumSegments)
  return Array.from({ length }, (_, nth) => {
    const { low, number } = homes[Math.floor((nth * homes.length) / length)]!
    return { low, home: number, sinceEpoch: 0 }
  })
}

/** The upper halves that new partitions get, until there are `count`. */
function halves(borders: readonly number[], count: number): KeyRange[] {
  let ranges = cutAt(borders, { low: 0, high: 1 })
  const added: KeyRange[] = []
  while (ranges.length < count) {
    const widest = ranges.reduce((width, { low, high }) => Math.max(width, high - low), 0)
    let left = count - ranges.length
    ranges = ranges.flatMap((range) => {
      const { low, high } = range
      if (left === 0 || high - low + 1e-12 < widest) return range
      left--
      const middle = (low + high) / 2
      added.push({ low: middle, high })
      return [{ low, high: middle }, added.at(-1)!]
    })
  }
  return added
}
