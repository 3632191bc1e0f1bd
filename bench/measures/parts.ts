/** Runs the measurements of the parts, for this checkout or in turns with another commit. */
import { WORKLOADS_OF } from '../clients/workload.ts'
import type { Options, Part } from '../options.ts'
import type { Results } from '../results.ts'
import { checkOut } from '../../interop/checkout.ts'
import { measureArchive, measureHistory } from './storage/archive.ts'
import { measureBacklog } from './server/backlog.ts'
import { measureBreadth } from './breadth/breadth.ts'
import { measureBucket } from './scale/bucket.ts'
import { measureCluster } from './cluster/cluster.ts'
import { measureCrash } from './server/crash.ts'
import { measureElasticity } from './server/elastic.ts'
import { measureGuarantees } from './cluster/guarantees.ts'
import { measureHttp } from './protocols/http.ts'
import { measureIdle } from './server/idle.ts'
import { measureKafka } from './protocols/kafka.ts'
import { measureKafkaClients } from './protocols/kafka-clients.ts'
import { measureMemory } from './server/memory.ts'
import { measureMillion } from './scale/million.ts'
import { measureMirrors } from './storage/mirrors.ts'
import { measureProcess } from './work/process.ts'
import { measureOpening } from './server/opening.ts'
import { measureDelayed } from './work/delayed.ts'
import { measureQueues } from './work/queues.ts'
import { measureRecords } from './protocols/records.ts'
import { measureRecovery } from './storage/recovery.ts'
import { measureRetention } from './storage/retention.ts'
import { runWorkloads } from './runs.ts'
import { measureScaleOut } from './cluster/scale-out.ts'
import { measureGrowth } from './scale/growth.ts'
import { measureShares } from './work/shares.ts'
import { measureWindows } from './work/windows.ts'
import { measureStall } from './server/stall.ts'
import { measureStart } from './server/start.ts'
import { measureManyStreams, measureStreams } from './scale/streams.ts'

/** The measurements besides the workloads. */
const MEASURES: Readonly<Partial<Record<Part, (results: Results, options: Options) => Promise<void>>>> = {
  P7: measureStreams,
  P9: measureBacklog,
  P11: measureElasticity,
  process: measureProcess,
  windows: measureWindows,
  retention: measureRetention,
  archive: measureArchive,
  history: measureHistory,
  cluster: measureCluster,
  bucket: measureBucket,
  recovery: measureRecovery,
  'scale-out': measureScaleOut,
  'by-streams': measureGrowth('by-streams'),
  'by-partitions': measureGrowth('by-partitions'),
  'by-groups': measureGrowth('by-groups'),
  guarantees: measureGuarantees,
  mirrors: measureMirrors,
  queues: measureQueues,
  delayed: measureDelayed,
  http: measureHttp,
  kafka: measureKafka,
  'kafka-clients': measureKafkaClients,
  shares: measureShares,
  records: measureRecords,
  breadth: measureBreadth,
  stall: measureStall,
  crash: measureCrash,
  start: measureStart,
  open: measureOpening,
  idle: measureIdle,
  memory: measureMemory,
  'many-streams': measureManyStreams,
  million: measureMillion,
}

export async function measureParts(results: Results, options: Options): Promise<void> {
  const workloads = options.parts.flatMap((part) => WORKLOADS_OF[part] ?? [])
  if (workloads.length > 0) await runWorkloads(results, workloads, options)
  for (const part of options.parts) {
    const measure = MEASURES[part]
    if (measure !== undefined) await results.attempt(part, () => measure(results, options))
  }
}

/** Measures each part of both commits before the next part, so that both find the machine in the same state. */
export async function measureAgainst(results: Results, commit: string, options: Options): Promise<void> {
  const sides = [
    { side: 'old', checkout: await checkOut(commit) },
    { side: 'new', checkout: options.checkout },
  ] as const
  for (let pair = 0; pair < options.pairs; pair++)
    for (const part of options.parts)
      for (const { side, checkout } of pair % 2 === 0 ? sides : sides.toReversed())
        await results.marked({ pair, side }, () =>
          measureParts(results, { ...options, checkout, parts: [part], pairs: 1 }),
        )
}
