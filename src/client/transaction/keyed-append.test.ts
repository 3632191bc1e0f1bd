import { deepStrictEqual, ok, rejects, strictEqual } from 'node:assert/strict'
import { test } from 'node:test'
import { z } from 'zod'
import { failsWith } from '../../test-support/harness/client.ts'
import { range, readAll } from '../../test-support/harness/values.ts'
import { connect } from '../../test-support/product/crashing-server.ts'
import { afterFirstWrite, sorted } from '../../test-support/product/keyed-appends.ts'
import { SimSites } from '../../test-support/mirrors/sim-sites.ts'
import { sized } from '../../test-support/size.ts'
import { simulate } from '../../testing/sim/simulate.ts'
import { MillraceError } from '../errors.ts'
import type { Store } from '../store.ts'
import type { Stream } from '../stream.ts'
import { StoreConnection } from '../wire/store-connection.ts'

test('keyed append: later writes need no transaction, and their keys hold through a crash and a scale', (t) =>
  afterFirstWrite(t, {}, async ({ server, payments, pay, transactions }) => {
    await pay(1)
    await Promise.all(range(2, 300).map((n) => pay(n)))
    strictEqual(transactions(), 0)
    for (const change of [() => server.crash(), () => payments.scale(3)]) {
      await change()
      await Promise.all([pay(1), pay(299)])
      await rejects(pay(7, 'k1'), failsWith('conflict'))
    }
    // This one learns of the new segments.
    await pay(300)
    const before = transactions()
    await Promise.all(range(301, 330).map((n) => pay(n)))
    strictEqual(transactions(), before)
    deepStrictEqual(await sorted(payments), range(0, 330))
  }))

test('keyed append: a used key among new ones changes only its own answer', (t) =>
  afterFirstWrite(t, {}, async ({ payments, pay }) => {
    await pay(1)
    await Promise.all([pay(2), pay(1), rejects(pay(3, 'k0'), failsWith('conflict')), pay(4)])
    deepStrictEqual(await sorted(payments), [0, 1, 2, 4])
  }))

test('keyed append: a crash at any moment keeps the event with its key, or neither', async (t) => {
  for (let seed = 1; seed <= sized(25, 300); seed++)
    await afterFirstWrite(t, { seed }, async ({ world, server, payments, pay }) => {
      const paying = pay(1)
      while (server.store.inFlightBytes === 0) await world.sleep(0.01)
      await world.sleep(world.random.exponential(0.1))
      await server.crashNow()
      await paying
      await pay(1)
      deepStrictEqual(await sorted(payments), [0, 1])
    })
})

test('keyed append: it does not overtake a transaction with its key, at any stage', async (t) => {
  for (let seed = 1; seed <= sized(25, 300); seed++)
    await afterFirstWrite(t, { seed }, async ({ world, payments, pay }) => {
      const other = connect(world.node('other').host)
      await other.stream('shop/payments').info()
      const first = other.stream<number>('shop/payments', { key: String }).write(1, { idempotencyKey: 'k1' })
      await world.sleep(20 * world.random.ratio())
      await Promise.all([first, pay(1)])
      deepStrictEqual(await sorted(payments), [0, 1])
      await other.close()
    })
})

test('keyed append: the keys of an earlier stream hold in the one that continues it', (t) =>
  afterFirstWrite(t, {}, async ({ world, store, pay }) => {
    await pay(1)
    const next = store.stream<number>('shop/next', { key: String })
    await next.create()
    await store.alias('shop/all').point('shop/payments', { ifTarget: null })
    await store.alias('shop/all').switch('shop/next')
    await next.write(2, { idempotencyKey: 'k2' })
    await world.sleep(100)
    await next.write(1, { idempotencyKey: 'k1' })
    deepStrictEqual(await sorted(next), [2])
  }))

test('keyed append: a schema, a seal and a rate limit apply to it', (t) =>
  afterFirstWrite(t, {}, async ({ world, store, payments, pay }) => {
    await store.scope('shop').update({ quota: { writeBytesPerSecond: 10_000 } })
    await world.sleep(2000)
    const startMs = world.nowMs
    const texts = store.stream<string>('shop/payments')
    for (const key of 'abcd') await texts.write('x'.repeat(10_000), { idempotencyKey: key })
    ok(world.nowMs - startMs > 1500, `It took ${world.nowMs - startMs} ms`)
    await store.scope('shop').update({ quota: null })
    await store.stream('shop/payments', { schema: z.number(), register: true }).write(2)
    await payments.update({ validate: 'full' })
    await rejects(texts.write('x', { idempotencyKey: 'e' }), failsWith('invalid-value'))
    await payments.seal()
    await rejects(pay(1), failsWith('stream-sealed'))
  }))

