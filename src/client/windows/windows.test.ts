import { deepStrictEqual, ok, rejects, strictEqual } from 'node:assert/strict'
import { mock, test } from 'node:test'
import { runOfKey } from '../../protocol/steps.ts'
import { isKeyOf } from '../../protocol/windows.ts'
import { interruptStep } from '../../test-support/harness/steps.ts'
import { range, valuesOf } from '../../test-support/harness/values.ts'
import {
  type App,
  appOf,
  countReadings,
  MINUTE,
  type Overrides,
  type Reading,
  startCounting,
  TABLE,
  uncountedOf,
} from '../../test-support/harness/windows.ts'
import { connect, CONTROLLER, SEGMENT_STORE } from '../../test-support/product/crashing-server.ts'
import { slowTest } from '../../test-support/size.ts'
import { embeddedStore } from '../../test-support/stores/embedded-store.ts'
import { startServer } from '../../server/server.ts'
import { simulate } from '../../testing/sim/simulate.ts'
import { parseCuts, showCut } from '../metadata/cuts.ts'
import { contextOf, type Store } from '../store.ts'

const until = 'tail'
/** Of two segments, `c` is in the first, and the others are in the second. */
const DEVICES = ['a', 'b', 'c', 'd']

function withApp(scenario: (app: App & { connect(): Store }) => Promise<void>): () => Promise<void> {
  return async () => {
    await simulate(1, async (world) => {
      const embedded = await embeddedStore(world.node('a').host)
      await scenario({ ...(await appOf(world, embedded.store)), connect: embedded.connect })
      await embedded.close()
    })
  }
}

test(
  'windows: a quiet window closes by itself after its grace, and an event after that is late',
  withApp(async ({ store, startMs, readings, group, goTo, write, totals, uncounted }) => {
    await readings.create()
    const stop = startCounting(store)
    await goTo(1)
    await Promise.all([write('a', 1), write('b', 1)])
    await goTo(69)
    await write('a', 59)
    deepStrictEqual(await totals(), [])
    await goTo(72)
    deepStrictEqual(await totals(), ['a 0 2', 'b 0 1'])
    deepStrictEqual((await group.lag()).watermark, new Date(startMs + MINUTE))
    await write('a', 59)
    await goTo(600)
    deepStrictEqual([await totals(), await uncounted()], [['a 0 2', 'b 0 1'], ['a late']])
    await stop()
  }),
)

test(
  'windows: a missing, invalid, late or future time affects only its own event',
  withApp(async ({ store, readings, goTo, reading, write, count, totals, uncounted }) => {
    await write('good', 0)
    await goTo(100)
    await store
      .stream<Reading>('iot/readings')
      .writeAll([
        { device: 'none', at: null },
        { device: 'ancient', at: -8.64e15 },
        reading('2099', 2_300_000_000),
        reading('fast', 390),
        reading('slow', 30),
      ])
    await goTo(110)
    await write('good', 110)
    await readings.seal()
    await count({ sizeMs: MINUTE })
    // No worker has seen the silence before `slow`, so it may have been an outage.
    deepStrictEqual(await totals(), ['good 0 1', 'slow 0 1', 'good 1 1', 'fast 6 1'])
    deepStrictEqual(await uncounted(), ['none no-time', 'ancient late', '2099 future'])
  }),
)

test(
  "windows: without a time function, an event's stored time counts",
  withApp(async ({ store, startMs, totals, uncounted }) => {
    const readings = store.stream<Reading>('iot/readings')
    await readings.write({ device: 'a', at: 0 }, { key: 'stored', time: new Date(startMs - MINUTE) })
    await readings.write({ device: 'b', at: 0 })
    await readings.seal()
    await countReadings(store, {}, readings.group('count'))
    deepStrictEqual([await totals(), await uncounted()], [['stored -1 1', ' 0 1'], []])
  }),
)

