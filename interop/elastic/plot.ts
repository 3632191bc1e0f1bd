/** Draws the lag, the segments and the workers of a run. */
import { linear, svg, text, WIDTH } from '../svg.ts'

export interface Sample {
  readonly minute: number
  readonly lag: number
  readonly segments: number
  readonly workers: number
}

export interface Mark {
  readonly minute: number
  readonly label: string
}

const PANELS = [
  { field: 'lag', title: 'Lag, events', height: 170 },
  { field: 'segments', title: 'Segments', height: 70 },
  { field: 'workers', title: 'Workers', height: 70 },
] as const
const AREA = { left: 56, right: WIDTH - 24, top: 30, gap: 44 }

export function plot(samples: readonly Sample[], marks: readonly Mark[]): string {
  const { left, right, gap } = AREA
  const end = samples.at(-1)!.minute
  const xOf = (minute: number): string => (left + ((right - left) * minute) / end).toFixed(1)
  const parts: string[] = []
  let { top } = AREA
  for (const { field, title, height } of PANELS) {
    const most = Math.max(...samples.map((sample) => sample[field]))
    const { ticks, shareOf } =
      field === 'lag' ? linear(most) : { ticks: [0, 1, most], shareOf: (value: number) => value / most }
    const yOf = (value: number): string => (top + height * (1 - shareOf(value))).toFixed(1)
    parts.push(text({ x: 0, y: top - 14, class: 'head' }, title))
    for (const tick of field === 'lag' ? ticks : ticks.slice(1))
      parts.push(
        `<path class="axis" opacity=".3" d="M${left} ${yOf(tick)}H${right}"/>`,
        text({ x: left - 6, y: yOf(tick), dy: 4, class: 'name' }, tick.toLocaleString('en')),
      )
    for (const { minute } of marks)
      parts.push(`<path class="axis" stroke-dasharray="3" d="M${xOf(minute)} ${top}v${height}"/>`)
    parts.push(
      `<polyline points="${samples.map((one) => `${xOf(one.minute)},${yOf(one[field])}`).join(' ')}"/>`,
    )
    top += height + gap
  }
  for (const [nth, { minute, label }] of marks.entries())
    parts.push(text({ x: xOf(minute), dx: 5, y: AREA.top + 14 + 18 * nth }, label))
  for (const minute of linear(end).ticks.filter((tick) => tick <= end))
    parts.push(text({ x: xOf(minute), y: top - gap + 20, class: 'middle' }, `${minute} min`))
  const title =
    'The lag grows under one worker, falls to zero under four, and stays low under two. The stream splits at once, and merges when the load has ended.'
  return svg(title, top - gap + 30, parts)
}
