import { deepStrictEqual, equal, ok, rejects, throws } from 'node:assert/strict'
import { mock, test } from 'node:test'
import * as fc from 'fast-check'
import { type ApiName, decodeResponse, encodeResponse } from '../../protocol/kafka/codec.ts'
import { Code } from '../../protocol/kafka/errors.ts'
import { batchOf } from '../../test-support/kafka/batches.ts'
import { changed, compressed, COMPRESSORS } from '../../test-support/kafka/compressors.ts'
import { messagesOf } from '../../test-support/kafka/messages.ts'
import { KAFKA_ADDRESS, type SimBroker, withBroker } from '../../test-support/kafka/sim-broker.ts'
import { simulate } from '../../testing/sim/simulate.ts'
import { sized } from '../../test-support/size.ts'
import { HANDLERS } from './apis/all.ts'
import { Reads, type Reserve } from '../../broker/partition/memory.ts'
import { type Client, topicService } from '../../broker/service.ts'
import { codecs } from '../../client/codecs.ts'
import { readAll } from '../../test-support/harness/values.ts'

const MIB = 1024 * 1024
const ZSTD = 4

/** Sends bytes on a new connection, and reports what has happened a second later. */
async function sendRaw({ world }: SimBroker, hex: string): Promise<{ received: Buffer; isClosed: boolean }> {
  const socket = await world.node('client').host.network.connect(KAFKA_ADDRESS)
  const outcome = { received: Buffer.of(), isClosed: false }
  socket.start({
    data: (chunk) => {
      outcome.received = Buffer.concat([outcome.received, chunk])
    },
    closed: () => {
      outcome.isClosed = true
    },
  })
  socket.write(Buffer.from(hex, 'hex'))
  await world.sleep(1000)
  const result = { ...outcome }
  socket.destroy()
  return result
}

async function requireNothingHeld({ world, server }: SimBroker): Promise<void> {
  await world.sleep(120_000)
  const { receive, inFlight, reply } = server.admission.stats()
  deepStrictEqual({ receive, inFlight, reply }, { receive: 0, inFlight: 0, reply: 0 })
}

test(
  'kafka bad input: a malformed frame closes only its own connection, without a response',
  withBroker(async (broker) => {
    await broker.client.request('ApiVersions', 3, {})
    const frames = {
      'negative length': 'ffffffff',
      'no header': '00000000',
      '2 GiB': '7fffffff',
      HTTP: Buffer.from('POST / HTTP/1.1\r\n\r\n').toString('hex'),
      TLS: '1603010200010001fc0303',
      'unknown key': '0000000a03e7000000000007ffff',
      'unknown version': '0000000a0003006300000007ffff',
      'Fetch v14': '0000000b0001000e00000007ffff00',
      'Produce v0': '0000000a0000000000000007ffff',
      '2^31 topics': '0000000e0003000100000007ffff7fffffff',
      'long name': '000000110003000100000007ffff000000017fff61',
    }
    for (const [what, hex] of Object.entries(frames))
      deepStrictEqual(await sendRaw(broker, hex), { received: Buffer.of(), isClosed: true }, what)
    // The client leaves in the middle of a request of 31 MiB.
    equal((await sendRaw(broker, '01f000000000')).isClosed, false)
    await requireNothingHeld(broker)
    equal((await broker.client.request('ApiVersions', 3, {})).errorCode, Code.NONE)
  }),
)

test(
  'kafka bad input: an ApiVersions from the future is answered in version 0',
  withBroker(async (broker) => {
    const { received, isClosed } = await sendRaw(broker, '0000000c0012006300000007ffffabcd')
    const { errorCode, apiKeys } = decodeResponse('ApiVersions', 0, received.subarray(4))
    deepStrictEqual(
      [errorCode, apiKeys.length, isClosed],
      [Code.UNSUPPORTED_VERSION, Object.keys(HANDLERS).length, false],
    )
  }),
)

