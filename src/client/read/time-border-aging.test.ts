import { deepStrictEqual, notDeepStrictEqual, ok } from 'node:assert/strict'
import { test } from 'node:test'
import { dateOf } from '../../base/date.ts'
import { SimCluster } from '../../test-support/cluster/sim-cluster.ts'
import { range, valuesOf } from '../../test-support/harness/values.ts'
import { sized } from '../../test-support/size.ts'
import { simulate } from '../../testing/sim/simulate.ts'
import type { World } from '../../testing/sim/world.ts'
import type { Stream } from '../stream.ts'

const SECOND = 1000
const EVENTS = 100
/** With so many segments in its container, an index has about 128 ranges. */
const OTHER_SEGMENTS = 1000

const sorted = (values: readonly number[]): number[] => values.toSorted((one, other) => one - other)

async function periodsOf(stream: Stream<number>, borders: readonly Date[]): Promise<number[][]> {
  const periods: number[][] = []
  for (const [nth, until] of borders.entries())
    periods.push(sorted(await valuesOf(stream.read({ from: borders[nth - 1], until }))))
  return periods
}

async function play(world: World): Promise<void> {
  const { random } = world
  const cluster = new SimCluster(world, { containers: 1, archive: { chunkBytes: 1024 } })
  for (const name of ['a', 'b']) await cluster.start(name)
  await using store = cluster.client('client')
  const { clock } = world.node('client').host
  await store.stream('shop/wide').create({ scaling: { segments: OTHER_SEGMENTS } })
  const [plain, stream, topic] = ['plain', 'stream', 'topic'].map((name) =>
    store.stream<number>(`shop/${name}`, { key: String }),
  ) as [Stream<number>, Stream<number>, Stream<number>]
  await plain.create({ metadata: false })
  await stream.create({ metadata: true })
  await topic.create({ partitions: 2 })
  async function write(nth: number): Promise<void> {
    const skewed = dateOf(clock.now() + random.pick([-900, -300, 0, 0, 900]))
    const own = dateOf(clock.now() + random.pick([0, -5, -30, -86_400, 30]) * SECOND)
    await Promise.all([
      plain.write(nth),
      stream.write(nth, { time: skewed }),
      topic.write(nth, { time: own }),
    ])
  }
  const borders: Date[] = []
  const arrived: number[][] = [[]]
  for (const nth of range(0, EVENTS)) {
    await write(nth)
    arrived.at(-1)!.push(nth)
    await world.sleep(random.pick([20, 20, 400, 1500]))
    if (random.chance(0.25) || nth === EVENTS - 1) {
      borders.push(dateOf(clock.now() - 10))
      arrived.push([])
    }
  }
  await world.sleep(2 * SECOND)
  borders.push(dateOf(clock.now()))
  const [rounded, fresh] = [await periodsOf(plain, borders), await periodsOf(stream, borders)]
  deepStrictEqual(sorted(fresh.flat()), range(0, EVENTS))
  deepStrictEqual(await periodsOf(topic, borders), arrived)

  for (const _ of range(0, 170)) {
    await world.sleep(1100)
    await write(-1)
  }
  for (const one of [stream, topic]) await one.seal()
  await world.sleep(10 * SECOND)
  await cluster.start('c')
  await cluster.stop('a')
  cluster.kill('b')
  for (const one of [stream, topic]) ok((await one.info()).tiers!.archived > 0)
  notDeepStrictEqual(await periodsOf(plain, borders), rounded, 'The indexes have merged these ranges')
  deepStrictEqual(await periodsOf(stream, borders), fresh)
  deepStrictEqual(await periodsOf(topic, borders), arrived)
  await cluster.stop('c')
}

test('time border: periods keep their events after the index has aged, the stream is archived and its node is gone', async () => {
  for (const seed of range(0, sized(1, 20))) await simulate(seed, play, { limitMs: 600 * SECOND })
})

test("time border: an aged index skips none of a stopped step's backlog, also behind an alias", async () => {
  await simulate(
    1,
    async (world) => {
      const cluster = new SimCluster(world, { containers: 1 })
      await cluster.start('a')
      await using store = cluster.client('client')
      const { clock } = world.node('client').host
      await store.stream('shop/wide').create({ scaling: { segments: OTHER_SEGMENTS } })
      await store.stream('shop/sales-1').create({ metadata: true })
      await store.alias('shop/sales').point('shop/sales-1')
      const input = store.stream<number>('shop/orders', { create: { metadata: true } })
      const stream = store.stream<number>('shop/sales')
      const copy = (): Promise<void> =>
        input.group('copy').process(({ value }, step) => step.write(stream, value), { until: 'tail' })
      for (const nth of range(0, 4)) {
        await input.write(nth)
        if (nth === 0) await copy()
        await world.sleep(300)
      }
      await world.sleep(SECOND)
      const from = dateOf(clock.now())
      await copy()
      for (const _ of range(0, 260)) {
        await world.sleep(1100)
        await stream.write(-1)
      }
      const [before, after] = await periodsOf(stream, [from, dateOf(clock.now())])
      deepStrictEqual([before, after!.filter((value) => value >= 0)], [[], range(0, 4)])
      await cluster.stop('a')
    },
    { limitMs: 600 * SECOND },
  )
})
