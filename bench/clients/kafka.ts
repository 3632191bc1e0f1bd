/** Kafka's own load generator and tools. The caller builds `KAFKA_PROJECT` with `buildJava`. */
import { randomBytes } from 'node:crypto'
import { join } from 'node:path'
import { CACHE } from '../../interop/servers/directories.ts'
import { KAFKA_PROJECT, QUIET } from '../../interop/servers/kafka.ts'
import { writeLines } from '../../interop/servers/target.ts'
import { type Command, javaIn } from '../../scripts/harness/java.ts'
import { KEYS } from './events.ts'
import { LOAD_HEAP } from './java.ts'
import type { RunSpec } from './workload.ts'

const MIB = 1024 ** 2
/** The load writes one of these each time, since making a new one would take longer than sending it. */
const PAYLOADS = 16

/** Larger than by default, with which Kafka is slower. */
const PRODUCER = [`batch.size=${MIB}`, `buffer.memory=${64 * MIB}`, `max.request.size=${2 * MIB}`]

/** One of Kafka's command-line tools, by the name of its class. */
export function kafkaTool(name: string, args: readonly string[]): Command {
  return javaIn(KAFKA_PROJECT, [
    ...LOAD_HEAP,
    QUIET,
    '-Duser.language=en',
    `org.apache.kafka.tools.${name}`,
    ...args,
  ])
}

/** The program that runs a load at full speed. Unless it is tuned, the producer has its default settings. */
export function kafkaLoad(
  spec: Pick<RunSpec, 'uri' | 'stream' | 'eventBytes' | 'writers' | 'warmupMs' | 'measureMs'>,
  { isTuned }: { readonly isTuned: boolean } = { isTuned: true },
): Command {
  const { uri, stream, eventBytes, writers, warmupMs, measureMs } = spec
  const payloads = Array.from({ length: PAYLOADS }, () =>
    randomBytes(eventBytes).toString('base64').slice(0, eventBytes),
  )
  const options = {
    'bootstrap-server': uri,
    topic: stream,
    throughput: -1,
    'payload-file': writeLines(join(CACHE, 'kafka-payloads'), payloads),
    'key-distribution': 'range',
    'record-key-range': KEYS,
  }
  return javaIn(KAFKA_PROJECT, [
    ...LOAD_HEAP,
    QUIET,
    'millrace.bench.KafkaLoad',
    ...[writers, warmupMs, measureMs, eventBytes].map(String),
    ...Object.entries(options).flatMap(([name, value]) => [`--${name}`, `${value}`]),
    '--command-property',
    ...(isTuned ? PRODUCER : ['acks=all']),
  ])
}
