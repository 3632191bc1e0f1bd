import { deepStrictEqual, ok, rejects } from 'node:assert/strict'
import { test } from 'node:test'
import { range } from '../../test-support/harness/values.ts'
import { type App, appOf, type Overrides, startCounting, TABLE } from '../../test-support/harness/windows.ts'
import { embeddedStore } from '../../test-support/stores/embedded-store.ts'
import { simulate } from '../../testing/sim/simulate.ts'
import { contextOf } from '../store.ts'

const QUOTA = { bytes: 100_000, graceMs: 0 }

function withQuota(scenario: (app: App) => Promise<void>): () => Promise<void> {
  return async () => {
    await simulate(1, async (world) => {
      const { store, close } = await embeddedStore(world.node('a').host)
      const app = await appOf(world, store)
      await app.readings.create()
      await store.scope('iot').update({ quota: QUOTA })
      await scenario(app)
      await close()
    })
  }
}

/** Counts in windows of this size. */
function padded({ store }: App, bytes: number): Overrides {
  const totals = store.stream('iot/totals')
  return {
    initial: '0' as never,
    add: (count) => `${Number(count) + 1}`.padEnd(bytes) as never,
    onClose: ({ key, start, value }, step) =>
      step.write(totals, { device: key, start: +start, count: Number(value) }),
  }
}

test(
  'windows: open windows that exceed the quota keep no writer out, and close with exact totals',
  withQuota(async (app) => {
    const { store, readings, goTo, reading, totals, uncounted } = app
    const stop = startCounting(store, padded(app, 500_000))
    const devices = ['a', 'b', 'c']
    for (const seconds of [0, 20, 40]) {
      await goTo(seconds)
      await readings.writeAll(devices.map((device) => reading(device, seconds)))
    }
    const { bytes, exceeded } = await store.scope('iot').usage()
    ok(bytes > 1_500_000)
    deepStrictEqual(exceeded, [])
    await goTo(75)
    deepStrictEqual([await totals(), await uncounted()], [devices.map((device) => `${device} 0 3`), []])
    await stop()
  }),
)

test(
  'windows: beyond their own limit, open windows stop growing, but keep no writer out',
  withQuota(async (app) => {
    const { store, readings, goTo, reading, write, count, totals } = app
    const large = padded(app, 1_000_000)
    const devices = range(10, 28).map(String)
    await readings.writeAll(devices.map((device) => reading(device, 0)))
    await count(large)
    await goTo(20)
    await write('a', 20)
    await rejects(count(large), { code: 'quota-exceeded', message: /open windows/ })

    const { segments } = contextOf(store)
    const { entries } = await segments.listTable(TABLE, { count: 4 })
    const window = entries.find(({ value }) => value.length > 900_000)!
    const [other, value] = [Buffer.from('other'), Buffer.alloc(1000)]
    await segments.changeTable(TABLE, {
      puts: [{ key: other, value, condition: 'any' }],
      removals: [],
      checks: [],
    })
    // The removal of another entry makes no room for a window.
    const exchange = segments.changeTable(TABLE, {
      puts: [{ key: Buffer.concat([window.key, other]), value: Buffer.from('"1"'), condition: 'any' }],
      removals: [{ key: other, condition: 'any' }],
      checks: [],
    })
    await rejects(exchange, { code: 'quota-exceeded' })

    await store.scope('iot').update({ quota: { bytes: 10_000_000 } })
    await goTo(90)
    await count(large)
    deepStrictEqual(
      await totals(),
      [...devices, 'a'].map((device) => `${device} 0 1`),
    )
  }),
)

test(
  'windows: open windows beyond their own limit close by themselves, which ends the excess',
  withQuota(async (app) => {
    const { store, readings, goTo, reading, count, totals } = app
    await readings.writeAll(range(0, 18).map((nth) => reading(`${nth}`, 0)))
    await count(padded(app, 1_000_000))
    const stop = startCounting(store, padded(app, 1_000_000))
    const excesses = async (): Promise<number> => (await store.scope('iot').usage()).exceeded.length
    deepStrictEqual(await excesses(), 1)
    await goTo(75)
    deepStrictEqual([(await totals()).length, await excesses()], [18, 0])
    await stop()
  }),
)

test(
  'windows: a step that finds open windows at their limit waits until the due ones have made room',
  withQuota(async (app) => {
    const { store, readings, goTo, reading, write, count, totals } = app
    await readings.writeAll(range(0, 18).map((nth) => reading(`${nth}`, 0)))
    await count(padded(app, 1_000_000))
    await goTo(80)
    await write('a', 80)
    const stop = startCounting(store, padded(app, 1_000_000))
    await goTo(135)
    await stop()
    deepStrictEqual((await totals()).slice(18), ['a 1 1'])
  }),
)
