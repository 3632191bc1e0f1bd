import { deepStrictEqual, ok, rejects } from 'node:assert/strict'
import { test } from 'node:test'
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
import { connect, CONTROLLER, SEGMENT_STORE } from '../../test-support/product/crashing-server.ts'
import { embeddedStore } from '../../test-support/stores/embedded-store.ts'
import { startServer } from '../../server/server.ts'
import { simulate } from '../../testing/sim/simulate.ts'
import { contextOf, type Store } from '../store.ts'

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

/** Copies `iot/raw` to the readings in steps. */
async function copyRaw(store: Store): Promise<void> {
  const readings = store.stream<Reading>('iot/readings', READINGS)
  await store
    .stream<Reading>('iot/raw', READINGS)
    .group('copy')
    .process(({ value }, step) => step.write(readings, value), { until: 'tail' })
}

test(
  'windows: a roll-up closes with the last window of its feeder, and not a window later',
  withApp(async ({ store, readings, startMs, goTo, write }) => {
    await readings.create()
    const minutes = store.stream<Reading>('iot/minutes', { ...READINGS, create: {} })
    const closedAt: number[] = []
    const stops = [
      startCounting(store, {
        onClose: ({ key, start }, step) => step.write(minutes, { device: key, at: +start }),
      }),
      startCounting(
        store,
        {
          sizeMs: 2 * MINUTE,
          graceMs: 0,
          onClose: ({ end }) => closedAt.push(contextOf(store).host.clock.now() - +end),
        },
        minutes.group('pairs'),
      ),
    ]
    const first = (startMs % (2 * MINUTE)) / 1000
    for (const seconds of range(0, 12).map((nth) => first + 20 * nth))
      await goTo(seconds).then(() => write('a', seconds))
    await goTo(first + 400)
    deepStrictEqual(
      closedAt.map((ms) => ms >= 10_000 && ms < 13_000),
      [true, true],
      `${closedAt}`,
    )
    await Promise.all(stops.map((stop) => stop()))
  }),
)

test(
  'windows: the time for which a feeder is stopped is no silence of an import',
  withApp(async ({ store, goTo, reading, totals, uncounted }) => {
    const raw = store.stream<Reading>('iot/raw', READINGS)
    await raw.write(reading('a', -6000))
    await copyRaw(store)
    await raw.write(reading('a', -5999))
    const stop = startCounting(store)
    await goTo(300)
    await copyRaw(store)
    await goTo(310)
    await raw.write(reading('a', -5998))
    await copyRaw(store)
    await goTo(400)
    deepStrictEqual([await totals(), await uncounted()], [['a -100 3'], []])
    await stop()
  }),
)

test(
  'windows: a slow group closes the windows of a copied backlog as it goes, but none that a later event belongs to',
  withApp(async ({ world, store, goTo, reading, totals, uncounted }) => {
    const minutes = [...range(-100, -50), -70, ...range(-50, 0)]
    await store
      .stream<Reading>('iot/raw', READINGS)
      .writeAll(minutes.map((minute) => reading('a', 60 * minute)))
    await copyRaw(store)
    await store.stream<Reading>('iot/readings').create()
    const add = async (count: number): Promise<number> => world.sleep(1000).then(() => count + 1)
    const stop = startCounting(store, { add })
    await goTo(45)
    deepStrictEqual((await totals()).length, 30)
    await goTo(80)
    ok((await totals()).length > 60)
    await goTo(200)
    deepStrictEqual(
      [await totals(), await uncounted()],
      [range(-100, 0).map((minute) => `a ${minute} ${minute === -70 ? 2 : 1}`), []],
    )
    await stop()
  }),
)

test(
  'windows: a group that is behind closes windows as it passes through scales',
  withApp(async ({ world, store, readings, goTo, write, totals }) => {
    await readings.create({ scaling: { segments: 8 } })
    for (const nth of range(0, 20)) {
      await goTo(30 * nth)
      await readings.scale(nth % 2 === 0 ? 13 : 8)
      await Promise.all(['a', 'b', 'c'].map((device) => write(device, 30 * nth)))
    }
    const stuck = Promise.withResolvers<void>()
    const add: Overrides['add'] = async (count, { value }) => {
      if (value.device === 'a' && value.at! >= (await firstAt) + 450_000) await stuck.promise
      return count + 1
    }
    const firstAt = valuesOf(readings.read({ until: 'tail' })).then(([first]) => first!.at!)
    const stop = startCounting(store, { add, timeoutMs: 600_000 })
    await world.sleep(60_000)
    ok((await totals()).length >= 18, `${await totals()}`)
    stuck.resolve()
    await stop()
  }),
)