test(
  'windows: nothing becomes late while the workers are away, and `until` leaves the open windows',
  withApp(async ({ readings, goTo, write, count, totals, uncounted }) => {
    await readings.create({ scaling: { segments: 4 } })
    for (const seconds of range(0, 19).map((nth) => 10 * nth + 5)) {
      await goTo(seconds)
      await Promise.all(DEVICES.map((device) => write(device, seconds - 4)))
    }
    await count()
    deepStrictEqual(
      await totals(),
      [0, 1].flatMap((minute) => DEVICES.map((device) => `${device} ${minute} 6`)),
    )
    await write('a', 179)
    await goTo(300)
    await count()
    deepStrictEqual((await totals()).slice(8, 10), ['a 2 7', 'b 2 6'])
    deepStrictEqual([(await totals()).length, await uncounted()], [16, []])
  }),
)

test(
  'windows: after an outage of the writers, only the rest of the begun window is late',
  withApp(async ({ store, readings, goTo, reading, write, totals, uncounted }) => {
    await write('a', 0)
    const stop = startCounting(store)
    await goTo(600)
    await readings.writeAll(range(1, 20).map((nth) => reading('a', 30 * nth)))
    await goTo(604)
    await readings.writeAll(range(2, 20).map((nth) => reading('b', 30 * nth)))
    await goTo(700)
    deepStrictEqual(await totals(), ['a 0 1', ...range(1, 10).flatMap((at) => [`a ${at} 2`, `b ${at} 2`])])
    deepStrictEqual(await uncounted(), ['a late'])
    await stop()
  }),
)

test(
  'windows: an unprocessed event holds the watermark, also behind a sealed segment',
  withApp(async ({ store, readings, goTo, write, totals, uncounted }) => {
    await write('a', 0)
    await store.stream<Reading>('iot/readings').write({ device: 'slow', at: null }, { key: 'a' })
    await readings.scale(2)
    await Promise.all(DEVICES.map((device) => write(device, 0)))
    const stop = startCounting(store, { onUncounted: () => goTo(200) })
    await goTo(199)
    deepStrictEqual(await totals(), [])
    await goTo(210)
    deepStrictEqual([await totals(), await uncounted()], [['a 0 2', 'b 0 1', 'c 0 1', 'd 0 1'], []])
    await stop()
  }),
)

test(
  'windows: a sealed segment holds the watermark until the group has its successors',
  withApp(async ({ readings, goTo, write, count, totals, uncounted }) => {
    await write('a', 0)
    const cut = await readings.cut('tail')
    await count()
    await readings.scale(2)
    await write('a', 0)
    await goTo(200)
    await count({ until: cut })
    deepStrictEqual(await totals(), [])
    await count()
    deepStrictEqual([await totals(), await uncounted()], [['a 0 2'], []])
  }),
)

for (const where of ['handler', 'commit'])
  test(
    `windows: a step that the watermark overtakes in its ${where} does not reopen a closed window`,
    withApp(async ({ store, readings, goTo, reading, write, totals, uncounted, world }) => {
      await readings.create({ scaling: { segments: 2 } })
      const raising = Promise.withResolvers<void>()
      const adding = Promise.withResolvers<void>()
      const fallBehind = (): Promise<void> => {
        adding.resolve()
        return world.sleep(400)
      }
      const stop = startCounting(store, {
        async onUncounted({ value }, step, reason) {
          if (reason === 'late') step.write(store.stream('iot/uncounted'), `${value.device} ${reason}`)
          else if (where === 'handler') await fallBehind()
        },
      })
      await write('a', 0)
      await goTo(30)
      // The closer has looked at the segments, and waits. Then a step adds to the due window, in a segment that has no time yet.
      interruptStep(store, 'before', () => {
        raising.resolve()
        return adding.promise
      })
      await raising.promise
      if (where === 'commit') interruptStep(store, 'before', fallBehind)
      await store
        .stream<Reading>('iot/readings', { key: () => 'c' })
        .writeAll([reading('c', 1), { device: 'c', at: null }])
      await goTo(200)
      deepStrictEqual([await totals(), await uncounted()], [['a 0 1'], ['c late']])
      await stop()
    }),
  )

