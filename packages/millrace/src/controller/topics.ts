/** Streams as Kafka's topics. A topic's name, configs and partitions are part of its stream's record. */
import { firstIndexWhere } from '../base/collections/binary-search.ts'
import { isDeepStrictEqual } from '../base/equal.ts'
import type { Clock } from '../base/host.ts'
import { inParallel, mapInParallel, toArray } from '../base/concurrency/queues.ts'
import { retentionOf } from '../client/metadata/policy.ts'
import { type SegmentCalls, unlessMissing } from '../client/wire/segment-calls.ts'
import type { AliasInfo } from '../protocol/admin/aliases.ts'
import { DEAD_LETTER_TAG, type QueueCatalog } from '../protocol/admin/queues.ts'
import { type RetentionPolicy, ScaleType } from '../protocol/controller/messages.ts'
import { ControllerError } from '../protocol/controller/service.ts'
import {
  type PartitionRange,
  type PartitionSegment,
  isCompacted,
  partitionSegmentName,
  PROTECTION_CONFIG,
  streamOfTopic,
  type Topic,
  type TopicCalls,
  type TopicKey,
  topicNameProblem,
  VALIDATION_CONFIG,
} from '../protocol/kafka/topics.ts'
import type { KeyRange } from '../protocol/key-range.ts'
import { murmur3OfText } from '../protocol/murmur3.ts'
import {
  isInternalName,
  scopedName,
  segmentNameOfId,
  shownName,
  spellingField,
  splitSegmentId,
  type StreamName,
  SYSTEM_SCOPE,
} from '../protocol/names.ts'
import { settingsOf } from './requests.ts'
import { CALL_CONCURRENCY, TOPICS_LISTED_MAX } from './limits.ts'
import { chainOf } from './names/chain.ts'
import type { AliasRecord, Names } from './names/names.ts'
import { type Holds, showHolder } from './retention/holds.ts'
import {
  advanced,
  applyOffsets,
  hasReached,
  laterOffsets,
  releasedOffsets,
  retainedPart,
  wantedOffsets,
  withPendingCut,
} from './retention/requested-cuts.ts'
import type { Scopes } from './scopes.ts'
import { membersAmong } from './sets/members.ts'
import { cutOf, segmentsBetween, tailFrontier } from './stream/cut.ts'
import {
  currentEpoch,
  currentSegments,
  firstNumber,
  overlapping,
  segmentsBetweenEpochs,
} from './stream/history.ts'
import {
  type ChangeKind,
  changeStream,
  headOf,
  type StreamChange,
  type StreamRecord,
} from './stream/lifecycle.ts'
import { areInSameContainer, bordersOf, cutAt, type Layout, type TopicRecord } from './stream/partitions.ts'
import { subscriptionsOf, withSubscriptions } from './stream/queues.ts'
import { refuse } from './stream/refusal.ts'
import { firstAttributesOf, segmentSettingsOf } from './stream/segment-worker.ts'
import type { StreamSegment } from './stream/segment.ts'
import type { ScopeTable, Streams } from './stream/streams.ts'
import { configsOf, firstRetention, retentionMsOf, withConfigs } from './stream/topic-configs.ts'
import { assert } from '../base/assert.ts'

const KIND_NAMES = { plain: 'a plain stream', metadata: 'a stream with metadata', topic: 'a topic' }
const KIND_OPTIONS = {
  plain: '`metadata: false` (--no-metadata)',
  metadata: '`metadata: true` (--metadata)',
  topic: '`partitions` (--partitions)',
}

export interface TopicParts {
  readonly scopes: Pick<Scopes, 'open'>
  readonly streams: Streams
  readonly holds: Holds
  readonly aliases: { list(open: ScopeTable, only?: string): Promise<(AliasInfo & AliasRecord)[]> }
  readonly names: Pick<Names, 'all' | 'find'>
  readonly segments: SegmentCalls
  readonly clock: Clock
  readonly containers: number
  readonly retentionOfNew: RetentionPolicy | undefined
  /** See `Streams.truncate`. */
  inUseSince(stream: StreamName): number
}

