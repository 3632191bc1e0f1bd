import { deepStrictEqual, rejects, strictEqual } from 'node:assert/strict'
import { test } from 'node:test'
import type { Store } from '../../client/store.ts'
import { crashTest, testStore } from '../index.ts'
import { sized } from '../../test-support/size.ts'

const jobsIn = (store: Store) =>
  store.stream<number>('shop/jobs', { key: (nth) => `${nth % 2}`, create: { metadata: true } })

test('testStore: the default retries of a job need no advance, also after a crash', async () => {
  await using store = await testStore()
  await jobsIn(store).write(1)
  const attempts: number[] = []
  await jobsIn(store)
    .queue('work')
    .consume(
      async ({ attempt }) => {
        if (attempts.push(attempt) === 2) await store.crash()
        throw new Error('No address')
      },
      { until: 'tail' },
    )
  deepStrictEqual(attempts, [1, 2, 3, 4, 5])
})

test('testStore: a write wakes a waiting worker, and its lease expires with the clock', async () => {
  await using store = await testStore()
  const queue = jobsIn(store).queue('work')
  const receiving = queue.receive()
  await store.clock.advance(65_000)
  await jobsIn(store).write(1)
  const [job] = await receiving
  await store.clock.advance(29_000)
  strictEqual(job!.signal.aborted, false)
  await store.clock.advance(5000)
  deepStrictEqual([job!.signal.aborted, (await queue.receive())[0]!.attempt], [true, 2])
})

function crashQueue(seeds: number, check: (done: number[]) => void): Promise<void> {
  let done: number[]
  const work = (store: Store) =>
    jobsIn(store)
      .queue('work', { ordered: true, attempts: Infinity })
      .consume(({ value }) => done.push(value), { concurrency: 4, until: 'tail' })
  const prepare = (store: Store) => {
    done = []
    return jobsIn(store).writeAll([0, 1, 2, 3, 4, 5, 6, 7])
  }
  return crashTest(work, { seeds, prepare, check: async () => check(done) })
}

test('crashTest: an ordered queue loses no job, and keeps each key in order', () =>
  crashQueue(sized(3, 100), (done) => {
    const byKey = done.toSorted((a, b) => (a % 2) - (b % 2))
    deepStrictEqual(
      byKey.filter((value, nth) => value !== byKey[nth - 1]),
      [0, 2, 4, 6, 1, 3, 5, 7],
    )
  }))

test('crashTest: finds a handler that is not idempotent', () =>
  rejects(
    crashQueue(30, (done) => strictEqual(done.length, 8, 'A job ran twice')),
    /A job ran twice/,
  ))
