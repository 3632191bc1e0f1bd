/** The APIs that create, grow and delete topics. Each answers when the change is complete, whatever its timeout. */
import { API_RIGHTS } from '../../../../protocol/access/kafka-rights.ts'
import { DeleteStreamStatus } from '../../../../protocol/controller/messages.ts'
import { mayDeleteWithoutSeal } from '../../../../protocol/controller/rejection.ts'
import { withoutSeal } from '../../../../protocol/controller/service.ts'
import { NO_UUID, type RequestOf } from '../../../../protocol/kafka/codec.ts'
import { Code, KafkaError } from '../../../../protocol/kafka/errors.ts'
import { mirrorProblem, newTopicProblem } from '../../../../protocol/kafka/topics.ts'
import { SEGMENTS_MAX } from '../../../../protocol/limits.ts'
import { unknownTopic, unknownTopicId } from '../../../../broker/env.ts'
import type { Call, Handlers } from '../call.ts'
import { createTopic } from '../metadata.ts'
import { checkedConfigs } from './config-table.ts'
import { defaultsOf, describeTopicConfigs } from './configs.ts'
import { outcomesOf, topicToChange } from './outcome.ts'

/** Asks for the broker's default (KIP-464). */
const DEFAULT = -1

export const TOPIC_APIS: Handlers = {
  async CreateTopics({ topics, validateOnly }, call) {
    const defaults = defaultsOf(call)
    const outcomes = await outcomesOf(call, topics, nameOf, async (asked) => {
      const { name } = asked
      call.require('newTopic', name)
      const problem = newTopicProblem(name)
      if (problem !== undefined) throw new KafkaError(Code.INVALID_TOPIC_EXCEPTION, problem)
      if ((await call.broker.topics.describe(call.scope, [name])).has(name)) throw alreadyExists(name)
      const partitions = partitionsOf(call, asked)
      const configs = checkedConfigs(asked.configs.map((config) => [config.name, config.value]))
      const retentionMs = await defaults()
      const topic = validateOnly
        ? { id: NO_UUID, configs }
        : await createTopic(call, { name, partitions, configs })
      if (topic === undefined) throw alreadyExists(name)
      const described = describeTopicConfigs(topic, retentionMs)
      return { topicId: topic.id, numPartitions: partitions, replicationFactor: 1, configs: described }
    })
    return { topics: outcomes }
  },

  async DeleteTopics({ topics, topicNames }, call) {
    const { broker, scope, session } = call
    const asked = [...topics, ...topicNames.map((name) => ({ name, topicId: NO_UUID }))]
    let namesById: Promise<Map<string, string>> | undefined
    const nameOfId = async (topicId: string): Promise<string> => {
      namesById ??= broker.topics
        .describe(scope)
        .then((all) => new Map(Array.from(all.values(), ({ id, name }) => [id, name])))
      const name = (await namesById).get(topicId)
      if (name !== undefined && call.may('topic', name, API_RIGHTS.Metadata)) return name
      throw unknownTopicId(topicId)
    }
    const responses = await outcomesOf(
      call,
      asked,
      (one) => one,
      async (one) => {
        if ((one.name === null) === (one.topicId === NO_UUID))
          throw new KafkaError(Code.INVALID_REQUEST, 'Give either the name of a topic or its id')
        const { name, stream, id } = await topicToChange(call, one.name ?? (await nameOfId(one.topicId)))
        if (one.name === null && id !== one.topicId) throw unknownTopicId(one.topicId)
        const { controller } = session.backend
        // The ACL DELETE gives no right to seal, because a seal alone would stop the producers of a topic that stays.
        const isSealed =
          call.may('topic', name, { topic: 'update' }) &&
          (await controller.sealStream({ scope, stream }, withoutSeal(session.caller)).then(
            () => true,
            (error: unknown) => {
              if (!mayDeleteWithoutSeal(error)) throw error
              return false
            },
          ))
        const caller = isSealed ? session.caller : withoutSeal(session.caller)
        const { status } = await controller.deleteStream({ scope, stream }, caller)
        broker.topics.forget(scope, name)
        if (status === DeleteStreamStatus.FAILURE)
          throw new KafkaError(
            Code.UNKNOWN_SERVER_ERROR,
            `The topic ${name} is sealed, but not deleted. Retry`,
          )
        // Another client has deleted it, and may have created it again.
        if (status !== DeleteStreamStatus.SUCCESS) throw unknownTopic(name)
        return { name, topicId: id }
      },
    )
    return { responses }
  },

  async CreatePartitions({ topics, validateOnly }, call) {
    const results = await outcomesOf(call, topics, nameOf, async ({ name, count, assignments }) => {
      const { scope, stream, id, partitions, mirrorOf } = await topicToChange(call, name)
      if (mirrorOf !== undefined) throw new KafkaError(Code.POLICY_VIOLATION, mirrorProblem(name, mirrorOf))
      if (count <= partitions.length)
        throw new KafkaError(
          Code.INVALID_PARTITIONS,
          `The topic ${name} already has ${partitions.length} partitions, and their number can only grow`,
        )
      checkCount(count)
      const added = count - partitions.length
      if (assignments !== null && assignments.length !== added)
        throw new KafkaError(
          Code.INVALID_REPLICA_ASSIGNMENT,
          `The request adds ${added} partitions, but has ${assignments.length} assignments`,
        )
      if (validateOnly) return
      const { topic } = await call.audited('topic', name, () =>
        call.broker.env.topics('addPartitions', { scope, stream, id, count }),
      )
      call.broker.topics.learn(topic)
    })
    return { results }
  },
}

function alreadyExists(name: string): KafkaError {
  return new KafkaError(Code.TOPIC_ALREADY_EXISTS, `Topic '${name}' already exists.`)
}

/** The store decides where data is and how many copies it has. So any factor is accepted, and assignments are only counted. */
function partitionsOf(
  call: Call,
  { numPartitions, replicationFactor, assignments }: RequestOf<'CreateTopics'>['topics'][number],
): number {
  if (replicationFactor < 1 && replicationFactor !== DEFAULT)
    throw new KafkaError(
      Code.INVALID_REPLICATION_FACTOR,
      `The replication factor must be at least 1, or -1 for the default, not ${replicationFactor}`,
    )
  if (assignments.length === 0)
    return checkCount(numPartitions === DEFAULT ? call.session.settings.partitions : numPartitions)
  if (numPartitions !== DEFAULT || replicationFactor !== DEFAULT)
    throw new KafkaError(
      Code.INVALID_REQUEST,
      'With assignments, the number of partitions and the replication factor must be -1',
    )
  const indexes = assignments.map(({ partitionIndex }) => partitionIndex).toSorted((a, b) => a - b)
  if (indexes.some((index, nth) => index !== nth))
    throw new KafkaError(
      Code.INVALID_REPLICA_ASSIGNMENT,
      'The partitions must be numbered from 0, without gaps',
    )
  return checkCount(assignments.length)
}

function checkCount(count: number): number {
  if (count >= 1 && count <= SEGMENTS_MAX) return count
  throw new KafkaError(Code.INVALID_PARTITIONS, `A topic has 1 to ${SEGMENTS_MAX} partitions, not ${count}`)
}

function nameOf({ name }: { readonly name: string }): { name: string } {
  return { name }
}
