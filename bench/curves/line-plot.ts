/** Line plots side by side, as SVG. The horizontal axis is logarithmic, and the vertical one is linear from zero. */
import { svg, text, WIDTH } from '../../interop/svg.ts'
import { show } from '../results.ts'

export interface Panel {
  readonly title: string
  /** Each `x` is above zero. */
  readonly points: readonly (readonly [x: number, y: number])[]
}

const HEIGHT = 230
/** Where the highest value and zero are drawn. */
const TOP = 55
const BOTTOM = 180
/** Room for the labels of a panel's first and last point. */
const MARGIN = 40

export function linePlot(title: string, axis: string, panels: readonly Panel[]): string {
  const width = Math.floor(WIDTH / panels.length)
  const parts = panels.flatMap((panel, nth) => [
    `<g transform="translate(${nth * width})">`,
    ...draw(panel, axis, width),
    '</g>',
  ])
  return svg(title, HEIGHT, parts)
}

function draw({ title, points }: Panel, axis: string, width: number): string[] {
  const logs = points.map(([x]) => Math.log(x))
  const first = Math.min(...logs)
  const span = Math.max(...logs) - first || 1
  const highest = Math.max(...points.map(([, y]) => y)) || 1
  const placed = points
    .toSorted(([one], [two]) => one - two)
    .map(([size, value]) => ({
      size,
      value,
      x: Math.round(MARGIN + ((Math.log(size) - first) / span) * (width - 2 * MARGIN)),
      y: Math.round(BOTTOM - (value / highest) * (BOTTOM - TOP)),
    }))
  return [
    text({ x: width / 2, y: 20, class: 'head middle' }, title),
    `<path d="M${MARGIN / 2} ${BOTTOM}H${width - MARGIN / 2}" class="axis"/>`,
    text({ x: MARGIN / 2 - 4, y: BOTTOM + 4, class: 'name' }, '0'),
    `<polyline points="${placed.map(({ x, y }) => `${x},${y}`).join(' ')}"/>`,
    ...placed.flatMap(({ size, value, x, y }, nth) => [
      `<circle cx="${x}" cy="${y}" r="3.5" class="first"/>`,
      // After a rise, the label moves left, where a further rise does not cross it.
      text({ x, y: y - 11, class: y < (placed[nth - 1]?.y ?? 0) ? 'name' : 'middle' }, show(value, '')),
      text({ x, y: BOTTOM + 18, class: 'middle' }, show(size, '')),
    ]),
    text({ x: width / 2, y: BOTTOM + 40, class: 'middle' }, `${axis} (log scale)`),
  ]
}
