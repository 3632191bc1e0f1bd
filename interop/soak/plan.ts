/** The streams of the soak, and what each workload promises. */
import type { StreamPolicy } from 'millrace'

export const MINUTE_MS = 60_000
export const SCOPE = 'default'
export const SERVICE_SCOPE = 'shop'
/** With the archive's grace period and the kept backups, the bucket is in its steady state after about 20 minutes. */
export const RETENTION_MS: number = 5 * MINUTE_MS

const tiering = { archiveAfterMs: MINUTE_MS, keepLocalMs: 0 }
const retention = { ageMs: RETENTION_MS }

export const STREAMS: Readonly<Record<string, StreamPolicy>> = {
  // Pravega's client reads it.
  orders: { metadata: false, scaling: { segments: 2 }, retention, tiering },
  bills: { scaling: { segments: 1 }, retention, tiering },
  clicks: { partitions: 3, retention, tiering },
  // Kafka's producer exceeds this target for 3 of every 15 minutes, so the stream splits and merges.
  views: { scaling: { eventsPerSecond: 4 }, retention, tiering },
  totals: { retention, tiering },
  jobs: { partitions: 2, retention, tiering },
  prices: { partitions: 1, compact: true, tiering },
}
export const MIRRORED = ['orders', 'clicks', 'prices'] as const

export const ROLES = {
  writer: { writes: 'orders' },
  transactions: { writes: 'orders' },
  'pravega-writer': { writes: 'orders' },
  'http-writer': { writes: 'orders' },
  'kafka-producer': { writes: 'clicks' },
  'kafka-transactions': { writes: 'clicks' },
  'view-producer': { writes: 'views' },
  'view-transactions': { writes: 'views' },
  'job-writer': { writes: 'jobs' },
  'price-writer': { writes: 'prices' },

  reader: { reads: 'orders' },
  group: { reads: 'orders', mayRepeat: true },
  'pravega-reader': { reads: 'orders' },
  'sse-1': { reads: 'orders' },
  'sse-2': { reads: 'orders' },
  'sse-3': { reads: 'orders' },
  // process() copies each order to the bills.
  bills: { reads: 'orders' },
  'mirror-orders': { reads: 'orders' },
  'mirror-clicks': { reads: 'clicks' },
  'topic-reader': { reads: 'clicks' },
  'kafka-consumer': { reads: 'clicks' },
  'view-reader': { reads: 'views' },
  'view-consumer': { reads: 'views' },
  // windows() lists each view in the totals.
  totals: { reads: 'views' },
  queue: { reads: 'jobs', mayRepeat: true },
  'share-consumer': { reads: 'jobs', mayRepeat: true },

  process: {},
  windows: {},
  scaling: {},
  'auto-scaling': {},
  churn: {},
  'kafka-churn': {},
  replay: {},
  compaction: {},
  gateway: {},
  monitoring: {},
  service: {},
} as const

export type Workload = keyof typeof ROLES
