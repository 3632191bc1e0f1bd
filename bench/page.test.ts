import { deepEqual, doesNotMatch, equal, match, ok } from 'node:assert/strict'
import { test } from 'node:test'
import { judge } from './bars.ts'
import type { Part } from './options.ts'
import { makePage } from './page.ts'
import type { ResultRecord, SessionRecord } from './results.ts'
import { latencies, run } from './sample-run.ts'

function session(at: string, load = 0.1): SessionRecord {
  const machine = { processor: 'Z80', cores: 2, memoryGiB: 24, kernel: '6', fileSystem: 'ext4', node: 'v24' }
  const lengths = { warmupMs: 5000, measureMs: 10_000, pairs: 1 }
  return {
    record: 'session',
    at: `${at}T10:00:00Z`,
    commit: `c${at.slice(-2)}`,
    load,
    ...lengths,
    ...machine,
  }
}

const P4 = { workload: 'P4', pair: 0 } as const
const OURS = { ...P4, target: 'millrace', client: 'ts' } as const
const KAFKA = { ...P4, target: 'kafka', client: 'java' } as const

/** The cells of the row of a part. */
function row(sessions: readonly (readonly ResultRecord[])[], part: string): string[] {
  const { markdown } = makePage(sessions)
  const line = markdown.split('\n').find((text) => text.startsWith(`| ${part} |`)) ?? ''
  return line
    .split(' | ')
    .slice(2)
    .map((cell) => cell.replace(' |', ''))
}

test('the page has the median of each server by its durability, and a dash for what was not measured', () => {
  const records = [
    session('2026-01-01'),
    ...[100, 300, 200].map((megabytesPerSecond, pair) => run({ ...OURS, pair, megabytesPerSecond })),
    run({ ...KAFKA, durability: 'D2', megabytesPerSecond: 50 }),
    run({ ...KAFKA, durability: 'D1', megabytesPerSecond: 400 }),
  ]
  deepEqual(row([records], 'P4'), ['200 MB/s', '–', '50 MB/s', '400 MB/s', '2026-01-01, c01'])
  deepEqual(row([records], 'P1'), ['–', '–', '–', '–', '–'])
  const { markdown, svg } = makePage([records])
  match(markdown, /- 2026-01-01, c01: Z80, 2 cores, 24 GiB, ext4, Linux 6, Node 24; 1 pair, 10 s each\n/)
  match(svg, />200 MB\/s<.*>–<.*>50 MB\/s<.*>400 MB\/s</s)
  equal(svg.match(/<rect/g)?.length, 3)
  doesNotMatch(svg, /P2/)
})

test('the figures of a row are from one session: the one with the most, then the newest', () => {
  const both = (at: string, megabytesPerSecond: number): ResultRecord[] => [
    session(at, 2),
    run({ ...OURS, megabytesPerSecond }),
    run({ ...KAFKA, megabytesPerSecond }),
  ]
  const alone = [session('2026-01-03'), run({ ...OURS, megabytesPerSecond: 999 })]
  const sessions = [both('2026-01-02', 20), alone, both('2026-01-01', 10)]
  deepEqual(row(sessions, 'P4'), ['20 MB/s', '–', '20 MB/s', '–', '2026-01-02, c02'])
  match(makePage(sessions).markdown, /the machine was busy \(load 2\.0\)/)
})

test('runs with a problem and comparisons of commits are not on the page', () => {
  const records = [
    session('2026-01-01'),
    run({ ...OURS, problem: 'event 1 is missing' }),
    run({ ...OURS, side: 'old' }),
    run({ ...P4, workload: 'P1', target: 'millrace', client: 'java', ackMs: latencies(1) }),
  ]
  deepEqual(row([records], 'P4'), ['–', '–', '–', '–', '–'])
  deepEqual(row([records], 'P1'), ['–', '–', '–', '–', '–'])
  deepEqual(row([], 'P4'), ['–', '–', '–', '–', '–'])
})

