/** The page that compares Millrace with Pravega, Kafka and NATS: RESULTS.md and its plots, from the sessions in results/. */
import { readdirSync, readFileSync, writeFileSync } from 'node:fs'
import { join } from 'node:path'
import type { Durability } from '../interop/servers/target.ts'
import { type Activity, type Sample, summarize } from './activity.ts'
import { ackOf, atFullRate, BARS, endToEndP99Of } from './bars.ts'
import { CHOICES, figureName, LATENCIES, loadsOf, nameOfLoad, pacedLoadsOf } from './clients/kafka-slice.ts'
import { AT_FULL_SPEED, type WorkloadName } from './clients/workload.ts'
import { type Curve, CURVES, pointsOf } from './curves/curves.ts'
import { linePlot } from './curves/line-plot.ts'
import type { ClientName, Part, TargetName } from './options.ts'
import { plot } from './plot.ts'
import {
  type FigureRecord,
  QUIET_LOAD_MAX,
  type ResultRecord,
  type RunRecord,
  type SessionRecord,
  show,
} from './results.ts'

type Session = readonly ResultRecord[]

interface Server {
  readonly name: string
  readonly target: TargetName
  readonly durability: Durability
}

const SERVERS: readonly Server[] = [
  { name: 'Millrace (synced)', target: 'millrace', durability: 'D2' },
  { name: 'Pravega (synced)', target: 'pravega', durability: 'D2' },
  { name: 'Kafka (synced)', target: 'kafka', durability: 'D2' },
  { name: 'Kafka, defaults (page cache)', target: 'kafka', durability: 'D1' },
]

interface Measure {
  readonly workload: WorkloadName
  readonly what: string
  readonly unit: string
  value(run: RunRecord): Sample | number | undefined
  /** The client that runs against Millrace; ours if absent. */
  readonly client?: ClientName
}

const megabytes = (run: RunRecord): number => run.megabytesPerSecond
const commits = (run: RunRecord): number => run.eventsPerSecond / (run.parameters.transactionEvents ?? 1)

const MEASURES: readonly Measure[] = [
  {
    workload: 'P1',
    what: 'one event of 100 B at a time: median time until it is acknowledged',
    unit: 'ms',
    value: (run) => ackOf(run, 'p50'),
  },
  {
    workload: 'P2',
    what: 'events of 100 B, one writer, one segment or partition, at full speed',
    unit: 'events/s',
    value: (run) => run.eventsPerSecond,
  },
  {
    workload: 'P3',
    what: "events of 1 KiB at 10,000/s over 16 segments, Pravega's client: from written to read, 99th percentile",
    unit: 'ms',
    value: (run) => endToEndP99Of(atFullRate(run)),
    client: 'java',
  },
  {
    workload: 'P4',
    what: 'events of 1 KiB, 4 writers, 16 segments or partitions, at full speed',
    unit: 'MB/s',
    value: megabytes,
  },
  {
    workload: 'P5',
    what: 'events of 10 KiB, one writer, 4 segments or partitions, at full speed',
    unit: 'MB/s',
    value: megabytes,
  },
  {
    workload: 'P5-1MiB',
    what: 'events of 1 MiB, one writer, 4 segments or partitions, at full speed',
    unit: 'MB/s',
    value: megabytes,
  },
  {
    workload: 'P10',
    what: 'transactions of 100 events of 1 KiB, one after the other',
    unit: 'commits/s',
    value: commits,
  },
  {
    workload: 'P10x10',
    what: 'transactions of 100 events of 1 KiB, 10 at a time',
    unit: 'commits/s',
    value: commits,
  },
]

const NATS_SERVERS: readonly Server[] = [
  SERVERS[0]!,
  { name: 'NATS (synced)', target: 'nats', durability: 'D2' },
]
const NATS_MEASURES: readonly Measure[] = [
  ...MEASURES.filter(({ workload }) => workload === 'P1' || workload === 'P4'),
  {
    workload: 'small-writes',
    what: '100 streams, each with two writes of 1 KiB every 10 ms: the rate reached, of 20,000/s',
    unit: 'events/s',
    value: (run) => run.eventsPerSecond,
  },
  {
    workload: 'small-writes',
    what: 'the same: CPU per event, client and server together',
    unit: 'µs',
    value: (run) => ((run.serverCpuSeconds + run.clientCpuSeconds) / run.events) * 1e6,
  },
  {
    workload: 'small-writes',
    what: "the same: the server's peak memory",
    unit: 'MiB',
    value: (run) => run.serverMiBPeak,
  },
]

