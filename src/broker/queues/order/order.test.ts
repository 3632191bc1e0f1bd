import { deepStrictEqual, match, ok, rejects, strictEqual, throws } from 'node:assert/strict'
import { test } from 'node:test'
import type { Queue } from '../../../client/queue/types.ts'
import type { Store } from '../../../client/store.ts'
import { withHeaders } from '../../../client/write/event-queue.ts'
import { Code, KafkaError } from '../../../protocol/kafka/errors.ts'
import { partitionOfKey } from '../../../protocol/kafka/partitioner.ts'
import { pack } from '../../../protocol/segment/envelope.ts'
import { SimCluster } from '../../../test-support/cluster/sim-cluster.ts'
import { securedServer } from '../../../test-support/harness/secured-server.ts'
import { range } from '../../../test-support/harness/values.ts'
import { batchOf } from '../../../test-support/kafka/batches.ts'
import { succeeded } from '../../../test-support/kafka/client.ts'
import { withBroker } from '../../../test-support/kafka/sim-broker.ts'
import { withFullBudget } from '../../../test-support/queues/budget.ts'
import { simulate } from '../../../testing/sim/simulate.ts'
import { GenerationGate } from './generations.ts'
import { TopicPartition } from '../../partition/topic-partition.ts'

const KEYS = range(0, 12).map(String)
/** Of two partitions. */
const [STAYS, MOVES] = [0, 1].map((partition) =>
  KEYS.find((key) => partitionOfKey(Buffer.from(key), 2) === partition),
) as [string, string]
const TAIL = { until: 'tail' } as const
const ORDERED = { ordered: true, leaseMs: 600_000 }

async function topicOf(store: Store, partitions = 1) {
  const stream = store.stream<number>('default/jobs')
  await stream.create({ partitions })
  const write = (value: number) => Promise.all(KEYS.map((key) => stream.write(value, { key })))
  return { stream, write, queue: stream.queue('work', ORDERED) }
}

/** The values of the jobs that can run at the same time, round by round. */
async function rounds(queue: Queue<number>): Promise<number[][]> {
  const all = []
  for (;;) {
    const jobs = []
    for (;;) {
      const more = await queue.receive({ limit: 100, waitMs: 2000 })
      if (more.length === 0) break
      jobs.push(...more)
    }
    if (jobs.length === 0) return all
    all.push(jobs.map(({ value }) => value))
    await Promise.all(jobs.map((job) => job.ack()))
  }
}

function inRounds(...values: number[]): number[][] {
  return values.map((value) => KEYS.map(() => value))
}

test('queue order: later jobs wait for those from before a growth, across nodes, a fail-over and a reset', async () => {
  await simulate(1, async (world) => {
    const cluster = new SimCluster(world, { containers: 4 })
    const { queues } = await (await cluster.start('a')).broker()
    await cluster.start('b')
    await world.sleep(20_000)
    const { stream, queue, write } = await topicOf(cluster.client('client'), 2)
    await queue.create()
    for (const partitions of [2, 3, 8]) {
      await stream.update({ partitions })
      await write(partitions)
    }
    const { waiting, blocked } = await queue.info()
    deepStrictEqual([waiting, blocked], [12, 24])
    deepStrictEqual(await rounds(queue), inRounds(2, 3, 8))
    await queue.reset('head')
    cluster.kill('b')
    await world.sleep(30_000)
    deepStrictEqual(await rounds(queue), inRounds(2, 3, 8))

    const call = queues.call.bind(queues)
    queues.call = async (name, topic, request, signal): Promise<never> => {
      if (name === 'resetQueue' && request.partition === 0) await world.sleep(1000)
      return call(name, topic, request, signal) as never
    }
    deepStrictEqual((await Promise.all([rounds(queue), queue.reset('head')]))[0], inRounds(2, 3, 8))
    deepStrictEqual(await rounds(stream.queue('late', ORDERED)), inRounds(2, 3, 8))
  })
})

