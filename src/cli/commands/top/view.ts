/** What `millrace top` shows, as pure functions of the activity, the pressed keys and the terminal's size. */
import {
  type Activity,
  GROUP_SORTS,
  type GroupActivity,
  type Page,
  STREAM_SORTS,
  type StreamActivity,
  TICK_MS,
} from '../../../protocol/admin/activity.ts'
import { byInterval, type Samples } from '../../../protocol/admin/samples.ts'
import { showBytes, showCount, showInLine, showNumber } from '../../show.ts'
import type { Line, Size } from './screen.ts'

const LISTS = ['both', 'streams', 'groups'] as const

export interface View {
  readonly list: (typeof LISTS)[number]
  readonly sort: (typeof STREAM_SORTS)[number]
  readonly groupSort: (typeof GROUP_SORTS)[number]
  readonly filter: string
  /** Whether keys go to the filter. */
  readonly isTyping: boolean
}

export interface Status {
  /** The server's address, or the directory. */
  readonly source: string
  readonly activity: Activity
  /** Why the last request failed. `activity` is then out of date. */
  readonly failure?: string | undefined
}

/** Returns undefined for a key that quits. */
export function press(view: View, key: string): View | undefined {
  const next = <T>(all: readonly T[], one: T): T => all[(all.indexOf(one) + 1) % all.length]!
  // Ctrl-C and Ctrl-D.
  if (key === '\x03' || key === '\x04') return undefined
  if (key === '\x1b') return { ...view, filter: '', isTyping: false }
  if (key === '\t') return { ...view, list: next(LISTS, view.list) }
  if (view.isTyping) {
    if (key === '\r' || key === '\n') return { ...view, isTyping: false }
    if (key === '\x7f' || key === '\b') return { ...view, filter: view.filter.replace(/.$/u, '') }
    return key < ' ' || view.filter.length >= 100 ? view : { ...view, filter: view.filter + key }
  }
  if (key === 's') return { ...view, sort: next(STREAM_SORTS, view.sort) }
  if (key === 'g') return { ...view, groupSort: next(GROUP_SORTS, view.groupSort) }
  if (key === '/') return { ...view, isTyping: true }
  return key === 'q' ? undefined : view
}

/** Fills a screen of this size. With infinite `rows`, it is a snapshot: it has all rows and problems, and no keys. */
export function render(status: Status, view: View, { columns, rows }: Size): Line[] {
  const { streams, groups, intervalMs } = status.activity
  const head = [...summary(status), ...problems(status, rows / 4)]
  const [hasStreams, hasGroups] = [view.list !== 'groups', view.list !== 'streams']
  // Each list has a blank line and a heading. It gets half of the rest, and what the other does not need.
  const room = rows - head.length - 1 - (hasStreams && hasGroups ? 4 : 2)
  const need = ({ items }: Page<unknown>): number => Math.max(1, items.length)
  const share = hasStreams ? Math.max(Math.floor(room / 2), room - need(streams)) : room
  const groupRows = hasGroups ? Math.min(need(groups), share) : 0
  const lines = [
    ...head,
    ...(hasStreams
      ? table(STREAMS, streams, view.sort, intervalMs, { columns, rows: room - groupRows })
      : []),
    ...(hasGroups ? table(GROUPS, groups, view.groupSort, intervalMs, { columns, rows: groupRows }) : []),
  ]
  if (rows === Infinity) return lines.map((line) => ({ ...line, text: showInLine(line.text).trimEnd() }))
  return Array.from({ length: rows }, (_, row) => {
    const line = row === rows - 1 ? keys(view) : (lines[row] ?? { text: '' })
    return { ...line, text: fit(line.text, columns) }
  })
}

