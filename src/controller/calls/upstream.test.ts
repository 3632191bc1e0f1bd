import { deepStrictEqual, ok, rejects, strictEqual } from 'node:assert/strict'
import { test, type TestContext } from 'node:test'
import type { Group } from '../../client/group-handle.ts'
import { contextOf, type Store } from '../../client/store.ts'
import type { Stream } from '../../client/stream.ts'
import { OUTPUTS_MAX } from '../../protocol/steps.ts'
import { NEVER, type Stage } from '../../protocol/windows.ts'
import { groupConfig } from '../../test-support/harness/controller.ts'
import { securedServer } from '../../test-support/harness/secured-server.ts'
import { interruptStep } from '../../test-support/harness/steps.ts'
import { range, readAll } from '../../test-support/harness/values.ts'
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
import { Records } from '../records/records.ts'
import { Transactions } from '../transaction/transactions.ts'

interface Scene extends App, Pick<TestContext, 'mock'> {
  readonly raw: Stream<Reading>
}

const streamOf = (store: Store, name: string): Stream<Reading> => store.stream<Reading>(name, READINGS)

/** Copies up to the tail, and so leaves a feeder without workers. */
function copy(group: Group<Reading>, ...outputs: readonly Stream<Reading>[]): Promise<void> {
  return group.process(({ value }, step) => outputs.forEach((one) => step.write(one, value)), {
    until: 'tail',
  })
}

/** Passes each window on as one reading. */
function into(output: Stream<Reading>): Overrides {
  return { onClose: ({ key, start }, step) => step.write(output, { device: key, at: +start }) }
}

async function ask(store: Store, wants: object, readerGroup = 'count') {
  const request = { scope: 'iot', readerGroup, generation: 0, inputs: [], ...wants }
  return contextOf(store).controller.getProcessedOffsets(request, {})
}

async function stagesOf(store: Store, group?: string): Promise<readonly Stage[]> {
  return (await ask(store, { wantsStages: true }, group)).stages!
}

/** For each stage, whether events wait in it. */
async function waits(store: Store, group?: string): Promise<readonly boolean[]> {
  return (await stagesOf(store, group)).map(({ sinceMs }) => sinceMs !== undefined)
}

function withScene(scenario: (scene: Scene) => Promise<void>): (context: TestContext) => Promise<void> {
  return async ({ mock }) => {
    await simulate(1, async (world) => {
      const { store, close } = await embeddedStore(world.node('a').host)
      const app = await appOf(world, store)
      await app.readings.create()
      await app.group.create()
      await scenario({ ...app, mock, raw: streamOf(store, 'other/raw') })
      await close()
    })
  }
}

/** The group `other/copy` has copied one reading, and another one waits. */
function withFeeder(scenario: (scene: Scene) => Promise<void>): (context: TestContext) => Promise<void> {
  return withScene(async (scene) => {
    const { store, raw, readings, reading } = scene
    await raw.write(reading('a', 0))
    await copy(raw.group('copy'), readings)
    deepStrictEqual(await waits(store), [false])
    await raw.write(reading('a', 1))
    deepStrictEqual(await waits(store), [true])
    await scenario(scene)
  })
}

for (const kind of ['process', 'windows'])
  test(`feeders: a worker of ${kind}() that is killed between its commit point and its outputs makes nothing late`, async () => {
    await simulate(1, async (world) => {
      const listen = { controller: CONTROLLER, segmentStore: SEGMENT_STORE, transport: 'local' } as const
      const server = await startServer({
        host: world.node('server').host,
        data: 'data',
        containers: 1,
        listen,
      })
      const store = connect(world.node('client').host)
      const { goTo, reading, totals, uncounted } = await appOf(world, store)
      const worker = connect(world.node('worker').host)
      const [raw, readings] = [streamOf(worker, 'iot/raw'), streamOf(worker, 'iot/readings')]
      const feed = (): Promise<void> =>
        kind === 'process'
          ? copy(raw.group('feed'), readings)
          : countReadings(
              worker,
              { ...into(readings), sizeMs: 1000, graceMs: 0, until: 'tail' },
              raw.group('feed'),
            )
      await raw.write(reading('a', 0))
      await goTo(10)
      await feed()
      const stop = startCounting(store, { graceMs: 0 })
      await goTo(50)
      await raw.write(reading('a', 50))
      if (kind === 'windows') await feed()
      await goTo(59)
      const { promise: reached, resolve } = Promise.withResolvers<void>()
      const dieAtOutputs = async (): Promise<void> => {
        const request = { scope: 'iot', stream: 'readings' }
        const { transactions } = await contextOf(store).controller.listUnfinishedTransactions(request, {})
        if (transactions.length === 0) return interruptStep(worker, 'after', dieAtOutputs)
        resolve()
        await new Promise(() => undefined)
      }
      interruptStep(worker, 'after', dieAtOutputs)
      void feed().catch(() => undefined)
      await reached
      world.node('worker').crash()
      strictEqual((await readAll(streamOf(store, 'iot/readings'))).length, 1)
      // The window is due long before the transaction's lease ends.
      await goTo(80)
      deepStrictEqual([await totals(), await uncounted()], [['a 0 2'], []])
      await stop()
      await store.close()
      await server.close()
    })
  })