export function topicCalls(parts: TopicParts): Omit<TopicCalls, keyof QueueCatalog> {
  const { scopes, streams, segments, clock, containers } = parts

  async function scopeOf(scope: string): Promise<ScopeTable> {
    const open = scope === SYSTEM_SCOPE ? undefined : await scopes.open(scope)
    if (open === undefined) throw new ControllerError('not-found', `There is no scope ${scope}`)
    return open
  }

  async function ask<T>(key: TopicKey, question: (record: StreamRecord) => T): Promise<T> {
    const open = await scopeOf(key.scope)
    const record = checked(key, await streams.read(open, key.stream))
    return streams.ask(open, key.stream, { record, question })
  }

  async function change(
    key: TopicKey,
    as: ChangeKind | 'progress',
    to: (record: StreamRecord) => StreamChange,
  ): Promise<{ topic: Topic }> {
    const outcome = await streams.apply(await scopeOf(key.scope), key.stream, {
      kind: 'change',
      as,
      to: (record) => to(checked(key, record)),
    })
    // After `kept`, a holder has just appeared or moved back, and a retry asks it.
    if (typeof outcome === 'object')
      throw new ControllerError(
        outcome.refused.code === 'kept' ? 'unavailable' : 'failed-precondition',
        outcome.refused.reason,
      )
    return { topic: await ask(key, (record) => topicOf(key, record)) }
  }

  async function allNames(open: ScopeTable, ids: ReadonlySet<string> | undefined): Promise<string[]> {
    const names: string[] = []
    for await (const page of streams.everyRecord(open, { withoutInternal: true })) {
      for (const { stream, record } of page)
        if (ids?.has(idOf({ scope: open.scope, stream }, record)) ?? true) names.push(stream)
      if (names.length > TOPICS_LISTED_MAX)
        throw new ControllerError(
          'out-of-range',
          `Cannot list all topics: scope ${open.scope} has more than ${TOPICS_LISTED_MAX} streams. Name the topics, or keep them in another scope`,
        )
    }
    return names
  }

  const describe: TopicCalls['describe'] = async ({ scope, streams: named, ids, withSets }) => {
    const open = scope === SYSTEM_SCOPE ? undefined : await scopes.open(scope)
    if (open === undefined) return { topics: [] }
    const wanted = ids && new Set(ids)
    const names = named ?? (await allNames(open, wanted))
    const usable = names.filter((name) => !isInternalName(name) && topicNameProblem(name) === undefined)
    const ofStream = async (stream: string): Promise<Topic[]> => {
      const record = await streams.read(open, stream)
      const question = (known: StreamRecord): Topic => topicOf({ scope, stream }, known)
      return record === undefined ? [] : [await streams.ask(open, stream, { record, question })]
    }
    const ofAliases = async (only?: string): Promise<Topic[]> => {
      const found = await mapInParallel(
        await parts.aliases.list(open, only),
        CALL_CONCURRENCY,
        async (alias) =>
          (await ofStream(alias.target)).map((target) =>
            aliasOf(target, shownName(alias.name, alias.spelling), alias.deleted + alias.streams.length - 1),
          ),
      )
      return found.flat().filter(({ name }) => topicNameProblem(name) === undefined)
    }
    const ofSet = async (name: string): Promise<Topic[]> => {
      const record = withSets ? await parts.names.find(open, name) : undefined
      if (record?.kind !== 'set' || record.settings.writesTo === undefined) return []
      const [member] = await membersAmong(streams, open, {
        set: record.settings,
        candidates: [record.settings.writesTo],
      })
      if (member === undefined || topicNameProblem(name) !== undefined) return []
      const chain = await toArray(chainOf(streams, open, member.stream))
      // A set from format 9 has no spelling, but its member `NAME.SITE` has.
      const spelling = shownName(
        name,
        record.spelling ?? member.record.settings.spelling?.slice(0, name.length),
      )
      return (await ofStream(chain.at(-1)!)).map((target) => {
        const topic = aliasOf(target, spelling, chain.length - 1)
        return { ...topic, alias: { ...topic.alias!, isSet: true } }
      })
    }
    const found = await mapInParallel(usable, CALL_CONCURRENCY, async (name) => {
      const own = await ofStream(name)
      return own.length > 0 ? own : [...(await ofAliases(name)), ...(await ofSet(name))]
    })
    if (named !== undefined) return { topics: found.flat() }
    const sets = await mapInParallel(
      [...(await parts.names.all(open)).byName.keys()],
      CALL_CONCURRENCY,
      ofSet,
    )
    const all = [...found.flat(), ...(await ofAliases()), ...sets.flat()]
    return { topics: wanted === undefined ? all : all.filter(({ id }) => wanted.has(id)) }
  }

  return {
    describe,

    async create({ scope, name, partitions: minNumSegments, configs: given }) {
      const { [PROTECTION_CONFIG]: protection, ...configs } = given
      const stream = streamOfTopic(name)
      const settings = settingsOf({
        streamInfo: { scope, stream },
        scalingPolicy: {
          scaleType: ScaleType.FIXED_NUM_SEGMENTS,
          targetRate: 0,
          scaleFactor: 0,
          minNumSegments,
        },
        timestampAggregationTimeout: 0n,
        rolloverSizeBytes: 0n,
        kind: 'topic',
        compact: isCompacted(configs),
        validate: configs[VALIDATION_CONFIG] === 'true' ? 'id' : 'off',
        isProtected: protection === 'true',
      })
      const open = await scopeOf(scope)
      const outcome = await streams.create(
        open,
        stream,
        await streams.withDefaultExpiry(open, stream, {
          ...settings,
          ...spellingField(stream, name),
          ...firstRetention(configs, parts.retentionOfNew),
        }),
        { topic: { configs } },
      )
      return {
        topic: outcome === 'exists' ? undefined : (await describe({ scope, streams: [stream] })).topics[0],
      }
    },

    spell: ({ name, ...key }) =>
      change(key, 'progress', (record) => {
        assert(streamOfTopic(name) === key.stream, 'a spelling names its own stream')
        const settings = { ...record.settings, spelling: name }
        return { record: isUnspelled(key.stream, record) ? { ...record, settings } : record }
      }),

    defaults: async () => ({ retentionMs: retentionMsOf(parts.retentionOfNew) }),

    async configure({ change: asked, ifConfigs, ...key }) {
      let isApplied = false
      const { topic } = await change(key, 'configure', (record) => {
        isApplied = isDeepStrictEqual(configsOf(record), ifConfigs)
        return { record: isApplied ? withConfigs(record, asked, parts.retentionOfNew) : record }
      })
      return { topic, isApplied }
    },

    addPartitions: ({ count, ...key }) =>
      change(key, 'addPartitions', (record) =>
        withPartitions(withLayout(key, record, containers), count, clock.now()),
      ),

    settle: async ({ scope, stream }) => streams.hold(await scopeOf(scope), stream, async () => ({})),

    async open({ partition, others = [], ...key }) {
      const asked = [partition, ...others]
      // Commits and seals open partitions while they have the stream's lock. So those that are ready must not wait for others.
      const ready = await ask(key, (record) => {
        if (record.settings.kind !== 'topic' || record.mirror !== undefined) return undefined
        const opened = asked.filter((one) => isInPlace(record, one))
        return opened.length > 0 ? { topic: topicOf(key, record), opened } : undefined
      })
      if (ready !== undefined) return ready
      let awaits: TopicRecord['awaits']
      const { topic } = await change(key, 'progress', (before) => {
        // Only the source can assign offsets, so the mirror's next round asks it to open the topic.
        if (before.mirror !== undefined) {
          awaits = before.topic?.layout === undefined ? (before.topic?.awaits ?? 'source') : undefined
          const isKnown = awaits === undefined || awaits === before.topic?.awaits
          return {
            record: isKnown
              ? before
              : { ...before, topic: { configs: {}, ...before.topic, awaits: 'source' } },
          }
        }
        const record = withLayout(key, before, containers)
        const { layout } = record.topic
        // An earlier release, which knows nothing of partitions, may have scaled the stream.
        const misplaced = asked
          .filter((one) => !isInPlace(record, one))
          .map((one) => segmentAt(record, layout.partitions[one]!.low))
        return misplaced.length === 0 || record.state.kind === 'sealed'
          ? { record }
          : rescaled(record, misplaced, bordersOf(layout), clock.now())
      })
      if (awaits === 'source')
        throw new ControllerError(
          'unavailable',
          `The site ${topic.mirrorOf} has not opened the topic ${topic.name} yet`,
        )
      if (awaits === 'promotion')
        throw new ControllerError(
          'unimplemented',
          `${topic.name} is a mirror of Pravega, so it has no offsets. Promote it first`,
        )
      // Under the stream's lock, so that a deletion cannot miss it.
      await streams.hold(await scopeOf(key.scope), key.stream, (record) => {
        const tiering = firstAttributesOf(segmentSettingsOf(checked(key, record)))
        return inParallel(asked, CALL_CONCURRENCY, async (one) => {
          const name = partitionSegmentName(key, partitionOf(topic.partitions, one).home, 'log')
          await segments.createSegment(name, { tiering })
        })
      })
      return { topic, opened: asked }
    },

    segments: ({ others = [], ...request }) =>
      ask(request, (record) => {
        const topic = topicOf(request, record)
        const asked = [request, ...others]
        const all = segmentsByPartition(
          record,
          topic.partitions,
          Math.min(...asked.map(({ afterEpoch }) => afterEpoch)),
        )
        const lists = asked.map(({ partition, afterEpoch }) =>
          (all.get(partitionOf(topic.partitions, partition).low) ?? []).filter(
            ({ sealedIn = Infinity }) => sealedIn > afterEpoch,
          ),
        )
        return {
          topic,
          epoch: currentEpoch(record),
          isSealed: record.state.kind === 'sealed',
          continuedIn: record.continuedIn?.stream,
          segments: lists[0]!,
          others: lists.slice(1),
        }
      }),

    async truncate({ offsets, excess, ...key }) {
      const at = { ...(await scopeOf(key.scope)), stream: key.stream }
      const nameOf = (id: bigint): string => segmentNameOfId(key.scope, key.stream, id)
      const stream = {
        segments,
        nameOf,
        ask: <T>(question: (record: StreamRecord) => T) => ask(key, question),
      }
      const { pendingCut } = checked(key, await streams.read(at, at.stream))
      const wanted = await wantedOffsets(stream, excess?.offsets ?? laterOffsets(pendingCut, offsets))
      const [record, cut] = await ask(key, (known) => [known, advanced(known, wanted)] as const)
      const { released, holder, failure, permit } = await parts.holds.mayDelete(
        at,
        record,
        cut,
        excess ? 'retention' : 'deleteRecords',
      )
      // The holders were not asked about a segment that still waited for its predecessors.
      const allowed = await releasedOffsets(
        stream,
        new Map([...wanted].filter(([id]) => cut.has(id))),
        released,
      )
      await change(key, 'truncate', (now) => {
        if (excess !== undefined && Number(now.topic?.configs['retention.bytes']) !== excess.bytes)
          return { record: now }
        const moved = applyOffsets(now, allowed, { permit, inUseSince: parts.inUseSince(key) })
        return excess === undefined ? withPendingCut(now, moved, wanted) : moved
      })
      if (excess === undefined) return { isDone: await ask(key, (now) => now.pendingCut === undefined) }
      if (failure !== undefined) throw failure
      return {
        isDone: false,
        excess: {
          isGone: await ask(key, (now) => hasReached(now, wanted)),
          heldBy: holder && showHolder(holder),
        },
      }
    },

    async earlierLayout(key) {
      const at = { ...(await scopeOf(key.scope)), stream: key.stream }
      return {
        isRetained: await hasEarlierLayout(parts, at, checked(key, await streams.read(at, at.stream))),
      }
    },

    async fenceHolds(key) {
      await change(key, 'progress', (record) => ({
        record: withSubscriptions(record, subscriptionsOf(record)),
      }))
      return {}
    },

    async mirrors(key) {
      const at = { ...(await scopeOf(key.scope)), stream: key.stream }
      const [record, head] = await ask(key, (known) => [known, cutOf(headOf(known))] as const)
      const { released } = await parts.holds.mayDelete(at, record, head, 'deleteRecords')
      return { hasHold: released !== 'no-subscribers' }
    },
  }
}

