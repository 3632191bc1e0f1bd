import { deepStrictEqual, ok, rejects, strictEqual } from 'node:assert/strict'
import { test } from 'node:test'
import { embed } from '../../embedded.ts'
import type { HoldCause } from '../../protocol/segment/holds.ts'
import { NEVER } from '../../protocol/windows.ts'
import { withThreeNodes } from '../../test-support/cluster/failovers.ts'
import { range } from '../../test-support/harness/values.ts'
import {
  type App,
  appOf,
  countReadings,
  READINGS,
  type Reading,
  startCounting,
} from '../../test-support/harness/windows.ts'
import { batchOf } from '../../test-support/kafka/batches.ts'
import { type KafkaClient, succeeded } from '../../test-support/kafka/client.ts'
import { type SimBroker, withBroker } from '../../test-support/kafka/sim-broker.ts'
import { simulate } from '../../testing/sim/simulate.ts'
import { contextOf, type Store } from '../store.ts'
import type { SegmentCalls } from '../wire/segment-calls.ts'
import { type Hold, holdOf, waitingIn } from './holds.ts'

const SEGMENT = 'iot/readings/0.#epoch.0'
const HOME = 'default/t/0.#epoch.0'
const MODES = ['live', 'in a replay'] as const
const ALL = { key: () => 'all' }

function holdIn(store: Store, segment: string = SEGMENT): Promise<Hold | undefined> {
  return holdOf(contextOf(store).segments, segment, {})
}

/** Keeps the writers of `iot/readings` out from about second 45 until second 200. */
type Outage = (broker: SimBroker, app: App) => Promise<void>

const OUTAGES: readonly (readonly [name: string, cause: HoldCause, outage: Outage])[] = [
  [
    'a crash',
    'restart',
    async (broker, { world, goTo }) => {
      world.network.breakConnections('server')
      broker.machine.crash({ power: true })
      await goTo(200)
      await broker.start()
    },
  ],
  ...[false, true].map((asleep): (typeof OUTAGES)[number] => [
    asleep ? 'a suspended machine' : 'a frozen process',
    'stall',
    async ({ machine }, { goTo }) => {
      machine.pause({ asleep })
      await goTo(200)
      machine.resume()
    },
  ]),
  [
    'a slow disk',
    'stall',
    async ({ machine: { disk, host } }, { store, startMs }) => {
      const { delays } = disk
      disk.delays = { ...delays, syncMs: 12_000 }
      while (host.clock.now() < startMs + 200_000) await store.stream('iot/ballast').write('x')
      disk.delays = delays
    },
  ],
  [
    'a full disk',
    'disk-full',
    async ({ machine: { disk } }, { store, goTo }) => {
      disk.capacityBytes = disk.usedBytes + 2 ** 20
      const fill = async (): Promise<void> => {
        for (;;) await store.stream('iot/ballast').write('x'.repeat(2 ** 20))
      }
      await rejects(fill(), { code: 'disk-full' })
      await goTo(200)
      disk.capacityBytes = 2 ** 40
    },
  ],
  [
    'full memory',
    'memory-full',
    async ({ server }, { store, goTo }) => {
      server.store.stateMemory.bytesMax = 1
      await rejects(store.stream('iot/idle').write('x'), { code: 'memory-full' })
      await goTo(200)
      server.store.stateMemory.bytesMax = Infinity
    },
  ],
  [
    'a quota',
    'quota',
    async (_, { store, goTo, write }) => {
      await store.scope('iot').update({ quota: { bytes: 100_000, graceMs: 0 } })
      await goTo(100)
      await rejects(write('a', 100), { code: 'quota-exceeded' })
      await goTo(200)
      await store.scope('iot').update({ quota: { bytes: 1e9 } })
    },
  ],
  [
    'a rate limit',
    'rate-limit',
    async ({ machine }, { store, startMs }) => {
      await store.scope('iot').update({ quota: { writeBytesPerSecond: 10_000 } })
      while (machine.host.clock.now() < startMs + 200_000)
        await store.stream('iot/ballast').write('x'.repeat(5000))
    },
  ],
]

