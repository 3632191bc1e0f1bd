import { deepStrictEqual, ok, rejects, strictEqual } from 'node:assert/strict'
import { test } from 'node:test'
import { runOfKey } from '../../protocol/steps.ts'
import { firstKey, isKeyOf, type UncountedCounts } from '../../protocol/windows.ts'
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
  startCounting,
  TABLE,
  uncountedOf,
} from '../../test-support/harness/windows.ts'
import { withBroker } from '../../test-support/kafka/sim-broker.ts'
import { embeddedStore } from '../../test-support/stores/embedded-store.ts'
import { simulate } from '../../testing/sim/simulate.ts'
import { contextOf, type Store } from '../store.ts'
import type { Stream } from '../stream.ts'
import type { Window, WindowsOptions } from './types.ts'
import { uncountedIn } from './uncounted.ts'

const until = 'tail'
/** Of two segments, the first worker keeps that of one device, and the second gets that of the other. */
const [OLD, NEW] = ['c', 'a']
const NONE = { late: 0, future: 0, 'no-time': 0, undecodable: 0, partial: 0, onLate: 0 }

function withApp(scenario: (app: App & { connect(): Store }) => Promise<void>): () => Promise<void> {
  return async () => {
    await simulate(1, async (world) => {
      const embedded = await embeddedStore(world.node('a').host)
      await scenario({ ...(await appOf(world, embedded.store)), connect: embedded.connect })
      await embedded.close()
    })
  }
}

async function keysOf(store: Store, kind: Parameters<typeof isKeyOf>[0]): Promise<Buffer[]> {
  const { entries } = await contextOf(store).segments.listTable(TABLE, { count: 10_000 })
  return entries.map(({ key }) => key).filter((key) => isKeyOf(kind, key))
}

async function runOf(store: Store): Promise<string> {
  return runOfKey((await keysOf(store, 'watermark'))[0]!)
}

async function countsOf(store: Store): Promise<Omit<UncountedCounts, 'lastMs'>> {
  const run = { id: await runOf(store), segment: TABLE }
  const { lastMs, ...counts } = await uncountedIn(contextOf(store).segments, run)
  strictEqual(lastMs > 0, counts.late + counts.future + counts['no-time'] + counts.undecodable > 0)
  return counts
}

async function timesOf<T>(stream: Stream<T>, startMs: number): Promise<(number | undefined)[]> {
  const events = await Array.fromAsync(stream.read({ until, tombstones: true }))
  return events.map(({ time }) => time && Math.floor((+time - startMs) / 1000))
}

test(
  'windows: each uncounted event is counted once by its reason, also when its step is repeated or abandoned',
  withApp(async ({ store, world, group, goTo, reading, write, count, uncounted }) => {
    await write('a', 0)
    await goTo(80)
    await count()
    deepStrictEqual(await keysOf(store, 'uncounted'), [])
    const raw = store.stream<Reading>('iot/readings')
    const none = (device: string): Reading => ({ device, at: null })
    await raw.writeAll([reading('a', 1), reading('b', 2), reading('c', 9000), none('slow'), none('failing')])
    const codec = { encode: (text: string) => Buffer.from(text), decode: String }
    await store.stream('iot/readings', { codec }).write('{')
    let failures = 2
    await count({
      onDecodeError: 'skip',
      async onUncounted({ value: { device } }, step) {
        step.write(store.stream('iot/uncounted'), device)
        if (device === 'slow') await world.sleep(3000)
        if (device === 'failing' && failures-- > 0) throw new Error('No connection')
      },
    })
    deepStrictEqual(await uncounted(), ['a', 'b', 'c', 'slow', 'failing'])
    deepStrictEqual(await countsOf(store), { ...NONE, late: 2, future: 1, 'no-time': 2, undecodable: 1 })
    await group.reset('tail')
    await count()
    deepStrictEqual(await countsOf(store), NONE)
  }),
)

