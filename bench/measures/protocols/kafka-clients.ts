/** Measures Kafka's clients on a default stream, on a topic, and on Kafka with and without fsync. README.md has the method. */
import { mkdirSync } from 'node:fs'
import { basename, join } from 'node:path'
import { setTimeout as sleep } from 'node:timers/promises'
import { CACHE, ROOT } from '../../../interop/servers/directories.ts'
import { startKafka } from '../../../interop/servers/kafka.ts'
import type { Profiling, Target } from '../../../interop/servers/target.ts'
import { until } from '../../../scripts/harness/wait.ts'
import { describeActivity, latency, watchActivity } from '../../activity.ts'
import { BYTES, connectFrom } from '../../clients/client.ts'
import {
  figureName,
  type KafkaClient,
  LATENCIES,
  type Load,
  loadsOf,
  nameOfLoad,
  pacedLoadsOf,
  type ServerName,
  TARGET_LOADS,
} from '../../clients/kafka-slice.ts'
import { OrdersLoad, type Topic, type Transfer } from '../../clients/orders-load.ts'
import { orders } from '../../clients/orders.ts'
import type { Options } from '../../options.ts'
import { type Results, show } from '../../results.ts'
import { settleDisk } from '../../servers/machine.ts'
import { MillraceServer } from '../../servers/millrace.ts'
import { PROFILES, showProfiles } from '../runs.ts'
import { addFigures, type Measurement, type Pair } from './kafka-ratios.ts'

/** The servers keep all records of a pair, so longer times would fill the disk. */
const WARMUP_MS_MAX = 10_000
const MEASURE_MS_MAX = 20_000
const WARMUP_ROUNDS_MIN = 4
const PACED_PER_SECOND = 5000
const NATIVE_RECORDS_PER_MS = 100
/** An idle server takes at most one of the steps in which `/proc` counts. */
const IDLE = { ms: 300, cpuSecondsMax: 0.015, timeoutMs: 60_000 }

interface Server {
  readonly name: ServerName
  readonly target: Target
  readonly brokers: string
}

export async function measureKafkaClients(results: Results, options: Options): Promise<void> {
  const { slice, targets } = options
  const names = slice.servers.filter((name) => targets.includes(isOurs(name) ? 'millrace' : 'kafka'))
  if (names.length === 0) return
  const pairs: Pair[] = []
  for (let pair = 0; pair < options.pairs; pair++)
    await results.attempt(`kafka-clients, pair ${pair + 1}`, async () => {
      console.log(`kafka-clients, pair ${pair + 1} of ${options.pairs}: warming up`)
      pairs.push(await measurePair(pair % 2 === 0 ? names : names.toReversed(), options))
    })
  addFigures(results.figuresOf('kafka-clients'), pairs)
}

function isOurs(name: ServerName): boolean {
  return name === 'stream' || name === 'topic'
}

async function measurePair(names: readonly ServerName[], options: Options): Promise<Pair> {
  const { slice } = options
  const warmupMs = Math.min(options.warmupMs, WARMUP_MS_MAX)
  const measureMs = Math.min(options.measureMs, MEASURE_MS_MAX)
  await using stack = new AsyncDisposableStack()
  const generator = stack.use(await OrdersLoad.start(slice.clients))
  const figures = new Map<string, Measurement>()
  const benches: Bench[] = []
  for (const name of names) {
    const server = await start(name, options)
    stack.use(server.target)
    benches.push(new Bench(server, generator, figures, options))
  }

  // The generator too is warm before the first measurement, since all servers warm up first.
  for (const bench of benches) await bench.warmUp(warmupMs)
  for (const bench of benches) await bench.settle()

  if (slice.measures.includes('rates'))
    for (const load of loadsOf(slice))
      for (const bench of benches)
        await bench.rates(load, measureMs / (TARGET_LOADS.includes(nameOfLoad(load)) ? 2 : 6))
  if (slice.measures.includes('latency'))
    for (const load of pacedLoadsOf(slice)) for (const bench of benches) await bench.latency(load, measureMs)
  for (const bench of benches) if (bench.hasNative) await bench.native(measureMs)
  return figures
}

