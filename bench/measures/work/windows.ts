/** `group.windows()`: its rate against `process()`, the delay of a result in a quiet stream, and the memory of open windows. */
import { strictEqual } from 'node:assert/strict'
import { setTimeout as sleep } from 'node:timers/promises'
import { connect, type Store, type Stream, type WindowsOptions } from 'millrace'
import type { Options } from '../../options.ts'
import type { Figure, Results } from '../../results.ts'
import { MillraceServer } from '../../servers/millrace.ts'

const SEGMENTS = 4
const DEVICES = 1000
/** The backlog of the rates has this many events for each millisecond of `--measure`. */
const EVENTS_PER_MS = 50
const MINUTE_MS = 60_000
const DAY_MS = 86_400_000
/** The grace exceeds the 5 s after which a time counts. It differs by `stepMs`, so that the windows become due at all phases of a worker's timer. */
const QUIET = { streams: 21, sizeMs: 1000, graceMs: 6000, stepMs: 97, idleMs: 3000, timeoutMs: 60_000 }

interface Reading {
  readonly device: string
  readonly atMs: number
  readonly watts: number
}

export async function measureWindows(results: Results, options: Options): Promise<void> {
  const add = results.figuresOf('windows')
  for (const measure of [measureRates, measureDelay, measureOpenWindows]) {
    await using server = await MillraceServer.start({ profile: measure === measureOpenWindows })
    await using store = await connect(server.uri)
    await measure(add, store, options, server)
  }
}

function readingsIn(store: Store, name: string): Stream<Reading> {
  return store.stream<Reading>(`bench/${name}`, {
    key: ({ device }) => device,
    time: ({ atMs }) => new Date(atMs),
    create: { metadata: true, scaling: { segments: SEGMENTS } },
  })
}

async function fill(stream: Stream<Reading>, count: number, make: (nth: number) => Reading): Promise<void> {
  await using writer = stream.writer()
  for (let nth = 0; nth < count; nth++) await writer.push(make(nth))
  await writer.flush()
}

/** Each result has the start of its window as its time. */
function summingInto(totals: Stream<Reading>): Omit<WindowsOptions<Reading, number>, 'sizeMs' | 'graceMs'> {
  return {
    initial: 0,
    add: (watts, { value }) => watts + value.watts,
    onClose: ({ key, start, value }, step) => step.write(totals, { device: key, atMs: +start, watts: value }),
    onUncounted: (_event, _step, reason) => {
      throw new Error(`An event was not counted: ${reason}`)
    },
  }
}

async function sumOf(totals: Stream<Reading>): Promise<number> {
  let sum = 0
  for await (const { value } of totals.read({ until: 'tail' })) sum += value.watts
  return sum
}

/** Each device has a reading a second, so a window has 60. */
export async function fillBacklog(store: Store, count: number): Promise<Stream<Reading>> {
  const readings = readingsIn(store, 'readings')
  const firstMs = Date.now() - DAY_MS
  await fill(readings, count, (nth) => ({ device: `device-${nth % DEVICES}`, atMs: firstMs + nth, watts: 1 }))
  await readings.seal()
  return readings
}

/** Totals the backlog with a new group. Resolves with the events a second. */
export async function rateOfWindows(store: Store, name: string, count: number): Promise<number> {
  const totals = readingsIn(store, name)
  await totals.create()
  let startMs: number | undefined
  await readingsIn(store, 'readings')
    .group(name)
    .windows({
      ...summingInto(totals),
      sizeMs: MINUTE_MS,
      graceMs: MINUTE_MS,
      add: (watts, { value }) => {
        startMs ??= performance.now()
        return watts + value.watts
      },
    })
  const ms = performance.now() - startMs!
  strictEqual(await sumOf(totals), count)
  return (1000 * count) / ms
}

/** Both sides count from their first event until their call resolves. */
async function measureRates(add: Figure, store: Store, { measureMs, pairs }: Options): Promise<void> {
  const count = EVENTS_PER_MS * measureMs
  const readings = await fillBacklog(store, count)

  async function withProcess(name: string): Promise<number> {
    const table = store.table<number>(`bench/${name}`)
    let startMs: number | undefined
    await readings.group(name).process(
      async ({ value }, step) => {
        startMs ??= performance.now()
        await step.update(value.device, (watts = 0) => watts + value.watts)
      },
      { table },
    )
    const ms = performance.now() - startMs!
    strictEqual((await table.get('device-0'))?.value, Math.ceil(count / DEVICES))
    return (1000 * count) / ms
  }

  const withWindows = (name: string): Promise<number> => rateOfWindows(store, name, count)

  await withProcess('process-warmup')
  await withWindows('windows-warmup')
  const [process, windows]: [number[], number[]] = [[], []]
  for (let pair = 0; pair < pairs; pair++) {
    const sides = [
      async () => process.push(await withProcess(`process-${pair}`)),
      async () => windows.push(await withWindows(`windows-${pair}`)),
    ]
    for (const side of pair % 2 === 0 ? sides : sides.toReversed()) await side()
  }
  const ratios = windows.map((rate, pair) => rate / process[pair]!)
  add('events of process()', '/s', process)
  add('events of windows()', '/s', windows)
  add('rate to process()', '', ratios)
}

