import { deepStrictEqual, ok, rejects, strictEqual } from 'node:assert/strict'
import { test } from 'node:test'
import { failsWith, order, withClient } from '../../test-support/harness/client.ts'
import { securedServer } from '../../test-support/harness/secured-server.ts'
import { readAll } from '../../test-support/harness/values.ts'
import { aroundCalls, connect, CrashingServer } from '../../test-support/product/crashing-server.ts'
import { closeAndCheckLeaks } from '../../test-support/product/leak-check.ts'
import { simulate } from '../../testing/sim/simulate.ts'
import { sized } from '../../test-support/size.ts'
import { testStore } from '../../testing/test-store/test-store.ts'
import { isMillraceError } from '../errors.ts'
import { contextOf, type Store } from '../store.ts'
import type { Stream } from '../stream.ts'

const paymentsOf = (store: Store): Stream<number> => store.stream<number>('shop/payments', { key: String })

/** As with a cluster, which takes no `keyed-append`. */
function withTransactions(store: Store): Store {
  contextOf(store).keyedTargets.set = () => undefined
  return store
}

async function sorted(stream: Stream<number>): Promise<number[]> {
  const values = await readAll(stream)
  return values.toSorted((a, b) => a - b)
}

test('idempotencyKey: a repeat stores nothing, also at the same time or after a scale, a crash or a seal', async () => {
  await using store = await testStore()
  const payments = paymentsOf(store)
  const pay = async (): Promise<void> => {
    await payments.writeAll([1, 2], { idempotencyKey: 'ü/1' })
    deepStrictEqual(await sorted(payments), [1, 2])
  }
  await Promise.all([pay(), pay(), pay()])
  for (const change of [() => payments.scale(3), () => store.crash(), () => payments.seal()]) {
    await change()
    await pay()
    await rejects(payments.writeAll([2, 1], { idempotencyKey: 'ü/1' }), failsWith('conflict', /'ü\/1'/))
  }
  await payments.delete()
  await payments.write(3, { idempotencyKey: 'ü/1' })
  deepStrictEqual(await sorted(payments), [3])
})

test('idempotencyKey: one of several calls with other content wins, and the routing key is content', async () => {
  await using store = await testStore()
  const log = store.stream<number>('shop/log', { key: null })
  const calls = ['a', 'b', undefined].map((key) => log.write(1, { key, idempotencyKey: 'k' }))
  const refusals = (await Promise.allSettled(calls)).filter((result) => result.status === 'rejected')
  deepStrictEqual(
    refusals.map(({ reason }) => failsWith('conflict')(reason)),
    [true, true],
  )
  deepStrictEqual(await sorted(log), [1])
})

test('idempotencyKey: the writes of a key keep their call order, with and without the option', async () => {
  for (let seed = 0; seed < 5; seed++) {
    await using store = await testStore({ seed })
    const log = store.stream<{ key: string; n: number }>('shop/log', { key: ({ key }) => key })
    const calls = Array.from({ length: 40 }, (_, n) => {
      const options = n % 4 === 1 || n % 7 === 2 ? { idempotencyKey: `${n}` } : {}
      const values = (n % 5 === 0 ? ['a', 'b'] : [n % 3 === 0 ? 'a' : 'b']).map((key) => ({ key, n }))
      const call = values.length > 1 ? log.writeAll(values, options) : log.write(values[0]!, options)
      // The caller may reuse its objects.
      for (const value of values) value.n = -1
      return call
    })
    await Promise.all(calls)
    const stored = await readAll(log)
    for (const [key, rest] of [
      ['a', [0]],
      ['b', [1, 2]],
    ] as const)
      deepStrictEqual(
        stored.filter((value) => value.key === key).map(({ n }) => n),
        [...calls.keys()].filter((n) => n % 5 === 0 || rest.some((one) => one === n % 3)),
      )
  }
})

