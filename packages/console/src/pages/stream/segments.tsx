/** A stream's segments over time, as a picture and as a table. */
import { keepPreviousData, useQuery } from '@tanstack/react-query'
import { type PointerEvent, useDeferredValue, useEffect, useMemo, useRef, useState } from 'react'
import { call } from '../../api/http.ts'
import type { Problem, StreamHistory, StreamInfo } from '../../api/types.ts'
import {
  Card,
  Choice,
  type Column,
  Facts,
  format,
  Loaded,
  PagedTable,
  useParam,
  useTheme,
} from '../../ui/index.ts'
import { draw, isMarked, scalesOf, Y } from './draw.ts'
import {
  type Change,
  type Measure,
  moved,
  type Picture,
  pictureOf,
  type Point,
  rateAt,
  reasonOf,
  type Tile,
  tileAt,
} from './history.ts'
import { isTopic, scalingFields } from './policy.tsx'

const SPANS = { 300: '5 min', 3600: '1 h', 86400: '24 h', 604800: '7 days', all: 'All' }
const MEASURES = { eventsPerSecond: 'Events', bytesPerSecond: 'Bytes' }

const titleOf = (hasPartitions: boolean) => `${hasPartitions ? 'Partitions' : 'Segments'} over time`

type HotKeys = readonly NonNullable<Problem['hotKey']>[]

export function Segments({
  stream: { name, policy, topology, oldest, lastWriteAt, createdAt },
  hotKeys,
}: {
  stream: StreamInfo
  hotKeys: HotKeys
}) {
  const [span, setSpan] = useParam('span', 'all')
  const [measure, setMeasure] = useParam<Measure>('rate', 'eventsPerSecond')
  const history = useQuery({
    queryKey: ['history', name, span, topology.epoch],
    queryFn: ({ signal }) => {
      const from = Number(span) ? new Date(Date.now() - Number(span) * 1000).toISOString() : undefined
      return call<StreamHistory>('GET', `streams/${name}/history`, { query: { from, buckets: 90 }, signal })
    },
    // Wide buckets change slowly, and many segments cost the server more.
    refetchInterval: ({ state: { data } }) =>
      Math.min(Math.max(3000, data?.bucketMs ?? 0, (data?.segments.length ?? 0) * 50), 60_000),
    placeholderData: keepPreviousData,
    structuralSharing: false,
  })
  // Parsing, preparing and painting each get a task of their own.
  const data = useDeferredValue(history.data)
  const target = scalingFields(policy.scaling)[measure]
  const retainedFrom = Date.parse(oldest ?? lastWriteAt ?? createdAt)
  const picture = useMemo(
    () =>
      data &&
      pictureOf(data, { measure: measure in MEASURES ? measure : 'eventsPerSecond', target, retainedFrom }),
    [data, measure, target, retainedFrom],
  )
  const show = measure === 'bytesPerSecond' ? format.byteRate : format.rate
  return (
    <>
      <Card
        title={titleOf(isTopic(policy))}
        note={
          data?.omitted &&
          (data.omitted === 'limit'
            ? 'Only the newest segments are shown.'
            : 'The stream has forgotten older segments.')
        }
        actions={
          <>
            <Choice label="Rate" options={MEASURES} value={measure} onChange={setMeasure} />
            <Choice<string> label="Time span" options={SPANS} value={span} onChange={setSpan} />
          </>
        }
      >
        <div className="segments">
          <Loaded query={history}>
            {() => picture && <Canvas picture={picture} show={show} hotKeys={hotKeys} />}
          </Loaded>
        </div>
      </Card>
      {picture && !isTopic(policy) && (
        <Card key={span} title="Splits and merges">
          <PagedTable
            label="Splits and merges"
            columns={COLUMNS}
            rows={picture.changes.toReversed()}
            rowKey={({ epoch }) => epoch}
            limit={5}
          />
        </Card>
      )}
    </>
  )
}

interface CanvasProps {
  picture: Picture
  show(rate: number): string
}

