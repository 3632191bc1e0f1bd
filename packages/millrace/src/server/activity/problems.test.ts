import { deepStrictEqual, match, ok, strictEqual } from 'node:assert/strict'
import { test } from 'node:test'
import { deferred } from '../../base/concurrency/deferred.ts'
import { showFinding } from '../../protocol/admin/activity.ts'
import { SimCluster } from '../../test-support/cluster/sim-cluster.ts'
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
    const [group, handled] = [orders.group('the_bills'), deferred<void>()]
    const consuming = group.consume(() => handled.promise, { until: 'tail' })
    await world.sleep(70_000)
    const { problems } = await group.lag()
    match(problems.join(), /^handler-stuck: .*group skip shop\/the_bills 'shop\/new/)
    for (const server of cluster.servers.values()) {
      const activity = await server.connectController().getActivity({})
      deepStrictEqual(activity.problems.map(showFinding), problems)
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
      problems: [{ code: 'handler-stuck', summary: `g${nth}`, remedy: '' }],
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