test(
  'kafka bad input: a bad batch stores nothing, and does not affect the other partitions of its request',
  withBroker(async (broker) => {
    const { client } = broker
    await broker.createTopic('orders', 2)
    const good = batchOf(['one', 'two', 'three'])
    const lastIsCut = changed(good.subarray(0, -2))
    const bomb = batchOf(Array.from({ length: 13 }, () => ({ value: Buffer.alloc(MIB) })))
    const bad: (readonly [Buffer | null, Code])[] = [
      [null, Code.INVALID_RECORD],
      [Buffer.from(good).fill(7, good.length - 1), Code.CORRUPT_MESSAGE],
      [lastIsCut, Code.INVALID_RECORD],
      [batchOf([{ value: Buffer.alloc(2 * MIB) }]), Code.MESSAGE_TOO_LARGE],
      ...[...COMPRESSORS.keys()].flatMap((codec) => [
        [compressed(lastIsCut, codec), Code.INVALID_RECORD] as const,
        [compressed(good, codec, Buffer.from('not compressed')), Code.INVALID_RECORD] as const,
        [compressed(bomb, codec), Code.MESSAGE_TOO_LARGE] as const,
      ]),
    ]
    for (const [records, code] of bad) {
      const partitionData = [
        { index: 0, records },
        { index: 1, records: batchOf(['kept']) },
      ]
      const { responses } = await client.request('Produce', 9, {
        acks: -1,
        topicData: [{ name: 'orders', partitionData }],
      })
      deepStrictEqual(
        responses[0]!.partitionResponses.map(({ errorCode }) => errorCode),
        [code, Code.NONE],
      )
    }
    deepStrictEqual(await client.values('orders'), [])
    deepStrictEqual(
      await readAll(broker.store.stream('orders', { codec: codecs.text })),
      bad.map(() => 'kept'),
    )
    equal((await client.produce('orders', good)).baseOffset, 0)

    client.send('Produce', 9, {
      acks: 0,
      topicData: [{ name: 'orders', partitionData: [{ records: lastIsCut }] }],
    })
    await rejects(client.request('ApiVersions', 3, {}), { code: 'closed' })
  }),
)

test(
  'kafka bad input: a small request that decompresses to much is stored a part at a time',
  withBroker(async (broker) => {
    const { client, server, world } = broker
    await broker.store.stream('orders').create({ scaling: { segments: 16 } })
    const records = compressed(batchOf([{ value: Buffer.alloc(4 * MIB) }]), ZSTD)
    const partitionData = Array.from({ length: 16 }, (_, index) => ({ index, records }))
    let [peak, isDone] = [0, false]
    const producing = client
      .request('Produce', 9, { acks: -1, timeoutMs: 30_000, topicData: [{ name: 'orders', partitionData }] })
      .finally(() => {
        isDone = true
      })
    for (; !isDone; await world.sleep(0.1)) peak = Math.max(peak, server.store.inFlightBytes)
    ok(peak > 4 * MIB && peak < 40 * MIB, `${peak} bytes were in flight`)
    ok((await producing).responses[0]!.partitionResponses.every(({ errorCode }) => errorCode === Code.NONE))
  }),
)

test(
  'kafka bad input: a topic decompresses a small request a part at a time, and keeps only the batches',
  withBroker(async (broker) => {
    const { client, server, world } = broker
    await broker.createTopic('orders', 16)
    const { partitions } = await server.broker()
    const opened = await Promise.all(
      Array.from({ length: 16 }, (_, partition) =>
        partitions.open({ scope: 'default', topic: 'orders', partition }),
      ),
    )
    const records = compressed(batchOf([{ value: Buffer.alloc(4 * MIB) }]), ZSTD)
    const partitionData = Array.from({ length: 16 }, (_, index) => ({ index, records }))
    let [bytes, batches, isDone] = [0, 0, false]
    const producing = client
      .request('Produce', 9, { acks: -1, timeoutMs: 30_000, topicData: [{ name: 'orders', partitionData }] })
      .finally(() => {
        isDone = true
      })
    for (; !isDone; await world.sleep(0.1)) {
      bytes = Math.max(bytes, server.store.inFlightBytes)
      batches = Math.max(batches, opened.filter(({ log }) => log.state.end > log.visible.stable).length)
    }
    ok(batches > 0 && batches <= 8 && bytes < MIB, `${batches} batches and ${bytes} bytes were in flight`)
    ok((await producing).responses[0]!.partitionResponses.every(({ errorCode }) => errorCode === Code.NONE))
  }),
)

