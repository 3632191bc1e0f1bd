/** The events of a stream, or the records of a topic: a live tail, or the history from a position. */
import { useQuery } from '@tanstack/react-query'
import { useCallback, useMemo } from 'react'
import { useGet, useMay } from '../../api/hooks.ts'
import type { Query } from '../../api/http.ts'
import type { StreamInfo, TopicInfo } from '../../api/types.ts'
import {
  Badge,
  Button,
  Card,
  Choice,
  type Column,
  Dialog,
  Empty,
  Facts,
  format,
  Loaded,
  Loading,
  Notice,
  Opener,
  Search,
  Table,
  TimeInput,
  useParam,
  useSettled,
} from '../../ui/index.ts'
import { summaryOf } from './bytes.ts'
import { type Feed, useFeed } from './feed.ts'
import { eventSource, type Item, recordSource, type Source } from './sources.ts'
import { SHOWN_BYTES, ValueButton, ValueView } from './value.tsx'
import { WriteDialog } from './write.tsx'

export function EventsTab({ stream }: { stream: StreamInfo }) {
  const found = useGet<{ topic?: TopicInfo }>(
    `streams/${stream.name}/topic`,
    {},
    { everyMs: (latest) => (latest?.topic?.pendingPartitions === undefined ? false : 2000) },
  )
  return <Loaded query={found}>{({ topic }) => <Events stream={stream} topic={topic} />}</Loaded>
}

const FILTERS = {
  text: 'Filter: text, or /pointer=value',
  key: 'Filter: the whole key',
  header: 'Filter: name, or name=value',
}

function queryOf(by: string, filter: string): Query | undefined {
  if (filter === '') return undefined
  if (by === 'key' || by === 'header') return { [`match-${by}`]: filter }
  return /^\/.*=/.test(filter) ? { 'match-field': filter.replace(/\s*=\s*/, '=') } : { 'match-text': filter }
}

