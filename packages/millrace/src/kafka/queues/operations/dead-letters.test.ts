import { deepStrictEqual, match, ok, rejects, strictEqual } from 'node:assert/strict'
import { test } from 'node:test'
import type { Queue } from '../../../client/queue/types.ts'
import type { Store } from '../../../client/store.ts'
import { withBroker } from '../../../testing/kafka/sim-broker.ts'

const key = (value: string): string => value[0]!
const deadLetter = 'default/dead'
const NONE = { requeued: 0, rewritten: 0, skipped: 0, foreign: 0 }

function failAll(queue: Queue<string>): Promise<void> {
  return queue.consume(() => Promise.reject(new Error('no')), { until: 'tail', concurrency: 100 })
}

async function drain(queue: Queue<string>): Promise<string[]> {
  const seen: string[] = []
  await queue.consume(({ value }) => seen.push(value), { until: 'tail' })
  return seen
}

function valuesOf(store: Store, name = deadLetter): Promise<string[]> {
  return Array.fromAsync(store.stream<string>(name).read({ until: 'tail' }), ({ value }) => value)
}

for (const [kind, create] of Object.entries({
  'plain stream': {},
  'stream with metadata': { metadata: true },
  topic: { partitions: 1 },
})) {
  test(
    `dead letters: those of a ${kind} have their error and origin, and go back once, to their own queue`,
    withBroker(async (broker) => {
      const { store } = broker
      await store.stream('shop/jobs').create(create)
      const stream = store.stream('shop/jobs', { key })
      await stream.writeAll(['a1', 'a2'])
      const queue = stream.queue('work', { attempts: 2, deadLetter })
      const other = stream.queue('other', { attempts: 1, deadLetter })
      await failAll(queue)
      await failAll(other)
      const [letter] = await Array.fromAsync(store.stream(deadLetter).read({ until: 'tail' }))
      const { 'millrace-origin-incarnation': incarnation, ...headers } = letter!.headers
      ok(incarnation)
      deepStrictEqual(headers, {
        'millrace-error': 'Error: no',
        'millrace-attempts': '2',
        'millrace-origin-stream': 'shop/jobs',
        'millrace-origin-queue': 'shop/work',
        'millrace-origin-id': '0:0',
      })
      deepStrictEqual(await queue.redrive(), { ...NONE, requeued: 2, foreign: 2 })
      await broker.restart()
      await failAll(queue)
      deepStrictEqual(await queue.redrive(), { ...NONE, requeued: 2 })
      deepStrictEqual(await drain(queue), ['a1', 'a2'])
      deepStrictEqual(await queue.redrive(), NONE)
      deepStrictEqual([await drain(other), await valuesOf(store, 'shop/jobs')], [[], ['a1', 'a2']])
      await queue.delete()
      await drain(queue)
      deepStrictEqual(await queue.redrive(), { ...NONE, foreign: 6 })
    }),
  )

  test(
    `dead letters: a redrive stops at an event that a ${kind} has deleted, until it is told what to do`,
    withBroker(async ({ store }) => {
      await store.stream('shop/jobs').create(create)
      const stream = store.stream('shop/jobs', { key })
      await stream.write('old')
      const cut = await stream.cut('tail')
      await stream.write('new')
      const queue = stream.queue('work', { attempts: 1, deadLetter })
      const other = stream.queue('other', { attempts: 1, deadLetter: 'shop/other' })
      await Promise.all([failAll(queue), failAll(other)])
      await stream.truncate(cut)
      await rejects(queue.redrive(), { code: 'conflict', message: /job 0:0 is no longer in shop\/jobs/ })
      deepStrictEqual(await other.redrive({ ifDeleted: 'skip' }), { ...NONE, requeued: 1, skipped: 1 })
      deepStrictEqual(await drain(other), ['new'])
      deepStrictEqual(await queue.redrive({ ifDeleted: 'rewrite' }), { ...NONE, requeued: 1, rewritten: 1 })
      deepStrictEqual(await queue.redrive({ ifDeleted: 'rewrite' }), NONE)
      deepStrictEqual(await drain(queue), ['new', 'old'])
    }),
  )
}

test(
  'dead letters: a stream that would lose them or send them in a circle is refused',
  withBroker(async (broker) => {
    const { store } = broker
    await store.stream('default/plain').create()
    await broker.createTopic('compacted', 1, { 'cleanup.policy': 'compact' })
    await store.stream('a').queue('first', { deadLetter: 'b' }).create()
    await store.stream('b').queue('second', { deadLetter: 'c' }).create()
    for (const [name, message] of Object.entries({
      plain: /stores no headers/,
      compacted: /is compacted/,
      a: /loop/,
      c: /loop/,
    }))
      await rejects(store.stream('c').queue('third', { deadLetter: name }).create(), {
        code: 'conflict',
        message,
      })
    strictEqual(await store.stream('c').queue('third').delete(), false)
  }),
)

test(
  'dead letters: one that is too large is a problem, and holds up only its own key',
  withBroker(async (broker) => {
    const { store, world } = broker
    await broker.createTopic('dead', 1, { 'max.message.bytes': '1000' })
    const stream = store.stream('shop/jobs', { key })
    const queue = stream.queue('work', { ordered: true, attempts: 1 })
    await stream.writeAll(['b1', 'a'.repeat(2000), 'a2', 'c1', 'b2'])
    await failAll(queue)
    await stream.queue('work', { deadLetter }).create()
    await world.sleep(5000)
    match((await queue.info()).problems.join(), /skip job 0:1/)
    deepStrictEqual(await valuesOf(store), ['b1', 'c1', 'b2'])
    await queue.skip('0:1')
    await drain(queue)
    deepStrictEqual([(await queue.info()).problems, await valuesOf(store)], [[], ['b1', 'c1', 'b2', 'a2']])
    broker.events.length = 0
  }),
)