test(
  'kafka bad input: repeating a name does not multiply the response',
  withBroker(async (broker) => {
    const { client } = broker
    await broker.createTopic('orders', 8)
    const many = <T>(one: T): T[] => Array<T>(1000).fill(one)
    const topics = many({ name: 'orders', partitionIndexes: [0, 0] })
    const lists = [
      (await client.request('OffsetFetch', 5, { groupId: 'billing', topics })).topics.flatMap(
        ({ partitions }) => partitions,
      ),
      (await client.request('DescribeGroups', 5, { groups: many('billing') })).groups,
      (await client.request('Metadata', 9, { topics: many({ name: 'orders' }) })).topics,
      (
        await client.request('DescribeConfigs', 4, {
          resources: many(0).map((_, nth) => ({
            resourceType: 2,
            resourceName: 'orders',
            configurationKeys: [`key${nth}`],
          })),
        })
      ).results,
      (await client.request('DescribeTransactions', 0, { transactionalIds: many('till') })).transactionStates,
      (await client.request('DescribeProducers', 0, { topics })).topics.flatMap(
        ({ partitions }) => partitions,
      ),
      (
        await client.request('Fetch', 12, {
          topics: many({ topic: 'orders', partitions: [{ fetchOffset: 0 }, { fetchOffset: 1 }] }),
        })
      ).responses.flatMap(({ partitions }) => partitions),
    ]
    deepStrictEqual(
      lists.map(({ length }) => length),
      lists.map(() => 1),
    )
  }),
)

test(
  'kafka memory: a parked Fetch and the requests behind it hold nothing that writers need',
  withBroker(async (broker) => {
    const { client, server, world } = broker
    await broker.createTopic('orders', 20)
    await broker.createTopic('carts')
    const partitions = Array.from({ length: 20 }, (_, partition) => ({ partition, partitionMaxBytes: MIB }))
    const requests = [
      client.request('Fetch', 12, {
        maxWaitMs: 20_000,
        minBytes: 1,
        topics: [{ topic: 'orders', partitions }],
      }),
      ...Array.from({ length: 100 }, () => client.request('ApiVersions', 3, {})),
    ]
    const producing = client.produce('carts', [{ value: Buffer.alloc(MIB / 2) }])
    await world.sleep(5000)
    const { receive, inFlight, session } = server.admission.stats()
    deepStrictEqual({ receive, inFlight }, { receive: 0, inFlight: 0 })
    await Promise.all(requests)
    equal((await producing).errorCode, Code.NONE)
    ok(session - server.admission.stats().session > 20 * 768 + 4096)
  }),
)

test(
  'kafka memory: wide Fetches wait side by side, and delay no write',
  withBroker(async (broker) => {
    const { client, server, world } = broker
    await broker.createTopic('orders', 2)
    await broker.createTopic('carts')
    // Repeated partitions are charged like distinct ones, which would take long to create.
    const partitions = Array.from({ length: 5000 }, (_, nth) => ({
      partition: nth % 2,
      partitionMaxBytes: MIB,
    }))
    const asked = { maxWaitMs: 20_000, minBytes: 1, topics: [{ topic: 'orders', partitions }] }
    let answered = 0
    const fetches = Array.from({ length: 5 }, async () => {
      await (await broker.connect()).request('Fetch', 12, asked)
      answered++
    })
    await world.sleep(5000)
    equal(server.admission.stats().inFlight, 0)
    equal((await client.produce('carts', ['one'])).errorCode, Code.NONE)
    equal(answered, 0)
    await world.sleep(16_000)
    equal(answered, 5)
    await Promise.all(fetches)
  }),
)