test(
  'queue order: a delayed or failed job refuses a growth, and one that fails later holds the later jobs',
  withBroker(async (broker) => {
    const { stream, queue } = await topicOf(broker.store)
    const grow = () => stream.update({ partitions: 2 })
    const next = async () => (await queue.receive())[0]!
    await stream.write(1, { key: MOVES })
    await (await next()).retry({ delayMs: 5000 })
    await rejects(grow(), { code: 'conflict', message: /has delayed jobs/ })
    await (await next()).reject()
    await rejects(grow(), { code: 'conflict', message: /has failed jobs/ })
    await queue.retry()
    await grow()
    await stream.write(2, { key: MOVES })
    await (await next()).reject()
    for (const { log } of (await broker.server.broker()).partitions.all()) log.snapshot()
    await broker.world.sleep(100)
    await broker.restart()
    await queue.consume(() => undefined, TAIL)
    const { blocked, problems } = await queue.info()
    strictEqual(blocked, 1)
    match(problems.join(), /before partitions were added/)
    await queue.retry()
    deepStrictEqual(await rounds(queue), [[1], [2]])
  }),
)

test(
  'queue order: dead letters from before a growth wait for running jobs, and then run first',
  withBroker(async (broker) => {
    const { stream, write } = await topicOf(broker.store)
    const queue = stream.queue('work', { ...ORDERED, deadLetter: 'default/dead' })
    await write(1)
    await queue.consume((job) => job.reject(), TAIL)
    await stream.update({ partitions: 2 })
    await write(2)
    const running = await queue.receive({ limit: 100 })
    strictEqual((await queue.redrive()).requeued, 12)
    await broker.restart()
    deepStrictEqual(await rounds(queue), [])
    for (const job of running) await job.retry({ delayMs: 0 })
    deepStrictEqual(await rounds(queue), inRounds(1, 2))
  }),
)

test(
  'queue order: a topic refuses a misplaced key, at first with a retriable error if partitions were added',
  withBroker(async ({ store, client, world, server }) => {
    const { stream, queue } = await topicOf(store)
    const produce = (key: string | null, partition: number) =>
      client.produce({ topic: 'jobs', partition }, batchOf([{ key, value: '1' }], { gzip: true }))
    await queue.create()
    succeeded(await produce(MOVES, 0))
    await stream.update({ partitions: 2 })
    const { errorCode, errorMessage } = await produce(STAYS, 1)
    strictEqual(errorCode, Code.POLICY_VIOLATION)
    match(errorMessage!, /murmur2_random/)
    strictEqual((await produce(MOVES, 0)).errorCode, Code.NOT_LEADER_OR_FOLLOWER)
    await world.sleep(3000)
    strictEqual((await produce(MOVES, 0)).errorCode, Code.POLICY_VIOLATION)
    for (const key of [MOVES, null]) succeeded(await produce(key, 1))
    deepStrictEqual(await rounds(queue), [[1], [1, 1]])

    const partition = await (await server.broker()).partitions.open({
      scope: 'default',
      topic: 'jobs',
      partition: 0,
    })
    ok(partition instanceof TopicPartition)
    const { native } = partition
    const envelope = pack({ key: Buffer.from(MOVES), timestamp: 5, headers: [], value: null })
    match(JSON.stringify(native.check(Buffer.concat([withHeaders([envelope])].flat()))), /another partition/)
  }),
)

test(
  'queue order: a misplaced record refuses a start or a reset before it, unless its transaction aborts',
  withBroker(async ({ store, client, world }) => {
    const { stream, queue } = await topicOf(store, 2)
    const misplaced = [{ key: MOVES, value: '1' }]
    const { producerId, producerEpoch } = succeeded(
      await client.request('InitProducerId', 4, { transactionalId: 'id', transactionTimeoutMs: 600_000 }),
    )
    const producer = { transactionalId: 'id', producerId, producerEpoch }
    succeeded(
      await client.produce(
        'jobs',
        batchOf(misplaced, { ...producer, baseSequence: 0, isTransactional: true }),
        producer,
      ),
    )
    await rejects(stream.queue('work', { ...ORDERED, from: 'tail' }).create(), {
      code: 'conflict',
      message: /record 0:0/,
    })
    succeeded(await client.request('EndTxn', 5, { ...producer, committed: false }))
    await world.sleep(1000)
    succeeded(await client.produce('jobs', misplaced))
    await rejects(queue.create(), { code: 'conflict', message: /record 0:2/ })
    await world.sleep(10_000)
    const from = new Date(world.node('client').host.clock.now())
    await stream.write(2, { key: MOVES })
    deepStrictEqual(await rounds(stream.queue('work', { ...ORDERED, from })), [[2]])
    await rejects(queue.reset('head'), { code: 'conflict', message: /record 0:2/ })
    deepStrictEqual(await rounds(queue), [])
  }),
)