for (const [what, end] of Object.entries<(raw: Stream<Reading>, scene: Scene) => Promise<unknown>>({
  'a deleted group': (raw) => raw.group('copy').delete(),
  'a group that is reset to the tail': (raw) => raw.group('copy').reset('tail'),
  'a group that plain readers use': async (raw) => {
    await raw.group('copy').reset('head')
    for await (const _ of raw.group('copy').reader()) break
  },
  'a group that writes elsewhere since its reset': async (raw, { store }) => {
    await raw.group('copy').reset('head')
    await copy(raw.group('copy'), streamOf(store, 'other/new'))
  },
  'a group whose input is created again': (raw) => raw.delete().then(() => raw.create()),
  'a group whose output is created again': (_, { readings }) =>
    readings.delete().then(() => readings.create()),
}))
  test(
    `feeders: ${what} holds nothing`,
    withFeeder(async (scene) => {
      const { store, raw, reading, goTo } = scene
      await goTo(5)
      await end(raw, scene)
      await goTo(70)
      await raw.write(reading('a', 70))
      ok(!(await waits(store)).includes(true))
      strictEqual((await ask(store, { wantsIsFed: true })).isFed, !what.includes('output'))
    }),
  )

test(
  'feeders: a group that is reset holds its former output while it has events to replay',
  withFeeder(async ({ store, raw, readings, goTo, totals, uncounted }) => {
    const stop = startCounting(store, { graceMs: 0 })
    await goTo(5)
    await raw.group('copy').reset(await raw.group('copy').checkpoint())
    await goTo(200)
    await copy(raw.group('copy'), readings)
    await goTo(270)
    deepStrictEqual([await totals(), await uncounted()], [['a 0 2'], []])
    await stop()
  }),
)

test(
  'feeders: a commit that fails or hangs is a stage that waits',
  withFeeder(async ({ store, raw, readings, mock }) => {
    await copy(raw.group('copy'), readings)
    const [{ id }] = (await stagesOf(store)) as [Stage]
    const finish = mock.method(Transactions.prototype, 'finishSteps').mock
    for (const broken of [
      () => Promise.reject(new Error('Stuck')),
      () => new Promise<void>(() => undefined),
    ]) {
      finish.mockImplementationOnce(broken)
      const [stage] = await stagesOf(store)
      deepStrictEqual([stage?.id, stage?.sinceMs], [id, NEVER])
    }
    deepStrictEqual(await waits(store), [false])
  }),
)

test(
  'feeders: a finished segment stands for its successors, across several scales',
  withFeeder(async ({ store, raw, readings, reading, goTo }) => {
    await copy(raw.group('copy'), readings)
    for (const count of [3, 1, 2]) await raw.scale(count)
    deepStrictEqual(await waits(store), [false])
    await goTo(30)
    await raw.write(reading('a', 30))
    const [{ sinceMs, nowMs }] = (await stagesOf(store)) as [Stage]
    ok(nowMs - sinceMs! < 2000)
  }),
)

test(
  'feeders: inputs and outputs are followed through the switch of an alias',
  withScene(async ({ store, reading }) => {
    for (const alias of ['iot/in', 'iot/out']) {
      for (const version of [1, 2]) await store.stream(`${alias}-${version}`).create()
      await store.alias(alias).point(`${alias}-1`)
    }
    const input = streamOf(store, 'iot/in')
    await input.write(reading('a', 0))
    await copy(input.group('copy'), streamOf(store, 'iot/out'))
    for (const alias of ['iot/in', 'iot/out']) await store.alias(alias).switch(`${alias}-2`)
    await streamOf(store, 'iot/out').group('alias').create()
    await streamOf(store, 'iot/out-2').group('new').create()
    deepStrictEqual([await waits(store, 'alias'), await waits(store, 'new')], [[false], [false]])
    await input.write(reading('a', 1))
    deepStrictEqual([await waits(store, 'alias'), await waits(store, 'new')], [[true], [true]])
    await streamOf(store, 'iot/out').group('alias').reset('tail')
    await store.stream('iot/out-1').delete()
    deepStrictEqual([await waits(store, 'alias'), await waits(store, 'new')], [[true], [true]])
  }),
)

