import { deepStrictEqual, match, ok, strictEqual } from 'node:assert/strict'
import { test } from 'node:test'
import { withServer } from '../../testing/harness/command-line.ts'
import { testStore } from '../../testing/index.ts'
import { lastEvents } from './last-events.ts'

test('read --last: finds the newest events across segments and scales, and reads few others', async () => {
  const store = await testStore({ start: new Date(Date.now() - 3_600_000) })
  let decoded = 0
  const numbers = store.stream<number>('shop/numbers', {
    key: String,
    codec: { encode: (n) => Buffer.from(String(n)), decode: (bytes) => (decoded++, Number(String(bytes))) },
    create: { scaling: { segments: 1 } },
  })
  const last = async (count: number): Promise<number[]> =>
    (await lastEvents(numbers, count, {})).events.map(({ value }) => value).toSorted((a, b) => a - b)
  await numbers.create()
  deepStrictEqual(await last(3), [])
  await numbers.writeAll(Array.from({ length: 1000 }, (_, n) => n))
  for (let n = 1000; n < 1008; n++) {
    await store.clock.advance(5000)
    if (n === 1002 || n === 1005) await numbers.scale(n - 1000)
    await numbers.write(n)
  }
  // The search starts from the real time, which must not be in the store's future.
  await store.clock.advance(2 * 3_600_000)
  deepStrictEqual(await last(4), [1004, 1005, 1006, 1007])
  ok(decoded < 10, `${decoded} events were read`)
  deepStrictEqual((await last(10)).slice(0, 3), [998, 999, 1000])
  strictEqual((await last(5000)).length, 1008)
  await store.close()
})

test(
  'read --last: prints the newest events, and follows without a gap',
  withServer(async (run) => {
    await run(['write', 'shop/orders'], { input: '1\n2\n3\n4\n5\n' })
    strictEqual((await run(['read', 'shop/orders', '--last', '2'])).stdout, '4\n5\n')
    let writing: Promise<unknown> | undefined
    const onOutput = (): void => void (writing ??= run(['write', 'shop/orders'], { input: '6\n' }))
    const followed = await run(['read', 'shop/orders', '--last', '2', '-f', '--max', '3'], { onOutput })
    await writing
    strictEqual(followed.stdout, '4\n5\n6\n')
    strictEqual((await run(['read', 'shop/missing', '--last', '2'])).status, 4)
    match((await run(['read', 'shop/orders', '--last', '2', '--group', 'g'])).stderr, /cannot be used with/)
  }),
)
