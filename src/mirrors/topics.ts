/** Mirrors what makes a stream a Kafka topic: its partitions, order logs, bases and committed offsets. See docs/formats/kafka.md. */
import { inParallel } from '../base/concurrency/queues.ts'
import { readFully, unlessMissing } from '../client/wire/segment-calls.ts'
import { includes } from '../protocol/access/resources.ts'
import { messageOfText, textOfMessage } from '../protocol/controller/local-messages.ts'
import { type CallContext, ControllerError } from '../protocol/controller/service.ts'
import { KafkaError } from '../protocol/kafka/errors.ts'
import {
  countOfEntry,
  ENTRY_PREFIX_BYTES,
  type GroupOffsets,
  type MirroredTopics,
  offsetOfEntry,
  type PartitionCut,
  type TopicRound,
} from '../protocol/kafka/mirrors.ts'
import {
  isCompacted,
  OWN_CONFIGS,
  type PartitionPart,
  partitionPartsOf,
  partitionSegmentName,
  type Topic,
  topicOfStream,
} from '../protocol/kafka/topics.ts'
import type { Round } from '../protocol/admin/mirror-rounds.ts'
import { scopedName, type StreamName } from '../protocol/names.ts'
import { CALL_CONCURRENCY } from '../controller/limits.ts'
import { currentEpoch, currentSegments } from '../controller/stream/history.ts'
import {
  changeStream,
  isSameRetention,
  type StreamRecord,
  type StreamSettings,
  withSettings,
} from '../controller/stream/lifecycle.ts'
import { areInSameContainer, type TopicRecord } from '../controller/stream/partitions.ts'
import { rejectionOf } from '../controller/stream/refusal.ts'
import { keysOnlyRouteIn } from '../controller/stream/topic-configs.ts'
import { aliasOf, topicOf } from '../controller/topics.ts'
import type { CopierHooks, CopyContext } from './copying/copier.ts'
import { showLeftBehind } from './groups/left-behind.ts'
import type { MirrorParts } from '../controller/mirroring.ts'
import type { Replica } from './copying/replica.ts'
import { endsAlike, type Part } from './copying/transfer.ts'

/** The source's side. Each method does nothing for a stream that is no topic, and so loads no broker for it. */
export class SourceTopics {
  readonly #parts: MirrorParts

  constructor(parts: MirrorParts) {
    this.#parts = parts
  }

