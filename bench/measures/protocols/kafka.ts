/** Measures the start of a server with a Kafka port, and a topic with many partitions, beside a real Kafka with and without fsync. */
import { join } from 'node:path'
import { setTimeout } from 'node:timers/promises'
import { needKcat } from '../../../interop/kafka/clients.ts'
import { CACHE } from '../../../interop/servers/directories.ts'
import { KAFKA_PROJECT, startKafka } from '../../../interop/servers/kafka.ts'
import { type Target, writeLines } from '../../../interop/servers/target.ts'
import { Child } from '../../../scripts/harness/child.ts'
import { buildJava } from '../../../scripts/harness/java.ts'
import { kafkaLoad, kafkaTool } from '../../clients/kafka.ts'
import type { Options } from '../../options.ts'
import { buildPackage } from '../../program.ts'
import { type Results } from '../../results.ts'
import { MillraceServer } from '../../servers/millrace.ts'
import { withTarget } from '../runs.ts'

const MIB = 1024 ** 2
const IDLE_MS = 10_000
const TOOL_MS_MAX = 300_000

const UNITS = {
  'first record after a cold start': 'ms',
  'idle memory': 'MiB',
  'keyed 100 B over 64 partitions': 'MB/s',
} as const

type Figures = Record<keyof typeof UNITS, number>
type ServerName = 'Millrace' | 'Kafka with fsync' | 'Kafka'

const SERVERS: Record<ServerName, () => Promise<Target>> = {
  Millrace: () => MillraceServer.start({ build: 'package', metrics: false, flags: ['--kafka-port', '0'] }),
  'Kafka with fsync': () => startKafka({ partitions: 1, synced: true }),
  Kafka: () => startKafka({ partitions: 1, synced: false }),
}

export async function measureKafka(results: Results, options: Options): Promise<void> {
  await buildJava(KAFKA_PROJECT)
  await buildPackage()
  const kcat = await needKcat()
  const names = Object.keys(SERVERS) as ServerName[]
  const runs: Record<ServerName, Figures[]> = { Millrace: [], 'Kafka with fsync': [], Kafka: [] }
  for (let pair = 0; pair < options.pairs; pair++)
    for (const name of pair % 2 === 0 ? names : names.toReversed()) {
      console.log(`measuring ${name}, pair ${pair + 1} of ${options.pairs}`)
      let startedMs = 0
      const start = (): Promise<Target> => {
        startedMs = performance.now()
        return SERVERS[name]()
      }
      runs[name].push(await withTarget(start, (server) => measure(server, { kcat, startedMs }, options)))
    }

  const add = results.figuresOf('kafka')
  for (const [figure, unit] of Object.entries(UNITS) as [keyof Figures, string][]) {
    const of = (name: ServerName): number[] => runs[name].map((run) => run[figure])
    for (const name of names) add(`${figure}, ${name}`, unit, of(name))
    for (const name of names.slice(1))
      add(
        `${figure}, to ${name}`,
        '',
        of('Millrace').map((ours, pair) => ours / of(name)[pair]!),
      )
  }
}

async function measure(
  server: Target,
  { kcat, startedMs }: { readonly kcat: string; readonly startedMs: number },
  options: Options,
): Promise<Figures> {
  const uri = uriOf(server)
  const file = writeLines(join(CACHE, 'kafka-first'), ['first'])
  await output({ command: kcat, args: ['-b', uri, '-t', 'first', '-P', '-l', file] })
  const firstMs = performance.now() - startedMs
  await setTimeout(IDLE_MS)
  const idleBytes = server.usage().residentBytes

  return {
    'first record after a cold start': firstMs,
    'idle memory': idleBytes / MIB,
    'keyed 100 B over 64 partitions': await produce(uri, options),
  }
}

function uriOf(server: Target): string {
  return server instanceof MillraceServer ? server.kafka! : server.uri
}

/** Resolves with MB/s. */
async function produce(uri: string, { warmupMs, measureMs }: Options): Promise<number> {
  const create = ['--bootstrap-server', uri, '--topic', 'small', '--create', '--partitions', '64']
  await output(kafkaTool('TopicCommand', create))
  const spec = { uri, stream: 'small', eventBytes: 100, writers: 1, warmupMs, measureMs }
  await using child = new Child({ name: "Kafka's load generator", ...kafkaLoad(spec, { isTuned: false }) })
  return Number((await child.event('result', TOOL_MS_MAX))['megabytesPerSecond'])
}

export async function output(command: { command: string; args: readonly string[] }): Promise<string> {
  const lines: string[] = []
  await new Child({ name: command.command, ...command, onLine: (line) => lines.push(line) }).finish(
    TOOL_MS_MAX,
  )
  return lines.join('\n')
}
