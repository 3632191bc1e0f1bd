/** Measures the HTTP API: single events, NDJSON batches, and followers. The clients use plain sockets, to be cheap. */
import { once } from 'node:events'
import { connect as connectSocket, type Socket } from 'node:net'
import { join } from 'node:path'
import { createHistogram } from 'node:perf_hooks'
import { setTimeout as sleep } from 'node:timers/promises'
import { connect, type Store } from 'millrace'
import { Child } from '../../../interop/child.ts'
import { recordMs } from '../../clients/latencies.ts'
import type { Options } from '../../options.ts'
import type { Results } from '../../results.ts'
import { MillraceServer } from '../../servers/millrace.ts'
import { runWorkloads } from '../runs.ts'

const BATCH_EVENTS = 1000
const FOLLOWERS = 2000
const FOLLOWED_PER_SECOND = 20

export async function measureHttp(results: Results, options: Options): Promise<void> {
  const add = results.figuresOf('http')
  const single = { connections: 256, type: 'application/json', body: eventOf(0) }
  const args = [join(import.meta.dirname, '../../servers/empty-route.ts')]
  await using empty = new Child({ name: 'fastify', command: process.execPath, args })
  const emptyRate = await post(String((await empty.event('ready', 60_000))['http']), single, options)
  await empty.kill()
  const singleRate = await withStream(options, 16, (url) => post(`${url}?spread=true`, single, options))
  add('single events', '/s', singleRate)
  add('rate of single events to an empty fastify route', '', singleRate / emptyRate)

  const batchRate = await ndjsonRate(options)
  await runWorkloads(results, ['P4'], { ...options, targets: ['millrace'], clients: ['ts'], pairs: 1 })
  add('events in NDJSON', '/s', batchRate)
  add(
    'rate of NDJSON to P4',
    '',
    batchRate / results.records.findLast((one) => one.record === 'run')!.eventsPerSecond,
  )

  const { p99Ms, bytesEach } = await withStream(options, 1, (...where) => follow(...where, options))
  add('written to read p99 with 2,000 followers', 'ms', p99Ms)
  add('resident for each follower', 'KB', bytesEach / 1000)
}

/** In events per second. */
export async function ndjsonRate(options: Options): Promise<number> {
  const lines = Array.from({ length: BATCH_EVENTS }, (_, key) => `${eventOf(key)}\n`).join('')
  const batches = { connections: 8, type: 'application/x-ndjson', body: lines }
  return BATCH_EVENTS * (await withStream(options, 16, (url) => post(`${url}?key=/key`, batches, options)))
}

/** 1 KiB of JSON. */
function eventOf(key: number): string {
  return `${`{"key":"${key}","text":"`.padEnd(1022, 'x')}"}`
}

async function withStream<T>(
  { checkout }: Options,
  segments: number,
  use: (url: string, store: Store, server: MillraceServer) => Promise<T>,
): Promise<T> {
  await using server = await MillraceServer.start({ checkout })
  await using store = await connect(server.uri)
  await store.stream('bench/events', { key: null }).create({ scaling: { segments } })
  return await use(`${server.http}/api/streams/bench/events/events`, store, server)
}

function open(url: URL): Socket {
  return connectSocket({ host: url.hostname, port: Number(url.port), noDelay: true })
}

/** Sends one request after the other on each connection. Resolves with the requests per second. */
async function post(
  to: string,
  { connections, type, body }: { connections: number; type: string; body: string },
  { warmupMs, measureMs }: Options,
): Promise<number> {
  const url = new URL(to)
  const headers = `Host: ${url.host}\r\nContent-Type: ${type}\r\nContent-Length: ${body.length}`
  const request = Buffer.from(`POST ${url.pathname}${url.search} HTTP/1.1\r\n${headers}\r\n\r\n${body}`)
  const failed = new AbortController()
  let answers = 0
  const sockets = Array.from({ length: connections }, () => {
    const socket = open(url).on('error', (error) => failed.abort(error))
    socket.write(request)
    return socket.on('data', (answer: Buffer) => {
      const text = answer.toString('latin1')
      if (text.startsWith('HTTP') && !text.startsWith('HTTP/1.1 200')) failed.abort(new Error(text))
      if (!text.endsWith('}')) return
      answers++
      socket.write(request)
    })
  })
  try {
    await sleep(warmupMs, undefined, failed)
    const [before, startMs] = [answers, performance.now()]
    await sleep(measureMs, undefined, failed)
    return ((answers - before) * 1000) / (performance.now() - startMs)
  } finally {
    for (const socket of sockets) socket.destroy()
  }
}

async function follow(
  from: string,
  store: Store,
  server: MillraceServer,
  { warmupMs, measureMs }: Options,
): Promise<{ p99Ms: number; bytesEach: number }> {
  const url = new URL(from)
  const events = store.stream<{ atMs: number; text: string }>('bench/events', { key: null })
  const delays = createHistogram()
  const sockets: Socket[] = []
  let measuredFromMs = Infinity
  const add = async (): Promise<void> => {
    const socket = open(url)
    sockets.push(socket)
    socket.write(
      `GET ${url.pathname}?from=tail HTTP/1.1\r\nHost: ${url.host}\r\nAccept: text/event-stream\r\n\r\n`,
    )
    socket.on('data', (text: Buffer) => {
      for (const [, atMs] of text.toString('latin1').matchAll(/"atMs":([\d.]+),/g))
        if (Number(atMs) >= measuredFromMs) recordMs(delays, performance.now() - Number(atMs))
    })
    await once(socket, 'data')
  }
  const write = async (forMs: number): Promise<number> => {
    const [startMs, count] = [performance.now(), Math.ceil((forMs * FOLLOWED_PER_SECOND) / 1000)]
    const writes = []
    for (let nth = 0; nth < count; nth++) {
      // The time at which the event was due, so that a busy client cannot hide a delay.
      const atMs = startMs + (nth * 1000) / FOLLOWED_PER_SECOND
      await sleep(Math.max(atMs - performance.now(), 0) + 1)
      writes.push(events.write({ atMs, text: 'x'.repeat(64) }))
    }
    await Promise.all(writes)
    return count
  }
  try {
    await add()
    await write(1000)
    const { residentBytes } = server.usage()
    while (sockets.length < FOLLOWERS)
      await Promise.all(Array.from({ length: Math.min(50, FOLLOWERS - sockets.length) }, add))
    await write(warmupMs)
    measuredFromMs = performance.now()
    const expected = (await write(measureMs)) * FOLLOWERS
    for (const signal = AbortSignal.timeout(60_000); delays.count < expected; )
      await sleep(100, undefined, { signal })
    return {
      p99Ms: delays.percentile(99) / 1000,
      bytesEach: (server.usage().residentBytes - residentBytes) / FOLLOWERS,
    }
  } finally {
    for (const socket of sockets) socket.destroy()
  }
}
