import { deepStrictEqual, rejects, strictEqual } from 'node:assert/strict'
import { test } from 'node:test'
import { contextOf, type Store } from '../../client/store.ts'
import type { Stream } from '../../client/stream.ts'
import { startServer } from '../../server/server.ts'
import { securedServer } from '../../test-support/harness/secured-server.ts'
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
} from '../../test-support/harness/windows.ts'
import { connect, CONTROLLER, SEGMENT_STORE } from '../../test-support/product/crashing-server.ts'
import { simulate } from '../../testing/sim/simulate.ts'

const streamOf = (store: Store, name: string): Stream<Reading> =>
  store.stream<Reading>(name, { ...READINGS, create: {} })

/** Passes each window on as one reading. */
function into(output: Stream<Reading>): Overrides {
  return { graceMs: 0, onClose: ({ key, start }, step) => step.write(output, { device: key, at: +start }) }
}

function periodOf({ startMs }: App): Overrides {
  return { graceMs: 0, period: { start: new Date(startMs - 5 * MINUTE), end: new Date(startMs) } }
}

async function ask(store: Store, wants: object) {
  const request = { scope: 'iot', readerGroup: 'count', generation: 0, inputs: [], ...wants }
  return contextOf(store).controller.getProcessedOffsets(request, {})
}

/** Its handler waits for `ready`. */
function startCopying(input: Stream<Reading>, output: Stream<Reading> | undefined, ready: Promise<unknown>) {
  const stopping = new AbortController()
  const running = input.group(`copy-${input.name.split('/')[1]}`).process(
    async ({ value }, step) => {
      await ready
      if (output !== undefined) step.write(output, value)
    },
    { signal: stopping.signal, timeoutMs: Infinity },
  )
  return (): Promise<void> => {
    stopping.abort()
    return running
  }
}

function withApp(scenario: (app: App) => Promise<void>, seed = 1): () => Promise<void> {
  return async () => {
    await simulate(seed, async (world) => {
      const listen = { controller: CONTROLLER, segmentStore: SEGMENT_STORE, transport: 'local' } as const
      const server = await startServer({
        host: world.node('server').host,
        data: 'data',
        containers: 1,
        listen,
      })
      const store = connect(world.node('client').host)
      const app = await appOf(world, store)
      await app.readings.create()
      await scenario(app)
      await store.close()
      await server.close()
    })
  }
}

for (const seed of [1, 2])
  test(
    `possible feeders: four stages of a backfill that start together are exact, seed ${seed}`,
    withApp(async (app) => {
      const { world, store, readings, reading, totals, uncounted } = app
      const [raw, clean, enriched] = ['z', 'a', 'm'].map((name) => streamOf(store, `iot/${name}`))
      await raw!.writeAll(range(1, 6).map((nth) => reading('a', -60 * nth)))
      const last = countReadings(store, periodOf(app))
      const equal = countReadings(store, { ...periodOf(app), ...into(readings) }, enriched!.group('minutes'))
      const stops = [
        startCopying(clean!, enriched, world.sleep(seed === 1 ? 10_000 : 0)),
        startCopying(raw!, clean, world.sleep(seed === 1 ? 5000 : 0)),
      ]
      await Promise.all([last, equal])
      deepStrictEqual([await totals(), await uncounted()], [range(-5, 0).map((nth) => `a ${nth} 1`), []])
      await Promise.all(stops.map((stop) => stop()))
    }, seed),
  )

test(
  'possible feeders: the backlog of a slow stage counts beside that of a direct writer',
  withApp(async ({ world, store, readings, reading, write, goTo, totals, uncounted }) => {
    const raw = streamOf(store, 'iot/raw')
    for (const seconds of [0, 60, 70, 80, 120]) {
      await goTo(seconds)
      await write('a', seconds)
    }
    await raw.write(reading('a', 0))
    const stops = [startCounting(store, { graceMs: 0 }), startCopying(raw, readings, world.sleep(40_000))]
    await goTo(175)
    deepStrictEqual([await totals(), await uncounted()], [['a 0 2', 'a 1 3'], []])
    await Promise.all(stops.map((stop) => stop()))
  }),
)

