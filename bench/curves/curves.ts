/** The curves of RESULTS.md. They plot figures that are named `POINT: WHAT`, such as `1000: idle CPU` or `10 events/s: PUT`. */
import type { Part } from '../options.ts'
import { type FigureRecord, show } from '../results.ts'
import type { Panel } from './line-plot.ts'

export const COSTS = {
  event: { name: 'CPU per event', unit: 'µs' },
  idle: { name: 'idle CPU', unit: '% of a core' },
  memory: { name: 'resident memory', unit: 'MiB' },
} as const

/** Amazon S3's list prices, in dollars per million requests. Deletes are free. */
const PRICES = { PUT: 5, LIST: 5, GET: 0.4 }
const SECONDS_PER_MONTH = 30 * 86_400

/** The values of a part's figures, by point and then by what was measured. */
type Points = ReadonlyMap<string, Readonly<Record<string, number>>>

export interface Curve {
  readonly part: Part
  readonly title: string
  readonly about: string
  /** The label of the horizontal axis. */
  readonly axis: string
  panels(points: Points): Panel[]
  /** A table, which can also have points that are not on the axis. */
  readonly table?: { readonly columns: readonly string[]; rows(points: Points): string[][] }
}

export const CURVES: readonly Curve[] = [
  {
    part: 'by-streams',
    title: 'Cost by number of streams',
    about:
      'One server gets ten events of 1 KiB every 10 ms, for its streams in turn. Each stream has one segment, and no reader.',
    axis: 'streams',
    panels: costs,
  },
  {
    part: 'by-partitions',
    title: 'Cost by number of partitions',
    about:
      "The same load goes to one topic, through Kafka's protocol. One consumer lists all partitions in each Fetch, also while idle.",
    axis: 'partitions',
    panels: costs,
  },
  {
    part: 'by-groups',
    title: 'Cost by number of reader groups',
    about:
      'The same load goes to streams that each have a group with one reader. The readers stay connected while idle.',
    axis: 'reader groups',
    panels: costs,
  },
  {
    part: 'bucket',
    title: 'Requests to a bucket by load',
    about:
      "Three nodes use MinIO, with 60 ms added to each request. Dollars are for 30 days at [Amazon S3's list prices](../docs/guide/sizing.md#requests-to-a-bucket), without storage and traffic.",
    axis: 'events/s',
    panels(points) {
      const rates = loadsOf(points).filter(([load]) => /^\d+ events\/s$/.test(load))
      return [
        {
          title: 'requests, dollars a month',
          points: rates.map(([load, counts]) => [Number.parseInt(load, 10), dollarsOf(counts)]),
        },
        {
          title: 'uploads a second',
          points: rates.map(([load, counts]) => [Number.parseInt(load, 10), counts['PUT']!]),
        },
      ]
    },
    table: {
      columns: [...Object.keys(PRICES).map((kind) => `${kind}/s`), 'a month'],
      rows: (points) =>
        loadsOf(points).map(([load, counts]) => [
          load,
          ...Object.keys(PRICES).map((kind) => show(counts[kind]!, '')),
          `$${show(Math.round(dollarsOf(counts)), '')}`,
        ]),
    },
  },
]

export function pointsOf(figures: readonly FigureRecord[]): Points {
  const points = new Map<string, Record<string, number>>()
  for (const { name, value } of figures) {
    const [point, what] = name.split(': ') as [string, string?]
    if (what !== undefined) points.set(point, { ...points.get(point), [what]: value })
  }
  return points
}

function costs(points: Points): Panel[] {
  return Object.values(COSTS).map(({ name, unit }) => ({
    title: `${name}, ${unit}`,
    points: Array.from(points, ([size, values]) => [Number(size), values[name]!]),
  }))
}

function loadsOf(points: Points): [string, Readonly<Record<string, number>>][] {
  return [...points].filter(([, counts]) => Object.keys(PRICES).every((kind) => kind in counts))
}

function dollarsOf(perSecond: Readonly<Record<string, number>>): number {
  const microdollars = Object.entries(PRICES).reduce(
    (sum, [kind, price]) => sum + perSecond[kind]! * price,
    0,
  )
  return (microdollars * SECONDS_PER_MONTH) / 1e6
}
