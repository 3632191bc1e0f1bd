/** A plot of horizontal bars in groups, as SVG. */
import { svg, text } from '../interop/svg.ts'
import { show } from './results.ts'

export interface Plot {
  readonly title: string
  readonly unit: string
  /** The bars of each group. Pale ones are not quite comparable with the others. */
  readonly bars: readonly { readonly name: string; readonly pale: boolean }[]
  readonly groups: readonly { readonly name: string; readonly values: readonly (number | undefined)[] }[]
}

/** Where the bars begin, and the length of the longest one. */
const LEFT = 200
const LENGTH = 460
const LINE = 20
const BAR = 14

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
