import { deepStrictEqual, doesNotMatch, match, ok, strictEqual } from 'node:assert/strict'
import { test, type TestContext } from 'node:test'
import { inspect } from 'node:util'
import { StuckEvents } from '../../protocol/reader-group/stuck-events.ts'
import type { Stream } from '../../client/stream.ts'
import { AutoScaler } from '../../controller/autoscale/auto-scaler.ts'
import { type Activity, showProblem } from '../../protocol/admin/activity.ts'
import { SimCluster } from '../../test-support/cluster/sim-cluster.ts'
import { withServer } from '../../test-support/harness/command-line.ts'
import { answer, serveHttp } from '../../test-support/harness/http.ts'
import { securedServer } from '../../test-support/harness/secured-server.ts'
import type { World } from '../../testing/sim/world.ts'
import { simulate } from '../../testing/sim/simulate.ts'
import { Metrics } from '../monitoring/metrics.ts'
import type { Server } from '../running.ts'
import { Listing } from './listing.ts'

/** The series of problems on all these servers. */
async function seriesOf(servers: Iterable<Server>): Promise<string[]> {
  const series: string[] = []
  for (const server of servers) {
    const metrics = new Metrics(server)
    series.push(...(String(await metrics.page()).match(/^millrace_\w+_problem\{.*/gm) ?? []))
    await metrics.close()
  }
  return series
}

test('problems: each node of a cluster shows those of a group, and one has their series', async () => {
  await simulate(1, async (world) => {
    const cluster = new SimCluster(world, { containers: 4 })
    for (const name of ['a', 'b']) await cluster.start(name)
    const store = cluster.client('worker')
    const orders = store.stream<number>('shop/new_orders', { key: null })
    await orders.write(1)
    const [group, handled] = [orders.group('the_bills'), Promise.withResolvers<void>()]
    const consuming = group.consume(() => handled.promise, { until: 'tail' })
    await world.sleep(70_000)
    const { problems } = await group.lag()
    match(problems.join(), /^handler-stuck: .*group skip shop\/the_bills 'shop\/new/)
    for (const server of cluster.servers.values()) {
      const activity = await server.connectController().getActivity({})
      deepStrictEqual(activity.problems.map(showProblem), problems)
      deepStrictEqual(activity.problems[0]!.group, { type: 'reader', name: 'shop/the_bills' })
    }
    deepStrictEqual(await seriesOf(cluster.servers.values()), [
      'millrace_group_problem{scope="shop",group="the_bills",problem="handler-stuck"} 1',
    ])
    handled.resolve()
    await consuming
    deepStrictEqual(await seriesOf(cluster.servers.values()), [])
    await store.close()
    for (const name of ['a', 'b']) await cluster.stop(name)
  })
})

test('problems: a long list keeps those of the group that the query names', async () => {
  await simulate(1, async (world) => {
    const groups = Array.from({ length: 3000 }, (_, nth) => ({
      type: 'reader' as const,
      name: `shop/g${nth}`,
      resource: undefined,
      streams: [],
      readers: 2,
      lag: nth,
      lagMs: 3_600_000,
      problems: [{ code: 'handler-stuck', severity: 'warning' as const, summary: `g${nth}`, remedy: '' }],
    }))
    const lists = { sizes: [], rates: [], groups, costMs: 0 }
    const listing = await Listing.of(world.node('console').host.clock, [lists], undefined)
    const { problems, groups: rows } = await listing.select({ group: 'shop/g7' }, undefined)
    deepStrictEqual(
      problems.map(({ summary }) => summary),
      ['g7', 'g2999', 'g2998', 'g2997', 'g2996'],
    )
    ok(!JSON.stringify(rows).includes('problems'))
    strictEqual(rows.total, 1)
  })
})

const SECRET = 'card-4111'
const ORDERS = 'prn::/scope:shop/stream:orders'

/** Writes 100 events a second. */
async function write(
  world: World,
  stream: Stream<string>,
  seconds: number,
  keyOf: (nth: number) => string,
): Promise<void> {
  for (let second = 0; second < seconds; second++) {
    await stream.writeAll(Array.from({ length: 100 }, (_, nth) => keyOf(100 * second + nth)))
    await world.sleep(1000)
  }
}

test('problems: only a caller with `read` gets a hot key, also through an alias, until the key cools', async () => {
  await simulate(1, async (world) => {
    const logged: unknown[] = []
    const users = {
      admin: 'prn::*,READ_UPDATE',
      reader: `${ORDERS},READ`,
      writer: `${ORDERS},WRITE`,
      other: 'prn::/scope:web,READ',
    }
    const secured = await securedServer(world, users, { onEvent: (event) => void logged.push(event) })
    const admin = secured.connect('admin')
    const orders = admin.stream<string>('shop/orders', { key: (key) => key })
    await orders.create({ scaling: { eventsPerSecond: 20 } })
    await admin.alias('shop/latest').point('orders')
    await write(world, orders, 50, () => SECRET)
    deepStrictEqual((await orders.info()).problems, [])
    await write(world, orders, 40, () => SECRET)
    // The writer asks between two who may read, because they all share one listing.
    for (const [user, key] of [
      ['reader', SECRET],
      ['writer', undefined],
      ['admin', SECRET],
    ]) {
      const { problems } = await secured.controllerFor(user).getActivity({})
      deepStrictEqual(
        problems.map(({ code, stream, hotKey }) => [code, stream, hotKey?.segment, hotKey?.key]),
        [['hot-key', 'shop/orders', '0.#epoch.0', key]],
      )
      const store = secured.connect(user)
      const infos = await Promise.all(['orders', 'latest'].map((name) => store.stream(`shop/${name}`).info()))
      for (const texts of [problems.map(showProblem), ...infos.map((info) => info.problems)]) {
        match(texts.join(), /^hot-key: The segment shop\/orders\/0 has .*hot key/)
        strictEqual(texts.join().includes(SECRET), key !== undefined)
      }
    }
    deepStrictEqual((await secured.controllerFor('other').getActivity({})).problems, [])
    deepStrictEqual(await seriesOf([secured.server]), [
      'millrace_stream_problem{scope="shop",stream="orders",problem="hot-key"} 1',
    ])
    ok(!inspect(logged, { depth: null, maxArrayLength: null }).includes(SECRET))
    await world.sleep(30_000)
    const { problems } = await secured.controllerFor('admin').getActivity({})
    deepStrictEqual(
      [problems, (await orders.info()).problems, await seriesOf([secured.server])],
      [[], [], []],
    )
    await secured.close()
  })
})

test('problems: each node of a cluster shows a refused split, until the quota is raised', async () => {
  await simulate(1, async (world) => {
    const cluster = new SimCluster(world, { containers: 4 })
    for (const name of ['a', 'b']) await cluster.start(name)
    const store = cluster.client('writer')
    const orders = store.stream<string>('shop/new_orders', { key: (key) => key })
    await orders.create({ scaling: { eventsPerSecond: 70 } })
    await store.scope('shop').update({ quota: { segments: 1, graceMs: 0 } })
    await write(world, orders, 40, String)
    const { problems } = await orders.info()
    match(problems.join(), /^split-refused: The stream shop\/new_orders needs more segments.*quota/)
    for (const server of cluster.servers.values())
      deepStrictEqual((await server.connectController().getActivity({})).problems.map(showProblem), problems)
    deepStrictEqual(await seriesOf(cluster.servers.values()), [
      'millrace_stream_problem{scope="shop",stream="new_orders",problem="split-refused"} 1',
    ])
    await store.scope('shop').update({ quota: { segments: 10 } })
    await write(world, orders, 20, String)
    deepStrictEqual([(await orders.info()).problems, await seriesOf(cluster.servers.values())], [[], []])
    await store.close()
    for (const name of ['a', 'b']) await cluster.stop(name)
  })
})

/** A real hot key takes a minute, and these servers run in real time. */
function giveHotKey(t: TestContext, key: string): void {
  const problem = {
    code: 'hot-key',
    segment: '0',
    range: { low: 0, high: 1 },
    load: '9 events/s',
    key,
  } as const
  t.mock.method(AutoScaler.prototype, 'problemsOf', () => [problem])
  t.mock.method(AutoScaler.prototype, 'problems', () => [{ scope: 'shop', stream: 'orders', ...problem }])
}

test('problems: no route of HTTP gives a hot key to a caller without `read`', async (t) => {
  const users = { reader: `${ORDERS},READ`, writer: `${ORDERS},WRITE`, monitor: 'prn::/,READ' }
  const { call, store } = await serveHttp(t, { users })
  await store.stream('shop/orders').create()
  giveHotKey(t, SECRET)
  for (const path of ['/api/streams/shop/orders', '/api/activity'])
    for (const as of ['reader', 'writer']) {
      const body = JSON.stringify(await answer(call(path, { as })))
      deepStrictEqual(
        [body.includes('hot-key'), body.includes(SECRET)],
        [true, as === 'reader'],
        `${as} ${path}`,
      )
    }
  deepStrictEqual(
    (await answer<Activity>(call('/api/activity', { as: 'monitor' }))).problems.filter(
      ({ hotKey }) => hotKey,
    ),
    [],
  )
  const page = await (await call('/metrics', { as: 'monitor' })).text()
  deepStrictEqual([page.includes('problem="hot-key"'), page.includes(SECRET)], [true, false])
})

test('problems: commands escape and shorten a hot key, and do not take it for a name', (t) =>
  withServer(async (run) => {
    await run(['stream', 'create', 'shop/orders'])
    giveHotKey(t, `a.--b 1.#epoch.2\n\u001b[2J\u009b\u202e${'x'.repeat(150)}`)
    for (const command of ['stream describe shop/orders', 'top --once']) {
      const { stdout } = await run(command.split(' '))
      match(stdout, /hot key "a\.--b 1\.#epoch\.2\\n\\u001b\[2J\\u009b\\u202ex{37}…", which no split/)
      doesNotMatch(stdout, /[^\n\P{C}]/u)
    }
  })())

const STUCK = {
  reader: 'w1',
  segment: 'shop/orders/0.#epoch.0',
  offset: 0,
  pointer: 'shop/orders/0.#epoch.0:0-9',
}

test('problems: commands print the skip of a stuck event', (t) =>
  withServer(async (run) => {
    for (const command of ['stream create shop/orders', 'group create shop/billing shop/orders'])
      await run(command.split(' '))
    t.mock.method(StuckEvents.prototype, 'current', () => [STUCK])
    for (const command of ['group describe shop/billing', 'top --once'])
      ok(
        (await run(command.split(' '))).stdout.includes(`group skip shop/billing '${STUCK.pointer}'`),
        command,
      )
  })())

test('problems: HTTP describes those of a group', async (t) => {
  const { call, store } = await serveHttp(t)
  const group = store.stream('shop/orders', { create: {} }).group('billing')
  await group.create()
  t.mock.method(StuckEvents.prototype, 'current', () => [STUCK])
  const { lag } = await answer<{ lag: { problems: string[] } }>(call('/api/groups/shop/billing'))
  match(lag.problems.join(), /^handler-stuck: The reader w1 /)
})