test(
  'windows: the closer sends no request while no window is open, and learns of those of another worker',
  withApp(async ({ store, connect, readings, goTo, write, totals }) => {
    await readings.create({ scaling: { segments: 2 } })
    const stops = [startCounting(store)]
    await goTo(1)
    const other = connect()
    stops.push(startCounting(other))
    await goTo(30)
    const { segmentsIn, known } = contextOf(store)
    const listings = mock.method(segmentsIn(known.era), 'listTable').mock
    // One device of these is in the other worker's segment.
    for (const [nth, device] of DEVICES.entries()) {
      const before = listings.callCount()
      await goTo(120 * nth + 120)
      strictEqual(listings.callCount(), before)
      await write(device, 120 * nth + 120)
      await goTo(120 * nth + 195)
      strictEqual((await totals()).at(-1), `${device} ${2 * nth + 2} 1`)
    }
    ok(listings.callCount() > 0)
    await Promise.all(stops.map((stop) => stop()))
    await other.close()
  }),
)

test(
  'windows: a reset discards the open windows, and a first reader without events joins the new run',
  withApp(async ({ store, connect, readings, group, goTo, write, totals, uncounted, entries }) => {
    await readings.create()
    const other = connect()
    const stops = [startCounting(other)]
    for (const round of range(0, 4)) {
      await goTo(120 * round + 1)
      stops.push(startCounting(store))
      await write('a', 120 * round + 1)
      await goTo(120 * round + 10)
      await group.reset('tail')
      await goTo(120 * round + 20)
      await write('a', 120 * round + 20)
      await goTo(120 * round + 60)
      await write('a', 120 * round + 60)
      await goTo(120 * round + 119)
      strictEqual((await uncounted()).length, round + 1)
    }
    // The minutes in which the resets fell are partial.
    await goTo(500)
    deepStrictEqual(await totals(), ['a 7 1'])
    await Promise.all(stops.map((stop) => stop()))
    await group.delete()
    strictEqual(await entries(), 0)
    await other.close()
  }),
)

test(
  'windows: a replay keeps its segments within some windows of each other, and gives the same totals',
  withApp(async ({ store, readings, goTo, startMs, count, totals, entries }) => {
    await readings.create({ scaling: { segments: 2 } })
    // The reads of the dense device cover a few seconds each, and one read has all of the sparse one.
    const [sparse, dense] = ['a', 'c']
    const padding = 'x'.repeat(20_000)
    for (const seconds of range(0, 600)) {
      await goTo(seconds)
      const at = startMs + 1000 * seconds
      await readings.writeAll([
        { device: dense, at, padding },
        { device: sparse, at, padding: padding.slice(0, 4000) },
      ] as never)
    }
    await readings.seal()
    const latest = new Map<string, number>()
    let gap = 0
    await count({
      sizeMs: 1000,
      graceMs: 1000,
      add: (sum, { value }) => {
        latest.set(value.device, value.at! - startMs)
        gap = Math.max(gap, (latest.get(sparse) ?? 0) - (latest.get(dense) ?? 0))
        return sum + 1
      },
    })
    ok(gap < 300_000, `${gap} ms`)
    deepStrictEqual(
      await totals(),
      range(0, 600).flatMap((at) => [sparse, dense].map((one) => `${one} ${at / 60} 1`)),
    )
    ok((await entries()) < 10)
    deepStrictEqual(await uncountedOf(store), [])
  }),
)

test(
  'windows: a replay waits for a slow onClose, instead of opening all its windows',
  withApp(async ({ store, world, readings, goTo, reading, count }) => {
    const padding = 'x'.repeat(100_000)
    for (const seconds of range(0, 200)) {
      await goTo(seconds)
      await store
        .stream('iot/readings', { key: () => 'a' })
        .writeAll([{ ...reading('a', seconds), padding }, { at: null }])
    }
    await readings.seal()
    let [open, most] = [0, 0]
    await count({
      sizeMs: 1000,
      graceMs: 1000,
      add() {
        open++
        most = Math.max(most, open)
        return 1
      },
      // Otherwise all is added before the closer's next round.
      onUncounted: () => world.sleep(40),
      async onClose() {
        await world.sleep(400)
        open--
      },
    })
    ok(most < 90, `${most} open windows`)
  }),
)

