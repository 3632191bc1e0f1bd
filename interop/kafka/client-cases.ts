/** The same cases for each client, and those of kcat. */
import assert from 'node:assert/strict'
import { Child } from '../../scripts/harness/child.ts'
import { until } from '../../scripts/harness/wait.ts'
import {
  type Client,
  CLIENTS,
  CODECS,
  type Consumed,
  type Consumer,
  type ConsumerOptions,
  JAVA,
  type KafkaRecord,
  kcat,
  needKcat,
  Program,
} from './clients.ts'
import {
  expectConsumed,
  expectRecords,
  type KafkaCase,
  numberedRecords,
  onServer,
  parseKcat,
  readStream,
  readTopic,
  type Scene,
  START_MS,
  untilRead,
} from './scene.ts'

type Protocol = Client['protocols'][number]

const topic = 'orders'
const group = 'billing'
const PARTITIONS = 4

export const clientCases: readonly KafkaCase[] = [
  ...CLIENTS.flatMap((client) => [
    caseOf(client, 'records with each codec, by offset and by time', 1, records),
    ...client.protocols.map((protocol) =>
      caseOf(
        client,
        `a group shares a topic and resumes, ${protocol} protocol`,
        PARTITIONS,
        (program, scene) => shares(program, scene, protocol),
      ),
    ),
  ]),
  ...CLIENTS.filter(({ isBasic }) => !isBasic).flatMap((client) => [
    caseOf(client, 'transactions commit, abort and fence', 2, transactions),
    caseOf(client, 'administration', 1, administration),
  ]),
  ...JAVA.protocols.map((protocol) =>
    caseOf(JAVA, `a static member returns without a rebalance, ${protocol} protocol`, PARTITIONS, (program) =>
      staticMembers(program, protocol),
    ),
  ),
  { name: 'kcat: records with each codec, by offset and by time', run: () => onServer({}, kcatRecords) },
  { name: 'kcat: a group shares a transaction and resumes', run: () => onServer({ [topic]: 2 }, kcatGroup) },
]

function caseOf(
  client: Client,
  name: string,
  partitions: number,
  action: (program: Program, scene: Scene, client: Client) => Promise<void>,
): KafkaCase {
  const run = async (scene: Scene): Promise<void> => {
    await using program = await Program.start(client, scene.brokers)
    await action(program, scene, client)
  }
  return { name: `${client.name}: ${name}`, run: () => onServer({ [topic]: partitions }, run) }
}

async function records(program: Program, scene: Scene, { codecs, isBasic }: Client): Promise<void> {
  const none = isBasic ? '' : null
  const next = numberedRecords(1)
  const written: KafkaRecord[] = []
  for (const codec of codecs) {
    const batch = next(100)
    batch[10] = { ...batch[10]!, key: none }
    batch[11] = { ...batch[11]!, value: none }
    await program.call('producer', { name: codec, codec })
    await program.write(codec, topic, batch.slice(0, 50))
    await program.write(codec, topic, batch.slice(50))
    written.push(...batch)
  }
  const read = await expectConsumed(program, { topic, offset: 0 }, written)
  assert.equal(read.at(-1)!.offset, written.length - 1)
  // Inside an uncompressed and a compressed batch.
  for (const offset of [27, 127]) {
    await expectConsumed(program, { topic, offset }, written.slice(offset))
    assert.equal(await program.call('time', { topic, timestamp: START_MS + 1000 * offset - 1 }), offset)
  }
  await expectStored(scene, codecs, written)
}

/** A client sends plain batches, without an error, if it takes the broker for an old one. So this checks the stored codecs. */
async function expectStored(
  { brokers, store }: Scene,
  codecs: readonly string[],
  written: readonly Pick<KafkaRecord, 'value'>[],
): Promise<void> {
  const { stderr } = await kcat(brokers, [
    '-C',
    '-t',
    topic,
    '-e',
    '-d',
    'msg,fetch',
    '-X',
    'fetch.message.max.bytes=1',
  ])
  for (const codec of codecs)
    if (codec !== 'none') assert.match(stderr, new RegExp(`Enqueue .*, ${codec}\\)`))
  assert.deepEqual(
    await readStream(store, topic),
    written.flatMap(({ value }) => value ?? []),
  )
}