function Events({ stream, topic }: { stream: StreamInfo; topic?: TopicInfo }) {
  const { name } = stream
  const may = useMay(name)
  const [start, setStart] = useParam('from', 'live')
  const [typedAt, setAt] = useParam('at', '')
  const [chosenBy, setBy] = useParam<keyof typeof FILTERS>('by', 'text')
  const [typed, setTyped] = useParam('filter', '')
  const [chosenPartition, setPartition] = useParam('partition', '')
  const [selected, select] = useParam('event', '')
  const filter = useSettled(typed.trim())
  const topicPath = topic && `${name.split('/')[0]}/${topic.topic}`
  // A topic has no records until its partitions are fixed, but it may have events.
  const count = topic?.partitions.length ?? 0
  const mode = ['live', 'head', 'position', 'offset'].includes(start) ? start : 'time'
  const isSeeking = mode === 'position' || mode === 'offset'
  // With its mode, so that the previous position is never sent as an offset.
  const settled = useSettled(`${mode} ${typedAt.trim()}`)
  const at = settled.startsWith(mode) ? settled.slice(mode.length + 1) : ''
  const from = isSeeking ? (typedAt && at) || 'head' : start
  // A position is in the whole stream, and an offset is in one partition.
  const hasOffsets = count > 0 && mode !== 'position'
  const partition = chosenPartition || (mode === 'offset' ? '0' : '')
  const hasKeys = hasOffsets || stream.policy.metadata === true
  const by = hasKeys ? chosenBy : 'text'
  const source = useMemo(() => {
    if (topicPath === undefined || !hasOffsets) return eventSource(name)
    const partitions = partition === '' ? [...Array(count).keys()] : [Number(partition)]
    return recordSource(name, topicPath, partitions)
  }, [name, topicPath, partition, count, hasOffsets])
  const isTail = mode === 'live'
  const open = useCallback(
    () => (isTail ? source.tail(queryOf(by, filter)) : source.history(from, queryOf(by, filter))),
    [source, isTail, from, by, filter],
  )
  const { feed, start: resume, stop } = useFeed(open, isTail)
  const { rows, state, error } = feed
  const isRunning = state === 'opening' || state === 'reading'
  const noun = hasOffsets ? 'record' : 'event'
  // Progress changes more often than the rows.
  const table = useMemo(
    () => (
      <Table
        label={`${noun}s`}
        columns={columnsOf({ hasOffsets, hasKeys }, select)}
        rows={isTail ? rows.toReversed() : rows}
        rowKey={({ id }) => id}
      />
    ),
    [rows, isTail, hasOffsets, hasKeys],
  )
  return (
    <>
      <div className="row spread">
        <div className="row">
          <Choice<string>
            label="Start"
            options={{
              live: 'Live',
              head: 'Oldest',
              time: hasOffsets ? 'Event time' : 'Arrival',
              position: 'Position',
              ...(count > 0 && { offset: 'Offset' }),
            }}
            value={mode}
            onChange={(next) => {
              setAt('')
              setStart(next === 'time' ? new Date(Date.now() - 300_000).toISOString() : next)
            }}
          />
          {mode === 'time' && <TimeInput aria-label="Start time" value={from} onChange={setStart} />}
          {isSeeking && (
            <input
              className="seek"
              aria-label={`Start ${mode}`}
              placeholder={`Start ${mode}`}
              type={mode === 'offset' ? 'number' : 'text'}
              min={0}
              spellCheck={false}
              value={typedAt}
              onChange={({ target }) => setAt(target.value)}
            />
          )}
          {hasOffsets && count > 1 && (
            <select
              aria-label="Partition"
              value={partition}
              onChange={(event) => setPartition(event.target.value)}
            >
              {mode !== 'offset' && <option value="">All partitions</option>}
              {topic!.partitions.map((one) => (
                <option key={one.partition} value={one.partition}>
                  Partition {one.partition}
                </option>
              ))}
            </select>
          )}
        </div>
        <div className="row filter">
          {hasKeys && (
            <Choice
              label="Search in"
              options={{ text: 'Text', key: 'Key', header: 'Header' }}
              value={by}
              onChange={setBy}
            />
          )}
          <Search label={FILTERS[by]} value={typed} onChange={setTyped} />
        </div>
      </div>
      {error && (
        <Notice tone="bad" title="Reading has stopped.">
          {error.message}
        </Notice>
      )}
      <Card
        title={hasOffsets ? 'Records' : 'Events'}
        note={<Progress feed={feed} noun={noun} isTail={isTail} isFiltered={filter !== ''} />}
        actions={
          <>
            {isTail && state !== 'ended' && (
              <Button onClick={isRunning ? stop : resume}>{isRunning ? 'Pause' : 'Resume'}</Button>
            )}
            {!isTail && isRunning && filter !== '' && <Button onClick={stop}>Stop</Button>}
            {may.write && !stream.sealed && !stream.mirror && (
              <Opener label="Write an event">
                {(close) => <WriteDialog stream={stream} onClose={close} />}
              </Opener>
            )}
          </>
        }
      >
        {rows.length > 0 ? (
          table
        ) : state === 'opening' || (isRunning && !isTail) ? (
          <Loading />
        ) : (
          <Empty title={filter === '' ? `No ${noun}s` : 'No matches'}>
            {isTail && isRunning && `New ${noun}s appear here.`}
            {isTail && filter !== '' && ' To search older ones, choose another start.'}
          </Empty>
        )}
        {!isTail && (state === 'idle' || (state === 'reading' && filter === '')) && (
          <footer>
            <span className="muted">
              {feed.dropped > 0 && `The first ${format.count(feed.dropped)} are no longer listed.`}
            </span>
            <Button onClick={isRunning ? undefined : resume}>
              {filter === '' ? 'Load more' : 'Search on'}
            </Button>
          </footer>
        )}
      </Card>
      {selected !== '' && (
        <Detail
          key={selected}
          stream={name}
          source={source}
          id={selected}
          row={rows.find(({ id }) => id === selected)}
          onClose={() => select('')}
        />
      )}
    </>
  )
}

function Progress({
  feed,
  noun,
  isTail,
  isFiltered,
}: {
  feed: Feed
  noun: string
  isTail: boolean
  isFiltered: boolean
}) {
  const { state, rows, scanned, isSampled, reachedMs = rows.at(-1)?.arrivedMs ?? rows.at(-1)?.timeMs } = feed
  const found = rows.length + feed.dropped
  const counted = isFiltered
    ? `${format.count(found)} of ${format.plural(scanned, noun)} matched`
    : format.plural(found, noun)
  if (state === 'opening') return null
  if (!isTail) {
    const reached = reachedMs === undefined ? '' : `, up to ${format.time(reachedMs)}`
    return `${state === 'reading' && isFiltered ? 'Searching: ' : ''}${counted}${state === 'ended' ? '. There are no more.' : reached}`
  }
  return (
    <>
      {state === 'ended' ? (
        <Badge>Ended</Badge>
      ) : state === 'idle' ? (
        <Badge>Paused</Badge>
      ) : (
        <Badge tone={isSampled ? 'warning' : 'good'}>{isSampled ? 'Sampling' : 'Live'}</Badge>
      )}{' '}
      {isFiltered ? `${counted}.` : 'Newest first.'}{' '}
      {isSampled && `Too many arrive to show all, so some ${noun}s are skipped.`}
    </>
  )
}