/** A table of the `figure` records of one part. */
interface Section {
  readonly part: Part
  readonly title: string
  readonly about: string
  readonly columns: readonly string[]
  /** What is measured, and for each column the name of its figure. */
  readonly rows: readonly (readonly [what: string, ...names: string[]])[]
}

function pauses(kind: 'bookkeeper' | 'minio'): Section['rows'] {
  const faults = { drain: 'drained', kill: 'killed' }
  const clients = { 'our client': 'our client', 'Java client': "Pravega's client" }
  return Object.entries(faults).flatMap(([fault, done]) =>
    Object.entries(clients).map(([client, shown]): [string, string] => [
      `three nodes, one is ${done}, ${shown}: longest wait for an acknowledgement`,
      `${kind}, pause at a ${fault}, ${client}`,
    ]),
  )
}

function kafkaClients(
  title: string,
  about: string,
  loads: readonly string[],
  whats: readonly string[],
): Section {
  return {
    part: 'kafka-clients',
    title: `Kafka's clients: ${title}`,
    about,
    columns: ['A stream (synced)', 'A topic (synced)', 'Kafka (synced)', 'Kafka, defaults (page cache)'],
    rows: whats.flatMap((what) =>
      loads.map(
        (load) =>
          [`${load}: ${what}`, ...CHOICES.servers.map((server) => figureName(load, what, server))] as const,
      ),
    ),
  }
}