for (const [what, shape] of Object.entries<Overrides>({
  'longer windows': { sizeMs: 1440 * MINUTE },
  'equal windows': { graceMs: 50_000 },
  'a long grace': { sizeMs: 1000, graceMs: 60 * MINUTE },
}))
  test(
    `possible feeders: an unrelated group with ${what} holds nothing`,
    withApp(async ({ store, reading, write, goTo, totals }) => {
      const other = streamOf(store, 'iot/other')
      await other.write(reading('b', 0))
      await write('a', 0)
      const stops = [startCounting(store, { graceMs: 0 }), startCounting(store, shape, other.group('other'))]
      await goTo(63)
      deepStrictEqual(await totals(), ['a 0 1'])
      await Promise.all(stops.map((stop) => stop()))
    }),
  )

for (const end of ['catches up', 'stops', 'is killed'])
  test(
    `possible feeders: an unrelated process() holds only until it ${end}`,
    withApp(async ({ world, store, reading, write, goTo, totals }) => {
      const worker = connect(world.node('worker').host)
      const other = streamOf(worker, 'iot/other')
      streamOf(worker, 'iot/readings')
      await other.write(reading('b', 0))
      await write('a', 0)
      const { promise: ready, resolve } = Promise.withResolvers<void>()
      const stopCopying = startCopying(other, undefined, ready)
      const stop = startCounting(store, { graceMs: 0 })
      await goTo(70)
      deepStrictEqual(await totals(), [])
      if (end === 'is killed') world.node('worker').crash()
      else if (end === 'stops') await stopCopying()
      else resolve()
      await goTo(end === 'is killed' ? 105 : 75)
      deepStrictEqual(await totals(), ['a 0 1'])
      deepStrictEqual(await ask(store, { wantsIsFed: true }), { offsets: [], isFed: false })
      await stop()
      if (end === 'is killed') return
      await stopCopying()
      await worker.close()
    }),
  )

test(
  'possible feeders: a period on a stream that has never had an event is refused, until it has one or is sealed',
  withApp(async (app) => {
    const { store, write, totals } = app
    const refusal = { code: 'conflict', message: /has never had an event.*start the stage before it/ }
    await rejects(countReadings(store, periodOf(app)), refusal)
    await write('a', -60)
    await countReadings(store, periodOf(app))
    deepStrictEqual(await totals(), ['a -1 1'])
    const empty = streamOf(store, 'iot/empty')
    await rejects(countReadings(store, periodOf(app), empty.group('empty')), refusal)
    await empty.scale(2)
    await rejects(countReadings(store, periodOf(app), empty.group('scaled')), refusal)
    await empty.seal()
    await countReadings(store, periodOf(app), empty.group('empty'))
    await app.readings.scale(2)
    await countReadings(store, periodOf(app), app.readings.group('again'))
    deepStrictEqual(await totals(), ['a -1 1', 'a -1 1'])
  }),
)

test('possible feeders: only a writer of a stream can hold up its windows', async () => {
  await simulate(1, async (world) => {
    const users = { admin: 'prn::*,READ_UPDATE', guest: 'prn::/scope:own/*,READ_UPDATE' }
    const secured = await securedServer(world, users)
    const admin = secured.connect('admin')
    await streamOf(admin, 'iot/readings').create()
    await streamOf(admin, 'iot/readings').group('count').create()
    await streamOf(admin, 'own/raw').write({ device: 'a', at: 0 })
    for (const user of ['guest', 'admin'] as const) {
      const store = secured.connect(user)
      streamOf(store, 'iot/readings')
      const stop = startCopying(streamOf(store, 'own/raw'), undefined, new Promise(() => undefined))
      await world.sleep(3000)
      strictEqual((await ask(admin, { wantsStages: true })).stages!.length, user === 'admin' ? 1 : 0)
      await stop()
    }
    await secured.close()
  })
})

test(
  'former outputs: a windows() that is reset holds those of its results, although it has reported an uncounted event',
  withApp(async ({ store, readings, reading, startMs, goTo }) => {
    const raw = streamOf(store, 'iot/raw')
    const run = (more?: Overrides): Promise<void> =>
      countReadings(store, { ...into(readings), until: 'tail', ...more }, raw.group('minutes'))
    await readings.group('count').create()
    await raw.write(reading('a', 0))
    await goTo(70)
    await run()
    await raw.group('minutes').reset('head')
    await raw.write(reading('a', 70))
    await store.stream('iot/raw').write({ device: 'no time', at: null })
    // The first window closes again, without a result.
    await run({ resumeAt: new Date(startMs + MINUTE) })
    await goTo(200)
    const { stages } = await ask(store, { wantsStages: true })
    deepStrictEqual(
      stages!.map(({ closedTo }) => closedTo),
      [startMs + MINUTE],
    )
  }),
)
