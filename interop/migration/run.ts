/**
 * `node interop/migration/run.ts [--cluster] [PATTERN...]`: moves from a real Kafka by the commands of docs/guide/from-kafka.md.
 * Patterns select cases by name. `--cluster` moves to three nodes instead of a server.
 */
import { deepStrictEqual, match, ok, partialDeepStrictEqual, rejects, strictEqual } from 'node:assert/strict'
import { randomBytes } from 'node:crypto'
import { appendFileSync, readFileSync } from 'node:fs'
import { join } from 'node:path'
import { parseArgs } from 'node:util'
import { endOnSignals } from '../../scripts/harness/child.ts'
import { eventually, until } from '../../scripts/harness/wait.ts'
import { startStorage } from '../cluster/nodes.ts'
import { deployClustersOn } from '../deployment.ts'
import { JAVA, type KafkaRecord, needKafkaConnect, Program } from '../kafka/clients.ts'
import { freePorts } from '../server.ts'
import { writeLines } from '../servers/target.ts'
import { choose, runSuite } from '../suite.ts'
import { blockWith } from './guide.ts'
import {
  checkRecords,
  checkTopic,
  configsOf,
  PARTITIONS,
  PATIENCE,
  recordOf,
  type Scene,
  type Side,
  startLoad,
  withScene,
} from './scene.ts'
import { moveSchemas } from './schemas.ts'
import { loginOf, needKafkaBroker, passwordOf } from './source.ts'

const TOPICS = {
  orders: 'min.insync.replicas=1',
  payments: 'retention.ms=-1',
  scans: 'max.message.bytes=20971520',
  user_profiles: 'cleanup.policy=compact',
}
const ACLS = [
  '--allow-principal User:shop --producer --topic orders',
  '--allow-principal User:shop --operation Write --topic pay --transactional-id shop- --resource-pattern-type prefixed',
  '--allow-principal User:shop --operation IdempotentWrite --cluster',
  '--deny-principal User:shop --operation All --topic payroll',
  '--allow-principal User:billing --consumer --topic orders --group billing',
  '--allow-principal User:billing --allow-host 192.0.2.1 --operation Write --topic orders',
]

async function followGuide(scene: Scene): Promise<void> {
  const { kafka, millrace, guide, log } = scene
  await createTopics(kafka)
  for (const acl of ACLS) await kafka.tool('AclCommand', `--add ${acl}`)
  const history = await writeHistory(kafka)
  const orders: KafkaRecord[] = []
  await using oldShop = await Program.start(JAVA, kafka.brokers, loginOf('shop'))
  await using oldBilling = await Program.start(JAVA, kafka.brokers, loginOf('billing'))
  const stopOldLoad = await startLoad(oldShop, orders)
  const before = await oldBilling.consume({ topic: 'orders', group: 'billing' })

  await guide.run('cat > mm2.properties')
  await using mirrorMaker = guide.startMirrorMaker((line) => log.push(line))
  await followChanges(scene, 'orders')
  for (const topic of Object.keys(TOPICS))
    partialDeepStrictEqual(await configsOf(millrace, topic), {
      ...(await configsOf(kafka, topic)),
      'max.decompressed.message.bytes': '8388608',
      ...(topic === 'scans' && { 'max.message.bytes': '8388608' }),
    })
  await moveUsers(scene)
  await moveSchemas(scene)

  await using shop = await Program.start(JAVA, millrace.brokers, loginOf('shop'))
  await using billing = await Program.start(JAVA, millrace.brokers, loginOf('billing'))
  await before.close()
  await eventually(async () => {
    const rows = await guide.run('kafka-consumer-groups.sh', { GROUP: 'billing' })
    const offsets = rows.flatMap((row) => /^billing +orders +\d+ +(\d+)/.exec(row)?.[1] ?? [])
    strictEqual(
      offsets.filter((offset) => Number(offset) > before.records().length / PARTITIONS / 2).length,
      PARTITIONS,
    )
  }, PATIENCE)
  checkLog(log)
  const after = await billing.consume({ topic: 'orders', group: 'billing' })
  await until('the moved group reads', () => after.records().length > 0, PATIENCE)

  const unfinished = (TOPIC: string): Promise<string[]> => guide.run('kafka-get-offsets.sh', { TOPIC })
  strictEqual((await unfinished('orders')).length, PARTITIONS)
  await stopOldLoad()
  await until('orders is copied', async () => (await unfinished('orders')).length === 0, PATIENCE)
  const stopLoad = await startLoad(shop, orders)
  deepStrictEqual(await unfinished('payments'), ['partition 0 is at offset 3 of 6'])
  const next = (OFFSET: string): Promise<string[]> =>
    guide.run('kafka-console-consumer.sh', { TOPIC: 'payments', PARTITION: '0', OFFSET })
  deepStrictEqual([await next('2'), await next('3')], [['commit'], []])
  await shop.call('producer', { name: 'pay', transactionalId: 'shop-1' })
  history.payments.push(await pay(shop, 'commit'))

  await mirrorMaker.stop()
  // Kafka refuses the offsets of an active group too.
  checkLog(log, /Unable to sync offsets for consumer group billing\. .* currently using this group/)
  await guide.run('kafka-topics.sh')
  await stopLoad()
  deepStrictEqual((await kafka.admin.call('topics', {})).toSorted(), Object.keys(TOPICS))
  deepStrictEqual((await millrace.admin.call('topics', {})).toSorted(), [
    'heartbeats',
    ...Object.keys(TOPICS),
  ])
  for (const [topic, records] of Object.entries({ ...history, orders }))
    await checkTopic(millrace, topic, records)
  const seen = new Set(before.records().map(({ key }) => key))
  const fresh = () => after.records().filter(({ key }) => !seen.has(key))
  await until('the group has read everything', () => seen.size + fresh().length >= orders.length, PATIENCE)
  checkRecords([...before.records(), ...fresh()], orders)
  const repeated = after.records().length - fresh().length
  ok(repeated < seen.size / 2, `the group has read ${repeated} of ${seen.size} records again`)
  console.log(`     ${orders.length} orders, of which the group has read ${repeated} twice`)
  await billing.call('producer', { name: 'denied' })
  await rejects(billing.write('denied', 'orders', [recordOf(0)]), /TopicAuthorizationException/)
}

