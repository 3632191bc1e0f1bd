import { deepStrictEqual, match, ok, rejects, strictEqual } from 'node:assert/strict'
import { mock, test } from 'node:test'
import { isDeepStrictEqual } from 'node:util'
import { codecs } from '../../client/codecs.ts'
import type { Stream } from '../../client/stream.ts'
import { createSegmentCalls } from '../../client/segment-client.ts'
import { withHeaders } from '../../client/write/event-queue.ts'
import { WITHOUT_SEAL } from '../../protocol/controller/service.ts'
import { Code, KafkaError } from '../../protocol/kafka/errors.ts'
import type { Topic } from '../../protocol/kafka/topics.ts'
import { type Envelope, pack } from '../../protocol/segment/envelope.ts'
import { requestIdOf } from '../../protocol/wire/request-id.ts'
import { failsWith } from '../../test-support/harness/client.ts'
import { range, readAll } from '../../test-support/harness/values.ts'
import { WireClient } from '../../test-support/harness/wire-client.ts'
import { batchOf } from '../../test-support/kafka/batches.ts'
import { succeeded } from '../../test-support/kafka/client.ts'
import { type SimBroker, withBroker } from '../../test-support/kafka/sim-broker.ts'
import { SimSites } from '../../test-support/mirrors/sim-sites.ts'
import { simulate } from '../../testing/sim/simulate.ts'
import { WRITER_ID } from '../../test-support/stores/segments.ts'
import { COMMITTER } from '../partition/log-state.ts'
import { TopicPartition } from '../partition/topic-partition.ts'

const COMMITTED = { isCommitted: true }
const PARTITION = { scope: 'default', topic: 't', partition: 0 }
const HOME = 'default/t/0.#epoch.0'
const REQUEST = { requestId: requestIdOf(1), writerId: WRITER_ID, delegationToken: '' }
const SET_UP = { kind: 'setup-append', ...REQUEST, segment: HOME } as const
/** Three steps of a commit. */
const LARGE = range(0, 25).map((nth) => `${nth}`.padEnd(100_000))

async function opened(broker: SimBroker): Promise<TopicPartition> {
  const partition = await (await broker.server.broker()).partitions.open(PARTITION)
  ok(partition instanceof TopicPartition)
  return partition
}

function streamOf({ store }: Pick<SimBroker, 'store'>, name = 't'): Stream<string> {
  return store.stream(name, { key: () => 'key', codec: codecs.text })
}

function withTopic(play: (broker: SimBroker, topic: Stream<string>) => Promise<void>): () => Promise<void> {
  return withBroker(async (broker) => {
    const topic = streamOf(broker)
    await topic.create({ partitions: 1 })
    await play(broker, topic)
  })
}

function envelope(fields: Partial<Envelope>): Buffer {
  return pack({ key: Buffer.from('k'), timestamp: 5, headers: [], value: Buffer.from('v'), ...fields })
}

/** Pravega's Java client, as the server sees it. */
async function connect({ world, server }: SimBroker): Promise<WireClient> {
  return WireClient.connect(world.node('java').host.network, server.segmentStoreAddress!)
}

function appendOf(payloads: readonly Buffer[], lastEventNumber = payloads.length) {
  const data = withHeaders(payloads)
  return {
    kind: 'append-block-end',
    ...REQUEST,
    sizeOfWholeEvents: 0,
    data,
    eventCount: payloads.length,
    lastEventNumber,
  } as const
}

/** Writes the record `kafka` in a transaction of Kafka, and returns the function that commits it. */
async function beginKafka(broker: SimBroker, transactionalId = 'id'): Promise<() => Promise<void>> {
  const { producerId, producerEpoch } = succeeded(
    await broker.client.request('InitProducerId', 4, { transactionalId, transactionTimeoutMs: 600_000 }),
  )
  const producer = { transactionalId, producerId, producerEpoch }
  const batch = batchOf(['kafka'], { ...producer, baseSequence: 0, isTransactional: true })
  succeeded(await broker.client.produce('t', batch, producer))
  return async () =>
    void succeeded(await broker.client.request('EndTxn', 5, { ...producer, committed: true }))
}

