/** `node interop/soak/report.ts DIRECTORY`: plots the samples of a soak, finished or not, and prints what has grown. */
import { readFileSync, writeFileSync } from 'node:fs'
import { join } from 'node:path'
import { linear, type Scale, svg, text, WIDTH } from '../svg.ts'

export const SAMPLES = 'samples.ndjson'
const GROWTH_MAX = 1.1

const TITLES = {
  rss: 'Resident memory, MiB',
  heap: 'Live heap, MiB',
  buffers: 'Memory outside the heap, MiB',
  descriptors: 'File descriptors',
  objects: 'Objects in the bucket and the database',
  stored: 'Size of those objects, MiB',
  write: 'From a write to its acknowledgement, 99th percentile, ms',
  read: 'From a write to its delivery, 99th percentile, ms',
  cpu: 'CPU, cores',
  waiting: 'Share of the time in which the main thread waits for a core',
} as const
export type Measure = keyof typeof TITLES
const MEASURES = Object.keys(TITLES) as Measure[]

/** A line of the samples. It has a measure with its values by series, or one of the other fields. */
export interface Entry {
  readonly minute: number
  readonly measure?: Measure
  readonly values?: Readonly<Record<string, number>>
  readonly fault?: string
  readonly failure?: string
  /** The node that is never restarted. */
  readonly survivor?: string
}

export interface Growth {
  readonly measure: Measure
  readonly series: string
  /** The means of the run's third and last quarter. */
  readonly third: number
  readonly last: number
  /** Empty for a series without a target. */
  readonly verdict: 'ok' | 'GROWS' | ''
}

type Point = readonly [minute: number, value: number]

const COLOURS = [
  '#1f7ae0',
  '#e0701f',
  '#2da44e',
  '#d1394b',
  '#9a6ee0',
  '#17a5b0',
  '#b59a00',
  '#d960b0',
  '#8a929b',
]
const AREA = { left: 68, right: WIDTH - 180, top: 110, height: 180, gap: 66 }

/** Writes soak.svg and report.txt. */
export function report(directory: string): { summary: string; grown: Growth[] } {
  // The last line is empty, or still being written.
  const lines = readFileSync(join(directory, SAMPLES), 'utf8').split('\n').slice(0, -1)
  const entries = lines.map((line) => JSON.parse(line) as Entry)
  const growths = growthsOf(entries)
  const [half, late, end] = [0.5, 0.75, 1].map((share) => (share * endOf(entries)).toFixed(0))
  const summary = [
    `Means of minutes ${half} to ${late} and ${late} to ${end}, and their ratio. The target is ${GROWTH_MAX}.`,
    ...[...Map.groupBy(growths, ({ measure }) => measure)].flatMap(([measure, rows]) => [
      TITLES[measure],
      ...rows.map(({ series, third, last, verdict }) => {
        const figures = [third, last, last / third].map((value) => value.toFixed(2).padStart(10))
        return `  ${series.padEnd(26)}${figures.join('')}  ${verdict}`.trimEnd()
      }),
    ]),
    ...entries.flatMap(({ minute, failure }) =>
      failure === undefined ? [] : `FAIL at ${minute.toFixed(1)} min: ${failure.split('\n', 1)[0]}`,
    ),
  ].join('\n')
  writeFileSync(join(directory, 'report.txt'), `${summary}\n`)
  writeFileSync(join(directory, 'soak.svg'), plot(entries))
  return { summary, grown: growths.filter(({ verdict }) => verdict === 'GROWS') }
}

/** The target applies to the bucket, and to our processes that are never restarted. A series without samples misses it. */
export function growthsOf(entries: readonly Entry[]): Growth[] {
  const end = endOf(entries)
  const lasting = [survivorOf(entries), 'mirror', 'gateway', 'client']
  const targets: Partial<Record<Measure, readonly (string | undefined)[]>> = {
    rss: lasting,
    heap: lasting,
    descriptors: lasting,
    objects: ['live', 'backups'],
    // Journals, also in backups, follow the size of a stream's record. That grows for over an hour, until its history moves to a page.
    stored: ['live/streams'],
  }
  return MEASURES.flatMap((measure) =>
    seriesOf(entries, measure).map(([series, points]): Growth => {
      const meanFrom = (share: number): number => {
        const within = points.filter(([minute]) => minute > share * end && minute <= (share + 0.25) * end)
        return within.reduce((sum, [, value]) => sum + value, 0) / within.length
      }
      const [third, last] = [meanFrom(0.5), meanFrom(0.75)]
      const verdict = last <= third * GROWTH_MAX ? 'ok' : 'GROWS'
      return { measure, series, third, last, verdict: targets[measure]?.includes(series) ? verdict : '' }
    }),
  )
}

