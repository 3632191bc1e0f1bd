/** Paints the picture of a stream's segments: the total rate, a lane of markers, the segments, and the axes. */
import { token } from '../../ui/theme.ts'
import { timeTicks } from '../../ui/time-ticks.ts'
import { type Change, type Picture, rateAt, type Tile } from './history.ts'

/** Vertical positions, in CSS pixels. */
export const Y = { totalTop: 6, totalBottom: 52, lane: 69, top: 86, bottom: 386, height: 408 }
const LEFT = 44
const MARKER = 7
const ROW_LABELS_MAX = 16
const SHADES = 64

/** Converts between times and keys, and pixels. */
export function scalesOf({ from, until }: Picture, width: number) {
  const perMs = (width - LEFT) / (until - from)
  const x = (time: number) => LEFT + (time - from) * perMs
  const y = (key: number) => Y.top + key * (Y.bottom - Y.top)
  return {
    x,
    y,
    time: (left: number) => from + (left - LEFT) / perMs,
    key: (top: number) => (top - Y.top) / (Y.bottom - Y.top),
    /** With a gap to its neighbours if there is room for one. */
    box({ start, end, low, high }: Tile) {
      const [left, top] = [Math.round(x(start)), Math.round(y(low))]
      const inset = (size: number) => Math.max(1, size - (size > 12 ? 2 : size > 3 ? 1 : 0))
      return { left, top, width: inset(Math.round(x(end)) - left), height: inset(Math.round(y(high)) - top) }
    },
  }
}

export const isMarked = ({ kind }: Change) => kind !== 'Created' && kind !== 'Earlier'

/** Colours from no load to `top`, each with a colour for text on it. */
function shadesOf(): { fill: string; ink: string }[] {
  const stops = token('rate-ramp')
    .split(/,\s*/)
    .map((hex) => [1, 3, 5].map((at) => Number.parseInt(hex.slice(at, at + 2), 16)))
  return Array.from({ length: SHADES + 1 }, (_, shade) => {
    const at = (shade / SHADES) * (stops.length - 1)
    const [a, b] = [stops[Math.floor(at)]!, stops[Math.ceil(at)]!]
    const [red = 0, green = 0, blue = 0] = a.map((part, index) =>
      Math.round(part + (b[index]! - part) * (at % 1)),
    )
    const isLight = 0.3 * red + 0.59 * green + 0.11 * blue > 135
    return { fill: `rgb(${red} ${green} ${blue})`, ink: isLight ? '#0b2527' : '#f2fbfa' }
  })
}

type Scales = ReturnType<typeof scalesOf>
type Show = (rate: number) => string

export function draw(canvas: HTMLCanvasElement, picture: Picture, width: number, show: Show): void {
  canvas.width = width * devicePixelRatio
  canvas.height = Y.height * devicePixelRatio
  const pen = canvas.getContext('2d')!
  pen.scale(devicePixelRatio, devicePixelRatio)
  pen.font = `11px ${token('sans')}`
  pen.textBaseline = 'middle'
  const scales = scalesOf(picture, width)
  drawAxes(pen, picture, scales, width)
  drawTotal(pen, picture, scales, show)
  drawTiles(pen, picture, scales, show)
  drawMarkers(pen, picture, scales)
}

function drawAxes(
  pen: CanvasRenderingContext2D,
  { from, until, partitions }: Picture,
  { x, y }: Scales,
  width: number,
): void {
  pen.fillStyle = token('muted')
  pen.fillText('Total', 0, (Y.totalTop + Y.totalBottom) / 2)
  if (partitions === undefined) {
    pen.fillText('Key 0', 0, Y.top + 6)
    for (const key of [0.25, 0.5, 0.75, 1]) pen.fillText(String(key), 0, Math.min(y(key), Y.bottom - 7))
  } else {
    pen.fillText('Partition', 0, Y.lane + 4)
    for (let partition = 0; partition < partitions; partition += Math.ceil(partitions / ROW_LABELS_MAX))
      pen.fillText(String(partition), 0, y((partition + 0.5) / partitions))
  }
  pen.textAlign = 'center'
  for (const { timeMs, label } of timeTicks(from, until, width - LEFT)) {
    pen.fillText(label, x(timeMs), Y.bottom + 14)
    pen.fillRect(Math.round(x(timeMs)), Y.bottom + 1, 1, 3)
  }
}