const SECTIONS: readonly Section[] = [
  {
    part: 'cluster',
    title: 'A cluster on BookKeeper',
    about:
      "P1 and P4 use one node and one bookie on both sides, and Pravega's client unless the row says otherwise.",
    columns: ['Millrace', 'Pravega'],
    rows: [
      [
        'P1: median time until an event is acknowledged',
        'bookkeeper, P1 acknowledged p50',
        'Pravega, P1 acknowledged p50',
      ],
      ['P4: events of 1 KiB at full speed', 'bookkeeper, P4 rate', 'Pravega, P4 rate'],
      ['P1 with our client', 'bookkeeper, our client, P1 acknowledged p50'],
      ['P4 with our client', 'bookkeeper, our client, P4 rate'],
      ...pauses('bookkeeper'),
    ],
  },
  {
    part: 'cluster',
    title: 'A cluster on a bucket',
    about:
      'The bucket is MinIO on the same machine. P4 uses our client and one node, which uploads each byte twice.',
    columns: ['Millrace', 'Plain uploads'],
    rows: [
      ['P4: events of 1 KiB at full speed', 'minio, P4 rate', 'minio, plain parallel puts'],
      ...pauses('minio'),
    ],
  },
  {
    part: 'guarantees',
    title: 'A guaranteed rate in a cluster',
    about:
      'Three nodes on MinIO have a capacity of 4 MB/s each. A writer offers the 2 MB/s that its segment is guaranteed, while six clients of another tenant write at full speed. [README.md](README.md#method) defines the gap and the recovery.',
    columns: ['Beside our client', 'Beside kafkajs'],
    rows: [
      ['the worst 10 s outside a fail-over, as a share of the guarantee', 'worst 10 s to the guarantee'],
      ['the same writer without the guarantee: its mean share', 'mean rate without the guarantee'],
      ["the other tenant's rate in its slowest period", 'lowest greedy rate'],
      ...Object.entries({ owner: "the segment's node", controller: "the controller's node" }).flatMap(
        ([victim, node]) =>
          ['is killed: gap', 'is killed: recovery', 'rejoins: gap', 'rejoins: recovery'].map((what) => [
            `${node} ${what}`,
            `the ${victim} ${what}`,
          ]),
      ),
    ].map(([what, name]) => [what!, `${name}, beside our client`, `${name}, beside kafkajs`]),
  },
  {
    part: 'process',
    title: 'Exactly-once processing',
    about: 'One worker turns a backlog into two outputs and totals. Millrace fsyncs, and Kafka does not.',
    columns: ['`process()`', 'kafkajs on Kafka'],
    rows: [
      ['events', 'Millrace, rate', 'Kafka, rate'],
      ["the worker's CPU for 1,000 events", 'Millrace, worker CPU', 'Kafka, worker CPU'],
    ],
  },
  {
    part: 'recovery',
    title: 'Backups and faults',
    about: 'Three nodes and their backups use one MinIO on the same machine. Each value is measured once.',
    columns: ['Millrace', 'Plain copy'],
    rows: [
      ['events in the cluster', 'events'],
      ['first backup: size', 'first backup, size'],
      ['first backup: rate', 'first backup, rate', 'plain copy'],
      ['first backup: peak memory', 'first backup, peak memory'],
      [
        'second backup after 1% more events: bytes copied, of the first',
        'second backup, copied to the first',
      ],
      ['restore: rate', 'restore, rate', 'plain copy'],
      ['restore: peak memory', 'restore, peak memory'],
      ['during a backup: longest wait for an acknowledgement', 'longest wait during a backup'],
      [
        'one upload gets no answer: longest wait for an acknowledgement',
        'longest wait with an unanswered upload',
      ],
      ['one node is isolated: time until all calls work', 'all calls work after an isolation'],
    ],
  },
  {
    part: 'queues',
    title: 'Work queues',
    about:
      'One worker runs 50 jobs at a time. The stream has one segment, and Redis has `appendfsync always`. Our worker prefetches such short jobs, and that of BullMQ does not.',
    columns: ['Millrace (synced)', 'BullMQ (synced)'],
    rows: [
      ['a backlog of jobs of 100 B that do nothing', 'jobs, Millrace', 'jobs, BullMQ'],
      ['the same in a queue with 90,000 delayed jobs', 'jobs beside delayed ones'],
      ["the server's additional memory for the delayed jobs", 'memory for 90,000 delayed jobs'],
      ['a backlog with `attempts: 1`, which turns prefetching off', 'jobs without prefetching'],
      ['200 jobs that take 2 s each', '200 jobs of 2 s'],
    ],
  },
  {
    part: 'delayed',
    title: 'A million delayed jobs',
    about: 'The jobs are in one partition, and each has its own key and date. Three nodes share a directory.',
    columns: ['Millrace'],
    rows: [
      ["the leader's additional memory", 'memory for the delayed jobs'],
      ['from the date of a job to its start: the slowest of 20', 'a due job starts, slowest'],
      ['from a kill of the leader to the next job', 'served again after a kill'],
    ],
  },
  kafkaClients(
    'producing',
    "Keyed JSON of 300 B over 8 partitions. A row names the client, the codec and the size of the batches. CPU is the server's time for a record.",
    loadsOf(CHOICES).map(nameOfLoad),
    ['producing', 'producing CPU'],
  ),
  kafkaClients(
    'consuming',
    'A new consumer reads and checks those records. In the rows `native`, our client has written the stream.',
    [...loadsOf(CHOICES).map(nameOfLoad), 'native, java'],
    ['consuming', 'consuming CPU'],
  ),
  kafkaClients(
    'latency',
    'The same records at 5,000 a second. Both clients wait up to 5 ms to fill a batch.',
    pacedLoadsOf(CHOICES).map(nameOfLoad),
    LATENCIES,
  ),
  {
    part: 'kafka',
    title: "Kafka's protocol",
    about: "Kafka's own tools, with their default settings, run against `--kafka-port` and against Kafka.",
    columns: ['Millrace (synced)', 'Kafka (synced)', 'Kafka, defaults (page cache)'],
    rows: Object.entries({
      'keyed 100 B over 64 partitions': 'producing keyed records of 100 B over 64 partitions',
      'first record after a cold start': 'from the start of a new server to its first record',
      'idle memory': 'memory of an idle server',
    }).map(([name, what]) => [what, `${name}, Millrace`, `${name}, Kafka with fsync`, `${name}, Kafka`]),
  },
  {
    part: 'shares',
    title: "Kafka's share groups",
    about: '`ShareConsumerPerformance` accepts a backlog of records of 100 B.',
    columns: ['Millrace (synced)', 'Kafka (synced)', 'Kafka, defaults (page cache)'],
    rows: [
      ['four consumers on one partition', 'records, Millrace', 'records, Kafka with fsync', 'records, Kafka'],
    ],
  },
  {
    part: 'history',
    title: 'History from the archive',
    about:
      'A reader checks every event of a stream that is five times as large as the local log. The archive is MinIO. Both rates count uncompressed bytes, but the plain downloads do not decompress the chunks.',
    columns: ['Millrace', 'Plain downloads'],
    rows: [['reading events of 10 KiB in 16 segments', 'reading history', 'plain download']],
  },
]