function summary({ source, activity: { timeMs, totals, history } }: Status): Line[] {
  const title = `Millrace  ${source}  ${new Date(timeMs).toTimeString().slice(0, 8)}`
  if (totals === undefined) return [{ text: title, style: 'bold' }]
  const counts = [
    ...(totals.nodes > 1 ? [showCount(totals.nodes, 'node')] : []),
    showCount(totals.streams, 'stream'),
    showCount(totals.segments, 'segment'),
    showCount(totals.groups, 'group'),
    `${showBytes(totals.storedBytes)} stored`,
    ...(totals.diskFreeBytes === null ? [] : [`${showBytes(totals.diskFreeBytes)} free`]),
  ]
  const timesMs = history.map((sample) => sample.timeMs)
  const flow = (name: 'written' | 'read'): string => {
    const rates = { timesMs, values: history.map((sample) => sample[`${name}Events`]), intervalMs: TICK_MS }
    const [events, bytes] = [short(totals[`${name}Events`]), shortBytes(totals[`${name}Bytes`])]
    return `${name.padEnd(7)} ${events.padStart(6)} events/s ${bytes.padStart(9)}/s  ${sparkline(rates, WIDTH.trendMax)}`
  }
  const latency = totals.appendP99Ms === null ? '' : `  p99 ${short(totals.appendP99Ms)} ms`
  return [
    { text: title, style: 'bold' },
    { text: counts.join(', ') },
    ...(totals.missingNodes === undefined
      ? []
      : [
          { text: `These figures lack ${showCount(totals.missingNodes, 'node')}.`, style: 'yellow' } as const,
        ]),
    { text: flow('written') + latency },
    { text: flow('read') },
  ]
}

function problems({ activity, failure }: Status, rows: number): Line[] {
  if (failure !== undefined)
    return [
      { text: 'The server is not answering. Reconnecting; these figures are out of date.', style: 'red' },
      { text: `  ${failure}`, style: 'dim' },
    ]
  if (activity.problems.length === 0) return [{ text: 'No problems.', style: 'green' }]
  const shown = activity.problems.slice(0, Math.max(1, Math.floor(rows / 2)))
  const hidden = activity.problems.length - shown.length
  const omitted = activity.omittedProblems ?? 0
  const advice = hidden === 0 ? '' : ` Use --once to list ${omitted === 0 ? 'all' : 'more'}.`
  return [
    ...shown.flatMap(({ severity, node, summary: what, remedy }): Line[] => [
      {
        text: `${severity}${node === undefined ? '' : ` on ${node}`}: ${what}`,
        style: severity === 'critical' ? 'red' : 'yellow',
      },
      { text: `  ${remedy}`, style: 'dim' },
    ]),
    ...(hidden + omitted === 0 ? [] : [{ text: `${showCount(hidden + omitted, 'more problem')}.${advice}` }]),
  ]
}

function keys({ filter, isTyping }: View): Line {
  if (isTyping) return { text: `Filter: ${filter}_  Enter keep  Esc clear` }
  const filtering = filter === '' ? '/ filter' : `/ filter: ${filter}  Esc clear`
  return { text: `q quit  Tab switch  s sort streams  g sort groups  ${filtering}`, style: 'dim' }
}

interface Table<T> {
  readonly noun: string
  /** The title of the sparklines. */
  readonly trend: string
  /** A narrow terminal loses the last ones. */
  readonly columns: readonly (readonly [title: string, show: (row: T) => string, sort?: string])[]
}

const STREAMS: Table<StreamActivity> = {
  noun: 'stream',
  trend: 'WRITE TREND',
  columns: [
    ['WRITE/S', (stream) => short(stream.writtenEvents), 'written'],
    ['READ/S', (stream) => short(stream.readEvents), 'read'],
    ['SEGMENTS', (stream) => showNumber(stream.segments), 'segments'],
    ['SIZE', (stream) => shortBytes(stream.bytes), 'bytes'],
    ['EVENTS', (stream) => short(stream.events), 'events'],
    ['BYTES/S', (stream) => shortBytes(stream.writtenBytes)],
  ],
}

const GROUPS: Table<GroupActivity> = {
  noun: 'group',
  trend: 'LAG TREND',
  columns: [
    ['LAG', (group) => short(group.lag), 'lag'],
    ['BEHIND', ({ lagMs }) => (lagMs === null ? '-' : shortTime(lagMs)), 'lagMs'],
    ['READERS', (group) => showNumber(group.readers), 'readers'],
    ['TYPE', (group) => group.type],
  ],
}

