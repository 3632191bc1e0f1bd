/** A cluster: the pauses of writers when a node goes, and the speed of one node on BookKeeper and on a bucket. */
import { join } from 'node:path'
import { Cluster, startStorage } from '../../../interop/cluster/nodes.ts'
import { putInParallel, type S3Server, startMinio } from '../../../interop/object-stores/servers.ts'
import { temporaryDirectory } from '../../../interop/servers/directories.ts'
import { fetchPravega, startBookie, startPravega } from '../../../interop/servers/pravega.ts'
import { usageOf } from '../../../interop/servers/process-usage.ts'
import type { Target } from '../../../interop/servers/target.ts'
import { Child } from '../../../scripts/harness/child.ts'
import { buildJava } from '../../../scripts/harness/java.ts'
import { latency, ratioOf, type Sample } from '../../activity.ts'
import type { ClientResult } from '../../clients/client.ts'
import { javaCommand, PROJECT } from '../../clients/java.ts'
import { toArguments, WORKLOADS, type Workload } from '../../clients/workload.ts'
import type { ClientName, Options, TargetName } from '../../options.ts'
import { ownProgram } from '../../program.ts'
import { type Figure, type Results, type RunRecord } from '../../results.ts'
import { MillraceServer } from '../../servers/millrace.ts'
import { check, runOnce, withTarget } from '../runs.ts'

const MS_MAX = 300_000
/** With 64 segments, nearly every container has one. */
const STEADY: Workload = { eventBytes: 1024, segments: 64, writers: 1, load: 500, readers: 0 }
/** Java's client keeps an address for 20 s, even after its connection has broken. */
const WARMUP_MS = { kill: 22_000, drain: 5000 }
const PAUSE_MEASURE_MS = 6000
/** As a journal writes at full speed. */
const PUTS = { bytes: 4 * 1024 ** 2, atOnce: 8 }
const CLIENTS = { ts: 'our client', java: 'Java client' } as const

export async function measureCluster(results: Results, options: Options): Promise<void> {
  const figure = results.figuresOf('cluster')
  await buildJava(PROJECT)
  await fetchPravega()
  for (const kind of ['minio', 'bookkeeper'] as const)
    await results.attempt(`pauses on ${kind}`, () => measurePauses(figure, kind, options))
  await results.attempt('BookKeeper beside Pravega', () => measureBookKeeper(figure, options))
  await results.attempt('a bucket beside plain puts', () => measureBucket(figure, options))
}

/** The node of the controller goes, which is the worst case. It runs once, whatever `--pairs` says. */
async function measurePauses(
  figure: Figure,
  kind: 'minio' | 'bookkeeper',
  { checkout }: Options,
): Promise<void> {
  await using storage = await startStorage(kind)
  using directory = temporaryDirectory('cluster')
  const { args, env } = storage.settingsFor(directory.path)
  const drainTime = ['--drain-time', `${PAUSE_MEASURE_MS}ms`]
  await using cluster = await Cluster.start({ directory: directory.path, args: [...args, ...drainTime], env })
  for (const fault of ['drain', 'kill'] as const) {
    const victim = await cluster.untilServedBy()
    const specOf = (client: ClientName): Parameters<typeof check>[0] => ({
      ...STEADY,
      checkout,
      uri: cluster.uri,
      scope: 'bench',
      stream: `${fault}-${client}`,
    })
    // Each client measures from its own start, so its window must also cover the other's.
    const times = { warmupMs: WARMUP_MS[fault], measureMs: 2 * PAUSE_MEASURE_MS }
    await using java = new Child({
      name: 'the Java client',
      ...javaCommand(toArguments({ ...specOf('java'), ...times })),
    })
    await using ts = ownProgram('clients/client.ts', toArguments({ ...specOf('ts'), ...times }))
    const [one, other] = await Promise.all([java.event('measuring', MS_MAX), ts.event('measuring', MS_MAX)])
    if (Math.abs(one.atMs - other.atMs) > times.measureMs - 2000)
      throw new Error('The clients started too far apart. Repeat on an idle machine')
    await (fault === 'kill' ? victim.server.child.kill() : victim.server.stop())
    for (const [client, child] of [
      ['ts', ts],
      ['java', java],
    ] as const) {
      const { ackMs, acknowledged } = (await child.event('result', MS_MAX)) as unknown as ClientResult
      await child.finish(MS_MAX)
      const { problem } = await check(specOf(client), acknowledged)
      if (problem !== undefined) throw new Error(`${CLIENTS[client]}, after the ${fault}: ${problem}`)
      figure(`${kind}, pause at a ${fault}, ${CLIENTS[client]}`, 'ms', [ackMs.max])
    }
    if (fault === 'drain') await victim.start()
  }
}