/** Unlike the guide, the defaults rename the topics, send heartbeats in both directions, and delete the source's default configs. */
async function useDefaults(scene: Scene): Promise<void> {
  const { directory, kafka, millrace, guide, log } = scene
  await createTopics(kafka)
  const internal = [
    'checkpoints.topic',
    'heartbeats.topic',
    'offset-syncs.topic',
    'offset.storage',
    'status.storage',
    'config.storage',
  ]
  writeLines(join(directory, 'mm2.properties'), [
    'clusters = kafka, millrace',
    `kafka.bootstrap.servers = ${kafka.brokers}`,
    `millrace.bootstrap.servers = ${millrace.brokers}`,
    'kafka->millrace.enabled = true',
    'refresh.topics.interval.seconds = 5',
    'sync.topic.configs.interval.seconds = 5',
    ...internal.map((name) => `${name}.replication.factor = 1`),
  ])
  const orders: KafkaRecord[] = []
  const stopLoad = await startLoad(kafka.admin, orders)
  await using _ = guide.startMirrorMaker((line) => log.push(line))
  await followChanges(scene, 'kafka.orders')
  await stopLoad()
  await checkTopic(millrace, 'kafka.orders', orders)
  checkLog(log)
}

async function copyExactlyOnce({ directory, kafka, millrace, deployment, guide, log }: Scene): Promise<void> {
  await createTopics(kafka)
  await guide.run('cat > mm2.properties')
  const lines = blockWith('exactly.once', 'properties').replace('8083', `${(await freePorts(1))[0]}`)
  appendFileSync(join(directory, 'mm2.properties'), lines)
  const orders: KafkaRecord[] = []
  const stopLoad = await startLoad(kafka.admin, orders)
  await using first = guide.startMirrorMaker((line) => log.push(line))
  await eventually(() => millrace.admin.call('describe', { topic: 'orders' }), PATIENCE)
  const consumer = await millrace.admin.consume({ topic: 'orders' })
  const progress = (count = orders.length + 1000): Promise<void> =>
    until('MirrorMaker copies new records', () => consumer.records().length > count, PATIENCE)
  await progress()
  checkLog(log)
  await deployment.crash()
  await progress()
  await first.kill()
  await using _ = guide.startMirrorMaker((line) => log.push(line))
  await progress()
  await stopLoad()
  await checkTopic(millrace, 'orders', orders)
}

async function createTopics(kafka: Side): Promise<void> {
  for (const [topic, config] of Object.entries(TOPICS))
    await kafka.tool(
      'TopicCommand',
      `--create --topic ${topic} --partitions ${PARTITIONS} --config ${config}`,
    )
}