/** See `TopicCalls.earlierLayout`. */
export async function hasEarlierLayout(
  { streams, segments }: Pick<TopicParts, 'streams' | 'segments'>,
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
    if (state !== undefined && state.writeOffset > startOffset) return true
  }
  return false
}

/** Fixes the partitions of a stream. */
export function withLayout(
  name: StreamName,
  record: StreamRecord,
  containers: number,
): StreamRecord & { topic: { layout: Layout } } {
  if (record.topic?.layout !== undefined) return record as ReturnType<typeof withLayout>
  const layout = {
    stream: scopedName(name.scope, name.stream),
    containers,
    partitions: partitionsOf(record),
  }
  return { ...record, topic: { configs: {}, ...record.topic, layout } }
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
  const byLow = Map.groupBy(retained, ({ id, low }) => {
    const { epoch } = splitSegmentId(id)
    let owner = firstIndexWhere(sorted.length, (nth) => sorted[nth]!.low > low) - 1
    while (sorted[owner]!.sinceEpoch > epoch) owner--
    return sorted[owner]!.low
  })
  listings.set(record.segments, { inputs, afterEpoch, byLow })
  return byLow
}

/** Halves the widest partitions until there are `count`. The record must have its layout. */
export function withPartitions(record: StreamRecord, count: number, nowMs: number): StreamChange {
  const layout = record.topic!.layout!
  if (count <= layout.partitions.length) return { record }
  const added = halves(bordersOf(layout), count)
  const borders = [...bordersOf(layout), ...added.map(({ low }) => low)].toSorted((a, b) => a - b)
  // All homes of a topic are replaced, so that every writer routes its keys again.
  const scaled = rescaled(
    record,
    record.settings.kind === 'topic' ? [{ low: 0, high: 1 }] : added,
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
function rescaled(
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
    nowMs,
    cause: 'policy',
    detail: `${borders.length} partitions`,
  })
}

