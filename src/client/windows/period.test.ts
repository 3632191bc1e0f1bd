import { deepStrictEqual, ok, rejects } from 'node:assert/strict'
import { test } from 'node:test'
import { startServer } from '../../server/server.ts'
import { interruptStep } from '../../test-support/harness/steps.ts'
import { range } from '../../test-support/harness/values.ts'
import {
  type App,
  appOf,
  countReadings,
  MINUTE,
  type Overrides,
  READINGS,
  type Reading,
} from '../../test-support/harness/windows.ts'
import { batchOf } from '../../test-support/kafka/batches.ts'
import { succeeded } from '../../test-support/kafka/client.ts'
import { withBroker } from '../../test-support/kafka/sim-broker.ts'
import { CONTROLLER, connect, SEGMENT_STORE } from '../../test-support/product/crashing-server.ts'
import { embeddedStore } from '../../test-support/stores/embedded-store.ts'
import { simulate } from '../../testing/sim/simulate.ts'
import { contextOf } from '../store.ts'

const DAY_S = 86_400
const LISTEN = { controller: CONTROLLER, segmentStore: SEGMENT_STORE, transport: 'local' } as const

function withApp(scenario: (app: App) => Promise<void>, seed = 1): () => Promise<void> {
  return async () => {
    await simulate(seed, async (world) => {
      const { store, close } = await embeddedStore(world.node('a').host)
      await scenario(await appOf(world, store))
      await close()
    })
  }
}

function minutes({ startMs }: App, start: number, end: number): Overrides {
  return { period: { start: new Date(startMs + start * MINUTE), end: new Date(startMs + end * MINUTE) } }
}

for (const [seed, kind] of ['stream', 'topic', 'set'].entries())
  test(
    `period: shuffled events of a ${kind} that scales and never pauses give an independent total, seed ${seed}`,
    withApp(async (app) => {
      const { world, store, reading, totals, uncounted } = app
      const { random } = contextOf(store).host
      const below = (limit: number): number => Math.floor(random.ratio() * limit)
      const create = kind === 'topic' ? { partitions: 3 } : { scaling: { segments: 2 } }
      const names = kind === 'set' ? ['iot/site-1', 'iot/site-2'] : ['iot/site-1']
      const streams = names.map((name) => store.stream<Reading>(name, { ...READINGS, create }))
      const expected = new Map<string, number>()
      for (const round of range(0, 12)) {
        const events = range(0, 100).map(() => [`d${below(5)}`, -below(3600)] as const)
        for (const [device, seconds] of events) {
          const minute = Math.floor(seconds / 60)
          const key = `${device} ${minute}`
          if (minute >= -40 && minute < -20) expected.set(key, (expected.get(key) ?? 0) + 1)
        }
        const stream = streams[round % streams.length]!
        await stream.writeAll(events.map(([device, seconds]) => reading(device, seconds)))
        if (round % 5 === 4 && kind !== 'topic') await stream.scale(3 + (round % 2) + below(2) * 2)
        await world.sleep(below(20_000))
      }
      const set = store.set<Reading>('iot/meters', READINGS)
      if (kind === 'set') await set.create({ prefix: 'site-' })
      const group = (kind === 'set' ? set : streams[0]!).group('again')
      const done = new AbortController()
      const keepWriting = async (): Promise<void> => {
        while (!done.signal.aborted) await streams[0]!.write(reading('live', 0)).then(() => world.sleep(250))
      }
      const writing = keepWriting()
      const period = minutes(app, -40, -20)
      // The first call fails in the middle of its results.
      let closed = 0
      const totalsStream = store.stream('iot/totals')
      const onClose: Overrides['onClose'] = ({ key, start, value }, step) => {
        if (++closed > 30) throw new Error('crash')
        step.write(totalsStream, { device: key, start: +start, count: value })
      }
      await rejects(countReadings(store, { ...period, onClose, attempts: 1 }, group), /crash/)
      await Promise.all(range(0, 3).map(() => countReadings(store, period, group)))
      await countReadings(store, period, group)
      done.abort()
      await writing
      deepStrictEqual(
        [(await totals()).toSorted(), await uncounted()],
        [Array.from(expected, (entry) => entry.join(' ')).toSorted(), []],
      )
    }, seed),
  )

test(
  'period: it resolves without events of its time, and at once if it has finished, whatever was written or deleted since',
  withApp(async (app) => {
    const { store, readings, write, totals } = app
    const { clock } = contextOf(store).host
    await write('a', 0)
    await countReadings(store, minutes(app, -10, -5))
    await write('a', -400)
    await readings.truncate('tail')
    await write('a', -400)
    const beforeMs = clock.now()
    await countReadings(store, minutes(app, -10, -5))
    ok(clock.now() - beforeMs < 1000)
    deepStrictEqual(await totals(), [])
  }),
)

test(
  'period: it counts an event that was in the future, and reports only those without a time',
  withApp(async (app) => {
    const { store, readings, goTo, write, totals, uncounted } = app
    for (const seconds of [-1, 600, 660, DAY_S]) await write('a', seconds)
    await store.stream('iot/readings').write({ device: 'none', at: null })
    await goTo(700)
    await countReadings(store, minutes(app, 0, 11), readings.group('again'))
    deepStrictEqual([await totals(), await uncounted()], [['a 10 1'], ['none no-time']])
  }),
)