/** Writes to all partitions until each consumer has its share. Resolves with what it wrote. */
async function untilShared(
  program: Program,
  consumers: readonly Consumer[],
  next: (count: number) => KafkaRecord[],
): Promise<KafkaRecord[]> {
  const written: KafkaRecord[] = []
  await until(
    'the consumers share the partitions',
    async () => {
      const round = next(PARTITIONS)
      written.push(...round)
      await program.write('producer', topic, round)
      await untilRead(consumers, round)
      return consumers.every((consumer) => since(consumer, round).length === PARTITIONS / consumers.length)
    },
    { everyMs: 300 },
  )
  return written
}

function since(consumer: Consumer, [first]: readonly KafkaRecord[]): Consumed[] {
  return consumer.records().filter(({ timestamp }) => timestamp >= first!.timestamp)
}

async function shares(program: Program, { brokers }: Scene, protocol: Protocol): Promise<void> {
  const next = numberedRecords(PARTITIONS)
  const options: ConsumerOptions = protocol === 'classic' ? { topic, group } : { topic, group, protocol }
  await program.call('producer', { name: 'producer' })
  const first = await program.consume(options)
  await untilShared(program, [first], next)
  const second = await program.consume(options)
  await untilShared(program, [first, second], next)
  const shared = next(400)
  await program.write('producer', topic, shared)
  await untilRead([first, second], shared)
  expectRecords([...since(first, shared), ...since(second, shared)], shared)
  assert.equal(since(first, shared).length, 200)
  assert((await program.call('groups', {})).includes(group))
  await expectProtocol(brokers, protocol)

  await first.close()
  await untilShared(program, [second], next)
  await second.close()
  const later = next(40)
  await program.write('producer', topic, later)
  await expectConsumed(program, options, later)
}

/** A client may fall back to the classic protocol silently. */
async function expectProtocol(brokers: string, protocol: Protocol): Promise<void> {
  if (protocol === 'classic') return
  await using java = await Program.start(JAVA, brokers)
  const args = ['--bootstrap-server', brokers, '--list', '--type', protocol]
  assert.match(
    await java.call('tool', { main: 'consumer.group.ConsumerGroupCommand', args }),
    new RegExp(group),
  )
}

async function staticMembers(program: Program, protocol: Protocol): Promise<void> {
  const next = numberedRecords(PARTITIONS)
  const join = (instance: string): Promise<Consumer> => program.consume({ topic, group, protocol, instance })
  await program.call('producer', { name: 'producer' })
  const [first, second] = [await join('first'), await join('second')]
  await untilShared(program, [first, second], next)
  const rebalances = second.rebalances()
  await first.close()
  const meanwhile = next(40)
  await program.write('producer', topic, meanwhile)
  const returned = await join('first')
  await untilRead([returned, second], meanwhile)
  expectRecords([...returned.records(), ...since(second, meanwhile)], meanwhile)
  assert.equal(second.rebalances(), rebalances)

  const twin = await join('first')
  // The classic protocol fences the old process, and KIP-848 refuses the new one.
  const [loser, error] =
    protocol === 'classic' ? [returned, /FencedInstanceId/] : [twin, /UnreleasedInstanceId/]
  await assert.rejects(
    until('one of the twins fails', () => loser.records().length < 0),
    error,
  )
}

async function transactions(program: Program, { store }: Scene, { sendsOffsets }: Client): Promise<void> {
  const next = numberedRecords(2)
  const [committed, aborted, fenced, last] = [next(20), next(20), next(20), next(20)]
  const begin = async (name: string, batch: readonly KafkaRecord[]): Promise<void> => {
    await program.call('begin', { name })
    await program.write(name, topic, batch)
  }
  await program.call('producer', { name: 'old', transactionalId: 'payments' })
  await begin('old', committed)
  if (sendsOffsets) await program.call('offset', { name: 'old', topic, group, offset: 4 })
  await program.call('commit', { name: 'old' })
  await begin('old', aborted)
  if (sendsOffsets) await program.call('offset', { name: 'old', topic, group, offset: 9 })
  await program.call('abort', { name: 'old' })
  await begin('old', fenced)
  const reading = await program.consume({ topic })
  await expectConsumed(program, { topic, uncommitted: true }, [...committed, ...aborted, ...fenced])

  await program.call('producer', { name: 'new', transactionalId: 'payments' })
  await begin('new', last)
  await assert.rejects(program.call('commit', { name: 'old' }), /failed .*(fenced|epoch)/i)
  await program.call('commit', { name: 'new' })
  const visible = [...committed, ...last]
  await untilRead([reading], visible)
  expectRecords(reading.records(), visible)
  const unread = visible.filter(({ partition }, index) => partition !== 0 || index >= 2 * 4)
  if (sendsOffsets) await expectConsumed(program, { topic, group }, unread)
  await until(
    'the stream has the commits',
    async () => (await readStream(store, topic)).length >= visible.length,
  )
  assert.deepEqual((await readStream(store, topic)).toSorted(), visible.map(({ value }) => value!).toSorted())
}

