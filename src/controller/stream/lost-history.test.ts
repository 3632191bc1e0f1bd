import { deepStrictEqual, match, rejects, strictEqual } from 'node:assert/strict'
import { test } from 'node:test'
import type { Stream } from '../../client/stream.ts'
import type { StreamPolicy } from '../../protocol/admin/policy.ts'
import { SegmentError } from '../../client/wire/segment-calls.ts'
import { Code } from '../../protocol/kafka/errors.ts'
import { segmentNameOfId } from '../../protocol/names.ts'
import { randomUuid } from '../../protocol/uuid.ts'
import { requestIdOf } from '../../protocol/wire/request-id.ts'
import { Kafka } from '../../test-support/combined/kafka.ts'
import { fixed, streamInfo } from '../../test-support/harness/controller.ts'
import { range, valuesOf } from '../../test-support/harness/values.ts'
import { Producer } from '../../test-support/kafka/producer.ts'
import { turnOffDirectWrites } from '../../test-support/kafka/sim-broker.ts'
import { withSite } from '../../test-support/mirrors/one-site.ts'
import { type SimSite, SimSites } from '../../test-support/mirrors/sim-sites.ts'
import { appendAsPravega } from '../../test-support/streams/foreign-writer.ts'
import { readAsPravega } from '../../test-support/streams/foreign-reader.ts'
import type { World } from '../../testing/sim/world.ts'
import { nodeHost } from '../../base/node/host.ts'
import { FakeSegments } from '../../test-support/fakes/segments.ts'
import { simulate } from '../../testing/sim/simulate.ts'
import { WireClient } from '../../test-support/harness/wire-client.ts'
import { newStream, type StreamRecord } from './lifecycle.ts'
import { LostHistory } from './lost-history.ts'
import { SegmentWorker } from './segment-worker.ts'

const ONE = { scaling: { segments: 1 } }
const PLAIN = { ...ONE, metadata: false }
const KINDS: Readonly<Record<string, StreamPolicy>> = { stream: ONE, plain: PLAIN, topic: { partitions: 1 } }
const EVENT = Buffer.from('000000000000000131', 'hex')
const REFUSED = { code: /^(invalid-argument|stream-not-found)$/ }

const at = ({ store }: SimSite, name: string): Stream<unknown> =>
  store.stream(name, { key: null, create: false })
const cutOf = (site: SimSite, name: string): Promise<string> =>
  at(site, name).cut('tail', { format: 'pravega' })
const after = (site: SimSite, name: string, from: string): Promise<unknown[]> =>
  valuesOf(at(site, name).read({ from, until: 'tail' }))

async function openSegments({ controller }: SimSite, name: string): Promise<bigint[]> {
  const { segmentRanges } = await controller.getCurrentSegments(streamInfo(`default/${name}`))
  return segmentRanges.map(({ segmentId }) => segmentId.segmentId)
}

async function producerAt(site: SimSite, world: World): Promise<Producer> {
  const router = new Kafka(world.node('producer').host, site.machines)
  const parts = { world, router, history: { place: () => undefined } }
  const producer = new Producer(parts, { transactionalId: null, timeoutMs: 60_000, isVersion2: true })
  await producer.init()
  return producer
}

async function produce(producer: Producer, topic: string, ids: number[]): Promise<void> {
  await producer.send({ topic, partition: 0 }, [ids.map((id) => ({ id, key: 'key', note: '' }))])
}

function longsUpTo(count: number): Buffer {
  const longs = Buffer.alloc(8 * count)
  for (const nth of range(0, count)) longs.writeBigInt64BE(BigInt(nth + 1), 8 * nth)
  return longs
}

for (const [where, options] of Object.entries({
  'the restore of a server': {},
  'the restore of a cluster': { isCluster: true },
  'a rollback': { isCluster: true, database: 'postgres://eu/app' },
}))
  test(
    `lost history: after ${where}, Pravega's lost cuts fail, and the others stay valid`,
    withSite(async (site, { world }) => {
      const kept = new Map<string, string>()
      for (const [name, policy] of Object.entries(KINDS)) {
        await at(site, name).create(policy)
        await at(site, name).write(100)
        kept.set(name, await cutOf(site, name))
      }
      const standby = 'database' in options ? site.standby() : undefined
      if (standby === undefined) await site.backUp('backup')
      const lost: [name: string, cut: string][] = []
      const writeLost = async (name: string): Promise<void> => {
        await at(site, name).write(200)
        lost.push([name, await cutOf(site, name)])
      }
      for (const name of kept.keys()) await writeLost(name)
      await at(site, 'stream').scale(2)
      await writeLost('stream')
      await at(site, 'later').create(ONE)
      await writeLost('later')
      await (standby === undefined ? site.restore('backup') : site.rollBack(standby))

      await at(site, 'stream').scale(2)
      await at(site, 'later').create(ONE)
      for (const name of [...kept.keys(), 'later']) await at(site, name).writeAll(range(300, 304))
      for (const [name, cut] of lost) await rejects(after(site, name, cut), REFUSED, name)
      for (const [name, cut] of kept)
        deepStrictEqual(new Set(await after(site, name, cut)), new Set(range(300, 304)))
      match(String(await readAsPravega(world, site, 'default/plain', 1000, 22)), /was restored/)

      const open = await openSegments(site, 'plain')
      await site.crash()
      await at(site, 'plain').write(400)
      deepStrictEqual(await openSegments(site, 'plain'), open)
    }, options),
  )

