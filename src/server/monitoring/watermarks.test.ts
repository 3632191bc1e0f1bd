import { deepStrictEqual, ok, strictEqual } from 'node:assert/strict'
import { test } from 'node:test'
import type { Store } from '../../client/store.ts'
import { withThreeNodes } from '../../test-support/cluster/failovers.ts'
import { range } from '../../test-support/harness/values.ts'
import { type App, appOf, MINUTE, type Overrides, startCounting } from '../../test-support/harness/windows.ts'
import { SimSites } from '../../test-support/mirrors/sim-sites.ts'
import { simulate } from '../../testing/sim/simulate.ts'
import type { Server } from '../server.ts'
import { Metrics } from './metrics.ts'

const HEALTHY = 'waits for newer events'
const IN_GRACE = 'waits for the grace'
const DAY_S = 24 * 3600

async function gaugesOf(servers: Iterable<Server>): Promise<number[]> {
  const values: number[] = []
  for (const server of servers) {
    const metrics = new Metrics(server)
    const { samples } =
      (await metrics.collect()).find(({ name }) => name === 'group_watermark_lag_seconds') ?? {}
    for (const { value } of samples ?? []) values.push(value as number)
    await metrics.close()
  }
  return values
}

/** The gauge may differ from `seconds` by the 2 s that a round of the closer and the requests take. */
async function expectOf(
  store: Store,
  servers: Iterable<Server>,
  status: string,
  seconds: number,
): Promise<void> {
  const gauges = await gaugesOf(servers)
  const { watermarkStatus } = await store.stream('iot/readings').group('count').lag()
  strictEqual(watermarkStatus?.replace(/, until .*/, ''), status)
  strictEqual(gauges.length, 1)
  ok(Math.abs(gauges[0]! - seconds) <= 2, `The gauge is ${gauges[0]}, not ${seconds}`)
}

interface Watched extends App {
  readonly sites: SimSites
  start(overrides?: Overrides): () => Promise<void>
  expect(status: string, seconds: number): Promise<void>
}

function watched(scenario: (app: Watched) => Promise<void>, names = ['eu']): () => Promise<void> {
  return async () => {
    await simulate(1, async (world) => {
      const sites = await SimSites.start(world, names)
      const { store, server } = sites.at('eu')
      await store.stream('iot/readings').create({ scaling: { segments: 1 } })
      await scenario({
        ...(await appOf(world, store)),
        sites,
        start: (overrides) => startCounting(store, { id: 'w1', ...overrides }),
        expect: (status, seconds) => expectOf(store, [server], status, seconds),
      })
      await sites.close()
    })
  }
}

/** A handler that waits until `release` is called. */
function hanging(): { handler: () => Promise<void>; release: () => void } {
  const { promise, resolve } = Promise.withResolvers<void>()
  return { handler: () => promise, release: () => resolve() }
}

test(
  'watermark: other groups have no status and no gauge',
  watched(async ({ store, readings, group, write, sites }) => {
    await write('a', 0)
    await group.process(() => undefined, { until: 'tail' })
    await readings.group('plain').create()
    for (const name of ['count', 'plain'])
      ok(!('watermarkStatus' in (await store.stream('iot/readings').group(name).lag())))
    deepStrictEqual(await gaugesOf([sites.at('eu').server]), [])
  }),
)

for (const [sizeMs, graceMs] of [
  [MINUTE, 0],
  [60 * MINUTE, 10_000],
  [1000, 60 * MINUTE],
  [MINUTE, Number.MAX_SAFE_INTEGER],
] as const)
  test(
    `watermark: a busy group with sizeMs ${sizeMs} and graceMs ${graceMs} has no lag, nor has it once the stream is quiet`,
    watched(async ({ goTo, write, start, expect }) => {
      const stop = start({ sizeMs, graceMs })
      const statusAt = (second: number): string =>
        graceMs > 10_000 && 1000 * second > sizeMs ? IN_GRACE : HEALTHY
      for (let second = 0; second < 80; second++) {
        await goTo(second)
        await write('a', second)
        if (second % 7 === 3) await expect(statusAt(second), 0)
      }
      await goTo(200)
      await expect(statusAt(200), 0)
      await stop()
    }),
  )

test(
  'watermark: without workers, the lag rises from when a window is due, or from an unprocessed event',
  watched(async ({ group, goTo, write, count, expect }) => {
    await write('a', 0)
    await count()
    strictEqual((await group.lag()).watermark, undefined)
    await expect('no worker is running', 0)
    await goTo(20)
    await count()
    await goTo(170)
    await expect('no worker is running', 100)
    await count()
    await expect('no worker is running', 0)
    await write('a', 170)
    await goTo(200)
    await expect('no worker is running', 30)
  }),
)

