/** Runs the workloads in pairs, against Millrace, Pravega, Kafka and NATS, so that their results can be compared. */
import { mkdirSync, readFileSync } from 'node:fs'
import { basename, join } from 'node:path'
import { CACHE, ROOT } from '../../interop/servers/directories.ts'
import { KAFKA_PROJECT, startKafka } from '../../interop/servers/kafka.ts'
import { needNats, startNats } from '../../interop/servers/nats.ts'
import { fetchPravega, startPravega } from '../../interop/servers/pravega.ts'
import { type Usage, usageOf } from '../../interop/servers/process-usage.ts'
import type { Target } from '../../interop/servers/target.ts'
import { Child } from '../../scripts/harness/child.ts'
import { buildJava } from '../../scripts/harness/java.ts'
import { needNodePackages } from '../../scripts/harness/programs.ts'
import { type Activity, voidReasonOf, watchActivity } from '../activity.ts'
import type { ClientResult } from '../clients/client.ts'
import { javaCommand, PROJECT } from '../clients/java.ts'
import { kafkaLoad } from '../clients/kafka.ts'
import {
  AT_FULL_SPEED,
  type RunSpec,
  streamsOf,
  toArguments,
  type Workload,
  WORKLOADS,
  type WorkloadName,
} from '../clients/workload.ts'
import { type ClientName, type Options, type TargetName, WITH_NATS } from '../options.ts'
import { ownProgram } from '../program.ts'
import type { Results, RunRecord } from '../results.ts'
import { dropPageCache, loadNow, settleDisk } from '../servers/machine.ts'
import { MillraceServer, startSink } from '../servers/millrace.ts'
import { selfTimes, type CpuProfile } from '../servers/profile.ts'
import { measureDisk } from './limits.ts'

const MIB = 1024 ** 2
const SCOPE = 'bench'
const DISK_MS = 2000
const START_MS_MAX = 120_000
/** Time for the last acknowledgements and, with a reader, the last events. */
const END_MS_MAX = 120_000
const CHECK_MS_MAX = 300_000
const FILL_MS_MAX = 600_000
const PROFILE_LINES = 15
export const PROFILES: string = join(CACHE, 'profiles')

export async function runWorkloads(
  results: Results,
  names: readonly WorkloadName[],
  options: Options,
): Promise<void> {
  const { clients, targets } = options
  const java = clients.includes('java')
  const pravegaClient =
    java &&
    targets.some((target) => target !== 'kafka' && target !== 'nats') &&
    names.some((name) => ofPravega(name) !== undefined)
  if (pravegaClient) await buildJava(PROJECT)
  const pravega = pravegaClient && targets.includes('pravega')
  if (pravega) await fetchPravega()
  const kafka = java && targets.includes('kafka') && names.some((name) => AT_FULL_SPEED.includes(name))
  if (kafka) await buildJava(KAFKA_PROJECT)
  const ofNats = names.filter((name) => WITH_NATS.some((part) => part === name))
  const nats = clients.includes('ts') && targets.includes('nats') && ofNats.length > 0
  if (nats) {
    await needNats()
    await needNodePackages(join(ROOT, 'bench/nats'))
  }
  for (let pair = 0; pair < options.pairs; pair++) {
    const ours = async (): Promise<void> => {
      const load = loadNow()
      if (options.against === undefined)
        results.add({ record: 'limits', pair, load, ...(await measureDisk(CACHE, DISK_MS)) })
      await runOurs(results, names, { ...options, pair })
    }
    const sides = [
      ...(pravega ? [() => runPravega(results, names, { ...options, pair })] : []),
      ...(kafka ? [() => runKafka(results, names, { ...options, pair })] : []),
      ...(nats ? [() => runNats(results, ofNats, { ...options, pair })] : []),
      ours,
    ]
    // The order alternates, since the first run may leave the machine in a different state.
    for (const side of pair % 2 === 0 ? sides : sides.toReversed()) await side()
  }
}

const OURS: readonly TargetName[] = ['millrace', 'tls']

type PairOptions = Options & { readonly pair: number }

async function runOurs(
  results: Results,
  names: readonly WorkloadName[],
  options: PairOptions,
): Promise<void> {
  const { checkout, profile } = options
  for (const workload of names) {
    for (const client of options.clients) {
      const parameters = WORKLOADS[workload][client]
      if (parameters === undefined) continue
      const measure = (target: TargetName, start: () => Promise<Target>): Promise<void> =>
        results.attempt(`${workload} ${client} ${target}`, () =>
          withTarget(start, async (server) =>
            results.add(await runOnce(server, { workload, parameters, client, target, ...options })),
          ),
        )
      if (options.targets.includes('millrace'))
        await measure('millrace', () => MillraceServer.start({ checkout, profile }))
      if (options.targets.includes('tls') && workload === 'P4')
        await measure('tls', () => MillraceServer.start({ checkout, profile, tls: true }))
      if (options.targets.includes('sink') && AT_FULL_SPEED.includes(workload))
        await measure('sink', startSink)
    }
  }
}

