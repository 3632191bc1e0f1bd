/** The performance targets ("bars"), and whether a session meets them. Ratios are computed within each pair. */
import type { ClientName, Part, TargetName } from './options.ts'
import {
  type BarRecord,
  type FigureRecord,
  type LimitsRecord,
  median,
  type ResultRecord,
  type RunRecord,
} from './results.ts'
import { type WorkloadName, WORKLOADS } from './clients/workload.ts'

interface Bar {
  readonly part: Part
  readonly name: string
  readonly unit: string
  readonly bar: number
  readonly better: 'more' | 'less'
  /** The value of one pair; undefined if a measurement is missing. */
  value(pair: Pair): number | undefined
}

/** The measurements of one pair. */
interface Pair {
  readonly limits: LimitsRecord | undefined
  run(workload: WorkloadName, target: TargetName, client: ClientName): RunRecord | undefined
}

const WORKLOAD_BARS: readonly Bar[] = [
  {
    part: 'P1',
    name: 'our client, ack p50 to the raw sync',
    unit: '',
    bar: 2.5,
    better: 'less',
    value: (pair) => ratio(pair.run('P1', 'millrace', 'ts')?.ackMs.p50, pair.limits?.syncMs.p50),
  },
  {
    part: 'P1',
    name: "Java client, ack p50 to Pravega's",
    unit: '',
    bar: 0.5,
    better: 'less',
    value: (pair) =>
      ratio(pair.run('P1', 'millrace', 'java')?.ackMs.p50, pair.run('P1', 'pravega', 'java')?.ackMs.p50),
  },
  {
    part: 'P2',
    name: 'our client',
    unit: 'events/s',
    bar: 500_000,
    better: 'more',
    value: (pair) => pair.run('P2', 'millrace', 'ts')?.eventsPerSecond,
  },
  peakBar('P2'),
  {
    part: 'P3',
    name: 'our client at 50,000/s, write to read p99',
    unit: 'ms',
    bar: 10,
    better: 'less',
    value: (pair) => atFullRate(pair.run('P3', 'millrace', 'ts'))?.endToEndMs?.p99,
  },
  {
    part: 'P3',
    name: "Java client at 10,000/s, write to read p99 to Pravega's",
    unit: '',
    bar: 0.2,
    better: 'less',
    value: (pair) =>
      ratio(
        atFullRate(pair.run('P3', 'millrace', 'java'))?.endToEndMs?.p99,
        pair.run('P3', 'pravega', 'java')?.endToEndMs?.p99,
      ),
  },
  {
    part: 'P4',
    name: 'our client',
    unit: 'MB/s',
    bar: 150,
    better: 'more',
    value: (pair) => pair.run('P4', 'millrace', 'ts')?.megabytesPerSecond,
  },
  peakBar('P4'),
  tlsBar('ts', 'our client', 0.85),
  tlsBar('java', 'Java client', 0.6),
  ...lockedBars('P2'),
  ...lockedBars('P4'),
  ...lockedBars('P10'),
  largeBar('P5', '10 KiB events'),
  largeBar('P5-1MiB', '1 MiB events'),
  {
    part: 'P6',
    name: 'rate to the planned one',
    unit: '',
    bar: 0.99,
    better: 'more',
    value: (pair) => ratio(pair.run('P6', 'millrace', 'ts')?.eventsPerSecond, Number(WORKLOADS.P6.ts.load)),
  },
  {
    part: 'P6',
    name: 'ack p95',
    unit: 'ms',
    bar: 20,
    better: 'less',
    value: (pair) => pair.run('P6', 'millrace', 'ts')?.ackMs.p95,
  },
  {
    part: 'P8',
    name: 'write to read p99',
    unit: 'ms',
    bar: 20,
    better: 'less',
    value: (pair) => pair.run('P8', 'millrace', 'ts')?.endToEndMs?.p99,
  },
  {
    part: 'P10',
    name: "Java client, commits one after the other to Pravega's",
    unit: '',
    bar: 10,
    better: 'more',
    value: (pair) =>
      ratio(
        pair.run('P10', 'millrace', 'java')?.eventsPerSecond,
        pair.run('P10', 'pravega', 'java')?.eventsPerSecond,
      ),
  },
  commitBar('java', 'Java client'),
  commitBar('ts', 'our client'),
  tableBar('puts'),
  tableBar('gets'),
]

