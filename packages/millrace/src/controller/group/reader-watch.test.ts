/** What the server does for the readers of groups whose processes die, compute for long, or are cut off. */
import { deepStrictEqual, ok, rejects, strictEqual } from 'node:assert/strict'
import { test } from 'node:test'
import type { Connection, Network } from '../../base/host.ts'
import { ByteBudget } from '../../base/byte-budget.ts'
import { createStore } from '../../client/store.ts'
import { Locations } from '../../client/wire/locations.ts'
import { connectLocalController } from '../../client/wire/local-controller.ts'
import { createSegmentCalls, segmentCalls } from '../../client/wire/segment-client.ts'
import { StorePool } from '../../client/wire/store-pool.ts'
import { GroupLog } from '../../client/group/state/log.ts'
import type { GroupSynchronizer } from '../../client/group/state/synchronizer.ts'
import { removalOf } from '../../client/group/reader/heartbeats.ts'
import { shownReader } from '../../client/group/reader/reader-id.ts'
import { encodeGroupChange } from '../../protocol/reader-group/group-changes.ts'
import type { GroupUpdate } from '../../protocol/reader-group/group-updates.ts'
import { parseUuid } from '../../protocol/uuid.ts'
import {
  groupHarness,
  type GroupHarness,
  idRange,
  numbered,
  type Order,
  run,
  sorted,
} from '../../testing/harness/group.ts'
import type { World } from '../../testing/sim/world.ts'
import { ReaderWatch } from './reader-watch.ts'
import { GroupMembers } from './members.ts'

/** Waits until the group has only these readers, and returns how long that took. */
async function until(world: World, state: GroupSynchronizer, readers: readonly string[]): Promise<number> {
  const startMs = world.nowMs
  for (;;) {
    await state.fetch()
    if (state.state.readers.map(shownReader).join() === readers.join()) return world.nowMs - startMs
    ok(world.nowMs - startMs < 100_000, `still there: ${state.state.readers.join()}`)
    await world.sleep(50)
  }
}

for (const [place, on, mostMs] of [
  ['the machine of the server are free within a second', 'server', 1000],
  ['another machine are free within 10 s', undefined, 10_000],
] as const)
  test(
    `the segments of a reader that was killed on ${place}`,
    groupHarness(4, async ({ orders, world, client, ordersOf, stateOf }) => {
      await orders.writeAll(numbered(0, 40))
      const { node } = client('victim', on === undefined ? {} : { on })
      const events = ordersOf('victim').group('billing').reader({ id: 'victim' })[Symbol.asyncIterator]()
      await events.next()
      const state = await stateOf('shop/billing')
      node.crash()
      const tookMs = await until(world, state, [])
      ok(tookMs < mostMs, `after ${tookMs} ms`)
      const next = run(orders.group('billing').reader())
      await world.sleep(100)
      deepStrictEqual(sorted(next.seen), idRange(0, 40))
      await next.stop()
    }),
  )

test(
  'thirty readers far away keep their places, although most of what they write comes after a write of somebody else',
  groupHarness(30, async ({ orders, world, ordersOf, diagnostics }) => {
    await orders.create()
    world.network.conditions.latencyMs = 100
    const readers = idRange(0, 30).map((id) => run(ordersOf(`far ${id}`).group('billing').reader()))
    await world.sleep(18_000)
    deepStrictEqual(
      diagnostics.filter(({ kind }) => kind === 'reader-silent'),
      [],
    )
    world.network.conditions.latencyMs = 0.2
    await Promise.all(readers.map((reader) => reader.stop()))
  }),
)

test(
  'a large group writes little while it is idle, and a reader whose machine lost power is removed from it within 10 s',
  groupHarness(20, async ({ orders, world, client, ordersOf, stateOf }) => {
    await orders.create()
    const ids = idRange(10, 30).map(String)
    const readers = ids.map((id) => run(ordersOf(id).group('billing').reader({ id })))
    await world.sleep(20_000)
    const state = await stateOf('shop/billing')
    let writes = 0
    const stopCounting = state.onChange(() => writes++)
    await world.sleep(20_000)
    stopCounting()
    // One each second for all, and one from each reader in 10 s.
    ok(writes > 50 && writes < 70, `${writes} writes`)
    client('10').node.crash({ power: true })
    const startMs = world.nowMs
    while (state.state.readers.length === 20) {
      await world.sleep(100)
      await state.fetch()
    }
    const tookMs = world.nowMs - startMs
    ok(tookMs < 10_000, `after ${tookMs} ms`)
    await Promise.all(readers.slice(1).map((reader) => reader.stop()))
  }),
)

