/**
 * Runs Pravega 0.13, configured so that acknowledged events are on the disk: ZooKeeper, one bookie that syncs its journal, a
 * segment store and a controller, each in a JVM of its own.
 */
import { existsSync, mkdirSync, renameSync, rmSync, statSync } from 'node:fs'
import { join } from 'node:path'
import { Child } from '../../scripts/harness/child.ts'
import { until } from '../../scripts/harness/wait.ts'
import { freePorts } from '../server.ts'
import { CACHE, makeDirectory } from './directories.ts'
import { LOCAL, plainTarget, START_MS_MAX, type Target, untilOpen, writeLines } from './target.ts'

const HERE = join(import.meta.dirname, 'pravega')
const POM = join(HERE, 'pom.xml')
export const JARS: string = join(CACHE, 'pravega-jars')
const FETCH_MS_MAX = 900_000

const CONTAINERS = 4
const CLUSTER = '/pravega/pravega-cluster'
const LEDGERS = `${CLUSTER}/bookkeeper/ledgers`
/** Must be less than the direct memory configured below. The default is 4 GiB. */
const CACHE_BYTES = 1024 ** 3

interface Ports {
  readonly zooKeeper: number
  readonly bookie: number
  readonly store: number
  readonly storeRest: number
  readonly controller: number
  readonly controllerRest: number
}

/** Downloads the jars, about 210 MB, unless they are there. */
export async function fetchPravega(): Promise<void> {
  if (existsSync(JARS) && statSync(JARS).mtimeMs > statSync(POM).mtimeMs) return
  const arriving = `${JARS}.arriving`
  rmSync(JARS, { recursive: true, force: true })
  rmSync(arriving, { recursive: true, force: true })
  mkdirSync(CACHE, { recursive: true })
  const goal = 'org.apache.maven.plugins:maven-dependency-plugin:3.6.1:copy-dependencies'
  const args = ['-q', '-B', '-f', POM, goal, '-DincludeScope=runtime', `-DoutputDirectory=${arriving}`]
  await new Child({ name: 'mvn', command: 'mvn', args }).finish(FETCH_MS_MAX)
  renameSync(arriving, JARS)
}

/** Starts a new cluster. Resolves when a scope can be created, after about half a minute. */
export function startPravega(): Promise<Target> {
  return startTarget(({ controller }) => `tcp://${LOCAL}:${controller}`, startAll)
}

/** Starts only ZooKeeper and the bookie. `uri` is what `--cluster` takes. */
export function startBookie(): Promise<Target> {
  return startTarget(({ zooKeeper }) => `zk://${LOCAL}:${zooKeeper}${LEDGERS}`, startBookKeeper)
}

async function startTarget(uriOf: (ports: Ports) => string, start: typeof startAll): Promise<Target> {
  const directory = makeDirectory('pravega')
  const children: Child[] = []
  const ports = await choosePorts()
  const target = plainTarget({ uri: uriOf(ports), durability: 'D2', children, directory })
  try {
    await start(directory, ports, children)
    return target
  } catch (error) {
    await target.stop()
    throw error
  }
}

function launcherOf(
  directory: string,
  children: Child[],
): (name: string, parts: Parameters<typeof jvm>[1]) => Child {
  return (name, parts) => {
    const child = new Child({ name, command: 'java', args: jvm(directory, parts), cwd: directory })
    children.push(child)
    return child
  }
}

async function startBookKeeper(directory: string, ports: Ports, children: Child[]): Promise<void> {
  const launch = launcherOf(directory, children)
  const zooKeeper = launch('zookeeper', {
    options: ['-Xmx256m', '-Dzookeeper.forceSync=yes'],
    main: 'org.apache.zookeeper.server.ZooKeeperServerMain',
    args: [writeZooKeeperConfig(directory, ports)],
  })
  await untilOpen(ports.zooKeeper, zooKeeper)
  const bookieConfig = writeBookieConfig(directory, ports)
  await format(directory, ports, bookieConfig)
  const bookie = launch('bookie', {
    options: ['-Xmx1g', '-XX:MaxDirectMemorySize=1g'],
    main: 'org.apache.bookkeeper.server.Main',
    args: ['--conf', bookieConfig],
  })
  await untilOpen(ports.bookie, bookie)
}

