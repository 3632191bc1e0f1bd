/**
 * `node bench/postgres/run.ts [--seconds 10] [--pairs 3] [--minutes 20] [NAME...]`: measures a cluster on PostgreSQL, all on one
 * server. bench/README.md describes the parts.
 */
import assert from 'node:assert/strict'
import { readFileSync } from 'node:fs'
import { setTimeout as sleep } from 'node:timers/promises'
import { parseArgs } from 'node:util'
import { Cluster } from '../../interop/cluster/nodes.ts'
import { startMinio } from '../../interop/object-stores/servers.ts'
import { Postgres } from '../../interop/postgres/server.ts'
import { freePorts, ServerProcess } from '../../interop/server.ts'
import { makeDirectory, temporaryDirectory } from '../../interop/servers/directories.ts'
import { choose } from '../../interop/suite.ts'
import { tuneCollector } from '../../src/cli/v8-settings.ts'
import { codecs, connect, type Store, type Stream } from '../../src/index.ts'
import { endOnSignals, within } from '../../scripts/harness/child.ts'
import { needNodePackages } from '../../scripts/harness/programs.ts'
import { until } from '../../scripts/harness/wait.ts'
import { median } from '../activity.ts'
import { drain } from '../measures/work/queues.ts'
import { ownProgram } from '../program.ts'
import { BODIES, EVENTS, JOBS, medianMsOf, nextBody, SMALL_BYTES, type Written, writeFor } from './loads.ts'
import { startPipeline } from './pipeline.ts'

const DATABASE = 'bench'
const SEGMENTS = 16
const TICK_MICROSECONDS = 10_000
const RUN_MS_MAX = 600_000
const SIZE = { bytesPerSecond: 5e6, batch: 100, samples: 40 }

const { values, positionals } = parseArgs({
  allowPositionals: true,
  options: {
    seconds: { type: 'string', default: '10' },
    pairs: { type: 'string', default: '3' },
    minutes: { type: 'string', default: '20' },
  },
})
const [seconds, pairs, minutes] = [Number(values.seconds), Number(values.pairs), Number(values.minutes)]
if (!(seconds > 0 && pairs >= 1 && minutes > 0)) {
  console.error('--seconds, --pairs and --minutes must be positive numbers')
  process.exit(2)
}
const parts = choose(
  Object.entries({
    latency,
    random: () => events('random'),
    json: () => events('json'),
    jobs,
    pipeline,
    size,
    'fail-over': failOver,
  }).map(([name, run]) => ({
    name,
    run,
  })),
  positionals,
)

endOnSignals()
tuneCollector()
await needNodePackages(import.meta.dirname)
// The servers keep their data in the temporary directory.
process.env['TMPDIR'] = makeDirectory('postgres')
let postgres = await Postgres.start()
console.log(`PostgreSQL ${await postgres.sql('SHOW server_version')}, with its default settings`)
try {
  for (const part of parts) {
    console.log(part.name)
    await part.run()
  }
} finally {
  await postgres[Symbol.asyncDispose]()
}
process.exit()

async function latency(): Promise<void> {
  const ratio = await compare('latency', 'ms', { 'INSERT with its commit': {} }, async (store) => {
    const stream = await streamIn(store, 1)
    return medianMsOf(seconds, () => stream.write(nextBody(SMALL_BYTES), { key: '0' }))
  })
  report(`one write takes ${show(ratio)} times as long as an INSERT`)
}