test(
  'period: a refused call says why, and leaves no group behind',
  withApp(async (app) => {
    const { store, readings, group, startMs, goTo, write, totals } = app
    await write('a', 0)
    await goTo(65)
    const at = (seconds: number): Date => new Date(startMs + 1000 * seconds)
    const whole = minutes(app, 0, 1)
    const refusals: [Overrides, RegExp][] = [
      [{ period: null as never }, /two Dates/],
      [{ period: { start: at(0), end: new Date(Number.NaN) } }, /period.end must be a valid Date/],
      [{ period: { start: '2026' as never, end: at(60) } }, /period.start must be a valid Date/],
      [minutes(app, 1, 1), /must be after/],
      [
        { period: { start: at(10), end: at(60) } },
        new RegExp(`${at(0).toISOString()} and ${at(60).toISOString()}`),
      ],
      [
        {
          sizeMs: undefined,
          per: 'month',
          timeZone: 'Europe/Berlin',
          period: { start: new Date('2020-03-01Z'), end: new Date('2020-04-01Z') },
        },
        /2020-02-29T23:00:00.000Z and 2020-03-31T22:00:00.000Z/,
      ],
      [{ ...whole, until: 'tail' }, /Leave out `until`/],
      [{ ...whole, resumeAt: at(0) }, /move period.start/],
      [whole, new RegExp(`last until ${at(70).toISOString()}`)],
    ]
    for (const [options, message] of refusals)
      await rejects(countReadings(store, options), { code: 'invalid-argument', message })
    await goTo(70)
    await rejects(
      countReadings(store, whole, readings.group('count', { keeps: 'unread' })),
      /without `keeps`/,
    )
    await rejects(countReadings(store, whole, readings.group('count', { from: 'tail' })), {
      code: 'conflict',
      message: new RegExp(at(-300).toISOString()),
    })
    await rejects(group.lag(), { code: 'group-not-found' })
    await countReadings(store, whole)
    deepStrictEqual(await totals(), ['a 0 1'])
  }),
)

test(
  'period: a position may skip only events of other times',
  withApp(async (app) => {
    const { store, readings, group, startMs, goTo, write, totals } = app
    await write('a', 0)
    await goTo(500)
    await write('a', 610)
    await goTo(620)
    await write('a', 620)
    await goTo(700)
    await group.create()
    await group.reset(new Date(startMs + 10 * MINUTE))
    await rejects(countReadings(store, minutes(app, 10, 11)), { code: 'conflict' })
    await group.reset(new Date(startMs + 5 * MINUTE))
    await countReadings(store, minutes(app, 10, 11))
    const from = await readings.cut('tail')
    await write('a', -DAY_S)
    await countReadings(store, minutes(app, -1440, -1400), readings.group('backfill', { from }))
    deepStrictEqual(await totals(), ['a 10 2', 'a -1440 1'])
  }),
)

for (const isScaled of [false, true])
  test(
    `period: it must start five minutes after the last event ${isScaled ? 'of a deleted segment' : 'that is truncated'}`,
    withApp(async (app) => {
      const { store, readings, group, goTo, write, totals } = app
      await write('a', 0)
      if (isScaled) await readings.scale(2)
      const cut = await readings.cut('tail')
      await goTo(400)
      for (const seconds of [310, 400]) await write('a', seconds)
      await readings.truncate(cut)
      await goTo(500)
      await rejects(countReadings(store, minutes(app, 5, 7)), { code: 'not-retained', message: /onMissed/ })
      await rejects(group.lag(), { code: 'group-not-found' })
      await countReadings(store, minutes(app, 6, 7))
      await countReadings(store, { ...minutes(app, 0, 6), onMissed: 'skip' }, readings.group('rest'))
      deepStrictEqual(await totals(), ['a 6 1', 'a 5 1'])
    }),
  )

test(
  "period: a truncation that overtakes the run fails it, also after reset('retained')",
  withApp(async (app) => {
    const { store, readings, group, write, totals } = app
    const period = minutes(app, -10, -5)
    await write('a', -400)
    const add = (): never => {
      throw new Error('crash')
    }
    await rejects(countReadings(store, { ...period, add, attempts: 1 }), /crash/)
    await readings.truncate('tail')
    await write('a', -400)
    await rejects(countReadings(store, period), { code: 'not-retained', message: /Cannot total the period/ })
    await group.reset('retained')
    await rejects(countReadings(store, period), { code: 'not-retained' })
    deepStrictEqual(await totals(), [])
    await countReadings(store, { ...period, onMissed: 'skip' })
    deepStrictEqual(await totals(), ['a -7 1'])
  }),
)

test(
  "period: a compacted topic needs onMissed: 'skip'",
  withApp(async (app) => {
    const { store, readings, write, totals } = app
    await readings.create({ compact: true })
    await write('a', -400)
    const options = { ...minutes(app, -10, -5), tombstones: true } as Overrides
    await rejects(countReadings(store, options), { code: 'not-retained', message: /compaction/ })
    await countReadings(store, { ...options, onMissed: 'skip' })
    deepStrictEqual(await totals(), ['a -7 1'])
  }),
)

