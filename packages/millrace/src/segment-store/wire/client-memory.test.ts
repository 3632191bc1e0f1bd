/** Many clients together take limited memory, and do not stop each other. */
import { deepStrictEqual, ok, strictEqual } from 'node:assert/strict'
import { test, type TestContext } from 'node:test'
import { getHeapStatistics, setFlagsFromString } from 'node:v8'
import { runInNewContext } from 'node:vm'
import type { TokenCheck } from '../../protocol/access/claims.ts'
import { encodeMessage } from '../../protocol/wire/codec.ts'
import { LONG_MIN, type Message } from '../../protocol/wire/commands.ts'
import { requestIdOf } from '../../protocol/wire/request-id.ts'
import { WireClient } from '../../testing/harness/wire-client.ts'
import { MemoryLog } from '../../testing/stores/memory-log.ts'
import { memoryStore } from '../../testing/stores/memory-store.ts'
import { timelessHost } from '../../testing/stores/timeless-host.ts'
import { simulate } from '../../testing/sim/simulate.ts'
import { allDurable, appendTo, WRITER_ID } from '../../testing/stores/segments.ts'
import {
  READ_BYTES_SHORT,
  READS_FEW,
  READS_MAX,
  READS_OF_ALL_MAX,
  UNTAKEN_REPLIES_BYTES_MAX,
  WRITER_SESSION_BYTES,
} from '../limits.ts'
import { BLOCK_BYTES_MAX } from '../log/durable-log.ts'
import type { SegmentStore } from '../segment-store.ts'
import { type SegmentServer, startSegmentServer } from './segment-server.ts'

setFlagsFromString('--expose-gc')
const collectGarbage = runInNewContext('gc') as () => void

const MIB = 1024 * 1024
const inside = { host: 'store.millrace', port: 1 }
const address = { host: 'store.millrace', port: 2 }
const QUIET = 'shop/orders/0.#epoch.0'
const head = { requestId: requestIdOf(1), delegationToken: '' }

interface Setting {
  readonly store: SegmentStore
  readonly log: MemoryLog
  readonly server: SegmentServer
  readonly clients: readonly WireClient[]
  /** Lets the server handle everything that has arrived. */
  turns(): Promise<void>
}

/** Serves so many clients, from a store with 16 MiB of memory unless told otherwise. */
async function serve(
  t: TestContext,
  count: number,
  { tokens, memoryBytesMax = 16 * MIB }: { tokens?: TokenCheck; memoryBytesMax?: number } = {},
): Promise<Setting> {
  const host = timelessHost()
  const { store, log } = memoryStore(host, { memoryBytesMax })
  const server = await startSegmentServer({ host, store, inside })
  t.after(() => server.close())
  await host.network.listen(address, (connection) => server.take(connection, tokens))
  const clients = await Promise.all(
    Array.from({ length: count }, () => WireClient.connect(host.network, address)),
  )
  const turns = async (): Promise<void> => {
    for (let i = 0; i < 8; i++) await new Promise<void>((resolve) => host.clock.defer(resolve))
  }
  return { store, log, server, clients, turns }
}

function createSegment(store: SegmentStore, name: string): void {
  store.containerOf(name).submit({ kind: 'create', name, type: 'stream', attributes: [] })
}

/** Resolves with what each request to it has. */
async function createTable(client: WireClient): Promise<typeof head & { readonly segment: string }> {
  const table = { ...head, segment: 'shop/table/0' }
  await client.call(
    { kind: 'create-table-segment', ...table, sortedDeprecated: false, keyLength: 0, rolloverBytes: 0 },
    'segment-created',
  )
  return table
}

function usedHeap(): number {
  collectGarbage()
  return getHeapStatistics().used_heap_size
}

test('writers of deleted segments take about the memory that they count for', async (t) => {
  const { store, clients, turns } = await serve(t, 20)
  const writers = Array.from({ length: 1000 }, (_, i) => String(i).padEnd(16))
  for (const client of clients)
    for (const writerId of writers) {
      createSegment(store, QUIET)
      await client.call({ kind: 'setup-append', ...head, writerId, segment: QUIET }, 'append-setup')
      store.containerOf(QUIET).submit({ kind: 'delete', name: QUIET, type: 'stream', mustBeEmpty: false })
    }
  await turns()
  const withWriters = usedHeap()
  for (const { connection } of clients) connection.destroy()
  await turns()
  const each = (withWriters - usedHeap()) / (clients.length * writers.length)
  ok(each > 100 && each < 1.5 * WRITER_SESSION_BYTES, `${each} bytes for each writer`)
})