async function startAll(directory: string, ports: Ports, children: Child[]): Promise<void> {
  await startBookKeeper(directory, ports, children)
  const launch = launcherOf(directory, children)
  const store = launch('segment store', {
    options: ['-Xms512m', '-Xmx1g', '-XX:MaxDirectMemorySize=2g', ...storeSettings(directory, ports)],
    main: 'io.pravega.segmentstore.server.host.ServiceStarter',
    args: [],
  })
  const controller = launch('controller', {
    options: ['-Xms128m', '-Xmx512m', ...controllerSettings(ports)],
    main: 'io.pravega.controller.server.Main',
    args: [],
  })
  await untilOpen(ports.store, store)
  await untilOpen(ports.controller, controller)
  await untilOpen(ports.controllerRest, controller)
  await untilWorking(ports, children)
}

export function jvm(directory: string, parts: { options: string[]; main: string; args: string[] }): string[] {
  const temporary = join(directory, 'tmp')
  mkdirSync(temporary, { recursive: true })
  return [
    '-server',
    '-XX:+ExitOnOutOfMemoryError',
    `-Djava.io.tmpdir=${temporary}`,
    `-Dlogback.configurationFile=${join(HERE, 'logback.xml')}`,
    ...parts.options,
    '-cp',
    `${JARS}/*`,
    parts.main,
    ...parts.args,
  ]
}

function writeZooKeeperConfig(directory: string, ports: Ports): string {
  return writeLines(join(directory, 'zoo.cfg'), [
    'tickTime=2000',
    `dataDir=${join(directory, 'zookeeper')}`,
    `clientPortAddress=${LOCAL}`,
    `clientPort=${ports.zooKeeper}`,
    'admin.enableServer=false',
  ])
}

function writeBookieConfig(directory: string, ports: Ports): string {
  return writeLines(join(directory, 'bookie.conf'), [
    `bookiePort=${ports.bookie}`,
    `advertisedAddress=${LOCAL}`,
    'allowLoopback=true',
    `metadataServiceUri=zk://${LOCAL}:${ports.zooKeeper}${LEDGERS}`,
    `journalDirectories=${join(directory, 'journal')}`,
    `ledgerDirectories=${join(directory, 'ledgers')}`,
    // These are the defaults: every acknowledgement waits for a sync of the journal.
    'journalSyncData=true',
    'journalWriteData=true',
    'journalAdaptiveGroupWrites=true',
    'journalMaxGroupWaitMSec=1',
    // As in Pravega's Docker image.
    'ledgerStorageClass=org.apache.bookkeeper.bookie.SortedLedgerStorage',
    // Needs a second bookie.
    'autoRecoveryDaemonEnabled=false',
    'httpServerEnabled=false',
  ])
}

function storeSettings(directory: string, ports: Ports): string[] {
  const tier2 = join(directory, 'tier2')
  mkdirSync(tier2, { recursive: true })
  return settings({
    // The server does not start without this file, which may be empty.
    'pravega.configurationFile': writeLines(join(directory, 'store.properties'), []),
    'pravegaservice.container.count': CONTAINERS,
    'pravegaservice.cache.size.max': CACHE_BYTES,
    'pravegaservice.service.listener.port': ports.store,
    'pravegaservice.service.listener.host.nameOrIp': LOCAL,
    'pravegaservice.service.published.host.nameOrIp': LOCAL,
    'pravegaservice.service.published.port': ports.store,
    'pravegaservice.rest.listener.port': ports.storeRest,
    'pravegaservice.zk.connect.uri': `${LOCAL}:${ports.zooKeeper}`,
    'pravegaservice.dataLog.impl.name': 'BOOKKEEPER',
    'pravegaservice.storage.impl.name': 'FILESYSTEM',
    'pravegaservice.storage.layout': 'CHUNKED_STORAGE',
    'filesystem.root': tier2,
    'bookkeeper.zk.connect.uri': `${LOCAL}:${ports.zooKeeper}`,
    'bookkeeper.ensemble.size': 1,
    'bookkeeper.write.quorum.size': 1,
    'bookkeeper.ack.quorum.size': 1,
    'autoScale.controller.connect.uri': `tcp://${LOCAL}:${ports.controller}`,
  })
}