test(
  'readers far away stay in their group when a proxy ends their connections',
  groupHarness(4, async ({ orders, world, ordersOf, stateOf }) => {
    await orders.create()
    world.network.conditions.latencyMs = 100
    const { host } = world.node('far')
    const open = new Set<Connection>()
    const connect: Network['connect'] = async (...call) => {
      const connection = await host.network.connect(...call)
      open.add(connection)
      return connection
    }
    const proxied = { ...host, network: { ...host.network, connect } }
    const controller = connectLocalController(proxied, { host: 'server', port: 9090 })
    const store = createStore({ host: proxied, controller, report: () => undefined })
    const far = run(
      store
        .stream<Order>('shop/orders', { key: ({ customer }) => customer })
        .group('billing')
        .reader({ id: 'far' }),
    )
    await world.sleep(10_000)
    const near = run(ordersOf('near').group('billing').reader({ id: 'near' }))
    await world.sleep(20_000)
    const state = await stateOf('shop/billing')
    const before = state.state.readers
    for (let times = 0; times < 10; times++) {
      for (const connection of open) connection.end()
      open.clear()
      await world.sleep(10_000)
      await state.fetch()
      deepStrictEqual(state.state.readers, before)
    }
    await far.stop()
    await near.stop()
    await store.close()
  }),
)

test(
  'a reader whose machine lost power is removed within 10 s',
  groupHarness(1, async ({ orders, world, client, ordersOf, stateOf }) => {
    await orders.writeAll(numbered(0, 4))
    const other = run(orders.group('billing').reader({ id: 'other' }))
    run(ordersOf('victim').group('billing').reader({ id: 'victim' }))
    await world.sleep(10_000)
    const state = await stateOf('shop/billing')
    client('victim').node.crash({ power: true })
    const tookMs = await until(world, state, ['other'])
    ok(tookMs < 10_000, `after ${tookMs} ms`)
    await other.stop()
  }),
)

test(
  'a reader on another machine keeps its segments while its program computes for minutes',
  groupHarness(1, async ({ orders, world, client, ordersOf, diagnostics }) => {
    await orders.writeAll(numbered(0, 2))
    const events = ordersOf('busy').group('billing').reader()[Symbol.asyncIterator]()
    await events.next()
    const idle = run(orders.group('billing').reader())
    await world.sleep(10_000)
    client('busy').node.compute(290_000)
    await world.sleep(290_000)
    strictEqual((await events.next()).value?.value.id, 1)
    deepStrictEqual(idle.seen, [])
    strictEqual(diagnostics.filter(({ kind }) => kind === 'reader-silent').length, 0)
    await idle.stop()
  }),
)

test(
  'a reader whose process is stopped on another machine, or hangs, loses its segments after 5 minutes',
  groupHarness(1, async ({ orders, world, client, ordersOf, stateOf }) => {
    await orders.writeAll(numbered(0, 4))
    const stopped = run(ordersOf('stopped').group('billing').reader({ id: 'stopped' }))
    // While it is alone, it has nobody to write for.
    await world.sleep(1_000_000)
    const other = run(orders.group('billing').reader({ id: 'other' }))
    const state = await stateOf('shop/billing')
    client('stopped').node.pause()
    await world.sleep(250_000)
    await state.fetch()
    strictEqual(state.state.readers.length, 2)
    await until(world, state, ['other'])
    client('stopped').node.resume()
    await stopped.stop()
    await other.stop()
  }),
)

test(
  'readers stay in their group while connections break again and again',
  groupHarness(2, async ({ orders, world, ordersOf, stateOf }) => {
    await orders.writeAll(numbered(0, 4))
    const readers = ['one', 'two'].map((id) => run(ordersOf(id).group('billing').reader({ id })))
    await world.sleep(5000)
    const state = await stateOf('shop/billing')
    const before = state.state.readers
    for (let times = 0; times < 60; times++) {
      world.network.breakConnections(times % 2 === 0 ? 'one' : 'two')
      await world.sleep(world.random.integer(1500))
    }
    await state.fetch()
    deepStrictEqual(state.state.readers, before)
    for (const reader of readers) await reader.stop()
  }),
)