/** Each stream has idle workers, and gets one event. The time ends when a reader has the result of the last stage. */
export async function measureDelay(
  add: Figure,
  _store: Store,
  _options: unknown,
  { uri }: MillraceServer,
): Promise<void> {
  for (const [stages, name] of [
    [1, ''],
    [3, ' of three stages'],
  ] as const) {
    const delays = await Promise.all(
      Array.from({ length: QUIET.streams }, (_, nth) => delayOf(uri, stages, nth)),
    )
    add(`from the end and grace to the result${name}, median`, 'ms', delays)
    add(`from the end and grace to the result${name}, slowest`, 'ms', Math.max(...delays))
  }
}

/** Three stages are a `process()`, a `windows()` with the grace, and one without. */
async function delayOf(uri: string, stages: 1 | 3, nth: number): Promise<number> {
  // Each pipeline is a program of its own. Stages that start on one store check each other until their first results.
  await using store = await connect(uri)
  const streams = Array.from({ length: stages + 1 }, (_, at) =>
    readingsIn(store, `quiet-${stages}-${nth}-${at}`),
  )
  await Promise.all(streams.map((stream) => stream.create()))
  const { sizeMs } = QUIET
  const graceMs = QUIET.graceMs + nth * QUIET.stepMs
  const stop = new AbortController()
  const { signal } = stop
  function work(at: number): Promise<void> {
    const [input, output] = [streams[at]!, streams[at + 1]!]
    const group = input.group(`quiet-${stages}-${nth}-${at}`)
    if (stages === 3 && at === 0)
      return group.process(({ value }, step) => step.write(output, value), { signal })
    return group.windows({ ...summingInto(output), sizeMs, graceMs: at === 2 ? 0 : graceMs, signal })
  }
  const working = Promise.all(Array.from({ length: stages }, (_, at) => work(at)))
  try {
    await Promise.race([working, sleep(QUIET.idleMs)])
    await streams[0]!.write({ device: 'oven', atMs: Date.now(), watts: 1 })
    const totals = streams[stages]!
    await using results = totals.read({ signal: AbortSignal.timeout(QUIET.timeoutMs) })
    for await (const { value } of results) return Date.now() - value.atMs - sizeMs - graceMs
    throw new Error(`${totals.name} got no result`)
  } finally {
    stop.abort()
    await working
  }
}

/** Each device has one window. The baseline is the same server with the events, before the group has read them. */
async function measureOpenWindows(
  add: Figure,
  store: Store,
  { windows: count }: Options,
  server: MillraceServer,
): Promise<void> {
  const [readings, totals] = [readingsIn(store, 'readings'), readingsIn(store, 'totals')]
  const atMs = Date.now()
  await fill(readings, count, (nth) => ({ device: `device-${nth}`, atMs, watts: 1 }))
  await totals.create()
  async function secondsOf(until?: 'tail'): Promise<number> {
    const startMs = performance.now()
    await readings
      .group('open')
      .windows({ ...summingInto(totals), sizeMs: MINUTE_MS, graceMs: DAY_MS, until })
    return (performance.now() - startMs) / 1000
  }
  const windows = `${count.toLocaleString('en-US')} windows`

  const before = await server.liveMemory()
  add(`opening ${windows}`, 's', await secondsOf('tail'))
  const open = await server.liveMemory()
  strictEqual(await sumOf(totals), 0)
  add(`server's heap for ${windows}`, 'MB', (open.heapUsed - before.heapUsed) / 1e6)
  add("growth of the server's buffers, with its cache", 'MB', (open.external - before.external) / 1e6)

  await readings.seal()
  add(`closing ${windows}`, 's', await secondsOf())
  add("server's heap that remains", 'MB', ((await server.liveMemory()).heapUsed - before.heapUsed) / 1e6)
  strictEqual(await sumOf(totals), count)
}