test('idempotencyKey: a write waits only for its own key, and one that is aborted meanwhile keeps the order of the others', async () => {
  await using store = await testStore()
  const log = store.stream<string>('shop/log')
  await log.write('first', { key: 'b' })
  const aborter = new AbortController()
  const calls = [
    log.write('a1', { key: 'a', idempotencyKey: '1' }),
    rejects(log.write('a2', { key: 'a', idempotencyKey: '2', signal: aborter.signal }), {
      name: 'AbortError',
    }),
    rejects(log.write('a3', { key: 'a', signal: aborter.signal }), { name: 'AbortError' }),
    log.write('a4', { key: 'a' }),
    log.write('b1', { key: 'b' }),
  ]
  aborter.abort()
  await Promise.all(calls)
  deepStrictEqual(await readAll(log), ['first', 'b1', 'a1', 'a4'])
})

test('idempotencyKey: bad input writes nothing, and leaves the key unused', async () => {
  await using store = await testStore()
  const log = store.stream<number>('shop/log', { key: null, create: {} })
  const ifTail = await log.cut('tail')
  await using transaction = await log.transaction()
  for (const [call, message] of [
    [() => log.write(1, { idempotencyKey: '' }), /1 to 1024 bytes, not 0/],
    [() => log.write(1, { idempotencyKey: 'ü'.repeat(513) }), /1 to 1024 bytes, not 1026/],
    [() => log.write(1, { idempotencyKey: '\ud800' }), /valid Unicode/],
    [() => log.write(1, { idempotencyKey: 7 as never }), /must be a string/],
    [() => log.write(1, { idempotencyKey: 'k', ifTail }), /cannot combine/],
    [() => transaction.write(1, { key: 'a', idempotencyKey: 'k' } as never), /Unknown option/],
  ] as const)
    await rejects(call, failsWith('invalid-argument', message))
  await rejects(log.writeAll([1, undefined as never], { idempotencyKey: 'k' }), failsWith('encode'))
  await log.write(2, { idempotencyKey: 'k' })
  deepStrictEqual(await sorted(log), [2])
})

test(
  'idempotencyKey: a server that ignores the key gets no events',
  withClient(async ({ orders, stored }) => {
    await rejects(orders.write(order(1), { idempotencyKey: 'k' }), failsWith('unsupported'))
    deepStrictEqual(stored('ada'), [])
  }),
)

test('idempotencyKey: the write permission is enough for it, and for ifTail', async () => {
  await simulate(1, async (world) => {
    const server = await securedServer(world, {
      admin: 'prn::*,READ_UPDATE',
      producer: 'prn::/scope:shop/stream:payments,WRITE',
    })
    const [all, payments] = [paymentsOf(server.connect('admin')), paymentsOf(server.connect('producer'))]
    await all.create()
    for (let n = 0; n < 2; n++) await payments.write(1, { idempotencyKey: 'k' })
    await payments.writeAll([2, 2], { ifTail: await payments.cut('tail') })
    deepStrictEqual(await sorted(all), [1, 2, 2])
    await rejects(sorted(payments), failsWith('unauthorized'))
    await server.close()
  })
})

test('idempotencyKey: a client that is killed at any call neither blocks nor duplicates the repeat', async () => {
  await simulate(1, async (world) => {
    const server = new CrashingServer(world)
    await server.start()
    const store = connect(world.node('survivor').host)
    const payments = paymentsOf(store)
    await payments.create()
    let step = 0
    for (let isKilled = true; isKilled; step++) {
      const node = world.node(`victim-${step}`)
      const idempotencyKey = `k${step}`
      isKilled = await new Promise<boolean>((resolve, reject) => {
        let left = step
        const kill = (): Promise<never> | undefined =>
          left-- === 0 ? new Promise(() => resolve(true)) : undefined
        const victim = connect(node.host, aroundCalls({ before: kill, after: kill }))
        paymentsOf(victim)
          .write(step, { idempotencyKey })
          .then(() => resolve(false), reject)
      })
      node.crash()
      const startMs = world.nowMs
      await payments.write(step, { idempotencyKey })
      ok(world.nowMs - startMs < 5000, 'The repeat waited for a lease')
    }
    ok(step > 6)
    deepStrictEqual(await sorted(payments), [...Array(step).keys()])
    await closeAndCheckLeaks(world, [store])
    await server.stopAndCheckLeaks()
  })
})

