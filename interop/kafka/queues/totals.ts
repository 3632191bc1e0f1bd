/** `process()` and Kafka Streams with `exactly_once_v2` run the same pipeline on the same input, while everything is killed. */
import assert from 'node:assert/strict'
import { join } from 'node:path'
import { setTimeout as sleep } from 'node:timers/promises'
import { Child } from '../../../scripts/harness/child.ts'
import { until } from '../../../scripts/harness/wait.ts'
import { startJava } from '../../java.ts'
import { JAVA_PROJECT, needKafkaJava } from '../clients.ts'
import { type KafkaCase, onServer, readTopic, type Scene } from '../scene.ts'
import { killEachServer, onMinio } from './failures.ts'

const CUSTOMERS = 23
const WAIT_MS_MAX = 180_000
/** One of our outputs is a topic and one a stream, because their transactions differ. */
const OUTPUTS = { 'our-bills': 2, 'our-audit': { metadata: true }, 'their-bills': 2, 'their-audit': 1 }
const TOPICS = { orders: 3, ...OUTPUTS }

export const totalCases: readonly KafkaCase[] = [
  {
    name: 'process: the same totals as Kafka Streams, through kill -9',
    run: () => onServer(TOPICS, compare),
  },
  {
    name: 'process: on MinIO, the same totals as Kafka Streams, through kill -9 of workers and nodes',
    needsCluster: true,
    run: () => onMinio(TOPICS, compare),
  },
]

async function compare({ server, brokers, store, directory }: Scene): Promise<void> {
  await needKafkaJava()
  await using cleanup = new AsyncDisposableStack()
  const running = new Set<Child>()
  const adopt = (child: Child): Child => {
    running.add(child)
    return cleanup.adopt(child, () => child.kill())
  }
  const kill = (child: Child): Promise<void> => {
    running.delete(child)
    return child.kill()
  }
  const args = [join(import.meta.dirname, 'billing-worker.ts'), server.uri]
  const startOurs = (): Child => adopt(new Child({ name: 'billing-worker', command: process.execPath, args }))
  const startTheirs = (): Child =>
    adopt(startJava('Billing', [brokers, join(directory, 'state')], { project: JAVA_PROJECT }))

  const sums = new Map<string, number>()
  let count = 0
  const over = new AbortController()
  const write = async (): Promise<void> => {
    const orders = store.stream<number>('default/orders', { key: customerOf })
    for (; !over.signal.aborted; await sleep(100)) {
      const amounts = Array.from({ length: 10 }, () => ++count)
      for (const cents of amounts) sums.set(customerOf(cents), (sums.get(customerOf(cents)) ?? 0) + cents)
      await orders.writeAll(amounts)
    }
  }
  const untilCaughtUp = async (): Promise<void> => {
    const goal = count
    for (const topic of Object.keys(OUTPUTS)) {
      const hasAll = async (): Promise<boolean> => {
        for (const child of running) if (!child.alive) throw child.failure('has ended')
        return (
          (await Array.fromAsync(store.stream(`default/${topic}`).read({ until: 'tail' }))).length >= goal
        )
      }
      await until(`${topic} has ${goal} records`, hasAll, { everyMs: 1000, timeoutMs: WAIT_MS_MAX })
    }
  }
  const disturb = async (): Promise<void> => {
    const [theirs, ours] = [startTheirs(), [startOurs(), startOurs()]]
    await untilCaughtUp()
    await kill(theirs)
    startTheirs()
    // The kills fall at different points between a handler and its commits.
    for (const afterMs of [0, 20, 60]) {
      const victim = ours.shift()!
      victim.forget()
      await victim.event('handled', WAIT_MS_MAX)
      await sleep(afterMs)
      await kill(victim)
      ours.push(startOurs())
    }
    await untilCaughtUp()
    await killEachServer(server, untilCaughtUp)
  }
  await Promise.all([write(), disturb().finally(() => over.abort())])
  await untilCaughtUp()

  for (const output of ['bills', 'audit']) {
    const ours = await valuesByKey(brokers, `our-${output}`)
    assert.equal([...ours.values()].flat().length, count)
    assert.deepEqual(ours, await valuesByKey(brokers, `their-${output}`))
  }
  const totals = store.table<number>('default/totals')
  for (const [customer, sum] of sums) assert.equal((await totals.get(customer))?.value, sum)
  console.log(`     ${count} orders`)
}

async function valuesByKey(brokers: string, topic: string): Promise<Map<string | null, number[]>> {
  const byKey = Map.groupBy(await readTopic(brokers, topic), ({ key }) => key)
  return new Map(Array.from(byKey, ([key, records]) => [key, records.map(({ value }) => Number(value))]))
}

function customerOf(cents: number): string {
  return `customer-${cents % CUSTOMERS}`
}
