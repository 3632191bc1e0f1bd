/** MirrorMaker 2, Kafka Streams and AKHQ's calls run with only the ACLs that are usual for them, and log in by certificate. */
import assert from 'node:assert/strict'
import { execFileSync } from 'node:child_process'
import { mkdirSync, readFileSync, writeFileSync } from 'node:fs'
import { join } from 'node:path'
import { until } from '../../scripts/harness/wait.ts'
import { deploy, deployServer } from '../deployment.ts'
import { freePorts, MILLRACE, withDirectory } from '../server.ts'
import { CONNECT_PROJECT, JAVA, kcat, Program } from './clients.ts'
import { expectConsumed, type KafkaCase, numberedRecords, readTopic } from './scene.ts'
import { flagsOf } from './security.ts'
import { whileRunning } from './tools.ts'

/** Each ACL is its resource type, its name with `…` for a prefix, and its operations. */
const ACLS = {
  /** The two users of Strimzi's example for MirrorMaker 2 with TLS. */
  source: [
    'topic mm2-offset-syncs.target.internal Read DescribeConfigs Write Create',
    'topic * Read DescribeConfigs',
    'cluster kafka-cluster Describe',
    'group * Describe',
  ],
  target: [
    'group mirror-group Read',
    ...['config', 'status', 'offset'].map(
      (one) => `topic mirror-${one} Create Describe DescribeConfigs Read Write`,
    ),
    'topic * Read Write AlterConfigs Alter Create',
    'cluster kafka-cluster Describe',
    'topic source.checkpoints.internal Describe Write Create',
    'group * Read Describe',
  ],
  /** The least that Kafka Streams needs with `exactly_once_v2`, and DELETE on the group for cleaning up. */
  streams: [
    'topic words Read',
    'topic counts Write',
    'topic count-… Read Delete Write Create',
    'group count… Read Describe Delete',
    'transactional-id count… Write Describe',
  ],
  akhq: ['cluster kafka-cluster All', 'topic * All', 'group * All', 'transactional-id * All'],
}
const PATIENCE = { everyMs: 1000, timeoutMs: 120_000 }

export const applicationCases: readonly KafkaCase[] = [
  {
    name: "acls: MirrorMaker 2 runs with the ACLs of Strimzi's example",
    run: () => withDirectory(mirrorMaker),
  },
  {
    name: 'acls: Kafka Streams counts exactly once, purges and resets with its least ACLs',
    run: () => withDirectory(streams),
  },
  {
    name: "acls: AKHQ's ACLs allow its admin calls, except those that manage users",
    run: () => withDirectory(akhq),
  },
]

interface Client {
  readonly settings: Readonly<Record<string, string>>
  readonly kcatFlags: string[]
  readonly program: Program
  /** Runs a class of `org.apache.kafka.tools`. Spaces separate the arguments in `args`. */
  tool(main: string, args: string, ...more: string[]): Promise<string>
}

