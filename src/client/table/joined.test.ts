import { deepStrictEqual, ok, rejects, strictEqual } from 'node:assert/strict'
import { test } from 'node:test'
import { failsWith } from '../../test-support/harness/client.ts'
import { securedServer } from '../../test-support/harness/secured-server.ts'
import { sized } from '../../test-support/size.ts'
import { testStore } from '../../testing/index.ts'
import { simulate } from '../../testing/sim/simulate.ts'
import { codecs } from '../codecs.ts'
import { isMillraceError } from '../errors.ts'
import { contextOf } from '../store.ts'

const KEYS = Array.from({ length: 100 }, (_, nth) => `key ${nth}`)

function outcomeOf(call: Promise<unknown>): Promise<string> {
  return call.then(
    () => 'done',
    (error: Error) => (isMillraceError(error) ? error.code : error.message),
  )
}

test('table: the calls of one tick share their requests, also through new handles and in a new table', async (t) => {
  await simulate('joined', async (world) => {
    const server = await securedServer(world, {})
    const store = server.connect(undefined)
    const { segments } = contextOf(store)
    const spies = (['createTable', 'updateTable', 'readTable', 'removeFromTable'] as const).map((call) =>
      t.mock.method(segments, call),
    )
    const versions = await Promise.all(KEYS.map((key) => store.table('shop/stock').put(key, key)))
    const entries = await Promise.all(KEYS.map((key) => store.table('shop/stock').get(key)))
    deepStrictEqual(
      entries,
      KEYS.map((key, nth) => ({ key, value: key, version: versions[nth] })),
    )
    await Promise.all(KEYS.map((key) => store.table('shop/stock').delete(key)))
    deepStrictEqual(
      spies.map(({ mock }) => mock.callCount()),
      [1, 1, 2, 1],
    )
    await server.close()
  })
})

test("table: one call's conflict or abort affects no other call of its tick", async () => {
  await using store = await testStore()
  const stock = store.table<number>('shop/stock')
  const isTaken = (nth: number): boolean => nth % 7 === 0
  await stock.putAll(KEYS.filter((_, nth) => isTaken(nth)).map((key) => [key, -1]))
  const stop = new AbortController()
  const puts = KEYS.map((key, nth) =>
    outcomeOf(stock.put(key, nth, { ifVersion: null, signal: nth === 1 ? stop.signal : undefined })),
  )
  stop.abort(new Error('aborted'))
  deepStrictEqual(
    await Promise.all(puts),
    KEYS.map((_, nth) => (nth === 1 ? 'aborted' : isTaken(nth) ? 'conflict' : 'done')),
  )
  deepStrictEqual(
    (await stock.getAll(KEYS)).map((entry) => entry?.value),
    KEYS.map((_, nth) => (nth === 1 ? undefined : isTaken(nth) ? -1 : nth)),
  )
})

test('table: calls of one tick may together exceed the limits of one request', async () => {
  await using store = await testStore()
  const large = store.table('shop/large', { codec: codecs.bytes })
  const keys = KEYS.slice(0, 40)
  await Promise.all(keys.map((key, nth) => large.put(key, new Uint8Array(1_000_000).fill(nth))))
  const entries = await Promise.all(keys.map((key) => large.get(key)))
  deepStrictEqual(
    entries.map((entry) => entry?.value.at(-1)),
    [...keys.keys()],
  )
})

test('table: each joined update applies once or reports an unknown outcome, although replies are lost', async () => {
  for (let seed = 0; seed < sized(3, 60); seed++)
    await simulate(seed, async (world) => {
      const server = await securedServer(world, {})
      const stock = server.connect(undefined).table<number[]>('shop/stock')
      const keys = KEYS.slice(0, 10)
      const outcomes: string[][] = []
      world.network.conditions.breakChance = 0.1
      for (let round = 0; round < 8; round++) {
        const updates = keys.map((key) => outcomeOf(stock.update(key, (list = []) => [...list, round])))
        outcomes.push(await Promise.all(updates))
      }
      world.network.conditions.breakChance = 0
      for (const [nth, entry] of (await stock.getAll(keys)).entries())
        for (const [round, ofRound] of outcomes.entries()) {
          const count = entry!.value.filter((one) => one === round).length
          ok(ofRound[nth] === 'done' ? count === 1 : ofRound[nth] === 'unknown-outcome' && count <= 1)
        }
      await server.close()
    })
})

test('putAll: stores any number of entries, and the last value of a repeated key', async () => {
  await using store = await testStore()
  const stock = store.table<number>('shop/stock')
  await stock.put('0', -1)
  await stock.putAll([])
  await stock.putAll(Array.from({ length: 2500 }, (_, nth) => [String(nth % 2400), nth]))
  await store.crash()
  strictEqual((await Array.fromAsync(stock.entries())).length, 2400)
  deepStrictEqual(
    (await stock.getAll(['0', '2399'])).map((entry) => entry?.value),
    [2400, 2399],
  )
})

test('putAll: a bad entry or an earlier abort stores nothing', async () => {
  await using store = await testStore()
  const stock = store.table<unknown>('shop/stock')
  const good = ['tea', 1] as const
  await rejects(stock.putAll({ tea: 1 } as never), failsWith('invalid-argument', /Object\.entries/))
  await rejects(stock.putAll([good, 'ab' as never]), failsWith('invalid-argument', /pairs/))
  await rejects(stock.putAll([good, ['', 1]]), failsWith('invalid-argument', /key/))
  await rejects(stock.putAll([good, ['rum', 'x'.repeat(2 ** 20)]]), failsWith('event-too-large'))
  await rejects(stock.putAll([good], { signal: AbortSignal.abort(new Error('too late')) }), /too late/)
  strictEqual(await stock.get('tea'), undefined)
})

test('putAll: later writes keep their order, and close() waits for all', async () => {
  await using store = await testStore()
  const stock = store.table<number>('shop/stock')
  const many = (value: number): [string, number][] =>
    Array.from({ length: 2003 }, (_, nth) => [String(nth), value])
  await Promise.all([
    stock.putAll(many(1)),
    stock.put('2002', 2),
    stock.putAll([['2001', 3]]),
    stock.delete('2000'),
  ])
  deepStrictEqual(
    (await stock.getAll(['2002', '2001', '2000', '0'])).map((entry) => entry?.value),
    [2, 3, undefined, 1],
  )
  await Promise.all([stock.putAll(many(4)), store.close()])
})