for (const [name, cause, outage] of OUTAGES)
  for (const mode of MODES)
    test(
      `windows: after ${name}, a writer may return 20 s after another, ${mode}`,
      withBroker(async (broker) => {
        const { world, store } = broker
        const app = await appOf(world, store)
        const { readings, goTo, write, count, totals, uncounted } = app
        await store.stream('iot/idle').create()
        await store.stream('iot/ballast').write('x'.repeat(200_000))
        await write('a', 0)
        const stop = mode === 'live' ? startCounting(store, ALL) : undefined
        await goTo(45)
        await write('a', 45)
        await goTo(47)
        await outage(broker, app)
        await world.sleep(4000)
        const backMs = broker.machine.host.clock.now()
        await Promise.all([50, 100, 204].map((seconds) => write('a', seconds)))
        const hold = await holdIn(store)
        strictEqual(hold?.cause, cause)
        ok(hold.untilMs! > backMs + 20_000 && hold.untilMs! < backMs + 35_000)
        await world.sleep(11_000)
        await write('a', 215)
        const beforeReturn = await readings.cut('tail')
        await world.sleep(9000)
        await Promise.all([55, 110].map((seconds) => write('b', seconds)))
        await goTo(350)
        strictEqual(await holdIn(store), undefined)
        if (stop === undefined) {
          await broker.restart()
          await goTo(400)
          // The first call raises the watermark while the second writer's events wait.
          await count({ ...ALL, until: beforeReturn })
          await count(ALL)
        } else await stop()
        deepStrictEqual([await totals(), await uncounted()], [['all 0 4', 'all 1 2', 'all 3 2'], []])
      }),
    )

test(
  'windows: a writer that returns after the recovery is late, also in a replay',
  withBroker(async (broker) => {
    const { goTo, write, count, uncounted } = await appOf(broker.world, broker.store)
    await write('a', 0)
    await goTo(100)
    await broker.restart()
    await write('a', 100)
    await count()
    for (const seconds of [140, 150]) {
      await goTo(seconds)
      await write('a', seconds)
    }
    await write('b', 30)
    await count()
    deepStrictEqual(await uncounted(), ['b late'])
  }),
)

test(
  'holds: a quota holds only its scope from its start, and from before a restart',
  withBroker(async (broker) => {
    const { world, store } = broker
    const { startMs, goTo, write } = await appOf(world, store)
    const waiting = async (): Promise<number | undefined> => {
      const { segments } = contextOf(store)
      const length = (await segments.segmentState(SEGMENT)).writeOffset
      const sinceMs = await waitingIn(segments, SEGMENT, { offset: length, length }, {})
      return sinceMs && Math.floor((sinceMs - startMs) / 10_000) * 10
    }
    await store.stream('other/events').write('x')
    await store.stream('iot/ballast').write('x'.repeat(200_000))
    await goTo(10)
    await write('a', 10)
    await goTo(100)
    strictEqual(await waiting(), undefined)
    await store.scope('iot').update({ quota: { bytes: 100_000, graceMs: 0 } })
    await goTo(200)
    deepStrictEqual([await waiting(), await holdIn(store, 'other/events/0.#epoch.0')], [100, undefined])
    await broker.restart()
    await goTo(300)
    strictEqual(await waiting(), 10)
  }),
)

test(
  'windows: short bursts at a rate limit hold nothing',
  withBroker(async ({ world, store }) => {
    const { goTo, write, totals } = await appOf(world, store)
    await write('a', 0)
    await store.scope('iot').update({ quota: { writeBytesPerSecond: 10_000 } })
    const stop = startCounting(store)
    for (const seconds of range(0, 14).map((nth) => 6 * nth)) {
      await goTo(seconds)
      for (const _ of range(0, 4)) await store.stream('iot/ballast').write('x'.repeat(10_000))
      strictEqual(await holdIn(store), undefined)
    }
    deepStrictEqual(await totals(), ['a 0 1'])
    await stop()
  }),
)