test('idempotencyKey: racing clients store each write once, through lost replies, crashes and scales', async () => {
  const KEYS = 10
  // With seed 13, a transaction commits after another one with its key has finished.
  for (let seed = sized(12, 1); seed <= sized(13, 200); seed++)
    await simulate(seed, async (world) => {
      const { random } = world
      const server = new CrashingServer(world)
      await server.start()
      const stores = [0, 1, 2].map((n) => connect(world.node(`client-${n}`).host))
      stores.slice(1).forEach(withTransactions)
      const first = paymentsOf(stores[0]!)
      await first.create({ scaling: { segments: 1 } })
      world.network.conditions.breakChance = 0.02
      const state = { isDone: false }
      const work = Promise.all(
        stores.map(async (store) => {
          for (let n = 0; n < KEYS; n++) {
            await world.sleep(random.exponential(20))
            await paymentsOf(store).writeAll([2 * n, 2 * n + 1], { idempotencyKey: `k${n}` })
          }
        }),
      ).finally(() => {
        state.isDone = true
      })
      const disturb = async (): Promise<void> => {
        for (let round = 0; round < 8 && !state.isDone; round++) {
          await world.sleep(random.integer(100))
          await (random.chance(0.5) ? server.crash() : first.scale(1 + (round % 3)))
        }
      }
      await Promise.all([work, disturb()])
      world.network.conditions.breakChance = 0
      deepStrictEqual(await sorted(first), [...Array(2 * KEYS).keys()])
      await closeAndCheckLeaks(world, stores)
      await server.stopAndCheckLeaks()
    })
})

const HUNDRED = [...Array(100).keys()]

function pay(
  store: Store,
  n: number,
  options: { signal?: AbortSignal; idempotencyKey?: string } = {},
): Promise<string> {
  return paymentsOf(store)
    .write(n, { idempotencyKey: `k${n}`, ...options })
    .then(
      () => 'done',
      (error: Error) => (isMillraceError(error) ? error.code : error.message),
    )
}

test('idempotencyKey: the writes of one tick share a transaction, and each gets its own answer', async (t) => {
  await simulate(1, async (world) => {
    const server = new CrashingServer(world)
    await server.start()
    const store = withTransactions(connect(world.node('client').host))
    await Promise.all([pay(store, 0), pay(store, -1, { idempotencyKey: 'k50' })])
    const begin = t.mock.method(contextOf(store).controller, 'createTransaction')
    const outcomes = await Promise.all(HUNDRED.map((n) => pay(store, n)))
    deepStrictEqual(
      outcomes,
      HUNDRED.map((n) => (n === 50 ? 'conflict' : 'done')),
    )
    strictEqual(begin.mock.callCount(), 1)
    await server.crash()
    for (const n of [1, 99]) strictEqual(await pay(store, n), 'done')
    deepStrictEqual(await sorted(paymentsOf(store)), [-1, ...HUNDRED.filter((n) => n !== 50)])
    await closeAndCheckLeaks(world, [store])
    await server.stopAndCheckLeaks()
  })
})

test('idempotencyKey: an abort at any moment ends only its own write, which is stored only after unknown-outcome', async () => {
  await simulate(1, async (world) => {
    const server = new CrashingServer(world)
    await server.start()
    const store = withTransactions(connect(world.node('client').host))
    await pay(store, 0)
    const seen = new Set<string>()
    for (let round = 1; !seen.has('done'); round++) {
      const [first, aborted, last] = [3 * round, 3 * round + 1, 3 * round + 2]
      const stop = new AbortController()
      const calls = [pay(store, first), pay(store, aborted, { signal: stop.signal }), pay(store, last)]
      await world.sleep(0.1 * 1.3 ** round)
      stop.abort(new Error('aborted'))
      const [before, outcome, after] = await Promise.all(calls)
      await world.sleep(1000)
      const stored = (await sorted(paymentsOf(store))).filter((n) => n >= first)
      deepStrictEqual([before, after], ['done', 'done'])
      deepStrictEqual(stored, outcome === 'aborted' ? [first, last] : [first, aborted, last])
      seen.add(outcome!)
    }
    deepStrictEqual([...seen].toSorted(), ['aborted', 'done', 'unknown-outcome'])
    await closeAndCheckLeaks(world, [store])
    await server.stopAndCheckLeaks()
  })
})

