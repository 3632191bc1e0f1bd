import { deepStrictEqual, ok } from 'node:assert/strict'
import { test } from 'node:test'
import { toArray } from '../../base/concurrency/queues.ts'
import { codecs } from '../../client/codecs.ts'
import { encodeBatch } from '../../protocol/kafka/batch.ts'
import { range } from '../../test-support/harness/values.ts'
import { succeeded } from '../../test-support/kafka/client.ts'
import { withBroker } from '../../test-support/kafka/sim-broker.ts'

test(
  'stream keys: binary keys spread, and all writers and readers agree on their places',
  withBroker(async ({ store, client }) => {
    const stream = store.stream('default/t', { codec: codecs.text })
    // As UTF-8, all of them are the same text.
    const keys = range(128, 256).map((byte) => Buffer.of(0, byte))
    const write = (round: string) =>
      Promise.all(keys.map((key, nth) => stream.write(`${nth} ${round}`, { key })))
    await write('picked')
    const records = keys.map((key, offset) => ({
      offset,
      timestamp: -1,
      key,
      value: Buffer.from(`${offset} produced`),
      headers: [],
    }))
    succeeded(await client.produce('t', encodeBatch(records, { baseOffset: 0, count: keys.length })))
    await write('written')
    const reader = stream.read({ until: 'tail' })
    await toArray(reader)
    for (const [nth, key] of keys.entries()) await stream.write(`${nth} last`, { key, ifTail: reader.cut() })
    const roundsOf = (nth: string | number) =>
      ['picked', 'produced', 'written', 'last'].map((round) => `${nth} ${round}`)
    for (const values of await client.valuesByPartition('t')) {
      const byKey = Map.groupBy(values, (value) => value!.split(' ')[0]!)
      ok(byKey.size > 4, `A partition has ${byKey.size} keys`)
      for (const [nth, own] of byKey) deepStrictEqual(own, roundsOf(nth))
    }
    for (const nth of range(0, 8)) {
      const events = await toArray(stream.read({ key: keys[nth]!, until: 'tail' }))
      deepStrictEqual(
        events.map(({ value }) => value),
        roundsOf(nth),
      )
    }
  }),
)
