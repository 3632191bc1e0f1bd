/** Mirrors what makes a stream a Kafka topic: its partitions, order logs, bases and committed offsets. See docs/formats/kafka.md. */
import { inParallel } from '../../base/concurrency/queues.ts'
import { readFully, unlessMissing } from '../../client/wire/segment-calls.ts'
import { includes } from '../../protocol/access/resources.ts'
import { type CallContext, ControllerError } from '../../protocol/controller/service.ts'
import { KafkaError } from '../../protocol/kafka/errors.ts'
import {
  BASE_ID_ATTRIBUTE,
  countOfEntry,
  ENTRY_PREFIX_BYTES,
  type GroupOffsets,
  type MirroredTopics,
  offsetOfEntry,
  type PartitionCut,
  SNAPSHOT_ATTRIBUTE,
  type TopicRound,
} from '../../protocol/kafka/mirrors.ts'
import {
  OWN_CONFIGS,
  PARTITION_SEGMENTS,
  partitionSegmentName,
  type Topic,
} from '../../protocol/kafka/topics.ts'
import type { Round } from '../../protocol/admin/mirror-rounds.ts'
import { scopedName, shownName, type StreamName } from '../../protocol/names.ts'
import { batchesOf } from '../../protocol/segment/segment-copy.ts'
import { CALL_CONCURRENCY } from '../limits.ts'
import { currentEpoch } from '../stream/history.ts'
import type { StreamRecord } from '../stream/lifecycle.ts'
import type { TopicRecord } from '../stream/partitions.ts'
import { firstAttributesOf, segmentSettingsOf } from '../stream/segment-worker.ts'
import { aliasOf, topicOf } from '../topics.ts'
import type { CopierHooks, CopyContext } from './copying/copier.ts'
import type { MirrorParts } from './parts.ts'
import { type Part, transfer } from './copying/transfer.ts'

/** The source's side. Each method does nothing for a stream that is no topic, and so loads no broker for it. */
export class SourceTopics {
  readonly #with: MirrorParts

  constructor(parts: MirrorParts) {
    this.#with = parts
  }

