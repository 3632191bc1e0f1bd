import { deepStrictEqual, rejects, strictEqual } from 'node:assert/strict'
import { test } from 'node:test'
import { range, valuesOf } from '../../test-support/harness/values.ts'
import { testStore } from '../../testing/test-store/test-store.ts'
import type { Store } from '../store.ts'

const until = 'tail'
const stored = (store: Store, name = 'shop/out'): Promise<unknown[]> =>
  valuesOf(store.stream(name).read({ until }))

test('ingest: competing relays store each batch once, and in order', async () => {
  await using store = await testStore()
  const output = store.stream<number>('shop/out')
  await output.create()
  await output.scale(4)
  const cursors = store.table<number>('shop/cursors')
  const relay = (): Promise<void> =>
    cursors.ingest(
      'rows',
      (sent = 0, step) => {
        for (const row of range(sent, sent + 5)) step.write(output, row)
        return sent < 100 ? sent + 5 : undefined
      },
      { until },
    )
  await Promise.all([relay(), relay(), relay()])
  deepStrictEqual(await stored(store), range(0, 100))
  deepStrictEqual(await valuesOf(cursors.entries()), [100])
})

test('ingest: an exception stores nothing of its batch', async () => {
  await using store = await testStore()
  const cursors = store.table<number>('shop/cursors')
  const error = new Error('the database is down')
  const failing = cursors.ingest('rows', (sent = 0, step) => {
    step.write(store.stream('shop/out'), sent)
    if (sent === 2) throw error
    return sent + 1
  })
  await rejects(failing, (thrown) => thrown === error)
  deepStrictEqual(await stored(store), [0, 1])
  strictEqual((await cursors.get('rows'))?.value, 2)
})
