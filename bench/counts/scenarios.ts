/** The work that `npm run counts` counts. Each scenario imports the product itself, so that only its own modules are loaded. */
import { ok, strictEqual } from 'node:assert/strict'
import { readdirSync } from 'node:fs'
import { join } from 'node:path'
import { setTimeout } from 'node:timers/promises'
import type { OpenOptions, OpenStore, Stream } from 'millrace'

export interface Counts {
  /** The files that the process has loaded, including those of dependencies. */
  modules: number
  /** The calls of functions in those files. */
  calls: number
  /** In the JavaScript heap. The contents of buffers are outside it. */
  allocatedBytes: number
  /** The writes of frames to the log. Each is an fsync. */
  logWrites: number
  /** The store's reads, writes, fsyncs and other calls of the file system. */
  diskCalls: number
  /** The timers that have fired. The operation has probably waited for them. */
  timers: number
  /** Each marks the whole heap. Short-lived buffers cause them. */
  fullCollections: number
  /** The bytes that scavenges have moved to the old generation. */
  promotedBytes: number
}

export interface Scenario {
  /** How often the operation runs before it is counted, and while it is counted. */
  readonly runs: { readonly warmUp: number; readonly counted: number }
  /** Counts that depend on the machine. */
  readonly unstable?: readonly (keyof Counts)[]
  /** The scenario has only this count. It runs with V8's compilers and its usual young generation, as an application does. */
  readonly collector?: 'fullCollections' | 'promotedBytes'
  /** Gets an empty directory, and returns the operation. */
  prepare(directory: string): Promise<(nth: number) => Promise<unknown>>
}

const EVENT = { customer: 'ada', note: 'x'.repeat(70) }
const KEYED = { key: (event: typeof EVENT) => event.customer }
const RECORDS_PER_FETCH = 100
/** The end of a chunk's name: its offsets and its term. */
const CHUNK = /\d{16}-\d{16}-\d{10}$/
const MANY_STREAMS = 2000
const SHARED_BYTES = {
  encode: (bytes: Uint8Array) => bytes,
  decode: (bytes: Uint8Array) => bytes,
  sharesBytes: true,
}
const BYTES = { key: null, codec: SHARED_BYTES }

async function open(directory: string, options?: OpenOptions): Promise<OpenStore> {
  return (await import('millrace')).open(directory, options)
}

/** A stream's first key takes a transaction, whose clean-up follows 50 ms later. */
async function withUsedKey(directory: string): Promise<Stream> {
  const stream = (await open(directory)).stream('shop/orders')
  await stream.write(EVENT, { idempotencyKey: 'first' })
  await setTimeout(500)
  return stream
}

/** Makes the call for 100 keys at once. */
function hundred(call: (key: string) => Promise<unknown>): Promise<unknown> {
  return Promise.all(Array.from({ length: 100 }, (_, nth) => call(`key ${nth}`)))
}

const openWriteAndRead: Scenario['prepare'] = async (directory) => async (nth) => {
  const store = await open(join(directory, `${nth}`))
  const stream = store.stream('shop/orders', KEYED)
  await stream.write(EVENT)
  strictEqual((await Array.fromAsync(stream.read({ until: 'tail' }))).length, 1)
  await store.close()
}

