import { deepStrictEqual, ok, rejects } from 'node:assert/strict'
import { test } from 'node:test'
import { withThreeNodes } from '../../test-support/cluster/failovers.ts'
import { range, valuesOf } from '../../test-support/harness/values.ts'
import {
  type App,
  appOf,
  countReadings,
  MINUTE,
  type Overrides,
  READINGS,
  type Reading,
  startCounting,
} from '../../test-support/harness/windows.ts'
import { batchOf } from '../../test-support/kafka/batches.ts'
import { succeeded } from '../../test-support/kafka/client.ts'
import { withBroker } from '../../test-support/kafka/sim-broker.ts'
import { connect, CONTROLLER, SEGMENT_STORE } from '../../test-support/product/crashing-server.ts'
import { embeddedStore } from '../../test-support/stores/embedded-store.ts'
import { startServer } from '../../server/server.ts'
import { simulate } from '../../testing/sim/simulate.ts'

function withApp(scenario: (app: App) => Promise<void>): () => Promise<void> {
  return async () => {
    await simulate(1, async (world) => {
      const { store, close } = await embeddedStore(world.node('a').host)
      await scenario(await appOf(world, store))
      await close()
    })
  }
}

function stoppable(run: (signal: AbortSignal) => Promise<void>): () => Promise<void> {
  const stopping = new AbortController()
  const running = run(stopping.signal)
  return () => {
    stopping.abort()
    return running
  }
}

for (const away of [0, 1, 2])
  test(
    `windows: totals of totals are exact through process(), while stage ${away} is away`,
    withApp(async ({ store, readings, startMs, goTo, write }) => {
      type Sum = Reading & { count: number }
      const create = { scaling: { segments: 2 } }
      const [minutes, copies] = ['iot/minutes', 'other/copies'].map((name) =>
        store.stream<Sum>(name, { ...READINGS, create }),
      )
      const output = store.stream<string>('iot/fives', { create: {} })
      await readings.create(create)
      const onClose: Overrides['onClose'] = ({ key, start, value }, step) =>
        step.write(minutes!, { device: key, at: +start, count: value })
      const stages = [
        () => startCounting(store, { graceMs: 90_000, onClose }),
        () =>
          stoppable((signal) =>
            minutes!.group('copy').process(({ value }, step) => step.write(copies!, value), { signal }),
          ),
        () =>
          stoppable((signal) =>
            copies!.group('fives').windows({
              sizeMs: 5 * MINUTE,
              graceMs: 0,
              signal,
              key: () => '',
              initial: 0,
              add: (sum, { value }) => sum + value.count,
              onClose: ({ start, value }, step) =>
                step.write(output, `${(+start - startMs) / MINUTE} ${value}`),
              onUncounted: (_, step, reason) => step.write(output, reason),
            }),
          ),
      ]
      const stops = stages.map((start) => start())
      const first = (5 * MINUTE - (startMs % (5 * MINUTE))) / 1000
      for (const seconds of range(0, 45).map((nth) => 20 * nth)) {
        await goTo(first + seconds)
        if (seconds === 240) await stops[away]!()
        if (seconds === 760) stops[away] = stages[away]!()
        if (seconds === 740 && away < 2) {
          const { watermarkStatus } = await copies!.group('fives').lag()
          deepStrictEqual(watermarkStatus, `waits for group iot/${away === 0 ? 'count' : 'copy'}`)
        }
        await Promise.all(['a', 'c'].map((device) => write(device, first + seconds)))
      }
      await goTo(first + 1100)
      deepStrictEqual(
        await valuesOf(output.read({ until: 'tail' })),
        [0, 5, 10].map((minute) => `${first / 60 + minute} 30`),
      )
      await Promise.all(stops.map((stop) => stop()))
    }),
  )

test(
  'windows: calls with `until` close the windows of a busy input that a step writes',
  withApp(async ({ store, readings, goTo, reading, count, totals, uncounted }) => {
    const raw = store.stream<Reading>('iot/raw', READINGS)
    for (const seconds of range(0, 12).map((nth) => 30 * nth)) {
      await goTo(seconds)
      await raw.write(reading('a', seconds))
      await raw.group('copy').process(({ value }, step) => step.write(readings, value), { until: 'tail' })
      await raw.write(reading('a', seconds))
      await goTo(seconds + 1)
      await count()
    }
    const closed = await totals()
    ok(closed.length >= 3, `${closed}`)
    deepStrictEqual([closed, await uncounted()], [range(0, closed.length).map((at) => `a ${at} 4`), []])
  }),
)