async function events(bodies: keyof typeof BODIES): Promise<void> {
  const inserts = async (rows: number): Promise<Costs> => {
    const url = await emptyDatabase()
    return costsOf(() => runBaseline(url, { name: 'events', rows, bodies }))
  }
  const sides = Object.entries({
    Millrace: () => onNode((store) => writeEvents(store, BODIES[bodies])),
    'INSERTs of 100 rows': () => inserts(100),
    'INSERTs of 1,000 rows': () => inserts(EVENTS.batch),
  }).map(([title, run]) => ({ title, run, runs: [] as Costs[] }))
  for (let pair = 0; pair < pairs; pair++)
    for (const side of pair % 2 === 0 ? sides : sides.toReversed()) side.runs.push(await side.run())
  for (const [field, what, best] of [
    ['perSecond', 'sustained events a second', Math.max],
    ['walBytes', 'bytes of WAL per event', Math.min],
    ['cpuMicroseconds', "µs of the database's CPU time per event", Math.min],
  ] as const) {
    const [ours, ...theirs] = sides.map(({ runs }) => runs.map((run) => run[field]))
    const ratio = median(ours!.map((own, pair) => own / best(...theirs.map((figures) => figures[pair]!))))
    const figures = [ours!, ...theirs].map((one, nth) => `${sides[nth]!.title} ${show(median(one))}`)
    report(`${what}: ${show(ratio)} times the better INSERTs (${figures.join('; ')})`)
  }
}

async function writeEvents(store: Store, body: () => Buffer): Promise<Costs> {
  const stream = await streamIn(store, SEGMENTS)
  const writers = Array.from({ length: EVENTS.writers }, () => stream.writer())
  const writeBatch = async (nth: number): Promise<number> => {
    await push(writers[nth]!, EVENTS.batch, body)
    await writers[nth]!.flush()
    return EVENTS.batch
  }
  // The database also gets the chunks. A short run would leave most of them for later.
  const archiveAll = async (): Promise<void> => {
    await stream.update({ tiering: { archiveAfterMs: 0 } })
    await until('all is archived', async () => (await stream.info()).tiers!.waiting === 0)
    await stream.update({ tiering: { archiveAfterMs: RUN_MS_MAX } })
  }
  const costs = await costsOf(() => writeFor(seconds, writeBatch, archiveAll))
  assert.equal(await countOf(stream), costs.events)
  return costs
}

/** The WAL and the CPU time are per event. */
interface Costs extends Written {
  readonly walBytes: number
  readonly cpuMicroseconds: number
}

async function costsOf(write: () => Promise<Written>): Promise<Costs> {
  const position = await postgres.sql('SELECT pg_current_wal_lsn()')
  const ticks = databaseTicks()
  const written = await write()
  const cpuMicroseconds = (TICK_MICROSECONDS * (databaseTicks() - ticks)) / written.events
  const walBytes = Number(await postgres.sql(`SELECT pg_current_wal_lsn() - '${position}'`)) / written.events
  return { ...written, walBytes, cpuMicroseconds }
}

/** The CPU time of all of the server's processes. The postmaster's own count includes those that have ended. */
function databaseTicks(): number {
  const postmaster = Number.parseInt(readFileSync(`${postgres.data}/postmaster.pid`, 'utf8'), 10)
  for (;;)
    try {
      const children = readFileSync(`/proc/${postmaster}/task/${postmaster}/children`, 'utf8').match(/\d+/g)!
      return [postmaster, ...children]
        .flatMap((pid) => readFileSync(`/proc/${pid}/stat`, 'utf8').split(') ')[1]!.split(' ').slice(11, 15))
        .reduce((sum, ticks) => sum + Number(ticks), 0)
    } catch (error) {
      // A process has ended meanwhile.
      if (!['ENOENT', 'ESRCH'].includes((error as NodeJS.ErrnoException).code!)) throw error
    }
}

async function jobs(): Promise<void> {
  // The second worker makes up for the jobs that ours prefetches.
  const baselines = { 'pg-boss with one batch of 50': { workers: 1 }, 'pg-boss with two': { workers: 2 } }
  const ratio = await compare('jobs', '/s', baselines, async (store) => {
    const stream = store.stream<string>('bench/jobs', { create: { scaling: { segments: 1 } } })
    const count = JOBS.backlogPerSecond * seconds
    await drain(stream, count / 2)
    return count / (await drain(stream, count))
  })
  report(`jobs have ${show(ratio)} times the rate of the faster pg-boss`)
}

