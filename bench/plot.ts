/** A plot of horizontal bars in groups, as SVG. */
import { show } from './results.ts'

export interface Plot {
  readonly title: string
  readonly unit: string
  /** The bars of each group. Pale ones are not quite comparable with the others. */
  readonly bars: readonly { readonly name: string; readonly pale: boolean }[]
  readonly groups: readonly { readonly name: string; readonly values: readonly (number | undefined)[] }[]
}

export const WIDTH = 760
/** Where the bars begin, and the length of the longest one. */
const LEFT = 200
const LENGTH = 460
const LINE = 20
const BAR = 14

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

export function plot({ title, unit, bars, groups }: Plot): string {
  const longest = Math.max(...groups.flatMap(({ values }) => values.map((value) => value ?? 0)), 1)
  const parts = [text({ x: 0, y: LINE, class: 'head' }, title)]
  let y = LINE
  for (const { name, values } of groups) {
    y += LINE * 1.75
    parts.push(text({ x: 0, y }, name))
    for (const [index, bar] of bars.entries()) {
      y += LINE
      const value = values[index]
      const width = Math.round(((value ?? 0) / longest) * LENGTH)
      const kind = `${index === 0 ? 'first' : 'other'}${bar.pale ? ' pale' : ''}`
      parts.push(text({ x: LEFT - 8, y, class: 'name' }, bar.name))
      if (value !== undefined)
        parts.push(`<rect x="${LEFT}" y="${y - BAR + 3}" width="${width}" height="${BAR}" class="${kind}"/>`)
      parts.push(text({ x: LEFT + width + 6, y }, value === undefined ? '–' : show(value, unit)))
    }
  }
  return svg(title, y + LINE, parts)
}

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
