/**
 * Installs and drives Kafka's clients. Each has a small program that takes the brokers and the client's own settings as
 * arguments. It reads commands as `NAME JSON`, and answers as `peer.ts` expects: with a line of JSON and `ok`, or with `failed`.
 */
import { execFile } from 'node:child_process'
import { join } from 'node:path'
import { promisify } from 'node:util'
import { Child, type ChildOptions } from '../../scripts/harness/child.ts'
import { needNodePackages, needProgram, needPythonPackages } from '../../scripts/harness/programs.ts'
import { needJava, startJava } from '../java.ts'
import { Peer } from '../peer.ts'

export interface KafkaRecord {
  /** With -1, the producer chooses it by the key. franz-go needs the setting `defaults` for that. */
  readonly partition: number
  readonly timestamp: number
  readonly key: string | null
  readonly value: string | null
  readonly headers: Readonly<Record<string, string>>
}

export interface Consumed extends KafkaRecord {
  readonly offset: number
}

export interface ConsumerOptions {
  readonly topic: string
  /** Default: a new group. */
  readonly group?: string
  /** Reads partition 0 from here, instead of the group's partitions from their committed offsets. */
  readonly offset?: number
  /** `consumer` is KIP-848. */
  readonly protocol?: 'classic' | 'consumer'
  /** `group.instance.id`. Only Java. */
  readonly instance?: string
  /** Subscribes to `topic` as a `SubscriptionPattern`. Only Java, with KIP-848. */
  readonly isPattern?: boolean
  readonly uncommitted?: boolean
}

type Named<T = object> = T & { name: string }

/** The arguments and the answer of each command. `name` is that of a producer or consumer. */
interface Commands {
  /** Opens an idempotent producer. */
  producer: [Named<{ codec?: string; transactionalId?: string }>, unknown]
  /** May answer before the records are acknowledged. */
  send: [Named<{ topic: string; records: readonly KafkaRecord[] }>, unknown]
  /** Waits for all acknowledgements, and answers with the offsets that the client reports: for each record, or for each batch. */
  flush: [Named, (number | null)[]]
  begin: [Named, unknown]
  /** Adds a group's offset in partition 0 to the transaction. */
  offset: [Named<{ topic: string; group: string; offset: number }>, unknown]
  commit: [Named, unknown]
  abort: [Named, unknown]
  /** Starts a consumer that commits automatically, and prints each `Report` as `event JSON`. */
  consumer: [Named<ConsumerOptions>, unknown]
  close: [Named, unknown]
  /** The first offset in partition 0 at or after the time. */
  time: [{ topic: string; timestamp: number }, number]
  create: [{ topic: string; partitions: number; retention: string }, unknown]
  grow: [{ topic: string; partitions: number }, unknown]
  describe: [{ topic: string }, { partitions: number; retention: string }]
  delete: [{ topic: string }, unknown]
  /** Describes and deletes the topic by its id, and answers with the description's name. Only Java. */
  deleteById: [{ topic: string }, string]
  /** Like `flush`, but answers with each record's error, or an empty string. Only Java. */
  outcomes: [Named, string[]]
  topics: [object, string[]]
  groups: [object, string[]]
  /** Gives a user a SCRAM-SHA-256 password and all rights on a topic, and describes the user. Only confluent. */
  allow: [{ user: string; password: string; topic: string }, { iterations: number[]; topics: string[] }]
  /** Deletes both, and answers with the names of the deleted ACLs. */
  forget: [{ user: string }, string[]]
  /** Runs a class of `org.apache.kafka.tools`, and answers with its stdout. Only Java. */
  tool: [{ main: string; args: readonly string[]; input?: string }, string]
}

type Report = Named<{ record?: Consumed; error?: string; rebalanced?: true }>

export interface Client {
  readonly name: string
  readonly codecs: readonly string[]
  readonly protocols: readonly ('classic' | 'consumer')[]
  /** Whether its program has the command `offset`. */
  readonly sendsOffsets: boolean
  /** Set if it has no transactions, cannot grow or configure a topic, and sends a null key or value as an empty one. */
  readonly isBasic?: true
  /** Installs the client if necessary. Resolves with a function that starts its program. */
  prepare(): Promise<
    (args: readonly string[], options: Pick<ChildOptions, 'onLine' | 'env' | 'hidesStdout'>) => Child
  >
}

export const JAVA_PROJECT: string = join(import.meta.dirname, 'java')
export const CONNECT_PROJECT: string = join(import.meta.dirname, 'connect')
export const GO_PROJECT: string = join(import.meta.dirname, 'go')
export const PYTHON_PROJECT: string = join(import.meta.dirname, 'python')
const NODE_PROJECT = join(import.meta.dirname, 'node')
const KCAT_MS_MAX = 120_000
export const CODECS: readonly string[] = ['none', 'gzip', 'snappy', 'lz4', 'zstd']

export const needKafkaJava = (): Promise<void> => needJava(JAVA_PROJECT)
export const needKafkaConnect = (): Promise<void> => needJava(CONNECT_PROJECT)
export const needKafkaPython = (): Promise<void> => needPythonPackages(PYTHON_PROJECT)
export const needKafkaNode = (): Promise<void> => needNodePackages(NODE_PROJECT)
export const needFranzGo = (): Promise<string> => needProgram('franz-go', { go: GO_PROJECT })
export const needKcat = (): Promise<string> => needProgram('kcat', { conda: ['kafkacat'] })

