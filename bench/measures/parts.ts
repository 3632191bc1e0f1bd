/** Runs the measurements of the parts, for this checkout or in turns with another commit. */
import { WORKLOADS_OF } from '../clients/workload.ts'
import type { Options, Part } from '../options.ts'
import type { Results } from '../results.ts'
import { checkOut } from '../../interop/checkout.ts'
import { measureArchive, measureHistory } from './storage/archive.ts'
import { measureBacklog } from './server/backlog.ts'
import { measureBucket } from './scale/bucket.ts'
import { measureChunks } from './scale/chunks.ts'
import { measureCluster } from './cluster/cluster.ts'
import { measureConnectors } from './protocols/connectors.ts'
import { measureConsole } from './protocols/console.ts'
import { measureCrash } from './server/crash.ts'
import { measureElasticity } from './server/elastic.ts'
import { measureGateway } from './protocols/gateway.ts'
import { measureGroups } from './cluster/groups.ts'
import { measureGuarantees } from './cluster/guarantees.ts'
import { measureHttp, ndjsonRate } from './protocols/http.ts'
import { measureIdle } from './server/idle.ts'
import { measureKafka, producerRate } from './protocols/kafka.ts'
import { measureMemory } from './server/memory.ts'
import { measureMillion } from './scale/million.ts'
import { measureMirrors } from './storage/mirrors.ts'
import { measureKills, measureProcess } from './work/process.ts'
import { measureOpening } from './server/opening.ts'
import { measureDelayed } from './work/delayed.ts'
import { measurePromotion } from './work/promotion.ts'
import { measureQueues } from './work/queues.ts'
import { measureRecords } from './protocols/records.ts'
import { measureRecovery } from './storage/recovery.ts'
import { measureRestart } from './server/restart.ts'
import { measureRetention } from './storage/retention.ts'
import { runWorkloads } from './runs.ts'
import { measureScaleOut } from './cluster/scale-out.ts'
import { measureGrowth } from './scale/growth.ts'
import { measureTenants } from './server/tenants.ts'
import { measureSchemas } from './protocols/schemas.ts'
import { measureSegments } from './scale/segments.ts'
import { measureShares } from './work/shares.ts'
import { measureStart } from './server/start.ts'
import { measureStreams } from './scale/streams.ts'
import { measureTransactions } from './server/transactions.ts'
import { measureUsers } from './cluster/users.ts'
import { measureVerify } from './storage/verify.ts'
import { measureWatermarks } from './server/watermarks.ts'

/** The measurements besides the workloads. */
const MEASURES: Readonly<Partial<Record<Part, (results: Results, options: Options) => Promise<void>>>> = {
  P6: measureSegments,
  P7: measureStreams,
  P9: measureBacklog,
  P11: measureElasticity,
  P12: measureRestart,
  transactions: measureTransactions,
  process: measureProcess,
  kills: measureKills,
  retention: measureRetention,
  archive: measureArchive,
  history: measureHistory,
  chunks: measureChunks,
  cluster: measureCluster,
  bucket: measureBucket,
  recovery: measureRecovery,
  users: measureUsers,
  watermarks: measureWatermarks,
  groups: measureGroups,
  'scale-out': measureScaleOut,
  'by-streams': measureGrowth('by-streams'),
  'by-partitions': measureGrowth('by-partitions'),
  'by-groups': measureGrowth('by-groups'),
  tenants: measureTenants,
  guarantees: measureGuarantees,
  schemas: measureSchemas,
  mirrors: measureMirrors,
  queues: measureQueues,
  delayed: measureDelayed,
  promotion: measurePromotion,
  http: measureHttp,
  kafka: measureKafka,
  shares: measureShares,
  records: measureRecords,
  async ports(results, options) {
    const add = results.figuresOf('ports')
    add("Kafka's producer", 'MB/s', await producerRate(options))
    add('events in NDJSON', '/s', await ndjsonRate(options))
  },
  connectors: measureConnectors,
  console: measureConsole,
  crash: measureCrash,
  start: measureStart,
  open: measureOpening,
  verify: measureVerify,
  gateway: measureGateway,
  idle: measureIdle,
  memory: measureMemory,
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