test(
  'windows: no segment waits for a backlog that is beyond `until`',
  withApp(async ({ readings, goTo, reading, write, count }) => {
    await readings.create({ scaling: { segments: 2 } })
    await write('c', 0)
    const padding = 'x'.repeat(100_000)
    for (const seconds of range(0, 60)) {
      await goTo(seconds)
      await readings.writeAll([{ ...reading('a', seconds), padding }] as never)
    }
    const tail = parseCuts(await readings.cut('tail')).of('iot/readings')
    const cut = showCut({ scope: 'iot', stream: 'readings' }, new Map([...tail!, [0n, 0]]))
    const added: string[] = []
    await count({ sizeMs: 1000, graceMs: 1000, until: cut, add: (_, { value }) => added.push(value.device) })
    deepStrictEqual(added, Array(60).fill('a'))
  }),
)

slowTest(
  'windows: a replay of 200 segments finishes, although the paused ones have more than the read budget',
  withApp(async ({ readings, goTo, reading, count }) => {
    await readings.create({ scaling: { segments: 200 } })
    const padding = 'x'.repeat(8000)
    // One device has the slowest backlog, for which all other segments wait.
    const devices = [...range(0, 400).map(String), ...Array<string>(16).fill('dense')]
    for (const round of range(0, 24)) {
      await goTo(20 * round)
      await readings.writeAll(devices.map((device) => ({ ...reading(device, 20 * round), padding })))
    }
    await readings.seal()
    const counts: number[] = []
    await count({ sizeMs: 1000, key: () => '', onClose: ({ value }) => counts.push(value) })
    deepStrictEqual(counts, Array(24).fill(devices.length))
  }),
)

test(
  'windows: the windows before a failing onClose are committed, and the next call continues with it',
  withApp(async ({ store, readings, write, count, totals }) => {
    for (const device of 'abc') await write(device, 0)
    await readings.seal()
    const output = store.stream('iot/totals')
    const calls: string[] = []
    const onClose: Overrides['onClose'] = ({ key, start }, step) => {
      calls.push(key)
      step.write(output, { device: key, start: +start, count: 0 })
      if (key === 'b') throw new Error('No connection')
    }
    await rejects(count({ onClose, attempts: 2 }), /No connection/)
    deepStrictEqual([calls.join(''), await totals()], ['abbb', ['a 0 0']])
    const hanging = count({ onClose: () => new Promise(() => undefined), attempts: 1, timeoutMs: 1000 })
    await rejects(hanging, { code: 'handler-stuck', message: /onClose .* the key 'b'/ })
    await count()
    deepStrictEqual(await totals(), ['a 0 0', 'b 0 1', 'c 0 1'])
  }),
)

test(
  'windows: a slow onClose has its results committed as it goes',
  withApp(async ({ store, world, readings, reading, count }) => {
    await readings.writeAll(range(0, 10).map((nth) => reading(`${nth}`, 0)))
    await readings.seal()
    const output = store.stream<number>('iot/totals')
    await count({
      async onClose(_, step) {
        await world.sleep(300)
        step.write(output, (await valuesOf(output.read({ until }))).length)
      },
    })
    deepStrictEqual(await valuesOf(output.read({ until })), [0, 0, 2, 2, 4, 4, 6, 6, 8, 8])
  }),
)