function tableBar(workload: 'puts' | 'gets'): Bar {
  return {
    part: 'tables',
    name: `Java client, rate of ${workload} to Pravega's`,
    unit: '',
    bar: 2,
    better: 'more',
    value: (pair) =>
      ratio(
        pair.run(workload, 'millrace', 'java')?.eventsPerSecond,
        pair.run(workload, 'pravega', 'java')?.eventsPerSecond,
      ),
  }
}

function tlsBar(client: ClientName, name: string, bar: number): Bar {
  return {
    part: 'P4',
    name: `${name}, rate with TLS to that without`,
    unit: '',
    bar,
    better: 'more',
    value: (pair) =>
      ratio(
        pair.run('P4', 'tls', client)?.megabytesPerSecond,
        pair.run('P4', 'millrace', client)?.megabytesPerSecond,
      ),
  }
}

/** Within the noise of a session. */
function lockedBars(part: 'P2' | 'P4' | 'P10'): Bar[] {
  const names = { locked: 'with users', guessed: 'with users and 100 wrong passwords a second' }
  return (['locked', 'guessed'] as const).map((target) => ({
    part,
    name: `our client, rate ${names[target]} to that without`,
    unit: '',
    bar: 0.95,
    better: 'more',
    value: (pair) =>
      ratio(
        pair.run(part, target, 'ts')?.megabytesPerSecond,
        pair.run(part, 'millrace', 'ts')?.megabytesPerSecond,
      ),
  }))
}

function largeBar(workload: WorkloadName, name: string): Bar {
  return {
    part: 'P5',
    name,
    unit: 'MB/s',
    bar: 250,
    better: 'more',
    value: (pair) => pair.run(workload, 'millrace', 'ts')?.megabytesPerSecond,
  }
}

function commitBar(client: ClientName, name: string): Bar {
  return {
    part: 'P10',
    name: `${name}, 10 at a time, commit p99`,
    unit: 'ms',
    bar: 50,
    better: 'less',
    value: (pair) => pair.run('P10x10', 'millrace', client)?.ackMs.p99,
  }
}

/** Compares the rate with that of Pravega, or with the sink if the client itself cannot go that fast on this machine. */
function peakBar(workload: 'P2' | 'P4'): Bar {
  return {
    part: workload,
    name: "Java client, rate to the lower of 1.5 x Pravega's and 0.9 x the sink's",
    unit: '',
    bar: 1,
    better: 'more',
    value: (pair) => {
      const peer = pair.run(workload, 'pravega', 'java')?.eventsPerSecond
      const sink = pair.run(workload, 'sink', 'java')?.eventsPerSecond
      if (peer === undefined || sink === undefined) return undefined
      return ratio(pair.run(workload, 'millrace', 'java')?.eventsPerSecond, Math.min(1.5 * peer, 0.9 * sink))
    },
  }
}

function ratio(one: number | undefined, other: number | undefined): number | undefined {
  return one === undefined || other === undefined ? undefined : one / other
}

/** Leaves out a run that did not reach its rate, since its latency means nothing. */
export function atFullRate(run: RunRecord | undefined): RunRecord | undefined {
  if (run === undefined || typeof run.parameters.load !== 'number') return run
  return run.eventsPerSecond >= run.parameters.load * 0.99 ? run : undefined
}

