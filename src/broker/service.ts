/** Implements `TopicService`. It checks `TOPIC_SERVICE_RIGHTS`, and calls the leaders and coordinators on all nodes. */
import type { Caller, CallerBackend } from '../access/caller.ts'
import { mapInParallel } from '../base/concurrency/queues.ts'
import { type ErrorCode, MillraceError } from '../client/errors.ts'
import { TOPIC_SERVICE_RIGHTS } from '../protocol/access/kafka-rights.ts'
import { kafkaGroupResource, scopeResource } from '../protocol/access/resources.ts'
import { showProblem } from '../protocol/admin/activity.ts'
import { decodeRecords, encodeBatch, type KafkaRecord } from '../protocol/kafka/batch.ts'
import { Code, isKafkaError, KafkaError } from '../protocol/kafka/errors.ts'
import type {
  From,
  GroupInfo,
  GroupName,
  Records,
  RecordSkip,
  TopicInfo,
  TopicName,
  TopicService,
} from '../protocol/kafka/service.ts'
import {
  mirrorProblem,
  newTopicProblem,
  streamOfTopic,
  type Topic,
  topicNameProblem,
} from '../protocol/kafka/topics.ts'
import type { KafkaReset, OpenTransaction } from '../protocol/admin/resource-views.ts'
import type { Envelope } from '../protocol/segment/envelope.ts'
import type { Broker } from './broker.ts'
import { checkGroupId } from './groups/names.ts'
import { firstRecord, parseRecordName, unfinishedOf } from './groups/unfinished.ts'
import type { Commit } from './groups/offsets.ts'
import { limitsOf } from './partition/limits.ts'
import { type KafkaSettings, unknownTopic } from './env.ts'
import { DeniedError, Rights } from './rights.ts'
import { writtenScopedName } from '../protocol/names.ts'

const CALLS_AT_ONCE = 32

/** Any other code means that a retry can succeed. */
const ERROR_CODES: Readonly<Partial<Record<Code, ErrorCode>>> = {
  [Code.UNKNOWN_TOPIC_OR_PARTITION]: 'stream-not-found',
  [Code.OFFSET_OUT_OF_RANGE]: 'not-retained',
  [Code.MESSAGE_TOO_LARGE]: 'event-too-large',
  [Code.POLICY_VIOLATION]: 'stream-sealed',
  [Code.OFFSET_NOT_AVAILABLE]: 'conflict',
  [Code.NON_EMPTY_GROUP]: 'conflict',
  [Code.UNKNOWN_MEMBER_ID]: 'conflict',
  [Code.INVALID_TXN_STATE]: 'conflict',
  [Code.CORRUPT_MESSAGE]: 'decode',
  [Code.INVALID_RECORD]: 'invalid-value',
  [Code.INVALID_REQUEST]: 'invalid-argument',
  [Code.INVALID_TIMESTAMP]: 'invalid-argument',
  [Code.INVALID_TOPIC_EXCEPTION]: 'invalid-argument',
  [Code.INVALID_GROUP_ID]: 'invalid-argument',
}

export interface Client {
  readonly backend: CallerBackend
  readonly caller: Caller
  readonly settings: KafkaSettings
}

export function topicService(broker: Broker, client: Client): TopicService {
  const service = new Service(broker, client)
  return {
    topicOfStream: (name) => service.topicOfStream(name).catch(translate),
    describeTopic: (name) => service.describeTopic(name).catch(translate),
    append: (name, records) => service.append(name, records).catch(translate),
    read: (request) => service.read(request).catch(translate),
    listGroups: (request) => service.listGroups(request).catch(translate),
    describeGroup: (name) => service.describeGroup(name).catch(translate),
    deleteGroup: (name) => service.deleteGroup(name).catch(translate),
    createGroup: (request) => service.createGroup(request).catch(translate),
    resetGroup: (request) => service.resetGroup(request).catch(translate),
    skipRecord: (request) => service.skipRecord(request).catch(translate),
    listTransactions: (name) => service.listTransactions(name).catch(translate),
    abortTransaction: (name) => service.abortTransaction(name).catch(translate),
  }
}

class Service implements TopicService {
  readonly #broker: Broker
  readonly #client: Client

