/** Measures the server's CPU time for Kafka's records, on an auto-scaling stream and on a topic. */
import { randomBytes } from 'node:crypto'
import { join } from 'node:path'
import { setTimeout as sleep } from 'node:timers/promises'
import { connect } from 'millrace'
import { kcat } from '../../../interop/kafka/clients.ts'
import { CACHE } from '../../../interop/servers/directories.ts'
import { writeLines } from '../../../interop/servers/target.ts'
import { until } from '../../../scripts/harness/wait.ts'
import { KEYS } from '../../clients/events.ts'
import type { Options } from '../../options.ts'
import type { Results } from '../../results.ts'
import { MillraceServer } from '../../servers/millrace.ts'
import { inPairs } from '../runs.ts'

const RECORDS = 500_000
const RECORD_BYTES = 100
/** kcat counts records, so the options' times become numbers of rounds. */
const ROUND_MS = 1000
/** A server is idle when it takes at most 4 % of a core. */
const IDLE = { ms: 500, cpuSecondsMax: 0.02 }
/** The topic has as many partitions as the stream gets. */
const POLICIES = { topic: { partitions: 8 }, stream: { metadata: true } }
const PRODUCER = '-P -K: -z lz4 -X enable.idempotence=true -X linger.ms=50 -X queue.buffering.max.messages=0'
/** librdkafka pauses for a second when its queue is full. */
const CONSUMER = '-C -e -q -f . -X queued.min.messages=2000000 -X queued.max.messages.kbytes=250000'
/** `/proc` counts in steps of 10 ms, and one reading of a topic takes only a few dozen. */
const READINGS = 3

type Kind = keyof typeof POLICIES
/** In microseconds for each record. */
type Costs = Record<'producing' | 'consuming', number>

export async function measureKafkaCpu(results: Results, options: Options): Promise<void> {
  // Half of each record is random.
  const valueOf = (): string =>
    randomBytes(RECORD_BYTES / 4)
      .toString('hex')
      .padEnd(RECORD_BYTES, '.')
  const file = writeLines(
    join(CACHE, 'kafka-keyed'),
    Array.from({ length: RECORDS }, (_, nth) => `key-${nth % KEYS}:${valueOf()}`),
  )
  const pairs = await inPairs<Kind, Costs>(options, ['topic', 'stream'], (kind) =>
    measure(kind, file, options),
  )
  const add = results.figuresOf('kafka-cpu')
  for (const work of ['producing', 'consuming'] as const) {
    add(
      `${work}, topic`,
      'µs',
      pairs.map(([topic]) => topic[work]),
    )
    add(
      `${work}, stream`,
      'µs',
      pairs.map(([, stream]) => stream[work]),
    )
    add(
      `${work}, stream to topic`,
      '',
      pairs.map(([topic, stream]) => stream[work] / topic[work]),
    )
  }
}

async function measure(kind: Kind, file: string, { checkout, warmupMs, measureMs }: Options): Promise<Costs> {
  await using server = await MillraceServer.start({ checkout, metrics: false, flags: ['--kafka-port', '0'] })
  {
    await using store = await connect(server.uri)
    await store.stream(`default/${kind}`).create(POLICIES[kind])
  }
  const run = (args: string, ...more: string[]) =>
    kcat(server.kafka!, ['-t', kind, ...args.split(' '), ...more])
  let written = 0
  const produce = async (ms: number): Promise<number> => {
    const rounds = Math.max(1, Math.round(ms / ROUND_MS))
    for (let round = 0; round < rounds; round++) await run(PRODUCER, '-l', file)
    written += rounds * RECORDS
    return rounds * RECORDS
  }
  const consume = async (): Promise<void> => {
    const read = (await run(CONSUMER)).stdout.length
    if (read !== written) throw new Error(`kcat has read ${read} of the ${kind}'s ${written} records`)
  }
  await costOf(server, () =>
    produce(warmupMs)
      .then(consume)
      .then(() => written),
  )
  const producing = await costOf(server, () => produce(measureMs))
  const consuming = await costOf(server, async () => {
    for (let reading = 0; reading < READINGS; reading++) await consume()
    return READINGS * written
  })
  return { producing, consuming }
}

/** `work` resolves with its number of records. What the server does after its last reply counts too. */
async function costOf(server: MillraceServer, work: () => Promise<number>): Promise<number> {
  const cpuSeconds = (): number => server.usage().cpuSeconds
  const start = cpuSeconds()
  const records = await work()
  await until('the server is idle', async () => {
    const before = cpuSeconds()
    await sleep(IDLE.ms)
    return cpuSeconds() - before <= IDLE.cpuSecondsMax
  })
  return (1e6 * (cpuSeconds() - start)) / records
}