/**
 * Prepares the record of the stream to which an alias is switched at `epoch`. If Kafka's clients have used the old stream, the
 * new one gets the same partitions, because a key must stay in its partition.
 */
export function continuingTopic(
  old: StreamName & { readonly record: StreamRecord },
  next: StreamName & { readonly record: StreamRecord },
  epoch: number,
): StreamChange {
  const { record } = next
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
  const own = record.topic?.layout?.partitions ?? partitionsOf(record)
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
  const topic = {
    configs: {},
    ...record.topic,
    layout: { ...before, stream: to, partitions },
    continues: { epoch, earlier: [{ name, stream, id }, ...(continues?.earlier ?? [])] },
  }
  return { record: { ...record, topic } }
}

/** Its id is derived from the first topic since it was pointed, so only `point` changes it. */
export function aliasOf(target: Topic, name: string, switchesSincePoint: number): Topic {
  const earlier = target.continues?.earlier.slice(0, switchesSincePoint) ?? []
  const id = hashedId(`${name}/${(earlier.at(-1) ?? target).id}`)
  const { isUnspelled: _, ...shared } = target
  return { ...shared, name, id, alias: { topic: target.name, id: target.id, switches: earlier.length } }
}

function checked(key: TopicKey, record: StreamRecord | undefined): StreamRecord {
  if (record !== undefined && idOf(key, record) === key.id) return record
  throw new ControllerError('not-found', `The stream ${scopedName(key.scope, key.stream)} was deleted`)
}

