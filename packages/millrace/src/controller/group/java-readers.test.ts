import { deepStrictEqual, ok, rejects } from 'node:assert/strict'
import { test } from 'node:test'
import { GroupLog } from '../../client/group/state/log.ts'
import { GroupSynchronizer } from '../../client/group/state/synchronizer.ts'
import { Locations } from '../../client/wire/locations.ts'
import { segmentCalls } from '../../client/wire/segment-client.ts'
import { StorePool } from '../../client/wire/store-pool.ts'
import { valuesOf } from '../../test-support/harness/values.ts'
import { withSite } from '../../test-support/mirrors/one-site.ts'

test(
  'java readers: a restore removes them before they can save a position of the lost history',
  withSite(async (site, { world }) => {
    const [orders, segment] = [site.store.stream('shop/orders'), 'shop/orders/0.#epoch.0']
    await orders.create()
    await orders.group('g').create()
    // Without a store id in its hello, a client counts as Java's.
    const { host } = world.node('java')
    const parts = { host, pool: new StorePool(host), locations: new Locations({ host: 'eu', port: 12_345 }) }
    const newLog = () =>
      new GroupLog(
        { ...parts, segments: segmentCalls(parts) },
        { group: 'shop/g', segment: 'shop/_RGg/0.#epoch.0' },
      )
    const java = new GroupSynchronizer(host, newLog())
    await java.fetch()
    await java.write(() => [
      { kind: 'add-reader', reader: 'r' },
      { kind: 'acquire-segment', reader: 'r', segment },
    ])
    await world.sleep(100)
    await site.backUp('backup')
    await site.restore('backup')
    await orders.writeAll([30, 31])
    const leave = { kind: 'remove-reader', reader: 'r', owned: new Map([[segment, 10]]) } as const
    await java.write(() => [leave])
    const ahead = newLog()
    for (const offset of [java.revision + 100, java.revision])
      await rejects(ahead.append({ kind: 'updates', updates: [leave] }, offset), { code: 'group-not-found' })
    deepStrictEqual(await valuesOf(orders.group('g').reader({ until: 'tail' })), [30, 31])
    await java.write(() => [{ kind: 'add-reader', reader: 'r' }])
    ok(java.state.isReaderOnline('r'))
    parts.pool.close()
  }),
)
