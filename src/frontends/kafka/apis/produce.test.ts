import { deepStrictEqual, match, strictEqual } from 'node:assert/strict'
import { test } from 'node:test'
import { Partition } from '../../../broker/partition/partition.ts'
import { Code } from '../../../protocol/kafka/errors.ts'
import { range } from '../../../test-support/harness/values.ts'
import { batchOf, type NewRecord } from '../../../test-support/kafka/batches.ts'
import { succeeded } from '../../../test-support/kafka/client.ts'
import { changed } from '../../../test-support/kafka/compressors.ts'
import { withBroker } from '../../../test-support/kafka/sim-broker.ts'

const CONFIGS = { 'cleanup.policy': 'compact', 'message.timestamp.before.max.ms': '60000' }

test(
  'produce: a refusal names the bad records, and the others can be sent again',
  withBroker(async (broker) => {
    const { client, machine } = broker
    await broker.createTopic('t', 1, CONFIGS)
    const good = { key: 'k', value: 'v' }
    const [old, ahead] = [
      { ...good, timestamp: 1 },
      { ...good, timestamp: Math.floor(machine.host.clock.now()) + 7_200_000 },
    ]
    const cases: [NewRecord, NewRecord, Code, RegExp][] = [
      ['no key', 'no key', Code.INVALID_RECORD, /no key.*no key/],
      [old, ahead, Code.INVALID_TIMESTAMP, /before\.max\.ms.*after\.max\.ms/],
      ['no key', old, Code.INVALID_TIMESTAMP, /no key.*before\.max\.ms/],
    ]
    const producer = { producerId: 7, producerEpoch: 0, baseSequence: 0 }
    await client.produce('t', [good])
    for (const [first, second, code, reasons] of cases)
      for (const gzip of [false, true]) {
        const batch = batchOf([good, first, good, second], { ...producer, gzip })
        const { errorCode, errorMessage, recordErrors } = await client.produce('t', batch)
        deepStrictEqual([errorCode, recordErrors.map(({ batchIndex }) => batchIndex)], [code, [1, 3]])
        match(errorMessage!, /^Record 1 /)
        match(recordErrors.map((one) => one.batchIndexErrorMessage).join(), reasons)
      }
    await client.produce('t', batchOf([good, good], producer))
    deepStrictEqual(await client.values('t'), ['v', 'v', 'v'])
  }),
)

test(
  'produce: the batches of a request share a limit on the records that are named',
  withBroker(async (broker) => {
    await broker.createTopic('t', 4, CONFIGS)
    const records = batchOf(range(0, 3000).map(String))
    const topicData = [{ name: 't', partitionData: range(0, 4).map((index) => ({ index, records })) }]
    const { responses } = await broker.client.request('Produce', 12, { acks: -1, topicData })
    deepStrictEqual(
      responses[0]!.partitionResponses.map(({ recordErrors }) => recordErrors.length),
      [2500, 2500, 2500, 2500],
    )
  }),
)

test(
  "produce: a stream's reply has no offset, also for a client that adds a record's index to it",
  withBroker(async (broker) => {
    await broker.store.stream('default/t').create({ metadata: true })
    const offsetFor = async (clientSoftwareName: string | undefined): Promise<number> => {
      const client = await broker.connect()
      if (clientSoftwareName !== undefined)
        await client.request('ApiVersions', 3, { clientSoftwareName, clientSoftwareVersion: '1.0' })
      return succeeded(await client.produce('t', ['a', 'b'])).baseOffset
    }
    for (const name of ['apache-kafka-java', 'kafka-python']) strictEqual(await offsetFor(name), -1, name)
    for (const name of ['librdkafka', 'confluent-kafka-go', 'sarama', 'kgo', undefined])
      strictEqual(await offsetFor(name), -(2 ** 40), name)
  }),
)

for (const kind of ['topic', 'stream'])
  test(`produce: the memory of a request is freed once a ${kind} has stored it, but not after a failure`, (t) =>
    withBroker(async (broker) => {
      const { client, world } = broker
      if (kind === 'topic') await broker.createTopic('t', 1)
      else await broker.store.stream('default/t').create({ metadata: true })
      const append = t.mock.method(Partition.prototype, 'append')
      const values = range(0, 6).map((nth) => String(nth).repeat(nth % 2 === 0 ? 10 : 100_000))
      const topicData = [{ name: 't', partitionData: [{ index: 0, records: batchOf([values[0]!]) }] }]
      client.send('Produce', 12, { acks: 0, topicData })
      await Promise.all(values.slice(1).map(async (value) => succeeded(await client.produce('t', [value]))))
      const refused = changed(batchOf(['no']), (batch) => batch.writeInt32BE(2, 57))
      strictEqual((await client.produce('t', refused)).errorCode, Code.INVALID_RECORD)
      await world.sleep(1000)
      deepStrictEqual(
        append.mock.calls.map(({ arguments: [batch] }) => batch.length),
        [...values.map(() => 0), refused.length],
      )
      deepStrictEqual(await client.values('t'), values)
    })())
