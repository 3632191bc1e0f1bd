/** The calls with which Kafka's brokers describe and change topics. */
import { firstIndexWhere } from '../../base/collections/binary-search.ts'
import { isDeepStrictEqual } from '../../base/equal.ts'
import type { Clock } from '../../base/host.ts'
import { inParallel, mapInParallel } from '../../base/concurrency/queues.ts'
import type { SegmentCalls } from '../../client/wire/segment-calls.ts'
import type { AliasInfo } from '../../protocol/admin/aliases.ts'
import type { QueueCatalog } from '../../protocol/admin/queues.ts'
import { type RetentionPolicy, ScaleType } from '../../protocol/controller/messages.ts'
import { ControllerError } from '../../protocol/controller/service.ts'
import {
  isCompacted,
  type PartitionRange,
  partitionSegmentName,
  PROTECTION_CONFIG,
  REFUSE_KEYS_CONFIG,
  streamOfTopic,
  type Topic,
  type TopicCalls,
  type TopicKey,
  topicNameProblem,
  topicOfStream,
  VALIDATION_CONFIG,
} from '../../protocol/kafka/topics.ts'
import {
  isInternalName,
  scopedName,
  segmentNameOfId,
  type StreamName,
  SYSTEM_SCOPE,
} from '../../protocol/names.ts'
import type { FormatGate } from '../../protocol/store-format.ts'
import { cutAtPartitions } from '../autoscale/scalable-streams.ts'
import { settingsOf } from '../requests.ts'
import { CALL_CONCURRENCY, TOPICS_LISTED_MAX } from '../limits.ts'
import { chainOf } from '../names/chain.ts'
import type { AliasRecord, Names } from '../names/names.ts'
import { type Holds, showHolder } from '../retention/holds.ts'
import {
  advanced,
  applyOffsets,
  deleteInHomes,
  hasReached,
  laterOffsets,
  releasedOffsets,
  wantedOffsets,
  withoutTruncated,
  withPendingCut,
} from '../retention/requested-cuts.ts'
import type { Scopes } from '../scopes.ts'
import { membersAmong } from '../sets/members.ts'
import { cutOf } from '../stream/cut.ts'
import { currentEpoch, currentSegments, segmentsBetweenEpochs } from '../stream/history.ts'
import {
  bordersInForce,
  type ChangeKind,
  headOf,
  isElastic,
  isSealed,
  type StreamChange,
  type StreamRecord,
} from '../stream/lifecycle.ts'
import { areInSameContainer, bordersOf, type TopicRecord } from '../stream/partitions.ts'
import { subscriptionsOf, withSubscriptions } from '../stream/queues.ts'
import { firstAttributesOf, segmentSettingsOf } from '../stream/segment-worker.ts'
import type { StreamSegment } from '../stream/segment.ts'
import type { ScopeTable, Streams } from '../stream/streams.ts'
import { configsOf, firstRetention, retentionMsOf, withConfigs } from '../stream/topic-configs.ts'
import {
  aliasOf,
  hasEarlierLayout,
  idOf,
  rescaled,
  revisionOf,
  segmentsByPartition,
  topicOf,
  withBareKept,
  withLayout,
  withLayoutUsed,
  withPartitions,
} from '../topics.ts'

export interface TopicParts {
  readonly scopes: Pick<Scopes, 'open'>
  readonly streams: Streams
  readonly holds: Holds
  readonly aliases: { list(open: ScopeTable, only?: string): Promise<(AliasInfo & AliasRecord)[]> }
  readonly names: Pick<Names, 'all' | 'find'>
  readonly segments: SegmentCalls
  readonly clock: Clock
  readonly containers: number
  readonly format: FormatGate
  readonly retentionOfNew: () => RetentionPolicy | undefined
  /** See `Streams.truncate`. */
  inUseSince(stream: StreamName): number
}

