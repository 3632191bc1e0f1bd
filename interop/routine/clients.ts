/** Starts the clients, and checks their history while it happens. */
import assert from 'node:assert/strict'
import { join } from 'node:path'
import { Child, type ChildOptions } from '../../scripts/harness/child.ts'
import { eventually } from '../../scripts/harness/wait.ts'
import { startJava } from '../java.ts'
import { JAVA_PROJECT, PYTHON_PROJECT } from '../kafka/clients.ts'
import { History, parseEvent } from '../soak/history.ts'
import { APPLICATION, type Site } from './site.ts'

/** The readers without `mayRepeat` prove that no idempotent writer has stored a duplicate. kafkajs is not idempotent by default. */
const ROLES = {
  'java-producer': { writes: 'clicks' },
  'java-transactions': { writes: 'clicks' },
  'java-consumer': { reads: 'clicks', mayRepeat: true },
  'java-new-consumer': { reads: 'clicks', mayRepeat: true },
  'librdkafka-transactions': { writes: 'clicks' },
  'librdkafka-alias': { writes: 'audit' },
  'librdkafka-consumer': { reads: 'clicks', mayRepeat: true },
  'kafkajs-producer': { writes: 'visits' },
  'kafkajs-consumer': { reads: 'visits', mayRepeat: true },
  'kafkajs-idempotent': { writes: 'pings' },
  'pravega-writer': { writes: 'orders' },
  'pravega-reader': { reads: 'orders' },
  writer: { writes: 'orders' },
  transactions: { writes: 'orders' },
  'job-writer': { writes: 'jobs' },
  reader: { reads: 'orders' },
  'topic-reader': { reads: 'clicks' },
  'ping-reader': { reads: 'pings' },
  'alias-reader': { reads: 'audit' },
  group: { reads: 'orders', mayRepeat: true },
  queue: { reads: 'jobs', mayRepeat: true },
} as const

export type Workload = keyof typeof ROLES

/** Pravega's Java client retries only every 20 s in the end. */
const CATCH_UP_MS_MAX = 120_000

export class Clients implements AsyncDisposable {
  readonly #history = new History(ROLES)
  readonly #programs: readonly Child[]
  readonly #site: Site
  #failures: string[] = []
  #waits = new Map<string, number>()

  constructor(site: Site) {
    const { cluster, balancer, ca } = site
    const login = [ca, APPLICATION.user, APPLICATION.password]
    const outputOf = (name: string): Pick<ChildOptions, 'onLine' | 'onErrorLine'> => ({
      onLine: (line) => this.#take(name, line),
      onErrorLine: (line) => site.log(`${name} ${line}`),
    })
    const start = (name: string, command: string, ...args: string[]): Child =>
      new Child({ name, command, args: [...args, ...login], hidesStdout: true, ...outputOf(name) })
    const python = join(PYTHON_PROJECT, 'target/venv/bin/python')
    const script = join(import.meta.dirname, 'node-clients.ts')
    this.#site = site
    this.#programs = [
      startJava('Routine', [cluster.brokers, ...login], { ...outputOf('java'), project: JAVA_PROJECT }),
      start('librdkafka', python, join(PYTHON_PROJECT, 'routine.py'), cluster.brokers),
      start('kafkajs', process.execPath, script, 'kafkajs', cluster.brokers),
      startJava('Routine', [balancer, ...login], outputOf('pravega')),
      start('millrace', process.execPath, script, 'millrace', cluster.uri),
    ]
  }

  /** Resolves when every writer has written again, and every reader has all that was acknowledged until then. Rejects if any has failed. */
  async untilCaughtUp(): Promise<void> {
    for (let round = 0; round < 2; round++) {
      const mark = this.#history.mark()
      const check = async (): Promise<void> => {
        const ended = this.#programs.find(({ alive }) => !alive)
        if (ended !== undefined) this.#failures.push(ended.failure('has ended').message)
        if (this.#failures.length === 0) assert.deepEqual(this.#history.behind(mark), new Map())
      }
      await eventually(check, { timeoutMs: CATCH_UP_MS_MAX })
      assert.deepEqual(this.#failures.splice(0), [])
    }
  }

  /** By workload, the longest time in ms from a write's start to its acknowledgement or delivery, since the last call. Longest first. */
  takeWaits(): [workload: string, ms: number][] {
    const waits = [...this.#waits].toSorted(([, one], [, other]) => other - one)
    this.#waits.clear()
    return waits
  }

  async [Symbol.asyncDispose](): Promise<void> {
    await Promise.all(this.#programs.map((program) => program.kill()))
  }

  #take(program: string, line: string): void {
    const [kind, workload = '', atMs, ...words] = line.split(' ')
    if (kind === 'failed') this.#failures.push(line)
    if (kind !== 'did') return this.#site.log(`${program} ${line}`)
    const event = parseEvent(words.join(' '))
    const problem = this.#history.add(workload, event)
    if (problem !== undefined) this.#failures.push(`${workload} ${problem}`)
    const waitMs = Number(atMs) - event.sentMs
    if (waitMs > 2000 && event.key.endsWith('-0')) this.#site.log(`${workload} has waited ${waitMs} ms`)
    this.#waits.set(workload, Math.max(this.#waits.get(workload) ?? 0, waitMs))
  }
}