/** A group with a reader of ours and one of Java's, as which `java` writes to the state. */
function javaScene(
  scenario: (scene: GroupHarness & { readonly java: GroupSynchronizer }) => Promise<void>,
): () => Promise<void> {
  return groupHarness(1, async (scene) => {
    const { orders, world, ordersOf, stateOf } = scene
    await orders.writeAll(numbered(0, 4))
    await ordersOf('java')
      .group('billing')
      .lag()
      .catch(() => undefined)
    const reading = run(orders.group('billing').reader({ id: 'ours' }))
    await world.sleep(100)
    const java = await stateOf('shop/billing', 'java')
    await java.write(() => [{ kind: 'add-reader', reader: 'java' }])
    await scenario({ ...scene, java })
    await reading.stop()
  })
}

test(
  "one of Java's readers is removed within 10 s after its process has died, and stays while its program is slow",
  javaScene(async ({ world, client, stateOf, java }) => {
    await world.sleep(300_000)
    const state = await stateOf('shop/billing')
    for (let times = 0; times < 2; times++) {
      world.network.breakConnections('java')
      await world.sleep(250_000)
      await state.fetch()
      deepStrictEqual(state.state.readers.map(shownReader), ['ours', 'java'])
      const beat = {
        kind: 'update-distance-to-tail',
        reader: 'java',
        distanceMs: 1,
        lastRead: new Map(),
      } as const
      await java.write(() => [beat])
    }
    client('java').node.crash()
    const tookMs = await until(world, state, ['ours'])
    ok(tookMs > 3000 && tookMs < 10_000, `after ${tookMs} ms`)
  }),
)

test(
  "one of Java's readers that died while the server was down is removed after 5 minutes",
  javaScene(async ({ world, client, stateOf, server }) => {
    server.crash()
    client('java').node.crash()
    await server.start()
    await world.sleep(250_000)
    const state = await stateOf('shop/billing')
    deepStrictEqual(state.state.readers.map(shownReader), ['ours', 'java'])
    await until(world, state, ['ours'])
  }),
)

test(
  "one of Java's readers is removed after its process has died, however many others that had before",
  javaScene(async ({ world, client, stateOf, java }) => {
    for (let job = 0; job < 1000; job++) {
      await java.write(() => [{ kind: 'add-reader', reader: `job${job}` }])
      await java.write(() => [{ kind: 'remove-reader', reader: `job${job}`, owned: new Map() }])
    }
    await java.write(() => [{ kind: 'add-reader', reader: 'last' }])
    client('java').node.crash()
    const tookMs = await until(world, await stateOf('shop/billing'), ['ours'])
    ok(tookMs < 11_000, `after ${tookMs} ms`)
  }),
)

test(
  'readers stay in their group when the server is busy for seconds, so that they give up their connections',
  groupHarness(2, async ({ orders, world, ordersOf, stateOf }) => {
    await orders.writeAll(numbered(0, 4))
    const readers = ['one', 'two', 'three'].map((id) => run(ordersOf(id).group('billing').reader({ id })))
    await world.sleep(5000)
    const state = await stateOf('shop/billing')
    const before = state.state.readers
    for (const forMs of [2000, 4000, 7000, 9000, 11_000, 13_000]) {
      world.node('server').compute(forMs)
      await world.sleep(forMs + 10_000)
      await state.fetch()
      deepStrictEqual(state.state.readers, before)
    }
    for (const reader of readers) await reader.stop()
  }),
)

test(
  'a reader that could not tell its group that it was closed is removed, although its process lives',
  groupHarness(1, async ({ orders, world, client, ordersOf, stateOf }) => {
    await orders.writeAll(numbered(0, 4))
    const { store } = client('program', { on: 'server' })
    const reader = ordersOf('program').group('billing').reader()
    await reader[Symbol.asyncIterator]().next()
    world.network.partition(['program'], ['server'])
    await rejects(reader.close(), { code: 'unavailable' })
    await store.close()
    world.network.heal()
    const tookMs = await until(world, await stateOf('shop/billing'), [])
    ok(tookMs < 10_000, `after ${tookMs} ms`)
  }),
)

test(
  'a write of hundreds of thousands of updates costs the server next to nothing',
  javaScene(async ({ java }) => {
    const updates = Array.from(
      { length: 300_000 },
      () => ({ kind: 'remove-outstanding-checkpoints' }) as const,
    )
    await java.write(() => updates)
    await java.write(() => [removalOf('java')])
  }),
)