for (const liftedAt of [60, 300])
  test(
    `windows: a quota that refuses writes until second ${liftedAt} is no silence`,
    withApp(async ({ store, readings, goTo, reading, write, totals, uncounted }) => {
      await write('a', 0)
      const stop = startCounting(store)
      await store.stream('iot/ballast').write('x'.repeat(2_000_000))
      await goTo(10)
      await store.scope('iot').update({ quota: { bytes: 1_000_000, graceMs: 0 } })
      await goTo(50)
      await rejects(write('a', 50), { code: 'quota-exceeded' })
      await goTo(liftedAt)
      await store.scope('iot').update({ quota: { bytes: 1e9 } })
      await goTo(liftedAt + 10)
      await readings.writeAll([reading('a', 50), reading('a', liftedAt + 10)])
      await goTo(liftedAt + 20)
      await write('a', 55)
      await goTo(liftedAt + 100)
      deepStrictEqual([await totals(), await uncounted()], [['a 0 3', `a ${liftedAt / 60} 1`], []])
      await stop()
    }),
  )

test('windows: after a restart, writers have time to return, and then a quiet window closes', async () => {
  await simulate(1, async (world) => {
    const listen = { controller: CONTROLLER, segmentStore: SEGMENT_STORE, transport: 'local' } as const
    const serve = () => startServer({ host: world.node('server').host, data: 'data', containers: 1, listen })
    const first = await serve()
    const store = connect(world.node('client').host)
    const { goTo, write, totals, uncounted } = await appOf(world, store)
    await write('a', 0)
    const stop = startCounting(store)
    await goTo(20)
    await first.close()
    await goTo(80)
    const second = await serve()
    await goTo(85)
    await write('a', 85)
    await goTo(100)
    await write('a', 30)
    await goTo(150)
    deepStrictEqual([await totals(), await uncounted()], [['a 0 2', 'a 1 1'], []])
    await stop()
    await store.close()
    await second.close()
  })
})

test('windows: after a fail-over, the writers of a moved segment have time to return', () =>
  withThreeNodes(async ({ world, store, replaceController }) => {
    const { readings, goTo, write, totals, uncounted } = await appOf(world, store)
    await readings.create({ scaling: { segments: 12 } })
    const devices = range(0, 40).map(String)
    await Promise.all(devices.map((device) => write(device, 0)))
    const stop = startCounting(store, { key: () => 'all' })
    await goTo(58)
    await replaceController('kill')
    await goTo(85)
    await Promise.all(devices.map((device) => write(device, 59)))
    await goTo(200)
    deepStrictEqual([await totals(), await uncounted()], [['all 0 80'], []])
    await stop()
  }))

test('windows: a full disk is no silence', async () => {
  await simulate(1, async (world) => {
    const listen = { controller: CONTROLLER, segmentStore: SEGMENT_STORE, transport: 'local' } as const
    const { host, disk } = world.node('server')
    const server = await startServer({ host, data: 'data', containers: 1, listen })
    const store = connect(world.node('client').host)
    const { goTo, write, totals, uncounted } = await appOf(world, store)
    await write('a', 0)
    const stop = startCounting(store)
    await goTo(10)
    disk.capacityBytes = disk.usedBytes + 2 ** 20
    const fill = async (): Promise<void> => {
      for (;;) await store.stream('iot/ballast').write('x'.repeat(2 ** 20))
    }
    await rejects(fill(), { code: 'disk-full' })
    await goTo(50)
    await rejects(fill(), { code: 'disk-full' })
    await goTo(300)
    disk.capacityBytes = 2 ** 40
    await goTo(320)
    await write('a', 50)
    await goTo(400)
    deepStrictEqual([await totals(), await uncounted()], [['a 0 2'], []])
    await stop()
    await store.close()
    await server.close()
  })
})

