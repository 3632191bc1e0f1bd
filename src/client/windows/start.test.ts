import { deepStrictEqual, rejects } from 'node:assert/strict'
import { test } from 'node:test'
import { isKeyOf } from '../../protocol/windows.ts'
import { range } from '../../test-support/harness/values.ts'
import {
  type App,
  appOf,
  countReadings,
  MINUTE,
  READINGS,
  type Reading,
  startCounting,
  TABLE,
} from '../../test-support/harness/windows.ts'
import { embeddedStore } from '../../test-support/stores/embedded-store.ts'
import { simulate } from '../../testing/sim/simulate.ts'
import { contextOf } from '../store.ts'

function withApp(scenario: (app: App) => Promise<void>): () => Promise<void> {
  return async () => {
    await simulate(1, async (world) => {
      const { store, close } = await embeddedStore(world.node('a').host)
      await scenario(await appOf(world, store))
      await close()
    })
  }
}

/** Writes an event of the device `a` at each of these seconds. */
async function writeAt({ goTo, write }: App, ...seconds: number[]): Promise<void> {
  for (const second of seconds) await goTo(second).then(() => write('a', second))
}

for (const how of ['tail', 'a cut', 'a Date', 'a checkpoint'] as const)
  for (const isTopic of how === 'a Date' ? [false, true] : [false])
    test(
      `windows: a reset to ${how} within a window of a ${isTopic ? 'topic' : 'stream'} leaves that window out`,
      withApp(async (app) => {
        const { readings, group, startMs, goTo, count, totals, uncounted } = app
        await readings.create(isTopic ? { partitions: 2 } : { scaling: { segments: 2 } })
        await writeAt(app, 0, 20)
        await count()
        await goTo(30)
        const positions = {
          tail: () => 'tail' as const,
          'a cut': () => readings.cut('tail'),
          'a Date': () => new Date(startMs + 25_000),
          'a checkpoint': () => group.checkpoint(),
        }
        await group.reset(await positions[how]())
        await writeAt(app, 40, 60, 80)
        await readings.seal()
        const late: unknown[] = []
        await Promise.all(range(0, 3).map(() => count({ onLate: (window) => late.push(window) })))
        deepStrictEqual([await totals(), await uncounted(), late], [['a 1 2'], ['a late'], []])
      }),
    )

test(
  'windows: a start at the tail of an empty or a quiet stream, or at a border, loses no window',
  withApp(async (app) => {
    const { store, readings, goTo, totals, uncounted } = app
    const start = async (name: string): Promise<() => Promise<void>> => {
      const group = readings.group(name, { from: 'tail' })
      await group.create()
      return startCounting(store, { key: () => name }, group)
    }
    await readings.create()
    const stops = [await start('empty')]
    await writeAt(app, 10, 59)
    stops.push(await start('border'))
    await writeAt(app, 60)
    await goTo(130)
    stops.push(await start('quiet'))
    await writeAt(app, 140)
    await goTo(300)
    deepStrictEqual(
      [(await totals()).toSorted(), await uncounted()],
      [['border 1 1', 'border 2 1', 'empty 0 2', 'empty 1 1', 'empty 2 1', 'quiet 2 1'], []],
    )
    await Promise.all(stops.map((stop) => stop()))
  }),
)

test(
  'windows: a start finds the event of a fast clock among many skipped ones, and ignores a wrong clock',
  withApp(async (app) => {
    const { store, readings, goTo, reading, write, totals } = app
    await readings.create({ scaling: { segments: 8 } })
    await write('fast', 130)
    await goTo(20)
    await readings.writeAll(range(0, 3000).map((nth) => reading(`${nth}`, 20)))
    await write('wrong', 86_400)
    const group = readings.group('count', { from: await readings.cut('tail') })
    await writeAt(app, 140, 190)
    await readings.seal()
    await countReadings(store, {}, group)
    deepStrictEqual(await totals(), ['a 3 1'])
  }),
)