/** Resolves with the committed records of each topic. */
async function writeHistory({ brokers }: Side) {
  await using program = await Program.start(JAVA, brokers, {
    ...loginOf('admin'),
    'max.request.size': 2 ** 24,
  })
  const history = {
    scans: [recordOf(0, randomBytes(4_000_000).toString('base64'))],
    user_profiles: [{ ...recordOf(0), timestamp: Date.UTC(2015, 0) }, recordOf(1, null), recordOf(2, '')],
  }
  await program.call('producer', { name: 'plain' })
  for (const [topic, records] of Object.entries(history)) await program.write('plain', topic, records)
  // These orders are aborted, so that the offsets of all others differ between the two sides.
  await program.call('producer', { name: 'pay', transactionalId: 'shop-1' })
  await program.call('begin', { name: 'pay' })
  await program.write(
    'pay',
    'orders',
    Array.from({ length: 30_000 }, (_, nth) => recordOf(nth, 'aborted')),
  )
  await program.call('abort', { name: 'pay' })
  await pay(program, 'abort')
  const payments = [await pay(program, 'commit')]
  await pay(program, 'abort')
  return { ...history, payments }
}

async function pay(program: Program, end: 'commit' | 'abort'): Promise<KafkaRecord> {
  const record = recordOf(0, end)
  await program.call('begin', { name: 'pay' })
  await program.write('pay', 'payments', [record])
  await program.call(end, { name: 'pay' })
  return record
}

/** Changes topics in Kafka once MirrorMaker has created them. `topic` is the name of `orders` in Millrace. */
async function followChanges({ kafka, millrace }: Scene, topic: string): Promise<void> {
  const describe = (name: string) => millrace.admin.call('describe', { topic: topic.replace('orders', name) })
  for (const name of Object.keys(TOPICS)) await eventually(() => describe(name), PATIENCE)
  await kafka.tool('ConfigCommand', '--alter --topic scans --add-config retention.ms=2592000000')
  await kafka.admin.call('grow', { topic: 'scans', partitions: 5 })
  await eventually(
    async () => deepStrictEqual(await describe('scans'), { partitions: 5, retention: '2592000000' }),
    PATIENCE,
  )
}

async function moveUsers({ directory, kafka, millrace, guide }: Scene): Promise<void> {
  const aclsOf = async (side: Side): Promise<string[]> => {
    const resources = (await side.tool('AclCommand', '--list')).split('Current ACLs for resource')
    const acls = resources.flatMap((text) => {
      const [resource, ...entries] = text.trim().split(/\s*\n\s*/)
      return entries.map((entry) => `${resource} ${entry}`)
    })
    return acls.filter((acl) => !/User:admin|192\.0\.2\.1/.test(acl)).toSorted()
  }
  match((await aclsOf(millrace)).join('\n'), /name=orders.*User:billing.*READ/, 'MirrorMaker copies this ACL')
  await guide.run('> acls.tsv')
  await guide.run('< acls.tsv')
  strictEqual(
    readFileSync(join(directory, 'refused.txt'), 'utf8'),
    'allow WRITE on LITERAL topic orders for User:billing from 192.0.2.1\n',
  )
  deepStrictEqual(await aclsOf(millrace), await aclsOf(kafka))
  for (const NAME of ['shop', 'billing'])
    await guide.run('--entity-type users', { NAME, PASSWORD: passwordOf(NAME) })
}

/** MirrorMaker logs the first at every start, and the second when it stops without waiting for its last response. */
const UNRELATED = [
  /consider reconfiguring plugin\.discovery/,
  /Close timed out with \d+ pending requests to coordinator/,
]

/** While MirrorMaker stops, a scheduled task can call its closed client. Such a request is never sent. */
const CLOSED_CLIENT = 'Cannot accept new calls when AdminClient is closing'

function checkLog(log: readonly string[], ...expected: readonly RegExp[]): void {
  const warnings = log.filter(
    (line, at) => /\] (WARN|ERROR) /.test(line) && !log[at + 1]?.includes(CLOSED_CLIENT),
  )
  ok(warnings.length > 0, 'the log has the warning of every start')
  const known = [...UNRELATED, ...expected]
  deepStrictEqual(
    warnings.filter((line) => !known.some((pattern) => pattern.test(line))),
    [],
  )
}

const { values, positionals } = parseArgs({
  allowPositionals: true,
  options: { cluster: { type: 'boolean' } },
})
const cases = choose(
  [
    {
      name: 'guide: records, configs, ACLs, schemas, a group and its producers move under load',
      run: () => withScene(['admin', 'shop', 'billing'], followGuide),
    },
    {
      name: 'defaults: MirrorMaker copies records and configs without a warning',
      run: () => withScene([], useDefaults),
    },
    {
      name: 'exactly once: kill -9 of Millrace and of MirrorMaker duplicates nothing',
      run: () => withScene([], copyExactlyOnce),
    },
  ],
  positionals,
)
endOnSignals()
await needKafkaBroker()
await needKafkaConnect()
if (values.cluster === true) deployClustersOn(await startStorage('directory'))
await runSuite(cases)
process.exit()
