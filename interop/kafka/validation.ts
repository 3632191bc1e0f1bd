/** Producers of a topic that refuses some records. */
import assert from 'node:assert/strict'
import { JAVA, KAFKAJS, Program } from './clients.ts'
import { expectConsumed, type KafkaCase, numberedRecords, onServer, readStream, SCOPE } from './scene.ts'

const topic = 'orders'

const schemaCases: readonly KafkaCase[] = [KAFKAJS, JAVA].map((client) => ({
  name: `validate: ${client.name} gets INVALID_RECORD, and goes on`,
  run: () =>
    onServer({}, async ({ store, brokers }) => {
      const orders = store.stream(`${SCOPE}/${topic}`, { key: null })
      await orders.create({ metadata: true, scaling: { segments: 1 }, validate: 'full' })
      const { id } = await store
        .subject(`${orders.name}-value`)
        .add({ schemaType: 'JSON', schema: '{"type":"integer"}' })
      await using program = await Program.start(client, brokers)
      await program.call('producer', { name: 'producer' })
      const next = numberedRecords(1)
      const recordOf = (schemaId: number, json: string) => ({
        ...next(1)[0]!,
        value: String.fromCodePoint(0, 0, 0, 0, schemaId) + json,
      })
      const written = [recordOf(id, '1')]
      await program.write('producer', topic, written)
      // KafkaJS shows no message of the broker.
      const refusals =
        client === JAVA
          ? [/must be integer/, /not a version of orders-value/]
          : [/validation|INVALID_RECORD/i]
      await assert.rejects(program.write('producer', topic, [recordOf(id, '"two"')]), refusals[0]!)
      await assert.rejects(program.write('producer', topic, [recordOf(id + 1, '3')]), refusals.at(-1)!)
      written.push(recordOf(id, '4'))
      await program.write('producer', topic, written.slice(1))
      await expectConsumed(program, { topic }, written)
      assert.deepEqual(
        await readStream(store, topic),
        written.map(({ value }) => value),
      )
    }),
}))

export const validationCases: readonly KafkaCase[] = [
  ...schemaCases,
  {
    name: 'validate: java learns which record of a batch is bad',
    run: () =>
      onServer({ [topic]: { partitions: 1, compact: true } }, async ({ brokers }) => {
        await using java = await Program.start(JAVA, brokers, { 'linger.ms': 60_000 })
        const [name, good] = ['producer', numberedRecords(1)(2)]
        await java.call('producer', { name })
        for (const [change, error] of [
          [{ key: null }, /InvalidRecordException: The record has no key/],
          [{ timestamp: Date.now() + 86_400_000 }, /InvalidTimestampException: The record has a timestamp/],
        ] as const) {
          await java.call('send', { name, topic, records: good.toSpliced(1, 0, { ...good[0]!, ...change }) })
          const errors = await java.call('outcomes', { name })
          assert.deepEqual(
            errors.map((text) => error.test(text)),
            [false, true, false],
            errors.join('\n'),
          )
        }
        await java.call('send', { name, topic, records: good })
        assert.deepEqual(await java.call('outcomes', { name }), ['', ''])
        await expectConsumed(java, { topic }, good)
      }),
  },
]