for (const isLive of [true, false])
  test(
    `windows: a busy partition makes nothing late behind a transaction in another, ${isLive ? 'live' : 'in a replay'}`,
    withBroker(async (broker) => {
      const { store, world } = broker
      const { goTo, reading, totals, uncounted } = await appOf(world, store)
      const topic = store.stream<Reading>('default/t', READINGS)
      await topic.create({ partitions: 2 })
      const client = await broker.connect()
      const stop = isLive ? startCounting(store, { key: () => 'all' }, topic.group('count')) : undefined
      const asked = { transactionalId: 'slow', transactionTimeoutMs: 600_000 }
      const { producerId, producerEpoch } = succeeded(await client.request('InitProducerId', 5, asked))
      const producer = { transactionalId: 'slow', producerId, producerEpoch }
      const records = [{ key: 'held', value: JSON.stringify(reading('held', 0)) }]
      const held = batchOf(records, { ...producer, baseSequence: 0, isTransactional: true })
      succeeded(await client.produce('t', held, producer))
      for (const seconds of range(0, 24).map((nth) => 10 * nth)) {
        await goTo(seconds)
        const value = JSON.stringify(reading('a', seconds))
        succeeded(await client.produce('t', batchOf([{ value }])))
        succeeded(await client.produce({ topic: 't', partition: 1 }, batchOf([{ value }])))
      }
      succeeded(await client.request('EndTxn', 5, { ...producer, committed: false }))
      await goTo(300)
      await (stop?.() ?? countReadings(store, { key: () => 'all', until: 'tail' }, topic.group('count')))
      deepStrictEqual([await totals(), await uncounted()], [range(0, 4).map((at) => `all ${at} 12`), []])
    }),
  )

test(
  'windows: a start among imported events leaves out only the window that it cuts',
  withApp(async ({ store, readings, reading, totals, uncounted }) => {
    await readings.writeAll([-3600, -3530].map((seconds) => reading('a', seconds)))
    const from = await readings.cut('tail')
    await readings.writeAll([-3520, -3470].map((seconds) => reading('a', seconds)))
    await readings.seal()
    await countReadings(store, {}, readings.group('count', { from }))
    deepStrictEqual([await totals(), await uncounted()], [['a -58 1'], ['a late']])
  }),
)

for (const from of ['head', 'a deleted position'])
  test(
    `windows: a start at ${from} of a truncated stream leaves out its first window`,
    withApp(async ({ store, readings, goTo, write, totals, uncounted }) => {
      const cuts: string[] = []
      for (const seconds of [0, 20, 40, 70]) {
        await goTo(seconds)
        await write('a', seconds)
        cuts.push(await readings.cut('tail'))
      }
      const group = readings.group('count', from === 'head' ? {} : { from: cuts[0] as never })
      await group.create()
      await readings.truncate(cuts[1] as never)
      await readings.seal()
      await countReadings(store, {}, group)
      deepStrictEqual([await totals(), await uncounted()], [['a 1 1'], ['a late']])
    }),
  )

test(
  'windows: local days, weeks and months follow daylight saving time',
  withApp(async ({ store, readings }) => {
    const from = Date.parse('2020-02-24T00:30Z')
    await readings.writeAll(
      range(0, 24 * 250).map((hour) => ({ device: 'a', at: from + hour * 60 * MINUTE })),
    )
    await readings.seal()
    const odd = async (per: 'day' | 'week' | 'month', timeZone: string): Promise<string[]> => {
      const found: string[] = []
      const onClose: Overrides['onClose'] = ({ start, end, value }) =>
        value % 24 !== 0 &&
        +start > from &&
        +end < from + 250 * 86_400_000 &&
        found.push(`${start.toISOString().slice(5, 13)} ${value}`)
      const group = readings.group(`${per}-${timeZone.split('/')[1]}`)
      await countReadings(store, { sizeMs: undefined, per, timeZone, onClose }, group)
      return found
    }
    deepStrictEqual(await odd('day', 'Europe/Berlin'), ['03-28T23 23', '10-24T22 25'])
    deepStrictEqual(await odd('week', 'Europe/Berlin'), ['03-22T23 167', '10-18T22 169'])
    deepStrictEqual(await odd('month', 'Europe/Berlin'), ['02-29T23 743'])
    // There, one day has no midnight.
    deepStrictEqual(await odd('day', 'America/Santiago'), ['04-04T03 25', '09-06T04 23'])
    await rejects(odd('day', 'Mars/Olympus'), { code: 'invalid-argument' })
    await rejects(countReadings(store, { sizeMs: 86_400_000 }, readings.group('day-Berlin')), {
      code: 'conflict',
    })
  }),
)

test(
  'windows: onLate gets a backfill as windows of one event',
  withApp(async ({ store, startMs, goTo, write, totals, uncounted }) => {
    const late: string[] = []
    await write('a', 0)
    const stop = startCounting(store, {
      onLate: ({ key, start, value }) => late.push(`${key} ${(+start - startMs) / MINUTE} ${value}`),
    })
    await goTo(100)
    for (const seconds of [-86_400, 5, 1000]) await write('a', seconds)
    await goTo(110)
    deepStrictEqual(
      [await totals(), late, await uncounted()],
      [['a 0 1'], ['a -1440 1', 'a 0 1'], ['a future']],
    )
    await stop()
  }),
)
