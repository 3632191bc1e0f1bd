import { deepStrictEqual, match, ok, rejects, strictEqual } from 'node:assert/strict'
import { test } from 'node:test'
import { codecs } from '../../client/codecs.ts'
import { Code } from '../../protocol/kafka/errors.ts'
import { range, readAll } from '../../test-support/harness/values.ts'
import { succeeded } from '../../test-support/kafka/client.ts'
import { type SimBroker, withBroker } from '../../test-support/kafka/sim-broker.ts'
import { appendOf } from './appends.ts'

/** A value's first letter is its routing key. */
function streamOf({ store }: SimBroker) {
  return store.stream('default/t', {
    key: (value) => value[0]!,
    codec: codecs.text,
    create: { scaling: { eventsPerSecond: 1e6 } },
  })
}

/** A queue's first use leaves the stream with one partition. */
async function withOnePartition(broker: SimBroker): Promise<ReturnType<typeof streamOf>> {
  const stream = streamOf(broker)
  await stream.create()
  await stream.queue('first').create()
  await stream.queue('first').delete()
  return stream
}

function round(nth: number): string[] {
  return Array.from('abcdefgh', (key) => `${key}${nth}`)
}

function byKey(values: readonly (string | null)[]): unknown {
  return Map.groupBy(values, (value) => value![0]!)
}

for (const isLive of [true, false])
  test(
    `kafka follower: numbers each event once and in key order through scales and transactions, ${isLive ? 'live' : 'afterwards'}`,
    withBroker(async (broker) => {
      const stream = streamOf(broker)
      await stream.writeAll(round(0))
      if (isLive) await broker.client.fetch('t', 0)
      const [kept, dropped] = [await stream.transaction(), await stream.transaction()]
      for (const [nth, segments] of [3, 2, 5, 1].entries()) {
        await stream.scale(segments)
        await stream.writeAll(round(nth + 1))
        if (nth !== 2) continue
        // A commit after a scale adds two epochs.
        for (const value of round(9)) await Promise.all([kept.write(value), dropped.write(`${value}!`)])
        await Promise.all([kept.commit(), dropped.abort()])
      }
      const read = () =>
        Promise.all(range(0, 8).map((partition) => broker.client.readAll({ topic: 't', partition })))
      const partitions = await read()
      deepStrictEqual(
        byKey(partitions.flat().map(({ value }) => value)),
        byKey([0, 1, 2, 3, 9, 4].flatMap(round)),
      )
      ok(partitions.filter(({ length }) => length > 0).length > 3)
      for (const records of partitions)
        deepStrictEqual(
          records.map(({ offset }) => offset),
          range(0, records.length),
        )
      await broker.restart()
      succeeded(await broker.client.produce('t', ['z']))
      deepStrictEqual(
        (await read()).map((records) => records.filter(({ value }) => value !== 'z')),
        partitions,
      )
      strictEqual((await readAll(stream)).length, 49)
    }),
  )

test(
  'kafka follower: an event has its time of arrival, by which consumers can seek',
  withBroker(async (broker) => {
    const stream = await withOnePartition(broker)
    const times: number[] = []
    await broker.client.request('ApiVersions', 0, {})
    for (const nth of range(0, 3)) {
      times.push(Math.floor(broker.machine.host.clock.now()))
      await stream.writeAll(round(nth))
      await broker.world.sleep(60_000)
    }
    for (const { offset, timestamp } of await broker.client.readAll('t'))
      ok(
        Math.abs(timestamp - times[offset >> 3]!) < 1000,
        `${offset} has ${timestamp}, not ${times[offset >> 3]}`,
      )
    strictEqual(await broker.client.offsetAt('t', times[1]! - 1000), 8)
    strictEqual(await broker.client.offsetAt('t', times[2]! + 1000), -1)
  }),
)

test(
  'kafka follower: a large event is one record',
  withBroker(async (broker) => {
    const values = ['a', 'a'.repeat(300_000), 'a'.repeat(8_000_000), 'aa']
    for (const value of values) await streamOf(broker).write(value)
    deepStrictEqual(
      (await broker.client.valuesByPartition('t')).flat().map((value) => value!.length),
      values.map(({ length }) => length),
    )
  }),
)

