/** Measures the Kafka port with Kafka's own load tools, beside a real Kafka with and without fsync. */
import { join } from 'node:path'
import { setTimeout } from 'node:timers/promises'
import { needKcat } from '../../../interop/kafka/clients.ts'
import { CACHE } from '../../../interop/servers/directories.ts'
import { KAFKA_PROJECT, startKafka } from '../../../interop/servers/kafka.ts'
import { type Target, writeLines } from '../../../interop/servers/target.ts'
import { Child } from '../../../scripts/harness/child.ts'
import { buildJava } from '../../../scripts/harness/java.ts'
import { type Activity, latency, ratioOf, type Sample, watchActivity } from '../../activity.ts'
import { kafkaLoad, kafkaTool } from '../../clients/kafka.ts'
import type { Options } from '../../options.ts'
import { buildPackage } from '../../program.ts'
import { type Results } from '../../results.ts'
import { MillraceServer } from '../../servers/millrace.ts'
import { inPairs, withTarget } from '../runs.ts'

const MIB = 1024 ** 2
const IDLE_MS = 10_000
const TOOL_MS_MAX = 300_000
const BACKLOG_RECORDS_MAX = 1_500_000
const LATENCY_RECORDS = 10_000

const UNITS = {
  'first record after a cold start': 'ms',
  'idle memory': 'MiB',
  '1 KiB over 16 partitions': 'MB/s',
  'keyed 100 B over 64 partitions': 'MB/s',
  'consuming a backlog': 'MB/s',
  'end-to-end mean': 'ms',
  'end-to-end p99': 'ms',
} as const

type Figures = Record<keyof typeof UNITS, Sample | number>
type ServerName = 'Millrace' | 'Kafka with fsync' | 'Kafka'

const SERVERS: Record<ServerName, () => Promise<Target>> = {
  Millrace: () => MillraceServer.start({ build: 'package', metrics: false, flags: ['--kafka-port', '0'] }),
  'Kafka with fsync': () => startKafka({ partitions: 1, synced: true }),
  Kafka: () => startKafka({ partitions: 1, synced: false }),
}

/** Only the producer and the consumer of 1 KiB records, against Kafka without fsync. */
export async function measureKafkaRates(results: Results, options: Options): Promise<void> {
  await buildJava(KAFKA_PROJECT)
  await buildPackage()
  const add = results.figuresOf('kafka-rates')
  const pairs = await inPairs<ServerName, Rates>(options, ['Millrace', 'Kafka'], async (name) => {
    const rates = await withTarget(SERVERS[name], (server) => measureRates(server, options))
    add(`producer, ${name}`, 'MB/s', rates.produced, { activity: rates.producing })
    add(`consumer, ${name}`, 'MB/s', rates.consumed, { activity: rates.consuming })
    add(`server's CPU time for 100 MB of Fetch, ${name}`, 'ms', rates.fetchCpuMs)
    return rates
  })
  const ratiosOf = (rate: 'produced' | 'consumed' | 'fetchCpuMs'): number[] =>
    pairs.map(([ours, kafka]) => ours[rate] / kafka[rate])
  add('producer, to Kafka without fsync', '', ratiosOf('produced'))
  add('consumer, to Kafka without fsync', '', ratiosOf('consumed'))
  add("server's CPU time for a fetched byte, to Kafka", '', ratiosOf('fetchCpuMs'))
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
    const of = (name: ServerName): (Sample | number)[] => runs[name].map((run) => run[figure])
    for (const name of names) add(`${figure}, ${name}`, unit, of(name))
    for (const name of names.slice(1))
      add(
        `${figure}, to ${name}`,
        '',
        of('Millrace').map((ours, pair) => ratioOf(ours, of(name)[pair]!)),
      )
  }
}