async function topicOf({ server }: SimBroker): Promise<Topic> {
  return (await (await server.broker()).topics.current('default', 't'))!
}

async function configure({ client }: SimBroker, name: string, value: string): Promise<void> {
  const resources = [{ resourceType: 2, resourceName: 't', configs: [{ name, configOperation: 0, value }] }]
  succeeded((await client.request('IncrementalAlterConfigs', 1, { resources })).responses[0]!)
}

async function grow(broker: SimBroker, count = 2): Promise<void> {
  await (await broker.server.broker()).env.topics('addPartitions', { ...(await topicOf(broker)), count })
}

/** Commits `LARGE` on a disk that is full after the first step, until `free` is called. */
async function stallCommit(broker: SimBroker, topic: Stream<string>) {
  const { log, native } = await opened(broker)
  const transaction = await topic.transaction()
  for (const value of LARGE) await transaction.write(value)
  const { store } = broker.server
  const diskSpace = store.diskSpace.bind(store)
  let isFull = false
  store.diskSpace = (bytes) => {
    isFull ||= log.state.open.size > 0
    return isFull ? 'full' : diskSpace(bytes)
  }
  transaction.commit().catch(() => undefined)
  await broker.world.sleep(2000)
  const source = log.container.byId(log.state.open.get(COMMITTER.producerId)!.number)!
  const free = (): void => {
    store.diskSpace = diskSpace
    ok(broker.events.splice(0).some(({ kind }) => kind === 'task-failed'))
  }
  return { log, native, source, free }
}

function segmentOf({ id }: { readonly id: string }): string {
  return `${HOME}#transaction.${id.replaceAll('-', '')}`
}

async function checkBoth(broker: SimBroker, values: readonly string[], name = 't'): Promise<void> {
  const short = (all: readonly (string | null)[]): unknown => all.map((value) => value?.trimEnd())
  deepStrictEqual(short(await readAll(streamOf(broker, name))), short(values))
  deepStrictEqual(short(await broker.client.values(name, COMMITTED)), short(values))
}

test(
  'native writes: envelopes and bare values become records, and the home grows by their values',
  withTopic(async (broker) => {
    const java = await connect(broker)
    await java.call(SET_UP, 'append-setup')
    const headers = [
      { key: Buffer.from('trace'), value: Buffer.from('1') },
      { key: Buffer.from('none'), value: null },
    ]
    const events = [envelope({ headers }), Buffer.from('bare'), envelope({ value: null })]
    strictEqual((await java.call(appendOf(events), 'data-appended')).segmentWriteOffset, 9 + 12 + 12)
    const [first, bare, tombstone] = await broker.client.readAll('t')
    deepStrictEqual(first, {
      offset: 0,
      timestamp: 5,
      key: 'k',
      value: 'v',
      headers: { trace: '1', none: null },
    })
    deepStrictEqual([bare!.key, bare!.value, tombstone!.value], [null, 'bare', null])
    strictEqual(await broker.client.offsetAt('t', 6), 1)

    await configure(broker, 'message.timestamp.type', 'LogAppendTime')
    await java.call(appendOf([envelope({})], 4), 'data-appended')
    ok((await broker.client.readAll('t'))[3]!.timestamp >= bare!.timestamp)
  }),
)

test(
  'native writes: a large append becomes batches that fit a fetch',
  withTopic(async (broker, topic) => {
    await topic.writeAll(LARGE, { ifTail: (await topic.info()).tail })
    strictEqual((await broker.client.fetch('t', 0, { maxBytes: 1 })).records.length, 2)
    await checkBoth(broker, LARGE)
  }),
)