function python(name: string): Client['prepare'] {
  const command = join(PYTHON_PROJECT, 'target/venv/bin/python')
  return async () => {
    await needKafkaPython()
    return (args, options) =>
      new Child({ name, command, args: [join(PYTHON_PROJECT, 'peer.py'), name, ...args], ...options })
  }
}

function node(name: string, ...more: readonly string[]): Client['prepare'] {
  return async () => {
    await needKafkaNode()
    return (args, options) =>
      new Child({
        name,
        command: process.execPath,
        args: [join(NODE_PROJECT, `${name}.js`), ...args, ...more],
        ...options,
      })
  }
}

const COMPLETE = { codecs: CODECS, protocols: ['classic', 'consumer'], sendsOffsets: true } as const
const CLASSIC = { ...COMPLETE, protocols: ['classic'] } as const

export const JAVA: Client = {
  ...COMPLETE,
  name: 'java',
  async prepare() {
    await needKafkaJava()
    return (args, options) => startJava('KafkaPeer', args, { ...options, project: JAVA_PROJECT })
  },
}
export const CONFLUENT: Client = { ...COMPLETE, name: 'confluent', prepare: python('confluent') }
export const KAFKA_PYTHON: Client = { ...CLASSIC, name: 'kafka-python', prepare: python('kafka-python') }
export const KAFKAJS: Client = {
  ...CLASSIC,
  name: 'kafkajs',
  codecs: ['none', 'gzip'],
  prepare: node('kafkajs'),
}
export const PLATFORMATIC: Client = {
  ...CLASSIC,
  name: 'platformatic',
  sendsOffsets: false,
  prepare: node('platformatic'),
}
/** A release that is about a year old. The last release of kafkajs is older than that. */
const PLATFORMATIC_1: Client = {
  ...PLATFORMATIC,
  name: 'platformatic-1',
  isBasic: true,
  prepare: node('platformatic', 'platformatic-1'),
}
/** Its only setting is `defaults`, with which its producers keep their own partitioner and codec. */
export const FRANZ_GO: Client = {
  ...COMPLETE,
  name: 'franz-go',
  sendsOffsets: false,
  async prepare() {
    const command = await needFranzGo()
    return (args, options) => new Child({ name: 'franz-go', command, args, ...options })
  },
}
export const CLIENTS: readonly Client[] = [
  JAVA,
  CONFLUENT,
  KAFKA_PYTHON,
  KAFKAJS,
  PLATFORMATIC,
  PLATFORMATIC_1,
  FRANZ_GO,
]

export interface Consumer {
  /** What it has read so far. Throws if it has failed. */
  records(): Consumed[]
  /** The number of those records, also after a failure. */
  count(): number
  /** Counted only by Java. */
  rebalances(): number
  /** Commits, and leaves the group. */
  close(): Promise<unknown>
}

/** The running program of a client. */
export class Program implements AsyncDisposable {
  readonly #peer: Peer
  readonly #reports = new Map<string, Report[]>()
  #child!: Child

  /** `settings` are in the client's own terms, and apply to its producers, consumers and admin client. */
  static async start(client: Client, brokers: string, settings: object = {}): Promise<Program> {
    const start = await client.prepare()
    return new Program((options) =>
      start([brokers, JSON.stringify(settings)], { ...options, hidesStdout: true }),
    )
  }

  private constructor(start: (options: Pick<ChildOptions, 'onLine'>) => Child) {
    this.#peer = new Peer(
      (options) => {
        this.#child = start(options)
        return this.#child
      },
      (words) => {
        const report = JSON.parse(words.join(' ')) as Report
        this.#reports.get(report.name)!.push(report)
      },
    )
  }

  async call<N extends keyof Commands>(command: N, given: Commands[N][0]): Promise<Commands[N][1]> {
    return JSON.parse(await this.#peer.ask(command, JSON.stringify(given))) as Commands[N][1]
  }

  /** Sends records through an open producer, and waits until they are acknowledged. */
  async write(name: string, topic: string, records: readonly KafkaRecord[]): Promise<void> {
    await this.call('send', { name, topic, records })
    await this.call('flush', { name })
  }

  async consume(options: ConsumerOptions): Promise<Consumer> {
    const name = `consumer-${this.#reports.size}`
    const reports: Report[] = []
    this.#reports.set(name, reports)
    await this.call('consumer', { name, group: `${name}-${this.#child.pid}`, ...options })
    return {
      records: () =>
        reports.flatMap(({ record, error }) => {
          if (error !== undefined) throw new Error(`${name} of ${this.#child.name} failed: ${error}`)
          return record ?? []
        }),
      count: () => reports.filter(({ record }) => record !== undefined).length,
      rebalances: () => reports.filter(({ rebalanced }) => rebalanced).length,
      close: () => this.call('close', { name }),
    }
  }

  [Symbol.asyncDispose](): Promise<void> {
    return this.#peer.kill()
  }
}

/** Runs kcat to its end. Rejects unless its exit status is 0. */
export async function kcat(
  brokers: string,
  args: readonly string[],
  input = '',
): Promise<{ stdout: string; stderr: string }> {
  const options = { timeout: KCAT_MS_MAX, killSignal: 'SIGKILL', maxBuffer: 2 ** 28 } as const
  const running = promisify(execFile)(await needKcat(), ['-b', brokers, ...args], options)
  running.child.stdin!.on('error', () => undefined).end(input)
  return running
}