test(
  'kafka follower: a consumer is told if events were truncated before they had offsets',
  withBroker(async (broker) => {
    const stream = streamOf(broker)
    await stream.create({ scaling: { eventsPerSecond: 1e6 }, metadata: false })
    await stream.writeAll(round(0))
    await stream.truncate(await stream.cut('tail'))
    await stream.writeAll(round(1))
    // No consumer can have missed what was truncated before the first use.
    strictEqual(await broker.client.offsetAt('t', -2), 0)
    deepStrictEqual(await broker.client.values('t'), round(1))
    await broker.restart()
    await stream.writeAll(round(2))
    await stream.scale(2)
    await stream.truncate(await stream.cut('tail'))
    await stream.writeAll(round(3))
    strictEqual((await broker.client.fetch('t', 8, { maxWaitMs: 1000 })).errorCode, Code.OFFSET_OUT_OF_RANGE)
    deepStrictEqual((await broker.client.values('t')).map(String).toSorted(), round(3))
  }),
)

test(
  'kafka follower: a truncation that overtakes it deletes nothing after the cut',
  withBroker(async (broker) => {
    const stream = await withOnePartition(broker)
    await stream.write('x')
    await stream.scale(2)
    await stream.truncate('tail')
    await stream.writeAll(round(0))
    succeeded(await broker.client.produce('t', ['record']))
    await broker.client.values('t')
    await broker.restart()
    await stream.writeAll(round(1))
    // The reader is ahead in one segment only.
    const reader = stream.read({ until: 'tail' })
    for await (const { value } of reader) if (value.endsWith('1')) break
    await stream.truncate(reader.cut())
    const events = async (): Promise<string[]> => (await readAll(stream)).toSorted()
    const retained = await events()
    ok(retained.some((value) => value.endsWith('0')))
    await broker.world.sleep(40_000)
    deepStrictEqual(await events(), retained)
    const client = await broker.connect()
    deepStrictEqual((await client.values('t')).map(String).toSorted(), retained)
  }),
)

test(
  'kafka follower: a new scaling policy divides the segments inside the partitions',
  withBroker(async (broker) => {
    await streamOf(broker).create({ scaling: { segments: 4 } })
    await broker.client.fetch('t', 0)
    const stream = streamOf(broker)
    await stream.update({ scaling: { segments: 6 } })
    deepStrictEqual(
      (await stream.info()).topology.segments.map(({ range: { low } }) => low * 8),
      [0, 1, 2, 3, 4, 6],
    )
    await rejects(stream.update({ scaling: { segments: 2 } }), /4 partitions, and needs a segment for each/)
  }),
)

test(
  'kafka follower: the bytes of a byte stream are an error after the last event',
  withBroker(async (broker) => {
    await (await withOnePartition(broker)).write('a')
    const container = broker.server.store.containerOf('default/t/0.#epoch.0')
    const [segment, data] = [
      container.find('default/t/0.#epoch.0')!,
      [Buffer.from('These bytes have no header')],
    ]
    container.submit(appendOf(segment, data, 1))
    await broker.world.sleep(100)
    deepStrictEqual(
      (await broker.client.fetch('t', 0, { maxWaitMs: 1000 })).records.map(({ value }) => value),
      ['a'],
    )
    strictEqual((await broker.client.fetch('t', 1, { maxWaitMs: 1000 })).errorCode, Code.CORRUPT_MESSAGE)
    match((await broker.client.produce('t', ['b'])).errorMessage!, /byte stream/)
    await rejects(broker.client.offsetAt('t', -1), { code: Code.CORRUPT_MESSAGE })
    strictEqual(broker.events.splice(0).filter(({ kind }) => kind === 'call-failed').length, 1)
  }),
)

test(
  'kafka follower: a sealed stream can be consumed, and refuses producers',
  withBroker(async (broker) => {
    await streamOf(broker).write('a')
    succeeded(await broker.client.produce('t', ['b']))
    await streamOf(broker).seal()
    for (const _ of ['before', 'after']) {
      strictEqual((await broker.client.produce('t', ['c'])).errorCode, Code.POLICY_VIOLATION)
      deepStrictEqual((await broker.client.valuesByPartition('t')).flat().map(String).toSorted(), ['a', 'b'])
      await broker.restart()
    }
  }),
)

test(
  'kafka follower: a stream that is created again is a new, empty topic',
  withBroker(async (broker) => {
    await streamOf(broker).write('a')
    succeeded(await broker.client.produce('t', ['b']))
    await streamOf(broker).delete()
    strictEqual((await broker.client.produce('t', ['c'])).errorCode, Code.UNKNOWN_TOPIC_OR_PARTITION)
    await streamOf(broker).create()
    succeeded(await broker.client.produce('t', ['d']))
    deepStrictEqual(
      (await broker.client.readAll('t')).map(({ offset, value }) => [offset, value]),
      [[0, 'd']],
    )
  }),
)
