import { deepStrictEqual, ok, rejects, strictEqual } from 'node:assert/strict'
import { test } from 'node:test'
import { unpack } from '../../protocol/segment/envelope.ts'
import { SimCluster } from '../../test-support/cluster/sim-cluster.ts'
import { corruptText } from '../../test-support/failures/corrupt-text.ts'
import { range, readAll } from '../../test-support/harness/values.ts'
import { batchOf } from '../../test-support/kafka/batches.ts'
import { succeeded } from '../../test-support/kafka/client.ts'
import { type SimBroker, withBroker } from '../../test-support/kafka/sim-broker.ts'
import { simulate } from '../../testing/sim/simulate.ts'
import { appendOf } from '../partition/appends.ts'

const HOME = 'default/t/0.#epoch.0'
const LOG = `${HOME}#kafka.log`

async function create({ store }: SimBroker, policy: object = {}): Promise<void> {
  await store.stream('default/t', { key: null }).create({ partitions: 1, ...policy })
}

async function produce({ client }: SimBroker, ...batch: Parameters<typeof batchOf>): Promise<void> {
  succeeded(await client.produce('t', batchOf(...batch)))
}

function containerOf({ server }: SimBroker) {
  return server.store.containerOf(HOME)
}

/** Rejects with the code of a refusal. */
async function read(broker: SimBroker, offset: number, { bytesMax = 1 << 20, asRecords = false } = {}) {
  const container = containerOf(broker)
  const answer = await container.read({
    segment: container.find(HOME)!,
    offset,
    asRecords,
    capacity: () => bytesMax,
    capacityGrown: async () => undefined,
  })
  if ('refused' in answer) throw Object.assign(new Error(JSON.stringify(answer)), answer.refused)
  return { ...answer, bytes: Buffer.concat(answer.slices), next: answer.next! }
}

function payloadsOf(bytes: Buffer): Buffer[] {
  const payloads: Buffer[] = []
  for (let at = 0; at < bytes.length;) {
    const end = at + 8 + bytes.readUInt32BE(at + 4)
    payloads.push(bytes.subarray(at + 8, end))
    at = end
  }
  return payloads
}

async function readHome(broker: SimBroker, options?: Parameters<typeof read>[2]): Promise<Buffer[]> {
  const replies = [await read(broker, 0, options)]
  while (!replies.at(-1)!.atTail) replies.push(await read(broker, replies.at(-1)!.next, options))
  return payloadsOf(Buffer.concat(replies.map(({ bytes }) => bytes)))
}

test(
  'computed events: a home gives values or whole records, whatever the size of the reads',
  withBroker(async (broker) => {
    await create(broker)
    const many = Object.fromEntries(range(0, 50).map((nth) => [`h${nth}`, '']))
    const records = [
      { key: 'k', value: 'a', timestamp: 5, headers: many },
      { key: 'k', value: null, timestamp: 4, headers: { trace: '1' } },
      { key: null, value: '', timestamp: 6, headers: {} },
    ]
    for (const gzip of [false, true]) await produce(broker, records, { gzip })
    await broker.restart()
    for (const bytesMax of [1, 7, 100, 700, 10_000]) {
      deepStrictEqual((await readHome(broker, { bytesMax })).map(String), ['a', 'null', '', 'a', 'null', ''])
      const envelopes = (await readHome(broker, { bytesMax, asRecords: true })).map((one) => unpack(one))
      deepStrictEqual(
        envelopes.map(({ key, value, timestamp, headers }) => ({
          key: key && String(key),
          value: value && String(value),
          timestamp,
          headers: Object.fromEntries(headers.map((one) => [String(one.key), String(one.value)])),
        })),
        [...records, ...records],
      )
    }
    // From inside the first event, which has 9 bytes.
    const { bytes, next } = await read(broker, 2, { asRecords: true, bytesMax: 1 })
    deepStrictEqual([bytes.readUInt32BE(0), next], [7, 21])
  }),
)

test(
  'computed events: finds every offset among committed, aborted and held batches',
  withBroker(async (broker) => {
    await create(broker)
    const partition = await (await broker.server.broker()).partitions.open({
      scope: 'default',
      topic: 't',
      partition: 0,
    })
    const expected: string[] = []
    for (const number of range(1, 31)) {
      const [inside, behind, after] = ['i', 'b', 'a'].map((one) => `${one}${number}`.padEnd(20_000))
      const producer = { producerId: number, producerEpoch: 0 }
      const batch = batchOf([inside!], { ...producer, baseSequence: 0, isTransactional: true })
      await partition.append(batch, { signal: partition.log.signal, join: async () => number })
      await broker.world.sleep(700)
      await produce(broker, [behind!], { gzip: true })
      await broker.world.sleep(700)
      const commits = number % 3 > 0
      await partition.end({ ...producer, number, commits })
      await produce(broker, [after!])
      expected.push(...(commits ? [inside!] : []), behind!, after!)
    }
    deepStrictEqual((await readHome(broker)).map(String), expected)
    await broker.restart()
    for (const [nth, value] of [...expected.entries()].toReversed())
      strictEqual(String((await read(broker, nth * 20_008 + 8, { bytesMax: 3 })).bytes), value.slice(0, 3))
  }),
)

test(
  'computed events: a topic with the name of a deleted one gets none of its cached events',
  withBroker(async (broker) => {
    await create(broker)
    await produce(broker, ['old'])
    deepStrictEqual((await readHome(broker)).map(String), ['old'])
    // A mirror that starts again uses the same names.
    const container = containerOf(broker)
    for (const name of [HOME, LOG]) {
      const attributes = Array.from(container.find(name)!.attributes, ([id, value]) => ({ id, value }))
      container.submit({ kind: 'delete', name, type: 'stream', mustBeEmpty: false })
      container.submit({ kind: 'create', name, type: 'stream', attributes })
    }
    await produce(broker, ['new'])
    deepStrictEqual((await readHome(broker)).map(String), ['new'])
  }),
)