test('keyed append: its keys count towards their budget, and expire while writes go on', (t) =>
  afterFirstWrite(t, { transactions: { keysBytesMax: 400_000 } }, async (setting) => {
    const { world, payments, pay, transactions } = setting
    await payments.update({ idempotencyMs: 1000 })
    let next = 1
    const payHundred = (): Promise<unknown> => Promise.all(range(0, 100).map(() => pay(next++)))
    for (let round = 0; round < 40; round++) {
      await payHundred()
      await world.sleep(300)
    }
    strictEqual(transactions(), 0)
    await payments.update({ idempotencyMs: 3_600_000 })
    await rejects(async () => {
      for (let round = 0; round < 30; round++) await payHundred()
    }, failsWith('memory-full'))
  }))

test('keyed append: an abort after it was sent gives unknown-outcome, and one before that stores nothing', (t) =>
  afterFirstWrite(t, {}, async ({ world, payments, pay }) => {
    const [early, late] = [new AbortController(), new AbortController()]
    const calls = [early, late].map(({ signal }, n) =>
      payments.write(n + 1, { idempotencyKey: `${n}`, signal }),
    )
    const ended = Promise.all([
      rejects(calls[0]!, /early/),
      rejects(calls[1]!, failsWith('unknown-outcome')),
      pay(3),
    ])
    early.abort(new Error('early'))
    await world.sleep(0.05)
    late.abort()
    await ended
    deepStrictEqual(await sorted(payments), [0, 2, 3])
  }))

test('keyed append: a mirror gets its keys', async () => {
  await simulate(1, async (world) => {
    const sites = await SimSites.start(world, ['eu', 'us'], {})
    const [eu, us] = [sites.at('eu'), sites.at('us')]
    await us.store.site('eu').add({ uri: eu.uri })
    const pay = (store: Store, n: number): Promise<void> =>
      store.stream<number>('shop/payments').write(n, { idempotencyKey: `k${n}` })
    await pay(eu.store, 0)
    await us.store.mirror('shop/payments').create({ from: 'eu' })
    await world.sleep(30_000)
    await pay(eu.store, 1)
    await world.sleep(30_000)
    eu.kill()
    await us.store.mirror('shop/payments').promote({ force: true })
    await pay(us.store, 1)
    deepStrictEqual(await sorted(us.store.stream<number>('shop/payments')), [0, 1])
    await eu.start()
    await sites.close()
  })
})

test('keyed append: a lost reply is not repeated once its key may have expired', async (t) => {
  for (const [downMs, outcome] of [
    [30_000, 'written'],
    [120_000, 'unknown-outcome'],
  ] as const)
    await afterFirstWrite(t, {}, async ({ world, server, payments, pay }) => {
      await payments.update({ idempotencyMs: 60_000 })
      const paying = pay(1).then(
        () => 'written',
        (error: MillraceError) => error.code,
      )
      while (server.store.inFlightBytes === 0) await world.sleep(0.01)
      while (server.store.inFlightBytes > 0) await world.sleep(0.001)
      world.node('server').crash()
      await world.sleep(downMs)
      await server.start()
      strictEqual(await paying, outcome)
      deepStrictEqual(await sorted(payments), [0, 1])
    })
})

test('keyed append: the expired keys of many small tables do not fill the budget', (t) =>
  afterFirstWrite(t, { transactions: { keysBytesMax: 400_000 } }, async ({ world, store }) => {
    const streams = range(0, 20).map((n) => store.stream<number>(`shop/s${n}`))
    for (const stream of streams) await stream.create({ idempotencyMs: 1000 })
    for (const round of range(0, 15)) {
      const write = (stream: Stream<number>): Promise<void>[] =>
        range(0, 10).map((n) => stream.write(n, { idempotencyKey: `${round}-${n}` }))
      await Promise.all(streams.flatMap(write))
      await world.sleep(1100)
    }
    strictEqual((await readAll(streams[0]!)).length, 150)
  }))

test('keyed append: none is sent to a stream that would decline each', async (t) => {
  for (const hasQuota of [true, false])
    await afterFirstWrite(t, {}, async ({ world, store }) => {
      const refunds = store.stream('shop/refunds', { schema: z.number(), register: true })
      await refunds.write(0)
      if (hasQuota) await store.scope('shop').update({ quota: { writeBytesPerSecond: 1e9 } })
      else await refunds.update({ validate: 'full' })
      await world.sleep(2000)
      await refunds.write(1, { idempotencyKey: 'k1' })
      const { mock } = t.mock.method(StoreConnection.prototype, 'request')
      await refunds.write(2, { idempotencyKey: 'k2' })
      ok(mock.calls.every((call) => call.arguments[0].kind !== 'keyed-append'))
      mock.restore()
    })
})

test('idempotencyKey: the reason of an abort does not fail the writes that share its transaction', (t) =>
  afterFirstWrite(t, {}, async ({ world, store }) => {
    const refunds = store.stream<number>('shop/refunds')
    await refunds.create()
    const stop = new AbortController()
    const ended = Promise.all([
      rejects(refunds.write(0, { idempotencyKey: 'k0', signal: stop.signal }), /another store/),
      ...range(1, 4).map((n) => refunds.write(n, { idempotencyKey: `k${n}` })),
    ])
    await world.sleep(0.3)
    stop.abort(new MillraceError('unavailable', 'of another store'))
    await ended
    deepStrictEqual(await sorted(refunds), [1, 2, 3])
  }))
