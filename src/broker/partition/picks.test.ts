import { deepStrictEqual, ok, rejects, strictEqual } from 'node:assert/strict'
import { test } from 'node:test'
import { codecs } from '../../client/codecs.ts'
import type { StreamPolicy } from '../../client/metadata/policy.ts'
import { routingKeyHash } from '../../protocol/hash.ts'
import { FormatGate } from '../../protocol/store-format.ts'
import { range } from '../../test-support/harness/values.ts'
import { writeWithoutEnvelopes } from '../../test-support/kafka/bare-writer.ts'
import { succeeded } from '../../test-support/kafka/client.ts'
import { type SimBroker, withBroker } from '../../test-support/kafka/sim-broker.ts'

const KEYS = range(0, 64).map((nth) => `k${nth}`)

function streamOf({ store }: SimBroker) {
  return store.stream('default/t', { codec: codecs.text, key: (value) => value.split(' ')[0]! })
}

function round(nth: number): string[] {
  return KEYS.map((key) => `${key} ${nth}`)
}

function partitionOf(value: string): number {
  return Math.floor(8 * routingKeyHash(value.split(' ')[0]!))
}

/** The values as eight partitions have them, if one segment had them all. */
function spread(values: readonly string[]): string[][] {
  return range(0, 8).map((partition) => values.filter((value) => partitionOf(value) === partition))
}

async function segmentsOf(broker: SimBroker): Promise<number> {
  return (await streamOf(broker).info()).topology.segments.length
}

async function produce({ client }: SimBroker, values: readonly string[]): Promise<void> {
  const records = values.map((value) => ({ key: value.split(' ')[0]!, value }))
  succeeded(await client.produce('t', records))
}

function writeBare(
  { world, server, store }: SimBroker,
  values: readonly string[],
  name = 'default/t',
): Promise<void> {
  return writeWithoutEnvelopes({ world, servers: [server], store }, name, values)
}

function bareRound(nth: number): string[] {
  return KEYS.map((key) => `bare-${key} ${nth}`)
}

function byKey(values: readonly (string | null)[]): Map<string, unknown[]> {
  return Map.groupBy(values, (value) => value!.split(' ')[0]!)
}

/** Asserts that each key has all its values, once, in order and in one partition. Resolves with the partitions. */
async function checkOrder(broker: SimBroker, written: readonly string[]): Promise<(string | null)[][]> {
  const partitions = await broker.client.valuesByPartition('t')
  const read = partitions.flatMap((values) => [...byKey(values)])
  deepStrictEqual(new Map(read), byKey(written))
  strictEqual(read.length, byKey(written).size)
  return partitions
}

test(
  'picks: reading cuts no segment, and the first Produce does',
  withBroker(async (broker) => {
    await streamOf(broker).writeAll(round(0))
    const history = spread(round(0))
    const read = () => broker.client.valuesByPartition('t')
    deepStrictEqual([await read(), await segmentsOf(broker)], [history, 1])
    await produce(broker, round(1))
    await broker.restart()
    deepStrictEqual([await read(), await segmentsOf(broker)], [spread([0, 1].flatMap(round)), 8])
  }),
)

test(
  "picks: events without a key go to their segment's first partition",
  withBroker(async (broker) => {
    await broker.store.stream('default/t', { codec: codecs.text, key: null }).writeAll(['a', 'b', 'c'])
    deepStrictEqual(await broker.client.valuesByPartition('t'), [['a', 'b', 'c'], [], [], [], [], [], [], []])
  }),
)

for (const obstacle of ['quota', 'guarantee'])
  test(
    `picks: they go on where a ${obstacle} forbids the cut`,
    withBroker(
      async (broker) => {
        await streamOf(broker).create(obstacle === 'guarantee' ? { guarantee: { bytesPerSecond: 1000 } } : {})
        if (obstacle === 'quota') await broker.store.scope('default').update({ quota: { segments: 10 } })
        await produce(broker, round(0))
        await streamOf(broker).writeAll(round(1))
        deepStrictEqual(await broker.client.valuesByPartition('t'), spread([0, 1].flatMap(round)))
        strictEqual(await segmentsOf(broker), 1)
      },
      { capacity: 1_000_000 },
    ),
  )