function drawTotal(pen: CanvasRenderingContext2D, picture: Picture, { x }: Scales, show: Show): void {
  const { from, until, bucketMs, totals } = picture
  const rates = totals.map((rate) => rate ?? 0)
  const peak = Math.max(...rates)
  const yOf = (rate: number) => Y.totalBottom - (rate / (peak || 1)) * (Y.totalBottom - Y.totalTop)
  const xOf = (index: number) =>
    x(Math.min(Math.max((Math.floor(from / bucketMs) + index) * bucketMs, from), until))
  const colour = token('series-0')
  Object.assign(pen, { strokeStyle: colour, fillStyle: `${colour}1c`, lineWidth: 1.5, lineJoin: 'round' })
  // A line for each run of known buckets, with a step for each bucket.
  for (let first = 0, end = 0; first < totals.length; first = end + 1) {
    end = [...totals, null].indexOf(null, first)
    if (end === first) continue
    const line = new Path2D()
    for (let index = first; index < end; index++)
      for (const edge of [index, index + 1]) line.lineTo(xOf(edge), yOf(rates[index]!))
    pen.stroke(line)
    line.lineTo(xOf(end), Y.totalBottom)
    line.lineTo(xOf(first), Y.totalBottom)
    pen.fill(line)
  }
  if (peak === 0) return
  // At the end of the strip where the line is lower.
  const isLeft = Math.max(...rates.slice(0, rates.length / 6)) < Math.max(...rates.slice(-rates.length / 6))
  const edge = isLeft ? rates[0]! : rates.at(-1)!
  Object.assign(pen, { fillStyle: token('muted'), textAlign: isLeft ? 'left' : 'right' })
  pen.fillText(
    `Peak ${show(peak)}`,
    isLeft ? LEFT + 6 : x(until) - 6,
    edge > peak / 2 ? Y.totalBottom - 9 : Y.totalTop + 4,
  )
}

function drawTiles(pen: CanvasRenderingContext2D, picture: Picture, { x, box }: Scales, show: Show): void {
  const { bucketMs, top: strongest, target = Infinity } = picture
  const shades = shadesOf()
  const shadeOf = (rate: number) => shades[Math.round(Math.min(rate / strongest, 1) * SHADES)]!
  const [over, unknown, muted] = [token('rate-over'), token('sunken'), token('muted')]
  pen.textAlign = 'center'
  for (const tile of picture.tiles) {
    const { left, top, width, height } = box(tile)
    const { rates, ratesFrom, segment } = tile
    const middle = rateAt(tile, (tile.knownFrom + tile.end) / 2, bucketMs)
    if (width < 8 || rates.every((rate) => shadeOf(rate) === shadeOf(middle)))
      pen.fillStyle = shadeOf(middle).fill
    else {
      const fill = pen.createLinearGradient(x(ratesFrom), 0, x(ratesFrom + rates.length * bucketMs), 0)
      for (const [index, rate] of rates.entries())
        for (const edge of [index, index + 1]) fill.addColorStop(edge / rates.length, shadeOf(rate).fill)
      pen.fillStyle = fill
    }
    if (width < 8 || height < 8) pen.fillRect(left, top, width, height)
    else {
      pen.beginPath()
      pen.roundRect(left, top, width, height, 3)
      pen.fill()
    }
    // A line along the lower edge, while the segment is above its target.
    pen.fillStyle = over
    for (const [index, rate] of rates.entries()) {
      if (rate <= target || height < 6) continue
      const [start, end] = [index, index + 1].map((at) =>
        Math.min(Math.max(Math.round(x(ratesFrom + at * bucketMs)), left), left + width),
      )
      pen.fillRect(start!, top + height - 3, end! - start!, 3)
    }
    const gap = Math.round((width * (tile.knownFrom - tile.start)) / (tile.end - tile.start || 1))
    pen.fillStyle = unknown
    pen.fillRect(left, top, gap, height)
    if (height < 20) continue
    const textY = top + height / 2 + 1
    pen.fillStyle = muted
    if (gap >= 80) pen.fillText(segment.unavailable ? 'Unavailable' : 'Truncated', left + gap / 2, textY)
    pen.fillStyle = shadeOf(middle).ink
    if (width - gap >= 56) pen.fillText(show(tile.mean), left + (gap + width) / 2, textY)
  }
}

/** A circle with a plus for a split and a minus for a merge. Where circles would overlap, a tick. */
function drawMarkers(pen: CanvasRenderingContext2D, { changes }: Picture, { x }: Scales): void {
  const marked = changes.filter(isMarked)
  const [text, line, surface] = [token('text'), token('line-strong'), token('surface')]
  Object.assign(pen, { strokeStyle: line, lineWidth: 1 })
  for (const [index, { time, kind }] of marked.entries()) {
    const at = Math.round(x(time)) - 1
    const isNear = (other?: Change) =>
      other !== undefined && Math.abs(x(other.time) - x(time)) < 2 * MARKER + 2
    pen.fillStyle = line
    pen.fillRect(at - 0.5, Y.lane, 1, Y.top - Y.lane - 3)
    if (isNear(marked[index + 1])) continue
    pen.beginPath()
    pen.arc(at, Y.lane, MARKER, 0, 2 * Math.PI)
    pen.fillStyle = surface
    pen.fill()
    pen.stroke()
    pen.fillStyle = text
    if (kind === 'Rearranged') pen.fillRect(at - 1, Y.lane - 1, 2, 2)
    else pen.fillRect(at - 3.5, Y.lane - 0.6, 7, 1.2)
    if (kind === 'Split' || kind === 'Partitions added') pen.fillRect(at - 0.6, Y.lane - 3.5, 1.2, 7)
  }
}