/** In characters. Cells have a fixed width, so that columns stay in place when the figures change. */
const WIDTH = { cell: 10, name: 20, trend: 11, trendMax: 30 }

function table<T extends StreamActivity | GroupActivity>(
  { noun, trend, columns }: Table<T>,
  { items, total }: Page<T>,
  sort: string,
  intervalMs: number,
  size: Size,
): Line[] {
  const shown = items.slice(0, Math.max(0, size.rows))
  const fitting = Math.max(1, Math.floor((size.columns - WIDTH.name - WIDTH.trend - 2) / WIDTH.cell))
  // The sorted column replaces the last one that fits.
  const sorted = columns.findIndex(([, , key]) => key === sort)
  const cells = columns.filter((_, at) => at === sorted || at < (sorted < fitting ? fitting : fitting - 1))
  const rest = size.columns - cells.length * WIDTH.cell - 2
  const count = shown.length < total ? ` (${shown.length} of ${showNumber(total)})` : ''
  const title = `${sort === 'name' ? '▲' : ''}${noun.toUpperCase()}${count}`
  const longest = Math.max(WIDTH.name, title.length, ...shown.map(({ name }) => showInLine(name).length))
  // A snapshot never cuts a name.
  const nameWidth =
    size.rows === Infinity ? longest : Math.max(WIDTH.cell, Math.min(longest, rest - WIDTH.trend))
  const trendWidth = Math.min(WIDTH.trendMax, rest - nameWidth)
  const row = (name: string, texts: string[], last: string): string =>
    `${fit(name, nameWidth)}${texts.map((text) => text.padStart(WIDTH.cell)).join('')}  ${last}`
  const titles = cells.map(([text, , key]) => (key === sort ? `▼${text}` : text))
  const textsOf = (item: T): string[] => cells.map(([, show]) => show(item))
  const trendOf = ({ recentTimesMs: timesMs, recent: values }: T): string =>
    sparkline({ timesMs, values, intervalMs }, trendWidth)
  return [
    { text: '' },
    { text: row(title, titles, trend), style: 'inverse' },
    ...shown.map((item) => ({ text: row(item.name, textsOf(item), trendOf(item)) })),
    ...(total === 0 ? [{ text: `No ${noun}s.`, style: 'dim' } as const] : []),
  ]
}

const BARS = '▁▂▃▄▅▆▇█'

/** A character for each of the latest intervals, on a scale from zero to the largest value. A gap is blank. */
function sparkline(samples: Samples, width: number): string {
  const latest = byInterval(samples, width)
  const max = Math.max(...latest.map((value) => value ?? 0))
  const barOf = (value: number): string =>
    BARS[value > 0 ? Math.round((value / max) * (BARS.length - 1)) : 0]!
  return latest.map((value) => (value === null ? ' ' : barOf(value))).join('')
}

/** Escapes the text, and pads or cuts it to `width` code points. */
function fit(text: string, width: number): string {
  const characters = Array.from(showInLine(text).trimEnd())
  if (characters.length > width) return `${characters.slice(0, width - 1).join('')}…`
  return characters.join('') + ' '.repeat(width - characters.length)
}

const COMPACT = new Intl.NumberFormat('en', { notation: 'compact', maximumSignificantDigits: 3 })

function short(value: number): string {
  if (value >= 99_999.5) return COMPACT.format(value)
  return value < 10 ? String(Number(value.toFixed(1))) : showNumber(Math.round(value))
}

/** Up to nine characters. */
function shortBytes(bytes: number): string {
  return showBytes(Math.round(bytes))
    .replace(/bytes?/, 'B')
    .replace(/(?<=\d{4})\.\d/, '')
}

function shortTime(ms: number): string {
  const seconds = Math.round(ms / 1000)
  if (seconds < 120) return `${seconds} s`
  if (seconds < 7200) return `${Math.floor(seconds / 60)} min`
  return seconds < 172_800 ? `${Math.floor(seconds / 3600)} h` : `${Math.floor(seconds / 86_400)} d`
}
