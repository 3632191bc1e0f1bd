/** A stream's reply to Produce has no offset. No client or tool may take it for one. */
import assert from 'node:assert/strict'
import { writeFileSync } from 'node:fs'
import { join } from 'node:path'
import { until } from '../../../scripts/harness/wait.ts'
import { deployServer } from '../../deployment.ts'
import { type Client, CLIENTS, CONNECT_PROJECT, JAVA, kcat, Program } from '../clients.ts'
import { type KafkaCase, numberedRecords, onServer, readStream, readTopic, type Scene } from '../scene.ts'
import { whileRunning } from '../tools.ts'

const topic = 'orders'
const STREAMS = { [topic]: { metadata: true } }
/** They go to one partition, so that a batch has many. */
const RECORDS = 50
const PATIENCE = { everyMs: 1000 }

export const offsetCases: readonly KafkaCase[] = [
  ...CLIENTS.map((client) => ({
    name: `no offset: ${client.name} reports none for the records of a stream`,
    run: () => onServer({ ...STREAMS, control: 1 }, (scene) => reportsNone(client, scene)),
  })),
  {
    name: 'no offset: kcat reports none for the records of a stream',
    run: () => onServer(STREAMS, kcatReportsNone),
  },
  {
    name: "no offset: MirrorMaker 2 copies a topic into a stream, and translates no group's offset",
    run: () =>
      onServer(
        { [topic]: 3, control: 3 },
        (source) => onServer(STREAMS, (target) => mirrorMaker(source, target)),
        [],
        deployServer,
      ),
  },
]

async function reportsNone(client: Client, { brokers, store }: Scene): Promise<void> {
  await using program = await Program.start(client, brokers)
  const name = 'producer'
  await program.call('producer', { name })
  const offsetsIn = async (where: string): Promise<(number | null)[]> => {
    await program.call('send', { name, topic: where, records: numberedRecords(1)(RECORDS) })
    return program.call('flush', { name })
  }
  assert.equal((await offsetsIn('control'))[0], 0, "the client reports a topic's offsets")
  for (let round = 0; round < 2; round++) {
    const offsets = await offsetsIn(topic)
    assert.notEqual(offsets.length, 0)
    // Java's `hasOffset()` must be false, which its program reports as null.
    assert.deepEqual(
      offsets.filter((offset) => offset !== null && (offset >= 0 || client === JAVA)),
      [],
    )
  }
  assert.equal((await readStream(store, topic)).length, 2 * RECORDS)
}

async function kcatReportsNone({ brokers }: Scene): Promise<void> {
  const { stderr } = await kcat(brokers, ['-P', '-t', topic, '-p', '0', '-vv'], 'record\n'.repeat(RECORDS))
  const offsets = Array.from(
    stderr.matchAll(/Message delivered to partition 0 \(offset (-?\d+)\)/g),
    ([, offset]) => Number(offset),
  )
  assert.equal(offsets.length, RECORDS, stderr)
  assert.deepEqual(
    offsets.filter((offset) => offset >= 0),
    [],
  )
}

/** MirrorMaker also creates and copies the topic `control`, whose offsets show that the translation has run. */
async function mirrorMaker(source: Scene, target: Scene): Promise<void> {
  await using java = await Program.start(JAVA, source.brokers)
  await using admin = await Program.start(JAVA, target.brokers)
  await java.call('producer', { name: 'shop' })
  const next = numberedRecords(3)
  const written: ReturnType<typeof next> = []
  const settings = join(target.directory, 'mm2.properties')
  writeFileSync(
    settings,
    `clusters=source,target
    source.bootstrap.servers=${source.brokers}
    target.bootstrap.servers=${target.brokers}
    source->target.enabled=true
    replication.policy.class=org.apache.kafka.connect.mirror.IdentityReplicationPolicy
    offset-syncs.topic.location=target
    emit.heartbeats.enabled=false
    sync.topic.acls.enabled=false
    sync.group.offsets.enabled=true
    offset.lag.max=0
    target.offset.flush.interval.ms=1000
    refresh.groups.interval.seconds=1
    emit.checkpoints.interval.seconds=1
    sync.group.offsets.interval.seconds=1`,
  )
  const describeGroup = (): Promise<string> =>
    admin
      .call('tool', {
        main: 'consumer.group.ConsumerGroupCommand',
        args: ['--bootstrap-server', target.brokers, '--describe', '--group', 'billing'],
      })
      .catch(String)
  const writeAndRead = async (): Promise<void> => {
    const records = next(30).map((record, nth) => ({ ...record, key: `key-${nth % 6}` }))
    written.push(...records)
    for (const name of [topic, 'control']) {
      await java.write('shop', name, records)
      const consumer = await java.consume({ topic: name, group: 'billing' })
      await until('the group has read the records', () => consumer.count() === records.length)
      await consumer.close()
    }
  }
  const untilTranslated = (): Promise<void> =>
    until(
      "the group's offsets in the topic are translated",
      async () =>
        (await describeGroup()).match(new RegExp(`control +\\d +${written.length / 3} `, 'g'))?.length === 3,
      PATIENCE,
    )
  await writeAndRead()
  const mirror = async (): Promise<void> => {
    await untilTranslated()
    await writeAndRead()
    await untilTranslated()
    await until(
      'the stream has every record',
      async () => (await readStream(target.store, topic)).length >= written.length,
    )
  }
  await whileRunning('org.apache.kafka.connect.mirror.MirrorMaker', [settings], mirror, CONNECT_PROJECT)

  const byKey = (records: typeof written): unknown =>
    Map.groupBy(
      records.map(({ key, value, headers, timestamp }) => ({ key, value, headers, timestamp })),
      ({ key }) => key,
    )
  assert.deepEqual(byKey(await readTopic(target.brokers, topic)), byKey(written))
  assert.doesNotMatch(await describeGroup(), /orders/)
  for (const internal of ['mm2-offset-syncs.source.internal', 'source.checkpoints.internal']) {
    // The keys are binary, and contain the topic's name.
    const { stdout: keys } = await kcat(target.brokers, ['-C', '-t', internal, '-e', '-f', '%k\\n'])
    assert.match(keys, /control/)
    assert.doesNotMatch(keys, /orders/, `${internal} has an offset of the stream`)
  }
}
