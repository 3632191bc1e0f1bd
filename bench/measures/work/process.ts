/** `group.process()` on a backlog, against the same pipeline as a transactional kafkajs loop on Kafka. */
import { strictEqual } from 'node:assert/strict'
import kafkajs from 'kafkajs'
import { connect } from 'millrace'
import { KAFKA_PROJECT, startKafka } from '../../../interop/servers/kafka.ts'
import type { Target } from '../../../interop/servers/target.ts'
import { buildJava } from '../../../scripts/harness/java.ts'
import { bill, type Order, ordersIn, PARTITIONS } from '../../clients/billing.ts'
import type { Options } from '../../options.ts'
import type { Results } from '../../results.ts'
import { MillraceServer } from '../../servers/millrace.ts'

const ORDERS = 200_000
/** The clock starts after these, so that joining the group and compiling the code count on neither side. */
const WARMUP = 40_000
const CUSTOMERS = 1000
const FILL_BATCH = 5000
/** The time that kafkajs takes for a call grows with the square of its messages. */
const SEND_BATCH = 1000

/** Fills the backlog and processes it. Calls `onOrder` for each order, and `onEnd` after the last commit. Resolves with one customer's total. */
type Pipeline = (uri: string, hooks: { onOrder(): void; onEnd(): void }) => Promise<number | undefined>

export async function measureProcess(results: Results, { checkout }: Options): Promise<void> {
  const add = results.figuresOf('process')
  await buildJava(KAFKA_PROJECT)
  const sides: readonly (readonly [string, () => Promise<Target>, Pipeline])[] = [
    ['Millrace', () => MillraceServer.start({ checkout }), withProcess],
    ['Kafka', () => startKafka({ partitions: PARTITIONS, synced: false }), withKafkajs],
  ]
  for (const [name, start, pipeline] of sides) {
    await using server = await start()
    let [count, startMs, cpu] = [0, 0, process.cpuUsage()]
    const total = await pipeline(server.uri, {
      onOrder() {
        if (++count === WARMUP) [startMs, cpu] = [performance.now(), process.cpuUsage()]
      },
      onEnd() {
        const { user, system } = process.cpuUsage(cpu)
        add(`${name}, rate`, '/s', (1000 * (ORDERS - WARMUP)) / (performance.now() - startMs))
        add(`${name}, worker CPU`, 'ms', (user + system) / (ORDERS - WARMUP))
      },
    })
    strictEqual(total, (100 * ORDERS) / CUSTOMERS)
  }
}

/** The rates count from the first order, so they include the search for an event that kills its worker. */
function* backlog(): Generator<Order[]> {
  for (let first = 0; first < ORDERS; first += FILL_BATCH)
    yield Array.from({ length: FILL_BATCH }, (_, at) => ({
      id: first + at,
      customer: `customer-${at % CUSTOMERS}`,
      cents: 100,
    }))
}

const withProcess: Pipeline = async (uri, hooks) => {
  await using store = await connect(uri)
  for (const batch of backlog()) await ordersIn(store).writeAll(batch)
  return await bill(store, hooks)
}

/** One transaction for each fetched batch of 1 MiB. The totals are in memory, with a changelog as in Kafka Streams. */
const withKafkajs: Pipeline = async (uri, hooks) => {
  const kafka = new kafkajs.Kafka({
    brokers: [uri],
    logLevel: kafkajs.logLevel.NOTHING,
    retry: { initialRetryTime: 20, maxRetryTime: 500, retries: 60 },
  })
  const createPartitioner = kafkajs.Partitioners.DefaultPartitioner
  const admin = kafka.admin()
  const filler = kafka.producer({ createPartitioner })
  const producer = kafka.producer({
    createPartitioner,
    transactionalId: 'billing',
    idempotent: true,
    maxInFlightRequests: 1,
  })
  const consumer = kafka.consumer({ groupId: 'billing', maxWaitTimeInMs: 100, retry: { retries: 60 } })
  const clients = [consumer, producer, filler, admin]
  const totals = new Map<string, number>()
  const message = (key: string, value: unknown): kafkajs.Message => ({ key, value: JSON.stringify(value) })
  async function billBatch({ topic, partition, messages }: kafkajs.Batch): Promise<void> {
    const outputs: Record<'bills' | 'audit' | 'totals', kafkajs.Message[]> = {
      bills: [],
      audit: [],
      totals: [],
    }
    const changed = new Set<string>()
    for (const { value } of messages) {
      hooks.onOrder()
      const { id, customer, cents } = JSON.parse(value!.toString()) as Order
      const total = (totals.get(customer) ?? 0) + cents
      totals.set(customer, total)
      changed.add(customer)
      outputs.bills.push(message(customer, { id, customer, cents, total }))
      outputs.audit.push(message(customer, { id, customer }))
    }
    for (const customer of changed) outputs.totals.push(message(customer, totals.get(customer)))
    const transaction = await producer.transaction()
    for (let at = 0; at < messages.length; at += SEND_BATCH) {
      const slices = Object.entries(outputs).map(([name, all]) => ({
        topic: name,
        messages: all.slice(at, at + SEND_BATCH),
      }))
      await transaction.sendBatch({ topicMessages: slices.filter((slice) => slice.messages.length > 0) })
    }
    const offset = `${Number(messages.at(-1)!.offset) + 1}`
    await transaction.sendOffsets({
      consumerGroupId: 'billing',
      topics: [{ topic, partitions: [{ partition, offset }] }],
    })
    await transaction.commit()
  }
  try {
    await admin.connect()
    const topics = ['orders', 'bills', 'audit', 'totals'].map((topic) => ({
      topic,
      numPartitions: PARTITIONS,
    }))
    await admin.createTopics({ topics, waitForLeaders: false })
    await Promise.all(clients.map((client) => client.connect()))
    for (const batch of backlog())
      await filler.send({ topic: 'orders', messages: batch.map((order) => message(order.customer, order)) })
    await consumer.subscribe({ topic: 'orders', fromBeginning: true })
    let left = ORDERS
    await new Promise<void>((resolve, reject) => {
      const eachBatch = async ({ batch }: kafkajs.EachBatchPayload): Promise<void> => {
        await billBatch(batch).catch(reject)
        left -= batch.messages.length
        if (left === 0) resolve()
      }
      consumer.on(consumer.events.CRASH, ({ payload }) => reject(payload.error))
      consumer.run({ autoCommit: false, eachBatch }).catch(reject)
    })
    hooks.onEnd()
    return totals.get('customer-0')
  } finally {
    for (const client of clients) await client.disconnect()
  }
}
