/** Measures what topics and metadata cost: bytes stored beside Kafka, our client on a compressed topic, and P2 and P4 with envelopes. */
import { randomInt, randomUUID } from 'node:crypto'
import { join } from 'node:path'
import { connect, type Stream } from 'millrace'
import { CODECS } from '../../../interop/kafka/clients.ts'
import { CACHE } from '../../../interop/servers/directories.ts'
import { KAFKA_PROJECT, startKafka } from '../../../interop/servers/kafka.ts'
import { writeLines } from '../../../interop/servers/target.ts'
import { buildJava } from '../../../scripts/harness/java.ts'
import { kafkaTool } from '../../clients/kafka.ts'
import { WORKLOADS } from '../../clients/workload.ts'
import type { Options } from '../../options.ts'
import type { Results } from '../../results.ts'
import { MillraceServer } from '../../servers/millrace.ts'
import { inPairs, runOnce, withTarget } from '../runs.ts'
import { output } from './kafka.ts'

const RECORDS = 200_000
/** Many more than a batch holds, so that a codec rarely finds a record twice. */
const PAYLOADS = 10_000

type Add = ReturnType<Results['figuresOf']>

export async function measureRecords(results: Results, options: Options): Promise<void> {
  const add = results.figuresOf('records')
  await measureTopics(add, options)
  for (const workload of ['P2', 'P4'] as const) {
    const pairs = await inPairs(options, [false, true], (metadata, pair) =>
      withTarget(
        () => MillraceServer.start({ profile: options.profile }),
        async (server) => {
          const parameters = { ...WORKLOADS[workload].ts, metadata }
          const run = await runOnce(server, {
            workload,
            parameters,
            client: 'ts',
            target: 'millrace',
            pair,
            ...options,
          })
          if (run.problem !== undefined) throw new Error(run.problem)
          return {
            written: run.eventsPerSecond,
            read: (1e6 * run.readBack!.megabytesPerSecond) / parameters.eventBytes,
          }
        },
      ),
    )
    compare(
      add,
      `${workload} with metadata`,
      pairs.map(([plain, named]) => [plain.written, named.written]),
    )
    compare(
      add,
      `reading ${workload} with metadata`,
      pairs.map(([plain, named]) => [plain.read, named.read]),
    )
  }
}

async function measureTopics(add: Add, options: Options): Promise<void> {
  await buildJava(KAFKA_PROJECT)
  const orders = Array.from({ length: PAYLOADS }, newOrder)
  const file = writeLines(
    join(CACHE, 'kafka-orders'),
    orders.map((order) => JSON.stringify(order)),
  )
  await using server = await MillraceServer.start({ flags: ['--kafka-port', '0'] })
  {
    await using kafka = await startKafka({ partitions: 1, synced: false })
    for (const codec of CODECS) {
      const before = (await server.counts())!.frameBytes
      await Promise.all([server.kafka!, kafka.uri].map((uri) => produce(uri, codec, file)))
      const ours = (await server.counts())!.frameBytes - before
      const logs = await output(
        kafkaTool('LogDirsCommand', ['--bootstrap-server', kafka.uri, '--describe', '--topic-list', codec]),
      )
      add(`bytes stored with ${codec}, to Kafka`, '', ours / Number(/"size":(\d+)/.exec(logs)![1]))
    }
  }
  await using store = await connect(server.uri)
  const plain = store.stream('default/plain', { create: { scaling: { segments: 1 } } })
  for (let written = 0; written < RECORDS; written += PAYLOADS) await plain.writeAll(orders)
  const pairs = await inPairs(options, [false, true], (isTopic) =>
    readRate(isTopic ? store.stream('default/zstd') : plain),
  )
  compare(add, 'reading a zstd topic', pairs)
}

function compare(add: Add, name: string, pairs: readonly (readonly [plain: number, named: number])[]): void {
  add(
    name,
    '/s',
    pairs.map(([, named]) => named),
  )
  add(
    `${name}, to a plain stream`,
    '',
    pairs.map(([plain, named]) => named / plain),
  )
}

/** About 1 KiB as JSON. */
function newOrder() {
  const items = Array.from({ length: 9 }, () => ({
    product: `product-${randomInt(5000)}`,
    quantity: randomInt(1, 10),
    cents: randomInt(100_000),
    warehouse: ['Rotterdam', 'Leipzig', 'Lyon'][randomInt(3)]!,
    status: 'reserved',
  }))
  return { id: randomUUID(), customer: `customer-${randomInt(100_000)}`, currency: 'EUR', items }
}

/** The topic has the codec's name. */
function produce(uri: string, codec: string, file: string): Promise<string> {
  const args = `--bootstrap-server ${uri} --topic ${codec} --num-records ${RECORDS} --throughput -1
    --command-property batch.size=${128 * 1024} linger.ms=100 compression.type=${codec}`
  return output(kafkaTool('ProducerPerformance', ['--payload-file', file, ...args.split(/\s+/)]))
}

async function readRate<T>(stream: Stream<T>): Promise<number> {
  const startMs = performance.now()
  let events = 0
  for await (const batch of stream.read({ until: 'tail' }).batches()) events += batch.length
  if (events !== RECORDS) throw new Error(`${stream.name} has ${events} of ${RECORDS} events`)
  return (1000 * events) / (performance.now() - startMs)
}