test(
  'kafka memory: consumers that ask for one byte of a large batch and read nothing are evicted',
  withBroker(
    async (broker) => {
      const { client, server, world } = broker
      await broker.createTopic('orders', 1, { 'max.message.bytes': String(8 * MIB) })
      for (let nth = 0; nth < 16; nth++) {
        const consumer = await broker.connect()
        consumer.socket.pause()
        consumer.fetch('orders', 0, { maxWaitMs: 20_000, maxBytes: 1 }).catch(() => undefined)
      }
      await client.produce('orders', [{ value: Buffer.alloc(7 * MIB) }])
      await world.sleep(5000)
      const { reply, session, evictions } = server.admission.stats()
      ok(evictions > 0 && reply + session < 72 * MIB, `${reply + session} bytes are held`)
      equal((await client.produce('orders', ['more'])).errorCode, Code.NONE)
    },
    { memoryBytes: 16 * MIB },
  ),
)

test(
  'kafka memory: consumers of a slow archive delay no local read',
  withBroker(
    async (broker) => {
      const { world } = broker
      const old = broker.store.stream('default/old', { key: null })
      await old.create({ tiering: { archiveAfterMs: 0, keepLocalMs: 0 } })
      for (let nth = 0; nth < 12; nth++) await old.write('x'.repeat(100_000))
      await world.sleep(600_000)
      await (await broker.connect()).offsetAt('old', -1)
      await broker.restart()
      await broker.createTopic('live')
      await broker.client.produce('live', ['one'])
      const { source } = (
        await (await broker.server.broker()).partitions.open({ scope: 'default', topic: 'old', partition: 0 })
      ).log
      await broker.client.offsetAt('old', -1)
      world.bucket('s3://archive').conditions.delayMs = 40_000
      const reads = mock.method(source, 'borrow')
      for (let nth = 0; nth < 24; nth++) (await broker.connect()).fetch('old', 0).catch(() => undefined)
      await world.sleep(200)
      const startMs = world.nowMs
      deepStrictEqual(await broker.client.values('live'), ['one'])
      ok(world.nowMs - startMs < 1000)
      equal(reads.mock.callCount(), 17, 'Each read reserves 2 MB of 32 MiB')
    },
    { archive: { url: 's3://archive' } },
  ),
)

test(
  'kafka memory: no request begins while the pool is full, and a waiting JoinGroup holds none of it',
  withBroker(async ({ client, server, world }) => {
    await client.request('ApiVersions', 3, {})
    const other = server.admission.open({ resume: () => undefined, evict: () => undefined })
    other.charge('inFlight', 100 * MIB)
    const asking = client.request('ApiVersions', 3, {})
    equal(await Promise.race([asking, world.sleep(1000)]), undefined)
    other.charge('inFlight', -100 * MIB)
    await asking
    const join = {
      groupId: 'g',
      sessionTimeoutMs: 30_000,
      protocolType: 'consumer',
      protocols: [{ name: 'range' }],
    }
    await client.request('JoinGroup', 3, join)
    const second = client.request('JoinGroup', 3, join)
    equal(await Promise.race([second, world.sleep(1000)]), undefined)
    equal(server.admission.stats().inFlight, 0)
    await second
  }),
)

test(
  'kafka memory: open transactions with many partitions take little state memory',
  withBroker(
    async (broker) => {
      await broker.createTopic('orders', 128)
      for (let nth = 0; nth < 30; nth++) {
        const transactionalId = `task-${nth}`
        const { producerId } = await broker.client.request('InitProducerId', 4, {
          transactionalId,
          transactionTimeoutMs: 600_000,
        })
        const added = await broker.client.request('AddPartitionsToTxn', 3, {
          v3AndBelowTransactionalId: transactionalId,
          v3AndBelowProducerId: producerId,
          v3AndBelowTopics: [{ name: 'orders', partitions: [...Array(128).keys()] }],
        })
        equal(added.resultsByTopicV3AndBelow[0]!.resultsByPartition[0]!.partitionErrorCode, Code.NONE)
      }
    },
    { stateBytesMax: 16 * MIB },
  ),
)