test(
  'picks: a truncation inside a run keeps the offsets of the later records',
  withBroker(async (broker) => {
    const stream = streamOf(broker)
    await stream.writeAll(round(0))
    await broker.client.valuesByPartition('t')
    const reader = stream.read({ until: 'tail' })
    for await (const { value } of reader) if (value === 'k31 0') break
    await stream.truncate(reader.cut())
    const kept = round(0).slice(32)
    for (const [partition, own] of spread(round(0)).entries())
      deepStrictEqual(
        (await broker.client.readAll({ topic: 't', partition })).map(({ offset, value }) => [offset, value]),
        [...own.entries()].filter(([, value]) => kept.includes(value)),
      )
  }),
)

test(
  'picks: retention keeps a shared segment from the oldest unfinished job of any partition',
  withBroker(async (broker) => {
    const stream = streamOf(broker)
    await stream.create({ retention: { ageMs: 60_000 } })
    await stream.writeAll(round(0))
    await broker.client.fetch('t', 0)
    const queue = stream.queue('work', { leaseMs: 3_600_000 })
    // The oldest unfinished job is neither in the first partition nor in the last.
    const oldest = round(0).findIndex((value, nth) => nth > 20 && partitionOf(value) === 3)
    const jobs = []
    while (jobs.length < KEYS.length) jobs.push(...(await queue.receive({ limit: 100, waitMs: 2000 })))
    strictEqual(new Set(jobs.map(({ id }) => id)).size, KEYS.length)
    for (const job of jobs) if (round(0).indexOf(job.value) < oldest) await job.ack()
    await broker.world.sleep(5 * 60_000)
    const retained = (await Array.fromAsync(stream.read({ until: 'tail' }))).map(({ value }) => value)
    deepStrictEqual(retained, round(0).slice(oldest))
  }),
)

test(
  'picks: added partitions get their own order logs, and none of the earlier events',
  withBroker(
    async (broker) => {
      await streamOf(broker).writeAll(round(0))
      await streamOf(broker).scale(3)
      const topics = [{ name: 't', count: 9, assignments: null }]
      succeeded((await broker.client.request('CreatePartitions', 3, { topics })).results[0]!)
      deepStrictEqual(await broker.client.valuesByPartition('t'), [...spread(round(0)), []])
      await produce(broker, round(1))
      const partitions = await broker.client.valuesByPartition('t')
      deepStrictEqual(partitions.flat().map(String).toSorted(), [0, 1].flatMap(round).toSorted())
      ok(partitions[8]!.length > 0 && (await segmentsOf(broker)) >= 9)
    },
    { containers: 1 },
  ),
)

for (const firstUse of [-1, 0, 1])
  test(
    `picks: keys without an envelope stay in one partition through scales, if Kafka's first use follows round ${firstUse}`,
    withBroker(async (broker) => {
      await streamOf(broker).create()
      const written: string[] = []
      if (firstUse < 0) await checkOrder(broker, written)
      for (const [nth, segments] of [3, 2, 16, 8].entries()) {
        await writeBare(broker, bareRound(nth))
        await streamOf(broker).writeAll(round(nth))
        written.push(...bareRound(nth), ...round(nth))
        if (nth >= firstUse) await checkOrder(broker, written)
        await streamOf(broker).scale(segments)
        if (nth === 2) await broker.restart()
      }
      await produce(broker, round(4))
      await writeBare(broker, bareRound(4))
      const partitions = await checkOrder(broker, [...written, ...round(4), ...bareRound(4)])
      deepStrictEqual(
        partitions.map((values) => byKey(values).size),
        spread(round(0)).map(({ length }, partition) => length + (partition === 0 ? KEYS.length : 0)),
      )
    }),
  )