test(
  "windows: a set's new member holds the watermark before the group has noticed it",
  withApp(async ({ store, goTo, reading, totals, uncounted }) => {
    const set = store.set<Reading>('iot/all', READINGS)
    await set.create({ prefix: 'site-' })
    await store.stream<Reading>('iot/site-1', READINGS).write(reading('a', 0))
    const stop = startCounting(store, { graceMs: 0 }, set.group('count'))
    await goTo(59.9)
    await store.stream<Reading>('iot/site-2', READINGS).write(reading('a', 59))
    await goTo(100)
    deepStrictEqual([await totals(), await uncounted()], [['a 0 2'], []])
    await stop()
  }),
)

/** Each minute of `writeMinutes` fits into the table, but four of them don't. */
function withSmallTable(
  scenario: (app: App, writeMinutes: (minutes: number[]) => Promise<void>) => Promise<void>,
): () => Promise<void> {
  return async () => {
    await simulate(1, async (world) => {
      const listen = { controller: CONTROLLER, segmentStore: SEGMENT_STORE, transport: 'local' } as const
      const { host } = world.node('server')
      const server = await startServer({ host, data: 'data', containers: 1, stateBytesMax: 2 ** 21, listen })
      const store = connect(world.node('client').host)
      const app = await appOf(world, store)
      await scenario(app, (minutes) =>
        store
          .stream<Reading>('iot/raw', READINGS)
          .writeAll(
            minutes.flatMap((minute) => range(0, 3000).map((nth) => app.reading(`${nth}`, 60 * minute))),
          ),
      )
      await store.close()
      await server.close()
    })
  }
}

test(
  'windows: a full table waits for a stopped feeder, and then closes windows to go on',
  withSmallTable(async ({ store, goTo, totals, uncounted }, writeMinutes) => {
    await writeMinutes(range(-20, -15))
    await copyRaw(store)
    await writeMinutes([-20])
    const stop = startCounting(store)
    await goTo(20)
    deepStrictEqual(await totals(), [])
    await store.stream('iot/raw').group('copy').delete()
    await goTo(120)
    deepStrictEqual([(await totals()).length, await uncounted()], [15_000, []])
    await stop()
  }),
)

test(
  'windows: a copied backlog whose disorder exceeds the table fails, and closes no partial window',
  withSmallTable(async ({ store, totals, uncounted }, writeMinutes) => {
    await writeMinutes([...range(-20, -15), -20])
    await copyRaw(store)
    await rejects(countReadings(store), { code: 'memory-full' })
    deepStrictEqual([await totals(), await uncounted()], [[], []])
  }),
)

test(
  'windows: a roll-up closes windows while its feeder works through a backlog',
  withApp(async ({ world, store, goTo, write }) => {
    const minutes = store.stream<Reading>('iot/minutes', { ...READINGS, create: {} })
    for (const minute of range(0, 20)) await goTo(60 * minute).then(() => write('a', 60 * minute))
    const pairs: number[] = []
    const stops = [
      startCounting(store, {
        add: (count) => world.sleep(3000).then(() => count + 1),
        onClose: ({ key, start }, step) => step.write(minutes, { device: key, at: +start }),
      }),
      startCounting(
        store,
        { sizeMs: 2 * MINUTE, graceMs: 0, onClose: ({ value }) => pairs.push(value) },
        minutes.group('pairs'),
      ),
    ]
    await world.sleep(40_000)
    ok(pairs.length >= 4 && pairs.length < 8, `${pairs}`)
    deepStrictEqual(new Set(pairs.slice(1)), new Set([2]))
    await Promise.all(stops.map((stop) => stop()))
  }),
)

test(
  'windows: the minutes of what a daily group reports as uncounted close on time',
  withApp(async ({ store, goTo, write }) => {
    const reports: number[] = []
    await write('a', 0)
    await write('a', 3600)
    const stops = [
      startCounting(store, { sizeMs: 24 * 60 * MINUTE }),
      stoppable((signal) =>
        store
          .stream('iot/uncounted')
          .group('alert')
          .windows({
            sizeMs: MINUTE,
            graceMs: 0,
            signal,
            initial: 0,
            add: (count) => count + 1,
            onClose: ({ value }) => reports.push(value),
            onUncounted: () => reports.push(-1),
          }),
      ),
    ]
    await goTo(70)
    deepStrictEqual(reports, [1])
    await Promise.all(stops.map((stop) => stop()))
  }),
)

test(
  'windows: two workers whose `add` awaits for one key repeat few of its calls',
  withApp(async ({ world, store, readings, reading, totals }) => {
    await readings.create({ scaling: { segments: 4 } })
    await readings.writeAll(range(0, 400).map((nth) => reading(`${nth % 50}`, 0)))
    await readings.seal()
    let calls = 0
    const add = async (count: number): Promise<number> => {
      calls++
      await world.sleep(20)
      return count + 1
    }
    await Promise.all([0, 1].map(() => countReadings(store, { key: () => 'all', add })))
    deepStrictEqual(await totals(), ['all 0 400'])
    ok(calls < 700, `${calls} calls`)
  }),
)