test(
  'windows: the counts of many segments share few entries, and workers lose none of them',
  withApp(async ({ store, connect, readings, count }) => {
    await readings.create({ scaling: { segments: 70 } })
    const raw = store.stream<Reading>('iot/readings', { key: READINGS.key })
    await raw.writeAll(range(0, 400).map((nth) => ({ device: `${nth}`, at: null })))
    await Promise.all([count(), countReadings(connect(), { until })])
    deepStrictEqual(await countsOf(store), { ...NONE, 'no-time': 400 })
    ok((await keysOf(store, 'uncounted')).length <= 64)
  }),
)

test(
  'windows: key and add may await, and steps that end early look up each key once',
  withApp(async ({ world, readings, reading }) => {
    await readings.writeAll(range(0, 200).map((nth) => reading(`${nth}`, 0)))
    await readings.seal()
    const lookedUp: string[] = []
    const results: string[] = []
    await readings.group('regions').windows({
      sizeMs: MINUTE,
      graceMs: 0,
      key({ value: { device } }) {
        // As from a cache.
        if (+device % 5 === 0) return 'cached'
        lookedUp.push(device)
        return world.sleep(20).then(() => (+device % 2 === 0 ? 'even' : 'odd'))
      },
      initial: { count: 0 },
      async add(value) {
        await world.sleep(100)
        return { count: value.count + 1 }
      },
      onClose: ({ key, value }) => results.push(`${key} ${value.count satisfies number}`),
      onUncounted: () => undefined,
    })
    deepStrictEqual(results, ['cached 40', 'even 80', 'odd 80'])
    strictEqual(lookedUp.length, 160)
  }),
)

for (const fault of ['throws', 'is slow', 'is stuck'])
  for (const isShared of [true, false])
    test(
      `windows: an add that modifies ${isShared ? 'the value of earlier events' : 'a new value'} and then ${fault} leaks into no total`,
      withApp(async ({ store, world, readings, reading }) => {
        const raw = store.stream<Reading>('iot/readings')
        await raw.writeAll(['a', 'a', 'a', 'bad', 'a'].map((device) => reading(device, 0)))
        await readings.seal()
        const results: string[] = []
        let faults = 2
        await readings.group('lists').windows({
          sizeMs: MINUTE,
          graceMs: 0,
          timeoutMs: fault === 'is stuck' ? 1000 : Infinity,
          key: ({ value }) => (isShared ? '' : value.device),
          initial: [] as string[],
          async add(list, { value: { device } }) {
            list.push(device)
            if (device !== 'bad' || faults-- <= 0) return list
            if (fault === 'throws') throw new Error('No connection')
            await world.sleep(fault === 'is slow' ? 2000 : 5000)
            if (fault === 'is stuck') list.push('leak')
            return list
          },
          onClose: ({ value }) => results.push(value.join(' ')),
          onUncounted: () => undefined,
        })
        deepStrictEqual(results, isShared ? ['a a a bad a'] : ['a a a a', 'bad'])
      }),
    )

for (const name of ['key', 'add'] as const)
  test(
    `windows: a hanging ${name} gets its signal, is reported at its own event, and leaves no trace after a skip`,
    withApp(async ({ store, world, startMs, readings, group, goTo, reading, totals, uncounted }) => {
      await goTo(200)
      const raw = store.stream<Reading>('iot/readings')
      await raw.writeAll([reading('a', 0), reading('a', 1), reading('a', 2), reading('bad', 190)])
      const signals: AbortSignal[] = []
      const lookUp = async <V>(
        event: Parameters<NonNullable<Overrides['key']>>[0],
        result: V,
      ): Promise<V> => {
        if (event.value.device !== 'bad') return result
        signals.push(event.signal)
        await world.sleep(10_000)
        return result
      }
      const overrides: Overrides =
        name === 'key'
          ? { key: (event) => lookUp(event, '') }
          : { key: () => '', add: (sum, event) => lookUp(event, sum + 1) }
      const options = { ...overrides, graceMs: 10 * MINUTE, timeoutMs: 1000, attempts: 2 }
      await rejects(countReadings(store, options), { code: 'handler-stuck' })
      deepStrictEqual(
        signals.map(({ reason }) => (reason as Error).name),
        ['TimeoutError', 'TimeoutError'],
      )
      await world.sleep(61_000)
      await group.skip(/group skip \S+ '(.*)'/.exec((await group.lag()).problems.join())![1]!)
      const [time] = await contextOf(store).segments.readTable(TABLE, await keysOf(store, 'segment'))
      const { marks } = JSON.parse(time!.value.toString()) as { marks: number[][] }
      deepStrictEqual(marks.at(-1)!.slice(1), [startMs + 2000, startMs + MINUTE])
      await readings.seal()
      await countReadings(store, options)
      deepStrictEqual([await totals(), await uncounted()], [[' 0 3'], []])
    }),
  )