export function topicCalls(parts: TopicParts): Omit<TopicCalls, keyof QueueCatalog | 'deleteDue'> {
  const { scopes, streams, segments, clock, containers, format } = parts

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
    const usable = names.filter(canBeTopic)
    const ofStream = async (stream: string): Promise<Topic[]> => {
      const record = await streams.read(open, stream)
      const question = (known: StreamRecord): Topic => ({
        ...topicOf({ scope, stream }, known),
        ...revisionOf(known),
        isCut: bordersInForce(known).length > 0,
        ...(isElastic(known) && { isElastic: true }),
      })
      return record === undefined ? [] : [await streams.ask(open, stream, { record, question })]
    }
    const ofAliases = async (only?: string): Promise<Topic[]> => {
      const found = await mapInParallel(
        await parts.aliases.list(open, only),
        CALL_CONCURRENCY,
        async (alias) =>
          (await ofStream(alias.target)).map((target) =>
            aliasOf(target, topicOfStream(alias.name), alias.deleted + alias.streams.length - 1),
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
      if (member === undefined || !canBeTopic(name)) return []
      const chain = await Array.fromAsync(chainOf(streams, open, member.stream))
      return (await ofStream(chain.at(-1)!)).map((target) => {
        const topic = aliasOf(target, topicOfStream(name), chain.length - 1)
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
      const { [PROTECTION_CONFIG]: protection, [REFUSE_KEYS_CONFIG]: refusal, ...configs } = given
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
          ...firstRetention(configs, parts.retentionOfNew()),
        }),
        { topic: { configs, ...(refusal === 'false' && { keysOnlyRoute: true }) } },
      )
      return {
        topic: outcome === 'exists' ? undefined : (await describe({ scope, streams: [stream] })).topics[0],
      }
    },

    claimKeys: ({ partitioner, ...key }) =>
      change(key, 'progress', (record) => {
        const isFree = !record.mirror && !record.topic!.partitioner
        return { record: isFree ? { ...record, topic: { ...record.topic!, partitioner } } : record }
      }),

    defaults: async () => ({ retentionMs: retentionMsOf(parts.retentionOfNew()) }),

    async configure({ change: asked, ifConfigs, ...key }) {
      let isApplied = false
      const { topic } = await change(key, 'configure', (record) => {
        isApplied = isDeepStrictEqual(configsOf(record), ifConfigs)
        return { record: isApplied ? withConfigs(record, asked, parts.retentionOfNew()) : record }
      })
      return { topic, isApplied }
    },

    addPartitions: ({ count, ...key }) =>
      change(key, 'addPartitions', (record) =>
        withPartitions(withLayout(key, record, { containers, format, isForKafka: true }), count, clock.now()),
      ),

    settle: async ({ scope, stream }) => streams.hold(await scopeOf(scope), stream, async () => ({})),

    fix: ({ isLook, ...key }) =>
      change(key, 'progress', (record) => ({
        record: record.mirror
          ? record
          : withLayout(key, record, { containers, format, isForKafka: true, isLook }),
      })),

    async open({ partition, others = [], isForQueue = false, isForWrite, isLook, ...key }) {
      if (isForWrite) await streams.leaveLostHistory(await scopeOf(key.scope), key.stream, { isEvents: true })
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
        const record = withLayout(key, before, { containers, format, isForKafka: !isForQueue, isLook })
        if (record.settings.kind !== 'topic') return { record }
        const { layout } = record.topic
        // A partition's home must begin at its lowest key, in the container of its order log. A scale restores that.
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

    async allowInboxes(key) {
      await change(key, 'progress', (before) => {
        const record = withLayoutUsed(before)
        const keeps = record.topic?.hasInboxes || record.mirror || isSealed(record)
        if (keeps) return { record }
        const topic: TopicRecord = { keysOnlyRoute: false, ...record.topic!, hasInboxes: true }
        return { record: { ...record, topic } }
      })
      await cutAtPartitions(streams, await scopeOf(key.scope), key.stream)
      return {}
    },

    keepBare: ({ segment, ...key }) =>
      change(key, 'progress', (record) => ({ record: withBareKept(record, segment) })),

    async routes({ since, ...key }) {
      // The inbox of a backup may have batches that are due, and delivers them without a new write.
      await streams.leaveLostHistory(await scopeOf(key.scope), key.stream, { isEvents: true })
      return ask(key, (record) => ({
        epoch: currentEpoch(record),
        isSealed: isSealed(record),
        segments: Array.from(
          segmentsBetweenEpochs(record, { first: since, last: Infinity }),
          ({ id, low, high, sealedIn }) => ({ id, low, high, sealedIn }),
        ),
      }))
    },

    segments: ({ others = [], ...request }) =>
      ask(request, (record) => {
        const topic = topicOf(request, record)
        const asked = [request, ...others]
        // A partition may have passed some epochs before it got their events without an envelope.
        const owesEarlier = ({ partition, afterEpoch }: (typeof asked)[number]): boolean =>
          afterEpoch <= (partitionOf(topic.partitions, partition).keepsBare?.setIn ?? -1)
        const all = segmentsByPartition(
          record,
          topic.partitions,
          Math.min(...asked.map((one) => (owesEarlier(one) ? 0 : one.afterEpoch))),
        )
        const lists = asked.map((one) =>
          (all.get(partitionOf(topic.partitions, one.partition).low) ?? []).filter(
            ({ sealedIn = Infinity, isOnlyForBare }) =>
              sealedIn > one.afterEpoch || (isOnlyForBare && owesEarlier(one)),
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
      const pending = excess === undefined ? await ask(key, (now) => now.pendingCut) : undefined
      if (pending !== undefined) {
        // The mirror of a compacted topic drops the batches that its source drops, but truncates only at the head.
        const mayTruncate = !(record.wasMirrored && isCompacted(record.topic!.configs))
        const free = mayTruncate ? await releasedOffsets(stream, pending, released) : new Map()
        await deleteInHomes(stream, pending, free)
        if ([...pending].some(([id, offset]) => free.get(id) === offset)) await segments.markForErasure()
        await change(key, 'progress', (now) => withoutTruncated(now, free))
      }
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

function canBeTopic(stream: string): boolean {
  return !isInternalName(stream) && topicNameProblem(topicOfStream(stream)) === undefined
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
