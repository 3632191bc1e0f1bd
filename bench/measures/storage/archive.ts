/** Tiered storage on MinIO: archiving under load, and reading history. */
import { mkdirSync } from 'node:fs'
import { get } from 'node:http'
import { join } from 'node:path'
import { setTimeout } from 'node:timers/promises'
import { type S3Server, startMinio } from '../../../interop/object-stores/servers.ts'
import { openObjectStore } from '../../../packages/millrace/src/base/node/objects/open.ts'
import { inParallel } from '../../../packages/millrace/src/base/concurrency/queues.ts'
import { parseChunkName } from '../../../packages/millrace/src/segment-store/archive/chunk-format.ts'
import type { ClientResult } from '../../clients/client.ts'
import { toArguments, WORKLOADS, type Workload } from '../../clients/workload.ts'
import type { Options } from '../../options.ts'
import { ownProgram } from '../../program.ts'
import { type Figure, type Results } from '../../results.ts'
import { temporaryDirectory } from '../../servers/directories.ts'
import { MillraceServer } from '../../servers/millrace.ts'
import { usageOf } from '../../servers/process-usage.ts'
import { diskBytesOf } from './retention.ts'
import { check, fill, PROFILES, showProfiles } from '../runs.ts'

const MIB = 1024 ** 2
const LOOK_MS = 250
const MS_MAX = 600_000
const STREAM = { scope: 'bench', stream: 'archived' }
/** Each load writes more than the local size, so its log stays within that size only if the archiver keeps up. */
const LOADS: readonly { workload: Workload; localMiB: number; warmupMs: number; measureMs: number }[] = [
  { workload: { ...WORKLOADS.P4.ts, load: 80e6 / 1024 }, localMiB: 512, warmupMs: 5000, measureMs: 15_000 },
  { workload: WORKLOADS.P6.ts, localMiB: 512, warmupMs: 5000, measureMs: 30_000 },
]
const FULL = { localMiB: 1024, warmupMs: 30_000, measureMs: 120_000 }
const HISTORY = { localMiB: 256, timesLocal: 5, eventBytes: 10 * 1024, reads: 3 }
const DOWNLOADS_AT_ONCE = 8

export async function measureArchive(results: Results, options: Options): Promise<void> {
  const figure = results.figuresOf('archive')
  for (const load of LOADS)
    await results.attempt('archiving', () =>
      measureArchiving(figure, { ...load, ...(options.full ? FULL : {}) }, options),
    )
}

type Load = (typeof LOADS)[number]

async function measureArchiving(figure: Figure, load: Load, options: Options): Promise<void> {
  const without = await write(load, undefined, options)
  await using minio = await startMinio()
  const archived = await write(load, minio, options)
  const name = `${load.workload.segments.toLocaleString('en')} segments`
  figure(`${name}, rate to the planned one`, '', archived.eventsPerSecond / Number(load.workload.load))
  figure(`${name}, largest log to --local-size`, '', archived.logBytesPeak / (load.localMiB * MIB))
  const times = { ackMs: archived.ackMs, ackWithoutMs: without.ackMs }
  figure(`${name}, acknowledged p99 to that without`, '', archived.ackMs.p99 / without.ackMs.p99, times)
  figure(`${name}, CPU time without an archive`, 's/GB', without.cpuSecondsPerGigabyte)
  figure(`${name}, CPU time`, 's/GB', archived.cpuSecondsPerGigabyte, {
    minioCpuSeconds: usageOf([minio.child.pid]).cpuSeconds,
    serverMiBPeak: archived.serverMiBPeak,
    serverWithoutMiBPeak: without.serverMiBPeak,
  })
}

interface Written extends ClientResult {
  readonly logBytesPeak: number
  readonly cpuSecondsPerGigabyte: number
  readonly serverMiBPeak: number
}

