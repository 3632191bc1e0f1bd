/** Measures the HTTP API: single events and NDJSON batches. The clients use plain sockets, to be cheap. */
import { connect as connectSocket, type Socket } from 'node:net'
import { join } from 'node:path'
import { setTimeout as sleep } from 'node:timers/promises'
import { connect } from 'millrace'
import { Child } from '../../../scripts/harness/child.ts'
import type { Options } from '../../options.ts'
import type { Results } from '../../results.ts'
import { MillraceServer } from '../../servers/millrace.ts'

const BATCH_EVENTS = 1000

export async function measureHttp(results: Results, options: Options): Promise<void> {
  const add = results.figuresOf('http')
  const single = { connections: 256, type: 'application/json', body: eventOf(0) }
  const args = [join(import.meta.dirname, '../../servers/empty-route.ts')]
  await using empty = new Child({ name: 'fastify', command: process.execPath, args })
  const emptyRate = await post(String((await empty.event('ready', 60_000))['http']), single, options)
  await empty.kill()
  const singleRate = await withStream(options, (url) => post(`${url}?spread=true`, single, options))
  add('single events', '/s', singleRate)
  add('rate of single events to an empty fastify route', '', singleRate / emptyRate)
  add('events in NDJSON', '/s', await ndjsonRate(options))
}

/** In events per second. */
async function ndjsonRate(options: Options): Promise<number> {
  const lines = Array.from({ length: BATCH_EVENTS }, (_, key) => `${eventOf(key)}\n`).join('')
  const batches = { connections: 8, type: 'application/x-ndjson', body: lines }
  return BATCH_EVENTS * (await withStream(options, (url) => post(`${url}?key=/key`, batches, options)))
}

/** 1 KiB of JSON. */
function eventOf(key: number): string {
  return `${`{"key":"${key}","text":"`.padEnd(1022, 'x')}"}`
}

async function withStream<T>({ checkout }: Options, use: (url: string) => Promise<T>): Promise<T> {
  await using server = await MillraceServer.start({ checkout })
  await using store = await connect(server.uri)
  await store.stream('bench/events', { key: null }).create({ scaling: { segments: 16 } })
  return await use(`${server.http}/api/streams/bench/events/events`)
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
