/** A consumer with a `SubscriptionPattern` is assigned topic ids, and has to ask for their names. */
import assert from 'node:assert/strict'
import { JAVA, Program } from './clients.ts'
import { type KafkaCase, numberedRecords, onServer, untilRead } from './scene.ts'

export const topicIdCases: readonly KafkaCase[] = [
  {
    name: 'topic ids: java follows a pattern while topics are created and deleted',
    run: () =>
      onServer(
        {},
        async ({ brokers }) => {
          await using java = await Program.start(JAVA, brokers)
          await java.call('producer', { name: 'producer' })
          const consumer = await java.consume({ topic: 'orders_.*', isPattern: true, protocol: 'consumer' })
          const next = numberedRecords(2)
          const add = async (topic: string): Promise<void> => {
            const written = next(10)
            await java.call('create', { topic, partitions: 2, retention: '-1' })
            await java.write('producer', topic, written)
            await untilRead([consumer], written)
          }
          await add('orders_eu')
          await add('orders_us')
          assert.equal(await java.call('deleteById', { topic: 'orders_eu' }), 'orders_eu')
          await add('orders_asia')
          assert.equal(consumer.records().length, 30)
          assert.deepEqual((await java.call('topics', {})).toSorted(), ['orders_asia', 'orders_us'])
        },
        ['--kafka-auto-create', 'false'],
      ),
  },
]