test(
  'windows: a start behind more events than it can read assumes the latest times that they can have',
  withApp(async (app) => {
    const { store, readings, reading, totals } = app
    const large = { ...reading('a', 0), ballast: 'x'.repeat(4 * 2 ** 20) }
    for (const _ of range(0, 9)) await readings.write(large)
    const group = readings.group('count', { from: await readings.cut('tail') })
    await writeAt(app, 310, 370)
    await readings.seal()
    await countReadings(store, {}, group)
    deepStrictEqual(await totals(), ['a 6 1'])
  }),
)

test(
  'windows: a start in a set leaves out the last window that any member has begun',
  withApp(async ({ store, goTo, reading, totals }) => {
    const [one, two] = ['one', 'two'].map((name) => store.stream<Reading>(`iot/site-${name}`, READINGS))
    await one!.write(reading('a', 0))
    await two!.write(reading('b', 70))
    const set = store.set<Reading>('iot/meters', READINGS)
    await set.create({ prefix: 'site-' })
    const group = set.group('count', { from: 'tail' })
    await group.create()
    await one!.writeAll([reading('a', 80), reading('a', 130)])
    await goTo(400)
    await countReadings(store, { until: 'tail' }, group)
    deepStrictEqual(await totals(), ['a 2 1'])
  }),
)

test(
  'windows: a start after the switch of an alias knows the events of the earlier stream',
  withApp(async ({ store, goTo, reading, write, totals, uncounted }) => {
    await write('a', 0)
    const next = store.stream<Reading>('iot/next', READINGS)
    await next.create()
    const alias = store.alias('iot/current')
    await alias.point('iot/readings')
    await alias.switch('iot/next')
    const group = store.stream<Reading>('iot/current', READINGS).group('count', { from: 'tail' })
    await group.create()
    await next.writeAll([reading('a', 10), reading('a', 70)])
    await goTo(200)
    await countReadings(store, { until: 'tail' }, group)
    deepStrictEqual([await totals(), await uncounted()], [['a 1 1'], ['a late']])
  }),
)

test(
  'windows: a start behind the events of another reader leaves their window out',
  withApp(async (app) => {
    const { readings, group, count, totals } = app
    await writeAt(app, 0)
    await group.consume(() => undefined, { until: 'tail' })
    await writeAt(app, 10, 70)
    await readings.seal()
    await count()
    deepStrictEqual(await totals(), ['a 1 1'])
  }),
)

for (const when of ['before the group exists', 'before its first step', 'with whole segments'] as const)
  test(
    `windows: a start at a head that was truncated ${when} leaves out what the deleted events may belong to`,
    withApp(async (app) => {
      const { readings, group, count, totals, uncounted } = app
      await writeAt(app, 0)
      const first = await readings.cut('tail')
      await writeAt(app, 20)
      if (when === 'with whole segments') await readings.scale(2)
      const second = await readings.cut('tail')
      await writeAt(app, 40, 350, 370)
      if (when === 'before its first step') {
        await readings.truncate(first)
        await group.create()
      }
      await readings.truncate(second)
      await readings.seal()
      await count()
      deepStrictEqual([await totals(), await uncounted()], [['a 6 1'], ['a late', 'a late']])
    }),
  )

for (const how of [
  "reset('retained')",
  "onMissed: 'skip'",
  "onMissed: 'skip' and a deleted segment",
] as const)
  test(
    `windows: after ${how}, no window around the gap has a result`,
    withApp(async (app) => {
      const { readings, group, goTo, count, totals, uncounted } = app
      await writeAt(app, 0, 80)
      await count()
      await writeAt(app, 90)
      if (how.endsWith('segment')) await readings.scale(2)
      await readings.truncate('tail')
      await writeAt(app, 100, 430)
      await goTo(600)
      await rejects(count(), { code: 'not-retained' })
      if (how === "reset('retained')") await group.reset('retained')
      await count(how === "reset('retained')" ? {} : { onMissed: 'skip' })
      deepStrictEqual([await totals(), await uncounted()], [['a 0 1', 'a 7 1'], ['a late']])
      deepStrictEqual((await group.lag()).uncounted?.partial, 1)
    }),
  )