test('large appends that arrive slowly go on together as far as there is room for them', async (t) => {
  const { store, server, clients, turns } = await serve(t, 8)
  for (const [i, client] of clients.entries()) {
    const segment = `shop/orders/${i}.#epoch.0`
    createSegment(store, segment)
    await client.call({ kind: 'setup-append', ...head, writerId: WRITER_ID, segment }, 'append-setup')
  }
  const frame = encodeMessage({
    kind: 'append-block-end',
    writerId: WRITER_ID,
    sizeOfWholeEvents: 0,
    data: Buffer.alloc(MIB),
    eventCount: 1,
    lastEventNumber: 1,
    requestId: requestIdOf(2),
  })
  for (const { connection } of clients) connection.write(frame.subarray(0, 700_000))
  await turns()
  strictEqual(server.stats().pausedConnections, 5)
  for (const { connection } of clients) connection.write(frame.subarray(700_000))
  for (const client of clients) await client.receive('data-appended')
})

/** A read that waits for the first bytes of the segment, unless it has some. */
function readRequest(segment: string, fields: Partial<Message<'read-segment'>> = {}): Buffer {
  return encodeMessage({ kind: 'read-segment', ...head, segment, offset: 0, suggestedLength: MIB, ...fields })
}

test('long names of segments that do not exist are not kept', async (t) => {
  const { clients } = await serve(t, 1)
  const before = usedHeap()
  for (let i = 0; i < 500; i++) {
    const segment = `${i}`.padEnd(60_000, 'x')
    await clients[0]!.call({ kind: 'get-stream-segment-info', ...head, segment }, 'no-such-segment')
  }
  const bytes = (usedHeap() - before) / 500
  ok(bytes < 5000, `each name takes ${bytes} bytes`)
})

test('reads that wait keep no delegation tokens', async (t) => {
  const { store, server, clients, turns } = await serve(t, 1)
  createSegment(store, QUIET)
  const before = usedHeap()
  for (let i = 0; i < 1000; i++)
    clients[0]!.connection.write(readRequest(QUIET, { delegationToken: 'x'.repeat(60_000) }))
  await turns()
  strictEqual(server.stats().reads, 1000)
  const bytes = (usedHeap() - before) / 1000
  ok(bytes < 10_000, `each read takes ${bytes} bytes`)
})

test('all connections together have a limited number of reads open, and beyond it each has a few', async (t) => {
  const { store, server, clients, turns } = await serve(t, 15)
  createSegment(store, QUIET)
  const reads = Buffer.concat(Array.from({ length: READS_MAX }, () => readRequest(QUIET)))
  const [last, slow, ...greedy] = clients as [WireClient, WireClient, ...WireClient[]]
  for (const { connection } of greedy) connection.write(reads)
  await turns()
  strictEqual(server.stats().reads, READS_OF_ALL_MAX)
  strictEqual(greedy.at(-1)!.pending.length, greedy.length * READS_MAX - READS_OF_ALL_MAX)

  last.connection.write(reads.subarray(0, (reads.length / READS_MAX) * 2 * READS_FEW))
  await turns()
  strictEqual(last.pending.length, READS_FEW)

  const busy = 'shop/orders/1.#epoch.0'
  createSegment(store, busy)
  for (const eventNumber of [1, 2])
    appendTo(store.containerOf(busy), busy, { eventNumber, data: Buffer.alloc(MIB) })
  slow.connection.pause()
  for (let i = 0; i < 30; i++) slow.connection.write(readRequest(busy))
  await turns()
  ok(server.stats().reads <= READS_OF_ALL_MAX + 2 * READS_FEW, `${server.stats().reads} reads are open`)
  slow.connection.resume()
  for (let i = 0; i < 30; i++) await slow.receive('segment-read')
  for (const { connection } of clients) connection.destroy()
  await turns()
  strictEqual(server.stats().reads, 0)
})

