/** A topic at two sites. Kafka's Java client writes and reads it, and kcat compares the sites. */
import assert from 'node:assert/strict'
import { isDeepStrictEqual } from 'node:util'
import { until } from '../../scripts/harness/wait.ts'
import { type Consumed, JAVA, kcat, type KafkaRecord, Program } from './clients.ts'
import {
  expectConsumed,
  expectRecords,
  type KafkaCase,
  numberedRecords,
  onServer,
  readTopic,
  type Scene,
  SCOPE,
} from './scene.ts'

const topic = 'orders'
const STREAM = `${SCOPE}/${topic}`
const PARTITIONS = 3

export const mirrorCases: readonly KafkaCase[] = [
  {
    name: 'mirror: a group follows its topic through kill -9, promotion, fail-back and a forced promotion',
    run: () => onServer({ [topic]: PARTITIONS }, (eu) => onServer({}, (us) => failOver(eu, us))),
  },
]

async function failOver(eu: Scene, us: Scene): Promise<void> {
  await eu.store.site('us').add({ uri: us.server.uri })
  await us.store.site('eu').add({ uri: eu.server.uri })
  await us.store.mirror(STREAM).create({ from: 'eu', groups: true })
  await using inEu = await Program.start(JAVA, eu.brokers)
  await using inUs = await Program.start(JAVA, us.brokers)
  const next = numberedRecords(PARTITIONS)
  const written: KafkaRecord[] = []
  let consumed = 0
  const write = async (program: Program, producer = 'plain'): Promise<void> => {
    const records = next(300)
    await program.write(producer, topic, records)
    written.push(...records)
  }
  const continueGroup = async (program: Program): Promise<void> => {
    await expectConsumed(program, { topic, group: 'billing' }, written.slice(consumed))
    consumed = written.length
  }
  const untilEqual = async (): Promise<void> => {
    await until('the sites are equal', async () => isDeepStrictEqual(await read(eu), await read(us)), {
      everyMs: 500,
    })
    expectRecords(await read(us), written)
  }

  await inEu.call('producer', { name: 'plain' })
  await write(inEu)
  await continueGroup(inEu)
  await inEu.call('producer', { name: 'atomic', transactionalId: 'atomic', codec: 'gzip' })
  await inEu.call('begin', { name: 'atomic' })
  await write(inEu, 'atomic')
  await inEu.call('commit', { name: 'atomic' })
  await Promise.all([write(inEu), us.server.crash()])
  await Promise.all([write(inEu), eu.server.crash()])
  await untilEqual()
  await assert.rejects(kcat(us.brokers, ['-P', '-t', topic], 'refused\n'), /Policy violation/)

  await inEu.call('begin', { name: 'atomic' })
  await inEu.write('atomic', topic, next(30))
  await us.store.mirror(STREAM).promote()
  await inUs.call('producer', { name: 'plain' })
  await write(inUs)
  await continueGroup(inUs)
  await untilEqual()

  await eu.store.mirror(STREAM).promote()
  await write(inEu)
  await continueGroup(inEu)
  await untilEqual()

  await us.store.mirror(STREAM).promote({ force: true })
  await write(inUs)
  await expectConsumed(inUs, { topic }, written)
  expectRecords(await read(us), written)
}

async function read({ brokers }: Scene): Promise<Consumed[]> {
  return (await readTopic(brokers, topic)).toSorted((a, b) => a.partition - b.partition)
}