async function start(name: ServerName, { checkout, profile }: Options): Promise<Server> {
  if (!isOurs(name)) {
    const target = await startKafka({ partitions: 1, synced: name === 'kafka-fsync' })
    return { name, target, brokers: target.uri }
  }
  const target = await MillraceServer.start({
    checkout,
    profile,
    metrics: false,
    flags: ['--kafka-port', '0'],
    // The product's default, which the session has changed.
    env: { MILLRACE_DEFAULT_KIND: 'metadata' },
  })
  return { name, target, brokers: target.kafka! }
}

/** The measurements of one server. Each has a new topic or stream. */
class Bench {
  readonly #server: Server
  readonly #generator: OrdersLoad
  readonly #figures: Map<string, Measurement>
  readonly #options: Options
  #topics = 0

  constructor(server: Server, generator: OrdersLoad, figures: Map<string, Measurement>, options: Options) {
    this.#server = server
    this.#generator = generator
    this.#figures = figures
    this.#options = options
  }

  get hasNative(): boolean {
    return isOurs(this.#server.name) && this.#options.slice.measures.includes('native')
  }

  /** Runs all that will be measured. The fixed rate also gives a compiler the many small requests that it waits for. */
  async warmUp(ms: number): Promise<void> {
    const { slice } = this.#options
    const loads = loadsOf(slice)
    const rounds = Math.max(loads.length, WARMUP_ROUNDS_MIN)
    for (let round = 0; round < rounds; round++) {
      const load = loads[round % loads.length]!
      const topic = await this.#open(load)
      const { written } = await this.#generator.produce({ ms: (2 * ms) / rounds })
      await this.#generator.consume(topic, load.client, written)
    }
    for (const load of pacedLoadsOf(slice)) {
      await this.#open(load)
      await this.#generator.pace(PACED_PER_SECOND, ms / 2 / slice.clients.length, 1)
    }
    if (!this.hasNative) return
    const { topic, written } = await this.#fillNative(ms / 2)
    await this.#generator.consume(topic, this.#nativeClient, written)
  }

  /** Keeps what this server has left to do out of the next measurement. */
  async settle(): Promise<void> {
    await this.#untilIdle()
    settleDisk(CACHE)
  }

  async rates(load: Load, ms: number): Promise<void> {
    const name = nameOfLoad(load)
    const topic = await this.#open(load)
    const { written } = await this.#measure(name, 'producing', () => this.#generator.produce({ ms }))
    await this.#measure(name, 'consuming', () => this.#generator.consume(topic, load.client, written))
  }

  async latency(load: Load, measureMs: number): Promise<void> {
    await this.#open(load)
    const watched = this.#watch()
    const { ackMs, endToEndMs } = await this.#generator.pace(
      PACED_PER_SECOND,
      measureMs / 10,
      0.3 * measureMs,
    )
    const activity = watched()
    const values = [ackMs.p50, ackMs.p99, endToEndMs.p50, endToEndMs.p99]
    for (const [nth, what] of LATENCIES.entries())
      this.#keep(nameOfLoad(load), what, { ...latency(values[nth]!, activity), unit: 'ms' })
    const shown = LATENCIES.map((what, nth) => `${what} ${show(values[nth]!, 'ms')}`)
    this.#log(nameOfLoad(load), `${shown.join(', ')}; ${describeActivity(activity)}`)
    await this.settle()
  }

  async native(measureMs: number): Promise<void> {
    const client = this.#nativeClient
    const { topic, written } = await this.#fillNative(measureMs)
    await this.settle()
    for (const work of ['consuming', 'consuming again'])
      await this.#measure(`native, ${client}`, work, () => this.#generator.consume(topic, client, written))
  }

