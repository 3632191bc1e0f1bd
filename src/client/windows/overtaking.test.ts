/** Rare orders of events in which the watermark could pass an event that is on its way, or hide a gap. */
import { deepStrictEqual, strictEqual } from 'node:assert/strict'
import { test } from 'node:test'
import { dateOf } from '../../base/date.ts'
import { range } from '../../test-support/harness/values.ts'
import {
  appOf,
  countReadings,
  MINUTE,
  READINGS,
  type Reading,
  startCounting,
} from '../../test-support/harness/windows.ts'
import { batchOf } from '../../test-support/kafka/batches.ts'
import { succeeded } from '../../test-support/kafka/client.ts'
import { withBroker } from '../../test-support/kafka/sim-broker.ts'
import { embeddedStore } from '../../test-support/stores/embedded-store.ts'
import { simulate } from '../../testing/sim/simulate.ts'
import { contextOf } from '../store.ts'
import { Frontier } from './frontier.ts'
import { waitingIn } from './holds.ts'

test(
  'windows: a slow group that reads ahead waits for the old record of an open Kafka transaction',
  withBroker(async (broker) => {
    const { world, store } = broker
    const { startMs, goTo, reading, totals, uncounted } = await appOf(world, store)
    const topic = store.stream<Reading>('default/t', READINGS)
    await topic.create({ partitions: 2 })
    const client = await broker.connect()
    const asked = { transactionalId: 'slow', transactionTimeoutMs: 600_000 }
    const { producerId, producerEpoch } = succeeded(await client.request('InitProducerId', 5, asked))
    const producer = { transactionalId: 'slow', producerId, producerEpoch }
    const recordAt = (seconds: number): { value: string } => ({
      value: JSON.stringify(reading('a', seconds)),
    })
    const held = batchOf([recordAt(0)], { ...producer, baseSequence: 0, isTransactional: true })
    succeeded(await client.produce('t', held, producer))
    await goTo(80)
    succeeded(await client.produce({ topic: 't', partition: 1 }, batchOf(range(70, 80).map(recordAt))))
    await goTo(140)
    const period = { start: dateOf(startMs), end: dateOf(startMs + 2 * MINUTE) }
    const add = (count: number): Promise<number> => world.sleep(1000).then(() => count + 1)
    const counting = countReadings(store, { period, add }, topic.group('count'))
    await goTo(160)
    succeeded(await client.request('EndTxn', 5, { ...producer, committed: true }))
    await counting
    deepStrictEqual([await totals(), await uncounted()], [['a 0 1', 'a 1 10'], []])
  }),
)

test('windows: a gap that the reader passes during a decision gives up its window', async ({ mock }) => {
  await simulate(1, async (world) => {
    const { store, close } = await embeddedStore(world.node('a').host)
    const { readings, group, goTo, write, count, totals } = await appOf(world, store)
    await write('a', 0)
    await count()
    const resumed = Promise.withResolvers<void>()
    await store.stream('iot/readings').write({ device: 'stuck', at: null })
    const onUncounted = (): Promise<void> => resumed.promise
    const stop = startCounting(store, { onMissed: 'skip', timeoutMs: Infinity, onUncounted })
    await readings.scale(2)
    await goTo(5)
    await write('a', 5)
    await readings.scale(3)
    await readings.truncate('tail')
    await goTo(80)
    const decide = mock.method(Frontier.prototype, 'decide').mock
    decide.mockImplementationOnce(async function (this: Frontier<unknown, unknown>, occasion) {
      resumed.resolve()
      await world.sleep(20_000)
      return this.decide(occasion)
    })
    await goTo(120)
    deepStrictEqual([await totals(), (await group.lag()).uncounted?.partial], [[], 1])
    await stop()
    await close()
  })
})

test(
  'holds: a replay knows of an outage during whose recovery only a transaction has committed',
  withBroker(async (broker) => {
    const { world, store } = broker
    const { readings, startMs, goTo, reading, write } = await appOf(world, store)
    const { segments } = contextOf(store)
    const segment = 'iot/readings/0.#epoch.0'
    await goTo(10)
    await write('a', 10)
    const offset = (await segments.segmentState(segment)).writeOffset
    await goTo(90)
    const transaction = await readings.transaction()
    await transaction.write(reading('a', 90))
    await goTo(100)
    await broker.restart()
    await transaction.commit()
    await goTo(200)
    await broker.restart()
    const length = (await segments.segmentState(segment)).writeOffset
    const sinceMs = await waitingIn(segments, segment, { offset, length }, {})
    strictEqual(Math.round((sinceMs! - startMs) / 10_000) * 10, 10)
  }),
)