/** Each side gets a new bookie. Both have their long-term storage in a directory. */
async function measureBookKeeper(figure: Figure, options: Options): Promise<void> {
  const runs: RunRecord[] = []
  const runBoth = async (
    server: Target,
    target: TargetName,
    client: ClientName,
    pair: number,
  ): Promise<void> => {
    for (const workload of ['P1', 'P4'] as const) {
      const parameters = WORKLOADS[workload][client]!
      runs.push(checked(await runOnce(server, { ...options, workload, parameters, client, target, pair })))
    }
  }
  const ours = async (client: ClientName, pair: number): Promise<void> => {
    using archive = temporaryDirectory('archive')
    await withTarget(startBookie, async ({ uri }) => {
      const flags = [
        '--cluster',
        uri,
        '--bookkeeper-quorum',
        '1/1',
        '--archive',
        join(archive.path, 'archive'),
      ]
      await using node = await startNode(flags, options)
      await runBoth(node, 'millrace', client, pair)
    })
  }
  const theirs = (pair: number): Promise<void> =>
    withTarget(startPravega, (server) => runBoth(server, 'pravega', 'java', pair))
  for (let pair = 0; pair < options.pairs; pair++) {
    const sides = [() => theirs(pair), () => ours('java', pair), () => ours('ts', pair)]
    for (const side of pair % 2 === 0 ? sides : sides.toReversed()) await side()
  }
  for (const [workload, what, unit, valueOf] of [
    ['P1', 'acknowledged p50', 'ms', (run: RunRecord): Sample => latency(run.ackMs.p50, run.activity)],
    ['P4', 'rate', 'MB/s', (run: RunRecord): Sample => ({ value: run.megabytesPerSecond })],
  ] as const) {
    const of = (target: TargetName, client: ClientName = 'java'): RunRecord[] =>
      runs.filter((run) => run.workload === workload && run.target === target && run.client === client)
    const own = of('millrace', 'ts')
    figure(`bookkeeper, our client, ${workload} ${what}`, unit, own.map(valueOf), { runs: own })
    const [millrace, pravega] = [of('millrace').map(valueOf), of('pravega').map(valueOf)]
    figure(`bookkeeper, ${workload} ${what}`, unit, millrace, { runs: of('millrace') })
    figure(`Pravega, ${workload} ${what}`, unit, pravega, { runs: of('pravega') })
    figure(
      `bookkeeper, ${workload} ${what} to Pravega's`,
      '',
      millrace.map((value, pair) => ratioOf(value, pravega[pair]!)),
    )
  }
}

async function measureBucket(figure: Figure, options: Options): Promise<void> {
  const [plain, runs, minioSeconds]: [number[], RunRecord[], number[]] = [[], [], []]
  for (let pair = 0; pair < options.pairs; pair++) {
    await using minio = await startMinio()
    plain.push(await putInParallel(minio, { ...PUTS, ms: options.measureMs }))
    await using node = await startNode(
      ['--cluster', 'archive', '--archive', `${minio.url}/cluster`],
      options,
      minio.env,
    )
    const before = usageOf([minio.child.pid]).cpuSeconds
    const run = {
      workload: 'P4',
      parameters: WORKLOADS.P4.ts,
      client: 'ts',
      target: 'millrace',
      pair,
    } as const
    runs.push(checked(await runOnce(node, { ...options, ...run })))
    minioSeconds.push(usageOf([minio.child.pid]).cpuSeconds - before)
  }
  const rates = runs.map(({ megabytesPerSecond }) => megabytesPerSecond)
  figure('minio, plain parallel puts', 'MB/s', plain)
  figure('minio, P4 rate', 'MB/s', rates, { runs, minioSeconds })
  figure(
    'minio, P4 rate to plain parallel puts',
    '',
    rates.map((rate, pair) => rate / plain[pair]!),
  )
}

function startNode(
  flags: readonly string[],
  { profile }: Options,
  env: S3Server['env'] = {},
): Promise<MillraceServer> {
  return MillraceServer.start({ flags: [...flags, '--peer-port', '0'], env, profile })
}

function checked(run: RunRecord): RunRecord {
  if (run.problem !== undefined) throw new Error(`${run.workload} on ${run.target}: ${run.problem}`)
  return run
}