/** A value for each column. */
type Cells<T> = readonly (T | undefined)[]

interface Row<T> {
  readonly session: SessionRecord | undefined
  readonly cells: Cells<T>
}

/** Takes all cells from one session, so that they can be compared: the one with the most of them, and the newest of several. */
function rowOf<T>(newestFirst: readonly Session[], cellsOf: (records: Session) => Cells<T>): Row<T> {
  const count = ({ cells }: Row<T>): number => cells.filter((cell) => cell !== undefined).length
  return newestFirst
    .map((records): Row<T> => ({ session: sessionOf(records), cells: cellsOf(records) }))
    .reduce((best, row) => (count(row) > count(best) ? row : best), {
      session: undefined,
      cells: cellsOf([]),
    })
}

function sessionOf(records: Session): SessionRecord | undefined {
  return records.find((record) => record.record === 'session')
}

/** The median of each server. */
function mediansOf(
  measure: Omit<Measure, 'what' | 'unit'>,
  records: Session,
  servers = SERVERS,
): Cells<Sample> {
  return servers.map((server) => {
    const client =
      server.target === 'millrace' || server.target === 'nats' ? (measure.client ?? 'ts') : 'java'
    const values = records.flatMap((record) =>
      record.record === 'run' &&
      record.workload === measure.workload &&
      record.target === server.target &&
      record.durability === server.durability &&
      record.client === client &&
      record.side === undefined &&
      record.problem === undefined
        ? (measure.value(record) ?? [])
        : [],
    )
    return values.length === 0 ? undefined : summarize(values)
  })
}

function figuresOf({ part, columns }: Section, names: readonly string[], records: Session): Cells<string> {
  const figures = records.filter(
    (record): record is FigureRecord => record.record === 'figure' && record.part === part,
  )
  return columns.map((_, column) => {
    const figure = figures.find(({ name }) => name === names[column])
    return figure && cellOf(figure, figure.unit)
  })
}

function cellOf(sample: Sample, unit: string): string {
  return sample.void === undefined ? show(sample.value, unit) : `void: ${sample.void}`
}

/** The value, the target and the verdict. A session counts only if it has judged the present target. */
function verdictOf({ part, name, bar }: (typeof BARS)[number], records: Session): Cells<string> {
  const judged = records
    .filter((record) => record.record === 'bar')
    .find((record) => record.part === part && record.name === name && record.bar === bar)
  if (judged === undefined) return [undefined, undefined, undefined]
  const verdict = judged.holds === undefined ? 'void' : judged.holds ? 'met' : '**missed**'
  return [cellOf(judged, judged.unit), show(bar, judged.unit), verdict]
}

const ACTIVITY_WORKLOADS: readonly WorkloadName[] = ['P1', 'P2', 'P3', 'P4', 'P5', 'P6', 'P8']
const ACTIVITY_COLUMNS: readonly {
  name: string
  unit: string
  of(activity: Activity): number | undefined
}[] = [
  { name: 'cores in use', unit: '%', of: ({ busyShare }) => 100 * busyShare },
  ...(['server', 'client'] as const).flatMap((side) => [
    { name: `${side}: waiting`, unit: 's', of: (activity: Activity) => activity[side]?.waitSeconds },
    ...(['young', 'full'] as const).map((kind) => ({
      name: `${side}: ${kind} collections`,
      unit: '',
      of: (activity: Activity) => activity[side]?.collections?.[kind],
    })),
  ]),
]

