import { useEffect, useRef, useState } from 'react'
import UPlot from 'uplot'
import 'uplot/dist/uPlot.min.css'
import { clock } from './format.ts'
import { token, useTheme } from './theme.ts'

/** A trend without axes, from 0 to the largest value. The number beside it says the same to screen readers. */
export function Sparkline({ values }: { values: readonly number[] }) {
  const top = Math.max(...values, 0)
  const step = 80 / Math.max(values.length - 1, 1)
  const line = values
    .map((value, index) => `${(index * step).toFixed(1)},${(19 - (value / (top || 1)) * 17).toFixed(1)}`)
    .join(' ')
  return (
    <svg className={`sparkline ${top > 0 ? '' : 'idle'}`} viewBox="0 0 80 20" aria-hidden>
      <path d="M0 19H80" />
      {values.length > 1 && <polygon points={`0,19 ${line} 80,19`} />}
      <polyline points={line} />
    </svg>
  )
}

interface PlotProps {
  label: string
  timesMs: readonly number[]
  /** Up to three. Null is a gap. */
  series: readonly { label: string; values: readonly (number | null)[] }[]
  /** A function of format.ts. */
  format(value: number | null | undefined): string
  /** Puts the grid lines at round numbers of bytes. */
  binary?: boolean
}

const HEIGHT = 150
const AXIS = 64
const BINARY_STEPS = Array.from({ length: 54 }, (_, power) => 2 ** power)

/** A value between two gaps has no line, so it needs a point. */
function isolated({ data }: UPlot, series: number): number[] {
  const has = (at: number) => typeof data[series]![at] === 'number'
  return [...data[0].keys()].filter((at) => has(at) && !has(at - 1) && !has(at + 1))
}

/** Lines over time. The legend has the latest values, or those under the pointer. */
export function Plot({ label, timesMs, series, format, binary }: PlotProps) {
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
            space: 76,
            grid: { show: false },
            incrs: [5, 10, 15, 30, 60, 120, 300, 900, 3600].map((seconds) => seconds * 1000),
            // A label at the right edge would be cut off.
            values: (self, ticks, _, __, step) =>
              ticks.map((tick) =>
                self.valToPos(tick, 'x') > self.width - AXIS - 26
                  ? null
                  : clock(tick).slice(0, step < 60_000 ? 8 : 5),
              ),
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
    plot.current?.setData([[...timesMs], ...series.map(({ values }) => [...values])])
  }, [theme, format, binary, timesMs, series])
  const at = pointed ?? timesMs.length - 1
  return (
    <div className="plot">
      <div className="legend">
        {at === pointed && timesMs[at] !== undefined && <time>{clock(timesMs[at])}</time>}
        {series.map((one, index) => (
          <span key={one.label}>
            <i className={`series-${index}`} />
            {one.label} <b>{format(one.values[at])}</b>
          </span>
        ))}
      </div>
      <div ref={ref} role="img" aria-label={`${label} over time`} />
    </div>
  )
}