test(
  "queue order: a stream takes the keys of Kafka's producers in any partition, after earlier events",
  withBroker(async ({ store, client, server, world }) => {
    const wide = store.stream<number>('default/wide')
    await wide.create({ metadata: true, scaling: { segments: 2 } })
    succeeded(await client.produce('wide', [{ key: 'key', value: '1' }]))
    await wide.queue('wide', ORDERED).create()
    succeeded(await client.produce({ topic: 'wide', partition: 1 }, [{ key: 'key', value: '2' }]))
    deepStrictEqual(await rounds(wide.queue('wide', ORDERED)), [[1], [2]])

    const stream = store.stream<number>('default/jobs', { create: { metadata: true } })
    const queue = stream.queue('work', ORDERED)
    await queue.create()
    await stream.scale(4)
    const broker = await server.broker()
    const { log } = await broker.partitions.open({ scope: 'default', topic: 'jobs', partition: 0 })
    const borrow = log.source.borrow.bind(log.source)
    log.source.borrow = (...call) => world.sleep(20).then(() => borrow(...call))
    for (const key of KEYS) {
      await stream.write(1, { key })
      succeeded(await client.produce('jobs', [{ key, value: '2' }]))
    }
    deepStrictEqual(await rounds(queue), inRounds(1, 2))
    await queue.delete()
    await stream.truncate('tail')
    for (const key of KEYS) await stream.write(3, { key })
    await broker.env.topics('addPartitions', { ...log.topic, count: 2 })
    await rejects(queue.create(), { code: 'conflict', message: /before partitions were added/ })
  }),
)

test("queue order: only a stream's owner creates an ordered queue, and it can delete any queue", async () => {
  await simulate(1, async (world) => {
    const secured = await securedServer(world, {
      admin: 'prn::*,READ_UPDATE',
      owner: 'prn::/scope:default/stream:jobs,READ_UPDATE',
      reader: 'prn::/scope:default/reader-group:*,READ;prn::/scope:default/stream:jobs,READ',
    })
    const { queue } = await topicOf(secured.connect('admin'))
    const own = secured.connect('reader').stream('default/jobs').queue('work', ORDERED)
    await rejects(own.create(), { code: 'unauthorized' })
    await queue.create()
    await own.create()
    await rejects(own.delete(), { code: 'unauthorized' })
    const remove = () => secured.controllerFor('owner').deleteQueue({ scope: 'default', queue: 'work' })
    ok((await remove()).wasDeleted)
    await rejects(remove(), { code: 'permission-denied' })
    await secured.close()
  })
})

for (const [change, failing] of [
  ['reset', 'resetQueue'],
  ['redrive', 'resumeQueue'],
] as const)
  test(
    `queue order: the jobs of a ${change} that fails at ${failing} wait until it is repeated`,
    withBroker(async (broker) => {
      const { stream } = await topicOf(broker.store)
      const queue = stream.queue('work', { ...ORDERED, deadLetter: 'default/dead' })
      for (const partitions of [1, 2]) {
        await stream.update({ partitions })
        await stream.write(partitions, { key: MOVES })
        await queue.consume((job) => job.reject(), TAIL)
      }
      const { queues } = await broker.server.broker()
      const call = queues.call.bind(queues)
      queues.call = (name, topic, request, signal) =>
        name === failing && request.partition === 0
          ? Promise.reject(new Error('The node fails'))
          : call(name, topic, request, signal)
      const rewind = (): Promise<unknown> => (change === 'reset' ? queue.reset('head') : queue.redrive())
      await rejects(rewind())
      await broker.world.sleep(60_000)
      await broker.restart()
      broker.events.length = 0
      deepStrictEqual(await rounds(queue), [])
      match((await queue.info()).problems.join(), new RegExp(`Repeat the ${change}`))
      await rewind()
      deepStrictEqual(await rounds(queue), [[1], [2]])
    }),
  )