test(
  "lost history: transactions and Kafka's producers write nothing to an old segment",
  withSite(async (site, { world }) => {
    const send = async (name: string, ids: number[]): Promise<void> =>
      produce(await producerAt(site, world), name, ids)
    const commit = async (name: string, ids: number[]): Promise<void> => {
      await using transaction = await at(site, name).transaction()
      for (const id of ids) await transaction.write({ id })
      await transaction.commit()
    }
    const writers = Object.entries({ stream: send, topic: send, plain: commit })
    for (const [name, write] of writers) {
      await at(site, name).create(KINDS[name])
      await write(name, [1])
    }
    await site.backUp('backup')
    for (const [name, write] of writers) await write(name, [2])
    const lost = await Promise.all(writers.map(([name]) => cutOf(site, name)))
    await site.restore('backup')
    for (const [nth, [name, write]] of writers.entries()) {
      await write(name, [3, 4])
      await rejects(after(site, name, lost[nth]!), REFUSED, name)
      const values = (await after(site, name, 'head')) as { id: number }[]
      deepStrictEqual(
        values.map(({ id }) => id),
        [1, 3, 4],
      )
    }
  }),
)

test(
  'lost history: a byte stream, a state and the stream of a group keep their segments',
  withSite(async (site, { world }) => {
    const scaling = { metadata: false }
    const several = { metadata: false, scaling: { segments: 2 } }
    const streams: Record<string, [policy: StreamPolicy, data: Buffer, reply: string]> = {
      bytes: [scaling, Buffer.from('not an event at all'), 'data-appended'],
      synchronizer: [several, Buffer.from('00000000000000050000000131', 'hex'), 'data-appended'],
      revisioned: [PLAIN, EVENT, 'data-appended'],
      longs: [scaling, longsUpTo(100), 'data-appended'],
      'length-prefixed': [scaling, EVENT, 'data-appended'],
      events: [several, EVENT, 'segment-is-sealed'],
    }
    for (const [name, [policy, data]] of Object.entries(streams)) {
      await at(site, name).create(policy)
      await appendAsPravega(world, site, `default/${name}`, data)
    }
    const count = async (): Promise<number> => {
      await using state = site.store.state('count', { initial: 0, apply: (sum, next: number) => sum + next })
      return await state.change(() => [1])
    }
    await count()
    await at(site, 'events').group('billing').create()
    await site.backUp('backup')
    await site.restore('backup')
    for (const [name, [, data, reply]] of Object.entries(streams))
      strictEqual(await appendAsPravega(world, site, `default/${name}`, data), reply, name)
    strictEqual(await count(), 2)
    deepStrictEqual(await valuesOf(at(site, 'events').group('billing').reader({ until: 'tail' })), [1])
    for (const name of ['count', '_RGbilling']) deepStrictEqual(await openSegments(site, name), [0n])
  }),
)

test(
  'lost history: an event that strays into a byte stream does not seal it',
  withSite(async (site, { world }) => {
    const streams = Object.entries({
      few: longsUpTo(100),
      many: longsUpTo(100_000),
      zeros: Buffer.alloc(800),
      torn: Buffer.from('00000000000000013100', 'hex'),
    })
    for (const [name, data] of streams) {
      await at(site, name).create(PLAIN)
      await appendAsPravega(world, site, `default/${name}`, data)
    }
    await site.backUp('backup')
    await site.restore('backup')
    for (const [name] of streams) {
      await at(site, name).write(1)
      deepStrictEqual(await openSegments(site, name), [0n], name)
    }
  }),
)

test(
  "lost history: Pravega's writer leaves the only segment of a stream that has had several",
  withSite(async (site, { world }) => {
    await at(site, 'merged').create(PLAIN)
    await at(site, 'merged').scale(2)
    await at(site, 'merged').scale(1)
    await at(site, 'merged').write(1)
    await site.backUp('backup')
    await site.restore('backup')
    const [id] = await openSegments(site, 'merged')
    strictEqual(await appendAsPravega(world, site, 'default/merged', EVENT, id), 'segment-is-sealed')
  }),
)

