/** A cluster and a single server share a topic, which Kafka's Java producer and our client write at both. */
import assert from 'node:assert/strict'
import { join } from 'node:path'
import { setTimeout as sleep } from 'node:timers/promises'
import { codecs, connect, type Store, type Stream } from 'millrace'
import { eventually, until } from '../../scripts/harness/wait.ts'
import { Cluster } from '../cluster/nodes.ts'
import { deployServer } from '../deployment.ts'
import { JAVA, type KafkaRecord, kcat, needKafkaJava, needKcat, Program } from '../kafka/clients.ts'
import { readStream, readTopic } from '../kafka/scene.ts'
import type { Scene } from './scene.ts'

const topic = 'orders'
const SITES = ['eu', 'us']
const HOUR_MS = 3_600_000
/** Longer than a round of retention. */
const WRONG_CLOCK_MS = 12_000
/** Separates the events that must be deleted from those that must stay. Retention may be 10 seconds late. */
const GAP_MS = 20_000

interface Site {
  readonly name: string
  readonly brokers: string
  readonly store: Store
  readonly java: Program
}

export async function retentionAtTwoSites({ directory }: Scene): Promise<void> {
  await Promise.all([needKafkaJava(), needKcat()])
  await using cluster = await Cluster.start({
    directory,
    args: ['--cluster', 'archive', '--archive', join(directory, 'archive')],
    nodeArgs: ['--import', import.meta.resolve('./wrong-clock.ts')],
    kafka: true,
  })
  await using server = await deployServer({ directory, kafka: true })
  await using cleanup = new AsyncDisposableStack()
  await cluster.untilServedBy()
  const sites = await Promise.all(
    [cluster, server].map(async ({ uri, brokers }, nth, both): Promise<Site> => {
      const [store, java] = [cleanup.use(await connect(uri)), cleanup.use(await Program.start(JAVA, brokers))]
      await store.site(SITES[1 - nth]!).add({ uri: both[1 - nth]!.uri })
      await streamOf(store).create({ sites: SITES, partitions: 3, retention: { ageMs: HOUR_MS } })
      await java.call('producer', { name: 'idempotent' })
      await java.call('producer', { name: 'transactional', transactionalId: 'till' })
      return { name: SITES[nth]!, brokers, store, java }
    }),
  )
  let rounds = 0
  const write = async (): Promise<string[]> =>
    (await Promise.all(sites.map((site) => writeAt(site, rounds++)))).flat()

  const old = await write()
  let isDisturbed = true
  const load = async (): Promise<void> => {
    for (; isDisturbed; await sleep(300)) old.push(...(await write()))
  }
  const disturb = async (): Promise<void> => {
    // The controller decides what retention deletes. The kill then hands what it has stored to the other nodes.
    const { child } = (await cluster.untilServedBy()).server
    for (const ms of [WRONG_CLOCK_MS, 2000]) {
      process.kill(child.pid!, 'SIGUSR2')
      await sleep(ms)
    }
    await Promise.all([child.kill(), server.crash()])
    await cluster.nodes.find((node) => node.server.child === child)!.start()
  }
  await Promise.all([
    load(),
    disturb().finally(() => {
      isDisturbed = false
    }),
  ])
  await expectExactly(sites, old, 'after the faults')

  const oldUntilMs = Date.now()
  await Promise.all([sleep(GAP_MS), expectKafkaReads(sites[1]!, old)])
  const recent = await write()
  const retention = { ageMs: Date.now() - oldUntilMs }
  await Promise.all(sites.map(({ store }) => streamOf(store).update({ retention })))
  await expectExactly(sites, recent, 'after the old events have expired')
  await expectExactly(sites, [], 'after all events have expired')
  console.log(`     ${old.length} old and ${recent.length} recent events`)
}

function streamOf(store: Store): Stream<string> {
  return store.stream(`default/${topic}`, { key: (value) => value, codec: codecs.text, create: false })
}

/** Resolves with the values that were acknowledged or committed. */
async function writeAt({ name: site, store, java }: Site, round: number): Promise<string[]> {
  const valuesOf = (writer: string): string[] => [0, 1, 2].map((nth) => `${site} ${writer} ${round}.${nth}`)
  const recordsOf = (writer: string): KafkaRecord[] =>
    valuesOf(writer).map((value) => ({
      partition: -1,
      timestamp: Date.now(),
      key: value,
      value,
      headers: {},
    }))
  await Promise.all([
    streamOf(store).writeAll(valuesOf('client')),
    java.write('idempotent', topic, recordsOf('idempotent')),
  ])
  const name = 'transactional'
  for (const end of ['abort', 'commit'] as const) {
    await java.call('begin', { name })
    await java.write(name, topic, recordsOf(end))
    await java.call(end, { name })
  }
  return ['client', 'idempotent', 'commit'].flatMap(valuesOf)
}

async function expectExactly(sites: readonly Site[], wanted: readonly string[], when: string): Promise<void> {
  const check = async ({ name, store }: Site): Promise<void> => {
    const found = await readStream(store, topic)
    const missing = wanted.filter((value) => !found.includes(value))
    const surplus = found.filter((value, nth) => !wanted.includes(value) || found.indexOf(value) < nth)
    assert(
      missing.length + surplus.length === 0,
      `${when}, ${name} lacks ${missing.length} events (${missing.slice(0, 3).join()}), and has ${surplus.length} too many (${surplus.slice(0, 3).join()})`,
    )
  }
  await Promise.all(sites.map((site) => eventually(() => check(site), { everyMs: 500 })))
}

/** Consumers get all records from the members, and an error from the name. */
async function expectKafkaReads({ brokers, java }: Site, wanted: readonly string[]): Promise<void> {
  const members = SITES.map((site) => `${topic}.${site}`)
  assert.deepEqual((await java.call('topics', {})).toSorted(), members)
  const records = (await Promise.all(members.map((member) => readTopic(brokers, member)))).flat()
  assert.deepEqual(records.map(({ value }) => value!).toSorted(), wanted.toSorted())
  await assert.rejects(kcat(brokers, ['-C', '-t', topic, '-e']), /Invalid topic/)
  const consumer = await java.consume({ topic })
  await assert.rejects(
    until('the consumer fails', () => consumer.records().length > 0),
    /invalid topic/,
  )
}
