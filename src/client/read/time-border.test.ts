import { deepStrictEqual, ok } from 'node:assert/strict'
import { test } from 'node:test'
import { range, valuesOf } from '../../test-support/harness/values.ts'
import { SimSites } from '../../test-support/mirrors/sim-sites.ts'
import { simulate } from '../../testing/sim/simulate.ts'
import { testStore } from '../../testing/index.ts'
import { contextOf } from '../store.ts'
import type { Stream } from '../stream.ts'

const START = Date.UTC(2027, 0, 1)
const SECOND = 1000
const MINUTE = 60 * SECOND
const DAY = 1440 * MINUTE
const KINDS = { stream: { metadata: true }, topic: { partitions: 2 } }

const sorted = (values: readonly number[]): number[] => values.toSorted((one, other) => one - other)

async function between(stream: Stream<number>, fromMs: number, untilMs: number): Promise<number[]> {
  return sorted(await valuesOf(stream.read({ from: new Date(fromMs), until: new Date(untilMs) })))
}

async function consumed(consumer: {
  consume(handler: (event: { value: number }) => void, options: { until: 'tail' }): Promise<unknown>
}): Promise<number[]> {
  const seen: number[] = []
  await consumer.consume(({ value }) => void seen.push(value), { until: 'tail' })
  return sorted(seen.filter((value) => value >= 0))
}

for (const [kind, create] of Object.entries(KINDS))
  test(`time border: any time divides a ${kind} exactly, at any age, for reads, parts, groups and queues`, async () => {
    await using store = await testStore({ start: new Date(START) })
    const stream = store.stream<number>('shop/sales', { key: String, create })
    await stream.create()
    const times: number[] = []
    for (const nth of range(0, 90)) {
      times.push(store.clock.now())
      await stream.write(nth)
      await store.clock.advance(nth % 3 === 0 ? 20 : 5 * SECOND)
      if (kind === 'stream' && nth % 30 === 20) await stream.scale(nth === 50 ? 1 : 3)
    }
    const borders = [0, 1, 22, 23, 40, 52, 70, 85]
    const check = async (): Promise<void> => {
      for (const [nth, until] of borders.slice(1).entries())
        deepStrictEqual(
          await between(stream, times[borders[nth]!]!, times[until]!),
          range(borders[nth]!, until),
        )
    }
    await check()
    await store.clock.advance(DAY / 4)
    // An index merges its ranges as it grows.
    for (const _ of range(0, 70)) {
      await stream.writeAll([-1, -2, -3, -4, -5, -6, -7, -8])
      await store.clock.advance(2 * SECOND)
    }
    await check()
    const from = new Date(times[85]!)
    const segments = await stream.segments({ from: new Date(times[40]!), until: from, parts: 3 })
    deepStrictEqual(sorted(await valuesOf(stream.read({ segments }))), range(40, 85))
    for (const consumer of [stream.group('readers', { from }), stream.queue('work', { from })]) {
      deepStrictEqual(await consumed(consumer), range(85, 90))
      await consumer.reset(new Date(times[58]!))
      deepStrictEqual(await consumed(consumer), range(58, 90))
    }
  })

test('time border: a quarter of an hour is exact whatever the events carry, and other times miss no event of a lagging writer', async () => {
  await using store = await testStore({ start: new Date(START - 2 * MINUTE) })
  const stream = store.stream<number>('shop/sales', { create: {} })
  await stream.create()
  const times: number[] = []
  for (const nth of range(0, 130)) {
    times.push(store.clock.now())
    await stream.write(nth, { time: new Date(store.clock.now() - 30 * SECOND) })
    await store.clock.advance(nth === 59 ? DAY / 4 : 4 * SECOND)
  }
  const first = times.findIndex((ms) => ms >= START)
  deepStrictEqual(await between(stream, START - DAY, START), range(0, first))
  deepStrictEqual(await between(stream, START, START + DAY / 8), range(first, 60))
  const later = await between(stream, times[45]!, START + DAY / 8)
  ok(range(45, 60).every((nth) => later.includes(nth)))
})

test('time border: a period that ends now has the events that are still on their way', async () => {
  await using store = await testStore({ start: new Date(START + MINUTE) })
  const stream = store.stream<number>('shop/sales', { create: {} })
  await stream.write(0)
  await store.clock.advance(10)
  const nowMs = store.clock.now()
  const reading = between(stream, START, nowMs)
  await store.clock.advance(200)
  await stream.write(1, { time: new Date(nowMs - 1) })
  await stream.write(2)
  deepStrictEqual(await reading, [0, 1])
  deepStrictEqual(await valuesOf(stream.read({ from: new Date(nowMs), until: 'tail' })), [2])
})