test('page: the figures of the other parts are in their columns', () => {
  const figure = (part: Part, name: string, value: number): ResultRecord => ({
    record: 'figure',
    part,
    name,
    unit: 'MB/s',
    value,
  })
  const { markdown } = makePage([
    [
      session('2026-01-01'),
      figure('cluster', 'Pravega, P4 rate', 1),
      figure('cluster', 'minio, P4 rate', 2),
      figure('kafka', 'keyed 100 B over 64 partitions, Kafka', 3),
      figure('kafka', 'keyed 100 B over 64 partitions, Millrace', 4),
      figure('history', 'reading history', 5),
      figure('archive', 'plain download', 6),
    ],
  ])
  deepEqual(
    [...markdown.matchAll(/^\| [^|]+ \| (.+) \| 2026-01-01, c01 \|$/gm)].map(([, cells]) => cells),
    ['– | 1 MB/s', '2 MB/s | –', '4 MB/s | – | 3 MB/s', '5 MB/s | –'],
  )
})

test('page: NATS is compared with the runs of its own session', () => {
  const small = { ...OURS, workload: 'small-writes' } as const
  const both = [
    session('2026-01-01'),
    run({ ...small, eventsPerSecond: 2 }),
    run({ ...small, target: 'nats', eventsPerSecond: 3 }),
  ]
  const alone = [session('2026-01-02'), run({ ...small, eventsPerSecond: 9 })]
  deepEqual(row([both, alone], 'small-writes'), ['2 events/s', '3 events/s', '2026-01-01, c01'])
})

function figures(part: Part, point: string, values: Record<string, number>): ResultRecord[] {
  return Object.entries(values).map(([what, value]) => ({
    record: 'figure',
    part,
    name: `${point}: ${what}`,
    unit: '',
    value,
  }))
}

test('page: a curve has a logarithmic axis, begins at zero, and is left out until it is measured', () => {
  const records = [100, 10, 1000].flatMap((size) =>
    figures('by-groups', `${size}`, { 'CPU per event': size, 'idle CPU': 0, 'resident memory': 7 }),
  )
  const { curves } = makePage([[session('2026-01-01'), ...records]])
  deepEqual(Object.keys(curves), ['curves/by-groups.svg'])
  deepEqual(curves['curves/by-groups.svg']!.match(/(?<=points=")[^"]+/g), [
    '40,179 127,168 213,55',
    '40,180 127,180 213,180',
    '40,55 127,55 213,55',
  ])
})

test("page: requests are priced at S3's rates, and only rates of events are plotted", () => {
  const { markdown, curves } = makePage([
    [
      session('2026-01-01'),
      ...figures('bucket', 'idle', { PUT: 1, LIST: 0, GET: 0 }),
      ...figures('bucket', '10 events/s', { PUT: 9, LIST: 1, GET: 100 }),
      ...figures('bucket', 'quiet', { 'create a stream': 500 }),
    ],
  ])
  deepEqual(markdown.match(/\$\d+/g), ['$13', '$233'])
  equal(curves['curves/bucket.svg']!.match(/<circle/g)?.length, 2)
})

test('page: shows a void latency with its reason, and the collections of a run', () => {
  const server = { cpuSeconds: 1, waitSeconds: 2, collections: { young: 30, incremental: 8, full: 4 } }
  const busy = { ...OURS, activity: { busyShare: 0.9, server } }
  const runs = [run({ ...busy, workload: 'P1' }), run({ ...busy, workload: 'P6' }), run(busy)]
  const records = [session('2026-01-01'), ...runs, ...judge(runs)]
  const cell = 'void: the machine used 90% of its cores'
  equal(row([records], 'P1')[0], cell)
  const { markdown } = makePage([records])
  ok(markdown.includes(`| P6 | ack p95 | ${cell} | 20 ms | void |`))
  ok(markdown.includes('| P4 | our client | 0.1 MB/s | 150 MB/s | **missed** |'))
  ok(markdown.includes('| P4 | 90 % | 2 s | 30 | 4 | – | – | – |'))
})

test('page: sessions with the same date, commit and machine are listed once', () => {
  const { markdown } = makePage([
    [session('2026-01-01'), run(OURS)],
    [session('2026-01-01'), run({ ...OURS, workload: 'P2' })],
  ])
  equal(markdown.match(/^- 2026-01-01, c01:/gm)?.length, 1)
})