test(
  'native writes: a held event is stored once through a crash, and conditional writes wait for it',
  withTopic(async (broker, topic) => {
    const commit = await beginKafka(broker)
    const before = await connect(broker)
    await before.call(SET_UP, 'append-setup')
    await before.call(appendOf([Buffer.from('held')]), 'data-appended')
    await broker.restart()
    const after = await connect(broker)
    strictEqual((await after.call(SET_UP, 'append-setup')).lastEventNumber, 1)
    await after.call(appendOf([Buffer.from('held')]), 'invalid-event-number')
    await topic.write('keyed', { idempotencyKey: 'once' })
    let isRefused = false
    const conditional = topic.write('no', { ifTail: (await topic.info()).tail }).finally(() => {
      isRefused = true
    })
    const refused = rejects(conditional, failsWith('conflict'))
    await checkBoth(broker, [])
    await broker.world.sleep(5000)
    strictEqual(isRefused, false)
    await commit()
    await refused
    await topic.write('keyed', { idempotencyKey: 'once' })
    await topic.write('last', { ifTail: (await topic.info()).tail })
    await checkBoth(broker, ['kafka', 'held', 'keyed', 'last'])
  }),
)

test(
  "native writes: Pravega's writers learn why a topic refuses an append",
  withTopic(async (broker) => {
    await configure(broker, 'cleanup.policy', 'compact')
    await configure(broker, 'message.timestamp.after.max.ms', '1000')
    const java = await connect(broker)
    const good = envelope({})
    const cases = [
      [appendOf([good, good.subarray(0, 20)]), /Event 2 of 2 has a malformed envelope/],
      [appendOf([envelope({ timestamp: 2 ** 60 })]), /malformed envelope/],
      [appendOf([envelope({ timestamp: 2 ** 50 })]), /message.timestamp.after.max.ms/],
      [
        appendOf([envelope({ headers: Array(600_000).fill({ key: Buffer.of(), value: null }) })]),
        /600000 headers/,
      ],
      [appendOf([Buffer.alloc(8 * 1024 * 1024 + 1)]), /the limit of a topic/],
      [appendOf([Buffer.alloc(12 * 1024 * 1024)]), /an append of more than/],
      [appendOf([Buffer.from('bare')]), /has no key/],
      [{ ...appendOf([good]), data: Buffer.from('some bytes') }, /byte writer/],
    ] as const
    for (const [nth, [append, reason]] of cases.entries()) {
      const writerId = `${nth}`.repeat(16)
      await java.call({ ...SET_UP, writerId }, 'append-setup')
      await java.call({ ...append, writerId }, 'wrong-host')
      match((await java.call({ ...SET_UP, writerId }, 'error-message')).message, reason)
    }
    const transient = { kind: 'create-transient-segment', ...REQUEST, parentSegment: HOME } as const
    match((await java.call(transient, 'error-message')).message, /at most 8 MiB/)
    const forged = batchOf([{ key: 'k', value: 'v' }], { ...COMMITTER, baseSequence: 0 })
    strictEqual((await broker.client.produce('t', forged)).errorCode, Code.INVALID_RECORD)
    deepStrictEqual(await broker.client.values('t'), [])
  }),
)

test(
  'native writes: our client learns which event is refused, also in a transaction',
  withTopic(async (broker, topic) => {
    await configure(broker, 'max.message.bytes', '100')
    const values = ['a', 'b'.repeat(200), 'c']
    const outcomes = await Promise.allSettled(values.map((value) => topic.write(value)))
    deepStrictEqual(
      outcomes.map(({ status }) => status),
      ['fulfilled', 'rejected', 'fulfilled'],
    )
    await rejects(
      topic.writeAll(values, { idempotencyKey: 'key' }),
      failsWith('invalid-value', /max.message.bytes/),
    )
    await checkBoth(broker, ['a', 'c'])
  }),
)

test(
  'native commits: one that a crash interrupts is invisible, and then continues',
  withTopic(async (broker, topic) => {
    const { log } = await opened(broker)
    const writing = topic.writeAll(LARGE, { idempotencyKey: 'key' })
    await log.changes.next()
    ok(log.visible.stable === 0 && log.state.end < LARGE.length)
    await broker.restart()
    await writing
    await checkBoth(broker, LARGE)
    strictEqual(await broker.client.offsetAt('t', -1), LARGE.length + 1)
  }),
)

