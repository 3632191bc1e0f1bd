/** kafkajs, driven by the commands in clients.ts. */
import kafkajs from 'kafkajs'
import { brokers, explain, partitionOf, report, reportRecord, serve, settings } from './serve.js'

const { Kafka, CompressionTypes, ConfigResourceTypes, logLevel } = kafkajs
const kafka = new Kafka({ brokers, logLevel: logLevel.NOTHING, ...settings })
const admin = kafka.admin()
const producers = {}
const consumers = {}

await serve({
  async producer({ name, codec, transactionalId }) {
    const client = kafka.producer({ idempotent: true, transactionalId })
    await client.connect()
    const compression = codec === 'gzip' ? CompressionTypes.GZIP : CompressionTypes.None
    producers[name] = { client, compression, offsets: [] }
  },
  async send({ name, topic, records }) {
    const { client, transaction = client, compression, offsets } = producers[name]
    const messages = records.map((one) => ({ ...one, partition: partitionOf(one) }))
    const batches = await transaction.send({ topic, messages, compression })
    offsets.push(...batches.map(({ baseOffset }) => Number(baseOffset)))
  },
  flush: ({ name }) => producers[name].offsets.splice(0),
  async begin({ name }) {
    producers[name].transaction = await producers[name].client.transaction()
  },
  offset: ({ name, topic, group, offset }) =>
    producers[name].transaction.sendOffsets({
      consumerGroupId: group,
      topics: [{ topic, partitions: [{ partition: 0, offset: `${offset}` }] }],
    }),
  commit: ({ name }) => producers[name].transaction.commit(),
  abort: ({ name }) => producers[name].transaction.abort(),

  async consumer({ name, topic, group, offset, uncommitted = false }) {
    const options = {
      groupId: group,
      readUncommitted: uncommitted,
      heartbeatInterval: 500,
      maxWaitTimeInMs: 500,
    }
    consumers[name] = kafka.consumer(options)
    const consumer = consumers[name]
    consumer.on(consumer.events.CRASH, ({ payload }) => report(name, { error: explain(payload.error) }))
    if (offset !== undefined)
      consumer.on(consumer.events.GROUP_JOIN, () =>
        consumer.seek({ topic, partition: 0, offset: `${offset}` }),
      )
    await consumer.subscribe({ topic, fromBeginning: true })
    await consumer.run({
      eachMessage: async ({ partition, message }) =>
        reportRecord(name, partition, message, Object.entries(message.headers)),
    })
  },
  close: ({ name }) => consumers[name].disconnect(),

  time: async ({ topic, timestamp }) =>
    Number((await admin.fetchTopicOffsetsByTimestamp(topic, timestamp))[0].offset),
  async create({ topic, partitions, retention }) {
    const configEntries = [{ name: 'retention.ms', value: retention }]
    if (!(await admin.createTopics({ topics: [{ topic, numPartitions: partitions, configEntries }] })))
      throw new Error('The topic already exists')
  },
  grow: ({ topic, partitions }) =>
    admin.createPartitions({ topicPartitions: [{ topic, count: partitions }] }),
  async describe({ topic }) {
    const { topics } = await admin.fetchTopicMetadata({ topics: [topic] })
    const { resources } = await admin.describeConfigs({
      resources: [{ type: ConfigResourceTypes.TOPIC, name: topic, configNames: ['retention.ms'] }],
    })
    return { partitions: topics[0].partitions.length, retention: resources[0].configEntries[0].configValue }
  },
  delete: ({ topic }) => admin.deleteTopics({ topics: [topic] }),
  topics: () => admin.listTopics(),
  groups: async () => (await admin.listGroups()).groups.map(({ groupId }) => groupId),
})