function Canvas({ picture, show, hotKeys }: CanvasProps & { hotKeys: HotKeys }) {
  const canvas = useRef<HTMLCanvasElement>(null)
  const [width, setWidth] = useState(0)
  const [point, setPoint] = useState<Point & { byKeyboard?: boolean }>()
  const theme = useTheme()
  useEffect(() => {
    const observer = new ResizeObserver(([entry]) => setWidth(Math.floor(entry!.contentRect.width)))
    observer.observe(canvas.current!)
    return () => observer.disconnect()
  }, [])
  useEffect(() => {
    const timer = setTimeout(() => width > 0 && draw(canvas.current!, picture, width, show))
    return () => clearTimeout(timer)
  }, [picture, width, show, theme])

  const scales = scalesOf(picture, width)
  const hasPartitions = picture.partitions !== undefined
  const tile = point && tileAt(picture, point)
  const distance = ({ time }: Change) => Math.abs(scales.x(time) - scales.x(point!.time))
  const [marker] =
    point && point.key < 0
      ? picture.changes
          .filter((one) => isMarked(one) && distance(one) < 12)
          .toSorted((a, b) => distance(a) - distance(b))
      : []
  const outlined = tile
    ? [tile]
    : marker
      ? picture.tiles.filter(({ segment }) => segment.epoch === marker.epoch).slice(0, 64)
      : []
  const follow = ({ nativeEvent: { offsetX, offsetY } }: PointerEvent) =>
    setPoint({ time: scales.time(offsetX), key: scales.key(offsetY) })
  const newest = { time: picture.until - 1, key: 0, byKeyboard: true }
  // The card stays beside the point, on the side that has more room.
  const x = point ? scales.x(point.time) : 0
  const place = {
    left: Math.max(0, Math.min(x < width / 2 ? x + 16 : x - 296, width - 280)),
    ...(point && point.key > 0.5
      ? { bottom: Y.height - scales.y(point.key) + 12 }
      : { top: Math.max(Y.lane, scales.y(point?.key ?? 0)) + 16 }),
  }
  return (
    <>
      <div
        className="picture"
        role="application"
        aria-label={`${titleOf(hasPartitions)}. Use the arrow keys to inspect them.`}
        tabIndex={0}
        onFocus={() => setPoint(point ?? newest)}
        onBlur={() => setPoint(undefined)}
        onKeyDown={(event) => {
          if (event.key === 'Escape') return setPoint(undefined)
          const to = moved(picture, tile ? point : newest, event.key)
          if (to === undefined) return
          event.preventDefault()
          setPoint({ ...to, byKeyboard: true })
        }}
      >
        <canvas
          ref={canvas}
          style={{ height: Y.height }}
          onPointerMove={follow}
          onPointerDown={follow}
          onPointerLeave={({ pointerType }) => pointerType === 'mouse' && setPoint(undefined)}
        />
        {outlined.map((one) => (
          <i key={one.segment.id} style={scales.box(one)} />
        ))}
        {hotKeys.map(({ segment, key }) => {
          const hot = picture.tiles.find((one) => one.segment.id === segment)
          return (
            hot && (
              <span key={segment} className="hot-key" style={{ top: scales.y((hot.low + hot.high) / 2) }}>
                Hot key {key !== undefined && <bdi className="mono">{key}</bdi>}
              </span>
            )
          )
        })}
        <div aria-live={point?.byKeyboard ? 'polite' : 'off'}>
          {(tile ?? marker) && (
            <div className="inspector" style={place}>
              {tile ? (
                <TileFacts picture={picture} show={show} tile={tile} time={point.time} />
              ) : (
                <Reason change={marker!} />
              )}
            </div>
          )}
        </div>
      </div>
      <div className="legend">
        <span className="ramp">
          0<i />
          {show(picture.top)} per {hasPartitions ? 'partition' : 'segment'}
        </span>
        {picture.target !== undefined && (
          <span>
            <i className="over" />
            Above the target of {show(picture.target)}
          </span>
        )}
        <span>
          <i className="marker">+</i>
          {hasPartitions ? 'Partitions added' : 'Split'}
        </span>
        {!hasPartitions && (
          <span>
            <i className="marker">−</i>Merge
          </span>
        )}
      </div>
    </>
  )
}

function TileFacts({ picture, show, tile, time }: CanvasProps & { tile: Tile; time: number }) {
  const { id, range, partition, startedAt, endedAt, endEpoch, epoch, events, bytes, truncated, unavailable } =
    tile.segment
  const change = picture.changes.find((one) => one.epoch === (endEpoch ?? epoch) && isMarked(one))
  return (
    <>
      <strong>
        {partition === undefined ? 'Segment' : `Partition ${partition}, segment`} {format.segment(id)}
      </strong>
      <Facts
        of={{
          Keys: partition === undefined && format.keyRange(range),
          Rate: unavailable
            ? 'Unavailable'
            : time < tile.knownFrom
              ? 'Unknown, because the events are deleted'
              : `${show(rateAt(tile, time, picture.bucketMs))} around ${format.clock(time)}`,
          Open: endedAt
            ? `${format.time(startedAt)}, for ${format.duration(Date.parse(endedAt) - Date.parse(startedAt))}`
            : `Since ${format.time(startedAt)}`,
          Holds: !unavailable && `${format.plural(events, 'event')}, ${format.bytes(bytes)}`,
          Truncated: truncated && (truncated === 'fully' ? 'Fully' : 'Partly'),
        }}
      />
      {change && partition === undefined && (
        <Reason change={change} prefix={endedAt ? 'Ended by' : 'Made by'} />
      )}
    </>
  )
}

function Reason({ change, prefix }: { change: Change; prefix?: string }) {
  const title = prefix
    ? `${prefix} a ${change.kind === 'Rearranged' ? 'scale' : change.kind.toLowerCase()}`
    : change.kind
  return (
    <div>
      <strong>
        {title} at {format.time(change.time)}
      </strong>
      <p className="muted">{reasonOf(change)}</p>
    </div>
  )
}

const COLUMNS: readonly Column<Change>[] = [
  { label: 'Time', cell: ({ time }) => <span className="nowrap">{format.time(time)}</span> },
  {
    label: 'Change',
    wide: true,
    cell: (change) => (
      <span className="nowrap">
        {change.kind}{' '}
        <span className="muted">{isMarked(change) && `${change.sealed} into ${change.created}`}</span>
      </span>
    ),
  },
  { label: 'Reason', cell: reasonOf },
  { label: 'Epoch', numeric: true, wide: true, cell: ({ epoch }) => epoch },
]
