/**
 * Runs deploy/compose.yaml without Docker. Compose parses the file. MinIO, the nodes and Prometheus are then plain processes
 * with the file's settings, each on a loopback address of its own.
 */
import { deepStrictEqual, ok, strictEqual } from 'node:assert/strict'
import { execFileSync } from 'node:child_process'
import { randomInt } from 'node:crypto'
import { readFileSync, writeFileSync } from 'node:fs'
import { basename, delimiter, dirname, join } from 'node:path'
import { connect } from 'millrace'
import { readConfig } from '../../packages/millrace/src/server/config.ts'
import { valuesOf } from '../../packages/millrace/src/test-support/harness/values.ts'
import { Child } from '../child.ts'
import { needPrometheus } from '../monitoring/programs.ts'
import { needMinio } from '../object-stores/servers.ts'
import { MILLRACE, withDirectory } from '../server.ts'
import { eventually } from '../suite.ts'
import { needCompose } from './programs.ts'

const DEPLOY = join(import.meta.dirname, '../../deploy')
const NODES = ['node1', 'node2', 'node3']

interface Service {
  readonly entrypoint: readonly string[]
  readonly environment: Readonly<Record<string, string>>
  readonly ports?: readonly {
    readonly host_ip: string
    readonly target: number
    readonly published: string
  }[]
  readonly configs: readonly { readonly source: string; readonly target: string }[]
}

interface Project {
  readonly services: Readonly<Record<string, Service>>
  readonly configs: Readonly<Record<string, { readonly content?: string; readonly file: string }>>
}

async function readProject(): Promise<Project> {
  const args = ['--file', join(DEPLOY, 'compose.yaml'), 'config', '--format', 'json']
  return JSON.parse(execFileSync(await needCompose(), args, { encoding: 'utf8' })) as Project
}

/** With the variables of the image. */
function environmentOf({ environment }: Service): Record<string, string> {
  const image = readFileSync(join(DEPLOY, 'Dockerfile'), 'utf8').matchAll(
    /(?<=^ENV .*)(MILLRACE_\w+)=(\S+)/gm,
  )
  return { ...Object.fromEntries([...image].map(([, name, value]) => [name!, value!])), ...environment }
}

async function runProject(directory: string): Promise<void> {
  const { services, configs } = await readProject()
  const [minio, prometheus] = [await needMinio(), await needPrometheus()]
  const [names, subnet] = [Object.keys(services), `127.${randomInt(1, 255)}.${randomInt(255)}`]
  const addressOf = (name: string): string => `${subnet}.${names.indexOf(name) + 1}`
  /** Replaces a service's own addresses and its volume, and the host names of all services. */
  const localize = (name: string, text: string): string =>
    text
      .replaceAll(/0\.0\.0\.0|127\.0\.0\.1/g, addressOf(name))
      .replaceAll(new RegExp(`\\b(${names.join('|')})(?=:\\d|$)`, 'g'), addressOf)
      .replaceAll('/data', join(directory, name))
  await using stack = new AsyncDisposableStack()
  const start = (name: string, words: readonly string[], env?: Record<string, string>): Child => {
    const child = new Child({ name, command: words[0]!, args: words.slice(1), env })
    stack.defer(() => child.kill())
    return child
  }

  start(
    'MinIO',
    services['minio']!.entrypoint.map((word) => localize('minio', word)),
    {
      ...services['minio']!.environment,
      HOME: directory,
      PATH: dirname(minio) + delimiter + process.env['PATH']!,
    },
  )
  await eventually(async () => ok((await fetch(`http://${addressOf('minio')}:9000/minio/health/cluster`)).ok))
  const nodes = NODES.map((name) => {
    const env = Object.entries(environmentOf(services[name]!)).map(([key, text]) => [
      key,
      localize(name, text),
    ])
    return start(name, [process.execPath, MILLRACE, 'serve', '--json'], Object.fromEntries(env))
  })
  for (const { source, target } of services['prometheus']!.configs) {
    const { content, file } = configs[source]!
    const text = content === undefined ? readFileSync(file) : localize('prometheus', content)
    writeFileSync(join(directory, basename(target)), text)
  }
  const web = `${addressOf('prometheus')}:9090`
  start('Prometheus', [
    prometheus,
    `--config.file=${join(directory, 'prometheus.yml')}`,
    `--storage.tsdb.path=${join(directory, 'prometheus')}`,
    `--web.listen-address=${web}`,
  ])
  await Promise.all(nodes.map((node) => node.event('ready', 60_000)))

  await using store = await connect(`pravega://${addressOf('node1')}:9090`)
  const orders = store.stream<number>('shop/orders', { key: String, create: { scaling: { segments: 8 } } })
  const written = Array.from({ length: 100 }, (_, index) => index)
  await Promise.all(written.map((value) => orders.write(value)))
  const read = await valuesOf(orders.read({ until: 'tail' }))
  deepStrictEqual(
    read.toSorted((one, other) => one - other),
    written,
  )
  const ask = async (path: string): Promise<string> => (await fetch(`http://${web}/api/v1/${path}`)).text()
  const query = encodeURIComponent(
    'count(millrace_cluster_members{job="millrace"} == 3 and millrace_utilization > 0)',
  )
  await eventually(async () =>
    ok((await ask(`query?query=${query}`)).includes('"3"]'), 'Not all nodes are scraped'),
  )
  ok((await ask('rules')).includes('MillraceDown'), 'The alerts are not loaded')
}

export const COMPOSE_CASES: Readonly<Record<string, () => Promise<void>>> = {
  'compose: the advertised ports are published unchanged, and all ports only on loopback': async () => {
    const { services } = await readProject()
    const ports = Object.values(services).flatMap((service) => service.ports ?? [])
    deepStrictEqual(new Set(ports.map((port) => port.host_ip)), new Set(['127.0.0.1']))
    strictEqual(new Set(ports.map((port) => port.published)).size, ports.length)
    for (const name of NODES) {
      const config = readConfig({ flags: {}, env: environmentOf(services[name]!) })
      for (const port of [config.controllerPort, config.segmentStorePort, config.kafkaPort])
        strictEqual(services[name]!.ports!.find(({ target }) => target === port)?.published, String(port))
    }
  },
  'compose: three nodes form a cluster on MinIO, and Prometheus scrapes them': () =>
    withDirectory(runProject),
}