function controllerSettings(ports: Ports): string[] {
  return settings({
    'controller.zk.connect.uri': `${LOCAL}:${ports.zooKeeper}`,
    'controller.container.count': CONTAINERS,
    'controller.service.rpc.listener.port': ports.controller,
    'controller.service.rpc.published.host.nameOrIp': LOCAL,
    'controller.service.rpc.published.port': ports.controller,
    'controller.service.rest.listener.port': ports.controllerRest,
    // Time until containers are assigned to a new segment store; the default is 10 s.
    'controller.rebalance.interval.seconds.min': 1,
  })
}

export function settings(values: Readonly<Record<string, string | number>>): string[] {
  return Object.entries(values).map(([name, value]) => `-D${name}=${value}`)
}

/** Creates BookKeeper's metadata in ZooKeeper, after its parent nodes. */
async function format(directory: string, ports: Ports, bookieConfig: string): Promise<void> {
  const quick = ['-Xmx128m', '-XX:TieredStopAtLevel=1']
  const shell = new Child({
    name: 'zookeeper shell',
    command: 'java',
    args: jvm(directory, {
      options: quick,
      main: 'org.apache.zookeeper.ZooKeeperMain',
      args: ['-server', `${LOCAL}:${ports.zooKeeper}`],
    }),
  })
  for (const node of ['/pravega', CLUSTER, `${CLUSTER}/bookkeeper`]) shell.tell(`create ${node}`)
  shell.tell('quit')
  await shell.finish(START_MS_MAX)
  const args = jvm(directory, {
    options: quick,
    main: 'org.apache.bookkeeper.bookie.BookieShell',
    args: ['-conf', bookieConfig, 'initnewcluster'],
  })
  await new Child({ name: 'bookie shell', command: 'java', args, cwd: directory }).finish(START_MS_MAX)
}

async function choosePorts(): Promise<Ports> {
  const [zooKeeper = 0, bookie = 0, store = 0, storeRest = 0, controller = 0, controllerRest = 0] =
    await freePorts(6)
  return { zooKeeper, bookie, store, storeRest, controller, controllerRest }
}

/** Waits until a scope can be created, which is some time after the ports are open. */
export async function untilWorking(
  ports: Pick<Ports, 'controllerRest'>,
  children: readonly Child[],
  authorization?: string,
): Promise<void> {
  const login = authorization === undefined ? {} : { authorization }
  const scopes = `http://${LOCAL}:${ports.controllerRest}/v1/scopes`
  const scopeName = 'probe'
  const isCreated = async (): Promise<boolean> => {
    const dead = children.find(({ alive }) => !alive)
    if (dead !== undefined) throw dead.failure('has ended')
    const answer = await fetch(scopes, {
      method: 'POST',
      headers: { 'content-type': 'application/json', ...login },
      body: JSON.stringify({ scopeName }),
    }).catch(() => undefined)
    return answer?.status === 201 || answer?.status === 409
  }
  await until('Pravega creates a scope', isCreated, { everyMs: 100, timeoutMs: START_MS_MAX })
  await fetch(`${scopes}/${scopeName}`, { method: 'DELETE', headers: login })
}