test(
  'picks: a partition that gets the keys without an envelope late reads the epochs that it had passed, and counts no loss',
  withBroker(async (broker) => {
    const { client } = broker
    const stream = streamOf(broker)
    await stream.create()
    // This uses the partitions while they share a segment, and opens none.
    const { env, topics } = await broker.server.broker()
    const { scope, id } = (await topics.current('default', 't'))!
    await env.topics('fix', { scope, stream: 't', id, isLook: false })
    await stream.scale(8)
    await stream.writeAll(round(1))
    await stream.truncate((await stream.info()).tail)
    const last = bareRound(2).filter((value) => routingKeyHash(value.split(' ')[0]!) > 7 / 8)
    await stream.writeAll(round(2))
    await writeBare(broker, last)
    await stream.scale(16)
    await stream.scale(8)
    deepStrictEqual(await client.values('t'), spread(round(2))[0])
    // When it opens again, it forgets the segments of the epochs that it has passed.
    await broker.restart()
    await broker.client.values('t')
    await writeBare(broker, bareRound(3))
    const first = await broker.client.readAll('t')
    const truncated = spread(round(1))[0]!.length
    deepStrictEqual(
      first.map(({ offset }) => offset),
      range(truncated, truncated + first.length),
    )
    await broker.restart()
    const partitions = await checkOrder(broker, [...round(2), ...last, ...bareRound(3)])
    strictEqual(partitions[0]!.length, first.length)
    strictEqual(first.filter(({ value }) => value!.startsWith('bare')).length, last.length + KEYS.length)
  }),
)

test(
  'picks: keys without an envelope stay spread in a stream whose partitions have never shared a segment',
  withBroker(async (broker) => {
    await streamOf(broker).create({ scaling: { eventsPerSecond: 1e6, segmentsMin: 8 } })
    await writeBare(broker, bareRound(0))
    await streamOf(broker).scale(16)
    await writeBare(broker, bareRound(1))
    const partitions = await checkOrder(broker, [0, 1].flatMap(bareRound))
    ok(partitions.every(({ length }) => length > 0))
  }),
)

test(
  'picks: keys without an envelope stay in their partition through a switch',
  withBroker(async (broker) => {
    const { world, server, store } = broker
    const site = { world, servers: [server], store }
    const alias = store.alias('default/t')
    await store.stream('default/old').create()
    await alias.point('default/old')
    await writeWithoutEnvelopes(site, 'default/old', bareRound(0))
    await checkOrder(broker, bareRound(0))
    await store.stream('default/new').create({ scaling: { segments: 8 } })
    await alias.switch('default/new')
    await writeWithoutEnvelopes(site, 'default/new', bareRound(1))
    await checkOrder(broker, [0, 1].flatMap(bareRound))
  }),
)

/** `t` names `old`, which has had a Kafka client, and then events without an envelope that no follower has seen. */
async function prepareSwitch(broker: SimBroker, from: StreamPolicy, to: StreamPolicy): Promise<void> {
  await broker.store.stream('default/old').create(from)
  await broker.store.stream('default/new').create(to)
  await broker.store.alias('default/t').point('default/old')
  await broker.client.valuesByPartition('t')
  await broker.restart()
  await writeBare(broker, bareRound(0), 'default/old')
}

const EIGHT = { scaling: { segments: 8 } }

for (const [what, from, to] of [
  ['eight segments to a default stream', EIGHT, {}],
  ['eight segments to a fixed one', EIGHT, { scaling: { segments: 1 } }],
  ['a default stream to eight segments', {}, EIGHT],
] as const)
  for (const isUsed of 'scaling' in to && to.scaling.segments === 1 ? [false] : [false, true])
    test(
      `picks: keys without an envelope stay in their partition through a switch from ${what}${isUsed ? ', which has its partitions' : ''}`,
      withBroker(async (broker) => {
        await prepareSwitch(broker, from, to)
        if (isUsed) await broker.client.valuesByPartition('new')
        await broker.store.alias('default/t').switch('default/new')
        await writeBare(broker, bareRound(1), 'default/new')
        await broker.store.stream('default/new').scale(16)
        await writeBare(broker, bareRound(2), 'default/new')
        await checkOrder(broker, [0, 1, 2].flatMap(bareRound))
      }),
    )