test(
  'windows: the segments of a scale just after a restart are held too',
  withBroker(async (broker) => {
    const { readings, goTo, write, totals, uncounted } = await appOf(broker.world, broker.store)
    await write('a', 0)
    const stop = startCounting(broker.store)
    await goTo(65)
    await broker.restart()
    await readings.scale({
      seal: ['0.#epoch.0'],
      into: [
        { low: 0, high: 0.5 },
        { low: 0.5, high: 1 },
      ],
    })
    await goTo(90)
    await write('a', 59)
    await goTo(120)
    deepStrictEqual([await totals(), await uncounted()], [['a 0 2'], []])
    await stop()
  }),
)

test('holds: opening a directory is an outage only for a process that takes it over', async () => {
  await simulate(1, async (world) => {
    const machine = world.node('a')
    const open = async (name: string): Promise<Store> =>
      (await embed({ host: world.node(name, { on: machine }).host, data: 'data', join: true }, undefined))
        .store
    const first = await open('first')
    await first.stream('iot/readings').write('x')
    await first.close()
    await world.sleep(60_000)
    const [owner, joined] = [await open('owner'), await open('joined')]
    strictEqual(await holdIn(joined), undefined)
    await owner.close()
    strictEqual((await holdIn(joined))?.cause, 'restart')
    await joined.close()
  })
})

for (const mode of MODES)
  test(`windows: after a fail-over, the writers of all nodes have time to return, ${mode}`, () =>
    withThreeNodes(async ({ world, store, replaceController }) => {
      const { readings, goTo, write, count, totals, uncounted } = await appOf(world, store)
      await readings.create({ scaling: { segments: 6 } })
      const writeAll = (seconds: number): Promise<unknown> =>
        Promise.all(range(0, 20).map((device) => write(String(device), seconds)))
      await writeAll(0)
      const stop = mode === 'live' ? startCounting(store, ALL) : undefined
      await goTo(62)
      await replaceController('kill')
      await goTo(72)
      await writeAll(72)
      for (const nth of range(0, 6))
        strictEqual((await holdIn(store, `iot/readings/${nth}.#epoch.0`))?.cause, 'restart')
      await goTo(90)
      await writeAll(59)
      await goTo(200)
      if (stop === undefined) {
        await replaceController('drain')
        await goTo(400)
        await count(ALL)
      } else await stop()
      deepStrictEqual([await totals(), await uncounted()], [['all 0 40', 'all 1 20'], []])
    }))

test("holds: after the failure of a broker, Kafka's producers also have time for their timeout", () =>
  withThreeNodes(
    async ({ world, store, replaceController }) => {
      await store.stream('iot/readings').write('x')
      await replaceController('kill')
      await world.sleep(50_000)
      strictEqual((await holdIn(store))?.cause, 'restart')
      await world.sleep(70_000)
      strictEqual(await holdIn(store), undefined)
    },
    (host) => ({ listen: { kafka: { address: { host, port: 9092 } } } }),
  ))

/** Writes one record in a transaction. The result ends it. */
async function begin(
  client: KafkaClient,
  transactionalId: string,
  reading: Reading,
): Promise<(committed: boolean) => Promise<unknown>> {
  const asked = { transactionalId, transactionTimeoutMs: 600_000 }
  const { producerId, producerEpoch } = succeeded(await client.request('InitProducerId', 5, asked))
  const producer = { transactionalId, producerId, producerEpoch }
  const records = [{ value: JSON.stringify(reading) }]
  const batch = batchOf(records, { ...producer, baseSequence: 0, isTransactional: true })
  succeeded(await client.produce('t', batch, producer))
  return async (committed) => succeeded(await client.request('EndTxn', 5, { ...producer, committed }))
}

async function produce(client: KafkaClient, partition: number, reading: Reading): Promise<void> {
  succeeded(await client.produce({ topic: 't', partition }, batchOf([{ value: JSON.stringify(reading) }])))
}

