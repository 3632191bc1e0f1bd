/** Runs the recipes of docs/guide/event-time-recipes.md through what the page promises and cannot show. */
import { deepStrictEqual, ok, strictEqual } from 'node:assert/strict'
import { test } from 'node:test'
import { readingsIn } from '../examples/devices/readings.ts'
import { alertOnSilence } from '../examples/devices/silence.ts'
import { cachedLookUp, totalBySite } from '../examples/devices/sites.ts'
import type { Store } from '../src/client/store.ts'
import { startServer } from '../src/server/server.ts'
import { range, valuesOf } from '../src/test-support/harness/values.ts'
import { type App, appOf, MINUTE } from '../src/test-support/harness/windows.ts'
import { CONTROLLER, connect, SEGMENT_STORE } from '../src/test-support/product/crashing-server.ts'
import { simulate } from '../src/testing/sim/simulate.ts'

type Recipe = (store: Store, signal: AbortSignal) => Promise<void>

interface Site extends Pick<App, 'store' | 'startMs' | 'goTo' | 'entries'> {
  /** Writes a reading of 1 watt for each device, with the time of this second. */
  report(seconds: number, ...devices: string[]): Promise<void>
  startWorkers(): void
  stopWorkers(): Promise<void>
  startServer(): Promise<void>
  stopServer(): Promise<void>
}

/** Two workers run the recipe, on an input of two segments. */
async function withTwoWorkers(recipe: Recipe, scenario: (site: Site) => Promise<void>): Promise<void> {
  await simulate(1, async (world) => {
    const listen = { controller: CONTROLLER, segmentStore: SEGMENT_STORE, transport: 'local' } as const
    const serve = () => startServer({ host: world.node('server').host, data: 'data', containers: 1, listen })
    let server = await serve()
    const store = connect(world.node('devices').host)
    const workers = ['w1', 'w2'].map((name) => connect(world.node(name).host))
    const readings = readingsIn(store)
    await readings.create({ scaling: { segments: 2 } })
    const app = await appOf(world, store)
    let stopping = new AbortController()
    let running: Promise<void>[] = []
    const site: Site = {
      ...app,
      async report(seconds, ...devices) {
        await app.goTo(seconds)
        await readings.writeAll(
          devices.map((device) => ({
            device,
            at: new Date(app.startMs + 1000 * seconds).toISOString(),
            watts: 1,
          })),
        )
      },
      startWorkers() {
        stopping = new AbortController()
        running = workers.map((worker) => recipe(worker, stopping.signal))
      },
      async stopWorkers() {
        stopping.abort()
        await Promise.all(running)
      },
      async startServer() {
        server = await serve()
      },
      stopServer: () => server.close(),
    }
    site.startWorkers()
    await scenario(site)
    await site.stopWorkers()
    await Promise.all([store, ...workers].map((one) => one.close()))
    await server.close()
  })
}

/** As `device minute`, with the first silent minute. */
async function alertsOf({ store, startMs }: Site): Promise<string[]> {
  const alerts = store.stream<{ device: string; silentFrom: string }>('iot/alerts')
  const values = await valuesOf(alerts.read({ until: 'tail' }))
  return values.map(({ device, silentFrom }) => `${device} ${(Date.parse(silentFrom) - startMs) / MINUTE}`)
}

test('docs: a silent device gets one alert for each silence, also when the whole stream is silent', () =>
  withTwoWorkers(alertOnSilence, async (site) => {
    await site.report(30, 'lamp', 'oven')
    await site.report(90, 'oven')
    await site.goTo(125)
    deepStrictEqual(await alertsOf(site), [])
    await site.goTo(140)
    deepStrictEqual(await alertsOf(site), ['lamp 1'])
    await site.report(150, 'lamp', 'oven')
    await site.goTo(260)
    deepStrictEqual(await alertsOf(site), ['lamp 1', 'lamp 3', 'oven 3'])
  }))

test('docs: a silent device leaves nothing in the table', () =>
  withTwoWorkers(alertOnSilence, async (site) => {
    await site.report(30, ...range(0, 100).map(String))
    await site.goTo(140)
    strictEqual((await alertsOf(site)).length, 100)
    const entries = await site.entries()
    ok(entries < 20, `${entries} entries`)
  }))

test('docs: workers that were stopped alert only on the device that was silent', () =>
  withTwoWorkers(alertOnSilence, async (site) => {
    await site.report(30, 'lamp', 'oven')
    await site.goTo(40)
    await site.stopWorkers()
    for (const seconds of [90, 150, 210]) await site.report(seconds, 'oven')
    site.startWorkers()
    await site.report(270, 'oven')
    await site.goTo(330)
    deepStrictEqual(await alertsOf(site), ['lamp 1'])
  }))

test('docs: an outage of the server raises no alert for a device whose writes wait for it', () =>
  withTwoWorkers(alertOnSilence, async (site) => {
    await site.report(30, 'lamp', 'oven')
    await site.goTo(50)
    await site.stopWorkers()
    await site.stopServer()
    await site.goTo(200)
    await site.startServer()
    site.startWorkers()
    await site.goTo(215)
    for (const seconds of [90, 150, 210, 270]) await site.report(seconds, 'oven')
    await site.goTo(330)
    deepStrictEqual(await alertsOf(site), ['lamp 1'])
  }))

test('docs: totals by a looked-up site count each reading once, across a restart of the workers', () =>
  withTwoWorkers(totalBySite, async (site) => {
    const sites = site.store.table<string>('iot/sites')
    await sites.put('lamp', 'home')
    await sites.put('oven', 'home')
    await site.report(10, 'lamp', 'oven', 'drill')
    await site.goTo(20)
    await site.stopWorkers()
    await sites.put('lamp', 'shop')
    await site.report(30, 'lamp', 'oven')
    site.startWorkers()
    await site.goTo(80)
    deepStrictEqual(await valuesOf(site.store.stream('iot/per-site').read({ until: 'tail' })), [
      { site: 'home', watts: 3 },
      { site: 'shop', watts: 1 },
      { site: 'unknown', watts: 1 },
    ])
  }))

test('docs: the cache of a look-up keeps answers for a minute, keeps no failure, and has a bound', async (t) => {
  t.mock.timers.enable({ apis: ['Date'] })
  const get = t.mock.fn((_key: string) => Promise.resolve(undefined))
  const lookUp = cachedLookUp({ get } as never)
  get.mock.mockImplementationOnce(() => Promise.reject(new Error('Planned')))
  await lookUp('lamp').catch(() => {})
  await lookUp('lamp')
  await lookUp('lamp')
  strictEqual(get.mock.callCount(), 2)
  t.mock.timers.tick(MINUTE)
  await lookUp('lamp')
  strictEqual(get.mock.callCount(), 3)
  for (const nth of range(0, 10_000)) await lookUp(String(nth))
  await lookUp('lamp')
  strictEqual(get.mock.callCount(), 10_004)
})