test(
  'period: it waits for a feeder that is behind',
  withApp(async (app) => {
    const { store, readings, goTo, reading, totals } = app
    const raw = store.stream<Reading>('iot/raw', READINGS)
    const copy = (): Promise<void> =>
      raw.group('copy').process(({ value }, step) => step.write(readings, value), { until: 'tail' })
    await raw.write(reading('a', -400))
    await copy()
    await raw.write(reading('a', -401))
    const counting = countReadings(store, minutes(app, -10, -5))
    await goTo(30)
    await copy()
    await counting
    deepStrictEqual(await totals(), ['a -7 2'])
  }),
)

test(
  'period: it waits for an open Kafka transaction',
  withBroker(async (broker) => {
    const { store, world } = broker
    const app = await appOf(world, store)
    const topic = store.stream<Reading>('default/t', READINGS)
    await topic.create({ partitions: 1 })
    const client = await broker.connect()
    const asked = { transactionalId: 'slow', transactionTimeoutMs: 600_000 }
    const { producerId, producerEpoch } = succeeded(await client.request('InitProducerId', 5, asked))
    const producer = { transactionalId: 'slow', producerId, producerEpoch }
    const records = [{ key: 'a', value: JSON.stringify(app.reading('a', -400)) }]
    const held = batchOf(records, { ...producer, baseSequence: 0, isTransactional: true })
    succeeded(await client.produce('t', held, producer))
    succeeded(await client.produce('t', batchOf(records)))
    await app.goTo(60)
    const counting = countReadings(store, minutes(app, -10, -5), topic.group('count'))
    await app.goTo(90)
    succeeded(await client.request('EndTxn', 5, { ...producer, committed: true }))
    await counting
    deepStrictEqual(await app.totals(), ['a -7 2'])
  }),
)

for (const step of ['adds', 'closes'] as const)
  for (const when of ['before', 'after'] as const)
    test(`period: a worker that is killed ${when} the step that ${step} changes no total`, async () => {
      await simulate(1, async (world) => {
        const server = await startServer({
          host: world.node('server').host,
          data: 'data',
          containers: 1,
          listen: LISTEN,
        })
        const store = connect(world.node('client').host)
        const app = await appOf(world, store)
        await app.readings.writeAll([-400, -500, -401].map((seconds) => app.reading('a', seconds)))
        const doomed = connect(world.node('doomed').host)
        const dead = Promise.withResolvers<void>()
        const die = (): Promise<void> => {
          world.node('doomed').crash()
          dead.resolve()
          return Promise.withResolvers<void>().promise
        }
        const hooks: Overrides = {
          add(count) {
            if (step === 'adds' && count === 1) interruptStep(doomed, when, die)
            return count + 1
          },
          onClose({ key, start, value }, outputs) {
            if (step === 'closes' && value === 2) interruptStep(doomed, when, die)
            outputs.write(doomed.stream('iot/totals'), { device: key, start: +start, count: value })
          },
        }
        countReadings(doomed, { ...minutes(app, -10, -5), ...hooks }).catch(() => undefined)
        await dead.promise
        await countReadings(store, minutes(app, -10, -5))
        deepStrictEqual([await app.totals(), await app.uncounted()], [['a -9 1', 'a -7 2'], []])
        await store.close()
        await server.close()
      })
    })

test(
  'period: it waits for the events that a crash of the server has kept out',
  withBroker(async (broker) => {
    const { store, world } = broker
    const app = await appOf(world, store)
    await app.write('a', 0)
    await app.goTo(45)
    world.network.breakConnections('server')
    broker.machine.crash({ power: true })
    await app.goTo(200)
    await broker.start()
    const counting = countReadings(store, minutes(app, 0, 1))
    // The writer tries again only after a pause.
    await app.goTo(210)
    await app.write('a', 50)
    await counting
    deepStrictEqual([await app.totals(), await app.uncounted()], [['a 0 2'], []])
  }),
)

test('period: one with too many windows closes none, and its advice to split it works', async () => {
  await simulate(1, async (world) => {
    const { host } = world.node('server')
    const server = await startServer({
      host,
      data: 'data',
      containers: 1,
      stateBytesMax: 2 ** 21,
      listen: LISTEN,
    })
    const store = connect(world.node('client').host)
    const app = await appOf(world, store)
    const { readings, group, reading, totals } = app
    await readings.writeAll(
      range(0, 6000).flatMap((nth) => [reading(`${nth}`, -600), reading(`${nth}`, -540)]),
    )
    await rejects(countReadings(store, minutes(app, -10, -8)), { code: 'memory-full', message: /split/ })
    deepStrictEqual(await totals(), [])
    await group.delete()
    for (const minute of [-10, -9])
      await countReadings(store, minutes(app, minute, minute + 1), readings.group(`part${minute}`))
    deepStrictEqual((await totals()).length, 12_000)
    await store.close()
    await server.close()
  })
})
