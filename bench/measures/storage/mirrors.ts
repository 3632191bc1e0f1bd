/** Measures a mirror: its lag over a long link, a planned promotion over that link, and catching up on loopback. */
import { createHistogram } from 'node:perf_hooks'
import { setTimeout } from 'node:timers/promises'
import { connect, type Store, type Stream } from 'millrace'
import { startProxy } from '../../../interop/proxy.ts'
import { LOCAL } from '../../../interop/servers/target.ts'
import { type Activity, latency, watchActivity } from '../../activity.ts'
import { streamOf } from '../../clients/client.ts'
import { EventSource, intendedMsOf, KEYS } from '../../clients/events.ts'
import { latenciesOf, recordMs } from '../../clients/latencies.ts'
import { push, Pusher } from '../../clients/pace.ts'
import type { Options } from '../../options.ts'
import type { Figure, Results } from '../../results.ts'
import { MillraceServer } from '../../servers/millrace.ts'
import { check, fill } from '../runs.ts'

const EVENT_BYTES = 1024
const WHERE = { scope: 'bench', stream: 'mirrored', eventBytes: EVENT_BYTES }
const NAME = `${WHERE.scope}/${WHERE.stream}`
const SEGMENTS = 16
const ROUND_TRIP_MS = 80
const BYTES_PER_SECOND = 20e6
const MS_MAX = 120_000

export async function measureMirrors(results: Results, options: Options): Promise<void> {
  const add = results.figuresOf('mirrors')
  add('catching up', 'MB/s', await catchUp(options))
  await overLongLink(options, add)
}

/** Returns MB/s. */
async function catchUp({ checkout, profile }: Options): Promise<number> {
  await using source = await MillraceServer.start({ checkout })
  await using target = await MillraceServer.start({ checkout, profile })
  const events = await fill({ ...WHERE, checkout, uri: source.uri })
  await using store = await connect(target.uri)
  await store.site('eu').add({ uri: source.uri })
  const startMs = performance.now()
  await createMirror(store)
  const tookMs = performance.now() - startMs
  await verify(target.uri, events)
  return (events * EVENT_BYTES) / 1e3 / tookMs
}

/** The writer also uses the link, because the source advertises it. So the lag includes half a round trip more. */
async function overLongLink({ checkout, warmupMs, measureMs }: Options, add: Figure): Promise<void> {
  await using links = new AsyncDisposableStack()
  const link = async (): ReturnType<typeof startProxy> =>
    links.adopt(await startProxy({ roundTripMs: ROUND_TRIP_MS }), (proxy) => proxy.close())
  const [controller, segmentStore] = [await link(), await link()]
  await using source = await MillraceServer.start({
    checkout,
    flags: ['--advertise', `${LOCAL}:${segmentStore.port}`],
  })
  await using target = await MillraceServer.start({ checkout })
  controller.target = portOf(source.uri)
  segmentStore.target = portOf(source.segmentStore)
  await using eu = await connect(source.uri)
  await using us = await connect(target.uri)
  await us.site('eu').add({ uri: `tcp://${LOCAL}:${controller.port}` })
  await eu.site('us').add({ uri: target.uri })
  await streamIn(eu).create({ scaling: { segments: SEGMENTS } })
  await createMirror(us)

  const pusher = new Pusher(streamIn(eu), new EventSource({ eventBytes: EVENT_BYTES, writer: 0 }))
  await pusher.open(KEYS)
  const fromMs = performance.now() + warmupMs
  const lags = createHistogram()
  let isOver = false
  const write = async (): Promise<void> => {
    const perSecond = BYTES_PER_SECOND / EVENT_BYTES
    await push([pusher], { perSecond, times: () => undefined, over: (nowMs) => nowMs > fromMs + measureMs })
    isOver = true
    // The reader stops at this event at the latest.
    await pusher.open(1)
    await pusher.close()
  }
  const read = async (): Promise<void> => {
    let seen = 0
    const signal = AbortSignal.timeout(warmupMs + measureMs + MS_MAX)
    for await (const batch of streamIn(us).read({ signal }).batches()) {
      const nowMs = performance.now()
      for (const { value } of batch)
        if (intendedMsOf(value) >= fromMs) recordMs(lags, nowMs - intendedMsOf(value))
      seen += batch.length
      if (isOver && seen === pusher.source.made) return
    }
    throw new Error(`Only ${seen} of ${pusher.source.made} events reached the mirror`)
  }
  const watch = async (): Promise<Activity> => {
    await setTimeout(warmupMs)
    const watched = watchActivity()
    await setTimeout(measureMs)
    return watched()
  }
  const [activity] = await Promise.all([watch(), write(), read()])
  const { p50, p99 } = latenciesOf(lags)
  add('lag p50 at 20 MB/s and 80 ms', 'ms', latency(p50, activity))
  add('lag p99 at 20 MB/s and 80 ms', 'ms', latency(p99, activity), { activity })

  const startMs = performance.now()
  await us.mirror(NAME).promote()
  await streamIn(us).write(pusher.source.next(0))
  add('planned promotion until the first write', 'ms', performance.now() - startMs)
  await verify(target.uri, pusher.source.made)
}

/** Resolves when the first copy is complete. */
async function createMirror(store: Store): Promise<void> {
  const mirror = store.mirror(NAME)
  await mirror.create({ from: 'eu' })
  for (const endMs = performance.now() + MS_MAX; ; await setTimeout(20)) {
    const [status] = await mirror.status()
    if (status?.state === 'following') return
    if (performance.now() > endMs) throw new Error(`The mirror did not catch up: ${JSON.stringify(status)}`)
  }
}

async function verify(uri: string, events: number): Promise<void> {
  const { problem } = await check({ ...WHERE, uri }, [events])
  if (problem !== undefined) throw new Error(`The mirror failed verification: ${problem}`)
}

function streamIn(store: Store): Stream<Buffer> {
  return streamOf(store, WHERE, SEGMENTS)
}

function portOf(address: string): number {
  return Number(address.split(':').at(-1))
}
