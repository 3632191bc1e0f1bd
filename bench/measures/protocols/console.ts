/** Measures what an open console costs a server with 10,000 streams, of which 100 get an event every second. */
import { setTimeout } from 'node:timers/promises'
import { connect } from 'millrace'
import { inParallel } from '../../../packages/millrace/src/base/concurrency/queues.ts'
import type { Activity } from '../../../packages/millrace/src/protocol/admin/activity.ts'
import { buildConsole } from '../../../scripts/build-console.ts'
import type { Results } from '../../results.ts'
import { MillraceServer } from '../../servers/millrace.ts'
import { measurePages } from './console-page.ts'

const STREAMS = 10_000
const ACTIVE = 100
const GROUPS = 10
const POLL_MS = 2000
/** After the streams are created, V8 compacts its heap once within two minutes, with or without a console. */
const WARMUP_MS = 120_000
const WATCH_MS = 60_000

export async function measureConsole(results: Results): Promise<void> {
  buildConsole()
  await using server = await MillraceServer.start()
  await using store = await connect(server.uri)
  const streams = Array.from({ length: STREAMS }, (_, nth) =>
    store.stream<number>(`bench/s${nth}`, { key: null }),
  )
  await inParallel(streams, 16, async (stream) => void (await stream.create({ scaling: { segments: 1 } })))
  for (const [nth, stream] of streams.slice(0, GROUPS).entries()) await stream.group(`g${nth}`).create()

  let activity: Activity | undefined
  const poll = async (): Promise<void> => {
    const response = await fetch(`${server.http}/api/activity?since=${activity?.totals?.timeMs ?? 0}`)
    activity = (await response.json()) as Activity
    if (activity.streams.total !== STREAMS)
      throw new Error(`The console shows ${activity.streams.total} streams`)
  }
  /** The server's CPU time, in percent of a core. */
  const percentOver = async (ms: number, work?: () => Promise<void>): Promise<number> => {
    const [before, startMs] = [server.usage().cpuSeconds, performance.now()]
    for (let second = 0; second * 1000 < ms; second++) {
      const writes = streams.slice(0, ACTIVE).map((stream) => stream.write(second))
      await Promise.all([setTimeout(1000), ...writes, (second * 1000) % POLL_MS === 0 ? work?.() : undefined])
    }
    return (100_000 * (server.usage().cpuSeconds - before)) / (performance.now() - startMs)
  }
  await percentOver(WARMUP_MS, poll)
  // On both sides, because the server still gets faster.
  const before = await percentOver(WATCH_MS / 2)
  const open = await percentOver(WATCH_MS, poll)
  const closed = (before + (await percentOver(WATCH_MS / 2))) / 2
  const figure = results.figuresOf('console')
  figure('of a core for an open console', '%', open - closed, { open, closed })
  figure('interval of the lists', 'ms', activity!.intervalMs)
  await measurePages(results, `${server.http}`, store)
}