/** Limits for `figure` records, by part and name. They are upper limits unless more is better. */
const FIGURE_BARS: readonly (Pick<Bar, 'part' | 'name' | 'bar'> & Partial<Pick<Bar, 'better'>>)[] = [
  { part: 'P6', name: 'resident for each segment', bar: 20 },
  { part: 'P7', name: 'created', bar: 500, better: 'more' },
  { part: 'P7', name: 'ready with 2,000 streams', bar: 5000 },
  { part: 'P9', name: 'backlog read', bar: 200, better: 'more' },
  { part: 'P9', name: 'acknowledged p99, meanwhile to before', bar: 3 },
  { part: 'P11', name: 'split after the load crossed a multiple of the target, the latest', bar: 10 },
  { part: 'P11', name: 'written to read p99', bar: 100 },
  { part: 'P11', name: 'written to read p99 in the worst 5 s', bar: 100 },
  { part: 'P11', name: 'merged into one segment after the load', bar: 90 },
  { part: 'transactions', name: 'resident with 5,000 open above none', bar: 100 },
  { part: 'transactions', name: 'of 5,000 that ended wrong after a restart', bar: 0 },
  { part: 'retention', name: 'most on the disk above the limit', bar: 10 },
  { part: 'retention', name: 'acknowledged p99 to that without', bar: 1.5 },
  { part: 'retention', name: 'of a core for 10,000 streams, above that without', bar: 1 },
  ...['16', '1,000'].flatMap((segments) => [
    {
      part: 'archive',
      name: `${segments} segments, rate to the planned one`,
      bar: 0.99,
      better: 'more',
    } as const,
    { part: 'archive', name: `${segments} segments, largest log to --local-size`, bar: 1 } as const,
    { part: 'archive', name: `${segments} segments, acknowledged p99 to that without`, bar: 1.5 } as const,
  ]),
  { part: 'history', name: 'rate of reading history to a plain download', bar: 0.7, better: 'more' },
  { part: 'chunks', name: 'JSON in the archive to its size', bar: 0.2 },
  { part: 'chunks', name: '16 segments, acknowledged p99 to that without', bar: 2 },
  { part: 'archive', name: 'heap for 1 TiB in 16 segments', bar: 10 },
  ...['minio', 'bookkeeper'].flatMap((kind) =>
    ['our client', 'Java client'].flatMap((client) => [
      { part: 'cluster', name: `${kind}, pause at a kill, ${client}`, bar: 5000 } as const,
      { part: 'cluster', name: `${kind}, pause at a drain, ${client}`, bar: 2000 } as const,
    ]),
  ),
  { part: 'cluster', name: "bookkeeper, P1 acknowledged p50 to Pravega's", bar: 1 },
  { part: 'cluster', name: "bookkeeper, P4 rate to Pravega's", bar: 1.5, better: 'more' },
  { part: 'cluster', name: 'minio, P4 rate to plain parallel puts', bar: 0.6, better: 'more' },
  { part: 'recovery', name: 'longest wait during a backup', bar: 1000 },
  { part: 'recovery', name: 'longest wait with an unanswered upload', bar: 3000 },
  { part: 'recovery', name: 'all calls work after an isolation', bar: 25_000 },
  { part: 'recovery', name: 'first backup, rate to a plain copy', bar: 0.5, better: 'more' },
  { part: 'recovery', name: 'first backup, peak memory', bar: 512 },
  { part: 'recovery', name: 'restore, rate to a plain copy', bar: 0.5, better: 'more' },
  { part: 'recovery', name: 'restore, peak memory', bar: 512 },
  { part: 'recovery', name: 'second backup, copied to the first', bar: 5 },
  { part: 'users', name: 'minio, slowest change of users', bar: 3000 },
  { part: 'users', name: 'bookkeeper, slowest change of users', bar: 3000 },
  { part: 'watermarks', name: 'longest delay of a watermark, Java reader', bar: 15_000 },
  { part: 'watermarks', name: 'longest delay of a watermark, plain reader', bar: 15_000 },
  { part: 'watermarks', name: 'longest delay of a watermark, group reader', bar: 15_000 },
  { part: 'groups', name: '16 readers join, read and leave', bar: 20 },
  { part: 'bucket', name: '10 idle groups of 3 readers: PUT', bar: 3 },
  { part: 'bucket', name: 'create a stream', bar: 1000 },
  { part: 'bucket', name: 'create a group', bar: 1000 },
  { part: 'bucket', name: 'a transaction', bar: 1000 },
  { part: 'scale-out', name: 'rate of 27 simulated nodes to one, own keys', bar: 24, better: 'more' },
  { part: 'tenants', name: 'worst 10 s of a guaranteed segment to its guarantee', bar: 0.95, better: 'more' },
  { part: 'tenants', name: 'higher rate of two equal tenants to the lower', bar: 1.15 },
  ...['our client', 'kafkajs'].flatMap(
    (greedy) =>
      [
        {
          part: 'guarantees',
          name: `worst 10 s to the guarantee, beside ${greedy}`,
          bar: 0.95,
          better: 'more',
        },
        { part: 'guarantees', name: `the owner is killed: gap, beside ${greedy}`, bar: 5000 },
        // The first target means nothing unless the greedy tenant keeps writing, and hurts.
        { part: 'guarantees', name: `lowest greedy rate, beside ${greedy}`, bar: 4, better: 'more' },
        { part: 'guarantees', name: `mean rate without the guarantee, beside ${greedy}`, bar: 0.6 },
      ] as const,
  ),
  { part: 'schemas', name: 'rate with id to that without', bar: 0.9, better: 'more' },
  { part: 'schemas', name: 'rate with full to that without', bar: 0.3, better: 'more' },
  { part: 'kills', name: 'rate after ten kills, to before', bar: 0.9, better: 'more' },
  { part: 'queues', name: 'jobs, to BullMQ', bar: 3, better: 'more' },
  { part: 'queues', name: '200 jobs of 2 s', bar: 9 },
  { part: 'queues', name: 'memory for 90,000 delayed jobs', bar: 150 },
  { part: 'queues', name: 'jobs beside delayed ones, to none', bar: 0.8, better: 'more' },
  { part: 'delayed', name: 'memory for the delayed jobs', bar: 600 },
  { part: 'delayed', name: 'a due job starts, slowest', bar: 100 },
  { part: 'delayed', name: 'served again after a kill', bar: 15 },
  { part: 'mirrors', name: 'lag p99 at 20 MB/s and 80 ms', bar: 1000 },
  { part: 'mirrors', name: 'rate of catching up to P4', bar: 0.5, better: 'more' },
  { part: 'mirrors', name: 'planned promotion until the first write', bar: 5000 },
  { part: 'promotion', name: 'time without writes, with 10,000 delayed jobs', bar: 10_000 },
  { part: 'http', name: 'rate of single events to an empty fastify route', bar: 0.33, better: 'more' },
  { part: 'http', name: 'rate of NDJSON to P4', bar: 0.33, better: 'more' },
  { part: 'http', name: 'written to read p99 with 2,000 followers', bar: 100 },
  { part: 'http', name: 'resident for each follower', bar: 60 },
  { part: 'kafka', name: '1 KiB over 16 partitions, to Kafka with fsync', bar: 4, better: 'more' },
  { part: 'kafka', name: '1 KiB over 16 partitions, to Kafka', bar: 1.3, better: 'more' },
  { part: 'kafka', name: 'keyed 100 B over 64 partitions, to Kafka with fsync', bar: 2, better: 'more' },
  { part: 'kafka', name: 'consuming a backlog, to Kafka', bar: 1, better: 'more' },
  { part: 'kafka', name: 'end-to-end p99, to Kafka with fsync', bar: 1 },
  { part: 'kafka', name: 'first record after a cold start, to Kafka', bar: 0.1 },
  { part: 'kafka', name: 'idle memory, to Kafka', bar: 0.33 },
  { part: 'shares', name: 'records, to Kafka', bar: 1, better: 'more' },
  { part: 'records', name: 'bytes stored with none, to Kafka', bar: 1.1 },
  { part: 'records', name: 'bytes stored with gzip, to Kafka', bar: 1.1 },
  { part: 'records', name: 'bytes stored with snappy, to Kafka', bar: 1.1 },
  { part: 'records', name: 'bytes stored with lz4, to Kafka', bar: 1.1 },
  { part: 'records', name: 'bytes stored with zstd, to Kafka', bar: 1.1 },
  { part: 'records', name: 'reading a zstd topic, to a plain stream', bar: 0.5, better: 'more' },
  { part: 'records', name: 'P2 with metadata, to a plain stream', bar: 0.8, better: 'more' },
  { part: 'records', name: 'P4 with metadata, to a plain stream', bar: 0.9, better: 'more' },
  { part: 'connectors', name: '100 B, Flink to the Java client', bar: 0.7, better: 'more' },
  { part: 'connectors', name: '100 B, Spark to the Java client', bar: 0.7, better: 'more' },
  { part: 'connectors', name: '1 KiB, Flink to the Java client', bar: 0.7, better: 'more' },
  { part: 'connectors', name: '1 KiB, Spark to the Java client', bar: 0.7, better: 'more' },
  { part: 'start', name: 'ready on an empty directory, from sources', bar: 600 },
  { part: 'open', name: 'open() to the first value read, from sources', bar: 60 },
  { part: 'open', name: 'open() to the first value read, packed', bar: 60 },
  { part: 'verify', name: 'time of verify to that of cat, from the disk', bar: 2 },
  { part: 'verify', name: 'time of verify to that of cat, from the page cache', bar: 2 },
  { part: 'gateway', name: 'rate of nfs-cat of .events to that of read', bar: 0.5, better: 'more' },
  { part: 'gateway', name: 'rate of nfs-cat of .jsonl to that of read', bar: 0.5, better: 'more' },
  { part: 'P12', name: 'ready with a log of 1 GiB', bar: 5000 },
  { part: 'crash', name: 'kill -9 under load until acks flow again', bar: 2000 },
  { part: 'memory', name: 'resident above --memory, P4 with 50 stalled readers', bar: 190 },
  { part: 'million', name: 'resident after creation', bar: 6 },
  { part: 'million', name: 'resident after the restart', bar: 6 },
  { part: 'million', name: 'of a core, idle', bar: 1 },
  { part: 'million', name: 'CPU time until ready after a kill', bar: 30 },
  { part: 'million', name: 'a page of a listing', bar: 50 },
  { part: 'console', name: 'of a core for an open console', bar: 1 },
  { part: 'console', name: 'compressed size', bar: 250 },
  { part: 'console', name: 'first useful paint', bar: 500 },
  { part: 'console', name: 'longest task with 10,000 streams', bar: 50 },
  { part: 'console', name: 'longest task with 1,000 segments', bar: 50 },
  { part: 'idle', name: 'resident before anyone came, packed', bar: 90 },
  { part: 'idle', name: 'resident, packed', bar: 90 },
  { part: 'idle', name: 'of a core, packed', bar: 0.5 },
  { part: 'idle', name: 'wake-ups, packed', bar: 5 },
]