test(
  'native commits: a full disk takes a small one, and a large one waits without blocking truncation',
  withTopic(async (broker, topic) => {
    const [small, large] = [await topic.transaction(), await topic.transaction()]
    await small.write('small')
    for (const value of LARGE) await large.write(value)
    await Promise.all([small.flush(), large.flush()])
    const { store } = broker.server
    const diskSpace = store.diskSpace.bind(store)
    store.diskSpace = () => 'full'
    await rejects(topic.write('no'), failsWith('disk-full'))
    await small.commit()
    const committing = large.commit()
    await broker.world.sleep(1000)
    await checkBoth(broker, ['small'])
    await topic.truncate((await topic.info()).tail)
    store.diskSpace = diskSpace
    await committing
    await checkBoth(broker, LARGE)
    ok(broker.events.splice(0).some(({ kind }) => kind === 'task-failed'))
  }),
)

for (const by of ['our client', 'DeleteTopics'])
  test(
    `native commits: ${by} deletes a topic whose commit waits for free space`,
    withTopic(async (broker, topic) => {
      const { log, source, free } = await stallCommit(broker, topic)
      await rejects(topic.seal(), failsWith('disk-full'))
      if (by === 'our client') await topic.delete()
      else succeeded((await broker.client.request('DeleteTopics', 5, { topicNames: ['t'] })).responses[0]!)
      ok(source.deleted && log.entries.segment.deleted)
      free()
      await streamOf(broker).create({ partitions: 1 })
      await checkBoth(broker, [])
    }),
  )

test(
  'native commits: a deletion that a rule refuses drops no commit',
  withTopic(async (broker, topic) => {
    const [alias, first] = [broker.store.alias('a'), streamOf(broker, 'first')]
    await first.create({ partitions: 1 })
    await alias.point(first.name)
    await alias.switch(topic.name)
    const { free } = await stallCommit(broker, topic)
    const call = { metadata: { [WITHOUT_SEAL]: 'true' } }
    await rejects(
      broker.server.connectController().deleteStream({ scope: 'default', stream: 't' }, call),
      /points at it/,
    )
    free()
    await broker.world.sleep(5000)
    await checkBoth(broker, LARGE)
  }),
)

test(
  'native commits: one that an interrupted deletion has dropped does not block a drain',
  withTopic(async (broker, topic) => {
    const { log, source, free } = await stallCommit(broker, topic)
    log.container.submit({ kind: 'delete', name: source.name, type: 'stream', mustBeEmpty: false })
    await log.durable()
    deepStrictEqual(
      (
        await (
          await broker.server.broker()
        ).leaders.calls.heldRange({ ...PARTITION, fence: { admitted: [] } })
      ).open,
      [],
    )
    free()
  }),
)

test(
  'native commits: one that has begun takes no more events, and ends before the next begins',
  withTopic(async (broker, topic) => {
    const next = await topic.transaction()
    await next.write('next')
    await next.flush()
    const { native, source, free } = await stallCommit(broker, topic)
    ok(source.sealed)
    free()
    await native.commit([segmentOf(next), source.name])
    await checkBoth(broker, [...LARGE, 'next'])
  }),
)

test(
  'native commits: the unchecked events of a segment that a client has created do not reach the topic',
  withTopic(async (broker, topic) => {
    const segment = segmentOf(await topic.transaction())
    const { host } = broker.world.node('java')
    await createSegmentCalls({ host, locate: broker.server.segmentStoreAddress! }).createSegment(segment)
    const java = await connect(broker)
    await java.call({ ...SET_UP, segment }, 'append-setup')
    await java.call(appendOf([envelope({ timestamp: 2 ** 60 })]), 'data-appended')
    const { log, native } = await opened(broker)
    await native.commit([segment])
    await log.durable()
    strictEqual(log.container.find(segment), undefined)
    await checkBoth(broker, [])
  }),
)

test(
  'native writes: sealing aborts the transaction that holds events back',
  withTopic(async (broker, topic) => {
    const commit = await beginKafka(broker)
    await topic.write('held')
    await broker.restart()
    await topic.seal()
    await checkBoth(broker, ['held'])
    await rejects(commit())
    await rejects(beginKafka(broker, 'later'), { code: Code.POLICY_VIOLATION })
  }),
)