async function write(
  load: Load,
  minio: S3Server | undefined,
  { checkout, profile }: Options,
): Promise<Written> {
  const { workload, warmupMs, measureMs } = load
  using directory = temporaryDirectory('archive')
  const tiering = minio === undefined ? {} : settingsFor(minio, load.localMiB)
  await using server = await MillraceServer.start({
    checkout,
    directory: directory.path,
    profile,
    ...tiering,
  })
  const spec = { ...workload, ...STREAM, checkout, uri: server.uri, warmupMs, measureMs }
  await using client = ownProgram('clients/client.ts', toArguments(spec))
  let logBytesPeak = 0
  using _ = setInterval(() => {
    logBytesPeak = Math.max(logBytesPeak, diskBytesOf(join(directory.path, 'store/log')))
  }, LOOK_MS)
  await client.event('measuring', MS_MAX)
  const { cpuSeconds } = await costOf(
    server,
    `${workload.segments}-${minio === undefined ? 'off' : 'on'}`,
    () => client.event('measured', MS_MAX),
  )
  const serverMiBPeak = server.usage().residentBytesPeak / MIB
  const result = (await client.event('result', MS_MAX)) as unknown as ClientResult
  await client.finish(MS_MAX)
  const { problem } = minio === undefined ? result : await check(spec, result.acknowledged)
  if (problem !== undefined) throw new Error(problem)
  const gigabytes = (result.events * workload.eventBytes) / 1e9
  return { ...result, logBytesPeak, serverMiBPeak, cpuSecondsPerGigabyte: cpuSeconds / gigabytes }
}

export async function measureHistory(results: Results, { checkout, full, profile }: Options): Promise<void> {
  const figure = results.figuresOf('history')
  const { eventBytes, timesLocal } = HISTORY
  const { localMiB } = full ? FULL : HISTORY
  const events = Math.ceil((timesLocal * localMiB * MIB) / eventBytes)
  await using minio = await startMinio()
  using directory = temporaryDirectory('history')
  const settings = { checkout, directory: directory.path, profile, ...settingsFor(minio, localMiB) }
  await using server = await MillraceServer.start(settings)
  const where = { ...STREAM, checkout, uri: server.uri, eventBytes }
  await fill(where, events)
  const signal = AbortSignal.timeout(MS_MAX)
  while (diskBytesOf(join(directory.path, 'store/log')) > localMiB * MIB)
    await setTimeout(LOOK_MS, undefined, { signal })
  const [read, downloaded, cpu]: [number[], number[], number[]] = [[], [], []]
  for (let time = 0; time < HISTORY.reads; time++) {
    downloaded.push(await download(minio))
    const { result, cpuSeconds } = await costOf(server, 'reading', () => check(where, [events]))
    if (result.problem !== undefined) throw new Error(result.problem)
    read.push(result.megabytesPerSecond)
    cpu.push(cpuSeconds / ((events * eventBytes) / 1e9))
  }
  const [fetched = 0] = await server.metrics('archive_transferred_bytes_total\\{operation="read"\\}')
  figure('bytes from MinIO to bytes read', '', fetched / (HISTORY.reads * events * eventBytes))
  const values = read.map((rate, time) => rate / downloaded[time]!)
  figure('plain download', 'MB/s', downloaded)
  figure('reading history', 'MB/s', read)
  figure('reading history, CPU time', 's/GB', cpu)
  figure('rate of reading history to a plain download', '', values)
}

function settingsFor({ url, env }: S3Server, localMiB: number): { flags: string[]; env: S3Server['env'] } {
  return { flags: ['--archive', url, '--local-size', `${localMiB}MiB`], env }
}

/** The server's CPU time during `work`. Also saves a profile, if the server has an inspector. */
async function costOf<T>(
  server: MillraceServer,
  name: string,
  work: () => Promise<T>,
): Promise<{ result: T; cpuSeconds: number }> {
  const profiling = await server.profile()
  const before = server.usage()
  const result = await work()
  const cpuSeconds = server.usage().cpuSeconds - before.cpuSeconds
  if (profiling !== undefined) {
    mkdirSync(PROFILES, { recursive: true })
    await profiling.save(join(PROFILES, `archive-${name}-server.cpuprofile`))
    showProfiles(join(PROFILES, `archive-${name}`))
  }
  return { result, cpuSeconds }
}

/** Downloads every chunk by a signed URL, and discards its bytes unchecked. Returns MB/s before compression. */
async function download({ url, env }: S3Server): Promise<number> {
  Object.assign(process.env, env)
  const bucket = await openObjectStore(url)
  const urls: string[] = []
  let bytes = 0
  for await (const { name } of bucket.list('streams/')) {
    const { from, to } = parseChunkName(name)!
    bytes += to - from
    urls.push(await bucket.sign!(name, MS_MAX))
  }
  bucket.close()
  const began = performance.now()
  await inParallel(
    urls,
    DOWNLOADS_AT_ONCE,
    (signed) =>
      new Promise<void>((resolve, reject) => {
        get(signed, (response) => {
          if (response.statusCode !== 200) reject(new Error(`MinIO answered ${response.statusCode}`))
          response.resume().on('end', resolve).on('error', reject)
        }).on('error', reject)
      }),
  )
  return bytes / 1e3 / (performance.now() - began)
}
