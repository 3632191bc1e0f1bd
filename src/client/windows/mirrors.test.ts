import { deepStrictEqual, rejects, strictEqual } from 'node:assert/strict'
import { test } from 'node:test'
import {
  type App,
  appOf,
  countReadings,
  MINUTE,
  READINGS,
  type Reading,
  startCounting,
  totalsOf,
  uncountedOf,
} from '../../test-support/harness/windows.ts'
import { Replica } from '../../mirrors/copying/replica.ts'
import { batchOf } from '../../test-support/kafka/batches.ts'
import { KafkaClient, succeeded } from '../../test-support/kafka/client.ts'
import { KAFKA_PORT } from '../../test-support/kafka/router.ts'
import { SimSites } from '../../test-support/mirrors/sim-sites.ts'
import { simulate } from '../../testing/sim/simulate.ts'
import type { Store } from '../store.ts'
import type { Stream } from '../stream.ts'

const ALL = { key: () => 'all' }
const REFUSED = { code: 'conflict', message: /steps at another site write to the mirror iot\/readings/ }

/** The app writes at `eu`. */
interface Scene extends App {
  readonly sites: SimSites
  readonly us: Store
  /** The totals and the uncounted events at `us`. */
  results(): Promise<string[][]>
}

const streamOf = (store: Store, name: string): Stream<Reading> => store.stream<Reading>(name, READINGS)

/** Copies up to the tail, and so leaves a feeder without workers. */
function copy(store: Store, from: string, to: string): Promise<void> {
  const output = streamOf(store, to)
  return streamOf(store, from)
    .group('copy')
    .process(({ value }, step) => step.write(output, value), { until: 'tail' })
}

function withSites(scenario: (scene: Scene) => Promise<void>): () => Promise<void> {
  return async () => {
    await simulate(1, async (world) => {
      const sites = await SimSites.start(world, ['eu', 'us'], {
        settings: (host) => ({ listen: { kafka: { address: { host, port: KAFKA_PORT } } } }),
      })
      const [eu, us] = [sites.at('eu').store, sites.at('us').store]
      await us.site('eu').add({ uri: sites.at('eu').uri })
      await eu.stream('iot/readings').create()
      await us.mirror('iot/readings').create({ from: 'eu' })
      await appOf(world, us)
      const app = await appOf(world, eu)
      const results = (): Promise<string[][]> => Promise.all([totalsOf(us, app.startMs), uncountedOf(us)])
      await scenario({ ...app, sites, us, results })
      await sites.close()
    })
  }
}

/** Each keeps the writers at the source out until second 90. */
const OUTAGES: Record<string, (scene: Scene) => Promise<void>> = {
  async 'a crash'({ sites, goTo }) {
    sites.at('eu').kill()
    await goTo(90)
    await sites.at('eu').start()
  },
  async 'a quota'({ store, goTo }) {
    await store.stream('iot/ballast').write('x'.repeat(200_000))
    await store.scope('iot').update({ quota: { bytes: 100_000, graceMs: 0 } })
    await goTo(90)
    await store.scope('iot').update({ quota: { bytes: 1e9 } })
  },
}

for (const [name, mode] of [
  ['a crash', 'live'],
  ['a quota', 'in a replay'],
  ['a quota', 'after a promotion'],
] as const)
  test(
    `windows on a mirror: after ${name} at the source, a writer may return 20 s after another, ${mode}`,
    withSites(async (scene) => {
      const { us, readings, goTo, write, results } = scene
      await write('a', 0)
      const stop = mode === 'live' ? startCounting(us, ALL) : undefined
      await goTo(45)
      await OUTAGES[name]!(scene)
      await goTo(94)
      await Promise.all([50, 94].map((seconds) => write('a', seconds)))
      await goTo(105)
      await write('a', 105)
      const beforeReturn = await readings.cut('tail')
      await goTo(114)
      const group = streamOf(us, 'iot/readings').group('count')
      const { watermarkStatus } = stop === undefined ? {} : await group.lag()
      await write('b', 55)
      await goTo(145)
      if (mode === 'after a promotion') {
        await us.mirror('iot/readings').promote()
        await group.create()
        await group.reset('head')
      }
      if (stop === undefined) {
        // The first call raises the watermark while the second writer's events wait.
        await countReadings(us, { ...ALL, until: beforeReturn })
        await countReadings(us, { ...ALL, until: 'tail' })
      } else await stop()
      deepStrictEqual(await results(), [['all 0 3', 'all 1 2'], []])
      strictEqual(watermarkStatus, stop && 'waits for the source of the mirror iot/readings')
    }),
  )

test(
  'windows on a mirror: no record is missing behind a Kafka transaction at the source',
  withSites(async ({ world, store, us, goTo, reading, results }) => {
    await store.stream('default/t').create({ partitions: 2 })
    await us.mirror('default/t').create({ from: 'eu' })
    const client = await KafkaClient.connect(world.node('producer').host, { host: 'eu', port: KAFKA_PORT })
    const records = (seconds: number) => [{ value: JSON.stringify(reading('a', seconds)) }]
    const asked = { transactionalId: 'slow', transactionTimeoutMs: 600_000 }
    const { producerId, producerEpoch } = succeeded(await client.request('InitProducerId', 5, asked))
    const producer = { transactionalId: 'slow', producerId, producerEpoch }
    const batch = batchOf(records(0), { ...producer, baseSequence: 0, isTransactional: true })
    succeeded(await client.produce('t', batch, producer))
    succeeded(await client.produce({ topic: 't', partition: 1 }, batchOf(records(1))))
    const group = streamOf(us, 'default/t').group('count')
    await goTo(5)
    const stop = startCounting(us, {}, group)
    await goTo(90)
    strictEqual((await group.lag()).watermarkStatus, 'waits for a Kafka transaction')
    succeeded(await client.request('EndTxn', 5, { ...producer, committed: true }))
    succeeded(await client.produce('t', batchOf(records(90))))
    await goTo(100)
    await stop()
    deepStrictEqual(await results(), [['a 0 2'], []])
  }),
)