test('time border: a truncation rounds, so that no stored time deletes an event', async () => {
  await using store = await testStore({ start: new Date(START + MINUTE) })
  const stream = store.stream<number>('shop/sales', { create: {} })
  await stream.write(0)
  await store.clock.advance(10)
  const before = new Date(store.clock.now())
  await stream.write(1, { time: new Date(before.getTime() - 1) })
  await stream.truncate(before)
  deepStrictEqual(await valuesOf(stream.read({ until: 'tail' })), [0, 1])
})

test('time border: periods of imported and late events stay the same while their ranges are among the newest', async () => {
  await using store = await testStore({ start: new Date(START + MINUTE) })
  const stream = store.stream<number>('shop/sales', { create: {} })
  await stream.create()
  const times: number[] = []
  for (const nth of range(0, 130)) {
    times.push(store.clock.now())
    await stream.write(nth, { time: new Date(store.clock.now() - (nth % 3) * 3 * SECOND) })
    await store.clock.advance(nth === 59 ? DAY : 4 * SECOND)
  }
  for (const nth of range(1, 20)) deepStrictEqual(await between(stream, times[nth]!, times[nth + 1]!), [nth])
})

test('time border: times in whole seconds put no later arrival before it, and a precise one at a whole second stays exact', async () => {
  await using store = await testStore({ start: new Date(START) })
  const toWholeSecond = (): Promise<void> => store.clock.advance(SECOND - (store.clock.now() % SECOND))
  const stream = store.stream<number>('shop/sales', { key: null })
  await stream.create()
  await toWholeSecond()
  await store.clock.advance(200)
  const fromMs = store.clock.now()
  for (const nth of range(0, 12)) {
    await stream.write(nth, { time: new Date(store.clock.now() - (store.clock.now() % SECOND)) })
    await store.clock.advance(100)
  }
  await store.clock.advance(5 * SECOND)
  deepStrictEqual(await between(stream, fromMs, store.clock.now()), range(0, 12))

  await toWholeSecond()
  const wholeMs = store.clock.now() - (store.clock.now() % SECOND)
  await stream.write(12, { time: new Date(wholeMs) })
  await store.clock.advance(200)
  await stream.write(13)
  await store.clock.advance(5 * SECOND)
  deepStrictEqual(await between(stream, wholeMs + 100, store.clock.now()), [13])
})

for (const [kind, create] of Object.entries({
  stream: KINDS.stream,
  topic: { partitions: 1, compact: true },
}))
  test(`time border: a ${kind} of steps skips no output whose input arrived just before the time`, async () => {
    await using store = await testStore({ start: new Date(START + MINUTE) })
    const input = store.stream<number>('shop/orders', { create: {} })
    const stream = store.stream<number>('shop/sales', { key: String })
    await stream.create(create)
    await stream.write(0)
    // This opens the partition before the first step.
    if (kind === 'stream') await consumed(stream.queue('early'))
    await store.clock.advance(5 * SECOND)
    await input.write(1)
    await store.clock.advance(100)
    const from = new Date(store.clock.now())
    await input.write(2)
    await input.group('copy').process(({ value }, step) => step.write(stream, value), { until: 'tail' })
    await store.clock.advance(5 * SECOND)
    deepStrictEqual(await between(stream, START, from.getTime()), [0])
    deepStrictEqual(await between(stream, from.getTime(), store.clock.now()), [1, 2])
    deepStrictEqual(await consumed(stream.group('readers', { from })), [1, 2])
    if (kind === 'stream') deepStrictEqual(await consumed(stream.queue('work', { from })), [1, 2])
  })

test('time border: the mirror of a stream of steps skips no output either', async () => {
  await simulate(1, async (world) => {
    const sites = await SimSites.start(world, ['eu', 'us'])
    const [eu, us] = [sites.at('eu'), sites.at('us')]
    await us.store.site('eu').add({ uri: eu.uri })
    const [input, stream] = [eu.store.stream<number>('shop/orders'), eu.store.stream<number>('shop/sales')]
    for (const one of [input, stream]) await one.create({ metadata: true })
    await us.store.mirror('shop/sales').create({ from: 'eu', groups: false })
    await input.write(1)
    await world.sleep(100)
    const from = new Date(contextOf(eu.store).host.clock.now())
    await input.group('copy').process(({ value }, step) => step.write(stream, value), { until: 'tail' })
    await world.sleep(10 * SECOND)
    deepStrictEqual(await valuesOf(us.store.stream('shop/sales').read({ from, until: 'tail' })), [1])
    await sites.close()
  })
})
