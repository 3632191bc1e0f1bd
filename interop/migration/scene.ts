/** A Kafka broker beside a Millrace deployment, and the load that moves between them. */
import { deepStrictEqual } from 'node:assert/strict'
import { join } from 'node:path'
import { setTimeout as sleep } from 'node:timers/promises'
import { until } from '../../scripts/harness/wait.ts'
import { type Deployment, deploy, showLastOutput } from '../deployment.ts'
import { type Consumed, JAVA, type KafkaRecord, Program } from '../kafka/clients.ts'
import { withDirectory } from '../server.ts'
import { writeLines } from '../servers/target.ts'
import { type Guide, openGuide } from './guide.ts'
import { loginOf, passwordOf, startBroker } from './source.ts'

export const PARTITIONS = 3
export const PATIENCE = { everyMs: 1000, timeoutMs: 180_000 }

export interface Side {
  readonly brokers: string
  readonly admin: Program
  /** Runs a class of `org.apache.kafka.tools` as the administrator. Spaces separate the arguments. */
  tool(main: string, args: string): Promise<string>
}

export interface Scene {
  readonly directory: string
  readonly kafka: Side
  readonly millrace: Side
  readonly deployment: Deployment
  readonly guide: Guide
  /** The warnings and errors of MirrorMaker. */
  readonly log: string[]
}

/** `users` are those of Kafka. If there are any, Millrace starts with an administrator. */
export function withScene(users: readonly string[], play: (scene: Scene) => Promise<void>): Promise<void> {
  return withDirectory(async (directory) => {
    const hasUsers = users.length > 0
    const password = writeLines(join(directory, 'password'), [passwordOf('admin')])
    const args = ['--http-port', '0', ...(hasUsers ? ['--admin-password-file', password] : [])]
    await using deployment = await deploy({ directory, kafka: true, args })
    await using broker = await startBroker(directory, users)
    await using programs = new AsyncDisposableStack()
    const sideOf = async (name: string, brokers: string, mechanism?: string): Promise<Side> => {
      const settings = hasUsers ? loginOf('admin', mechanism) : {}
      const lines = Object.entries(settings).map((entry) => entry.join('='))
      const file = writeLines(join(directory, `${name}.properties`), lines)
      const admin = programs.use(await Program.start(JAVA, brokers, settings))
      const common = ['--bootstrap-server', brokers, '--command-config', file]
      return {
        brokers,
        admin,
        tool: (main, more) => admin.call('tool', { main, args: [...common, ...more.split(' ')] }),
      }
    }
    const kafka = await sideOf('kafka', broker.address)
    const millrace = await sideOf('millrace', deployment.brokers, 'PLAIN')
    const guide = await openGuide(directory, {
      KAFKA: kafka.brokers,
      MILLRACE: millrace.brokers,
      MILLRACE_SERVER: deployment.uri.replace('//', hasUsers ? `//admin:${passwordOf('admin')}@` : '//'),
    })
    const log: string[] = []
    try {
      await play({ directory, kafka, millrace, deployment, guide, log })
    } catch (error) {
      console.log(
        `last output of MirrorMaker:\n${log
          .filter((line) => !line.startsWith('\t'))
          .slice(-40)
          .join('\n')}`,
      )
      showLastOutput(deployment)
      throw error
    }
  })
}

export function recordOf(number: number, value: string | null = `value ${number}`): KafkaRecord {
  const partition = number % PARTITIONS
  return { partition, timestamp: Date.now(), key: `key ${number}`, value, headers: { number: `${number}` } }
}

/** Writes up to 1,000 records a second to `orders`, and adds them to `acknowledged`. Resolves with a function that stops it. */
export async function startLoad(program: Program, acknowledged: KafkaRecord[]): Promise<() => Promise<void>> {
  await program.call('producer', { name: 'load', codec: 'lz4' })
  const stopping = new AbortController()
  const running = (async () => {
    for (; !stopping.signal.aborted; await sleep(100)) {
      const records = Array.from({ length: 100 }, (_, nth) => recordOf(acknowledged.length + nth))
      await program.write('load', 'orders', records)
      acknowledged.push(...records)
    }
  })()
  running.catch(() => undefined)
  return () => {
    stopping.abort()
    return running
  }
}

/** Checks that these are the records, each once, and in the order of each partition. */
export function checkRecords(read: readonly Consumed[], expected: readonly KafkaRecord[]): void {
  const sorted = (records: readonly KafkaRecord[]): KafkaRecord[] =>
    records.toSorted((a, b) => a.partition - b.partition)
  const actual = sorted(
    read.map(({ partition, timestamp, key, value, headers }) => ({
      partition,
      timestamp,
      key,
      value,
      headers,
    })),
  )
  for (const [nth, record] of sorted(expected).entries()) deepStrictEqual(actual[nth], record)
  deepStrictEqual(read.length, expected.length)
}

export async function checkTopic(
  { admin }: Side,
  topic: string,
  expected: readonly KafkaRecord[],
): Promise<void> {
  const consumer = await admin.consume({ topic })
  await until(`${topic} has all records`, () => consumer.records().length >= expected.length, PATIENCE)
  await consumer.close()
  checkRecords(consumer.records(), expected)
}

export async function configsOf(side: Side, topic: string): Promise<Record<string, string>> {
  const text = await side.tool('ConfigCommand', `--describe --all --topic ${topic}`)
  return Object.fromEntries(
    Array.from(text.matchAll(/^ +([\w.]+)=(\S*)/gm), ([, name, value]) => [name!, value!]),
  )
}
