import { deepStrictEqual, rejects, throws } from 'node:assert/strict'
import { test } from 'node:test'
import { failsWith } from '../../test-support/harness/client.ts'
import { valuesOf } from '../../test-support/harness/values.ts'
import { testStore } from '../../testing/index.ts'

const day = (n: number): Date => new Date(Date.UTC(2026, 2, n))
const until = 'tail'

test('read: eventTime selects by the stored time, from its start and before its end', async () => {
  await using store = await testStore()
  const days = store.stream<number>('a/days')
  for (const n of [20, 10, 5, 15]) await days.write(n, { time: day(n) })
  deepStrictEqual(await valuesOf(days.read({ until, eventTime: { start: day(10), end: day(20) } })), [10, 15])
  deepStrictEqual(await valuesOf(days.read({ until, eventTime: { end: day(10) } })), [5])
  for (const options of [
    { eventTime: { start: day(2), end: day(1) } },
    { eventTime: { start: '2026-03-01' as never } },
    { eventTime: {}, last: 1 },
    { from: '2026-02-30T12:00:00Z' },
  ])
    throws(() => days.read(options), failsWith('invalid-argument'))
})

test("read: eventTime needs the handle's time function in a plain stream", async () => {
  await using store = await testStore()
  const days = store.stream<number>('a/days', { create: { metadata: false } })
  await days.writeAll([20, 10, 5])
  const options = { until, eventTime: { start: day(10) } }
  await rejects(valuesOf(days.read(options)), failsWith('decode', /no event time/))
  deepStrictEqual(await valuesOf(store.stream<number>('a/days', { time: day }).read(options)), [20, 10])
})