test('a user with very many reads leaves some to others', async (t) => {
  const tokens: TokenCheck = {
    areNeeded: true,
    check: (name) => ({
      name,
      resource: 'prn::/scope:shop/stream:orders',
      permission: 'read',
      isGood: () => true,
    }),
  }
  const { store, clients, turns } = await serve(t, 14, { tokens })
  createSegment(store, QUIET)
  const readsOf = (user: string, length: number): Buffer => {
    const read = { kind: 'read-segment', ...head, segment: QUIET, offset: 0, suggestedLength: 1 } as const
    return Buffer.concat(Array.from({ length }, () => encodeMessage({ ...read, delegationToken: user })))
  }
  const [honest, ...greedy] = clients as [WireClient, ...WireClient[]]
  for (const { connection } of greedy) connection.write(readsOf('eve', READS_MAX))
  await turns()
  ok(greedy.at(-1)!.pending.length > 0)
  honest.connection.write(readsOf('ann', 100))
  await turns()
  strictEqual(honest.pending.length, 0)
})

test('reads that an append cannot answer are few, and a change of attributes wakes none', async (t) => {
  const { store, server, clients, turns } = await serve(t, 1)
  const [client] = clients as [WireClient]
  const container = store.containerOf(QUIET)
  createSegment(store, QUIET)
  for (let nth = 1; nth <= 100; nth++)
    client.send({ kind: 'read-segment', ...head, segment: QUIET, offset: nth, suggestedLength: 1 })
  await turns()
  deepStrictEqual([server.stats().reads, client.pending.length], [16, 84])

  let looks = 0
  const isCancelled = (): boolean => ++looks < 0
  const read = container.read({
    segment: container.find(QUIET)!,
    offset: 0,
    isCancelled,
    capacity: () => 1,
    capacityGrown: async () => undefined,
  })
  container.submit({ kind: 'policy', name: QUIET, values: [{ id: 'a'.repeat(16), value: 1 }] })
  await allDurable(container)
  await turns()
  strictEqual(looks, 1)
  appendTo(container, QUIET, { eventNumber: 1, data: Buffer.alloc(17) })
  const answer = await read
  ok('release' in answer)
  answer.release()
  while (server.stats().reads > 0) await turns()
})

test('the keys of listings that wait for the disk count as memory of their requests', async (t) => {
  const { server, log, clients, turns } = await serve(t, 1)
  const [client] = clients as [WireClient]
  const table = await createTable(client)
  const entries = Array.from({ length: 100 }, (_, nth) => ({
    key: Buffer.alloc(8000, nth),
    value: Buffer.alloc(1),
    version: LONG_MIN,
  }))
  const put = { kind: 'update-table-entries', ...table, tableSegmentOffset: -1 } as const
  await client.call({ ...put, entries }, 'table-entries-updated')
  log.automatic = false
  const none = Buffer.alloc(0)
  const args = { continuationToken: none, fromKey: none, toKey: none }
  client.send(
    { ...put, entries: entries.slice(0, 1) },
    { kind: 'read-table-keys', ...table, suggestedCount: 100, args },
  )
  await turns()
  ok(server.stats().requestBytes > 800_000, `${server.stats().requestBytes} bytes are open`)
  log.automatic = true
  log.settle()
  await client.receive('table-entries-updated')
  await client.receive('table-keys-read')
})

test('clients that take no replies leave limited memory in these, however many they are, and get all of them later', async (t) => {
  const { store, clients, turns } = await serve(t, 40)
  const busy = 'shop/orders/1.#epoch.0'
  createSegment(store, busy)
  for (const eventNumber of [1, 2])
    appendTo(store.containerOf(busy), busy, { eventNumber, data: Buffer.alloc(MIB) })
  const [honest, ...slow] = clients as [WireClient, ...WireClient[]]
  for (const { connection } of slow) {
    connection.pause()
    for (let i = 0; i < 20; i++) connection.write(readRequest(busy))
  }
  await turns()
  const { replyBytes, replyBytesMax } = store.stats()
  ok(replyBytes <= replyBytesMax + 2 * MIB, `${replyBytes} bytes of replies wait`)
  honest.connection.write(readRequest(busy))
  ok((await honest.receive('segment-read')).data.length > 0)
  for (const client of slow) {
    client.connection.resume()
    for (let i = 0; i < 20; i++) ok((await client.receive('segment-read')).data.length > 0)
  }
  await turns()
  strictEqual(store.stats().replyBytes, 0)
})