test(
  'windows: a running worker that skips deleted events gives up their windows',
  withApp(async (app) => {
    const { store, readings, goTo, totals } = app
    const resumed = Promise.withResolvers<void>()
    await store.stream('iot/readings').write({ device: 'stuck', at: null })
    const stop = startCounting(store, {
      onMissed: 'skip',
      timeoutMs: Infinity,
      onUncounted: () => resumed.promise,
    })
    await readings.scale(2)
    await writeAt(app, 5)
    await readings.scale(3)
    await readings.truncate('tail')
    await writeAt(app, 20)
    resumed.resolve()
    await writeAt(app, 370)
    await goTo(500)
    deepStrictEqual(await totals(), ['a 6 1'])
    await stop()
  }),
)

test(
  'windows: the deletion of processed events costs no window',
  withApp(async (app) => {
    const { readings, count, totals } = app
    await writeAt(app, 0)
    await count()
    await readings.scale(2)
    await readings.truncate('tail')
    await writeAt(app, 20)
    await readings.seal()
    await count({ onMissed: 'skip' })
    deepStrictEqual(await totals(), ['a 0 2'])
  }),
)

for (const shape of [{}, { sizeMs: undefined, per: 'day', timeZone: 'Asia/Kolkata' }] as const)
  test(
    `windows: resumeAt refuses a position that skips its events, and advises the reset, with ${'per' in shape ? 'per' : 'sizeMs'}`,
    withApp(async (app) => {
      const { readings, group, count } = app
      await writeAt(app, 0, 20)
      await readings.seal()
      const closed: [Date, number][] = []
      const options = {
        ...shape,
        onClose: ({ start, value }: { start: Date; value: number }) => closed.push([start, value]),
      }
      await count(options)
      const [resumeAt] = closed[0]!
      const advised = new Date(+resumeAt - 5 * MINUTE)
      await group.reset('tail')
      await rejects(count({ ...options, resumeAt }), {
        code: 'conflict',
        message: new RegExp(advised.toISOString()),
      })
      await group.reset(advised)
      await count({ ...options, resumeAt })
      deepStrictEqual(closed, [
        [resumeAt, 2],
        [resumeAt, 2],
      ])
    }),
  )

test(
  'windows: a truncated stream that joins a set costs no window',
  withApp(async ({ store, goTo, reading, totals }) => {
    const [one, two] = ['one', 'two'].map((name) => store.stream<Reading>(`iot/${name}`, READINGS))
    const tags = { kind: 'meter' }
    await one!.create({ tags })
    await one!.write(reading('a', 0))
    const set = store.set<Reading>('iot/meters', READINGS)
    await set.create({ tags })
    const stop = startCounting(store, {}, set.group('count'))
    await goTo(10)
    await two!.write(reading('b', 10))
    await two!.truncate('tail')
    await two!.update({ tags }, { merge: true })
    await two!.write(reading('a', 10))
    await goTo(100)
    deepStrictEqual(await totals(), ['a 0 2'])
    await stop()
  }),
)

test(
  'windows: a run that has counted events before its first watermark keeps their windows',
  withApp(async (app) => {
    const { store, readings, count, totals } = app
    await writeAt(app, 0)
    await count()
    // Earlier versions stored the first watermark only after the first step.
    const { segments } = contextOf(store)
    const { entries } = await segments.listTable(TABLE, { count: 100 })
    const { key, version } = entries.find((entry) => isKeyOf('watermark', entry.key))!
    await segments.changeTable(TABLE, { puts: [], removals: [{ key, condition: version }], checks: [] })
    await writeAt(app, 20)
    await readings.seal()
    await count()
    deepStrictEqual(await totals(), ['a 0 2'])
  }),
)