test(
  "feeders: a set's new member holds, although the feeder has never read it",
  withScene(async ({ store, readings, reading }) => {
    const [sites, all] = ['iot/sites', 'iot/all'].map((name) => store.set<Reading>(name, READINGS))
    await sites!.create({ prefix: 'site-' })
    await all!.create({ prefix: 'read' })
    await all!.group('all').create()
    await streamOf(store, 'iot/site-1').write(reading('a', 0))
    await copy(sites!.group('copy'), readings)
    deepStrictEqual(await waits(store, 'all'), [false])
    await streamOf(store, 'iot/site-2').write(reading('a', 1))
    deepStrictEqual(await waits(store, 'all'), [true])
    await store.stream('iot/site-2').delete()
    deepStrictEqual(await waits(store, 'all'), [false])
  }),
)

test(
  'feeders: the common source of a diamond comes first, and once',
  withScene(async ({ store, raw, readings, reading }) => {
    const sides = ['a/left', 'a/right'].map((name) => streamOf(store, name))
    await raw.write(reading('a', 0))
    await copy(raw.group('split'), ...sides)
    for (const [nth, side] of sides.entries()) await copy(side.group(`join-${nth}`), readings)
    await raw.write(reading('a', 1))
    deepStrictEqual(await waits(store), [true, false, false])
    await copy(raw.group('split'), ...sides)
    deepStrictEqual(await waits(store), [false, true, true])
  }),
)

test(
  'feeders: a group with more outputs than its record lists holds those that it writes',
  withScene(async ({ store, raw, reading }) => {
    const outputs = range(0, OUTPUTS_MAX + 2).map((nth) => streamOf(store, `iot/out-${nth}`))
    await raw.write(reading('a', 0))
    await copy(raw.group('fan'), ...outputs)
    await outputs.at(-1)!.group('last').create()
    deepStrictEqual([await waits(store, 'last'), await waits(store)], [[false], []])
  }),
)

test(
  'feeders: the next start of a nearer windows() includes the results that a farther one may still write',
  withScene(async ({ store, raw, readings, reading, startMs, goTo }) => {
    const middle = streamOf(store, 'iot/middle')
    const shapes = [
      { ...into(middle), sizeMs: 1000, graceMs: 0, until: 'tail' },
      { ...into(readings), graceMs: 0, until: 'tail' },
    ] as const
    const run = async (): Promise<void> => {
      await countReadings(store, shapes[0], raw.group('seconds'))
      await countReadings(store, shapes[1], middle.group('minutes'))
    }
    const starts = async (): Promise<number[]> =>
      (await stagesOf(store)).map(({ nextStart }) => (nextStart! - startMs) / 1000)
    await raw.write(reading('a', 0))
    for (const seconds of [10, 70]) await goTo(seconds).then(run)
    await goTo(130.5)
    deepStrictEqual(await starts(), [130, 120])
    await raw.write(reading('a', 130))
    await goTo(400)
    deepStrictEqual(await starts(), [130, 120])
    // The result has just arrived, but is old.
    await countReadings(store, shapes[0], raw.group('seconds'))
    deepStrictEqual((await starts())[1], 60)
  }),
)

test(
  'feeders: a period holds its windows while it runs, and nothing once it has finished',
  withScene(async ({ store, raw, readings, reading, startMs, goTo }) => {
    const middle = streamOf(store, 'iot/middle')
    await raw.writeAll([reading('a', 0), reading('a', 60)])
    await copy(raw.group('copy'), middle)
    await goTo(200)
    const period = { start: new Date(startMs), end: new Date(startMs + 2 * MINUTE) }
    const onClose: Overrides['onClose'] = (window, step) => {
      if (+window.start > startMs) throw new Error('Broken')
      return into(readings).onClose!(window, step)
    }
    await rejects(countReadings(store, { period, onClose, attempts: 1 }, middle.group('period')), /Broken/)
    strictEqual((await stagesOf(store)).at(-1)?.nextStart, startMs + MINUTE)
    await countReadings(store, { period, ...into(readings) }, middle.group('period'))
    await raw.write(reading('a', 200))
    deepStrictEqual(await stagesOf(store), [])
  }),
)

