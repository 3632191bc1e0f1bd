import { useEffect, useMemo, useRef, useState } from 'react'
import UPlot from 'uplot'
import 'uplot/dist/uPlot.min.css'
import { RECENT_MAX, type StreamActivity, withGaps } from '../api/types.ts'
import { clock } from './format.ts'
import { token, useTheme } from './theme.ts'
import { timeTicks } from './time-ticks.ts'

interface SparklineProps {
  row: Pick<StreamActivity, 'recent' | 'recentTimesMs'>
  intervalMs: number
}

/**
 * A trend without axes, from 0 to the largest value. All rows of a list show the same period.
 * The number beside it says the same to screen readers.
 */
export function Sparkline({ row: { recent, recentTimesMs }, intervalMs }: SparklineProps) {
  const spanMs = RECENT_MAX * intervalMs
  const fromMs = (recentTimesMs.at(-1) ?? 0) - spanMs
  const first = recentTimesMs.findIndex((timeMs) => timeMs >= fromMs)
  const shown = { timesMs: recentTimesMs.slice(first), values: recent.slice(first), intervalMs }
  const top = Math.max(...shown.values, 0)
  const { timesMs, values } = withGaps(shown)
  const runs: (readonly [x: string, y: string])[][] = [[]]
  for (const [nth, value] of values.entries()) {
    const x = 1 + (78 * (timesMs[nth]! - fromMs)) / spanMs
    if (value === null) runs.push([])
    else runs.at(-1)!.push([x.toFixed(1), (19 - (value / (top || 1)) * 17).toFixed(1)])
  }
  return (
    <svg className={`sparkline ${top > 0 ? '' : 'idle'}`} viewBox="0 0 80 20" aria-hidden>
      <path d="M0 19H80" />
      {runs.map((run, nth) => (
        <g key={nth}>
          <polygon points={`${run[0]?.[0] ?? 0},19 ${run.join(' ')} ${run.at(-1)?.[0] ?? 0},19`} />
          {/* The repeated point makes a single sample a dot. */}
          <polyline points={[...run.slice(0, 1), ...run].join(' ')} />
        </g>
      ))}
    </svg>
  )
}

interface PlotProps {
  label: string
  timesMs: readonly number[]
  /** The usual time between two samples. No line connects those that are much further apart. */
  intervalMs: number
  /** Up to three. Null is a gap. */
  series: readonly { label: string; values: readonly (number | null)[] }[]
  /** A function of format.ts. */
  format(value: number | null | undefined): string
  /** Puts the grid lines at round numbers of bytes. */
  binary?: boolean
  /** For a page that shows a newer value itself. The legend then has only the values under the pointer. */
  hidesLatest?: boolean
}

const HEIGHT = 150
const AXIS = 64
const BINARY_STEPS = Array.from({ length: 54 }, (_, power) => 2 ** power)

/** A value between two gaps has no line, so it needs a point. */
function isolated({ data }: UPlot, series: number): number[] {
  const has = (at: number) => typeof data[series]![at] === 'number'
  return [...data[0].keys()].filter((at) => has(at) && !has(at - 1) && !has(at + 1))
}

const ticksOf = ({ scales, width }: UPlot) => timeTicks(scales['x']!.min!, scales['x']!.max!, width - AXIS)

/** Lines over time. The legend has the latest values, or those under the pointer. */
export function Plot({
  label,
  timesMs: sampledMs,
  intervalMs,
  series,
  format,
  binary,
  hidesLatest,
}: PlotProps) {
  const [timesMs, columns] = useMemo(() => {
    const all = series.map(({ values }) => withGaps({ timesMs: sampledMs, values, intervalMs }))
    return [all[0]!.timesMs, all.map(({ values }) => values)] as const
  }, [sampledMs, intervalMs, series])
  const ref = useRef<HTMLDivElement>(null)
  const plot = useRef<UPlot>(undefined)
  const [pointed, setPointed] = useState<number | null>()
  const theme = useTheme()
  useEffect(() => {
    const element = ref.current!
    const axis = { stroke: token('muted'), font: `11px ${token('sans')}`, ticks: { show: false } }
    const lines = Array.from({ length: series.length }, (_, index) => {
      const stroke = token(`series-${index}`)
      return {
        stroke,
        width: 1.5,
        fill: index === 0 ? `${stroke}14` : undefined,
        points: { show: false, filter: isolated, size: 4, fill: stroke },
      }
    })
    const created = new UPlot(
      {
        width: element.clientWidth,
        height: HEIGHT,
        ms: 1,
        padding: [8, 0, 0, 0],
        legend: { show: false },
        cursor: { y: false, drag: { x: false }, points: { size: 6 }, sync: { key: 'time' } },
        scales: { y: { range: (_, __, max) => [0, max > 0 ? max * 1.15 : 1] } },
        series: [{}, ...lines],
        axes: [
          {
            ...axis,
            size: 24,
            grid: { show: false },
            splits: (self) => ticksOf(self).map(({ timeMs }) => timeMs),
            values: (self) => ticksOf(self).map((tick) => tick.label),
          },
          {
            ...axis,
            size: AXIS,
            space: 26,
            grid: { stroke: token('line'), width: 1 },
            ...(binary && { incrs: BINARY_STEPS }),
            values: (_, ticks) => ticks.map(format),
          },
        ],
        hooks: { setCursor: [({ cursor }) => setPointed(cursor.idx)] },
      },
      [[], ...lines.map(() => [])],
      element,
    )
    plot.current = created
    const observer = new ResizeObserver(() => created.setSize({ width: element.clientWidth, height: HEIGHT }))
    observer.observe(element)
    return () => {
      observer.disconnect()
      created.destroy()
    }
  }, [theme, format, binary, series.length])
  useEffect(() => {
    plot.current?.setData([[...timesMs], ...columns.map((values) => [...values])])
  }, [theme, format, binary, timesMs, columns])
  const at = pointed ?? timesMs.length - 1
  return (
    <div className="plot">
      <div className="legend">
        {at === pointed && timesMs[at] !== undefined && <time>{clock(timesMs[at])}</time>}
        {series.map((one, index) => (
          <span key={one.label}>
            <i className={`series-${index}`} />
            {one.label} {(at === pointed || !hidesLatest) && <b>{format(columns[index]![at])}</b>}
          </span>
        ))}
      </div>
      <div ref={ref} role="img" aria-label={`${label} over time`} />
    </div>
  )
}
