/** The frame and the style that the plots of the soak test and the benchmarks share. */

export const WIDTH = 760

/** Text follows the viewer's light or dark theme, even inside an `<img>`. The bars are visible on both. */
const STYLE = `
  text { font: 13px system-ui, sans-serif; fill: #1f2328 }
  .name { text-anchor: end }
  .middle { text-anchor: middle }
  .axis { stroke: #8a929b }
  polyline { fill: none; stroke: #1f7ae0; stroke-width: 2 }
  .head { font-weight: 600 }
  .first { fill: #1f7ae0 }
  .other { fill: #8a929b }
  .pale { fill-opacity: .35; stroke: #8a929b; stroke-dasharray: 3 }
  @media (prefers-color-scheme: dark) { text { fill: #e6edf3 } }
`

export function svg(title: string, height: number, parts: readonly string[]): string {
  const size = `width="${WIDTH}" height="${height}" viewBox="0 0 ${WIDTH} ${height}"`
  return `<svg xmlns="http://www.w3.org/2000/svg" ${size} role="img" aria-label="${title}">
<style>${STYLE}</style>
${parts.join('\n')}
</svg>
`
}

export function text(attributes: Readonly<Record<string, string | number>>, content: string): string {
  const written = Object.entries(attributes).map(([name, value]) => ` ${name}="${value}"`)
  return `<text${written.join('')}>${content}</text>`
}

export interface Scale {
  readonly ticks: readonly number[]
  shareOf(value: number): number
}

/** An axis from 0 with about seven round ticks. */
export function linear(most: number): Scale {
  const unit = 10 ** Math.floor(Math.log10(most / 7))
  const step = unit * [1, 2, 5, 10].find((factor) => 7 * factor * unit >= most)!
  const steps = Math.ceil(most / step)
  return {
    ticks: Array.from({ length: steps + 1 }, (_, nth) => Number((nth * step).toPrecision(3))),
    shareOf: (value) => value / (steps * step),
  }
}