/** A server that requires client certificates. Its only user is the administrator, until `allow` creates ACLs. */
async function secured(stack: AsyncDisposableStack, directory: string, start = deploy) {
  mkdirSync(directory, { recursive: true })
  const file = (name: string): string => join(directory, name)
  const run = (command: string, args: string, ...more: string[]): unknown =>
    execFileSync(command, [...args.split(' '), ...more], { cwd: directory, stdio: 'pipe' })
  for (const args of [
    'cert . --host localhost',
    'user add admin --certificate --users users',
    'user grant admin update * --users users',
  ])
    run(process.execPath, MILLRACE, ...args.split(' '))
  const files = {
    'tls-cert': 'server.pem',
    'tls-key': 'server-key.pem',
    'tls-client-ca': 'ca.pem',
    users: 'users',
  }
  const args = [
    ...Object.entries(files).flatMap(([flag, name]) => [`--${flag}`, file(name)]),
    '--advertise',
    'localhost',
  ]
  const server = stack.use(await start({ directory, kafka: true, args }))
  const brokers = server.brokers.replaceAll('127.0.0.1', 'localhost')
  let clients = 0

  /** `subject` is in OpenSSL's notation, whose order is the reverse of Java's. */
  async function clientOf(subject: string): Promise<Client> {
    const name = `client-${clients++}`
    const request = `req -x509 -newkey rsa:2048 -nodes -CA ca.pem -CAkey ca-key.pem -keyout ${name}.key -out ${name}.crt`
    run('openssl', `${request} -addext basicConstraints=CA:FALSE -subj`, subject)
    const [key, cert, both, properties] = ['key', 'crt', 'pem', 'properties'].map((type) =>
      file(`${name}.${type}`),
    ) as [string, string, string, string]
    writeFileSync(both, readFileSync(key, 'utf8') + readFileSync(cert, 'utf8'))
    const settings = {
      'security.protocol': 'SSL',
      'ssl.truststore.type': 'PEM',
      'ssl.truststore.location': file('ca.pem'),
      'ssl.keystore.type': 'PEM',
      'ssl.keystore.location': both,
    }
    writeProperties(properties, settings)
    const kcatFlags = flagsOf({
      'security.protocol': 'SSL',
      'ssl.ca.location': file('ca.pem'),
      'ssl.certificate.location': cert,
      'ssl.key.location': key,
    })
    const program = stack.use(await Program.start(JAVA, brokers, settings))
    const tool: Client['tool'] = (main, given, ...more) =>
      program.call('tool', {
        main,
        args: ['--bootstrap-server', brokers, '--command-config', properties, ...given.split(' '), ...more],
      })
    return { settings, kcatFlags, program, tool }
  }
  const admin = await clientOf('/CN=admin')

  /** Creates the ACLs with `kafka-acls.sh`, and checks that it lists exactly those. */
  async function allow(subject: string, acls: readonly string[]): Promise<void> {
    const expected = []
    for (const [type, written, ...operations] of acls.map((acl) => acl.split(' '))) {
      const name = written!.replace('…', '')
      const pattern = name === written ? 'literal' : 'prefixed'
      const resource = type === 'cluster' ? '--cluster' : `--${type} ${name}`
      const allowed = operations.map((one) => `--operation ${one}`).join(' ')
      await admin.tool(
        'AclCommand',
        `--add ${resource} --resource-pattern-type ${pattern} ${allowed} --allow-principal`,
        `User:${subject}`,
      )
      expected.push(...operations.map((one) => `${type} ${name} ${pattern} ${one}`))
    }
    const listed = (await admin.tool('AclCommand', '--list --principal', `User:${subject}`))
      .split('Current ACLs')
      .flatMap((text) => {
        const resource = /resourceType=(\w+), name=(.*), patternType=(\w+)/.exec(text)?.slice(1).join(' ')
        return Array.from(
          text.matchAll(/principal=User:(.*), host=\*, operation=(\w+), permissionType=ALLOW/g),
          ([, user, operation]) => {
            assert.equal(user, subject)
            return `${resource} ${operation}`
          },
        )
      })
    const plain = (all: string[]): string[] =>
      all.map((acl) => acl.toLowerCase().replaceAll(/[_-]/g, '')).toSorted()
    assert.deepEqual(plain(listed), plain(expected))
  }
  return { brokers, admin, clientOf, allow }
}

function writeProperties(path: string, settings: Readonly<Record<string, string>>): string {
  writeFileSync(
    path,
    Object.entries(settings)
      .map((one) => one.join('='))
      .join('\n'),
  )
  return path
}

function prefixed(prefix: string, settings: Readonly<Record<string, string>>): Record<string, string> {
  return Object.fromEntries(Object.entries(settings).map(([name, value]) => [prefix + name, value]))
}