test(
  'windows: `onLate: onClose` totals a backfill once, and the next stage adds it up by the time of its windows',
  withApp(async ({ store, world, startMs, readings, goTo, reading, write, count, uncounted }) => {
    const minutes = store.stream<number>('iot/minutes')
    let failures = 1
    const onClose: Overrides['onClose'] = ({ key, value }, step) => {
      step.write(minutes, value, { key })
      if (key === 'b' && failures-- > 0) throw new Error('No connection')
    }
    const add: Overrides['add'] = (sum) => world.sleep(1).then(() => sum + 1)
    await write('a', 130)
    await goTo(200)
    await count({ add, onClose, onLate: onClose })
    await readings.writeAll([reading('a', 1), reading('a', 2), reading('b', 70), reading('a', 131)])
    await count({ add, onClose, onLate: onClose })
    deepStrictEqual(await timesOf(minutes, startMs), [120, 0, 0, 60, 120])
    deepStrictEqual([await countsOf(store), await uncounted()], [{ ...NONE, onLate: 4 }, []])
    await minutes.seal()
    const results: string[] = []
    const collect = ({ key, start, value }: Window<number>): unknown =>
      results.push(`${key} ${(+start - startMs) / MINUTE} ${value}`)
    await minutes.group('sums').windows({
      sizeMs: MINUTE,
      graceMs: 0,
      initial: 0,
      add: (sum, { value }) => sum + value,
      onClose: collect,
      onUncounted: (_event, _step, reason) => results.push(reason),
    })
    deepStrictEqual(results, ['a 0 2', 'b 1 1', 'a 2 2'])
  }),
)

test(
  "steps: an output has its input's time unless it has its own, and that of onUncounted has the worker's",
  withApp(async ({ store, startMs, readings, goTo, reading, count }) => {
    const at = (seconds: number): Date => new Date(startMs + 1000 * seconds)
    const raw = store.stream<Reading>('iot/readings')
    await raw.writeAll([reading('a', -100), { device: 'none', at: null }], { time: at(-50) })
    await goTo(30)
    const output = store.stream<number>('iot/output')
    const timed = store.stream<number>('iot/output', { time: at })
    const plain = store.stream<number>('iot/plain')
    await plain.create({ metadata: false })
    await readings.group('copy').process(
      (_, step) => {
        step.write(output, 0)
        step.write(output, 0, { headers: { trace: '1' } })
        step.remove(output, 'a')
        step.write(output, 0, { time: at(1) })
        step.write(timed, 2)
        step.write(plain, 0)
      },
      { until },
    )
    deepStrictEqual(await timesOf(output, startMs), [
      -100,
      -100,
      -100,
      1,
      2,
      undefined,
      undefined,
      undefined,
      1,
      2,
    ])
    const copies = store.stream<number>('iot/copies')
    await raw.group('stored').process((_, step) => step.write(copies, 0), { until })
    await plain.group('plain').process((_, step) => step.write(copies, 0), { until })
    await count({ onUncounted: (_, step) => step.write(copies, 0) })
    deepStrictEqual(await timesOf(copies, startMs), [-50, -50, 30, 30, 30])
  }),
)