test(
  'thousands of readers that died while the server was down are removed at once, unless no real group has so many',
  javaScene(async ({ client, server, stateOf, world, orders }) => {
    const invent = async (group: string, count: number): Promise<void> => {
      const reader = run(orders.group(group).reader())
      await world.sleep(100)
      await reader.stop()
      const java = await stateOf(`shop/${group}`, 'java')
      await java.write(() => idRange(0, count).map((id) => ({ kind: 'add-reader', reader: `java${id}` })))
    }
    await invent('real', 3000)
    await invent('invented', 6000)
    server.crash()
    client('java').node.crash()
    await server.start()
    /** How many readers the group has in the next minutes, one after the other. */
    const sizesOf = async (group: string): Promise<readonly number[]> => {
      const state = await stateOf(`shop/${group}`, 'late')
      await state.write(() => [{ kind: 'add-reader', reader: 'late' }])
      const sizes = new Set([state.state.readers.length])
      state.onChange(() => sizes.add(state.state.readers.length))
      await world.sleep(400_000)
      return [...sizes]
    }
    deepStrictEqual(await Promise.all([sizesOf('real'), sizesOf('invented')]), [[3001, 1], [6001]])
  }),
)

test(
  'when the readers of all groups together take too much memory, only the largest group is no longer watched',
  groupHarness(
    1,
    async ({ orders, stateOf, world }) => {
      const locations = new Locations(async () => ({ host: 'server', port: 12_345 }))
      const watch = new ReaderWatch(world.node('server').host, locations, 60_000)
      const line = { isAnswered: async () => true }
      const states = []
      for (const [group, count] of [
        ['small', 2],
        ['large', 118],
        ['last', 2],
      ] as const) {
        const reader = run(orders.group(group).reader())
        await world.sleep(100)
        await reader.stop()
        const state = await stateOf(`shop/${group}`)
        const updates = idRange(0, count).map((id) => ({ kind: 'add-reader', reader: `${id}` }) as const)
        await state.write(() => updates)
        const segment = `shop/_RG${group}/0.#epoch.0`
        watch.wrote(line, { segment, events: eventOf(updates), isOvertaken: false })
        states.push(state)
      }
      watch.closed(line, 'client')
      await world.sleep(60_000)
      for (const state of states) await state.fetch()
      deepStrictEqual(
        states.map(({ state }) => state.readers.length),
        [0, 118, 0],
      )
      watch.close()
    },
    { watchesReaders: false },
  ),
)

test(
  'thousands of groups in one scope leave room for those of others',
  groupHarness(
    1,
    async ({ orders, stateOf, world }) => {
      let asked = 0
      const locations = new Locations(async () => (asked++, { host: 'server', port: 12_345 }))
      const watch = new ReaderWatch(world.node('server').host, locations)
      const updates = [{ kind: 'add-reader', reader: 'java' }] as const
      const write = (segment: string): { isAnswered(): Promise<boolean> } => {
        const line = { isAnswered: async () => true }
        watch.wrote(line, { segment, events: eventOf(updates), isOvertaken: false })
        return line
      }
      for (let nth = 0; nth < 5000; nth++) write(`greedy/_RG${nth}/0.#epoch.0`)
      await world.sleep(1000)
      strictEqual(asked, 3072)
      await orders.group('billing').create()
      const state = await stateOf('shop/billing')
      await state.write(() => updates)
      watch.closed(write('shop/_RGbilling/0.#epoch.0'), 'client')
      await world.sleep(60_000)
      await state.fetch()
      deepStrictEqual(state.state.readers, [])
      watch.close()
    },
    { watchesReaders: false },
  ),
)