test(
  'watermark: the status names the segment with the oldest unprocessed event, and its reader',
  watched(async ({ readings, goTo, write, start, expect }) => {
    const { handler, release } = hanging()
    const stop = start({ onUncounted: handler })
    await write('a', DAY_S)
    await goTo(15)
    await readings.scale(2)
    await write('b', 15)
    await goTo(40)
    await expect('waits for segment 0 of reader w1', 40)
    release()
    await goTo(55)
    await expect(HEALTHY, 0)
    await stop()
  }),
)

test(
  'watermark: the status says that a segment has no reader',
  watched(async ({ world, sites, goTo, write, start, expect }) => {
    const stop = start()
    await write('a', 0)
    await goTo(5)
    const node = world.node('worker')
    startCounting(sites.at('eu').clientOn(node.host), { id: 'w2' })
    await goTo(10)
    node.pause()
    await stop()
    await write('a', 10)
    await goTo(22)
    await expect('waits for segment 0, which has no reader', 12)
    node.crash()
  }),
)

test(
  'watermark: the lag rises in a quiet stream whose only worker is frozen, and then killed',
  watched(async ({ world, sites, goTo, write, expect }) => {
    const node = world.node('worker')
    startCounting(sites.at('eu').clientOn(node.host), { id: 'w1' })
    await write('a', 0)
    await goTo(65)
    node.pause()
    await goTo(85)
    await expect('waits for reader w1, which closes the windows', 15)
    node.crash()
    await goTo(470)
    await expect('no worker is running', 400)
  }),
)

test(
  'watermark: the lag rises while onClose hangs, although events are processed',
  watched(async ({ goTo, write, start, expect }) => {
    const { handler, release } = hanging()
    const stop = start({ onClose: handler })
    for (let second = 0; second <= 110; second += 10) {
      await goTo(second)
      await write('a', second)
    }
    await expect('waits for onClose', 40)
    release()
    await goTo(115)
    await expect(HEALTHY, 0)
    await stop()
  }),
)

test(
  'watermark: the open windows of an import are not overdue before the silence would close them',
  watched(async ({ goTo, write, start, expect }) => {
    const stop = start({ graceMs: 2 * MINUTE })
    await write('a', -365 * DAY_S)
    await goTo(100)
    await expect(IN_GRACE, 0)
    await stop()
    await goTo(280)
    await expect('no worker is running', 100)
  }),
)

test(
  'watermark: the lag of an import falls while its windows close, so that it raises no alert',
  watched(async ({ world, sites, readings, reading, goTo, start, expect }) => {
    await readings.writeAll(range(0, 10).map((nth) => reading('a', (nth - 10) * DAY_S)))
    const stop = start({ onClose: () => world.sleep(10_000) })
    const gauges: number[] = []
    for (const second of [30, 55, 80]) {
      await goTo(second)
      gauges.push(...(await gaugesOf([sites.at('eu').server])))
    }
    ok(gauges[0]! > gauges[1]! && gauges[1]! > gauges[2]! && gauges[2]! > DAY_S, gauges.join(' '))
    await goTo(200)
    await expect(HEALTHY, 0)
    await stop()
  }),
)

test(
  'watermark: a longer grace makes no window overdue',
  watched(async ({ goTo, write, count, start, expect }) => {
    await write('a', 0)
    await goTo(20)
    await count()
    const stop = start({ graceMs: 60 * MINUTE })
    await goTo(200)
    await expect(IN_GRACE, 0)
    await stop()
  }),
)

test(
  'watermark: the status names a mirror that lags',
  watched(
    async ({ goTo, write, sites }) => {
      const [eu, us] = [sites.at('eu'), sites.at('us')]
      await eu.store.site('us').add({ uri: us.uri })
      await us.store.site('eu').add({ uri: eu.uri })
      await us.store.mirror('iot/readings').create({ from: 'eu', groups: false })
      await write('a', 0)
      const stop = startCounting(us.store)
      await goTo(30)
      await expectOf(us.store, [us.server], HEALTHY, 0)
      sites.cut('eu', 'us')
      await goTo(170)
      await expectOf(us.store, [us.server], 'waits for the mirror iot/readings', 100)
      await stop()
    },
    ['eu', 'us'],
  ),
)

test('watermark: one node of a cluster has the gauge, also after a fail-over', () =>
  withThreeNodes(async ({ world, cluster, store, replaceController }) => {
    const { goTo, write } = await appOf(world, store)
    const stop = startCounting(store)
    await write('a', 0)
    await goTo(20)
    await expectOf(store, cluster.servers.values(), HEALTHY, 0)
    await stop()
    await replaceController('kill')
    await goTo(100)
    await expectOf(store, cluster.servers.values(), 'no worker is running', 30)
  }))
