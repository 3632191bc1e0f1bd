/** Drives `Pipeline.java`, and checks what a restored store has of its topics. */
import assert from 'node:assert/strict'
import type { Child } from '../../scripts/harness/child.ts'
import { eventually, until } from '../../scripts/harness/wait.ts'
import { startJava } from '../java.ts'
import { type Consumed, JAVA_PROJECT } from '../kafka/clients.ts'
import { readTopic } from '../kafka/scene.ts'

export const PARTITIONS = 4
const INPUT = 'orders'
const OUTPUTS = ['invoices', 'shipments'] as const
export const TOPICS: readonly string[] = [INPUT, ...OUTPUTS]
const WAIT_MS_MAX = 180_000

/** The committed records of each topic, by partition. */
export type Topics = Readonly<Record<string, readonly (readonly Consumed[])[]>>

export class Pipeline implements AsyncDisposable {
  /** `TOPIC VALUE` of each acknowledged input and committed output. */
  readonly acked: string[] = []
  readonly #child: Child
  readonly #brokers: string

  /** `run` keeps its values apart from those of other runs. */
  constructor(brokers: string, run: string) {
    this.#brokers = brokers
    this.#child = startJava('Pipeline', [brokers, run, `${PARTITIONS}`, ...TOPICS], {
      project: JAVA_PROJECT,
      onLine: (line) => line.startsWith('acked ') && this.acked.push(line.slice('acked '.length)),
    })
  }

  /** The group's offset in each partition, once the open transaction of the previous run has ended. */
  async positions(): Promise<number[]> {
    return (await this.#child.event('fenced', WAIT_MS_MAX))['positions'] as number[]
  }

  start(): void {
    this.#child.tell('start')
  }

  untilCommit(): Promise<void> {
    const before = this.acked.length
    return until('the pipeline commits', () => {
      if (!this.#child.alive) throw this.#child.failure('has ended')
      return this.acked.findLastIndex((line) => line.startsWith(OUTPUTS[0])) >= before
    })
  }

  /** Lets it copy the rest of its input, and checks that each output has every input once and in order. */
  async finish(): Promise<Topics> {
    this.#child.endInput()
    await this.#child.finish(WAIT_MS_MAX)
    // As in Kafka, a commit may be acknowledged before every partition has its marker.
    return eventually(async () => {
      const topics = await readTopics(this.#brokers)
      assertHas(topics, this.acked)
      assertCopied(topics, () => Infinity)
      return topics
    })
  }

  [Symbol.asyncDispose](): Promise<void> {
    return this.#child.kill()
  }
}

/** `acked` is from before the backup, and `original` is what the lost cluster had in the end. Resolves with a summary. */
export async function checkPipeline(
  brokers: string,
  acked: readonly string[],
  original: Topics,
): Promise<string> {
  await using pipeline = new Pipeline(brokers, 'restored')
  const positions = await pipeline.positions()
  const restored = await readTopics(brokers)
  assertHas(restored, acked)
  assertBegins(original, restored)
  for (const [partition, records] of restored[INPUT]!.entries())
    assert(positions[partition]! <= records.length, `the group is beyond the end of partition ${partition}`)
  assertCopied(restored, (partition) => positions[partition]!)

  pipeline.start()
  await pipeline.untilCommit()
  const continued = await pipeline.finish()
  assertBegins(continued, restored)
  const count = (topics: Topics): number => Object.values(topics).flat(2).length
  return `${acked.length} records acknowledged, ${count(restored)} restored, ${count(continued)} after the pipeline has continued`
}

async function readTopics(brokers: string): Promise<Topics> {
  const reading = TOPICS.map(async (topic) => {
    const records = await readTopic(brokers, topic)
    const of = (_: unknown, n: number): Consumed[] => records.filter(({ partition }) => partition === n)
    return [topic, Array.from({ length: PARTITIONS }, of)] as const
  })
  return Object.fromEntries(await Promise.all(reading))
}

function assertHas(topics: Topics, acked: readonly string[]): void {
  const stored = TOPICS.flatMap((topic) => topics[topic]!.flat().map(({ value }) => `${topic} ${value}`))
  const distinct = new Set(stored)
  assert.equal(distinct.size, stored.length, 'some records are stored twice')
  for (const record of acked) assert(distinct.has(record), `${record} was acknowledged and is missing`)
}

/** Compares the offsets and timestamps too. */
function assertBegins(whole: Topics, beginning: Topics): void {
  for (const topic of TOPICS)
    for (const [partition, records] of beginning[topic]!.entries())
      assert.deepEqual(records, whole[topic]![partition]!.slice(0, records.length))
}

/** Each output has exactly the input before the positions, in whole transactions. */
function assertCopied(topics: Topics, positionIn: (partition: number) => number): void {
  const due = topics[INPUT]!.map((records, n) => records.filter(({ offset }) => offset < positionIn(n)))
  const valuesOf = (records: readonly Consumed[]): unknown[] => records.map(({ value }) => value)
  for (const output of OUTPUTS) {
    assert.deepEqual(topics[output]!.map(valuesOf), due.map(valuesOf))
    for (const [transaction, { length }] of Map.groupBy(topics[output]!.flat(), ({ key }) => key!))
      assert(
        transaction.endsWith(` ${length}`),
        `${output} has ${length} records of transaction ${transaction}`,
      )
  }
}
