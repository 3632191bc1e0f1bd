/** Drives `OrdersLoad.java`, which writes and reads orders with Java's clients or with librdkafka. */
import { join } from 'node:path'
import { CACHE } from '../../interop/servers/directories.ts'
import { KAFKA_PROJECT, QUIET } from '../../interop/servers/kafka.ts'
import { type Usage, usageOf } from '../../interop/servers/process-usage.ts'
import { writeLines } from '../../interop/servers/target.ts'
import { Child } from '../../scripts/harness/child.ts'
import { buildJava, javaIn } from '../../scripts/harness/java.ts'
import { needCondaTree } from '../../scripts/harness/programs.ts'
import { LOAD_HEAP } from './java.ts'
import type { KafkaClient, Load } from './kafka-slice.ts'
import { orderValues } from './orders.ts'
import { toArguments } from './workload.ts'

const COMMAND_MS_MAX = 300_000
const BATCHES = { small: {}, large: { 'batch.size': 1_000_000, 'linger.ms': 100 } }
/** The generator counts in 32 bits, and an id has nine digits for the sequence. */
const RECORDS_MAX = 1e9

export interface Topic {
  readonly brokers: string
  readonly name: string
}

export interface Transfer {
  readonly records: number
  readonly seconds: number
}

export type Delays = Record<'ackMs' | 'endToEndMs', Record<'p50' | 'p99', number>>

export class OrdersLoad implements AsyncDisposable {
  readonly #child: Child

  static async start(clients: readonly KafkaClient[]): Promise<OrdersLoad> {
    await buildJava(KAFKA_PROJECT)
    const home = clients.includes('librdkafka') && (await needCondaTree('librdkafka', ['librdkafka=2.14.1']))
    const command = javaIn(KAFKA_PROJECT, [
      ...LOAD_HEAP,
      // It has no threads that run beside the load, and the cheapest write barrier.
      '-XX:+UseSerialGC',
      '--enable-native-access=ALL-UNNAMED',
      QUIET,
      ...(home ? [`-Dlibrdkafka=${join(home, 'lib/librdkafka.so')}`] : []),
      'millrace.bench.OrdersLoad',
      writeLines(join(CACHE, 'kafka-order-values'), orderValues()),
    ])
    return new OrdersLoad(new Child({ name: 'the load generator', ...command }))
  }

  private constructor(child: Child) {
    this.#child = child
  }

  usage(): Usage {
    return usageOf([this.#child.pid])
  }

  /** Creates a topic with 8 partitions. */
  async create({ brokers, name }: Topic): Promise<void> {
    await this.#run('create', brokers, name)
  }

  /** Opens a producer on an empty topic, and writes one record of each key. `produce()` or `pace()` must follow, and closes it. */
  async open({ brokers, name }: Topic, { client, codec, batches }: Load): Promise<void> {
    const settings = toArguments({ 'compression.type': codec, ...BATCHES[batches] })
    await this.#run('open', client, brokers, name, ...settings)
  }

  /** Writes at full speed, for a time or until the topic has a number of records. `written` includes those of `open()`. */
  produce(end: { ms: number } | { written: number }): Promise<Transfer & { readonly written: number }> {
    const { ms, written } = { ms: COMMAND_MS_MAX, written: RECORDS_MAX, ...end }
    return this.#run('produce', Math.ceil(ms), Math.ceil(written))
  }

  /** Writes at a fixed rate, while a consumer checks the records. */
  pace(perSecond: number, warmupMs: number, measureMs: number): Promise<Delays> {
    const recordsIn = (ms: number): number => Math.ceil((perSecond * ms) / 1000)
    return this.#run('pace', perSecond, recordsIn(warmupMs), recordsIn(measureMs))
  }

  /** Reads a topic with a new consumer. Rejects unless it has exactly the first `records` orders, each key's in order. */
  consume({ brokers, name }: Topic, client: KafkaClient, records: number): Promise<Transfer> {
    return this.#run('consume', client, brokers, name, records)
  }

  async #run<T>(...words: readonly (string | number)[]): Promise<T> {
    this.#child.tell(words.join(' '))
    return (await this.#child.event('done', COMMAND_MS_MAX))['result'] as T
  }

  async [Symbol.asyncDispose](): Promise<void> {
    await this.#child.stop()
  }
}
