/** What a migration starts from: Kafka's broker, and Apicurio Registry, which has Confluent's REST API. */
import { existsSync, writeFileSync } from 'node:fs'
import { join } from 'node:path'
import { Child } from '../../scripts/harness/child.ts'
import { needMaven } from '../../scripts/harness/java.ts'
import { needProgram } from '../../scripts/harness/programs.ts'
import { needJava, startJava } from '../java.ts'
import { freePorts } from '../server.ts'
import { KAFKA_PROJECT } from '../servers/kafka.ts'
import { untilOpen, writeLines } from '../servers/target.ts'

const APICURIO = '2.3.1.Final'
const START_MS_MAX = 300_000

export const needKafkaBroker = (): Promise<void> => needJava(KAFKA_PROJECT)
export const needJq = (): Promise<string> => needProgram('jq', { conda: ['jq'] })

/** Resolves with the path of its jar. */
export async function needApicurio(): Promise<string> {
  const home = join(import.meta.dirname, 'target', `apicurio-${APICURIO}`)
  if (!existsSync(join(home, 'installed'))) {
    needMaven()
    const artifact = `-Dartifact=io.apicurio:apicurio-registry-app:${APICURIO}:tar.gz:all`
    const copy = ['-q', '-B', 'dependency:copy', artifact, `-DoutputDirectory=${home}`]
    await new Child({ name: 'mvn', command: 'mvn', args: copy }).finish(START_MS_MAX)
    const unpack = ['xf', `apicurio-registry-app-${APICURIO}-all.tar.gz`]
    await new Child({ name: 'tar', command: 'tar', args: unpack, cwd: home }).finish(START_MS_MAX)
    writeFileSync(join(home, 'installed'), '')
  }
  return join(home, `apicurio-registry-app-${APICURIO}-runner.jar`)
}

export const passwordOf = (user: string): string => `password-of-${user}`

/** The settings of a Java client. */
export function loginOf(user: string, mechanism = 'SCRAM-SHA-512'): Record<string, string> {
  const module = mechanism === 'PLAIN' ? 'plain.PlainLoginModule' : 'scram.ScramLoginModule'
  return {
    'security.protocol': 'SASL_PLAINTEXT',
    'sasl.mechanism': mechanism,
    'sasl.jaas.config': `org.apache.kafka.common.security.${module} required username="${user}" password="${passwordOf(user)}";`,
  }
}

export interface Source extends AsyncDisposable {
  readonly address: string
}

/** With users, it requires SCRAM and enforces ACLs. The user `admin` may do everything. */
export async function startBroker(directory: string, users: readonly string[]): Promise<Source> {
  const [port = 0, controllerPort] = await freePorts(2)
  const security = [
    'sasl.enabled.mechanisms=SCRAM-SHA-512',
    'sasl.mechanism.inter.broker.protocol=SCRAM-SHA-512',
    `listener.name.clients.scram-sha-512.sasl.jaas.config=${loginOf('admin')['sasl.jaas.config']}`,
    'authorizer.class.name=org.apache.kafka.metadata.authorizer.StandardAuthorizer',
    // The broker reaches its controller without a login.
    'super.users=User:admin;User:ANONYMOUS',
  ]
  const config = writeLines(join(directory, 'server.properties'), [
    'process.roles=broker,controller',
    'node.id=1',
    `controller.quorum.voters=1@127.0.0.1:${controllerPort}`,
    `listeners=CLIENTS://127.0.0.1:${port},CONTROLLER://127.0.0.1:${controllerPort}`,
    `listener.security.protocol.map=CLIENTS:${users.length > 0 ? 'SASL_' : ''}PLAINTEXT,CONTROLLER:PLAINTEXT`,
    'controller.listener.names=CONTROLLER',
    'inter.broker.listener.name=CLIENTS',
    `log.dirs=${join(directory, 'kafka')}`,
    ...['offsets.topic', 'transaction.state.log'].flatMap((log) => [
      `${log}.replication.factor=1`,
      `${log}.num.partitions=1`,
    ]),
    'transaction.state.log.min.isr=1',
    'group.initial.rebalance.delay.ms=0',
    ...(users.length > 0 ? security : []),
  ])
  const id = Buffer.from('migration-source').toString('base64url')
  const logins = users.flatMap((user) => ['-S', `SCRAM-SHA-512=[name=${user},password=${passwordOf(user)}]`])
  const project = KAFKA_PROJECT
  const format = ['format', '-t', id, '-c', config, ...logins]
  await startJava('kafka.tools.StorageTool', format, { project }).finish(START_MS_MAX)
  const child = startJava('kafka.Kafka', [config], { project })
  await untilOpen(port, child)
  return { address: `127.0.0.1:${port}`, [Symbol.asyncDispose]: () => child.kill() }
}

export async function startRegistry(): Promise<Source> {
  const [port] = await freePorts(1)
  const options = ['-XX:TieredStopAtLevel=1', '-Dquarkus.http.host=127.0.0.1', `-Dquarkus.http.port=${port}`]
  const child = new Child({
    name: 'apicurio',
    command: 'java',
    args: [...options, '-jar', await needApicurio()],
  })
  const address = `http://127.0.0.1:${port}/apis/ccompat/v6`
  const answers = (): Promise<boolean> =>
    fetch(`${address}/subjects`).then(
      ({ ok }) => ok,
      () => false,
    )
  await child.untilReady(answers, START_MS_MAX)
  return { address, [Symbol.asyncDispose]: () => child.kill() }
}