for (const refuser of ['leader', 'creation'] as const)
  test(
    `queue order: a key that is misplaced during the creation of the queue is refused, or refuses that (${refuser})`,
    withBroker(async ({ store, client, server }) => {
      const stream = store.stream('default/jobs')
      await stream.create({ partitions: 2 })
      const { queues, partitions } = await server.broker()
      const put = queues.put.bind(queues)
      const codes: number[] = []
      queues.put = async (change) => {
        // A partition that is opened again does not expect the queue.
        if (refuser === 'creation')
          for (const { log } of partitions.all())
            log.close(new KafkaError(Code.NOT_LEADER_OR_FOLLOWER, 'Moved'))
        codes.push((await client.produce('jobs', [{ key: MOVES, value: '1' }])).errorCode)
        return put(change)
      }
      const creating = stream.queue('work', ORDERED).create()
      if (refuser === 'leader') await creating
      else {
        await rejects(creating, { code: 'conflict', message: /record 0:0/ })
        await rejects(stream.queue('work').info(), { code: 'not-found' })
      }
      deepStrictEqual(codes, [refuser === 'leader' ? Code.NOT_LEADER_OR_FOLLOWER : Code.NONE])
    }),
  )

test(
  'queue order: a delayed job behind a backlog refuses a growth, and one that is postponed later is reported',
  withBroker(async ({ store }) => {
    const { stream, queue } = await topicOf(store)
    const later = { delayMs: 3_600_000 }
    await queue.create()
    await stream.writeAll(range(0, 1100), { key: STAYS })
    await stream.write(-1, { key: MOVES, ...later })
    await rejects(stream.update({ partitions: 2 }), { code: 'conflict', message: /has delayed jobs/ })
    await queue.cancel(MOVES)
    await stream.update({ partitions: 2 })
    await (await queue.receive())[0]!.postpone(later)
    match((await queue.info()).problems.join(), /Job 0:0 .* wait for its delay/)
  }),
)

test(
  'queue order: a redrive that runs out of room sends back no later job of a key',
  withBroker(async ({ store, server }) => {
    const { stream } = await topicOf(store)
    const queue = stream.queue('work', { ...ORDERED, deadLetter: 'default/dead' })
    await stream.writeAll(range(0, 40), { key: MOVES })
    await stream.update({ partitions: 2 })
    await stream.write(40, { key: MOVES })
    await queue.consume((job) => job.reject(), TAIL)
    await withFullBudget([server], 'default', () => rejects(queue.redrive(), { code: 'conflict' }))
    const first = await rounds(queue)
    await queue.redrive()
    deepStrictEqual([...first, ...(await rounds(queue))].flat(), range(0, 41))
  }),
)

test(
  'queue order: a generation stays closed without a confirmed survey, or if a suspension overtakes it',
  withBroker(async ({ store, server }) => {
    const { stream, queue } = await topicOf(store)
    await queue.create()
    await stream.update({ partitions: 2 })
    await stream.write(1, { key: MOVES })
    const leader = await (await server.broker()).queueLeader.open({
      scope: 'default',
      topic: 'jobs',
      partition: 1,
      queue: 'work',
    })
    throws(() => leader.generations.beforeRewind('reset'), /changed meanwhile/)
    for (const fault of ['stale', 'suspension', 'none']) {
      const gate: GenerationGate = new GenerationGate(leader, async (_, __, confirms) => {
        if (fault === 'suspension') gate.suspend('token')
        return { first: fault === 'stale' && confirms ? 0 : 1, running: 0, hasFailed: false }
      })
      await gate.update()
      strictEqual(gate.isBlocking, fault !== 'none', fault)
      gate.resume('token', undefined)
    }
    const demand = { worker: { id: 'a', host: '' }, limit: 1, isIdle: true }
    const how = { lease: 'lease', isAlone: false, isolated: false, bytesMax: 1000 }
    deepStrictEqual(await leader.take(demand, how, async () => leader.generations.suspend('token')), [])
  }),
)

test('queue order: a producer waits until a growth is complete in all partitions', (t) =>
  withBroker(async ({ store, client, server, world }) => {
    const { stream, queue } = await topicOf(store)
    await queue.create()
    await stream.update({ partitions: 2 })
    const { env } = await server.broker()
    const topics = env.topics.bind(env)
    t.mock.method(env, 'topics', async (...call: Parameters<typeof topics>) => {
      if (call[0] === 'settle') await world.sleep(1000)
      return topics(...call)
    })
    const startMs = world.nowMs
    succeeded(await client.produce({ topic: 'jobs', partition: 1 }, [{ key: MOVES, value: '1' }]))
    ok(world.nowMs - startMs >= 1000)
  })())