async function administration(program: Program): Promise<void> {
  const created = { topic: 'new_topic', partitions: 3, retention: '3600000' }
  const named = { topic: created.topic }
  await program.call('create', created)
  await assert.rejects(program.call('create', created), /failed .*already.exists/i)
  assert.deepEqual((await program.call('topics', {})).toSorted(), [created.topic, topic])
  assert.deepEqual(await program.call('describe', named), { partitions: 3, retention: created.retention })
  await program.call('grow', { ...named, partitions: 5 })
  await until('the topic has grown', async () => (await program.call('describe', named)).partitions === 5)
  await program.call('delete', named)
  assert.deepEqual(await program.call('topics', {}), [topic])
}

/** The first producer creates the topic. */
async function kcatRecords(scene: Scene): Promise<void> {
  const { brokers } = scene
  const next = numberedRecords(1)
  const written = []
  for (const codec of CODECS) {
    const batch = next(100).map(({ key, value }, n) => ({
      key,
      value: n === 11 ? null : value,
      headers: { codec },
    }))
    const input = batch.map(({ key, value }) => `${key}:${value ?? ''}\n`).join('')
    const options = ['-z', codec, '-K:', '-Z', '-H', `codec=${codec}`, '-X', 'enable.idempotence=true']
    await kcat(brokers, ['-P', '-t', topic, '-p', '0', ...options], input)
    written.push(...batch)
  }
  const read = await readTopic(brokers, topic)
  assert.deepEqual(
    read.map(({ key, value, headers }) => ({ key, value, headers })),
    written,
  )
  assert.deepEqual(await readTopic(brokers, topic, ['-p', '0', '-o', '127']), read.slice(127))
  assert.deepEqual(await readTopic(brokers, topic, ['-o', `s@${read[200]!.timestamp}`]), read.slice(200))
  assert.match((await kcat(brokers, ['-L'])).stdout, /topic "orders" with \d+ partitions/)
  await expectStored(scene, CODECS, written)
}

async function kcatGroup({ brokers }: Scene): Promise<void> {
  const write = async (value: string): Promise<void> => {
    for (const partition of ['0', '1'])
      await kcat(brokers, ['-P', '-t', topic, '-p', partition, '-X', 'transactional.id=kcat'], `${value}\n`)
  }
  const join = [
    '-G',
    group,
    '-J',
    '-u',
    '-X',
    'auto.offset.reset=earliest',
    '-X',
    'heartbeat.interval.ms=500',
  ]
  const command = await needKcat()
  const members = [0, 1].map(() => {
    const read: Consumed[] = []
    const onLine = (line: string): void => void read.push(...parseKcat(line))
    return {
      read,
      child: new Child({ name: 'kcat', command, args: ['-b', brokers, ...join, topic], onLine }),
    }
  })
  try {
    await until('each member has one partition', () =>
      members.every(({ child }) =>
        /assigned: orders \[\d\]$/.test(child.lastOutput.match(/rebalanced.*/g)?.at(-1) ?? ''),
      ),
    )
    await write('first')
    await until('each member has its record', () => members.every(({ read }) => read.length === 1))
  } finally {
    await Promise.all(members.map(({ child }) => child.stop()))
  }
  await write('second')
  const resumed = parseKcat((await kcat(brokers, [...join, '-e', topic])).stdout)
  assert.deepEqual(
    resumed.map(({ value }) => value),
    ['second', 'second'],
  )
}
