/** `@platformatic/kafka`, driven by the commands in clients.ts. A third argument names the package of another release. */
import { brokers, explain, partitionOf, report, reportRecord, serve, settings } from './serve.js'

const { Admin, ConfigResourceTypes, Consumer, Producer, stringSerializers } = await import(
  process.argv[4] ?? '@platformatic/kafka'
)
const common = { clientId: 'platformatic', bootstrapBrokers: brokers, ...settings }
const admin = new Admin(common)
const producers = {}
const consumers = {}

await serve({
  producer({ name, codec = 'none', transactionalId }) {
    const options = { idempotent: true, compression: codec, serializers: stringSerializers }
    // Its default is producer id 0, which Kafka refuses for a transactional id that exists.
    const transactional = transactionalId && { transactionalId, producerId: -1n, producerEpoch: -1 }
    producers[name] = {
      client: new Producer({ ...common, ...options, ...transactional }),
      offsets: [],
    }
  },
  async send({ name, topic, records }) {
    const { client, transaction = client, offsets } = producers[name]
    const messages = records.map(({ key, value, timestamp, ...rest }) => ({
      ...rest,
      topic,
      partition: partitionOf(rest),
      key: key ?? undefined,
      value: value ?? undefined,
      timestamp: BigInt(timestamp),
    }))
    const result = await transaction.send({ messages })
    offsets.push(...result.offsets.map(({ offset }) => Number(offset)))
  },
  flush: ({ name }) => producers[name].offsets.splice(0),
  async begin({ name }) {
    producers[name].transaction = await producers[name].client.beginTransaction()
  },
  commit: ({ name }) => producers[name].transaction.commit(),
  abort: ({ name }) => producers[name].transaction.abort(),

  async consumer({ name, topic, group, offset, uncommitted = false }) {
    const options = {
      groupId: group,
      heartbeatInterval: 500,
      maxWaitTime: 500,
      isolationLevel: uncommitted ? 0 : 1,
    }
    const client = new Consumer({ ...common, ...options })
    const start =
      offset === undefined
        ? { mode: 'committed', fallbackMode: 'earliest' }
        : { mode: 'manual', offsets: [{ topic, partition: 0, offset: BigInt(offset) }] }
    const stream = await client.consume({ topics: [topic], ...start })
    stream.on('data', (message) => reportRecord(name, message.partition, message, message.headers))
    stream.on('error', (error) => report(name, { error: explain(error) }))
    consumers[name] = { client, stream }
  },
  async close({ name }) {
    await consumers[name].stream.close()
    await consumers[name].client.close()
  },

  async time({ topic, timestamp }) {
    if (admin.listOffsets === undefined) {
      const consumer = new Consumer({ ...common, groupId: 'time' })
      const offsets = await consumer.listOffsets({ topics: [topic], timestamp: BigInt(timestamp) })
      return Number(offsets.get(topic)[0])
    }
    const partitions = [{ partitionIndex: 0, timestamp: BigInt(timestamp) }]
    const [found] = await admin.listOffsets({ topics: [{ name: topic, partitions }] })
    return Number(found.partitions[0].offset)
  },
  async create({ topic, partitions, retention }) {
    await admin.createTopics({
      topics: [topic],
      partitions,
      configs: [{ name: 'retention.ms', value: retention }],
    })
  },
  grow: ({ topic, partitions }) =>
    admin.createPartitions({ topics: [{ name: topic, count: partitions, assignments: null }] }),
  async describe({ topic }) {
    const { topics } = await admin.metadata({ topics: [topic], forceUpdate: true })
    const [{ configs }] = await admin.describeConfigs({
      resources: [
        { resourceType: ConfigResourceTypes.TOPIC, resourceName: topic, configurationKeys: ['retention.ms'] },
      ],
    })
    return { partitions: topics.get(topic).partitionsCount, retention: configs[0].value }
  },
  delete: ({ topic }) => admin.deleteTopics({ topics: [topic] }),
  topics: () => admin.listTopics(),
  groups: async () => [...(await admin.listGroups()).keys()],
})