  constructor(broker: Broker, client: Client) {
    this.#broker = broker
    this.#client = client
  }

  async topicOfStream({ scope, stream }: { scope: string; stream: string }): Promise<TopicInfo | undefined> {
    const rights = this.#rights('topicOfStream', { scope })
    const [topic] = (await this.#broker.env.topics('describe', { scope, streams: [stream] })).topics
    rights.requireOnStored(stream)
    return topic?.isUsed === true && topic.alias === undefined ? this.#infoOf(topic) : undefined
  }

  async describeTopic(name: TopicName): Promise<TopicInfo> {
    const topic = await this.#broker.topics.current(name.scope, name.topic)
    this.#rights('describeTopic', name).requireOnStream(name.topic, topic?.stream)
    if (topic === undefined) throw unknownTopic(name.topic)
    return this.#infoOf(topic)
  }

  async append(
    name: TopicName & { partition: number },
    records: readonly Envelope[],
  ): Promise<number | undefined> {
    const broker = this.#broker
    const { partition } = name
    const found = await broker.topics.find(name.scope, name.topic, partition)
    const rights = this.#rights('append', name)
    rights.requireOnStream(name.topic, found?.stream)
    const refusal = broker.env.tenants.refusalOf(name.scope)
    if (refusal !== undefined) throw new MillraceError('quota-exceeded', refusal)
    const topic = found ?? (await this.#create(rights, name))
    const mirrorOf = topic.mirrorOf && (await broker.topics.current(name.scope, name.topic))?.mirrorOf
    if (mirrorOf !== undefined) throw new MillraceError('read-only', mirrorProblem(name.topic, mirrorOf))
    if (partition >= topic.partitions.length) throw unknownTopic(`${name.topic}-${partition}`)

    const nowMs = Math.floor(broker.env.store.time.wallNow())
    const batch = encodeBatch(
      records.map((one, offset) => ({
        ...one,
        offset,
        timestamp: one.timestamp === -1 ? nowMs : one.timestamp,
      })),
      { baseOffset: 0, count: records.length },
    )
    // The leader checks this too, but a larger batch may not fit into a call to another node.
    const { batchBytesMax } = limitsOf(topic)
    if (batch.length > batchBytesMax)
      throw new KafkaError(
        Code.MESSAGE_TOO_LARGE,
        `Nothing was stored. The records may have ${batchBytesMax} bytes (max.message.bytes). Send less at a time`,
      )
    const request = { ...name, batch: batch.toString('base64') }
    const { id } = broker.partitions.containerOf(topic, partition)
    let answer = await broker.call(id, 'appendBatch', { ...request, stream: topic.stream })
    while ('stream' in answer) {
      rights.requireOnStream(name.topic, answer.stream)
      answer = await broker.call(id, 'appendBatch', { ...request, stream: answer.stream })
    }
    return answer.offset
  }

  async read(request: Parameters<TopicService['read']>[0]): Promise<Records> {
    const broker = this.#broker
    const topic = await broker.topics.find(request.scope, request.topic, request.partition)
    const rights = this.#rights('read', request)
    rights.requireOnStream(request.topic, topic?.stream)
    // The leader's errors can name the earlier streams of an alias.
    for (const { stream } of topic?.continues?.earlier.slice(0, topic.alias?.switches ?? 0) ?? [])
      rights.requireOnStream(request.topic, stream)
    const asked = { ...request, ifFixed: !rights.mayFixPartitions(request.topic) }
    if (topic?.partitions[request.partition] === undefined)
      throw unknownTopic(`${request.topic}-${request.partition}`)
    const { id } = broker.partitions.containerOf(topic, request.partition)
    const { batches, from, next, stable, streams } = await broker.call(id, 'readCommitted', asked)
    // Only the leader knows where an alias leads at this moment.
    for (const stream of streams) rights.requireOnStream(request.topic, stream)
    broker.env.tenants.chargeRead(
      request.scope,
      batches.reduce((sum, one) => sum + Buffer.byteLength(one, 'base64'), 0),
    )
    let rest = next
    function* records(): Generator<KafkaRecord> {
      // A record keeps its whole batch in memory, and a batch can decompress to 30,000 times its size.
      let bytes = 0
      for (const batch of batches) {
        const decoded = decodeRecords(Buffer.from(batch, 'base64'))
        const wanted = decoded.filter(({ offset }) => offset >= from)
        yield* wanted
        for (const { key, value, headers } of decoded)
          for (const one of [{ key, value }, ...headers])
            bytes += 1 + (one.key?.length ?? 0) + (one.value?.length ?? 0)
        if (bytes >= request.bytesMax && wanted.length > 0) {
          rest = wanted.at(-1)!.offset + 1
          return
        }
      }
    }
    return { records: records(), next: () => rest, stable }
  }

  async listGroups({ scope }: { scope: string }): Promise<string[]> {
    const rights = this.#rights('listGroups', { scope })
    rights.require('scope')
    const groups = await this.#broker.listGroups(scope)
    return groups.map(({ id }) => id).filter((id) => rights.may('group', id))
  }

  async describeGroup({
    scope,
    group,
    withUnfinished,
  }: Parameters<TopicService['describeGroup']>[0]): Promise<GroupInfo | undefined> {
    const rights = this.#rights('describeGroup', { scope, group })
    rights.require('group', group)
    const found = await this.#broker.describeGroup(scope, group).catch(unlessNoGroup)
    if (found === undefined) return undefined
    const isVisible = ({ topic }: { topic: string }): boolean => rights.may('topic', topic)
    const problems = found.problems.filter(({ stream }) => rights.may('topic', stream!.split('/')[1]!))
    const info: GroupInfo = {
      group: `${scope}/${group}`,
      type: found.type,
      state: found.state,
      members: found.members.map(({ memberId, instanceId, clientId, clientHost, assignments }) => ({
        id: memberId,
        instanceId: instanceId ?? undefined,
        clientId,
        host: clientHost.replace(/^\//, ''),
        assignment: assignments.filter(isVisible),
      })),
      offsets: found.offsets
        .filter(isVisible)
        .map(({ topic, partition, offset, endOffset: end, lag, lagMs }) => ({
          topic,
          partition,
          offset,
          end,
          lag,
          lagMs,
        })),
      ...(problems.length > 0 && { problems: problems.map(showProblem) }),
    }
    if (withUnfinished !== true) return info
    const offsets = info.offsets.filter(({ topic }) => rights.may('topic', topic, TOPIC_SERVICE_RIGHTS.read))
    return { ...info, unfinished: await unfinishedOf(this, scope, { ...info, offsets }) }
  }

  async skipRecord({ scope, group: id, event, andEarlier }: RecordSkip): Promise<boolean> {
    const broker = this.#broker
    const { offset, ...place } = parseRecordName(event)
    const rights = this.#rights('skipRecord', { scope, group: id, topic: place.topic })
    rights.require('group', id)
    const topic = await broker.topics.current(scope, place.topic)
    rights.requireOnStream(place.topic, topic?.stream)
    const container = broker.groups.containerOf(scope, id)
    const group = await broker.call(container, 'describeGroup', { scope, id }).catch(unlessNoGroup)
    if (group === undefined) return false
    if (topic === undefined) throw unknownTopic(place.topic)
    const refusal = (why: string): MillraceError =>
      new MillraceError('conflict', `The group ${scope}/${id} did not skip ${event}: ${why}`)
    const from = group.commits.find(
      (one) => one.topicId === topic.id && one.partition === place.partition,
    )?.offset
    if (from !== undefined && from > offset) throw refusal('it has already passed that record')
    const next = await firstRecord(this, { scope, ...place }, andEarlier === true ? offset : (from ?? 0))
    if (next === undefined || next.offset > offset)
      throw new KafkaError(Code.INVALID_REQUEST, `There is no committed record ${event}`)
    if (next.offset < offset)
      throw refusal(
        `the records from offset ${next.offset} on are unfinished. Wait for them, or skip them too with andEarlier (--and-earlier)`,
      )
    const commit = { ...place, topicId: topic.id, offset: offset + 1, leaderEpoch: -1, metadata: '' }
    const { isMoved } = await broker.call(container, 'skipRecord', { scope, id, from, commit })
    if (!isMoved) throw refusal('it has committed another offset meanwhile')
    rights.audit('group', id, 'done')
    return true
  }

  async deleteGroup({ scope, group }: GroupName): Promise<boolean> {
    const rights = this.#rights('deleteGroup', { scope, group })
    rights.require('group', group)
    const isDeleted = await this.#broker.deleteGroup(scope, group).then(() => true, unlessNoGroup)
    if (isDeleted) rights.audit('group', group, 'done')
    return isDeleted ?? false
  }

  async createGroup(request: Parameters<TopicService['createGroup']>[0]): Promise<boolean> {
    const broker = this.#broker
    const { scope, group: id, topic: name, to } = request
    checkGroupId(id)
    const rights = this.#rights('createGroup', request)
    rights.require('group', id)
    const topic = await broker.topics.current(scope, name)
    rights.requireOnStream(name, topic?.stream)
    const container = broker.groups.containerOf(scope, id)
    if (await broker.call(container, 'describeGroup', { scope, id }).catch(unlessNoGroup)) return false
    if (topic === undefined) throw unknownTopic(name)
    const ifFixed = !rights.mayFixPartitions(name)
    const commits = (await this.#commitsAt(topic, name, to, ifFixed)).map(({ commit }) => commit)
    await broker.call(container, 'resetGroup', { scope, id, commits })
    rights.audit('group', id, 'done')
    return true
  }

  async resetGroup(request: Parameters<TopicService['resetGroup']>[0]): Promise<KafkaReset | undefined> {
    const broker = this.#broker
    const { scope, group: id, to } = request
    const rights = this.#rights('resetGroup', request)
    rights.require('group', id)
    const container = broker.groups.containerOf(scope, id)
    const group = await broker.call(container, 'describeGroup', { scope, id }).catch(unlessNoGroup)
    if (group === undefined) return undefined
    if (group.memberCount > 0)
      throw new KafkaError(Code.NON_EMPTY_GROUP, `The group ${id} has members. Stop them first`)
    const committed = new Map(group.commits.map((one) => [`${one.topicId}/${one.partition}`, one.offset]))
    const names = request.topic === undefined ? group.commits.map(({ topic }) => topic) : [request.topic]
    const moves = []
    for (const name of new Set(names.toSorted())) {
      const topic = await broker.topics.current(scope, name)
      rights.requireOnStream(name, topic?.stream)
      // Finding offsets would fix the partitions of a plain stream.
      if (topic?.isUsed !== true) throw unknownTopic(name)
      const ifFixed = request.isDryRun || !rights.mayFixPartitions(name)
      for (const { commit, lag } of await this.#commitsAt(topic, name, to, ifFixed)) {
        const { partition, offset } = commit
        const from = committed.get(`${topic.id}/${partition}`)
        moves.push({ commit, lag, topic: name, partition, from, to: offset })
      }
    }
    if (!request.isDryRun) {
      await broker.call(container, 'resetGroup', { scope, id, commits: moves.map(({ commit }) => commit) })
      rights.audit('group', id, 'done')
    }
    const steps = moves.map((move) => move.to - (move.from ?? move.to))
    return {
      lag: moves.reduce((sum, { lag }) => sum + lag, 0),
      skipped: steps.reduce((sum, step) => sum + Math.max(0, step), 0),
      repeated: steps.reduce((sum, step) => sum + Math.max(0, -step), 0),
      offsets: moves.map(({ commit: _commit, lag: _lag, ...move }) => move),
    }
  }

  async listTransactions({ scope, stream }: { scope: string; stream: string }): Promise<OpenTransaction[]> {
    const broker = this.#broker
    const rights = this.#rights('listTransactions', { scope })
    rights.requireOnStored(stream)
    const lists = await Promise.all(
      Array.from(broker.transactions.containersOf(scope), (container) =>
        broker.call(container, 'listTransactions', { scope, container }),
      ),
    )
    return lists
      .flatMap(({ transactions }) => transactions)
      .filter(({ topics = [] }) => topics.some((topic) => streamOfTopic(topic) === stream))
      .filter(({ topics = [] }) =>
        topics.every((topic) => rights.may('topic', topic, TOPIC_SERVICE_RIGHTS.abortTransaction)),
      )
  }

  async abortTransaction({ scope, topic, id }: TopicName & { id: string }): Promise<boolean> {
    const broker = this.#broker
    const rights = this.#rights('abortTransaction', { scope, topic })
    rights.requireOnStream(topic)
    const all = await this.listTransactions({ scope, stream: streamOfTopic(topic) })
    const topics = all.find((one) => one.id === id && one.status === 'open')?.topics
    if (topics === undefined) return false
    await broker.call(broker.transactions.containerOf(scope, id), 'abortTransaction', { scope, id, topics })
    rights.audit('topic', topic, 'done')
    return true
  }

  /** For each partition, the commit that puts a group at `from`, and the group's lag there. */
  #commitsAt(
    topic: Topic,
    name: string,
    from: From,
    ifFixed: boolean,
  ): Promise<{ commit: Commit; lag: number }[]> {
    const broker = this.#broker
    return mapInParallel([...topic.partitions.keys()], CALLS_AT_ONCE, async (partition) => {
      const { id: leader } = broker.partitions.containerOf(topic, partition)
      const place = { topic: name, partition }
      const { offset, stable } = await broker.call(leader, 'findOffset', {
        scope: topic.scope,
        ...place,
        from,
        ifFixed,
      })
      const commit = { ...place, topicId: topic.id, offset, leaderEpoch: -1, metadata: '' }
      return { commit, lag: stable - offset }
    })
  }

  async #infoOf(topic: Topic): Promise<TopicInfo> {
    const { scope, stream, name, id, configs } = topic
    const info = { topic: name, stream: writtenScopedName({ scope, stream }), id, configs }
    if (!topic.isFixed) return { ...info, partitions: [], pendingPartitions: topic.partitions.length }
    const partitions = await mapInParallel([...topic.partitions.keys()], CALLS_AT_ONCE, (partition) =>
      this.#broker.call(this.#broker.partitions.containerOf(topic, partition).id, 'offsetsOf', {
        scope,
        topic: name,
        partition,
        ifFixed: true,
      }),
    )
    const count = partitions.length
    const note = topic.isOnlySeen
      ? `No Kafka producer, consumer or queue has used the ${count} partitions yet, so the stream scales freely.`
      : topic.isCut
        ? `The stream keeps at least ${count} segments, because each partition needs its own.`
        : `The ${count} partitions share segments until a Kafka producer writes or the stream splits. They go on sharing if the stream is sealed, fixed or a mirror, has a guarantee, or is near its quota.`
    return { ...info, partitions, ...(topic.kind !== 'topic' && count > 1 && { note }) }
  }