test('lost history: a crash before the seal lets no write into the old segment', (t) =>
  withSite(async (site, sites) => {
    await at(site, 'stream').create(ONE)
    await at(site, 'stream').write(100)
    await site.backUp('backup')
    await at(site, 'stream').write(200)
    const lost = await cutOf(site, 'stream')
    await site.restore('backup')
    const { do: work } = SegmentWorker.prototype
    let hasStalled = false
    const stalling = t.mock.method(
      SegmentWorker.prototype,
      'do',
      function (this: SegmentWorker, ...call: Parameters<typeof work>) {
        if (call[2].kind !== 'seal-segment') return work.apply(this, call)
        hasStalled = true
        return new Promise(() => undefined)
      },
    )
    const written = at(site, 'stream').writeAll([300, 301])
    await sites.until(() => hasStalled)
    stalling.mock.restore()
    await site.crash()
    await written
    await rejects(after(site, 'stream', lost), REFUSED)
    deepStrictEqual(await after(site, 'stream', 'head'), [100, 300, 301])
  })())

test(
  'lost history: `ifTail` holds across the seal, unless an event lies after the position',
  withSite(async (site) => {
    const tails = new Map<string, Record<'early' | 'kept' | 'lost', string>>()
    const kinds = Object.entries({ ...KINDS, wide: { ...PLAIN, scaling: { segments: 3 } } })
    const write = (name: string, value: number, ifTail?: string): Promise<unknown> =>
      at(site, name).write(value, { key: name === 'wide' ? 'key' : undefined, ifTail })
    for (const [name, policy] of kinds) {
      await at(site, name).create(policy)
      const early = await at(site, name).cut('tail')
      await write(name, 1)
      tails.set(name, { early, kept: await at(site, name).cut('tail'), lost: '' })
    }
    await site.backUp('backup')
    for (const [name, tail] of tails) {
      await write(name, 2)
      tail.lost = await at(site, name).cut('tail')
    }
    await site.restore('backup')
    for (const [name, { early, kept, lost }] of tails) {
      await rejects(write(name, 3, early), { code: 'conflict' }, name)
      await rejects(write(name, 3, lost), { code: 'position-lost' }, name)
      await write(name, 4, kept)
      await rejects(write(name, 5, kept), { code: 'conflict' }, name)
    }
    await site.restore('backup')
    for (const [name, { kept }] of tails) {
      await write(name, 6, kept)
      deepStrictEqual(await after(site, name, 'head'), [1, 6], name)
    }
  }),
)

for (const first of ['the delivery', 'a seal'])
  test(
    `lost history: the inbox of a backup delivers nothing to an old segment, if ${first} comes first`,
    withSite(
      async (site, sites) => {
        await at(site, 'stream').create(ONE)
        const producer = await producerAt(site, sites.world)
        await produce(producer, 'stream', [1])
        turnOffDirectWrites(site.server)
        const broker = await site.server.broker()
        const call = broker.call.bind(broker)
        const held = Promise.withResolvers<void>()
        let isHeld = false
        broker.call = (container, name, request, signal) => {
          if (name !== 'deliver') return call(container, name, request, signal)
          isHeld = true
          return held.promise.then(() => call(container, name, request, signal))
        }
        const producing = produce(producer, 'stream', [2, 3])
        await sites.until(() => isHeld)
        await site.backUp('backup')
        held.resolve()
        await producing
        const lost = await cutOf(site, 'stream')
        await site.restore('backup')
        if (first === 'a seal') await at(site, 'stream').seal()
        await sites.until(async () => (await after(site, 'stream', 'head')).length === 3, 60_000, 5000)
        await rejects(after(site, 'stream', lost), REFUSED)
      },
      { keepsClient: false },
    ),
  )

test(
  'lost history: the new segments do not repeat those of a lost scale',
  withSite(async (site) => {
    await at(site, 'stream').create(ONE)
    await at(site, 'stream').write(100)
    await site.backUp('backup')
    await at(site, 'stream').scale({
      seal: (await at(site, 'stream').segments()).map(({ id }) => id),
      into: [{ low: 0, high: 1 }],
    })
    await at(site, 'stream').write(200)
    const lost = await cutOf(site, 'stream')
    await site.restore('backup')
    await at(site, 'stream').writeAll([300, 301])
    await rejects(after(site, 'stream', lost), REFUSED)
  }),
)