/** As in Strimzi, the connectors run in a worker of Kafka Connect, which keeps its state in the target. */
async function mirrorMaker(directory: string): Promise<void> {
  await using stack = new AsyncDisposableStack()
  const source = await secured(stack, join(directory, 'source'), deployServer)
  const target = await secured(stack, join(directory, 'target'))
  await source.allow('CN=source-user', ACLS.source)
  await target.allow('CN=target-user', ACLS.target)
  const [reader, writer] = [
    await source.clientOf('/CN=source-user'),
    await target.clientOf('/CN=target-user'),
  ]
  const [topic, copy, records] = ['orders', 'source.orders', numberedRecords(1)(10)]
  await source.admin.program.call('create', { topic, partitions: 1, retention: '3600000' })
  await source.admin.program.call('producer', { name: 'shop' })
  await source.admin.program.write('shop', topic, records)
  await source.admin.tool(
    'consumer.ConsoleConsumer',
    `--topic ${topic} --group billing --from-beginning --max-messages 10`,
  )

  const url = `http://127.0.0.1:${(await freePorts(1))[0]}`
  const converter = 'org.apache.kafka.connect.converters.ByteArrayConverter'
  const worker = writeProperties(join(directory, 'worker.properties'), {
    'bootstrap.servers': target.brokers,
    listeners: url,
    'group.id': 'mirror-group',
    ...Object.fromEntries(
      ['config', 'status', 'offset'].map((one) => [`${one}.storage.topic`, `mirror-${one}`]),
    ),
    'key.converter': converter,
    'value.converter': converter,
    'header.converter': converter,
    'plugin.discovery': 'service_load',
    'offset.flush.interval.ms': '1000',
    ...Object.assign(
      {},
      ...['', 'producer.', 'consumer.', 'admin.'].map((one) => prefixed(one, writer.settings)),
    ),
  })
  const intervals = [
    'refresh.topics',
    'refresh.groups',
    'sync.topic.configs',
    'emit.checkpoints',
    'sync.group.offsets',
  ]
  const config = {
    ...prefixed('source.cluster.', {
      alias: 'source',
      'bootstrap.servers': source.brokers,
      ...reader.settings,
    }),
    ...prefixed('target.cluster.', {
      alias: 'target',
      'bootstrap.servers': target.brokers,
      ...writer.settings,
    }),
    ...Object.fromEntries(intervals.map((one) => [`${one}.interval.seconds`, '2'])),
    'sync.topic.acls.enabled': 'false',
    'sync.group.offsets.enabled': 'true',
    'offset.lag.max': '0',
  }
  const put = (name: string): Promise<boolean> =>
    fetch(`${url}/connectors/${name}/config`, {
      method: 'PUT',
      headers: { 'content-type': 'application/json' },
      body: JSON.stringify({ ...config, 'connector.class': `org.apache.kafka.connect.mirror.${name}` }),
    }).then(
      ({ ok }) => ok,
      () => false,
    )
  const untilCopyHas = (expected: object): Promise<void> =>
    until(
      `the copy has ${JSON.stringify(expected)}`,
      async () =>
        JSON.stringify(await target.admin.program.call('describe', { topic: copy }).catch(() => undefined), [
          'partitions',
          'retention',
        ]) === JSON.stringify(expected),
      PATIENCE,
    )
  const mirror = async (): Promise<void> => {
    for (const name of ['MirrorSourceConnector', 'MirrorCheckpointConnector'])
      await until(`the worker has ${name}`, () => put(name), PATIENCE)
    await untilCopyHas({ partitions: 1, retention: '3600000' })
    await expectConsumed(target.admin.program, { topic: copy }, records)
    const offsets = (): Promise<string> =>
      target.admin.tool('consumer.group.ConsumerGroupCommand', '--describe --group billing').catch(String)
    await until(
      "the group's offset is copied",
      async () => /source.orders +0 +10 /.test(await offsets()),
      PATIENCE,
    )
    await source.admin.program.call('grow', { topic, partitions: 2 })
    await source.admin.tool('ConfigCommand', `--alter --topic ${topic} --add-config retention.ms=7200000`)
    await untilCopyHas({ partitions: 2, retention: '7200000' })
  }
  await whileRunning('org.apache.kafka.connect.cli.ConnectDistributed', [worker], mirror, CONNECT_PROJECT)
  await assert.rejects(writer.program.call('delete', { topic: copy }), /TopicAuthorization/)
  await assert.rejects(reader.program.call('grow', { topic, partitions: 3 }), /TopicAuthorization/)
}

