/** The page that compares Millrace with Pravega and Kafka: RESULTS.md and results.svg, from the sessions in results/. */
import { readdirSync, readFileSync, writeFileSync } from 'node:fs'
import { join } from 'node:path'
import { atFullRate } from './bars.ts'
import { AT_FULL_SPEED, type WorkloadName } from './clients/workload.ts'
import type { ClientName, TargetName } from './options.ts'
import { plot } from './plot.ts'
import {
  type Durability,
  median,
  QUIET_LOAD_MAX,
  type ResultRecord,
  type RunRecord,
  type SessionRecord,
  show,
} from './results.ts'

type Session = readonly ResultRecord[]

const SERVERS: readonly {
  readonly name: string
  readonly target: TargetName
  readonly durability: Durability
}[] = [
  { name: 'Millrace (synced)', target: 'millrace', durability: 'D2' },
  { name: 'Pravega (synced)', target: 'pravega', durability: 'D2' },
  { name: 'Kafka (synced)', target: 'kafka', durability: 'D2' },
  { name: 'Kafka, defaults (page cache)', target: 'kafka', durability: 'D1' },
]

interface Measure {
  readonly workload: WorkloadName
  readonly what: string
  readonly unit: string
  value(run: RunRecord): number | undefined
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
    value: (run) => run.ackMs.p50,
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
    value: (run) => atFullRate(run)?.endToEndMs?.p99,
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

/** The figures of one measure, in the order of `SERVERS`. */
interface Row {
  readonly session: SessionRecord | undefined
  readonly values: readonly (number | undefined)[]
}

/** Takes all figures from one session, so that they can be compared: the one with the most of them, and the newest of several. */
function rowOf(measure: Measure, newestFirst: readonly Session[]): Row {
  const rows = newestFirst.map((records) => ({
    session: records.find((record) => record.record === 'session'),
    values: SERVERS.map((server) => {
      const client = server.target === 'millrace' ? (measure.client ?? 'ts') : 'java'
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
      return values.length === 0 ? undefined : median(values)
    }),
  }))
  const count = ({ values }: Row): number => values.filter((value) => value !== undefined).length
  const most = Math.max(0, ...rows.map(count))
  const best = most === 0 ? undefined : rows.find((row) => count(row) === most)
  return best ?? { session: undefined, values: SERVERS.map(() => undefined) }
}

export function makePage(sessions: readonly Session[]): { readonly markdown: string; readonly svg: string } {
  const timeOf = (session: Session): string => session.find((record) => record.record === 'session')?.at ?? ''
  const newestFirst = sessions.toSorted((one, two) => (timeOf(one) < timeOf(two) ? 1 : -1))
  const rows = MEASURES.map((measure) => ({ measure, ...rowOf(measure, newestFirst) }))
  const used = new Set(rows.flatMap(({ session }) => session ?? []))
  const groups = MEASURES.filter(({ workload }) => AT_FULL_SPEED.includes(workload))
    .map((measure) => ({
      name: `${nameOf(measure)}: ${measure.what}`,
      values: rowOf({ ...measure, value: megabytes }, newestFirst).values,
    }))
    .filter(({ values }) => values.some((value) => value !== undefined))
  const svg = plot({
    title: 'MB/s written; more is better',
    unit: 'MB/s',
    bars: SERVERS.map(({ name, durability }) => ({ name, pale: durability !== 'D2' })),
    groups,
  })
  const table = [
    ['part', 'what is measured', ...SERVERS.map(({ name }) => name), 'session'],
    ['---', '---', ...SERVERS.map(() => '--:'), '---'],
    ...rows.map(({ measure, session, values }) => [
      nameOf(measure),
      measure.what,
      ...values.map((value) => (value === undefined ? '–' : show(value, measure.unit))),
      session === undefined ? '–' : sessionName(session),
    ]),
  ]
  const markdown = `# Results

![MB/s written at full speed, by server](results.svg)

${table.map((cells) => `| ${cells.join(' | ')} |`).join('\n')}

- **Synced**: an event is fsynced before it is acknowledged (D2). **Page cache**: it is only in memory, and a power cut
  loses it (D1). This is Kafka's default.
- Each server is measured with its own client, and Kafka with its own load generator, unless the table says otherwise. Values are medians
  over the pairs of a session, and each row comes from one session. A dash means that the value was not measured, or that the server did not
  reach the rate at which the latency is measured.
- [README.md](README.md) describes the method and its limits.

Sessions:

${[...used].map((session) => `- ${describe(session)}`).join('\n')}

\`npm run bench -- --page\` writes this page from the sessions in \`results/\`.
`
  return { markdown, svg }
}

/** The part, as the table and the plot call it. */
function nameOf({ workload }: Measure): string {
  return workload.replace(/[-x].*/, '')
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
  const { markdown, svg } = makePage(sessions)
  const files = { 'RESULTS.md': markdown, 'results.svg': svg }
  return Object.entries(files).map(([name, text]) => {
    const path = join(import.meta.dirname, name)
    writeFileSync(path, text)
    return path
  })
}