function activityOf(workload: WorkloadName, records: Session): Cells<string> {
  return ACTIVITY_COLUMNS.map((column) => {
    const value = ({ activity }: RunRecord): number | undefined => activity && column.of(activity)
    const [ours] = mediansOf({ workload, value }, records)
    return ours && cellOf(ours, column.unit)
  })
}

function chartOf(newestFirst: readonly Session[]): string {
  const groups = MEASURES.filter(({ workload }) => AT_FULL_SPEED.includes(workload))
    .map((measure) => ({
      name: `${nameOf(measure)}: ${measure.what}`,
      values: rowOf(newestFirst, (records) => mediansOf({ ...measure, value: megabytes }, records)).cells.map(
        (cell) => cell?.value,
      ),
    }))
    .filter(({ values }) => values.some((value) => value !== undefined))
  const bars = SERVERS.map(({ name, durability }) => ({ name, pale: durability !== 'D2' }))
  return plot({ title: 'MB/s written; more is better', unit: 'MB/s', bars, groups })
}

/** Empty if no session has measured the curve. */
function curveOf(curve: Curve, newestFirst: readonly Session[]) {
  const { part, title, about, axis } = curve
  const { session, cells } = rowOf(newestFirst, (records) =>
    records.filter(
      (record): record is FigureRecord =>
        record.record === 'figure' && record.part === part && record.side === undefined,
    ),
  )
  if (session === undefined) return []
  const points = pointsOf(cells.filter((cell) => cell !== undefined))
  const file = `curves/${part}.svg`
  const name = sessionName(session)
  const below = curve.table
    ? table(
        ['load'],
        curve.table.columns,
        curve.table.rows(points).map((row) => [...row, name]),
      )
    : `Session: ${name}.`
  const markdown = `### ${title}\n\n${about}\n\n![${title}](${file})\n\n${below}\n\n`
  return [{ session, file, markdown, svg: linePlot(title, axis, curve.panels(points)) }]
}

interface Page {
  readonly markdown: string
  readonly svg: string
  /** The plots of the curves, by their paths. */
  readonly curves: Readonly<Record<string, string>>
}