for (const kind of ['topic', 'stream'])
  for (const mode of MODES)
    test(
      `windows: in a ${kind}, no record is late behind a Kafka transaction, ${mode}`,
      withBroker(async (broker) => {
        const { world, store } = broker
        const { goTo, reading, totals, uncounted } = await appOf(world, store)
        const topic = store.stream<Reading>('default/t', READINGS)
        await topic.create(kind === 'topic' ? { partitions: 2 } : {})
        const stop = mode === 'live' ? startCounting(store, ALL, topic.group('count')) : undefined
        const client = await broker.connect()
        const end = await begin(client, 'slow', reading('held', 0))
        for (const seconds of range(0, 24).map((nth) => 10 * nth)) {
          await goTo(seconds)
          for (const partition of [0, kind === 'topic' ? 1 : 0])
            await produce(client, partition, reading('a', seconds))
        }
        await end(false)
        await goTo(300)
        await (stop?.() ?? countReadings(store, { ...ALL, until: 'tail' }, topic.group('count')))
        deepStrictEqual([await totals(), await uncounted()], [range(0, 4).map((at) => `all ${at} 12`), []])
      }),
    )

test(
  'windows: Kafka transactions that always overlap starve nothing',
  withBroker(async (broker) => {
    const { world, store } = broker
    const { goTo, reading, totals, uncounted } = await appOf(world, store)
    const topic = store.stream<Reading>('default/t', READINGS)
    await topic.create({ partitions: 1 })
    const stop = startCounting(store, ALL, topic.group('count'))
    const client = await broker.connect()
    let end = await begin(client, 'first', reading('a', 0))
    for (const nth of range(1, 12)) {
      await goTo(20 * nth)
      const earlier = end
      end = await begin(client, `next-${nth}`, reading('a', 20 * nth))
      await earlier(true)
    }
    await goTo(230)
    deepStrictEqual([await totals(), await uncounted()], [['all 0 3', 'all 1 3', 'all 2 3'], []])
    await stop()
  }),
)

test(
  "holds: a topic's home knows when a withheld record has arrived, also after restarts",
  withBroker(async (broker) => {
    const { world, store } = broker
    const { startMs, goTo, reading } = await appOf(world, store)
    const { segments } = contextOf(store)
    const waiting = async (): Promise<number> =>
      Math.round(((await waitingIn(segments, HOME, { offset: 0, length: 0 }, {}))! - startMs) / 1000)
    await store.stream('default/t').create({ partitions: 1 })
    await goTo(10)
    const end = await begin(await broker.connect(), 'slow', reading('a', 10))
    await goTo(100)
    const transactions = async () => [
      { type: 'kafka', id: 'slow', status: 'open', ageMs: 1, leaseMs: 1, expiresInMs: 1000 } as const,
    ]
    const { cause, transactionalId } = (await holdOf(segments, HOME, { transactions }))!
    deepStrictEqual([await waiting(), cause, transactionalId], [10, 'transaction', 'slow'])
    await end(true)
    await goTo(200)
    deepStrictEqual([await waiting(), await holdIn(store, HOME)], [10, undefined])
    await broker.restart()
    strictEqual(await waiting(), 10)
  }),
)

test(
  'holds: a partition that is not open yet knows of its transaction',
  withBroker(async (broker) => {
    const { world, store } = broker
    const { startMs, goTo, reading } = await appOf(world, store)
    const { segments } = contextOf(store)
    await store.stream('default/t').create({ partitions: 1 })
    await produce(await broker.connect(), 0, reading('a', 0))
    await goTo(10)
    await begin(await broker.connect(), 'slow', reading('a', 10))
    await goTo(100)
    await broker.restart()
    const home = broker.server.store.containerOf(HOME).find(HOME)!
    strictEqual((await segments.segmentState(HOME)).writeOffset, home.length)
    const heldMs = await broker.server.store.topics!.heldSince(home, home.length)
    strictEqual(Math.round((heldMs! - startMs) / 1000), 10)
  }),
)

test('holds: an older server gives the plain arrival', async () => {
  const ask: SegmentCalls['ask'] = async (_, { about, value }) =>
    about === 'arrival' && value < 10 ? 1234 : undefined
  const at = (offset: number, length: number): Promise<number | undefined> =>
    waitingIn({ ask } as SegmentCalls, SEGMENT, { offset, length }, {})
  deepStrictEqual([await at(0, 10), await at(10, 10), await at(10, 20)], [1234, undefined, NEVER])
})