/** Pravega runs every load at full speed, so that the chart has a bar for it. */
function ofPravega(name: WorkloadName): Workload | undefined {
  return WORKLOADS[name].java ?? (AT_FULL_SPEED.includes(name) ? WORKLOADS[name].ts : undefined)
}

/** Uses one cluster for all workloads, since it takes long to start. */
async function runPravega(
  results: Results,
  names: readonly WorkloadName[],
  options: PairOptions,
): Promise<void> {
  const run = { client: 'java', target: 'pravega', ...options } as const
  await results.attempt('pravega', () =>
    withTarget(startPravega, async (server) => {
      for (const workload of names) {
        const parameters = ofPravega(workload)
        if (parameters === undefined) continue
        await results.attempt(`${workload} java pravega`, async () =>
          results.add(await runOnce(server, { workload, parameters, ...run })),
        )
      }
    }),
  )
}

/** Runs each load twice: with events synced as ours are, and with Kafka's defaults. */
async function runKafka(
  results: Results,
  names: readonly WorkloadName[],
  options: PairOptions,
): Promise<void> {
  for (const workload of names.filter((name) => AT_FULL_SPEED.includes(name))) {
    // The load does not depend on the client, so it is also that of workloads that Pravega's client does not run.
    const parameters = WORKLOADS[workload].ts
    const run = { workload, parameters, client: 'java', target: 'kafka', ...options } as const
    for (const synced of [true, false])
      await results.attempt(`${workload} kafka ${synced ? 'synced' : 'with its defaults'}`, () =>
        withTarget(
          () => startKafka({ partitions: parameters.segments, synced }),
          async (server) => results.add(await runOnce(server, run)),
        ),
      )
  }
}

async function runNats(
  results: Results,
  names: readonly WorkloadName[],
  options: PairOptions,
): Promise<void> {
  for (const workload of names) {
    const run = {
      workload,
      parameters: WORKLOADS[workload].ts,
      client: 'ts',
      target: 'nats',
      ...options,
    } as const
    await results.attempt(`${workload} nats`, () =>
      withTarget(startNats, async (server) => results.add(await runOnce(server, run))),
    )
  }
}

/** Measures two cases in each pair, in alternating order. Resolves with the results of each pair, in the order of the cases. */
export async function inPairs<C, T>(
  { pairs }: Options,
  cases: readonly [C, C],
  measure: (which: C, pair: number) => Promise<T>,
): Promise<(readonly [T, T])[]> {
  const results: (readonly [T, T])[] = []
  for (let pair = 0; pair < pairs; pair++) {
    const first = await measure(cases[pair % 2]!, pair)
    const second = await measure(cases[1 - (pair % 2)]!, pair)
    results.push(pair % 2 === 0 ? [first, second] : [second, first])
  }
  return results
}

export async function withTarget<T>(
  start: () => Promise<Target>,
  use: (target: Target) => Promise<T>,
): Promise<T> {
  dropPageCache()
  const target = await start()
  try {
    return await use(target)
  } finally {
    await target.stop()
    settleDisk(CACHE)
  }
}

interface Run extends PairOptions {
  readonly workload: WorkloadName
  readonly parameters: Workload
  readonly client: ClientName
  readonly target: TargetName
}

export async function runOnce(server: Target, run: Run): Promise<RunRecord> {
  const { parameters, checkout, warmupMs, measureMs } = run
  const stream = `${run.workload}-${run.client}`.toLowerCase()
  const { uri, ca } = server
  const spec: RunSpec = {
    ...parameters,
    checkout,
    uri,
    ...(ca === undefined ? {} : { ca }),
    scope: SCOPE,
    stream,
    warmupMs,
    measureMs,
  }
  // The first request loads the server's HTTP routes, which must not happen during the measurement.
  await server.counts()
  const load = loadNow()
  const side = checkout === ROOT ? '' : `-${basename(checkout)}`
  const profileName = join(PROFILES, `${run.workload}-${run.target}-${run.client}${side}`)
  if (run.profile) mkdirSync(PROFILES, { recursive: true })
  await using child = startClient(run, spec, run.profile ? `${profileName}-client.cpuprofile` : undefined)
  await child.event('measuring', START_MS_MAX + warmupMs)
  const profiling = run.profile ? await server.profile() : undefined
  const before = await snapshot(server, child)
  const activity = await untilMeasured(server, child, measureMs)
  const after = await snapshot(server, child)
  await profiling?.save(`${profileName}-server.cpuprofile`)
  const {
    event: _event,
    atMs: _atMs,
    acknowledged,
    ...result
  } = (await child.event('result', END_MS_MAX)) as unknown as ClientResult & { event: string; atMs: number }
  await child.finish(END_MS_MAX)
  if (run.profile) showProfiles(profileName)
  const readBack =
    OURS.includes(run.target) && parameters.readers === 0
      ? await check({ ...spec, stream: streamsOf(spec).join(',') }, acknowledged)
      : undefined
  const problem = result.problem ?? readBack?.problem
  return {
    record: 'run',
    workload: run.workload,
    target: run.target,
    client: run.client,
    durability: server.durability,
    pair: run.pair,
    parameters,
    load,
    ...result,
    activity,
    void: voidReasonOf(activity),
    ...costs(before, after, { events: result.events, eventBytes: parameters.eventBytes }),
    ...(readBack === undefined
      ? {}
      : { readBack: { events: readBack.events, megabytesPerSecond: readBack.megabytesPerSecond } }),
    ...(problem === undefined ? {} : { problem }),
  }
}