/** Judges every target for which the session has measurements. */
export function judge(records: readonly ResultRecord[]): BarRecord[] {
  const pairs = pairsOf(records)
  const workloads = WORKLOAD_BARS.flatMap((bar) => {
    const values = pairs.flatMap((pair) => bar.value(pair) ?? [])
    return values.length === 0 ? [] : [judged(bar, values)]
  })
  const figures = FIGURE_BARS.flatMap((bar) => {
    const figure = records.find(
      (record): record is FigureRecord =>
        record.record === 'figure' && record.part === bar.part && record.name === bar.name,
    )
    return figure === undefined ? [] : [judged({ better: 'less', ...bar, unit: figure.unit }, [figure.value])]
  })
  return [...workloads, ...figures]
}

/** Runs with a problem are left out. */
function pairsOf(records: readonly ResultRecord[]): Pair[] {
  const runs = records
    .filter((record) => record.record === 'run')
    .filter(({ problem }) => problem === undefined)
  const limits = records.filter((record) => record.record === 'limits')
  const numbers = new Set([...runs, ...limits].map(({ pair }) => pair))
  return [...numbers].map((number) => ({
    limits: limits.find(({ pair }) => pair === number),
    run: (workload, target, client) =>
      runs.find(
        (run) =>
          run.pair === number && run.workload === workload && run.target === target && run.client === client,
      ),
  }))
}

function judged(bar: Omit<Bar, 'value'>, values: readonly number[]): BarRecord {
  const { part, name, unit } = bar
  const value = median(values)
  const holds = bar.better === 'more' ? value >= bar.bar : value <= bar.bar
  return { record: 'bar', part, name, unit, value, values, bar: bar.bar, holds }
}