test(
  'steps: an output with a missing or absurd time has none in a topic, whatever times the topic allows',
  withBroker(async (broker) => {
    const { store } = broker
    const raw = store.stream<Reading>('iot/raw', READINGS)
    const topic = store.stream<Reading>('default/t')
    await broker.createTopic('t', 1, { 'message.timestamp.before.max.ms': '3600000' })
    const at = Math.floor(contextOf(store).host.clock.now())
    await store.stream<Reading>('iot/raw').writeAll([null, at, 8e15].map((ms) => ({ device: 'a', at: ms })))
    await raw.group('copy').process(({ value }, step) => step.write(topic, value), { until })
    deepStrictEqual(await timesOf(topic, at), [undefined, 0, undefined])
    await countReadings(store, { until }, topic.group('count'))
    deepStrictEqual(await uncountedOf(store), ['a no-time', 'a no-time'])
  }),
)

interface Sum {
  readonly sum: number
  readonly count: number
}

/** A later version of `countReadings`, with the same group and output. */
function sumReadings(store: Store, overrides: Partial<WindowsOptions<Reading, Sum>>): Promise<void> {
  return store
    .stream<Reading>('iot/readings', READINGS)
    .group('count')
    .windows({
      sizeMs: MINUTE,
      graceMs: 10_000,
      initial: { sum: 0, count: 0 },
      add: ({ sum, count }) => ({ sum: sum + 2, count: count + 1 }),
      onClose({ key, start, value: { count } }, step) {
        step.write(store.stream('iot/totals'), { device: key, start: +start, count })
      },
      onUncounted: () => undefined,
      until,
      ...overrides,
    })
}

for (const ageSeconds of [0, 86_400])
  test(
    `windows: another shape of \`initial\` is refused with steps that give exact totals, for events that are ${ageSeconds} s old`,
    withApp(async ({ store, readings, group, goTo, write, count, totals }) => {
      for (const seconds of range(0, 45).map((nth) => 10 * nth)) {
        await goTo(seconds)
        await write('a', seconds - ageSeconds)
      }
      await goTo(449)
      await count()
      await write('a', 449 - ageSeconds)
      const before = await totals()
      strictEqual(before.length, 7)
      const { code, message } = (await sumReadings(store, {}).catch((error: unknown) => error)) as Error & {
        code: string
      }
      strictEqual(code, 'conflict')
      ok(message.includes(`shape number, but this worker's is { "count": number, "sum": number }`), message)
      const steps =
        /group\.reset\(new Date\('(.*?)'\)\), and start the workers with resumeAt: new Date\('(.*?)'\)/
      const [resetAt, resumeAt] = steps
        .exec(message)!
        .slice(1)
        .map((text) => new Date(text))
      await group.reset(resetAt!)
      await readings.seal()
      await sumReadings(store, { resumeAt })
      deepStrictEqual(await totals(), [...before, `a ${7 - ageSeconds / 60} 4`])
    }),
  )

