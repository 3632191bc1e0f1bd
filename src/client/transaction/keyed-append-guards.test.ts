import { deepStrictEqual, ok, rejects, strictEqual } from 'node:assert/strict'
import { test } from 'node:test'
import { storedKeyOf } from '../../controller/transaction/stream-tokens.ts'
import { upgradeStore } from '../../maintenance/upgrade.ts'
import { type TxnId, TxnStatus } from '../../protocol/controller/messages.ts'
import { FENCE } from '../../protocol/segment/segment-attributes.ts'
import { writeIdentity } from '../../segment-store/identity.ts'
import { failsWith } from '../../test-support/harness/client.ts'
import { CONTROLLER, securedServer } from '../../test-support/harness/secured-server.ts'
import { range, readAll, untagged, valuesOf } from '../../test-support/harness/values.ts'
import { SimSites } from '../../test-support/mirrors/sim-sites.ts'
import { connect, CrashingServer } from '../../test-support/product/crashing-server.ts'
import { afterFirstWrite, sorted } from '../../test-support/product/keyed-appends.ts'
import { simulate } from '../../testing/sim/simulate.ts'
import { BRIEF_KEY_PREFIX } from '../brief-keys.ts'
import { contextOf, createStore } from '../store.ts'
import type { Stream } from '../stream.ts'
import { withCredentials } from '../wire/credentials.ts'
import { connectLocalController } from '../wire/local-controller.ts'
import { StoreConnection } from '../wire/store-connection.ts'

test('keyed append: each event of a write with several routing keys goes to the segment of its key', (t) =>
  afterFirstWrite(t, {}, async ({ world, store }) => {
    const [keyed, plain] = [
      store.stream<number>('shop/keyed', { key: String }),
      store.stream<number>('shop/plain', { key: String }),
    ]
    for (const stream of [keyed, plain]) await stream.create({ scaling: { segments: 3 } })
    await keyed.write(0, { idempotencyKey: 'k0' })
    await world.sleep(100)
    await keyed.writeAll(range(1, 30), { idempotencyKey: 'k1' })
    await plain.writeAll(range(0, 30))
    const spread = async (stream: Stream<number>): Promise<number[]> =>
      (await stream.segments()).map(({ events }) => events)
    deepStrictEqual(await spread(keyed), await spread(plain))
  }))

test('keyed append: writes through an alias follow point()', (t) =>
  afterFirstWrite(t, {}, async ({ world, store, payments }) => {
    const [all, next] = [store.stream<number>('shop/all'), store.stream<number>('shop/next')]
    await next.create()
    await store.alias('shop/all').point('shop/payments')
    await all.write(1, { idempotencyKey: 'k1' })
    await world.sleep(100)
    await store.alias('shop/all').point('shop/next')
    await all.write(2, { idempotencyKey: 'k2' })
    deepStrictEqual([await sorted(payments), await sorted(next)], [[0, 1], [2]])
  }))

test('idempotencyKey: of two transactions that share a key and commit at once, exactly one succeeds', async (t) => {
  for (const pair of [
    ['ab', 'cb'],
    ['ac', 'bc'],
    ['ab', 'ba'],
  ])
    await afterFirstWrite(t, {}, async ({ store }) => {
      const { controller } = contextOf(store)
      const streamInfo = { scope: 'shop', stream: 'payments' }
      const begin = async (keys: string): Promise<TxnId> => {
        const [idempotency, ...moreKeys] = Array.from(keys, (key) => ({ key, digest: '0'.repeat(32) }))
        const request = { streamInfo, lease: 10_000n, scaleGracePeriod: 0n, idempotency, moreKeys }
        return (await controller.createTransaction(request)).txnId
      }
      const commits = (await Promise.all(pair.map(begin))).map((txnId) =>
        controller.commitTransaction({ streamInfo, txnId, writerId: '', timestamp: 0n }),
      )
      const committed = (await Promise.all(commits)).filter(({ status }) => status === TxnStatus.SUCCESS)
      strictEqual(committed.length, 1, `With the keys ${pair.join(' and ')}`)
    })
})

test('keyed append: a key of format 11 holds after the upgrade', async () => {
  await simulate(1, async (world) => {
    const { host } = world.node('server')
    await host.disk.makeDirectory('data')
    const identity = { storeId: host.random.bytes(16), containers: 4, version: 11 }
    await writeIdentity({ disk: host.disk, directory: 'data' }, identity)
    const server = new CrashingServer(world)
    await server.start()
    const store = connect(world.node('client').host)
    const payments = store.stream<number>('shop/payments')
    const pay = async (n: number): Promise<void> => {
      await payments.write(n, { idempotencyKey: `k${n}` })
      await world.sleep(100)
    }
    await pay(0)
    await server.stop()
    await upgradeStore({ host, directory: 'data', finish: true })
    await server.start()
    // This one creates the table of hashes, which lacks the first key.
    await pay(1)
    await pay(0)
    deepStrictEqual(await sorted(payments), [0, 1])
    await store.close()
    await server.stop()
  })
})