export const SCENARIOS: Readonly<Record<string, Scenario>> = {
  // What the import allocates depends on the checkout's path and on the length of comments.
  'first open': { runs: { warmUp: 0, counted: 1 }, unstable: ['allocatedBytes'], prepare: openWriteAndRead },
  open: { runs: { warmUp: 2, counted: 5 }, prepare: openWriteAndRead },
  write: {
    runs: { warmUp: 100, counted: 500 },
    async prepare(directory) {
      const stream = (await open(directory)).stream('shop/orders', KEYED)
      return () => stream.write(EVENT)
    },
  },
  'idempotent write': {
    runs: { warmUp: 50, counted: 200 },
    async prepare(directory) {
      const stream = await withUsedKey(directory)
      return (nth) => stream.write(EVENT, { idempotencyKey: `${nth}` })
    },
  },
  '100 idempotent writes': {
    runs: { warmUp: 5, counted: 10 },
    async prepare(directory) {
      const stream = await withUsedKey(directory)
      return (nth) => hundred((key) => stream.write(EVENT, { key, idempotencyKey: `${key} ${nth}` }))
    },
  },
  '100 writes with ifTail': {
    runs: { warmUp: 5, counted: 10 },
    async prepare(directory) {
      const stream = (await open(directory)).stream('shop/orders', { create: {} })
      return () => hundred(async (key) => stream.write(EVENT, { key, ifTail: await stream.cut('tail') }))
    },
  },
  '100 puts and gets': {
    runs: { warmUp: 5, counted: 10 },
    async prepare(directory) {
      const table = (await open(directory)).table('shop/stock')
      return () => hundred((key) => table.put(key, EVENT).then(() => table.get(key)))
    },
  },
  'new stream': {
    runs: { warmUp: 20, counted: 50 },
    async prepare(directory) {
      const store = await open(directory)
      return (nth) => store.stream(`shop/orders-${nth}`, KEYED).write(EVENT)
    },
  },
  'many streams': {
    runs: { warmUp: 100, counted: 500 },
    async prepare(directory) {
      const store = await open(directory)
      const write = (nth: number): Promise<unknown> => store.stream(`shop/orders-${nth}`, KEYED).write(EVENT)
      for (let first = 0; first < MANY_STREAMS; first += 100)
        await Promise.all(Array.from({ length: 100 }, (_, nth) => write(first + nth)))
      return write
    },
  },
  archive: {
    runs: { warmUp: 1, counted: 3 },
    // The wait for the chunk allocates, and the upload's threads decide which writes share an fsync.
    unstable: ['allocatedBytes', 'logWrites', 'diskCalls'],
    async prepare(directory) {
      const archive = join(directory, 'archive')
      const store = await open(join(directory, 'data'), { archive })
      const events = Array.from({ length: 128 }, () => Buffer.alloc(60_000))
      const hasChunk = (name: string): boolean =>
        readdirSync(archive, { recursive: true, encoding: 'utf8' }).some(
          (path) => path.includes(name) && CHUNK.test(path),
        )
      return async (nth) => {
        const stream = store.stream(`shop/clicks-${nth}`, BYTES)
        await stream.writeAll(events)
        await stream.seal()
        // Asking the store all the time would count the speed of the machine.
        do await setTimeout(20)
        while (!hasChunk(`clicks-${nth}`) || (await stream.info()).tiers!.waiting > 0)
      }
    },
  },
  'tail readers': {
    runs: { warmUp: 0, counted: 1 },
    collector: 'fullCollections',
    async prepare(directory) {
      const stream = (await open(directory)).stream('shop/prices', BYTES)
      const event = Buffer.alloc(60_000)
      const readers = Array.from({ length: 50 }, () => stream.read()[Symbol.asyncIterator]())
      const read = (): Promise<unknown> => Promise.all(readers.map((reader) => reader.next()))
      await stream.write(event)
      await read()
      return async () => {
        for (let left = 300; left > 0; left--) await Promise.all([read(), stream.write(event)])
      }
    },
  },
  'bulk writes': {
    runs: { warmUp: 3, counted: 10 },
    collector: 'promotedBytes',
    async prepare(directory) {
      const writer = (await open(directory)).stream('shop/clicks', BYTES).writer()
      const event = Buffer.alloc(100)
      return () => {
        for (let left = 150_000; left > 0; left--) void writer.push(event)
        return writer.flush()
      }
    },
  },
  job: {
    runs: { warmUp: 50, counted: 200 },
    async prepare(directory) {
      const stream = (await open(directory)).stream('shop/emails', KEYED)
      const queue = stream.queue('sending')
      return async () => {
        await stream.write(EVENT)
        const [job] = await queue.receive()
        await job!.ack()
      }
    },
  },
  'HTTP read': {
    runs: { warmUp: 5, counted: 10 },
    // Node's client allocates too.
    unstable: ['allocatedBytes', 'timers'],
    async prepare(directory) {
      const { freePorts } = await import('../../interop/server.ts')
      const [httpPort] = await freePorts(1)
      const store = await open(directory, { listen: { httpPort } })
      await store.stream('shop/orders', KEYED).writeAll(Array<typeof EVENT>(1000).fill(EVENT))
      const url = `http://127.0.0.1:${httpPort}/api/streams/shop/orders/events`
      return async () => (await fetch(url, { headers: { 'accept-encoding': 'identity' } })).arrayBuffer()
    },
  },
  fetch: {
    runs: { warmUp: 50, counted: 200 },
    async prepare(directory) {
      const { nodeHost } = await import('../../src/base/node/host.ts')
      const { KafkaClient, succeeded } = await import('../../src/test-support/kafka/client.ts')
      const { encodeRequest } = await import('../../src/protocol/kafka/codec.ts')
      const { kafkaBrokers } = await open(directory, { listen: { kafkaPort: 0 } })
      const [host = '', port] = kafkaBrokers[0]!.split(':')
      const client = await KafkaClient.connect(nodeHost(), { host, port: Number(port) })
      await client.request('Metadata', 12, { topics: [{ name: 'orders' }], allowAutoTopicCreation: true })
      const batch = Array.from({ length: 10 }, () => ({ key: EVENT.customer, value: JSON.stringify(EVENT) }))
      for (let sent = 0; sent < RECORDS_PER_FETCH; sent += batch.length)
        succeeded(await client.produce('orders', batch))
      // The client neither encodes nor decodes while it is counted, because its work would hide the server's.
      const partitions = [{ partition: 0, fetchOffset: 0, partitionMaxBytes: 1024 * 1024 }]
      const request = Buffer.concat(
        encodeRequest(
          { name: 'Fetch', version: 12, correlationId: 0, clientId: 'counts' },
          { topics: [{ topic: 'orders', partitions }] },
        ),
      )
      return async () =>
        ok((await client.exchange(request)).length > RECORDS_PER_FETCH * batch[0]!.value.length)
    },
  },
}