  /** Call before `cut`, without the stream's lock. */
  open(name: StreamName): Promise<void> {
    return withTopic(this.#with, name, (broker, topic) => broker.open(topic))
  }

  /** Call under the stream's lock, before the lengths are read. `retry` if a partition is not ready. */
  async cut(name: StreamName, record: StreamRecord): Promise<TopicRound | 'retry' | undefined> {
    if (record.topic?.layout === undefined) return undefined
    const { configs, layout, continues, forcedTerm } = record.topic
    try {
      const cuts = await (await this.#with.topics()).cut(topicOf(name, record))
      return { configs, partitions: layout.partitions, continues, forcedTerm, cuts }
    } catch (error) {
      if (error instanceof KafkaError) return 'retry'
      throw error
    }
  }

  /** Call before the stream turns read-only. A commit that was acknowledged may still lack its markers. */
  endTransactions(name: StreamName): Promise<void> {
    return withTopic(this.#with, name, (broker, topic) => broker.endTransactions(topic))
  }

  /** See `MirrorSourceService.getTopicOffsets`. */
  async offsets(name: StreamName, call?: CallContext): Promise<{ groups: GroupOffsets[] }> {
    const groups: GroupOffsets[] = []
    const list = async (broker: MirroredTopics, topic: Topic): Promise<void> => {
      await broker.open(topic)
      for (const named of await withAliases(this.#with, topic))
        for (const { resource, ...group } of await broker.committedOffsets(named))
          if (call?.identity === undefined || includes(call.identity.permissionOn(resource), 'read'))
            groups.push(group)
    }
    await withTopic(this.#with, name, list, { evenIfUnused: true })
    return { groups }
  }
}

/** The mirror's side. */
export class TopicCopies implements CopierHooks {
  readonly #with: MirrorParts

  constructor(parts: MirrorParts) {
    this.#with = parts
  }

  async beforeRound(context: CopyContext, { topic }: Round): Promise<Part[]> {
    if (topic === undefined) return this.#askForTopic(context).then(() => [])
    await this.#adopt(context, topic)
    const parts: Part[] = []
    await eachPartition(context, topic, async (nameOf, { log, base }) => {
      if (base !== undefined) await this.#copyBase(context, nameOf(`base${base.slot}`), base)
      const part = { segment: nameOf('log'), ...log, weigh: countOfEntry }
      const length = await context.replica.lengthOf(part.segment)
      if (length === 0) await this.#create(context, part.segment)
      if (length < part.from) await this.#skipTo(context, part)
      parts.push(part)
    })
    return parts
  }

  /** Repeats what the source's cleaner has done. It writes a snapshot each time. */
  async afterRound(context: CopyContext, { topic }: Round): Promise<void> {
    const { segments } = this.#with
    if (topic === undefined) return
    await eachPartition(context, topic, async (nameOf, { log, snapshot, base }) => {
      if (snapshot === undefined) return
      const expected = await segments.attribute(nameOf('log'), SNAPSHOT_ATTRIBUTE)
      if (expected !== undefined && expected >= snapshot) return
      await segments.updateAttribute(nameOf('log'), {
        attributeId: SNAPSHOT_ATTRIBUTE,
        value: snapshot,
        expected,
      })
      await segments.truncateSegment(nameOf('log'), log.from)
      if (base === undefined) return
      await segments.truncateSegment(nameOf(`base${base.slot}`), base.from)
      await segments.deleteSegment(nameOf(base.slot === 0 ? 'base1' : 'base0'))
    })
  }

  /** Copies the committed offsets. Call it once more after the last round of a planned promotion. */
  async periodic({ name, record, connection, signal }: CopyContext): Promise<void> {
    const { groups: wanted } = record.mirror
    const sinceMs = record.topic?.mirroredSinceMs
    if (wanted === false || sinceMs === undefined) return
    const { groups } = await connection.context.controllerOnce.getTopicOffsets(name, { signal })
    const chosen = groups.filter(
      ({ group }) =>
        wanted === true || wanted.includes(group) || wanted.includes(scopedName(name.scope, group)),
    )
    if (chosen.length === 0) return
    await withTopic(this.#with, name, async (broker, topic) => {
      // After a switch, the mirror of the next stream copies the alias's offsets.
      for (const named of record.continuedIn ? [topic] : await withAliases(this.#with, topic)) {
        const own = chosen.filter(({ topicId }) => topicId === named.id)
        if (own.length > 0) await broker.copyOffsets(named, own, sinceMs)
      }
    })
  }

  /** Call after a promotion, so that the partitions end their transactions without waiting for a client. */
  open(name: StreamName): Promise<void> {
    return withTopic(this.#with, name, (broker, topic) => broker.open(topic))
  }

  async #askForTopic({ name, record, replica, connection, signal }: CopyContext): Promise<void> {
    if (record.topic?.awaits !== 'source') return
    if (connection.info.kind === 'pravega')
      await replica.change((own) => ({ ...own, topic: { configs: {}, ...own.topic, awaits: 'promotion' } }))
    else await connection.context.controllerOnce.getTopicOffsets(name, { signal })
  }

  async #adopt({ open, name, record, replica }: CopyContext, source: TopicRound): Promise<void> {
    const { segments, streams, containers, host } = this.#with
    const { partitions } = source
    // After a forced promotion elsewhere, this site's order logs may have entries that the source lacks.
    if (record.topic?.forcedTerm !== source.forcedTerm) {
      const homes = new Set(
        [...partitions, ...(record.topic?.layout?.partitions ?? [])].map(({ home }) => home),
      )
      await inParallel([...homes], CALL_CONCURRENCY, async (home) => {
        for (const which of PARTITION_SEGMENTS)
          await segments.deleteSegment(partitionSegmentName(name, home, which))
      })
      replica.forgetLengths()
    }
    const before = source.continues && (await streams.peek(open, source.continues.earlier[0]!.stream))
    const adopted = ({ topic: own }: StreamRecord): TopicRecord => ({
      ...(source.forcedTerm !== undefined && { forcedTerm: source.forcedTerm }),
      ...(source.continues && { continues: source.continues }),
      configs: Object.fromEntries([
        ...Object.entries(source.configs).filter(([key]) => !OWN_CONFIGS.has(key)),
        ...Object.entries(own?.configs ?? {}).filter(([key]) => OWN_CONFIGS.has(key)),
      ]),
      layout: { stream: scopedName(name.scope, name.stream), containers, partitions },
      // The groups of a former source have had members, and must get their offsets back, also after a switch.
      mirroredSinceMs: Math.max(
        before?.topic?.mirroredSinceMs ?? 0,
        own?.mirroredSinceMs ??
          (own?.layout === undefined && source.forcedTerm === undefined ? 0 : Math.floor(host.clock.now())),
      ),
    })
    if (JSON.stringify(adopted(record)) !== JSON.stringify(record.topic))
      await replica.change((own) => ({ ...own, topic: adopted(own) }))
  }

  /** The broker uses a base only once it has its id, and a snapshot names it. */
  async #copyBase(
    context: CopyContext,
    segment: string,
    { id, from, to }: NonNullable<PartitionCut['base']>,
  ): Promise<void> {
    const { segments } = this.#with
    const { source, budget, signal } = context
    if ((await unlessMissing(segments.attribute(segment, BASE_ID_ATTRIBUTE))) === id) return
    await segments.deleteSegment(segment)
    await this.#create(context, segment)
    const route = { source: source.segments, segments, budget, signal, onCopied: () => undefined }
    const part = { segment, from, to, weigh: countOfEntry }
    if (from > 0) await this.#skipTo(context, part)
    for (
      let large = await transfer(route, part);
      large !== undefined;
      large = await transfer(route, { ...part, from: large.to })
    ) {
      const batches = batchesOf(await readFully(source.segments, large, signal), large.from, [], countOfEntry)
      if (!(await segments.copy(segment, { offset: large.from, batches })))
        throw new Error(`${segment} has changed`)
    }
    await segments.updateAttribute(segment, {
      attributeId: BASE_ID_ATTRIBUTE,
      value: id,
      expected: undefined,
    })
  }

  /** The index finds offsets by counting, so the count must be exact. That of the source's index is an estimate. */
  async #skipTo({ source, replica, signal }: CopyContext, { segment, from, to }: Part): Promise<void> {
    const first = await readFully(
      source.segments,
      { segment, from, to: Math.min(to, from + ENTRY_PREFIX_BYTES) },
      signal,
    )
    const events = first.length === 0 ? 0 : offsetOfEntry(first, 0)
    await this.#with.segments.copy(segment, { offset: from, batches: [], skip: { events } })
    replica.forgetLengths()
  }

  async #create({ record }: CopyContext, segment: string): Promise<void> {
    await this.#with.segments.createSegment(segment, {
      tiering: firstAttributesOf(segmentSettingsOf(record)),
    })
  }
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

/** The topic under each of its names. */
async function withAliases({ scopes, names }: MirrorParts, topic: Topic): Promise<Topic[]> {
  const open = await scopes.open(topic.scope)
  const aliases = open === undefined ? [] : await names.aliasesOf(open, topic.stream)
  return [
    topic,
    ...aliases.map(({ name, spelling, switches }) => aliasOf(topic, shownName(name, spelling), switches)),
  ]
}

async function withTopic(
  parts: MirrorParts,
  name: StreamName,
  work: (broker: MirroredTopics, topic: Topic) => Promise<void>,
  { evenIfUnused = false } = {},
): Promise<void> {
  const open = await parts.scopes.open(name.scope)
  const record = open && (await parts.streams.read(open, name.stream))
  // A topic that no client has opened already has a name and configs, and only a round with partitions carries those.
  const isUsed = (record?.mirror === undefined ? record?.topic : record.topic?.layout) !== undefined
  if (record === undefined || !(isUsed || evenIfUnused)) return
  try {
    await work(await parts.topics(), topicOf(name, record))
  } catch (error) {
    throw error instanceof KafkaError ? new ControllerError('unavailable', error.message) : error
  }
}

function eachPartition(
  { name }: CopyContext,
  { partitions, cuts }: TopicRound,
  work: (nameOf: (which: (typeof PARTITION_SEGMENTS)[number]) => string, cut: PartitionCut) => Promise<void>,
): Promise<void> {
  return inParallel([...partitions.entries()], CALL_CONCURRENCY, ([index, { home }]) =>
    work((which) => partitionSegmentName(name, home, which), cuts[index]!),
  )
}