/** Waits until a client that is measuring reports the end of that. Resolves with the activity meanwhile. */
export async function untilMeasured(server: Target, client: Child, measureMs: number): Promise<Activity> {
  const watched = watchActivity({ server: () => server.usage(), client: () => usageOf([client.pid]) })
  await client.event('measured', measureMs + END_MS_MAX)
  return watched()
}

function startClient({ client, target }: Run, spec: RunSpec, profile: string | undefined): Child {
  if (target === 'kafka') return new Child({ name: "Kafka's load generator", ...kafkaLoad(spec) })
  const args = toArguments(spec)
  if (client === 'java') return new Child({ name: 'the Java client', ...javaCommand(args) })
  const program = target === 'nats' ? 'nats/load.js' : 'clients/client.ts'
  return ownProgram(program, [...args, ...(profile === undefined ? [] : [`profile=${profile}`])])
}

interface Snapshot {
  readonly server: Usage
  readonly client: Usage
  readonly syncs: number | undefined
  readonly frameBytes: number | undefined
}

async function snapshot(server: Target, client: Child): Promise<Snapshot> {
  const usage = { server: server.usage(), client: usageOf([client.pid]) }
  const counts = await server.counts()
  return { ...usage, syncs: counts?.syncs, frameBytes: counts?.frameBytes }
}

function costs(
  before: Snapshot,
  after: Snapshot,
  run: { events: number; eventBytes: number },
): Pick<
  RunRecord,
  | 'serverCpuSeconds'
  | 'serverCpuSecondsPerMillionEvents'
  | 'serverCpuSecondsPerGigabyte'
  | 'serverMiBPeak'
  | 'clientCpuSeconds'
  | 'clientMiBPeak'
  | 'syncs'
  | 'syncsPerEvent'
  | 'writeAmplification'
> {
  const { events } = run
  const bytes = events * run.eventBytes
  const serverCpuSeconds = after.server.cpuSeconds - before.server.cpuSeconds
  const syncs = difference(after.syncs, before.syncs)
  const frameBytes = difference(after.frameBytes, before.frameBytes)
  return {
    serverCpuSeconds,
    serverCpuSecondsPerMillionEvents: serverCpuSeconds / (events / 1e6),
    serverCpuSecondsPerGigabyte: serverCpuSeconds / (bytes / 1e9),
    serverMiBPeak: after.server.residentBytesPeak / MIB,
    clientCpuSeconds: after.client.cpuSeconds - before.client.cpuSeconds,
    clientMiBPeak: after.client.residentBytesPeak / MIB,
    syncs,
    syncsPerEvent: syncs === undefined ? undefined : syncs / events,
    writeAmplification: frameBytes === undefined ? undefined : frameBytes / bytes,
  }
}

function difference(after: number | undefined, before: number | undefined): number | undefined {
  return after === undefined || before === undefined ? undefined : after - before
}

/** Writes `events` events to 16 segments with another process: by default 1 GiB. Resolves with their number. */
export async function fill(
  where: Pick<RunSpec, 'checkout' | 'uri' | 'scope' | 'stream' | 'eventBytes'>,
  events: number = 1024 ** 3 / where.eventBytes,
): Promise<number> {
  await using child = ownProgram('clients/fill.ts', toArguments({ ...where, segments: 16, events }))
  await child.finish(FILL_MS_MAX)
  return events
}

interface Checked {
  readonly events: number
  readonly megabytesPerSecond: number
  readonly problem?: string | undefined
}

/** Reads a stream with another process, and checks that every acknowledged event is there. */
export async function check(
  where: Pick<RunSpec, 'uri' | 'scope' | 'stream' | 'eventBytes'> & Partial<Pick<RunSpec, 'checkout' | 'ca'>>,
  acknowledged: readonly number[],
): Promise<Checked> {
  const { checkout = ROOT, uri, ca, scope, stream, eventBytes } = where
  const authority = ca === undefined ? {} : { ca }
  const values = {
    checkout,
    uri,
    ...authority,
    scope,
    stream,
    eventBytes,
    acknowledged: acknowledged.join(','),
  }
  await using child = ownProgram('clients/check.ts', toArguments(values))
  const checked = (await child.event('checked', CHECK_MS_MAX)) as unknown as Checked
  await child.finish(END_MS_MAX)
  return checked
}

export function showProfiles(name: string): void {
  for (const side of ['server', 'client']) {
    const path = `${name}-${side}.cpuprofile`
    let profile: CpuProfile
    try {
      profile = JSON.parse(readFileSync(path, 'utf8')) as CpuProfile
    } catch {
      continue // There is none for Java programs.
    }
    console.log(`\n${path}`)
    for (const { name: where, share } of selfTimes(profile).slice(0, PROFILE_LINES))
      console.log(`${(share * 100).toFixed(1).padStart(8)} %  ${where}`)
  }
}
