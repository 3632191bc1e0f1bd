import { deepStrictEqual, match, ok, rejects, strictEqual } from 'node:assert/strict'
import { test } from 'node:test'
import { BRIEF_KEY_MS, BRIEF_KEY_PREFIX } from '../../client/brief-keys.ts'
import { contextOf, createStore } from '../../client/store.ts'
import { upgradeStore } from '../../maintenance/upgrade.ts'
import { VERSION, writeIdentity } from '../../segment-store/identity.ts'
import { startServer } from '../../server/server.ts'
import { range, readAll } from '../../test-support/harness/values.ts'
import { sized } from '../../test-support/size.ts'
import { simulate } from '../../testing/sim/simulate.ts'
import type { World } from '../../testing/sim/world.ts'
import { testStore } from '../../testing/test-store/test-store.ts'
import { HASH_INDEX, TEXT_INDEX } from './key-tables.ts'
import { Transactions } from './transactions.ts'

const KEPT_MS = 60_000
const HOURS = { limitMs: 4 * 3_600_000 }
const FULL = { code: 'memory-full', message: /shop\/log takes no new idempotency key.*`idempotencyMs`/ }

async function start(world: World, { keysBytesMax = Infinity, version = VERSION } = {}) {
  const { host } = world.node('a')
  if (version < VERSION) {
    await host.disk.makeDirectory('data')
    const identity = { storeId: host.random.bytes(16), containers: 1, version }
    await writeIdentity({ disk: host.disk, directory: 'data' }, identity)
  }
  const server = await startServer({
    host,
    data: 'data',
    containers: 1,
    transactions: { keysBytesMax, keysKeptMs: KEPT_MS },
  })
  const controller = server.connectController()
  const store = createStore({ host: server.host, controller })
  const log = store.stream<number>('shop/log', { key: null, create: {} })
  const tableOf = (name: string) => server.store.containerOf(name).find(name)?.table
  const indexed = (index = HASH_INDEX): string[] =>
    [...(tableOf(index)?.from(0) ?? [])].map(({ key }) => key.toString())
  /** Writes under this key, and resolves with whether that stored an event. */
  const isNew = async (n: number, prefix = ''): Promise<boolean> => {
    const before = await log.cut('tail')
    await log.write(n, { idempotencyKey: `${prefix}${n}` })
    await world.sleep(100)
    return before !== (await log.cut('tail'))
  }
  const problems = async (): Promise<string[]> =>
    (await controller.getActivity({})).problems.map(({ code, severity }) => `${severity} ${code}`)
  const close = () => store.close().then(() => server.close())
  return { store, log, indexed, tableOf, isNew, problems, close }
}

test('idempotency keys: a full share refuses only new keys of its scope, also after a restart, until the advice is followed', async () => {
  await simulate(
    1,
    async (world) => {
      // The scope's share is a table with 20 keys.
      const options = { keysBytesMax: 6500 }
      const first = await start(world, options)
      await first.log.create({ idempotencyMs: 7_200_000 })
      for (const n of range(0, 14)) await first.isNew(n)
      deepStrictEqual((await first.log.info()).problems, [])
      await first.isNew(14)
      deepStrictEqual(await first.problems(), ['warning idempotency-keys-high'])
      match((await first.log.info()).problems.join(), /scope shop.* 83% .*idempotencyMs/)
      for (const n of range(15, 20)) await first.isNew(n)
      await rejects(first.isNew(20), FULL)
      await first.close()

      const { store, log, isNew, problems, close } = await start(world, options)
      await world.sleep(3_700_000)
      await rejects(isNew(20), FULL)
      deepStrictEqual(await problems(), ['critical idempotency-keys-high'])
      for (const n of range(0, 20)) strictEqual(await isNew(n), false)
      await store.stream('other/log').write(1, { idempotencyKey: '1' })
      await log.update({ idempotencyMs: 600_000 })
      await world.sleep(61_000)
      deepStrictEqual([await isNew(20), (await log.info()).problems], [true, []])
      deepStrictEqual(await readAll(log), range(0, 21))
      await close()
    },
    HOURS,
  )
})

test('idempotency keys: they expire without a client, and go away with their stream', async () => {
  await simulate(
    1,
    async (world) => {
      const first = await start(world)
      await first.isNew(0)
      await world.sleep(KEPT_MS - 1000)
      strictEqual(await first.isNew(0), false)
      await world.sleep(2000)
      strictEqual(await first.isNew(0), true)
      const [table = ''] = first.indexed()
      deepStrictEqual(
        [...first.tableOf(table)!.from(0)].map(({ key, value }) => [key.toString('hex'), value.length]),
        [['5feceb66ffc86f38d952786c6d696c79', 22]],
      )
      await first.close()

      const { log, isNew, indexed, tableOf, close } = await start(world)
      await world.sleep(3_601_000)
      deepStrictEqual([indexed(), tableOf(table)], [[], undefined])
      await isNew(1)
      deepStrictEqual(indexed(), [table])
      await log.delete()
      deepStrictEqual([indexed(), tableOf(table)], [[], undefined])
      await close()
    },
    HOURS,
  )
})