async function streams(directory: string): Promise<void> {
  await using stack = new AsyncDisposableStack()
  const { brokers, admin, clientOf, allow } = await secured(stack, directory)
  await allow(String.raw`CN=count,OU=Data,O=Corp\, Inc.`, ACLS.streams)
  const app = await clientOf('/O=Corp, Inc./OU=Data/CN=count')
  for (const topic of ['words', 'counts'])
    await admin.program.call('create', { topic, partitions: 1, retention: '3600000' })
  await kcat(brokers, ['-P', '-t', 'words', '-K:', ...admin.kcatFlags], '1:tea\n2:tea\n3:tea\n')
  const settings = writeProperties(join(directory, 'streams.properties'), {
    ...app.settings,
    'repartition.purge.interval.ms': '1000',
  })
  await whileRunning('WordCount', [brokers, join(directory, 'state'), settings], async () => {
    const counts = async (): Promise<string> =>
      (await readTopic(brokers, 'counts', admin.kcatFlags)).map(({ value }) => value).join()
    await until('the words are counted', async () => (await counts()) === '1,2,3', PATIENCE)
    const start = (): Promise<string> =>
      admin.tool('GetOffsetShell', '--topic count-totals-repartition --time earliest')
    await until('the repartition topic is purged', async () => /:0:[1-9]/.test(await start()), PATIENCE)
  })
  await assert.rejects(
    app.program.call('grow', { topic: 'count-totals-changelog', partitions: 2 }),
    /TopicAuthorization/,
  )
  await assert.rejects(app.program.call('delete', { topic: 'words' }), /TopicAuthorization/)
  const namesake = await clientOf('/O=Other/OU=Data/CN=count')
  await assert.rejects(kcat(brokers, ['-L', '-m', '3', ...namesake.kcatFlags]), /Failed to acquire metadata/)

  await app.tool('StreamsResetter', '--application-id count --input-topics words --force')
  assert.deepEqual((await admin.program.call('topics', {})).toSorted(), ['counts', 'words'])
  assert.match(
    await app.tool('consumer.group.ConsumerGroupCommand', '--delete --group count'),
    /was successful/,
  )
}

async function akhq(directory: string): Promise<void> {
  await using stack = new AsyncDisposableStack()
  const { brokers, admin, clientOf, allow } = await secured(stack, directory)
  await allow('CN=akhq', ACLS.akhq)
  const { program, tool } = await clientOf('/CN=akhq')
  const [topic, records] = ['orders', numberedRecords(1)(3)]
  await program.call('create', { topic, partitions: 1, retention: '3600000' })
  await program.call('producer', { name: 'ui' })
  await program.write('ui', topic, records)
  await tool('consumer.ConsoleConsumer', `--topic ${topic} --group billing --from-beginning --max-messages 3`)
  await program.call('grow', { topic, partitions: 2 })
  await tool('ConfigCommand', `--alter --topic ${topic} --add-config retention.ms=7200000`)
  assert.deepEqual(await program.call('describe', { topic }), { partitions: 2, retention: '7200000' })
  assert.match(await tool('ConfigCommand', '--describe --all --entity-type brokers'), /num.partitions=\d/)
  assert.match(await tool('LogDirsCommand', '--describe'), /orders-0/)
  assert.deepEqual(await program.call('groups', {}), ['billing'])
  const groups = (args: string): Promise<string> =>
    tool('consumer.group.ConsumerGroupCommand', `${args} --group billing`)
  assert.match(await groups(`--delete-offsets --topic ${topic}`), /Successful/)
  assert.match(await groups('--delete'), /was successful/)
  assert.match(await tool('AclCommand', '--list'), /User:CN=akhq/)
  await assert.rejects(
    tool('AclCommand', '--add --allow-principal User:eve --cluster'),
    /ClusterAuthorization.*No ACL on the cluster/,
  )
  await program.call('delete', { topic })

  // The administrator's client has logged in as `admin`. An ACL for its subject changes neither its rights nor its user name.
  await allow('CN=admin', ['topic orders Delete'])
  const inShop = {
    'security.protocol': 'SASL_SSL',
    'sasl.mechanism': 'PLAIN',
    'sasl.username': 'shop:admin',
    'sasl.password': 'any',
  }
  await kcat(brokers, ['-P', '-t', topic, ...admin.kcatFlags, ...flagsOf(inShop)], 'one\n')
  await admin.tool('AclCommand', '--remove --force --cluster')
  assert.doesNotMatch(await admin.tool('AclCommand', '--list --cluster'), /akhq/)
}