async function measure(
  server: Target,
  { kcat, startedMs }: { readonly kcat: string; readonly startedMs: number },
  { warmupMs, measureMs }: Options,
): Promise<Figures> {
  const uri = uriOf(server)
  const file = writeLines(join(CACHE, 'kafka-first'), ['first'])
  await output({ command: kcat, args: ['-b', uri, '-t', 'first', '-P', '-l', file] })
  const firstMs = performance.now() - startedMs
  await setTimeout(IDLE_MS)
  const idleBytes = server.usage().residentBytes

  const rates = await measureRates(server, { warmupMs, measureMs })
  const small = await produce({ uri, stream: 'small', eventBytes: 100, warmupMs, measureMs }, 64)
  const watched = watchActivity()
  const times = await tool(
    'EndToEndLatency',
    { uri, topic: 'first' },
    '--num-records',
    `${LATENCY_RECORDS}`,
    '--producer-acks',
    'all',
    '--record-size',
    '100',
  )
  const activity = watched()
  return {
    'first record after a cold start': firstMs,
    'idle memory': idleBytes / MIB,
    '1 KiB over 16 partitions': rates.produced,
    'keyed 100 B over 64 partitions': small.rate,
    'consuming a backlog': rates.consumed,
    'end-to-end mean': latency(Number(/Avg latency: ([\d.]+)/.exec(times)![1]), activity),
    // The tool rounds down to milliseconds, and a ratio cannot use 0.
    'end-to-end p99': latency(Number(/ 99th = (\d+)/.exec(times)![1]) + 0.5, activity),
  }
}

/** In MB/s, with 1 KiB records over 16 partitions. Each activity includes the start of the tool. */
interface Rates {
  readonly produced: number
  readonly consumed: number
  /** The server's CPU time for 100 MB that the consumer reads. */
  readonly fetchCpuMs: number
  readonly producing: Activity
  readonly consuming: Activity
}

async function measureRates(
  server: Target,
  { warmupMs, measureMs }: Pick<Options, 'warmupMs' | 'measureMs'>,
): Promise<Rates> {
  const [uri, topic] = [uriOf(server), 'large']
  const watch = (): (() => Activity) => watchActivity({ server: () => server.usage() })
  let watched = watch()
  const { events, rate } = await produce({ uri, stream: topic, eventBytes: 1024, warmupMs, measureMs }, 16)
  const producing = watched()
  watched = watch()
  const records = Math.min(events, BACKLOG_RECORDS_MAX)
  const before = server.usage()
  const report = await tool(
    'ConsumerPerformance',
    { uri, topic },
    '--num-records',
    `${records}`,
    '--hide-header',
  )
  // Its columns end with the MiB and the records per second, without the time to join the group.
  const [, mibPerSecond] = /, ([\d.]+), [\d.]+$/m.exec(report)!
  const fetchCpuMs = (1000 * (server.usage().cpuSeconds - before.cpuSeconds)) / ((records * 1024) / 1e8)
  const consumed = (Number(mibPerSecond) * MIB) / 1e6
  return { produced: rate, consumed, fetchCpuMs, producing, consuming: watched() }
}

function uriOf(server: Target): string {
  return server instanceof MillraceServer ? server.kafka! : server.uri
}

function tool(
  name: string,
  { uri, topic }: { uri: string; topic: string },
  ...args: string[]
): Promise<string> {
  return output(kafkaTool(name, ['--bootstrap-server', uri, '--topic', topic, ...args]))
}

async function produce(
  spec: Omit<Parameters<typeof kafkaLoad>[0], 'writers'>,
  partitions: number,
): Promise<{ events: number; rate: number }> {
  await tool(
    'TopicCommand',
    { uri: spec.uri, topic: spec.stream },
    '--create',
    '--partitions',
    `${partitions}`,
  )
  const load = kafkaLoad({ ...spec, writers: 1 }, { isKeyed: spec.eventBytes === 100, isTuned: false })
  await using child = new Child({ name: "Kafka's load generator", ...load })
  const { events, megabytesPerSecond } = await child.event('result', TOOL_MS_MAX)
  return { events: Number(events), rate: Number(megabytesPerSecond) }
}

export async function output(command: { command: string; args: readonly string[] }): Promise<string> {
  const lines: string[] = []
  await new Child({ name: command.command, ...command, onLine: (line) => lines.push(line) }).finish(
    TOOL_MS_MAX,
  )
  return lines.join('\n')
}