  async #create(rights: Rights, { scope, topic: name }: TopicName): Promise<Topic> {
    const { settings } = this.#client
    const { topics } = this.#broker
    if (!settings.createsTopics || newTopicProblem(name) !== undefined) throw unknownTopic(name)
    rights.require('newTopic', name)
    const topic = await topics.create(
      { scope, name, partitions: settings.partitions, configs: {} },
      this.#client,
    )
    if (topic !== undefined) rights.audit('topic', name, 'done', 'createTopic')
    return (await topics.find(scope, name)) ?? Promise.reject(unknownTopic(name))
  }

  /** Throws for a name that nothing can have. */
  #rights(
    method: keyof TopicService,
    { scope, topic, group }: { scope: string; topic?: string | undefined; group?: string },
  ): Rights {
    const resource = group === undefined ? scopeResource(scope) : kafkaGroupResource(scope, group)
    if (resource === undefined || (topic !== undefined && topicNameProblem(topic) !== undefined))
      throw new KafkaError(Code.INVALID_REQUEST, 'The name is not valid')
    const entry = TOPIC_SERVICE_RIGHTS[method]
    return new Rights(this.#broker.topics, { ...this.#client, scope }, entry.call, entry)
  }
}

function unlessNoGroup(error: unknown): undefined {
  if (!isKafkaError(error, Code.GROUP_ID_NOT_FOUND)) throw error
}

function codeOf(error: Error): ErrorCode {
  return (error instanceof KafkaError ? ERROR_CODES[error.code] : undefined) ?? 'unavailable'
}

function translate(error: unknown): never {
  if (error instanceof DeniedError) throw error.cause
  throw error instanceof KafkaError
    ? new MillraceError(codeOf(error), error.message, { cause: error })
    : error
}
