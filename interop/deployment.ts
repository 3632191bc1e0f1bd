/** What a case runs against: a single server, or with `--cluster` three nodes. */
import { renameSync } from 'node:fs'
import { join } from 'node:path'
import { Child } from '../scripts/harness/child.ts'
import { Cluster, type Storage } from './cluster/nodes.ts'
import { freePorts, MILLRACE, ServerProcess } from './server.ts'

export interface DeploymentOptions {
  /** A new directory. */
  readonly directory: string
  readonly archive?: string
  /** More options of `millrace serve`. */
  readonly args?: readonly string[]
  /** Options that differ between nodes. A single server is node 0. */
  readonly argsOf?: (node: number) => readonly string[]
  readonly env?: Readonly<Record<string, string>>
  /** Gives each process a Kafka port. */
  readonly kafka?: boolean
}

export interface Deployment extends AsyncDisposable {
  readonly uri: string
  /** Kafka's `bootstrap.servers`, if the option `kafka` is set. */
  readonly brokers: string
  readonly cluster?: Cluster
  /** The current processes. */
  servers(): readonly { readonly server: ServerProcess; readonly data: string }[]
  /** Turns authentication on while it runs, with the users of this file. Each process follows within seconds. */
  importUsers(file: string): Promise<void>
  /** Kills every process with SIGKILL, and starts it at the same address. Nodes get empty disks. */
  crash(): Promise<void>
  /** Sends SIGTERM. Rejects unless every exit status is 0. Disposing sends SIGKILL instead. */
  stop(): Promise<void>
}

let storage: Storage | undefined

/** Makes all later deployments clusters. */
export function deployClustersOn(servers: Storage): void {
  storage = servers
}

export function deploy(options: DeploymentOptions): Promise<Deployment> {
  return storage === undefined ? deployServer(options) : deployCluster(options, storage)
}

/** Prints what the processes have logged, to explain a failure. */
export function showLastOutput(deployment: Deployment): void {
  for (const { child } of deployment.servers().map(({ server }) => server))
    if (child.lastOutput !== '') console.log(`last output of ${child.name}:\n${child.lastOutput}`)
}

/** A single server, also with `--cluster`. */
export async function deployServer({
  directory,
  archive,
  args: common = [],
  argsOf = () => [],
  env = {},
  kafka = false,
}: DeploymentOptions): Promise<Deployment> {
  const [controllerPort = 0, segmentStorePort = 0, kafkaPort] = await freePorts(3)
  const more = [...common, ...argsOf(0)]
  const args = kafka ? [...more, '--kafka-port', `${kafkaPort}`] : more
  const data = join(directory, 'data')
  const server = new ServerProcess({
    data,
    env,
    controllerPort,
    segmentStorePort,
    args: archive === undefined ? args : [...args, '--archive', archive],
  })
  return {
    uri: await server.ready,
    brokers: `127.0.0.1:${kafkaPort}`,
    servers: () => [{ server, data }],
    importUsers: async (file) => renameSync(file, join(data, 'users')),
    // The store remembers its archive, so a restart needs no flag.
    crash: () => server.restart({ args }),
    stop: () => server.stop(),
    [Symbol.asyncDispose]: () => server.child.kill(),
  }
}

export async function deployCluster(options: DeploymentOptions, servers: Storage): Promise<Deployment> {
  const { directory, archive, args = [], env, kafka = false } = options
  const settings = servers.settingsFor(directory, archive)
  const cluster = await Cluster.start({
    directory,
    // Clients have left when a case stops its nodes.
    args: [...settings.args, '--drain-time', '0s', ...args],
    argsOf: options.argsOf,
    env: { ...settings.env, ...env },
    kafka,
  })
  return {
    uri: cluster.uri,
    brokers: cluster.brokers,
    cluster,
    servers: () => cluster.nodes,
    importUsers: (file) =>
      new Child({
        name: 'millrace user import',
        command: process.execPath,
        args: [MILLRACE, 'user', 'import', file, ...settings.args],
        env: { ...settings.env },
      }).finish(60_000),
    async crash() {
      await cluster.kill()
      await cluster.startAll()
    },
    stop: () => cluster.stop(),
    [Symbol.asyncDispose]: () => cluster.kill(),
  }
}
