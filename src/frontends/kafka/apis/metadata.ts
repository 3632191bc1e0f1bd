/** The APIs by which clients find brokers, leaders and coordinators. */
import { parseRejection } from '../../../protocol/controller/rejection.ts'
import { ControllerError } from '../../../protocol/controller/service.ts'
import { NO_UUID, type RequestOf } from '../../../protocol/kafka/codec.ts'
import { Code, KafkaError } from '../../../protocol/kafka/errors.ts'
import { newTopicProblem, type Topic, topicNameProblem } from '../../../protocol/kafka/topics.ts'
import { type BrokerAddress, isMoving, unknownTopic, unknownTopicId } from '../../../broker/env.ts'
import { noController } from '../../../broker/topics.ts'
import { soleLeaderOf } from '../relay/relay.ts'
import { clusterOperations, topicOperations } from './users/operations.ts'
import type { Call, Handlers, Reply } from './call.ts'

/** By FindCoordinator's key type. */
const COORDINATORS = ['groups', 'transactions'] as const
/** One Metadata request creates at most so many topics. The client asks again for the others, as it always must in Kafka. */
const CREATED_MAX = 100

type AskedTopic = NonNullable<RequestOf<'Metadata'>['topics']>[number]
type TopicReply = NonNullable<Reply<'Metadata'>['topics']>[number]

export const METADATA_APIS: Handlers = {
  async Metadata(request, call) {
    const { topics: asked, allowAutoTopicCreation } = request
    const { broker, scope, session } = call
    const isAll = asked === null || (asked.length === 0 && call.version === 0)
    const { found, isFresh } = await lookUp(call, isAll ? undefined : namesOf(call, asked))
    // This closes the connection. A listing cannot report a failure, and a stalled node may not know the leaders.
    if (!isFresh && (isAll || broker.env.store.isStalled)) throw noController()
    const visible = [...found.values()].filter(({ name }) => call.may('topic', name))
    const mayCreate = allowAutoTopicCreation && session.settings.createsTopics
    let creations = 0
    const describe = async (name: string): Promise<Topic> => {
      const problem = topicNameProblem(name)
      if (problem !== undefined) throw new KafkaError(Code.INVALID_TOPIC_EXCEPTION, problem)
      const topic = found.get(name)
      if (topic === undefined && !isFresh) throw noController()
      call.requireOnStream(name, topic?.stream)
      if (topic !== undefined) return isFresh ? withFixedPartitions(call, topic) : topic
      if (!mayCreate || !call.may('newTopic', name) || newTopicProblem(name) !== undefined)
        throw unknownTopic(name)
      if (++creations > CREATED_MAX) throw new KafkaError(Code.LEADER_NOT_AVAILABLE, 'Ask again')
      const created = await createTopic(call, {
        name,
        partitions: session.settings.partitions,
        configs: {},
      }).catch((error: Error) => {
        // The topic will appear, so a consumer should keep asking.
        throw parseRejection(error)?.reason === 'reserved-for-mirror' ? unknownTopic(name) : error
      })
      return created ?? (await broker.topics.find(scope, name)) ?? Promise.reject(unknownTopic(name))
    }
    const soleLeader = soleLeaderOf(call)
    const reply = (topic: Topic): TopicReply => ({
      ...replyOf(call, topic, soleLeader),
      topicAuthorizedOperations: request.includeTopicAuthorizedOperations
        ? topicOperations(call, topic.name)
        : undefined,
    })
    const answered = new Set<string>()
    const byId = new Map(visible.map((topic) => [topic.id, topic]))
    const answer = async (one: AskedTopic): Promise<TopicReply[]> => {
      const name = nameIn(one)
      try {
        const topic = name === null ? byId.get(one.topicId) : await describe(name)
        if (topic === undefined) throw isFresh ? unknownTopicId(one.topicId) : noController()
        if (answered.has(topic.id)) return []
        answered.add(topic.id)
        return [reply(topic)]
      } catch (error) {
        // Kafka sends no name for an unknown id. Java 4.4's consumer then throws, and never updates its metadata again.
        return [{ ...one, errorCode: call.failure(error, Code.LEADER_NOT_AVAILABLE).errorCode }]
      }
    }
    // Clients match their patterns against the listing, and cannot read a set.
    const topics = isAll
      ? visible.filter(({ alias }) => !alias?.isSet).map(reply)
      : (await call.map(asked, answer)).flat()
    const brokers = call.brokers().map(({ id: nodeId, host, port }) => ({ nodeId, host, port }))
    return { ...clusterOf(call, request), brokers, topics }
  },

  async DescribeCluster(request, call) {
    const brokers = call.brokers().map(({ id: brokerId, host, port }) => ({ brokerId, host, port }))
    return { ...clusterOf(call, request), brokers, endpointType: request.endpointType }
  },

  async FindCoordinator({ key, keyType, coordinatorKeys }, call) {
    const find = (id: string): Reply<'FindCoordinator'> & { key: string } => {
      const none = { key: id, nodeId: -1, port: -1 }
      const kind = COORDINATORS[keyType]
      if (kind === undefined) return { ...none, errorCode: Code.INVALID_REQUEST }
      const owner = call.ownerOf(call.broker[kind].containerOf(call.scope, id))
      if (owner === undefined) return { ...none, errorCode: Code.COORDINATOR_NOT_AVAILABLE }
      return { key: id, nodeId: owner.id, host: owner.host, port: owner.port, errorMessage: null }
    }
    return call.version < 4 ? find(key) : { coordinators: coordinatorKeys.map(find) }
  },
}