test(
  'lost history: a transaction that was prepared at the backup commits to a new segment',
  withSite(
    async (site) => {
      await at(site, 'stream').create(ONE)
      const transaction = await at(site, 'stream').transaction({ leaseMs: 60_000 })
      await transaction.write(100)
      const id = Buffer.from(transaction.id.replaceAll('-', ''), 'hex')
      const txnId = { highBits: id.readBigInt64BE(0), lowBits: id.readBigInt64BE(8) }
      const named = { streamInfo: streamInfo('default/stream'), txnId }
      await site.controller.pingTransaction({ ...named, lease: 60_000n, prepare: true })
      await site.backUp('backup')
      await at(site, 'stream').write(200)
      const lost = await cutOf(site, 'stream')
      await site.restore('backup')
      await site.controller.commitTransaction({ ...named, writerId: '', timestamp: 0n })
      await at(site, 'stream').transactionStatus(transaction.id)
      deepStrictEqual(await after(site, 'stream', 'head'), [100])
      await rejects(after(site, 'stream', lost), REFUSED)
    },
    { keepsClient: false },
  ),
)

test(
  "lost history: Java's large event is not merged into an old segment",
  withSite(async (site, { world }) => {
    await at(site, 'stream').create({ ...PLAIN, scaling: { segments: 2 } })
    await site.backUp('backup')
    await site.restore('backup')
    const { endpoint: host, port } = await site.controller.getURI({
      streamInfo: streamInfo('default/stream'),
      segmentId: 0n,
    })
    const client = await WireClient.connect(world.node('pravega').host.network, { host, port })
    const request = { requestId: requestIdOf(1), writerId: randomUuid(world.random), delegationToken: '' }
    const target = segmentNameOfId('default', 'stream', 0n)
    const creation = { ...request, kind: 'create-transient-segment', parentSegment: target } as const
    const { segment } = await client.call(creation, 'segment-created')
    await client.call({ ...request, kind: 'setup-append', segment }, 'append-setup')
    const merge = {
      ...request,
      kind: 'merge-segments',
      target,
      source: segment,
      attributeUpdates: [],
    } as const
    await client.call(merge, 'segment-is-sealed')
    client.connection.destroy()
  }),
)

test('lost history: a sealed stream and a mirror refuse a transaction, and keep their segments', async () => {
  await simulate(1, async (world) => {
    const sites = await SimSites.start(world, ['eu', 'us'])
    const [eu, us] = [sites.at('eu'), sites.at('us')]
    await us.store.site('eu').add({ uri: eu.uri })
    await at(eu, 'copied').create(ONE)
    await us.store.mirror('copied').create({ from: 'eu' })
    await at(us, 'sealed').create(PLAIN)
    await at(us, 'sealed').seal()
    const refusal: unknown = await at(us, 'sealed')
      .transaction()
      .catch((error: Error) => error.message)
    await us.backUp('backup')
    await us.restore('backup')
    await rejects(at(us, 'sealed').transaction(), { code: 'stream-sealed', message: refusal })
    const begin = { streamInfo: streamInfo('default/copied'), lease: 60_000n, scaleGracePeriod: 0n }
    await rejects(us.controller.createTransaction(begin), /read-only|mirror/)
    deepStrictEqual(await openSegments(us, 'copied'), [0n])
    await sites.close()
  })
})

test('lost history: a plain stream keeps a segment that is too corrupt to tell what it holds', async () => {
  const { clock, random } = nodeHost()
  const segments = new FakeSegments().connect()
  segments.segmentState = (segment) => Promise.reject(new SegmentError('data-loss', segment, 'A bad sector'))
  const settings = {
    scalingPolicy: fixed(1),
    retentionPolicy: undefined,
    tags: [],
    timestampAggregationTimeout: 0n,
    rolloverSizeBytes: 0n,
  }
  const record: StreamRecord = {
    ...newStream({ settings, firstNumber: 0, nowMs: 0 }),
    state: { kind: 'active' },
  }
  const lostHistory = new LostHistory({ segments, clock, random, restoredEra: () => 7 })
  const next = await lostHistory.leave({ scope: 'default', stream: 'bytes' }, record, { isEvents: true })
  deepStrictEqual(next, { ...record, era: 7 })
})

test(
  "lost history: a sealed stream gives Kafka's producers the same error as before",
  withSite(
    async (site, { world }) => {
      await at(site, 'stream').create(ONE)
      await produce(await producerAt(site, world), 'stream', [1])
      await at(site, 'stream').seal()
      await site.backUp('backup')
      await site.restore('backup')
      await rejects(produce(await producerAt(site, world), 'stream', [2]), { code: Code.POLICY_VIOLATION })
    },
    { keepsClient: false },
  ),
)