test(
  'picks: a switch is refused if the new stream has given the keys without an envelope to other partitions',
  withBroker(async (broker) => {
    await prepareSwitch(broker, EIGHT, {})
    await writeBare(broker, bareRound(1), 'default/new')
    await broker.client.valuesByPartition('new')
    await rejects(broker.store.alias('default/t').switch('default/new'), /default\/new.*with 8 segments/)
  }),
)

test(
  'picks: what the queues have told retention no longer counts once a partition gets the keys without an envelope',
  withBroker(async (broker) => {
    const stream = streamOf(broker)
    await stream.create()
    await broker.client.valuesByPartition('t')
    await stream.queue('work').create()
    const { topics } = await broker.server.broker()
    const before = (await topics.current('default', 't'))!.queues!
    await writeBare(broker, bareRound(0))
    await broker.client.valuesByPartition('t')
    deepStrictEqual((await topics.current('default', 't'))!.queues, {
      ...before,
      version: before.version + 1,
    })
  }),
)

test('picks: in partitions from format 11, no scale joins keys without an envelope that are in different ones', (t) =>
  withBroker(async (broker) => {
    const earlier = t.mock.method(FormatGate.prototype, 'allows', () => false)
    await streamOf(broker).create({ scaling: { eventsPerSecond: 1e6, segmentsMin: 2 } })
    await broker.client.valuesByPartition('t')
    earlier.mock.restore()
    const written: string[] = []
    for (const [nth, segments] of [3, 5, 2].entries()) {
      await writeBare(broker, bareRound(nth))
      written.push(...bareRound(nth))
      await checkOrder(broker, written)
      await streamOf(broker).scale(segments)
    }
    await rejects(streamOf(broker).scale(1), /needs that many segments/)
  })())

test(
  'picks: an ordered queue runs the keys without an envelope in order through a scale',
  withBroker(async (broker) => {
    const stream = streamOf(broker)
    await stream.create()
    await broker.client.valuesByPartition('t')
    const queue = stream.queue('work', { ordered: true })
    await queue.create()
    await writeBare(broker, bareRound(0))
    await stream.scale(8)
    await writeBare(broker, bareRound(1))
    const done: string[] = []
    while (done.length < 2 * KEYS.length)
      for (const job of await queue.receive({ limit: 10, waitMs: 2000 })) {
        done.push(job.value)
        await job.ack()
      }
    deepStrictEqual(byKey(done), byKey([0, 1].flatMap(bareRound)))
  }),
)

test('picks: a store of format 11 keeps its rule, and finishing the upgrade neither repeats nor skips an event', (t) =>
  withBroker(async (broker) => {
    const earlier = t.mock.method(FormatGate.prototype, 'allows', () => false)
    await streamOf(broker).create()
    await writeBare(broker, bareRound(0))
    await broker.client.values({ topic: 't', partition: 4 })
    await streamOf(broker).scale(2)
    await writeBare(broker, bareRound(1))
    const upper = await broker.client.values({ topic: 't', partition: 4 })
    ok(upper.length > 0)
    earlier.mock.restore()
    await broker.restart()
    await writeBare(broker, bareRound(2))
    await broker.client.valuesByPartition('t')
    await streamOf(broker).scale(8)
    await writeBare(broker, bareRound(3))
    const partitions = await broker.client.valuesByPartition('t')
    deepStrictEqual(partitions.flat().map(String).toSorted(), range(0, 4).flatMap(bareRound).toSorted())
    deepStrictEqual(
      byKey(partitions[4]!),
      byKey(upper.flatMap((value) => [1, 2, 3].map((nth) => `${value!.split(' ')[0]} ${nth}`))),
    )
  })())