test(
  'windows: a bad key or value stops at its own event, which an operator can skip',
  withApp(async ({ store, readings, group, reading, write, count, totals }) => {
    const skip = async (running: Promise<void>, code: string, message: RegExp): Promise<void> => {
      await rejects(running, { code, message })
      await group.skip(/group skip \S+ '(.*)'/.exec((await eventually()).join())![1]!)
    }
    const eventually = async (): Promise<readonly string[]> => {
      await new Promise<void>((resolve) => contextOf(store).host.clock.setTimer(61_000, resolve))
      return (await group.lag()).problems
    }
    const longest = 'k'.repeat(1024)
    for (const device of ['a', 'nan', 'large', 'a', longest]) await write(device, 0)
    await store.stream<Reading>('iot/readings').write(reading('binary', 0), { key: Uint8Array.of(0xff) })
    await store.stream<Reading>('iot/readings').write(reading('long', 0), { key: `${longest}k` })
    await write('a', 0)
    await readings.seal()
    const values: Record<string, unknown> = { nan: Number.NaN, large: ['x'.repeat(2 ** 20)] }
    const add: Overrides['add'] = (sum, { value }) => (values[value.device] ?? sum + 1) as number
    await skip(count({ add }), 'encode', /has returned it for the event \S+: JSON cannot represent NaN/)
    await skip(count({ add }), 'event-too-large', /Keep totals in it/)
    await skip(count({ add }), 'invalid-argument', /not UTF-8/)
    await skip(count({ add }), 'invalid-argument', /at most 1,024 bytes/)
    await count({ add })
    deepStrictEqual(await totals(), ['a 0 3', `${longest} 0 1`])
  }),
)

slowTest(
  'windows: steps shrink until their values fit into one request',
  withApp(async ({ readings, reading }) => {
    await readings.writeAll(range(0, 54).map((nth) => reading(`${nth % 18}`, 0)))
    await readings.seal()
    const lengths: number[] = []
    await readings.group('large').windows({
      sizeMs: MINUTE,
      graceMs: 0,
      initial: 'x'.repeat(900_000),
      add: (text) => `${text}y`,
      onClose: ({ value }) => lengths.push(value.length),
      onUncounted: () => undefined,
    })
    deepStrictEqual(lengths, Array(18).fill(900_003))
  }),
)

test(
  'windows: bad options, another sizeMs and another use of the group are refused',
  withApp(async ({ readings, group, write, count }) => {
    await write('a', 0)
    const bad: [object, RegExp][] = [
      [{ sizeMs: 0 }, /sizeMs must be/],
      [{ sizeMs: 2 ** 53 - 1 }, /sizeMs must be/],
      [{ graceMs: undefined }, /graceMs must be/],
      [{ onUncounted: undefined }, /function as `onUncounted`/],
      [{ initial: undefined }, /`initial` must be plain JSON/],
      [{ initial: { max: -Infinity } }, /cannot represent -Infinity in 'max'/],
      [{ initial: new Set() }, /cannot represent a Set/],
      [{ size: 5 }, /Unknown option 'size'/],
      [{ table: readings }, /store\.table\(\)/],
      [{ add: () => undefined, attempts: 1 }, /must return the new value/],
    ]
    for (const [overrides, message] of bad)
      await rejects(count(overrides), { code: 'invalid-argument', message })
    await count()
    await count({ graceMs: 0 })
    await rejects(count({ sizeMs: 1000 }), {
      code: 'conflict',
      message: /60000 ms, not 1000 ms\. Use another group with a new output/,
    })
    const process = (): Promise<void> => group.process(() => undefined, { until })
    await rejects(process(), { code: 'group-mismatch', message: /used by windows\(\)/ })
    await rejects(valuesOf(group.reader({ until })), { code: 'group-mismatch' })
    await group.reset('head')
    await process()
    await rejects(count(), { code: 'group-mismatch', message: /used by process\(\)/ })
    await group.reset('head')
    await count({ sizeMs: 1000 })
  }),
)