test(
  'computed events: missing entries are corruption, unless the home is truncated too',
  withBroker(async (broker) => {
    await create(broker)
    for (const value of ['a', 'b']) await produce(broker, [value])
    const container = containerOf(broker)
    const offset = container.find(LOG)!.length
    await produce(broker, ['c'])
    const racing = read(broker, 0)
    container.submit({ kind: 'truncate', name: HOME, offset: 9 })
    container.submit({ kind: 'truncate', name: LOG, offset })
    await rejects(racing, { code: 'truncated' })
    await rejects(read(broker, 9), { code: 'damaged', message: /at 9 are lost/ })
    ok(broker.events.splice(0).some(({ kind }) => kind === 'corrupt-read'))
    deepStrictEqual(payloadsOf((await read(broker, 18)).bytes).map(String), ['c'])
  }),
)

test(
  'computed events: a home takes no bytes, and a compacted one gives none',
  withBroker(async (broker) => {
    await create(broker, { compact: true })
    await rejects(read(broker, 0), /compacted/)
    const container = containerOf(broker)
    const append = (name: string, data: Buffer[]) =>
      container.submit({ ...appendOf(container.find(name)!, data, 1), length: 8 })
    container.submit({ kind: 'create', name: 'other', type: 'stream', attributes: [] })
    ok('refused' in append('other', []))
    ok('operation' in append('other', [Buffer.alloc(8)]))
    ok('refused' in append(HOME, [Buffer.alloc(8)]))
    ok('refused' in container.submit({ kind: 'merge', target: HOME, source: 'other', updates: [] }))
  }),
)

test(
  'computed events: decoded batches count as cache, and take at most a quarter of it',
  withBroker(
    async (broker) => {
      await create(broker)
      for (const _ of range(0, 20)) await produce(broker, [' '.repeat(400_000)], { gzip: true })
      const { cache } = broker.server.store
      const before = cache.bytesUsed
      strictEqual((await readHome(broker)).length, 20)
      const bytes = cache.bytesUsed - before
      ok(bytes > 400_000 && bytes <= cache.bytesMax / 4, `${bytes}`)
    },
    { memoryBytes: 16 * 1024 * 1024 },
  ),
)

test(
  'computed events: a corrupt batch is reported, and the events before and after it stay readable',
  withBroker(async (broker) => {
    await create(broker)
    for (const value of ['before-1', 'before-2', 'precious', 'after--1', 'after--2']) {
      await produce(broker, [value])
      await broker.world.sleep(1100)
    }
    await broker.restart()
    await corruptText(broker.machine, 'precious')
    await rejects(read(broker, 32), { code: 'damaged' })
    for (const [offset, value] of [
      [0, 'before-1'],
      [16, 'before-2'],
      [48, 'after--1'],
    ] as const)
      strictEqual(String(payloadsOf((await read(broker, offset)).bytes)[0]), value)
    broker.events.length = 0
  }),
)

test('computed events: a node reads an order log of another node, and one that it has taken over', async () => {
  await simulate(1, async (world) => {
    const cluster = new SimCluster(world, { containers: 2 })
    for (const name of 'ab') await cluster.start(name)
    await world.sleep(30_000)
    const topic = cluster.client('client').stream<number>('default/t', { create: { partitions: 1 } })
    for (const value of range(0, 5)) await topic.write(value).then(() => world.sleep(1100))
    const homeAt = (name: string) => cluster.servers.get(name)!.store.containerOf(HOME).find(HOME)
    const [owner, other] = homeAt('a') === undefined ? ['b', 'a'] : ['a', 'b']
    const piece = await cluster.servers
      .get(other)!
      .store.topics!.decode({ segment: homeAt(owner)!, offset: 27 })
    deepStrictEqual(payloadsOf(Buffer.concat(piece.take({ from: 27, to: 45 }, 100).slices)).map(String), [
      '3',
      '4',
    ])
    await cluster.stop(owner)
    await topic.write(5)
    deepStrictEqual(await readAll(topic), range(0, 6))
  })
})

test(
  'computed events: recent ones are found without the archive',
  withBroker(
    async (broker) => {
      await create(broker, { compact: true, tiering: { archiveAfterMs: 0, keepLocalMs: 5000 } })
      for (const value of '0123456789') {
        await broker.world.sleep(3000)
        await produce(broker, [{ key: value, value }])
      }
      ok(containerOf(broker).find(LOG)!.localFrom > 0)
      broker.server.store.archive!.read = () => Promise.reject(new Error('The archive was read'))
      strictEqual((await read(broker, 81, { asRecords: true })).next, 90)
    },
    { archive: { url: 's3://archive' } },
  ),
)

test(
  'computed events: reads of a large record take turns, and a small one does not wait for them',
  withBroker(async (broker) => {
    await create(broker)
    await produce(broker, ['small', 'x'.repeat(900_000)])
    const options = { bytesMax: 1, asRecords: true }
    const { next } = await read(broker, 0, options)
    let answered = 0
    const large = range(0, 20).map(() => read(broker, next, options).finally(() => answered++))
    await large[0]
    await read(broker, 0, options)
    strictEqual(answered, 2)
    for (const { length } of await Promise.all(large)) ok(length > 900_000)
  }),
)