test('when clients leave too many small replies untaken, those with most of them are disconnected', async (t) => {
  const { store, server, clients, turns } = await serve(t, 80)
  const [honest, ...deaf] = clients as [WireClient, ...WireClient[]]
  const table = await createTable(honest)
  const entry = { key: Buffer.from('key'), version: LONG_MIN }
  const entries = [{ ...entry, value: Buffer.alloc(15_000) }]
  await honest.call(
    { kind: 'update-table-entries', ...table, entries, tableSegmentOffset: -1 },
    'table-entries-updated',
  )
  const ask = encodeMessage({ kind: 'read-table', ...table, keys: [entry] })
  for (const { connection } of deaf) {
    connection.pause()
    for (let i = 0; i < 80; i++) connection.write(ask)
    await turns()
  }
  const { replyBytes } = store.stats()
  ok(replyBytes <= UNTAKEN_REPLIES_BYTES_MAX, `${replyBytes} bytes of replies wait`)
  const { connections } = server.stats()
  ok(connections > 50 && connections < 80, `${connections} connections are left`)
  honest.connection.write(ask)
  await honest.receive('table-read')
})

test('clients that take no reply for a minute are closed once others wait for the memory', async () => {
  await simulate('untaken', async (world) => {
    const { host } = world.node('server')
    const { store } = memoryStore(host, { memoryBytesMax: 16 * MIB })
    const server = await startSegmentServer({ host, store, inside })
    await host.network.listen({ host: 'server', port: 2 }, (connection) => server.take(connection))
    const segment = 'shop/orders/0.#epoch.0'
    createSegment(store, segment)
    for (let eventNumber = 1; eventNumber <= 4; eventNumber++)
      appendTo(store.containerOf(segment), segment, { eventNumber, data: Buffer.alloc(MIB) })
    const { network } = world.node('client').host
    const clients = await Promise.all(
      Array.from({ length: 6 }, () => WireClient.connect(network, { host: 'server', port: 2 })),
    )
    const read = { kind: 'read-segment', ...head, segment, offset: 0, suggestedLength: 2 * MIB } as const
    for (const client of clients) {
      client.connection.pause()
      client.send(read, read)
    }
    await world.sleep(50_000)
    strictEqual(server.stats().connections, 6)
    await world.sleep(30_000)
    ok(server.stats().connections < 6, `${server.stats().connections} connections`)
    await server.close()
  })
})

test('the requests of a connection that has failed are not carried out', async (t) => {
  const { store, clients, turns } = await serve(t, 1)
  createSegment(store, 'shop/a')
  const [client] = clients
  client!.send(
    {
      kind: 'append-block-end',
      writerId: WRITER_ID,
      sizeOfWholeEvents: 0,
      data: Buffer.alloc(1),
      eventCount: 1,
      lastEventNumber: 1,
      requestId: requestIdOf(2),
    },
    { kind: 'delete-segment', ...head, segment: 'shop/a' },
  )
  await turns()
  ok(store.containerOf('shop/a').find('shop/a') !== undefined)
})