export function makePage(sessions: readonly Session[]): Page {
  const timeOf = (records: Session): string => sessionOf(records)?.at ?? ''
  const newestFirst = sessions.toSorted((one, two) => (timeOf(one) < timeOf(two) ? 1 : -1))
  const used = new Set<SessionRecord>()
  const line = (labels: readonly string[], cellsOf: (records: Session) => Cells<string>): string[] => {
    const { session, cells } = rowOf(newestFirst, cellsOf)
    if (session !== undefined) used.add(session)
    return [...labels, ...[...cells, session && sessionName(session)].map((cell) => cell ?? '–')]
  }
  const workloads = (measures: readonly Measure[], servers: readonly Server[]): string => {
    const lines = measures.map((measure) =>
      line([nameOf(measure), measure.what], (records) =>
        mediansOf(measure, records, servers).map((value) => value && cellOf(value, measure.unit)),
      ),
    )
    return table(
      ['part', 'what is measured'],
      servers.map(({ name }) => name),
      lines,
    )
  }
  const oneServer = workloads(MEASURES, SERVERS)
  const nats = workloads(NATS_MEASURES, NATS_SERVERS)
  const curves = CURVES.flatMap((curve) => curveOf(curve, newestFirst))
  for (const { session } of curves) used.add(session)
  const sections = SECTIONS.map((section) => {
    const lines = section.rows.map(([what, ...names]) =>
      line([what], (records) => figuresOf(section, names, records)),
    )
    return `## ${section.title}\n\n${section.about}\n\n${table(['what is measured'], section.columns, lines)}`
  })
  const targets = BARS.map((bar) => line([bar.part, bar.name], (records) => verdictOf(bar, records)))
  const activities = ACTIVITY_WORKLOADS.map((name) => line([name], (records) => activityOf(name, records)))
  const markdown = `# Results

![MB/s written at full speed, by server](results.svg)

- **Synced**: an event is fsynced before it is acknowledged (D2). **Page cache**: it is only in memory, and a power cut
  loses it (D1). This is Kafka's default.
- Values are medians over the pairs of a session, and each row comes from one session. The waits in a cluster are measured once.
- A dash means that the value was not measured, or that the server did not reach the rate at which the latency is measured.
- A latency is **void** if the machine used more than 75% of its cores. It neither meets nor misses a target.
- [README.md](README.md) describes the method and its limits.

## One server

Each server is measured with its own client, unless the row says otherwise. Kafka runs only the loads at full speed, with
its own load generator. Its latency is under [Kafka's clients](#kafkas-clients-latency).

${oneServer}

## NATS JetStream

Both servers fsync before they acknowledge, and each has its own client for Node. By default, NATS fsyncs only every two
minutes, which is faster. [README.md](README.md#method) has its settings.

${nats}

## How cost grows

[Sizing and cost](../docs/guide/sizing.md) explains how to choose machines. Each point is measured once.

${curves.map((curve) => curve.markdown).join('')}${sections.join('\n\n')}

## Targets

${table(['part', 'what is measured'], ['value', 'target', 'verdict'], targets)}

## Collections and waiting for a core

These are totals over the measured time of our client against Millrace. Waiting is summed over the threads of a process.

${table(
  ['load'],
  ACTIVITY_COLUMNS.map(({ name }) => name),
  activities,
)}

## Sessions

${[...new Set([...used].map((session) => `- ${describe(session)}`))].join('\n')}

\`npm run bench -- --page\` writes this page from the sessions in \`results/\`.
`
  return {
    markdown,
    svg: chartOf(newestFirst),
    curves: Object.fromEntries(curves.map(({ file, svg }) => [file, svg])),
  }
}

function table(labels: readonly string[], columns: readonly string[], lines: readonly string[][]): string {
  const rule = [...labels.map(() => '---'), ...columns.map(() => '--:'), '---']
  return [[...labels, ...columns, 'session'], rule, ...lines]
    .map((cells) => `| ${cells.join(' | ')} |`)
    .join('\n')
}

/** The part, as the table and the plot call it. */
function nameOf({ workload }: Measure): string {
  return workload.replace(/(?<=\d)[-x].*/, '')
}

function sessionName({ at, commit }: SessionRecord): string {
  return `${at.slice(0, 10)}, ${commit}`
}

function describe(session: SessionRecord): string {
  const { processor, cores, memoryGiB, fileSystem, kernel, node, pairs, measureMs, load } = session
  const machine = `${processor}, ${cores} cores, ${memoryGiB} GiB, ${fileSystem}, Linux ${kernel}, Node ${node.slice(1)}`
  const length = `${pairs} ${pairs === 1 ? 'pair' : 'pairs'}, ${measureMs / 1000} s each`
  const noise =
    load > QUIET_LOAD_MAX
      ? `; the machine was busy (load ${load.toFixed(1)}), so the values are approximate`
      : ''
  return `${sessionName(session)}: ${machine}; ${length}${noise}`
}

/** Writes the page, and returns the paths of its files. */
export function writePage(): readonly string[] {
  const results = join(import.meta.dirname, 'results')
  const sessions = readdirSync(results)
    .filter((name) => name.endsWith('.ndjson'))
    .map((name) => readFileSync(join(results, name), 'utf8').trim().split('\n'))
    .map((lines) => lines.map((line) => JSON.parse(line) as ResultRecord))
  const { markdown, svg, curves } = makePage(sessions)
  const files = { 'RESULTS.md': markdown, 'results.svg': svg, ...curves }
  return Object.entries(files).map(([name, text]) => {
    const path = join(import.meta.dirname, name)
    writeFileSync(path, text)
    return path
  })
}