test(
  'thousands of readers that one user has invented take turns for their heartbeats, in whatever scopes, and those of others do not',
  groupHarness(
    1,
    async ({ client, stateOf, world }) => {
      const { store } = client('app')
      const locations = new Locations(async () => ({ host: 'server', port: 12_345 }))
      const watch = new ReaderWatch(world.node('server').host, locations)
      const invent = async (user: string, name: string, count: number) => {
        const [scope, group] = name.split('/') as [string, string]
        await store.stream(`${scope}/events`, { key: null, create: {} }).group(group).create()
        const state = await stateOf(name)
        const updates = idRange(0, count).map(
          (id) => ({ kind: 'add-reader', reader: `${id}@millrace` }) as const,
        )
        await state.write(() => updates)
        const segment = `${scope}/_RG${group}/0.#epoch.0`
        watch.wrote(
          { user, isAnswered: async () => true },
          { segment, events: eventOf(updates), isOvertaken: false },
        )
        return async (): Promise<number> => {
          let writes = 0
          const stopCounting = state.onChange(() => writes++)
          await state.fetch()
          stopCounting()
          return writes
        }
      }
      const greedy = []
      for (const nth of idRange(0, 8)) greedy.push(await invent('greedy', `s${nth % 4}/g${nth}`, 1000))
      const modest = await invent('modest', 's0/billing', 700)
      await world.sleep(12_500)
      watch.close()
      for (const writes of await Promise.all(greedy.map((count) => count())))
        ok(writes >= 3 && writes <= 9, `${writes} writes`)
      ok((await modest()) >= 12)
      // Whoever listens reads on by itself, and that has to end before the server does.
      await world.sleep(1000)
    },
    { watchesReaders: false },
  ),
)

test(
  'readers on a machine that does not answer keep no others from their turn for heartbeats',
  groupHarness(
    1,
    async ({ world }) => {
      const locations = new Locations(async () => ({ host: 'server', port: 12_345 }))
      const watch = new ReaderWatch(world.node('server').host, locations)
      const asked = new Set<string>()
      for (const nth of idRange(0, 4)) {
        const isAnswered = async (): Promise<boolean> => !asked.add(`g${nth}`)
        const updates = idRange(0, 1000).map(
          (id) => ({ kind: 'add-reader', reader: `${id}@millrace`.padEnd(100) }) as const,
        )
        watch.wrote(
          { isAnswered },
          { segment: `shop/_RGg${nth}/0.#epoch.0`, events: eventOf(updates), isOvertaken: false },
        )
      }
      await world.sleep(4500)
      watch.close()
      strictEqual(asked.size, 4)
    },
    { watchesReaders: false },
  ),
)

test(
  'a group whose state can never be read is not tried for ever',
  groupHarness(
    1,
    async ({ orders, world }) => {
      await orders.group('billing').create()
      const { host } = world.node('server')
      const store = { host: 'server', port: 12_345 }
      const segment = 'shop/_RGbilling/0.#epoch.0'
      const segments = createSegmentCalls({ host, locate: store })
      const attributeId = parseUuid('7df9a874-246c-c9d6-9397-cdd19ead68c5')
      const expected = await segments.attribute(segment, attributeId)
      await segments.updateAttribute(segment, { attributeId, value: 2 ** 40, expected })
      await segments.close()
      let connections = 0
      const network: Network = {
        ...host.network,
        connect: (...to) => (connections++, host.network.connect(...to)),
      }
      const watch = new ReaderWatch({ ...host, network }, new Locations(store))
      const line = { isAnswered: async () => true }
      watch.wrote(line, {
        segment,
        events: eventOf([{ kind: 'add-reader', reader: 'java' }]),
        isOvertaken: false,
      })
      watch.closed(line, 'client')
      await world.sleep(60_000)
      ok(connections > 0 && connections < 10, `${connections} connections`)
      watch.close()
    },
    { watchesReaders: false },
  ),
)

test(
  'a few changes of a group are read while large ones of others hold all memory for those',
  groupHarness(1, async ({ orders, world }) => {
    await orders.group('billing').create()
    const { host } = world.node('server')
    const connections = {
      host,
      pool: new StorePool(host),
      locations: new Locations({ host: 'server', port: 12_345 }),
    }
    const [changes, fewChanges] = [
      new ByteBudget({ bytesMax: 2 ** 20 }),
      new ByteBudget({ bytesMax: 2 ** 20 }),
    ]
    await changes.acquire(changes.bytesMax)
    const parts = { ...connections, segments: segmentCalls(connections), changes, fewChanges }
    const log = new GroupLog(parts, { group: 'shop/billing', segment: 'shop/_RGbilling/0.#epoch.0' })
    const read = new GroupMembers(host, log).update(() => []).then(() => 'read')
    strictEqual(await Promise.race([read, world.sleep(1000)]), 'read')
    connections.pool.close()
  }),
)

function eventOf(updates: readonly GroupUpdate[]): readonly Uint8Array[] {
  const payload = encodeGroupChange({ kind: 'updates', updates })
  const header = Buffer.alloc(8)
  header.writeInt32BE(payload.length, 4)
  return [header, payload]
}