  /** Call before `cut`, without the stream's lock. */
  open(name: StreamName): Promise<void> {
    return withTopic(this.#parts, name, async (broker, topic, { mirror }) => {
      if (mirror?.isComplete !== false) await broker.open(topic)
    })
  }

  /** Call under the stream's lock, before the lengths are read. `retry` if a partition is not ready. */
  async cut(name: StreamName, record: StreamRecord): Promise<TopicRound | 'retry' | undefined> {
    if (record.topic?.layout === undefined) return undefined
    const { configs, layout, continues, forcedTerm, partitioner, refusesCompaction } = record.topic
    const { retentionPolicy, hasDefaultAge } = record.settings
    const retention = isCompacted(configs) ? textOfMessage({ retentionPolicy, hasDefaultAge }) : undefined
    try {
      const cuts = await (await this.#parts.topics()).cut(topicOf(name, record))
      return {
        configs,
        partitions: layout.partitions,
        reportsBare: layout.reportsBare,
        isOnlySeen: layout.isOnlySeen,
        continues,
        forcedTerm,
        partitioner,
        refusesCompaction,
        keysOnlyRoute: keysOnlyRouteIn(record),
        allowKafkaStreams: record.topic.allowKafkaStreams,
        retention,
        cuts,
      }
    } catch (error) {
      if (error instanceof KafkaError) return 'retry'
      throw error
    }
  }

  /** Call before the stream turns read-only. A commit that was acknowledged may still lack its markers. */
  endTransactions(name: StreamName): Promise<void> {
    return withTopic(this.#parts, name, (broker, topic) => broker.endTransactions(topic))
  }

  /** See `MirrorSourceService.getTopicOffsets`. */
  async offsets(
    name: StreamName,
    call?: CallContext,
  ): Promise<{ groups: GroupOffsets[]; topicIds: string[] }> {
    const topicIds: string[] = []
    const groups: GroupOffsets[] = []
    const list = async (broker: MirroredTopics, topic: Topic): Promise<void> => {
      await broker.open(topic)
      for (const named of await withAliases(this.#parts, topic)) {
        await broker.finishSwitch(named)
        topicIds.push(named.id)
        for (const { resource, ...group } of await broker.committedOffsets(named))
          if (call?.identity === undefined || includes(call.identity.permissionOn(resource), 'read'))
            groups.push(group)
      }
    }
    await withTopic(this.#parts, name, list, { evenIfUnused: true })
    return { groups, topicIds }
  }
}

/** The mirror's side. */
export class TopicCopies implements CopierHooks {
  readonly #parts: MirrorParts
  /** By order log, the cut whose cleaning was last repeated. */
  readonly #cleaned = new WeakMap<Replica, Map<string, string>>()
  readonly #leftBehind = new WeakMap<Replica, readonly string[]>()

  constructor(parts: MirrorParts) {
    this.#parts = parts
  }

  async beforeRound(context: CopyContext, { topic, settings }: Round): Promise<Part[]> {
    const { replica } = context
    if (topic === undefined) return this.#askForTopic(context).then(() => [])
    await this.#adopt(context, topic, settings)
    const parts: Part[] = []
    await eachPartition(context, topic, async (nameOf, { log, base, snapshot }) => {
      if (base !== undefined && !(await replica.hasBase(nameOf(`base${base.slot}`), base.id))) {
        const { slot, id: baseId, from, to } = base
        parts.push(await entriesOf(context, { segment: nameOf(`base${slot}`), from, to, baseId }, 0))
      }
      const length = await replica.lengthOf(nameOf('log'))
      if (length === 0) await replica.createHidden(nameOf('log'))
      parts.push(await entriesOf(context, { segment: nameOf('log'), ...log, snapshot }, length))
    })
    return parts
  }

  /** Only a compacted topic drops the entries that its source has dropped. Any other follows its own head. */
  async afterRound(context: CopyContext, { topic, isPartial }: Round): Promise<void> {
    const { segments } = this.#parts
    const { replica } = context
    if (topic === undefined || isPartial) return
    const cleaned = this.#cleaned.getOrInsert(replica, new Map())
    await eachPartition(context, topic, async (nameOf, { log, snapshot, base }) => {
      const cut = [topic.forcedTerm, snapshot, log.from, base?.from].join()
      if (snapshot === undefined || cleaned.get(nameOf('log')) === cut) return
      await replica.setSnapshot(nameOf('log'), snapshot)
      if (isCompacted(topic.configs)) {
        await segments.truncateSegment(nameOf('log'), log.from)
        if (base !== undefined) await segments.truncateSegment(nameOf(`base${base.slot}`), base.from)
      }
      if (base !== undefined) await segments.deleteSegment(nameOf(base.slot === 0 ? 'base1' : 'base0'))
      cleaned.set(nameOf('log'), cut)
    })
  }

  /** The groups that the last `periodic` has left behind. */
  warnings(replica: Replica): readonly string[] {
    return this.#leftBehind.get(replica) ?? []
  }

  /** Copies the committed offsets. Call it once more after the last round of a planned promotion. */
  async periodic(context: CopyContext): Promise<void> {
    const { name, record, replica, connection, signal } = context
    const { groups: wanted } = record.mirror
    const sinceMs = record.topic?.mirroredSinceMs
    if (wanted === false || sinceMs === undefined) return
    const { groups, topicIds = [] } = await connection.context.controllerOnce.getTopicOffsets(name, {
      signal,
    })
    const chosen = groups.filter(
      ({ group }) =>
        wanted === true || wanted.includes(group) || wanted.includes(scopedName(name.scope, group)),
    )
    const behind = new Set<string>()
    await withTopic(this.#parts, name, async (broker, topic) => {
      // After a switch, the mirror of the next stream copies the alias's offsets.
      for (const named of record.continuedIn ? [topic] : await withAliases(this.#parts, topic)) {
        const own = chosen.filter(({ topicId }) => topicId === named.id)
        if (own.length > 0)
          for (const group of await broker.copyOffsets(named, own, sinceMs))
            behind.add(scopedName(name.scope, group))
        // The source may have deleted offsets, or lost them in a restore.
        if (topicIds.includes(named.id))
          await broker.deleteOffsets(named, {
            source: groups.filter(({ topicId }) => topicId === named.id),
            sinceMs,
          })
      }
    })
    this.#leftBehind.set(replica, await showLeftBehind(this.#parts, context, [...behind], { isKafka: true }))
  }

  /** For a mirror that is deleted. A coordinator notices a deletion only if the topic's id stays away. */
  deleteOffsets(name: StreamName): Promise<void> {
    return withTopic(this.#parts, name, async (broker, topic, { continuedIn }) => {
      for (const named of continuedIn ? [topic] : await withAliases(this.#parts, topic))
        await broker.deleteOffsets(named)
    })
  }

  /** Call after a promotion, so that the partitions end their transactions without waiting for a client. */
  open(name: StreamName): Promise<void> {
    return withTopic(this.#parts, name, (broker, topic) => broker.open(topic))
  }

  async #askForTopic({ name, record, replica, connection, signal }: CopyContext): Promise<void> {
    if (record.topic?.awaits !== 'source') return
    if (connection.info.kind === 'pravega')
      await replica.change((own) => ({ ...own, topic: { configs: {}, ...own.topic, awaits: 'promotion' } }))
    else await connection.context.controllerOnce.getTopicOffsets(name, { signal })
  }

  /** Whether the source's order log continues the local one, which may have the only offsets of older events. */
  async #isContinued(
    { name, record, source, signal }: CopyContext,
    { partitions, cuts }: TopicRound,
    home: number,
  ): Promise<boolean> {
    const { segments } = this.#parts
    const segment = partitionSegmentName(name, home, 'log')
    const cut = cuts[partitions.findIndex((one) => one.home === home)]
    const own = await unlessMissing(segments.segmentState(segment))
    if (own === undefined || cut === undefined || record.settings.wasCompacted) return false
    const shared = { segment, from: Math.max(own.startOffset, cut.log.from), to: own.writeOffset }
    if (shared.to - shared.from < ENTRY_PREFIX_BYTES || shared.to > cut.log.to) return false
    return endsAlike([segments, source.segments], shared, signal)
  }

  async #adopt(context: CopyContext, source: TopicRound, { wasCompacted }: Round['settings']): Promise<void> {
    const { segments, streams, containers, format, host } = this.#parts
    const { open, name, record, replica } = context
    const { partitions } = source
    // After a forced promotion elsewhere, this site's order logs may have entries that the source lacks. Those of a
    // topic are its only copy, and `divergence` has checked them against the fork.
    if (record.settings.kind !== 'topic' && record.topic?.forcedTerm !== source.forcedTerm) {
      const homes = new Set(
        [...partitions, ...(record.topic?.layout?.partitions ?? [])].map(({ home }) => home),
      )
      await inParallel([...homes], CALL_CONCURRENCY, async (home) => {
        const isContinued = await this.#isContinued(context, source, home)
        for (const which of isContinued ? (['inbox'] as const) : partitionPartsOf(record.settings.kind))
          await segments.deleteSegment(partitionSegmentName(name, home, which))
      })
      replica.forgetLengths()
    }
    const before = source.continues && (await streams.peek(open, source.continues.earlier[0]!.stream))
    const isOwn = (key: string): boolean => OWN_CONFIGS.has(key) && !isCompacted(source.configs)
    const adopted = ({ topic: own, mirror, term = 0 }: StreamRecord): TopicRecord => ({
      ...(source.forcedTerm !== undefined && { forcedTerm: source.forcedTerm }),
      ...(source.continues && { continues: source.continues }),
      ...(source.partitioner && { partitioner: source.partitioner }),
      ...(source.refusesCompaction && { refusesCompaction: true }),
      ...(source.keysOnlyRoute && { keysOnlyRoute: true }),
      ...(source.allowKafkaStreams && { allowKafkaStreams: true }),
      configs: Object.fromEntries([
        ...Object.entries(source.configs).filter(([key]) => !isOwn(key)),
        ...Object.entries(own?.configs ?? {}).filter(([key]) => isOwn(key)),
      ]),
      layout: {
        stream: scopedName(name.scope, name.stream),
        containers,
        partitions,
        ...(source.reportsBare && format.allows('bareEvents') && { reportsBare: true }),
        ...(source.isOnlySeen && { isOnlySeen: true }),
      },
      // The groups of a former source have had members, and must get their offsets back, also after a switch.
      // After any promotion, a new mirror may be at a former source.
      mirroredSinceMs: Math.max(
        before?.topic?.mirroredSinceMs ?? 0,
        own?.mirroredSinceMs ??
          ((own?.layout === undefined || !mirror?.isComplete) && source.forcedTerm === undefined && term === 0
            ? 0
            : Math.floor(host.clock.now())),
      ),
    })
    const { retentionPolicy, hasDefaultAge } =
      source.retention === undefined
        ? record.settings
        : (messageOfText(source.retention) as Partial<StreamSettings>)
    const patch = {
      ...(wasCompacted && !record.settings.wasCompacted && { wasCompacted }),
      ...(hasDefaultAge !== record.settings.hasDefaultAge && { hasDefaultAge }),
      ...(!isSameRetention(retentionPolicy, record.settings.retentionPolicy) && { retentionPolicy }),
    }
    if (Object.keys(patch).length > 0 || JSON.stringify(adopted(record)) !== JSON.stringify(record.topic))
      await replica.change((own) => withSettings({ ...own, topic: adopted(own) }, patch))
  }
}

/** `length` is that of the local segment. Its index finds offsets by counting, so a skip needs the exact count. */
async function entriesOf({ source, signal }: CopyContext, part: Part, length: number): Promise<Part> {
  const { segment, from, to } = part
  if (length >= from) return { ...part, weigh: countOfEntry }
  const first = await readFully(
    source.segments,
    { segment, from, to: Math.min(to, from + ENTRY_PREFIX_BYTES) },
    signal,
  )
  return { ...part, weigh: countOfEntry, firstOffset: first.length === 0 ? 0 : offsetOfEntry(first, 0) }
}

/** For a forced promotion. The source may have added partitions, or been switched to, in an epoch that has not arrived. */
export function withoutLaterPartitions<R extends StreamRecord>(record: R): R {
  if (record.topic?.layout === undefined) return record
  const { continues, layout, ...topic } = record.topic
  const epoch = currentEpoch(record)
  const partitions = layout.partitions.filter(({ sinceEpoch }) => sinceEpoch <= epoch)
  return {
    ...record,
    topic: {
      ...topic,
      ...(continues && continues.epoch <= epoch && { continues }),
      layout: { ...layout, partitions },
    },
  }
}

/** Call with the record that a promotion writes, which has the new term. */
export function withTopicPromoted(
  record: StreamRecord,
  { isForced }: { readonly isForced: boolean },
): StreamRecord {
  if (record.topic === undefined) return record
  const { mirroredSinceMs: _, awaits: _awaits, ...topic } = record.topic
  return { ...record, topic: { ...topic, ...(isForced && { forcedTerm: record.term }) } }
}

/** A leader writes a home together with its order log. The source has placed them for its own number of containers. */
export function withHomesInPlace(record: StreamRecord, nowMs: number): StreamRecord {
  if (record.settings.kind !== 'topic' || record.state.kind === 'sealed') return record
  const layout = record.topic!.layout!
  const logs = new Map(layout.partitions.map(({ low, home }) => [low, home]))
  const homes = currentSegments(record)
  if (homes.every(({ low, number }) => areInSameContainer(layout, number, logs.get(low)!))) return record
  const scaled = changeStream(record, {
    kind: 'scale',
    seal: homes.map(({ id }) => id),
    into: homes.map(({ low, high }) => ({ low, high })),
    nowMs,
    cause: 'manual',
    detail: 'promotion',
  })
  if ('refused' in scaled) throw rejectionOf(scaled)
  return scaled.record
}

/** The topic under each of its names. */
export async function withAliases({ scopes, names }: MirrorParts, topic: Topic): Promise<Topic[]> {
  const open = await scopes.open(topic.scope)
  const aliases = open === undefined ? [] : await names.aliasesOf(open, topic.stream)
  return [topic, ...aliases.map(({ name, switches }) => aliasOf(topic, topicOfStream(name), switches))]
}

export async function withTopic(
  parts: MirrorParts,
  name: StreamName,
  work: (broker: MirroredTopics, topic: Topic, record: StreamRecord) => Promise<void>,
  { evenIfUnused }: { readonly evenIfUnused?: boolean } = {},
): Promise<void> {
  const open = await parts.scopes.open(name.scope)
  const record = open && (await parts.streams.read(open, name.stream))
  // A topic that no client has opened already has a name and configs, and only a round with partitions carries those.
  const isUsed = (record?.mirror === undefined ? record?.topic : record.topic?.layout) !== undefined
  if (record === undefined || !(isUsed || evenIfUnused)) return
  await atBroker(parts, (broker) => work(broker, topicOf(name, record), record))
}

export async function atBroker<T>(
  parts: MirrorParts,
  work: (broker: MirroredTopics) => Promise<T>,
): Promise<T> {
  try {
    return await work(await parts.topics())
  } catch (error) {
    throw error instanceof KafkaError ? new ControllerError('unavailable', error.message) : error
  }
}

function eachPartition(
  { name }: CopyContext,
  { partitions, cuts }: TopicRound,
  work: (nameOf: (which: PartitionPart) => string, cut: PartitionCut) => Promise<void>,
): Promise<void> {
  return inParallel([...partitions.entries()], CALL_CONCURRENCY, ([index, { home }]) =>
    work((which) => partitionSegmentName(name, home, which), cuts[index]!),
  )
}