test('a user who takes no replies, on however many connections, does not shorten those of others', async (t) => {
  const tokens: TokenCheck = {
    areNeeded: true,
    check: (name) => ({
      name,
      resource: 'prn::/scope:shop/stream:orders',
      permission: 'read',
      isGood: () => true,
    }),
  }
  const { store, clients, turns } = await serve(t, 40, { tokens, memoryBytesMax: 64 * MIB })
  const busy = 'shop/orders/1.#epoch.0'
  createSegment(store, busy)
  for (const eventNumber of [1, 2])
    appendTo(store.containerOf(busy), busy, { eventNumber, data: Buffer.alloc(MIB) })
  const [honest, late, ...slow] = clients as [WireClient, WireClient, ...WireClient[]]
  for (const { connection } of slow) {
    connection.pause()
    for (let i = 0; i < 20; i++) connection.write(readRequest(busy, { delegationToken: 'eve' }))
  }
  await turns()
  const { replyBytes, replyBytesMax } = store.stats()
  ok(replyBytes > replyBytesMax / 2 && replyBytes < replyBytesMax, `${replyBytes} bytes of replies wait`)
  honest.connection.write(readRequest(busy, { delegationToken: 'alice' }))
  strictEqual((await honest.receive('segment-read')).data.length, MIB)
  late.connection.write(readRequest(busy, { delegationToken: 'eve' }))
  strictEqual((await late.receive('segment-read')).data.length, READ_BYTES_SHORT)
  for (const { connection } of clients) connection.destroy()
  await turns()
  strictEqual(store.stats().replyBytes, 0)
})

test('whoever asks for thousands of single old bytes leaves the disk to others', async (t) => {
  const { store, clients, turns } = await serve(t, 1)
  createSegment(store, QUIET)
  const container = store.containerOf(QUIET)
  for (let i = 1; i <= 15; i++) {
    appendTo(container, QUIET, { eventNumber: i, data: Buffer.alloc(MIB) })
    await allDurable(container)
  }
  const waiting: (() => void)[] = []
  const { read } = MemoryLog.prototype
  t.mock.method(
    MemoryLog.prototype,
    'read',
    async function (this: MemoryLog, ...block: Parameters<typeof read>) {
      await new Promise<void>((resolve) => waiting.push(resolve))
      return read.apply(this, block)
    },
  )
  const client = clients[0]!
  const blocks = 100
  for (let i = 0; i < blocks; i++)
    client.connection.write(readRequest(QUIET, { offset: i * BLOCK_BYTES_MAX, suggestedLength: 1 }))
  await turns()
  ok(waiting.length < 40, `${waiting.length} blocks are read at once`)
  for (let answered = 0; answered < blocks; answered++) {
    while (client.pending.length === 0) {
      waiting.shift()?.()
      await turns()
    }
    strictEqual((await client.receive('segment-read')).data.length, 1)
  }
  for (const go of waiting) go()
})

test('an answer that is held back keeps no request open, and counts as a reply until it is sent or its client has gone', async (t) => {
  const { store, server, clients, turns } = await serve(t, 1)
  const client = clients[0]!
  await client.call({ kind: 'hello', highVersion: 15, lowVersion: 5 }, 'hello')
  const segment = `shop/orders/${'9'.repeat(50_000)}`
  client.send({ kind: 'setup-append', ...head, writerId: WRITER_ID, segment })
  await turns()
  strictEqual(server.stats().requestBytes, 0)
  ok(store.stats().replyBytes > 50_000)
  client.connection.destroy()
  await turns()
  strictEqual(store.stats().replyBytes, 0)
})

test('large answers for many connections at once count before they are encoded', async (t) => {
  const { store, clients, turns } = await serve(t, 41)
  const [honest, ...deaf] = clients as [WireClient, ...WireClient[]]
  const table = await createTable(honest)
  const entry = { key: Buffer.from('key'), version: LONG_MIN }
  let encoded = 0
  const entries = [{ ...entry, value: Buffer.alloc(1_000_000) }]
  await honest.call(
    { kind: 'update-table-entries', ...table, entries, tableSegmentOffset: -1 },
    'table-entries-updated',
  )
  const ask = { kind: 'read-table', ...table, keys: Array.from({ length: 15 }, () => entry) } as const
  const before = process.memoryUsage().arrayBuffers
  for (const client of deaf) {
    client.connection.pause()
    client.send(ask)
  }
  for (let turn = 0; turn < 10; turn++) {
    await new Promise((resolve) => setImmediate(resolve))
    encoded = Math.max(encoded, process.memoryUsage().arrayBuffers - before)
  }
  ok(encoded < 3 * UNTAKEN_REPLIES_BYTES_MAX, `${encoded} bytes were taken`)
  for (const { connection } of deaf) connection.destroy()
  await turns()
  strictEqual((await honest.call(ask, 'table-read')).entries.length, 15)
  await turns()
  strictEqual(store.stats().replyBytes, 0)
})
