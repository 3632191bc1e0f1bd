/** The performance targets ("bars"), and whether a session meets them. Ratios are computed within each pair. */
import type { ClientName, Part, TargetName } from './options.ts'
import { latency, ratioOf, type Sample, summarize } from './activity.ts'
import type { BarRecord, FigureRecord, LimitsRecord, ResultRecord, RunRecord } from './results.ts'
import type { WorkloadName } from './clients/workload.ts'

interface Bar {
  readonly part: Part
  readonly name: string
  readonly unit: string
  readonly bar: number
  readonly better: 'more' | 'less'
  /** The value of one pair; undefined if a measurement is missing. */
  value(pair: Pair): Sample | number | undefined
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
    value: (pair) => ratio(ackOf(pair.run('P1', 'millrace', 'ts'), 'p50'), pair.limits?.syncMs.p50),
  },
  {
    part: 'P2',
    name: 'our client',
    unit: 'events/s',
    bar: 500_000,
    better: 'more',
    value: (pair) => pair.run('P2', 'millrace', 'ts')?.eventsPerSecond,
  },
  {
    part: 'P2',
    name: "our client's peak memory",
    unit: 'MiB',
    bar: 220,
    better: 'less',
    value: (pair) => pair.run('P2', 'millrace', 'ts')?.clientMiBPeak,
  },
  {
    part: 'P3',
    name: 'our client at 20,000/s, write to read p99',
    unit: 'ms',
    bar: 10,
    better: 'less',
    value: (pair) => endToEndP99Of(atFullRate(pair.run('P3', 'millrace', 'ts'))),
  },
  {
    part: 'P4',
    name: 'our client',
    unit: 'MB/s',
    bar: 150,
    better: 'more',
    value: (pair) => pair.run('P4', 'millrace', 'ts')?.megabytesPerSecond,
  },
  {
    part: 'P4',
    name: "Java client, rate to the lower of 1.5 x Pravega's and 0.9 x the sink's",
    unit: '',
    bar: 1,
    better: 'more',
    value: (pair) => {
      const peer = pair.run('P4', 'pravega', 'java')?.eventsPerSecond
      // On a small machine, the client itself may be the limit.
      const sink = pair.run('P4', 'sink', 'java')?.eventsPerSecond
      if (peer === undefined || sink === undefined) return undefined
      return ratio(pair.run('P4', 'millrace', 'java')?.eventsPerSecond, Math.min(1.5 * peer, 0.9 * sink))
    },
  },
  {
    part: 'P4',
    name: 'our client, rate with TLS to that without',
    unit: '',
    bar: 0.85,
    better: 'more',
    value: (pair) =>
      ratio(
        pair.run('P4', 'tls', 'ts')?.megabytesPerSecond,
        pair.run('P4', 'millrace', 'ts')?.megabytesPerSecond,
      ),
  },
  {
    part: 'P5',
    name: '10 KiB events',
    unit: 'MB/s',
    bar: 250,
    better: 'more',
    value: (pair) => pair.run('P5', 'millrace', 'ts')?.megabytesPerSecond,
  },
  {
    part: 'P6',
    name: 'ack p95',
    unit: 'ms',
    bar: 20,
    better: 'less',
    value: (pair) => ackOf(pair.run('P6', 'millrace', 'ts'), 'p95'),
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
]

function ratio(one: Sample | number | undefined, other: number | undefined): Sample | undefined {
  return one === undefined || other === undefined ? undefined : ratioOf(one, other)
}

export function ackOf(run: RunRecord | undefined, percentile: 'p50' | 'p95' | 'p99'): Sample | undefined {
  return run && latency(run.ackMs[percentile], run.activity)
}

export function endToEndP99Of(run: RunRecord | undefined): Sample | undefined {
  return run?.endToEndMs && latency(run.endToEndMs.p99, run.activity)
}

/** Leaves out a run that did not reach its rate, since its latency means nothing. */
export function atFullRate(run: RunRecord | undefined): RunRecord | undefined {
  if (run === undefined || typeof run.parameters.load !== 'number') return run
  return run.eventsPerSecond >= run.parameters.load * 0.99 ? run : undefined
}