test('kafka memory: reads that grow stay near their limit, and all finish', () =>
  simulate(1, async (world) => {
    const reads = new Reads(world.node('server').host.clock, 32 * MIB)
    let [held, peak] = [0, 0]
    const read = async (reserve: Reserve): Promise<void> => {
      for (const mib of [1, 8]) {
        await reserve(mib * MIB)
        held += mib
        peak = Math.max(peak, held)
        await world.sleep(1)
      }
      held -= 9
    }
    await Promise.all(Array.from({ length: 200 }, () => reads.run(read)))
    ok(peak >= 32 && peak <= 32 + 8 + 9, `${peak} MiB were held`)
  }).then(() => undefined))

test('kafka memory: encoding stops at a response of 100 MB', () => {
  const members = Array.from({ length: 100 }).fill({ memberMetadata: Buffer.alloc(MIB) }) as object[]
  const header = { name: 'DescribeGroups', version: 5, correlationId: 1 } as const
  throws(() => encodeResponse(header, { groups: [{ members }] }), /Ask for less/)
})

test(
  'kafka memory: a read of records ends when its batches have decompressed to its limit',
  withBroker(async (broker) => {
    await broker.createTopic('orders')
    for (let nth = 0; nth < 5; nth++)
      await broker.client.produce('orders', compressed(batchOf([{ value: Buffer.alloc(40_000) }]), ZSTD))
    const backend = { authorize: () => undefined, requiresLogin: () => false }
    const service = topicService(await broker.server.broker(), { backend, caller: {} } as unknown as Client)
    const { records, next } = await service.read({
      scope: 'default',
      topic: 'orders',
      partition: 0,
      from: 1,
      bytesMax: 65_536,
      waitMs: 0,
    })
    deepStrictEqual([Array.from(records, ({ offset }) => offset), next()], [[1, 2], 3])
  }),
)

test(
  'kafka bad input: random requests of every API cause no failure of the server, and leave no memory held',
  withBroker(async (broker) => {
    const { world } = broker
    const apis = (Object.keys(HANDLERS) as ApiName[]).filter((name) => !name.startsWith('Sasl'))
    await broker.createTopic('orders', 2)
    await broker.client.produce('orders', ['one'])
    const names = ['orders', 'carts', 'consumer', 'retention.ms', '1']
    let client = broker.client
    for (const { name, version, message } of await fc.sample(messagesOf(apis, 'request', names), {
      numRuns: sized(300, 20_000),
      seed: 1,
    })) {
      if (client.isClosed) client = await broker.connect()
      // A join may wait for other members, and a Produce may have no response.
      const waited = world.sleep(2000).then(() => 'waited')
      if (
        (await Promise.race([client.request(name, version, message).catch(() => undefined), waited])) !==
        'waited'
      )
        continue
      client.close()
      await client.closed
    }
    client.close()
    await world.sleep(3_600_000)
    await requireNothingHeld(broker)
  }),
)

test(
  'kafka memory: wide requests take turns, create few topics each, and let other clients pass',
  withBroker(async (broker) => {
    const { client, server, world } = broker
    await broker.createTopic('orders')
    await client.produce('orders', ['first'])
    const ended: string[] = []
    const topics = Array.from({ length: 20_000 }, (_, nth) => ({ name: `new-${nth % 101}` }))
    const [one, other] = [await broker.connect(), await broker.connect()]
    const creating = one.request('Metadata', 12, { topics }).finally(() => ended.push('wide'))
    while (server.admission.stats().inFlight < MIB) await world.sleep(1)
    const asking = {
      topics: Array.from({ length: 3000 }, () => ({ name: 'new-99' })),
      allowAutoTopicCreation: false,
    }
    const [next] = await Promise.all([
      other.request('Metadata', 12, asking),
      client.produce('orders', ['second']).then(() => ended.push('small')),
    ])
    equal((await creating).topics.at(-1)!.errorCode, Code.LEADER_NOT_AVAILABLE)
    equal(ended.join(), 'small,wide')
    equal(next.topics[0]!.errorCode, Code.NONE)
  }),
)
