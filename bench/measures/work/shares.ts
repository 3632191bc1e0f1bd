/** Measures share groups with Kafka's `ShareConsumerPerformance`, beside a real Kafka with and without fsync. */
import { KAFKA_PROJECT, startKafka } from '../../../interop/servers/kafka.ts'
import type { Target } from '../../../interop/servers/target.ts'
import { buildJava } from '../../../scripts/harness/java.ts'
import { kafkaTool } from '../../clients/kafka.ts'
import type { Options } from '../../options.ts'
import type { Results } from '../../results.ts'
import { MillraceServer } from '../../servers/millrace.ts'
import { output } from '../protocols/kafka.ts'
import { withTarget } from '../runs.ts'

const CONSUMERS = 4
/** The tool counts records, so the options' times become numbers of records. */
const RECORDS_PER_MS = 100
/** So that no consumer waits at the end of the topic. */
const SPARE_RECORDS = 50_000

const SERVERS: Readonly<Record<string, () => Promise<Target>>> = {
  Millrace: () => MillraceServer.start({ metrics: false, flags: ['--kafka-port', '0'] }),
  'Kafka with fsync': () => startKafka({ partitions: 1, synced: true }),
  Kafka: () => startKafka({ partitions: 1, synced: false }),
}

export async function measureShares(results: Results, options: Options): Promise<void> {
  await buildJava(KAFKA_PROJECT)
  const sides = Object.entries(SERVERS).map(([name, start]) => ({ name, start, rates: [] as number[] }))
  for (let pair = 0; pair < options.pairs; pair++)
    for (const { name, start, rates } of pair % 2 === 0 ? sides : sides.toReversed()) {
      console.log(`measuring ${name}, pair ${pair + 1} of ${options.pairs}`)
      rates.push(await withTarget(start, (server) => measure(server, options)))
    }
  const add = results.figuresOf('shares')
  for (const { name, rates } of sides) add(`records, ${name}`, '/s', rates)
  for (const { name, rates } of sides.slice(1))
    add(
      `records, to ${name}`,
      '',
      rates.map((theirs, pair) => sides[0]!.rates[pair]! / theirs),
    )
}

async function measure(server: Target, { warmupMs, measureMs }: Options): Promise<number> {
  const uri = server instanceof MillraceServer ? server.kafka! : server.uri
  const tool = (name: string, args: string): Promise<string> =>
    output(kafkaTool(name, `--bootstrap-server ${uri} --topic jobs ${args}`.split(' ')))
  const counts = [warmupMs, measureMs].map((ms) => Math.max(1, Math.round(ms * RECORDS_PER_MS)))
  const total = counts.reduce((sum, count) => sum + count, SPARE_RECORDS)
  await tool('ProducerPerformance', `--num-records ${total} --record-size 100 --throughput -1`)
  await tool('consumer.group.ShareGroupCommand', '--group work --reset-offsets --to-earliest --execute')
  let rate = 0
  // The first run also initializes the group, which takes Kafka seconds.
  for (const count of counts) {
    const text = await tool(
      'ShareConsumerPerformance',
      `--group work --threads ${CONSUMERS} --num-records ${count} --timeout 60000`,
    )
    // Its columns end with the records per second, the records, and the milliseconds.
    const [, perSecond, consumed] = /, ([\d.]+), (\d+), \d+$/m.exec(text) ?? []
    if (!(Number(consumed) >= count))
      throw new Error(`The share consumers got fewer than ${count} records:\n${text}`)
    rate = Number(perSecond)
  }
  return rate
}