async function pipeline(): Promise<void> {
  const position = (): Promise<string> => postgres.sql('SELECT pg_current_wal_lsn(), pg_current_xact_id()')
  await onNode(async (store) => {
    await using running = await startPipeline(store)
    await running.write(seconds)
    const [lsn, transaction] = (await position()).split('|')
    const delays = await running.write(3 * seconds)
    const row = await postgres.sql(`SELECT pg_current_wal_lsn() - '${lsn}', pg_current_xact_id()`)
    const [bytes, last] = row.split('|').map(Number) as [number, number]
    report(`${show(bytes / 3000 / seconds)} KB of WAL a second`)
    report(`${show((last - Number(transaction)) / 3 / seconds)} commits a second`)
    report(
      `an output is read ${show(median(delays))} ms after its input, at most ${show(Math.max(...delays))}`,
    )
  })
}

async function size(): Promise<void> {
  using directory = temporaryDirectory('nodes')
  await using minio = await startMinio()
  const args = ['--cluster', await emptyDatabase(), '--archive', `${minio.url}/chunks`]
  await using cluster = await Cluster.start({ directory: directory.path, args, env: minio.env })
  await cluster.untilServedBy()
  await using store = await connect(cluster.uri)
  await using writer = (await streamIn(store, SEGMENTS)).writer()
  const [startMs, totalMs] = [performance.now(), minutes * 60_000]
  const sleepUntil = (ms: number): Promise<void> => sleep(Math.max(0, startMs + ms - performance.now()))
  const write = async (): Promise<number> => {
    let bytes = 0
    for (; performance.now() < startMs + totalMs; await sleepUntil((1000 * bytes) / SIZE.bytesPerSecond)) {
      await push(writer, SIZE.batch)
      bytes += SIZE.batch * EVENTS.bytes
    }
    await writer.flush()
    return (1000 * bytes) / (performance.now() - startMs)
  }
  const sizes: number[] = []
  const sample = async (): Promise<void> => {
    for (let nth = 1; nth <= SIZE.samples; nth++) {
      await sleepUntil((nth * totalMs) / SIZE.samples)
      const row = await postgres.sql(`SELECT pg_database_size('${DATABASE}'), sum(size) FROM pg_ls_waldir()`)
      const [bytes, wal] = row.split('|').map(Number) as [number, number]
      sizes.push(bytes)
      console.log(
        `  ${show((nth * minutes) / SIZE.samples)} min: ${show(bytes / 1e6)} MB, and ${show(wal / 1e6)} MB of WAL`,
      )
    }
  }
  const [rate] = await Promise.all([write(), sample()])
  const peak = Math.max(...sizes)
  const growth = peak / Math.max(...sizes.slice(0, 0.75 * SIZE.samples))
  report(`the load was ${show(rate / 1e6)} MB/s`)
  report(`the database had at most ${show(peak / 1e6)} MB in ${minutes} min`)
  report(`the last quarter raised that peak ${show(growth)} times`)
}

async function failOver(): Promise<void> {
  for (const isSynchronous of [true, false]) {
    const times: number[] = []
    for (let nth = 0; nth < pairs; nth++) times.push(await promotionSeconds(isSynchronous))
    const standby = isSynchronous ? 'a synchronous standby' : 'a standby that is behind'
    report(`writes work ${times.map(show).join(', ')} s after the promotion of ${standby}`)
  }
}