test('keyed append: a user cannot take the key of a stream token', async () => {
  await simulate(1, async (world) => {
    const server = await securedServer(world, { owner: 'prn::*,READ_UPDATE' })
    const owner = server.connect('owner')
    const payments = owner.stream<number>('shop/payments')
    await payments.write(0, { idempotencyKey: 'k0' })
    const token = await owner.token({ stream: 'shop/payments', permission: 'write', ttlMs: 3_600_000 })
    const { host } = world.node('visitor')
    const controller = withCredentials(connectLocalController(host, CONTROLLER), { token })
    const visitor = createStore({ host, controller, hasCredentials: true })
    const visited = visitor.stream<number>('shop/payments', { create: false })
    // This one creates the table of the owner's tokens.
    await visited.write(1, { idempotencyKey: 'k1' })
    await world.sleep(100)
    await payments.write(2, { idempotencyKey: storedKeyOf('k2', 'owner') })
    await visited.write(3, { idempotencyKey: 'k2' })
    deepStrictEqual(await sorted(payments), [0, 1, 2, 3])
    await visitor.close()
    await server.close()
  })
})

test('keyed append: a brief key and another one of the same tick both hold', (t) =>
  afterFirstWrite(t, {}, async ({ payments, pay }) => {
    await Promise.all([pay(1), pay(2, `${BRIEF_KEY_PREFIX}2`)])
    await pay(2, `${BRIEF_KEY_PREFIX}2`)
    await pay(1)
    deepStrictEqual(await sorted(payments), [0, 1, 2])
  }))

test('keyed append: once a stream can expire, each write has a transaction', (t) =>
  afterFirstWrite(t, {}, async ({ payments, pay, transactions }) => {
    await payments.update({ expireAfterMs: 86_400_000 })
    for (const n of [1, 2]) await pay(n)
    strictEqual(transactions(), 2)
    deepStrictEqual(await sorted(payments), [0, 1, 2])
  }))

test('keyed append: none is sent to a topic', (t) =>
  afterFirstWrite(t, {}, async ({ world, store }) => {
    const refunds = store.stream<number>('shop/refunds', { key: String })
    await refunds.create({ partitions: 3 })
    await refunds.write(0, { idempotencyKey: 'k0' })
    await world.sleep(100)
    const { mock } = t.mock.method(StoreConnection.prototype, 'request')
    for (const n of range(1, 6)) await refunds.write(n, { idempotencyKey: `k${n}` })
    deepStrictEqual(await sorted(refunds), range(0, 6))
    ok(mock.calls.every((call) => call.arguments[0].kind !== 'keyed-append'))
  }))

test('keyed append: after a restore, it does not take the offsets of lost events', async () => {
  await simulate(1, async (world) => {
    const sites = await SimSites.start(world, ['eu'], { settings: () => ({ keepsClient: true }) })
    const eu = sites.at('eu')
    const payments = eu.store.stream<number>('shop/payments')
    const pay = (n: number): Promise<void> => payments.write(n, { idempotencyKey: `k${n}` })
    await pay(0)
    await world.sleep(100)
    await eu.backUp('backup')
    await pay(1)
    // Like a cut of Pravega, it has no era.
    const lost = untagged(await payments.cut('tail'))
    await eu.restore('backup')
    for (const n of [2, 3]) await pay(n)
    deepStrictEqual(await readAll(payments), [0, 2, 3])
    await rejects(
      valuesOf(payments.read({ from: lost, until: 'tail' })),
      failsWith('invalid-argument', /past the end/),
    )
    await sites.close()
  })
})

test('keyed append: a segment declines it for as long as it is fenced', (t) =>
  afterFirstWrite(t, {}, async ({ world, server, payments, pay, transactions }) => {
    const name = 'shop/payments/0.#epoch.0'
    const container = server.store.containerOf(name)
    container.submit({ kind: 'policy', name, values: [{ id: FENCE, value: 1 }] })
    await pay(1)
    strictEqual(transactions(), 1)
    container.submit({ kind: 'policy', name, values: [{ id: FENCE, value: 2 }] })
    await world.sleep(100)
    await pay(2)
    strictEqual(transactions(), 1)
    deepStrictEqual(await sorted(payments), [0, 1, 2])
  }))

test('keyed append: a full disk refuses it, and leaves its key unused', (t) =>
  afterFirstWrite(t, {}, async ({ server, payments, pay }) => {
    const { mock } = t.mock.method(server.store, 'diskSpace', () => 'full')
    await rejects(pay(1), failsWith('disk-full'))
    mock.restore()
    await pay(2, 'k1')
    deepStrictEqual(await sorted(payments), [0, 2])
  }))

test('keyed append: a scope without memory refuses it, and leaves its key unused', (t) =>
  afterFirstWrite(t, {}, async ({ server, payments, pay }) => {
    const { mock } = t.mock.method(server.store.stateMemory, 'shortage', () => 'scope shop is at its limit')
    await rejects(pay(1), failsWith('memory-full'))
    mock.restore()
    await pay(2, 'k1')
    deepStrictEqual(await sorted(payments), [0, 2])
  }))