test(
  'feeders: a process() that writes to its own input, and a windows() that writes to that input, keep working',
  withScene(async ({ store, raw, readings, reading, goTo, totals }) => {
    await raw.create()
    const stopping = new AbortController()
    const retrying = raw
      .group('retry')
      .process(
        ({ value }, step) =>
          value.device === 'again' ? step.write(raw, { ...value, device: 'a' }) : step.write(readings, value),
        { signal: stopping.signal },
      )
    const onUncounted: Overrides['onUncounted'] = (_, step) => step.write(raw, reading('b', 1))
    const stop = startCounting(store, { graceMs: 0, onUncounted })
    await raw.write(reading('again', 0))
    await store.stream('iot/readings').write({ device: 'no time', at: null })
    await goTo(65)
    deepStrictEqual(await totals(), ['a 0 1', 'b 0 1'])
    stopping.abort()
    await Promise.all([retrying, stop()])
  }),
)

for (const sizeMs of [MINUTE, 2 * MINUTE])
  test(
    `feeders: groups of windows() that feed each other keep closing, with windows of 60000 and ${sizeMs} ms`,
    withScene(async ({ store, readings, startMs, goTo, reading }) => {
      const streams = [readings, streamOf(store, 'iot/back')]
      await streams[1]!.create()
      const closed: number[][] = [[], []]
      const stops = streams.map((stream, nth) => {
        const onClose: Overrides['onClose'] = ({ key, end }, step) => {
          closed[nth]!.push(+end)
          step.write(streams[1 - nth]!, { device: key, at: +end })
        }
        const options = { onClose, graceMs: 0, sizeMs: nth === 0 ? MINUTE : sizeMs }
        return startCounting(store, options, stream.group(`loop-${nth}`))
      })
      for (const seconds of range(0, 12).map((nth) => 30 * nth)) {
        await goTo(seconds)
        for (const stream of streams) await stream.write(reading('a', seconds))
      }
      for (const ends of closed) ok(ends.at(-1)! >= startMs + 4 * MINUTE)
      deepStrictEqual(await waits(store, 'loop-0').then(({ length }) => length), 1)
      await Promise.all(stops.map((stop) => stop()))
    }),
  )

test('feeders: they are found after a restart, and other groups then cost nothing', async ({ mock }) => {
  await simulate(1, async (world) => {
    const { host } = world.node('a')
    const first = await embeddedStore(host)
    const raw = streamOf(first.store, 'iot/raw')
    await raw.write({ device: 'a', at: 0 })
    await copy(raw.group('copy'), streamOf(first.store, 'iot/readings'))
    await streamOf(first.store, 'iot/readings').group('count').create()
    await first.close()
    const { store, server, close } = await embeddedStore(host)
    const spies = [mock.method(Records.prototype, 'get').mock, mock.method(Records.prototype, 'list').mock]
    const cost = async (): Promise<number[]> => {
      await stagesOf(store)
      await world.sleep(100)
      for (const spy of spies) spy.resetCalls()
      strictEqual((await stagesOf(store)).length, 1)
      return spies.map((spy) => spy.callCount())
    }
    const alone = await cost()
    for (const nth of range(0, 20)) {
      const { config } = await server.controller.createReaderGroup(groupConfig(`iot/g-${nth}`, ['iot/raw']))
      const name = { scope: 'iot', readerGroup: `g-${nth}`, groupId: config!.readerGroupId, generation: 0 }
      ok('run' in (await server.controller.startProcessing({ ...name, table: '', outputs: ['iot/else'] })))
    }
    deepStrictEqual(await cost(), alone)
    await streamOf(store, 'iot/raw').group('copy').delete()
    strictEqual((await ask(store, { wantsIsFed: true })).isFed, true)
    await close()
  })
})

test('feeders: only a writer of a stream can hold up its windows', async () => {
  await simulate(1, async (world) => {
    const users = { admin: 'prn::*,READ_UPDATE', guest: 'prn::/scope:own/*,READ_UPDATE' }
    const secured = await securedServer(world, users)
    const group = secured.connect('admin').stream('own/raw').group('g')
    await secured.connect('admin').stream('own/raw').create()
    await group.create()
    const controller = secured.controllerFor('guest')
    const { config } = await secured.server.controller.getReaderGroupConfig({
      scope: 'own',
      readerGroup: 'g',
    } as never)
    const request = {
      scope: 'own',
      readerGroup: 'g',
      groupId: config!.readerGroupId,
      generation: 0,
      table: '',
    }
    ok('run' in (await controller.startProcessing({ ...request, outputs: ['own/out'] })))
    await rejects(controller.startProcessing({ ...request, outputs: ['iot/readings'] }), {
      code: 'permission-denied',
    })
    await secured.close()
  })
})