/** Whether the partition has a home in the container of its order log. */
function isInPlace(record: StreamRecord, partition: number): boolean {
  const layout = record.topic!.layout!
  const { low, home } = partitionOf(layout.partitions, partition)
  const first = segmentAt(record, low)
  return first.low === low && areInSameContainer(layout, first.number, home)
}

function segmentAt(record: StreamRecord, key: number): StreamSegment {
  const current = currentSegments(record)
  return current[firstIndexWhere(current.length, (nth) => current[nth]!.high > key)]!
}

function partitionOf(partitions: readonly PartitionRange[], index: number): PartitionRange {
  const partition = partitions[index]
  if (partition === undefined) throw new ControllerError('not-found', `The topic has no partition ${index}`)
  return partition
}

export function topicOf({ scope, stream }: StreamName, record: StreamRecord): Topic {
  const { retentionPolicy, expireAfterMs, tags } = record.settings
  const ageMsMax = record.queues && retentionOf(retentionPolicy)?.ageMsMax
  return {
    scope,
    stream,
    name: record.settings.spelling ?? stream,
    ...(isUnspelled(stream, record) && { isUnspelled: true }),
    id: idOf({ scope, stream }, record),
    createdAtMs: record.createdAtMs,
    ...(record.settings.kind && { kind: record.settings.kind }),
    isUsed: record.topic !== undefined,
    isFixed: record.topic?.layout !== undefined,
    partitions: record.topic?.layout?.partitions ?? partitionsOf(record),
    configs: configsOf(record),
    ...(ageMsMax !== undefined && { ageMsMax }),
    ...((retentionPolicy ?? expireAfterMs) !== undefined && { forDeadLetters: 'limited' }),
    ...(tags.includes(DEAD_LETTER_TAG) && { forDeadLetters: 'tagged' }),
    ...(record.pendingCut && { hasPendingCut: true }),
    ...(record.settings.hasDefaultAge && { hasDefaultAge: true }),
    ...(record.topic?.continues && { continues: record.topic.continues }),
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

/** Offsets and transactions refer to a used topic by its name, and a mirror has its source's. */
function isUnspelled(stream: string, { settings, topic, mirror }: StreamRecord): boolean {
  return stream.includes('.') && (settings.spelling ?? topic ?? mirror) === undefined
}

/** Derived, so that a stream has it before it is ever used as a topic. */
function idOf({ scope, stream }: StreamName, record: StreamRecord): string {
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