test("idempotency keys: they hold for the stream's time, and those of pages for 10 minutes", async () => {
  for (const version of [11, VERSION])
    await simulate(
      1,
      async (world) => {
        const { log, isNew, close } = await start(world, { version })
        const areNew = async (): Promise<boolean[]> => [await isNew(0), await isNew(1, BRIEF_KEY_PREFIX)]
        await rejects(log.create({ idempotencyMs: 999 }), { code: 'invalid-argument', message: /999/ })
        await log.create({ idempotencyMs: 3_600_000 })
        await log.update({ tags: { a: 'b' } })
        strictEqual((await log.info()).policy.idempotencyMs, 3_600_000)
        await areNew()
        await world.sleep(BRIEF_KEY_MS)
        deepStrictEqual(await areNew(), [false, false])
        await world.sleep(60_000)
        deepStrictEqual(await areNew(), [false, true])
        await log.update({ idempotencyMs: null })
        strictEqual((await log.info()).policy.idempotencyMs, undefined)
        await world.sleep(2 * KEPT_MS)
        deepStrictEqual(await areNew(), [true, false])
        await close()
      },
      HOURS,
    )
})

test('idempotency keys: in a store of format 11, each write of a tick has its own transaction', async (t) => {
  await simulate(1, async (world) => {
    const { store, log, close } = await start(world, { version: 11 })
    await log.create()
    const commit = t.mock.method(contextOf(store).controller, 'commitTransaction')
    await Promise.all([0, 1, 2].map((n) => log.write(n, { idempotencyKey: `${n}` })))
    deepStrictEqual(
      [commit.mock.callCount(), (await Array.fromAsync(log.read({ until: 'tail' }))).length],
      [3, 3],
    )
    await close()
  })
})

test('idempotency keys: a store of format 11 keeps its layout, and its keys hold after the upgrade', async () => {
  await simulate(1, async (world) => {
    const old = await start(world, { version: 11 })
    for (const n of [0, 1]) await old.isNew(n)
    await rejects(old.log.update({ idempotencyMs: 86_400_001 }), {
      code: 'unsupported',
      message: /format 12/,
    })
    const stored = [...old.tableOf(old.indexed(TEXT_INDEX)[0]!)!.from(0)].map(({ key, value }) =>
      `${key} ${value}`.replace(/"[\da-f]{32}","atMs":[\d.]+/, '"","atMs":0'),
    )
    deepStrictEqual(stored, [
      'k/0 {"v":1,"w":"","r":{"digest":"","atMs":0,"number":0}}',
      'k/1 {"v":1,"w":"","r":{"digest":"","atMs":0,"number":1}}',
      'count {"v":1,"w":"","r":2}',
    ])
    deepStrictEqual(old.indexed(), [])
    await old.close()

    await upgradeStore({ host: world.node('a').host, directory: 'data', finish: true })
    const { isNew, indexed, close } = await start(world)
    deepStrictEqual([await isNew(0), await isNew(2), await isNew(2)], [false, true, false])
    strictEqual(indexed().length, 1)
    await close()
  })
})

test("idempotency keys: they hold across an alias's switches, and the deletion of its earlier streams", async () => {
  await using store = await testStore()
  const payments = store.stream<number>('shop/payments', { key: String })
  const pay = (n: number, value = n) => payments.write(value, { idempotencyKey: `pay-${n}` })
  for (const n of range(0, 3)) {
    await store.stream(`shop/v${n}`).create()
    await store.alias('shop/payments')[n === 0 ? 'point' : 'switch'](`shop/v${n}`)
    for (const earlier of range(0, n + 1)) await pay(earlier)
  }
  deepStrictEqual(await readAll(payments), [0, 1, 2])
  await rejects(pay(0, 7), { code: 'conflict' })
  for (const n of [0, 1]) await store.stream(`shop/v${n}`).delete()
  await store.crash()
  for (const n of range(0, 3)) await pay(n)
  deepStrictEqual(await readAll(payments), [2])
  await store.clock.advance(86_401_000)
  await pay(0)
  deepStrictEqual(await readAll(payments), [2, 0])
})

