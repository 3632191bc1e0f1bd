/** Producers of a topic that validates its values. */
import assert from 'node:assert/strict'
import { JAVA, KAFKAJS, Program } from './clients.ts'
import { expectConsumed, type KafkaCase, numberedRecords, onServer, readStream, SCOPE } from './scene.ts'

const topic = 'orders'

export const validationCases: readonly KafkaCase[] = [KAFKAJS, JAVA].map((client) => ({
  name: `validate: ${client.name} gets INVALID_RECORD, and goes on`,
  run: () =>
    onServer({}, async ({ store, brokers }) => {
      const orders = store.stream(`${SCOPE}/${topic}`, { key: null })
      await orders.create({ scaling: { segments: 1 }, validate: 'full' })
      const { id } = await store
        .schemas(orders.name)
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