const orNull = (bytes: Uint8Array | null) =>
  bytes === null ? <span className="muted">null</span> : summaryOf(bytes)
const timeOf = (ms?: number) => (ms === undefined ? undefined : format.time(ms))

const OFFSETS: readonly Column<Item>[] = [
  { label: 'Partition', numeric: true, wide: true, cell: ({ place }) => place },
  { label: 'Offset', numeric: true, wide: true, cell: ({ offset }) => offset },
]
const SEGMENT: Column<Item> = {
  label: 'Segment',
  wide: true,
  cell: ({ place }) => <span className="muted nowrap">{place}</span>,
}
const KEYS: readonly Column<Item>[] = [
  {
    label: 'Key',
    cell: ({ key, decodedKey }) => <span className="mono clipped">{decodedKey ?? orNull(key)}</span>,
  },
  {
    label: 'Headers',
    wide: true,
    cell: ({ headers }) => (
      <span className="mono muted clipped">
        {headers
          .slice(0, 4)
          .map(({ name, value }) => (value === null ? name : `${name}=${summaryOf(value)}`))
          .join(', ')}
      </span>
    ),
  },
]

function columnsOf(
  { hasOffsets, hasKeys }: { hasOffsets: boolean; hasKeys: boolean },
  select: (id: string) => void,
): Column<Item>[] {
  return [
    {
      label: hasKeys ? 'Event time' : 'Arrived',
      cell: ({ timeMs, arrivedMs }) => (
        <span className="muted nowrap">{timeOf(timeMs ?? arrivedMs) ?? '–'}</span>
      ),
    },
    ...(hasOffsets ? OFFSETS : [SEGMENT]),
    ...(hasKeys ? KEYS : []),
    {
      label: 'Value',
      cell: ({ id, bytes, decoded, isTombstone, problem }) => (
        <ValueButton
          bytes={bytes}
          decoded={decoded}
          note={isTombstone ? 'Tombstone' : problem && 'Malformed'}
          onClick={() => select(id)}
        />
      ),
    },
    { label: 'Size', numeric: true, wide: hasKeys, cell: ({ size }) => format.bytes(size) },
  ]
}

interface DetailProps {
  stream: string
  source: Source
  id: string
  /** Absent if the URL names an item that is not listed. */
  row?: Item
  onClose(): void
}

function Detail({ stream, source, id, row, onClose }: DetailProps) {
  // The first result stays, because the row can leave a live list.
  const query = useQuery({
    queryKey: ['event', stream, id],
    queryFn: async ({ signal }) =>
      row && (row.bytes.length === row.size || row.size > SHOWN_BYTES)
        ? row
        : { ...row, ...(await source.whole(id, signal)) },
    staleTime: 'static',
    structuralSharing: false,
    gcTime: 0,
  })
  const isRecord = /^\d+:\d+$/.test(id)
  return (
    <Dialog title={isRecord ? 'Record' : 'Event'} onClose={onClose}>
      <div className="stack">
        <Loaded query={query}>
          {(item) => (
            <>
              <Facts
                of={{
                  Time: timeOf(item.timeMs),
                  'Arrived at about': timeOf(item.arrivedMs),
                  Partition: isRecord && item.place,
                  Segment: !isRecord && item.place,
                  Offset: item.offset ?? format.placeOf(id)?.offset,
                  Key: item.key !== null && (
                    <span className="mono">{item.decodedKey ?? summaryOf(item.key)}</span>
                  ),
                  Headers:
                    item.headers.length > 0 &&
                    item.headers.slice(0, 100).map(({ name, value }, nth) => (
                      <div key={nth} className="mono">
                        {name}: {orNull(value)}
                      </div>
                    )),
                  Pointer: !isRecord && (
                    <details>
                      <summary>Show</summary>
                      <span className="mono">{id}</span>
                    </details>
                  ),
                  'Position after it': item.position && (
                    <span className="mono position">{item.position}</span>
                  ),
                  Problem: item.problem,
                  'Schema id': item.decoded?.schemaId,
                  Size: item.isTombstone ? 'None: this is a tombstone' : format.bytes(item.size),
                }}
              />
              {!item.isTombstone && (
                <ValueView
                  bytes={item.bytes}
                  size={item.size}
                  json={item.decoded?.json}
                  name={(isRecord ? `${stream}-${id}` : id).replaceAll(/[^\w-]+/g, '-')}
                  whole={async () => (item.bytes.length < item.size ? await source.whole(id) : item).bytes}
                />
              )}
            </>
          )}
        </Loaded>
        <footer>
          <Button onClick={onClose}>Close</Button>
        </footer>
      </div>
    </Dialog>
  )
}