function endOf(entries: readonly Entry[]): number {
  return entries.findLast(({ measure }) => measure !== undefined)?.minute || 1
}

function survivorOf(entries: readonly Entry[]): string | undefined {
  return entries.findLast(({ survivor }) => survivor !== undefined)?.survivor
}

function seriesOf(entries: readonly Entry[], wanted: Measure): [string, Point[]][] {
  const all: Record<string, Point[]> = {}
  for (const { minute, measure, values = {} } of entries)
    if (measure === wanted)
      for (const [series, value] of Object.entries(values)) {
        all[series] ??= []
        all[series].push([minute, value])
      }
  // Our processes come first, so each has the same colour in every panel.
  const order = (name: string): string => (/^(node|client|gateway|mirror$)/.test(name) ? `0${name}` : name)
  return Object.entries(all).toSorted(([one], [other]) => order(one).localeCompare(order(other)))
}

function plot(entries: readonly Entry[]): string {
  const { left, right, height, gap } = AREA
  const end = endOf(entries)
  const xOf = (minute: number): string => (left + ((right - left) * minute) / end).toFixed(1)
  const title = `A soak of ${end.toFixed(0)} minutes. Dashed lines are faults. Never restarted: ${survivorOf(entries) ?? 'all nodes'}.`
  const faults = entries.filter(({ fault }) => fault !== undefined)
  const parts = [text({ x: 0, y: 16, class: 'head' }, title)]
  for (const { minute, fault } of faults)
    parts.push(text({ transform: `translate(${xOf(minute)} ${AREA.top - 30}) rotate(-35)` }, fault!))
  for (const [nth, measure] of MEASURES.entries()) {
    const top = AREA.top + nth * (height + gap)
    const series = seriesOf(entries, measure)
    const most = series.flatMap(([, points]) => points).reduce((max, [, value]) => Math.max(max, value), 0.1)
    const { ticks, shareOf } = measure === 'write' || measure === 'read' ? logarithmic(most) : linear(most)
    const yOf = (value: number): string => (top + height * (1 - shareOf(value))).toFixed(1)
    parts.push(text({ x: 0, y: top - 12, class: 'head' }, TITLES[measure]))
    for (const tick of ticks)
      parts.push(
        `<path class="axis" opacity=".3" d="M${left} ${yOf(tick)}H${right}"/>`,
        text({ x: left - 6, y: yOf(tick), dy: 4, class: 'name' }, `${tick}`),
      )
    for (const minute of linear(end).ticks.filter((tick) => tick <= end * 1.01))
      parts.push(text({ x: xOf(minute), y: top + height + 18, class: 'middle' }, `${minute} min`))
    for (const { minute } of faults)
      parts.push(`<path class="axis" stroke-dasharray="3" d="M${xOf(minute)} ${top}v${height}"/>`)
    for (const [index, [name, points]] of series.entries()) {
      const dashes = index < COLOURS.length ? '' : ' stroke-dasharray="4 2"'
      const y = top + 14 * index
      const line = points.map(([minute, value]) => `${xOf(minute)} ${yOf(value)}`).join(' ')
      parts.push(
        `<path fill="none" stroke="${COLOURS[index % COLOURS.length]}" stroke-width="1.3"${dashes} d="M${line}M${right + 6} ${y}h14"/>`,
        text({ x: right + 24, y: y + 4 }, name),
      )
    }
  }
  return svg(title, AREA.top + MEASURES.length * (height + gap) - gap / 2, parts)
}

function logarithmic(most: number): Scale {
  const decades = Math.max(Math.ceil(Math.log10(most)), 1)
  return {
    ticks: Array.from({ length: decades + 1 }, (_, nth) => 10 ** nth),
    shareOf: (value) => Math.log10(value) / decades,
  }
}

if (import.meta.main) console.log(report(process.argv[2] ?? '.').summary)