/** A client keeps the count that it is told, and a queue's first use would lower that of a stream that scales. */
async function withFixedPartitions(call: Call, topic: Topic): Promise<Topic> {
  const { scope, stream, name, isElastic, isFixed, mirrorOf } = topic
  if (isFixed || !isElastic || mirrorOf !== undefined || !call.mayFixPartitions(name)) return topic
  const { env, topics } = call.broker
  const fix = async (): Promise<Topic> => {
    await env.topics('fix', { scope, stream, id: (topic.alias ?? topic).id, isLook: true })
    return (await topics.current(scope, name)) ?? topic
  }
  // A full disk or a slow controller must not hide the stream.
  return topics.promptly(fix, topic).catch(() => topic)
}

/** Null if the client asks by id. Java's client sends an empty name with it, and others send none. */
function nameIn({ name, topicId }: AskedTopic): string | null {
  return topicId === NO_UUID ? name : null
}

/** Undefined if an id is not cached. That takes a listing. */
function namesOf({ broker, scope }: Call, asked: readonly AskedTopic[]): string[] | undefined {
  let cached: Map<string, string> | undefined
  const names = asked.map((one) => {
    const name = nameIn(one)
    if (name !== null) return name
    cached ??= broker.topics.cachedNames(scope)
    return cached.get(one.topicId)
  })
  return names.every((name) => name !== undefined) ? names : undefined
}

/** Without `names`, it finds all topics. Unless the result is fresh, a topic that it lacks may still exist. */
async function lookUp(
  call: Call,
  names: readonly string[] | undefined,
): Promise<{ found: ReadonlyMap<string, Topic>; isFresh: boolean }> {
  const { topics } = call.broker
  const cached = { found: new Map<string, Topic>(), isFresh: false }
  for (const name of names ?? []) {
    const topic = topics.cached(call.scope, name)
    // A refusal only for cached topics would reveal which ones exist.
    if (topic !== undefined && call.may('topic', name)) cached.found.set(name, topic)
  }
  const ask = async () => ({
    found: await topics.describe(call.scope, names, { withSets: true }),
    isFresh: true,
  })
  try {
    return await topics.promptly(ask, names?.every((name) => cached.found.has(name)) ? cached : undefined)
  } catch (error) {
    if (!isMoving(error)) throw error
    return cached
  }
}

/** See `Topics.create`. The caller has checked the name and the configs. */
export async function createTopic(
  call: Call,
  { name, partitions, configs }: Pick<Topic, 'name' | 'configs'> & { readonly partitions: number },
): Promise<Topic | undefined> {
  const { broker, scope, session } = call
  call.require('newTopic', name)
  return call.audited('topic', name, () =>
    broker.topics.create({ scope, name, partitions, configs }, session).catch((error: unknown) => {
      if (!(error instanceof ControllerError) || error.code !== 'permission-denied') throw error
      throw new KafkaError(Code.TOPIC_AUTHORIZATION_FAILED, `There is no scope ${scope}. ${error.message}`)
    }),
  )
}

/** Any broker serves the administrative requests that clients send to the controller. */
function clusterOf(
  call: Call,
  request: { readonly includeClusterAuthorizedOperations: boolean },
): { clusterId: string; controllerId: number; clusterAuthorizedOperations: number | undefined } {
  const clusterId = Buffer.from(call.broker.env.store.publicId.slice(0, 16)).toString('base64url')
  return {
    clusterId,
    controllerId: call.ownerOf(0)?.id ?? call.brokers()[0]?.id ?? -1,
    clusterAuthorizedOperations: request.includeClusterAuthorizedOperations
      ? clusterOperations(call)
      : undefined,
  }
}

/** The store decides how many copies there are, so each partition has one replica. */
function replyOf(call: Call, topic: Topic, soleLeader: BrokerAddress | undefined): TopicReply {
  const partitions = topic.partitions.map((_, partitionIndex) => {
    const leaderId = (
      soleLeader ?? call.ownerOf(call.broker.partitions.containerOf(topic, partitionIndex).id)
    )?.id
    if (leaderId === undefined) return { partitionIndex, leaderId: -1, errorCode: Code.LEADER_NOT_AVAILABLE }
    return { partitionIndex, leaderId, replicaNodes: [leaderId], isrNodes: [leaderId] }
  })
  return { name: topic.name, topicId: topic.id, partitions }
}