test('idempotencyKey: a write that the stream refuses fails alone', async () => {
  await using store = await testStore()
  const bare = store.stream<number>('shop/bare', { key: null, create: { metadata: false } })
  const calls = [0, 1, 2].map((n) =>
    bare.write(n, { idempotencyKey: `k${n}`, ...(n === 1 && { headers: { a: 'b' } }) }),
  )
  deepStrictEqual(
    (await Promise.allSettled(calls)).map(({ status }) => status),
    ['fulfilled', 'rejected', 'fulfilled'],
  )
  await bare.seal()
  const repeats = [2, 3].map((n) => bare.write(n, { idempotencyKey: `k${n}` }))
  await Promise.all([repeats[0], rejects(repeats[1]!, failsWith('stream-sealed'))])
  deepStrictEqual(await sorted(bare), [0, 2])
})

test('idempotencyKey: shared transactions with overlapping keys store each write once, through lost replies, crashes and scales', async () => {
  for (let seed = 1; seed <= sized(3, 150); seed++)
    await simulate(seed, async (world) => {
      const { random } = world
      const server = new CrashingServer(world)
      await server.start()
      const stores = [0, 1, 2].map((n) => connect(world.node(`client-${n}`).host))
      stores.slice(1).forEach(withTransactions)
      const payments = paymentsOf(stores[0]!)
      await payments.create({ scaling: { segments: 1 } })
      world.network.conditions.breakChance = 0.02
      const written = new Set<number>()
      const work = async (store: Store): Promise<void> => {
        for (let round = 0; round < 4; round++) {
          await world.sleep(random.exponential(10))
          const some = Array.from({ length: 5 }, () => 8 * round + random.integer(8))
          for (const n of some) written.add(n)
          deepStrictEqual(new Set(await Promise.all(some.map((n) => pay(store, n)))), new Set(['done']))
        }
      }
      const disturb = async (): Promise<void> => {
        for (let round = 0; round < 3; round++) {
          await world.sleep(random.integer(60))
          await (random.chance(0.5) ? server.crash() : payments.scale(1 + (round % 3)))
        }
      }
      await Promise.all([...stores.map(work), disturb()])
      world.network.conditions.breakChance = 0
      deepStrictEqual(
        await sorted(payments),
        [...written].toSorted((a, b) => a - b),
      )
      await closeAndCheckLeaks(world, stores)
      await server.stopAndCheckLeaks()
    })
})

test('cut: a call with something other than a signal fails alone', async () => {
  await using store = await testStore()
  const payments = paymentsOf(store)
  await payments.create()
  const signals = [new AbortController(), new AbortController().signal, null] as AbortSignal[]
  const outcomes = await Promise.allSettled(signals.map((signal) => payments.cut('tail', { signal })))
  deepStrictEqual(
    outcomes.map(({ status }) => status),
    ['rejected', 'fulfilled', 'fulfilled'],
  )
})

test('ifTail: the calls of one tick share their lookups, and each sees the writes before it', async (t) => {
  await simulate(1, async (world) => {
    const server = await securedServer(world, {})
    const store = server.connect(undefined)
    await paymentsOf(store).create()
    const lookup = t.mock.method(contextOf(store).controller, 'getCurrentSegments')
    const append = async (n: number): Promise<void> =>
      paymentsOf(store).write(n, { ifTail: await paymentsOf(store).cut('tail') })
    for (const round of [1, 2]) {
      await Promise.all(HUNDRED.map(append))
      ok(lookup.mock.callCount() <= 5 * round)
    }
    strictEqual((await sorted(paymentsOf(store))).length, 200)
    await server.close()
  })
})