  get #nativeClient(): KafkaClient {
    return this.#options.slice.clients[0]!
  }

  /** Our client writes the stream. The topic that it is compared with is written by Kafka's, without compression. */
  async #fillNative(ms: number): Promise<{ topic: Topic; written: number }> {
    const count = Math.max(1, Math.round(ms * NATIVE_RECORDS_PER_MS))
    if (this.#server.name === 'topic') {
      const topic = await this.#open({ client: this.#nativeClient, codec: 'none', batches: 'small' })
      return { topic, written: (await this.#generator.produce({ written: count })).written }
    }
    const topic = await this.#create()
    await using store = await this.#connect()
    const writer = store.stream(`default/${topic.name}`, { codec: BYTES }).writer()
    for (const { key, value } of orders(count)) await writer.push(value, { key })
    await writer.close()
    return { topic, written: count }
  }

  async #create(): Promise<Topic> {
    this.#topics++
    const topic = { brokers: this.#server.brokers, name: `orders-${this.#topics}` }
    if (this.#server.name === 'stream') {
      await using store = await this.#connect()
      await store.stream(`default/${topic.name}`).create()
    } else await this.#generator.create(topic)
    return topic
  }

  async #open(load: Load): Promise<Topic> {
    const topic = await this.#create()
    await this.#generator.open(topic, load)
    return topic
  }

  #connect(): ReturnType<typeof connectFrom> {
    return connectFrom({ checkout: this.#options.checkout, uri: this.#server.target.uri })
  }

  /** What the server does after its last reply counts for its CPU time, but not for the rate. */
  async #measure<T extends Transfer>(load: string, work: string, run: () => Promise<T>): Promise<T> {
    const { target } = this.#server
    const profiling = await target.profile()
    const before = target.usage()
    const watched = this.#watch()
    const transfer = await run()
    const activity = watched()
    // A process never looks idle while its profiler samples.
    const profileName = profiling && (await this.#saveProfile(profiling, `${load} ${work}`))
    await this.#untilIdle()
    const perRecord = (cpuSeconds: number): number => (1e6 * cpuSeconds) / transfer.records
    const after = target.usage()
    const cpu = perRecord(after.cpuSeconds - before.cpuSeconds)
    const compiling = perRecord(after.compilerSeconds - before.compilerSeconds)
    const rate = transfer.records / transfer.seconds
    this.#keep(load, work, { value: rate, unit: 'records/s' })
    this.#keep(load, `${work} CPU`, { value: cpu, unit: 'µs' })
    const ofCompiler = compiling > 0 ? ` (compiling ${show(compiling, 'µs')})` : ''
    const costs = `server ${show(cpu, 'µs')}${ofCompiler}, client ${show(perRecord(activity.client!.cpuSeconds), 'µs')}`
    this.#log(load, `${work} ${show(rate, '')}/s, ${costs}; ${describeActivity(activity)}`)
    if (profileName !== undefined) showProfiles(profileName)
    settleDisk(CACHE)
    return transfer
  }

  async #saveProfile(profiling: Profiling, what: string): Promise<string> {
    const { checkout } = this.#options
    const side = checkout === ROOT ? '' : ` ${basename(checkout)}`
    const name = join(PROFILES, `${this.#server.name} ${what}${side}`.replaceAll(/,? /g, '-'))
    mkdirSync(PROFILES, { recursive: true })
    await profiling.save(`${name}-server.cpuprofile`)
    return name
  }

  #watch(): ReturnType<typeof watchActivity> {
    return watchActivity({ server: () => this.#server.target.usage(), client: () => this.#generator.usage() })
  }

  async #untilIdle(): Promise<void> {
    const { name, target } = this.#server
    const isIdle = async (): Promise<boolean> => {
      const before = target.usage().cpuSeconds
      await sleep(IDLE.ms)
      return target.usage().cpuSeconds - before <= IDLE.cpuSecondsMax
    }
    await until(`the server '${name}' is idle`, isIdle, { timeoutMs: IDLE.timeoutMs })
  }

  #keep(load: string, what: string, measurement: Measurement): void {
    this.#figures.set(figureName(load, what, this.#server.name), measurement)
  }

  #log(load: string, text: string): void {
    console.log(`  ${load.padEnd(22)} ${this.#server.name.padEnd(12)} ${text}`)
  }
}