test(
  'native writes: no transaction begins between the drain and the seal, even at a new leader',
  withTopic(async (broker, topic) => {
    const { leaders, partitions } = await broker.server.broker()
    const drain = leaders.drain.bind(leaders)
    let refused: Promise<void> | undefined
    leaders.drain = async (...call) => {
      await drain(...call)
      const { log } = await partitions.open(PARTITION)
      log.close(new KafkaError(Code.NOT_LEADER_OR_FOLLOWER, 'Moved'))
      refused = rejects(beginKafka(broker), { code: Code.POLICY_VIOLATION })
      await broker.world.sleep(500)
      await topic.write('late')
      return true
    }
    await topic.seal()
    await refused
    await checkBoth(broker, ['late'])
  }),
)

test(
  "native writes: a switch keeps held events, and the new topic's open transaction",
  withTopic(async (broker, topic) => {
    const [alias, next] = [broker.store.alias('a'), streamOf(broker, 'next')]
    await next.create({ partitions: 1 })
    await alias.point(topic.name)
    await beginKafka(broker)
    const writer = streamOf(broker, 'a')
    await writer.write('held')
    const transaction = await next.transaction()
    await transaction.write('committed')
    await alias.switch(next.name)
    await writer.write('switched')
    await transaction.commit()
    await checkBoth(broker, ['held', 'switched', 'committed'], 'a')
  }),
)

test(
  'native writes: a topic grows only without open transactions',
  withTopic(async (broker, topic) => {
    const transaction = await topic.transaction()
    await rejects(grow(broker), /open transaction/)
    await transaction.abort()
    const commit = await beginKafka(broker)
    await topic.write('held')
    await rejects(grow(broker), /open transaction/)
    const growing = grow(broker)
    await broker.world.sleep(100)
    const beginning = topic.transaction()
    strictEqual(await Promise.race([beginning, broker.world.sleep(500)]), undefined)
    await Promise.all([commit(), growing, beginning])
    await topic.write('after')
    deepStrictEqual(await readAll(topic), ['kafka', 'held', 'after'])
    await beginKafka(broker, 'later')
  }),
)

test(
  "native writes: growth lets Kafka's open transaction reach other partitions, and delays the producer's next one",
  withBroker(async (broker) => {
    const { client, world } = broker
    await broker.createTopic('t', 2)
    const transactionalId = 'id'
    const { producerId, producerEpoch } = await client.request('InitProducerId', 4, {
      transactionalId,
      transactionTimeoutMs: 600_000,
    })
    const producer = { transactionalId, producerId, producerEpoch }
    const send = async (partition: number, baseSequence: number): Promise<void> => {
      const batch = batchOf(['kafka'], { ...producer, baseSequence, isTransactional: true })
      succeeded(await client.produce({ topic: 't', partition }, batch, producer))
    }
    await send(0, 0)
    const fence = mock.method(await opened(broker), 'raiseFence')
    const growing = grow(broker, 3)
    await world.sleep(20)
    await send(1, 0)
    succeeded(await client.request('EndTxn', 3, { ...producer, committed: true }))
    await Promise.all([send(0, 1), growing])
    deepStrictEqual(fence.mock.calls.at(-1)!.arguments, [[]], 'The last round admits no transaction')
    deepStrictEqual(await readAll(streamOf(broker)), ['kafka', 'kafka'])
  }),
)

test(
  'native writes: growth waits for an open native transaction, and delays the next one',
  withTopic(async (broker, topic) => {
    const first = await topic.transaction()
    const growing = topic.update({ partitions: 2 })
    await broker.world.sleep(500)
    const writing = topic.writeAll(['second'], { idempotencyKey: 'key' })
    await broker.world.sleep(500)
    await first.write('first')
    await Promise.all([first.commit(), growing, writing])
    deepStrictEqual(await readAll(topic), ['first', 'second'])
  }),
)