/** From the call of `pg_promote` until a running client has written to all segments. The standby becomes `postgres`. */
async function promotionSeconds(isSynchronous: boolean): Promise<number> {
  using directory = temporaryDirectory('nodes')
  await emptyDatabase()
  await using primary = postgres
  postgres = await primary.standby({ isSynchronous })
  const url = `postgres://postgres@127.0.0.1:${primary.port},127.0.0.1:${postgres.port}/${DATABASE}`
  await using cluster = await Cluster.start({
    directory: directory.path,
    args: ['--cluster', url, '--accept-async-standby'],
  })
  await cluster.untilServedBy()
  await using store = await connect(cluster.uri)
  const writer = (await streamIn(store, SEGMENTS)).writer()
  const write = (): Promise<unknown> => push(writer, EVENTS.batch).then(() => writer.flush())
  await write()
  await postgres.catchUp()
  if (!isSynchronous) await postgres.fallBehind()
  await write()
  await primary.crash()
  const promote = async (): Promise<number> => {
    // A failure takes time to detect, in which the nodes and the client back off.
    await sleep(1000 * seconds)
    const startMs = performance.now()
    await postgres.promote()
    return startMs
  }
  const [startMs] = await Promise.all([promote(), within(RUN_MS_MAX, 'a write', write())])
  return (performance.now() - startMs) / 1000
}

/** Runs all sides in each pair, in alternating order. Returns the median ratio of one node to the highest baseline. */
async function compare(
  name: string,
  unit: string,
  baselines: Readonly<Record<string, object>>,
  measure: (store: Store) => Promise<number>,
): Promise<number> {
  const ours = { title: 'Millrace', figures: [] as number[], run: () => onNode(measure) }
  const theirs = Object.entries(baselines).map(([title, variant]) => ({
    title,
    figures: [] as number[],
    run: async () => runBaseline<number>(await emptyDatabase(), { name, ...variant }),
  }))
  const sides = [ours, ...theirs]
  for (let pair = 0; pair < pairs; pair++)
    for (const side of pair % 2 === 0 ? sides : sides.toReversed()) side.figures.push(await side.run())
  for (const { title, figures } of sides)
    console.log(`  ${title}: ${show(median(figures))} ${unit} (${figures.map(show).join('; ')})`)
  return median(
    ours.figures.map((own, pair) => own / Math.max(...theirs.map(({ figures }) => figures[pair]!))),
  )
}

async function onNode<T>(measure: (store: Store) => Promise<T>): Promise<T> {
  using directory = temporaryDirectory('node')
  const args = ['--cluster', await emptyDatabase(), '--peer-port', `${(await freePorts(1))[0]}`]
  await using node = new ServerProcess({ data: directory.path, args })
  await using store = await connect(await node.ready)
  return await measure(store)
}

async function runBaseline<T>(url: string, settings: object): Promise<T> {
  await using child = ownProgram('postgres/baselines.js', [JSON.stringify({ ...settings, url, seconds })])
  return (await child.event('result', RUN_MS_MAX))['value'] as T
}

/** Returns its URL. No run pays for the vacuum or the checkpoint of the one before. */
async function emptyDatabase(): Promise<string> {
  await postgres.sql(`DROP DATABASE IF EXISTS ${DATABASE} WITH (FORCE)`)
  await postgres.sql(`CREATE DATABASE ${DATABASE}`)
  await postgres.sql('CHECKPOINT')
  return new URL(DATABASE, postgres.url).href
}

async function streamIn(store: Store, segments: number): Promise<Stream<Uint8Array>> {
  const stream = store.stream<Uint8Array>('bench/events', { codec: codecs.bytes })
  await stream.create({ scaling: { segments } })
  return stream
}

async function push(
  writer: ReturnType<Stream<Uint8Array>['writer']>,
  count: number,
  body = BODIES.random,
): Promise<void> {
  for (let key = 0; key < count; key++) await writer.push(body(), { key: `${key}` })
}

async function countOf(stream: Stream<Uint8Array>): Promise<number> {
  let count = 0
  for await (const batch of stream.read({ until: 'tail' }).batches()) count += batch.length
  return count
}

function report(result: string): void {
  console.log(`  ${result}`)
}

function show(figure: number): string {
  return figure.toLocaleString('en', { maximumSignificantDigits: 3 })
}