test(
  'windows on a mirror: one call up to the tail closes the windows that are due',
  withSites(async ({ us, goTo, write, results }) => {
    await write('a', 0)
    await goTo(80)
    await countReadings(us, { until: 'tail' })
    deepStrictEqual(await results(), [['a 0 1'], []])
  }),
)

test(
  'windows on a mirror: a feeder at the source is refused, also when it begins later, and behind a local process()',
  withSites(async ({ store, us, startMs, goTo, reading, write, results }) => {
    await write('a', 0)
    const running = rejects(countReadings(us), REFUSED)
    await goTo(10)
    await streamOf(store, 'iot/raw').write(reading('a', 10))
    await copy(store, 'iot/raw', 'iot/readings')
    await streamOf(store, 'iot/raw').write(reading('a', 20))
    await goTo(100)
    deepStrictEqual(await results(), [[], []])
    await running
    const period = { start: new Date(startMs), end: new Date(startMs + MINUTE) }
    await rejects(countReadings(us, { period }, streamOf(us, 'iot/readings').group('period')), REFUSED)
    await copy(us, 'iot/readings', 'iot/copied')
    await rejects(countReadings(us, {}, streamOf(us, 'iot/copied').group('behind')), {
      code: 'conflict',
      message: /a mirror that one of its feeders reads/,
    })
    deepStrictEqual(await results(), [[], []])
  }),
)

test(
  'windows on a mirror: none closes while a feeder at the source is yet to make its first write',
  withSites(async ({ store, us, readings, goTo, reading, write, results }) => {
    await write('a', 0)
    const refused = rejects(countReadings(us), REFUSED)
    const raw = streamOf(store, 'iot/raw')
    await raw.write(reading('a', 0))
    await raw.group('slow').process(
      async ({ value }, step) => {
        await goTo(85)
        step.write(readings, value)
      },
      { until: 'tail' },
    )
    await goTo(95)
    deepStrictEqual(await results(), [[], []])
    await refused
  }),
)

test(
  'windows on a mirror: the results of windows() at the source are refused, because their gaps are not mirrored',
  withSites(async ({ store, us, readings, goTo, reading, results }) => {
    const raw = streamOf(store, 'iot/raw')
    await raw.write(reading('a', 0))
    const feeder = raw.group('seconds', { from: 'tail' })
    await feeder.create()
    await raw.write(reading('a', 30))
    await raw.seal()
    await countReadings(
      store,
      { sizeMs: 1000, onClose: ({ key, start }, step) => step.write(readings, { device: key, at: +start }) },
      feeder,
    )
    await readings.seal()
    await goTo(10)
    const outcome = countReadings(us)
    await Promise.allSettled([outcome])
    deepStrictEqual(await results(), [[], []])
    await rejects(outcome, REFUSED)
  }),
)

test('windows on a mirror: the copy of a feeder is refused if an older source does not name its steps', ({
  mock,
}) =>
  withSites(async ({ store, us, goTo, reading }) => {
    const change = Reflect.get(Replica.prototype, 'change')
    mock.method(Replica.prototype, 'change', function (this: Replica, to: Parameters<typeof change>[0]) {
      return change.call(this, (record) => {
        const { hasSteps: _, ...older } = to(record)
        return older
      })
    })
    await streamOf(store, 'iot/raw').write(reading('a', 0))
    await copy(store, 'iot/raw', 'iot/readings')
    await goTo(3)
    await countReadings(us, { until: 'tail' })
    await us.mirror('iot/raw').create({ from: 'eu' })
    await goTo(20)
    await rejects(countReadings(us, { until: 'tail' }), REFUSED)
  })())

test(
  'windows on a mirror: the advised pipeline on the mirrored input is exact',
  withSites(async ({ store, us, goTo, reading, results }) => {
    const raw = streamOf(store, 'iot/raw')
    await raw.write(reading('a', 0))
    await us.mirror('iot/raw').create({ from: 'eu' })
    await goTo(10)
    await copy(us, 'iot/raw', 'iot/local')
    const stop = startCounting(us, {}, streamOf(us, 'iot/local').group('count'))
    await raw.write(reading('a', 10))
    await goTo(80)
    await raw.write(reading('a', 80))
    await goTo(85)
    await copy(us, 'iot/raw', 'iot/local')
    await goTo(95)
    await stop()
    deepStrictEqual(await results(), [['a 0 2'], []])
  }),
)

test(
  "windows on a mirror: after a promotion they are allowed, and wait for the feeder's copy",
  withSites(async ({ store, us, goTo, reading, results }) => {
    const raw = streamOf(store, 'iot/raw')
    await raw.write(reading('a', 0))
    await us.mirror('iot/raw').create({ from: 'eu' })
    await copy(store, 'iot/raw', 'iot/readings')
    await goTo(20)
    await raw.write(reading('a', 20))
    for (const name of ['iot/raw', 'iot/readings']) await us.mirror(name).promote()
    const [feeder, group] = [
      streamOf(us, 'iot/raw').group('copy'),
      streamOf(us, 'iot/readings').group('count'),
    ]
    await group.create()
    await group.reset('head')
    const stop = startCounting(us)
    await goTo(85)
    await streamOf(us, 'iot/raw').write(reading('a', 85))
    await feeder.reset(await feeder.checkpoint())
    await copy(us, 'iot/raw', 'iot/readings')
    await goTo(95)
    await stop()
    deepStrictEqual(await results(), [['a 0 2'], []])
  }),
)