for (const [closedCount, deletedAt, isRebuilt] of [
  [0, 0, false],
  [7, 130, false],
  [7, 100, true],
] as const)
  test(
    `windows: another shape is ${isRebuilt ? 'rebuilt' : 'not rebuilt'} after ${closedCount} results, if the events up to ${deletedAt} s are deleted`,
    withApp(async ({ store, readings, group, goTo, write, count, totals }) => {
      for (const seconds of range(0, 6 * closedCount + 3).map((nth) => 10 * nth)) {
        await goTo(seconds)
        await write('a', seconds)
        if (seconds !== deletedAt) continue
        await count()
        await readings.truncate('tail')
      }
      await count()
      const { message } = (await sumReadings(store, {}).catch((error: unknown) => error)) as Error
      const [resetAt, resumeAt] = Array.from(
        message.matchAll(/Date\('(.*?)'/g),
        ([, text]) => new Date(text!),
      )
      strictEqual(message.includes('group.reset('), isRebuilt, message)
      strictEqual(/Do not reset.*has deleted its events.*new output/.test(message), !isRebuilt, message)
      if (isRebuilt) await group.reset(resetAt!)
      await readings.seal()
      await (isRebuilt ? sumReadings(store, { resumeAt }) : count())
      deepStrictEqual((await totals()).slice(closedCount), [`a ${closedCount} 3`])
    }),
  )

test(
  'windows: another shape is not rebuilt from a compacted topic',
  withBroker(async ({ store }) => {
    const readings = store.stream<Reading>('iot/readings', READINGS)
    await readings.create({ partitions: 1, compact: true })
    await readings.write({ device: 'a', at: contextOf(store).host.clock.now() })
    await countReadings(store, { until, tombstones: true } as Overrides)
    await rejects(sumReadings(store, { tombstones: true } as never), {
      code: 'conflict',
      message: /Do not reset.*the compaction of iot\/readings/,
    })
  }),
)

test(
  'windows: a gained field is refused while a window is open, and nothing else is',
  withApp(async ({ store, group, goTo, write, totals }) => {
    const more = { initial: { sum: 0, count: 0, max: 0 } as Sum }
    await write('a', 0)
    await sumReadings(store, {})
    await write('a', 1)
    await rejects(sumReadings(store, more), { code: 'conflict', message: /Then call group\.reset\('head'\)/ })
    await sumReadings(store, { initial: { count: 0, sum: 5 } })
    await group.reset('head')
    await sumReadings(store, more)
    await goTo(80)
    await sumReadings(store, more)
    await write('a', 80)
    await sumReadings(store, {})
    // An earlier release stored no shape.
    const shape = { key: firstKey(await runOf(store), 'shape'), condition: 'any' } as const
    await contextOf(store).segments.removeFromTable(TABLE, [shape])
    await write('a', 81)
    await goTo(140)
    await sumReadings(store, {})
    deepStrictEqual(await totals(), ['a 0 2', 'a 1 2'])
  }),
)

test(
  'windows: a value may outgrow an `initial` of null, {} or []',
  withApp(async ({ readings, write }) => {
    for (const seconds of [0, 1, 2]) {
      await write('a', seconds)
      for (const [nth, initial] of [null, {}, []].entries())
        await readings.group(`g${nth}`).windows<unknown>({
          sizeMs: MINUTE,
          graceMs: 0,
          until,
          initial,
          add: (value) => ({ [seconds]: [value] }),
          onClose: () => undefined,
          onUncounted: () => undefined,
        })
    }
  }),
)

for (const changes of [0, 1])
  test(
    `windows: a new version fails if an old one opens a window ${changes === 0 ? 'before it releases' : 'before it takes'} the shape`,
    withApp(async ({ store, connect, readings, goTo, write, count, totals }) => {
      await readings.create({ scaling: { segments: 2 } })
      await write('a', 0)
      await goTo(80)
      await count()
      const stop = startCounting(store)
      const other = connect()
      const later = sumReadings(other, { until: undefined })
      const refused = rejects(later, { code: 'conflict', message: /shape number/ })
      await goTo(120)
      const overtake = async (): Promise<void> => {
        await write(OLD, 121)
        await goTo(125)
      }
      if (changes === 0) interruptStep(other, 'before', overtake)
      else interruptStep(other, 'after', async () => interruptStep(other, 'before', overtake))
      await write(NEW, 120)
      await refused
      await goTo(200)
      await stop()
      deepStrictEqual(await totals(), ['a 0 1', 'a 2 1', 'c 2 1'])
    }),
  )

test(
  'windows: an add that turns a number into a string fails at its event',
  withApp(async ({ store }) => {
    const amounts = store.stream<number | string>('shop/amounts')
    await amounts.writeAll([5, '7', 1])
    await amounts.seal()
    const { pointer } = (await Array.fromAsync(amounts.read()))[1]!
    for (const [name, wrap] of Object.entries({
      sync: (sum: number) => sum,
      async: async (sum: number) => sum,
    })) {
      const totalling = amounts.group(name).windows({
        sizeMs: MINUTE,
        graceMs: 0,
        attempts: 1,
        initial: 0,
        add: (sum, { value }) => wrap(sum + (value as number)),
        onClose: () => undefined,
        onUncounted: () => undefined,
      })
      await rejects(totalling, ({ message }: Error) => message.includes(`a string at the event ${pointer}.`))
    }
  }),
)
