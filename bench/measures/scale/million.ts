/** A million streams with one event each: memory, idle CPU, listings, backup, restart and restore. */
import { hash } from 'node:crypto'
import { join } from 'node:path'
import { setTimeout } from 'node:timers/promises'
import { connect } from 'millrace'
import { startMillrace } from '../../../interop/server.ts'
import { temporaryDirectory } from '../../../interop/servers/directories.ts'
import type { Options } from '../../options.ts'
import type { Results } from '../../results.ts'
import { MillraceServer } from '../../servers/millrace.ts'

const SCOPE = 'bench'
const AT_ONCE = 256
const SAMPLES = 100
/** Longer than an idle server waits before it checkpoints. */
const QUIET_SECONDS = 25
const QUIET_SHARE_MAX = 0.03
const BUSY_SECONDS_MAX = 1000
/** The setting that docs/guide/limits.md gives for a million streams. */
const ENV = { NODE_OPTIONS: '--max-old-space-size=8192' }

export async function measureMillion(results: Results, { streams, measureMs }: Options): Promise<void> {
  using temporary = temporaryDirectory('million')
  const directory = temporary.path
  const backup = join(directory, 'backup')
  const restored = join(directory, 'restored')
  const figure = results.figuresOf('million')
  figure('streams', '', streams)
  {
    await using server = await MillraceServer.start({ directory, env: ENV })
    const creation = await besideWrites(server, () => create(server, streams))
    const createdMs = performance.now()
    figure('created and written', '/s', streams / creation.seconds)
    figure('longest write during creation', 'ms', creation.longestMs)
    figure('charged for a stream', 'B', (await server.metrics('state_bytes'))[0]! / streams)
    const args = ['backup', backup, '--data', join(directory, 'store')]
    const copy = await besideWrites(server, () => startMillrace(args).result())
    figure('backup', 's', copy.seconds)
    figure('longest write during the backup', 'ms', copy.longestMs)
    // The backup runs within this time, since it needs the state before the next checkpoint.
    const busySeconds = ((await untilIdle(server)) - createdMs) / 1000
    figure(`busy after creating ${streams.toLocaleString('en')} streams`, 's', busySeconds)
    figure('resident after creation', 'GB', server.usage().residentBytes / 1e9)
    figure('peak resident during creation', 'GB', server.usage().residentBytesPeak / 1e9)
    await server.kill()
  }
  {
    await using server = await MillraceServer.start({ directory, env: ENV })
    figure('CPU time until ready after a kill', 's', server.usage().cpuSeconds)
    await untilIdle(server)
    figure('CPU time until idle', 's', server.usage().cpuSeconds)
    figure('of a core, idle', '%', await percentOfCore(server, 6 * measureMs))
    figure('a page of a listing', 'ms', await list(server, 1))
    figure('a page, and 50 descriptions', 'ms', await list(server, 50))
    await verify(server, streams)
    figure('resident after the restart', 'GB', server.usage().residentBytes / 1e9)
  }
  const began = performance.now()
  await startMillrace(['restore', backup, '--data', join(restored, 'store')]).result()
  figure('restore', 's', (performance.now() - began) / 1000)
  await using server = await MillraceServer.start({ directory: restored, env: ENV })
  // The backup was taken before the server became idle, so this start replays as much as after a crash under load.
  figure('CPU time until ready after the restore', 's', server.usage().cpuSeconds)
  await verify(server, streams)
}

/** The names arrive in no order, like the ids of real conversations. */
function nameOf(number: number): string {
  return `${SCOPE}/chat-${hash('sha256', `${number}`).slice(0, 16)}`
}

function eventOf(number: number): string {
  return `${number}`.padEnd(100)
}

async function create(server: MillraceServer, streams: number): Promise<void> {
  await using store = await connect(server.uri)
  let next = 0
  const work = async (): Promise<void> => {
    for (let number = next++; number < streams; number = next++)
      await store.stream(nameOf(number)).write(eventOf(number))
  }
  await Promise.all(Array.from({ length: AT_ONCE }, work))
}

/** Times `work`, and the slowest write of another client meanwhile. */
async function besideWrites(
  server: MillraceServer,
  work: () => Promise<unknown>,
): Promise<{ seconds: number; longestMs: number }> {
  await using store = await connect(server.uri)
  const probe = store.stream('probe/writes')
  await probe.write(0)
  const done = new AbortController()
  let longestMs = 0
  const write = async (): Promise<void> => {
    while (!done.signal.aborted) {
      const before = performance.now()
      await probe.write(0)
      longestMs = Math.max(longestMs, performance.now() - before)
      await setTimeout(50)
    }
  }
  const began = performance.now()
  await Promise.all([work().finally(() => done.abort()), write()])
  return { seconds: (performance.now() - began) / 1000, longestMs }
}

/** Waits for checkpoints, compaction and garbage collection. Resolves with the `performance.now()` at which the quiet began. */
async function untilIdle(server: MillraceServer): Promise<number> {
  const looks: { atMs: number; cpuSeconds: number }[] = []
  for (; ; await setTimeout(1000)) {
    const { cpuSeconds } = server.usage()
    const first = looks.at(-QUIET_SECONDS)
    if (first !== undefined && cpuSeconds - first.cpuSeconds < QUIET_SHARE_MAX * QUIET_SECONDS)
      return first.atMs
    if (looks.length === BUSY_SECONDS_MAX) return performance.now()
    looks.push({ atMs: performance.now(), cpuSeconds })
  }
}

async function percentOfCore(server: MillraceServer, ms: number): Promise<number> {
  const before = server.usage().cpuSeconds
  await setTimeout(ms)
  return (100 * (server.usage().cpuSeconds - before)) / (ms / 1000)
}

/** For each of 16 prefixes, the milliseconds to fetch a page of up to 1,000 names and to describe its first streams. */
async function list(server: MillraceServer, described: number): Promise<number[]> {
  await using store = await connect(server.uri)
  const times: number[] = []
  for (const digit of '0123456789abcdef') {
    const began = performance.now()
    let count = 0
    for await (const _ of store.streams({ scope: SCOPE, prefix: `chat-${digit}` }))
      if (++count === described) break
    if (count === 0) throw new Error(`The listing has no stream that begins with chat-${digit}`)
    times.push(performance.now() - began)
  }
  return times
}

/** Reads a sample of the streams, including the last one. */
async function verify(server: MillraceServer, streams: number): Promise<void> {
  await using store = await connect(server.uri)
  for (let number = streams - 1; number >= 0; number -= Math.ceil(streams / SAMPLES)) {
    const events = await Array.fromAsync(
      store.stream(nameOf(number)).read({ until: 'tail' }),
      ({ value }) => value,
    )
    if (events.length !== 1 || events[0] !== eventOf(number))
      throw new Error(`${nameOf(number)} has the wrong events: ${JSON.stringify(events)}`)
  }
}
