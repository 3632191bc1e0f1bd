import { deepStrictEqual, ok, strictEqual } from 'node:assert/strict'
import { test } from 'node:test'
import { codecs } from '../../client/codecs.ts'
import { Code } from '../../protocol/kafka/errors.ts'
import { range } from '../../test-support/harness/values.ts'
import { type SimBroker, withBroker } from '../../test-support/kafka/sim-broker.ts'
import { EntryLog } from './entries.ts'

const VALUES = range(0, 30).map((nth) => `${nth} `.padEnd(100_000, 'x'))

/** A consumer has got the first response of a backlog. */
async function begin({ store, client, world }: SimBroker, kind: string) {
  const stream = store.stream('default/t', { codec: codecs.text, key: null })
  await stream.create(kind === 'topic' ? { partitions: 1 } : {})
  for (const value of VALUES) await stream.write(value)
  await client.offsetAt('t', -1)
  const { next } = await client.fetch('t', 0)
  await world.sleep(100)
  return { stream, next }
}

for (const kind of ['topic', 'stream']) {
  test(`read-ahead: the next Fetch of a ${kind}'s backlog finds its records read, unless its limit is lower`, (t) =>
    withBroker(async (broker) => {
      const { next } = await begin(broker, kind)
      const slow = t.mock.method(EntryLog.prototype, 'read', () => Promise.reject(new Error('Too late')))
      const second = await broker.client.fetch('t', next)
      slow.mock.restore()
      ok(second.next > next + 5)
      deepStrictEqual(
        second.records.map(({ value }) => value),
        VALUES.slice(next, second.next),
      )
      const third = await broker.client.fetch('t', second.next)
      await broker.client.fetch('t', 0)
      deepStrictEqual(third.records[0]!.value, VALUES[second.next])
      ok((await broker.client.fetch('t', next, { maxBytes: 300_000 })).records.length <= 3)
    })())

  test(
    `read-ahead: it returns no records of a ${kind} that were truncated meanwhile`,
    withBroker(async (broker) => {
      const { stream, next } = await begin(broker, kind)
      await stream.truncate('tail')
      strictEqual((await broker.client.fetch('t', next)).errorCode, Code.OFFSET_OUT_OF_RANGE)
    }),
  )
}