test('idempotency keys: retries that race a switch store each write once', async () => {
  for (const seed of range(0, sized(4, 100))) {
    await using store = await testStore({ seed })
    for (const n of range(0, 3)) await store.stream(`shop/v${n}`).create()
    await store.alias('shop/payments').point('shop/v0')
    const payments = store.stream<number>('shop/payments', { key: null })
    let isSwitching = true
    let count = 0
    const payAll = async (): Promise<void> => {
      for (let n = 0; isSwitching || n < count; n++) {
        count = Math.max(count, n + 1)
        await payments.write(n, { idempotencyKey: `pay-${n}` })
      }
    }
    const paying = Promise.all(range(0, 3).map(payAll))
    for (const n of [1, 2]) {
      for (const _ of range(0, seed % 4)) await payments.cut('tail')
      await store.alias('shop/payments').switch(`shop/v${n}`)
    }
    isSwitching = false
    await paying
    ok(count > 0)
    deepStrictEqual(await readAll(payments), range(0, count))
  }
})

test("idempotency keys: they hold when another member takes a set's writes", async () => {
  await using store = await testStore()
  for (const name of ['shop/log-1', 'shop/log-2']) await store.stream(name).create()
  await store.set('shop/all').create({ prefix: 'log-', writesTo: 'log-1' })
  const all = store.stream<number>('shop/all', { key: null })
  await all.write(1, { idempotencyKey: '1' })
  await store.set('shop/all').update({ writesTo: 'log-2' })
  for (const n of [1, 2]) await all.write(n, { idempotencyKey: `${n}` })
  deepStrictEqual(await readAll(store.stream('shop/log-2')), [2])
  await store.stream('shop/log-1').delete()
  await all.write(3, { idempotencyKey: '3' })
  deepStrictEqual(await readAll(all), [2, 3])
})

test("idempotency keys: an attempt that is slow to begin while a set's writes move does not commit beside its retry", async (t) => {
  await using store = await testStore()
  for (const name of ['shop/log-1', 'shop/log-2']) await store.stream(name).create()
  await store.set('shop/all').create({ prefix: 'log-', writesTo: 'log-1' })
  const all = store.stream<number>('shop/all', { key: null })
  const other = store.stream<number>('shop/all', { key: null })
  const slow = t.mock.method(
    Transactions.prototype,
    'create',
    async function (this: Transactions, ...args: Parameters<Transactions['create']>) {
      slow.mock.restore()
      await store.set('shop/all').update({ writesTo: 'log-2' })
      await other.write(1, { idempotencyKey: 'once' })
      return this.create(...args)
    },
  )
  await all.write(1, { idempotencyKey: 'once' })
  deepStrictEqual(await readAll(all), [1])
})

test('idempotency keys: a time longer than the default holds across a switch and the deletion of the old stream', async () => {
  await using store = await testStore()
  await store.stream('shop/v0').create({ idempotencyMs: 30 * 3_600_000 })
  await store.stream('shop/v1').create()
  await store.alias('shop/payments').point('shop/v0')
  const payments = store.stream<number>('shop/payments', { key: null })
  await payments.write(0, { idempotencyKey: 'pay' })
  await store.alias('shop/payments').switch('shop/v1')
  await store.stream('shop/v0').delete()
  await store.clock.advance(25 * 3_600_000)
  await payments.write(0, { idempotencyKey: 'pay' })
  deepStrictEqual(await readAll(payments), [])
})

test("idempotency keys: they hold when a set's writes move from a member that was switched", async () => {
  await using store = await testStore()
  for (const name of ['shop/log-1', 'shop/log-2', 'shop/moved']) await store.stream(name).create()
  await store.set('shop/all').create({ prefix: 'log-', writesTo: 'log-1' })
  await store.alias('shop/first').point('shop/log-1')
  await store.alias('shop/first').switch('shop/moved')
  const all = store.stream<number>('shop/all', { key: null })
  await all.write(1, { idempotencyKey: 'once' })
  await store.set('shop/all').update({ writesTo: 'log-2' })
  await all.write(1, { idempotencyKey: 'once' })
  deepStrictEqual(await readAll(all), [1])
})

test("idempotency keys: an attempt that is slow to commit while a set's writes move is aborted by its retry", async (t) => {
  await using store = await testStore()
  for (const name of ['shop/log-1', 'shop/log-2']) await store.stream(name).create()
  await store.set('shop/all').create({ prefix: 'log-', writesTo: 'log-1' })
  const write = (): Promise<void> =>
    store.stream('shop/all', { key: null }).write(1, { idempotencyKey: 'once' })
  const slow = t.mock.method(
    Transactions.prototype,
    'commit',
    async function (this: Transactions, ...args: Parameters<Transactions['commit']>) {
      slow.mock.restore()
      await store.set('shop/all').update({ writesTo: 'log-2' })
      await write()
      return this.commit(...args)
    },
  )
  await write()
  deepStrictEqual(await readAll(store.stream('shop/all')), [1])
})