/** Limits for `figure` records, by part and name. They are upper limits unless more is better. */
const FIGURE_BARS: readonly (Pick<Bar, 'part' | 'name' | 'bar'> & Partial<Pick<Bar, 'better'>>)[] = [
  { part: 'P7', name: 'created', bar: 500, better: 'more' },
  { part: 'P9', name: 'backlog read', bar: 200, better: 'more' },
  { part: 'P11', name: 'split after the load crossed a multiple of the target, the latest', bar: 10 },
  { part: 'P11', name: 'written to read p99 in the worst 5 s', bar: 100 },
  { part: 'retention', name: 'most on the disk above the limit', bar: 10 },
  { part: 'archive', name: '16 segments, acknowledged p99 to that without', bar: 2.5 },
  { part: 'archive', name: '1,000 segments, acknowledged p99 to that without', bar: 3 },
  { part: 'archive', name: 'largest log to --local-size', bar: 1 },
  { part: 'history', name: 'reading history, CPU time', bar: 5 },
  { part: 'cluster', name: 'minio, pause at a kill, our client', bar: 5000 },
  { part: 'cluster', name: 'minio, P4 rate to plain parallel puts', bar: 0.6, better: 'more' },
  { part: 'recovery', name: 'restore, rate to a plain copy', bar: 0.5, better: 'more' },
  { part: 'guarantees', name: 'worst 10 s to the guarantee, beside our client', bar: 0.98, better: 'more' },
  { part: 'mirrors', name: 'lag p99 at 20 MB/s and 80 ms', bar: 1000 },
  { part: 'queues', name: 'jobs, to BullMQ', bar: 3, better: 'more' },
  { part: 'http', name: 'rate of single events to an empty fastify route', bar: 0.33, better: 'more' },
  { part: 'kafka-clients', name: 'producing, a stream to Kafka without fsync', bar: 0.7, better: 'more' },
  { part: 'kafka-clients', name: 'consuming, a stream to Kafka without fsync', bar: 0.8, better: 'more' },
  { part: 'kafka-clients', name: 'producing, a stream to Kafka with fsync', bar: 5, better: 'more' },
  {
    part: 'kafka-clients',
    name: 'the worse of producing and consuming, a topic to Kafka without fsync',
    bar: 1,
    better: 'more',
  },
  { part: 'kafka-clients', name: 'CPU time for consuming what our client wrote, to a topic', bar: 3 },
  { part: 'records', name: 'P4 with metadata, to a plain stream', bar: 0.9, better: 'more' },
  { part: 'start', name: 'CPU time of `millrace write` to `node -e 0`', bar: 6 },
  { part: 'start', name: 'size of the package', bar: 8 },
  { part: 'idle', name: 'resident, packed', bar: 90 },
  { part: 'memory', name: 'resident above --memory, P4 with 50 stalled readers', bar: 190 },
  { part: 'many-streams', name: 'CPU time of a write with 20,000 streams, to 500', bar: 1.5 },
  { part: 'million', name: 'busy after creating 1,000,000 streams', bar: 180 },
  { part: 'million', name: 'resident after creation', bar: 6 },
  { part: 'crash', name: 'kill -9 under load until acks flow again', bar: 2000 },
]

export const BARS: readonly Pick<Bar, 'part' | 'name' | 'bar'>[] = [...WORKLOAD_BARS, ...FIGURE_BARS]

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
    return figure === undefined ? [] : [judged({ better: 'less', ...bar, unit: figure.unit }, [figure])]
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

function judged(bar: Omit<Bar, 'value'>, samples: readonly (Sample | number)[]): BarRecord {
  const { part, name, unit } = bar
  const summary = summarize(samples)
  const holds = bar.better === 'more' ? summary.value >= bar.bar : summary.value <= bar.bar
  return {
    record: 'bar',
    part,
    name,
    unit,
    ...summary,
    bar: bar.bar,
    ...(summary.void === undefined && { holds }),
  }
}