test(
  'native writes: a switch carries over the held events of a partition that was corrupt during the drain',
  withTopic(async (broker, topic) => {
    const [alias, next] = [broker.store.alias('a'), streamOf(broker, 'next')]
    await next.create({ partitions: 1 })
    await alias.point(topic.name)
    await beginKafka(broker)
    await topic.write('held')
    const partition = await opened(broker)
    partition.raiseFence = () => {
      throw new KafkaError(Code.KAFKA_STORAGE_ERROR, 'Corrupt')
    }
    await alias.switch(next.name)
    deepStrictEqual(await broker.client.values('a', COMMITTED), ['held'])
    await topic.delete()
    deepStrictEqual(await readAll(next), ['held'])
  }),
)

test(
  'native writes: a pass does not cut a batch that was carried over, whose offsets are those of another topic',
  withTopic(async (broker, topic) => {
    const [alias, next] = [broker.store.alias('a'), streamOf(broker, 'next')]
    await next.create({ partitions: 1 })
    await next.write('first')
    await alias.point(topic.name)
    await beginKafka(broker)
    succeeded(await broker.client.produce('t', ['secret', 'kept']))
    const partition = await opened(broker)
    partition.raiseFence = () => {
      throw new KafkaError(Code.KAFKA_STORAGE_ERROR, 'Corrupt')
    }
    await alias.switch(next.name)
    await broker.client.values('a', COMMITTED)
    await topic.delete()
    await next.truncate((await Array.fromAsync(next.read({ until: 'tail' })))[1]!.position)
    match((await broker.server.store.purge({}))[0]!.message, /next may keep deleted records/)
    await next.write('last')
    deepStrictEqual(await readAll(next), ['kept', 'last'])
  }),
)

test(
  'native writes: a watermark waits for held events, but not for later ones',
  withTopic(async (broker) => {
    const timed = broker.store.stream('t', { key: () => 'key', codec: codecs.text })
    const writer = timed.writer()
    const write = async (ms: number): Promise<void> => {
      await writer.push(String(ms))
      writer.noteTime(new Date(ms))
      await writer.flush()
    }
    const watermarkSoon = async (): Promise<number | undefined> => {
      await broker.world.sleep(8000)
      return (await timed.info()).watermark?.time.getTime()
    }
    const commit = await beginKafka(broker)
    await write(1000)
    strictEqual(await watermarkSoon(), undefined)
    await beginKafka(broker, 'later')
    await write(2000)
    await commit()
    strictEqual(await watermarkSoon(), 1000)
    await writer.close()
    strictEqual((await Array.fromAsync(timed.read({ until: 'tail' }))).length, 2)
  }),
)

for (const force of [false, true])
  test(`native commits: a ${force ? 'forced' : 'planned'} promotion during one leaves ${force ? 'none' : 'all'} of it`, async () => {
    await simulate(1, async (world) => {
      const sites = await SimSites.start(world, ['eu', 'us'], {
        settings: (host) => ({ containers: host === 'eu' ? 2 : 5 }),
      })
      const [eu, us] = [sites.at('eu'), sites.at('us')]
      const [source, copy] = [streamOf(eu), streamOf(us)]
      await source.create({ partitions: 1 })
      await source.write('first')
      await eu.store.site('us').add({ uri: us.uri })
      await us.store.site('eu').add({ uri: eu.uri })
      await us.store.mirror(source.name).create({ from: 'eu' })
      await world.sleep(2000)
      const { log } = await (await eu.server.broker()).partitions.open(PARTITION)
      const transaction = await source.transaction()
      for (const value of LARGE) await transaction.write(value)
      // The commit stops after its first step, and releases the stream's lock.
      const { store } = eu.server
      const diskSpace = store.diskSpace.bind(store)
      store.diskSpace = (bytes) => (log.state.open.size > 0 ? 'full' : diskSpace(bytes))
      const committing = transaction.commit()
      await world.sleep(2000)
      strictEqual(log.state.open.size, 1)
      const promoting = us.store.mirror(source.name).promote({ force })
      await world.sleep(500)
      store.diskSpace = diskSpace
      await Promise.all([promoting, committing])
      await copy.write('last', { idempotencyKey: 'key' })
      ok(isDeepStrictEqual(await readAll(copy), ['first', ...(force ? [] : LARGE), 'last']))
      await sites.close()
    })
  })