test('windows: a full table stops new windows, but lets the open ones close', async () => {
  await simulate(1, async (world) => {
    const listen = { controller: CONTROLLER, segmentStore: SEGMENT_STORE, transport: 'local' } as const
    const { host } = world.node('server')
    const server = await startServer({ host, data: 'data', containers: 1, stateBytesMax: 2 ** 21, listen })
    const store = connect(world.node('client').host)
    const { readings, goTo, reading, count, totals } = await appOf(world, store)
    const writeAll = (devices: number, seconds: number): Promise<void> =>
      readings.writeAll(range(0, devices).map((nth) => reading(`${nth}`, seconds)))
    // Each minute fits, but two of them don't.
    for (const seconds of [0, 100, 200]) await goTo(seconds).then(() => writeAll(6000, seconds))
    await goTo(300)
    await writeAll(12_000, 300)
    await rejects(count(), { code: 'memory-full', message: /open windows is full/ })
    strictEqual((await totals()).length, 18_000)
    await store.stream('iot/other').write(1)
    await store.close()
    await server.close()
  })
})

test(
  'windows: a quiet segment makes no event of a slow import late',
  withApp(async ({ store, readings, goTo, reading, totals, uncounted }) => {
    await readings.create({ scaling: { segments: 2 } })
    const stop = startCounting(store)
    for (const nth of range(0, 240)) {
      await goTo(nth)
      const seconds = -86_400 + nth / 2
      await readings.writeAll((nth % 110 === 0 ? ['a', 'c'] : ['a']).map((key) => reading(key, seconds)))
    }
    await goTo(400)
    await stop()
    deepStrictEqual(
      [await totals(), await uncounted()],
      [['a -1440 120', 'c -1440 2', 'a -1439 120', 'c -1439 1'], []],
    )
  }),
)

test(
  'windows: a fast clock does not make the events of others late after an outage, and its own window closes',
  withApp(async ({ store, readings, goTo, write, reading, totals, uncounted }) => {
    await readings.writeAll([reading('good', 0), reading('fast', 280)])
    const stop = startCounting(store)
    await goTo(200)
    for (const seconds of [70, 130]) await write('good', seconds)
    await goTo(450)
    await stop()
    deepStrictEqual(
      [await totals(), await uncounted()],
      [['good 0 1', 'good 1 1', 'good 2 1', 'fast 4 1'], []],
    )
  }),
)

test(
  'windows: a slow closer does not lower the watermark that another one has raised',
  withApp(async ({ store, connect, group, startMs, goTo, write, count }) => {
    await write('a', 0)
    await count()
    await goTo(80)
    const raising = Promise.withResolvers<void>()
    const overtaken = Promise.withResolvers<void>()
    interruptStep(store, 'before', () => {
      raising.resolve()
      return overtaken.promise
    })
    const slow = count()
    await raising.promise
    const stop = startCounting(connect())
    await write('a', 80)
    await goTo(150)
    await countReadings(connect(), { until })
    overtaken.resolve()
    await slow
    await stop()
    deepStrictEqual((await group.lag()).watermark, new Date(startMs + 2 * MINUTE))
  }),
)

test(
  'windows: a closer that a reset overtakes leaves no entry behind',
  withApp(async ({ store, group, goTo, write, count }) => {
    const runs = async (): Promise<string[]> => {
      const { entries } = await contextOf(store).segments.listTable(TABLE, { count: 100 })
      return entries.filter(({ key }) => isKeyOf('watermark', key)).map(({ key }) => runOfKey(key))
    }
    await write('a', 0)
    await count()
    const [first] = await runs()
    await goTo(80)
    // The next change raises the watermark.
    interruptStep(store, 'before', () => group.reset('tail'))
    await count()
    deepStrictEqual([typeof first, (await runs()).includes(first!)], ['string', false])
  }),
)

test(
  "windows: a call resolves only when the results of a dead worker's last step are readable",
  withApp(async ({ connect, goTo, write, count, totals }) => {
    await write('a', 0)
    await count()
    await goTo(80)
    const doomed = connect()
    const dead = Promise.withResolvers<void>()
    const die = (): Promise<void> => {
      dead.resolve()
      return Promise.withResolvers<void>().promise
    }
    interruptStep(doomed, 'after', async () => interruptStep(doomed, 'after', die))
    countReadings(doomed, { until }).catch(() => undefined)
    await dead.promise
    deepStrictEqual(await totals(), [])
    await count()
    deepStrictEqual(await totals(), ['a 0 1'])
  }),
)
