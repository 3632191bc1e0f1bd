/** The features of one run. Each has its own draw, so a new feature leaves the others of every seed as they are. */
import type { SimRandom } from '../../testing/sim/sim-random.ts'

/** The chance of each feature, and the feature that it needs, which must come earlier. */
const FEATURES = {
  kafka: [0.8],
  /** Our client writes. It is always on without `kafka`. */
  client: [0.7],
  /** The kinds of streams, besides plain ones. */
  topics: [0.6],
  metadata: [0.5],
  'a plain default': [0.25],
  cluster: [0.15],
  /** The cluster stores users. */
  users: [0.7, 'cluster'],
  'enforced users': [0.3],
  archive: [0.3],
  'accepted losses': [0.5, 'archive'],
  scaling: [0.5],
  /** The streams that are not topics scale by themselves. With metadata, Kafka's clients then get eight partitions. */
  'auto-scaling': [0.5],
  /** A quota or a guarantee keeps the first Produce from cutting the segments at the partitions. */
  'forbidden cuts': [0.4, 'auto-scaling'],
  'retention by age': [0.6],
  'retention by size': [0.3],
  /** `ageMsMax` and `bytesMax`. */
  maximums: [0.4],
  truncation: [0.5],
  sealing: [0.25],
  protection: [0.15],
  expiry: [0.3],
  compaction: [0.5, 'kafka'],
  'compact,delete': [0.6, 'compaction'],
  tombstones: [0.5, 'compaction'],
  transactions: [0.5],
  aliases: [0.35],
  /** An alias of its own, whose events have the times of their arrival. */
  'pointed aliases': [0.3],
  /** The feeds are read in adjacent periods. */
  periods: [0.3],
  sets: [0.25],
  quotas: [0.25],
  validation: [0.25],
  groups: [0.6],
  'saved positions': [0.6],
  /** An offset from another history then falls between two events. */
  'equal sizes': [0.5],
  keeps: [0.6, 'groups'],
  'share groups': [0.4, 'kafka'],
  queues: [0.5],
  'dead letters': [0.5, 'queues'],
  delays: [0.4, 'queues'],
  'full budgets': [0.4, 'queues'],
  'stream restores': [0.5, 'queues'],
  /** Planned promotions pass `withoutQueues`. */
  'abandoned queues': [0.15, 'queues'],
  process: [0.25],
  /** After the other steps, workers with slow handlers come and go during further actions. */
  'slow workers': [0.2],
  /** Workers of `windows()` run during all actions. */
  windows: [0.2],
  /** After the other steps, three stages total the readings of punctual writers, during further faults. */
  pipeline: [0.1],
  relays: [0.25],
  schedules: [0.15],
  'idempotency keys': [0.3],
  'conditional and aborted writes': [0.5],
  'shared states': [0.3],
  mirrors: [0.75],
  'retention at mirrors': [0.4, 'mirrors'],
  'planned promotions': [0.7, 'mirrors'],
  'forced promotions': [0.4, 'mirrors'],
  'a slow mirror': [0.7, 'forced promotions'],
  outages: [0.6, 'mirrors'],
  'active-active': [0.3, 'mirrors'],
  restores: [0.25],
  /** The application's client stays open during a restore. */
  'connected clients': [0.6, 'restores'],
  'restored old sources': [0.5, 'mirrors'],
  crashes: [0.5],
  'wrong clocks': [0.7, 'cluster'],
  /** The cluster's journals are in a database. */
  database: [0.5, 'cluster'],
  'a bucket beside the database': [0.5, 'database'],
  /** The database loses its last commits. The application's client stays open. */
  rollbacks: [0.8, 'database'],
} as const

export type Feature = keyof typeof FEATURES

export const ALL_FEATURES = Object.keys(FEATURES) as readonly Feature[]

export function drawFeatures(random: SimRandom): ReadonlySet<Feature> {
  const features = new Set<Feature>()
  for (const feature of ALL_FEATURES) {
    const [chance, needs] = FEATURES[feature]
    if (random.fork(feature).chance(chance) && (needs === undefined || features.has(needs)))
      features.add(feature)
  }
  if (!features.has('kafka')) features.add('client')
  return features
}

/** For a run that has only a pipeline. */
export function drawPipelineFeatures(random: SimRandom): ReadonlySet<Feature> {
  const some = ['kafka', 'topics', 'transactions', 'archive', 'cluster', 'database'] as const
  return new Set(some.filter((feature) => random.fork(feature).chance(0.5)))
}
