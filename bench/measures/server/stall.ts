/** The latency of many small writes on a server that has just had a backlog of large ones. */
import { randomBytes } from 'node:crypto'
import { setTimeout as sleep } from 'node:timers/promises'
import { codecs, connect, type Store, type Stream } from 'millrace'
import { range } from '../../../src/test-support/harness/values.ts'
import type { Options } from '../../options.ts'
import type { Results } from '../../results.ts'
import { MillraceServer } from '../../servers/millrace.ts'

const BULK = { events: 30_000, eventBytes: 100_000, segments: 16 }
const SMALL = { perMs: 20, eventBytes: 1024, streams: 100, segments: 10, keys: 997 }

export async function measureStall(results: Results, options: Options): Promise<void> {
  const { checkout, warmupMs, measureMs } = options
  await using server = await MillraceServer.start({ checkout })
  await using store = await connect(server.uri)
  const streams = await Promise.all(
    range(0, SMALL.streams).map((nth) => newStream(store, `small-${nth}`, SMALL.segments)),
  )
  await writeSmall(streams, warmupMs)
  await using bulk = (await newStream(store, 'bulk', BULK.segments)).writer()
  const event = randomBytes(BULK.eventBytes)
  for (let nth = 0; nth < BULK.events; nth++) await bulk.push(event, { key: `${nth}` })
  await bulk.flush()
  const times = (await writeSmall(streams, 2 * measureMs)).toSorted()
  const figure = results.figuresOf('stall')
  figure('small writes after large ones, p50', 'ms', times[Math.floor(0.5 * times.length)]!)
  figure('small writes after large ones, p99', 'ms', times[Math.floor(0.99 * times.length)]!)
}

async function newStream(store: Store, name: string, segments: number): Promise<Stream<Uint8Array>> {
  const stream = store.stream<Uint8Array>(`bench/${name}`, { codec: codecs.bytes })
  await stream.create({ scaling: { segments } })
  return stream
}

/** Resolves with the time from when each write was due until it was acknowledged. */
async function writeSmall(streams: readonly Stream<Uint8Array>[], ms: number): Promise<Float64Array> {
  const event = randomBytes(SMALL.eventBytes)
  const times = new Float64Array(SMALL.perMs * ms)
  const ended = Promise.withResolvers<void>()
  const startMs = performance.now()
  const sinceDueMs = (nth: number): number => performance.now() - startMs - nth / SMALL.perMs
  let left = times.length
  const write = async (nth: number): Promise<void> => {
    await streams[nth % streams.length]!.write(event, { key: `${nth % SMALL.keys}` })
    times[nth] = sinceDueMs(nth)
    if (--left === 0) ended.resolve()
  }
  const writeAll = async (): Promise<void> => {
    for (let next = 0; next < times.length; await sleep(1))
      for (; next < times.length && sinceDueMs(next) >= 0; next++) write(next).catch(ended.reject)
  }
  await Promise.all([writeAll(), ended.promise])
  return times
}
