/** The events of a stream, or the records of a topic: a live tail, or the history from a position. */
import { useQuery } from '@tanstack/react-query'
import { useCallback, useMemo } from 'react'
import { useGet, useMay } from '../../api/hooks.ts'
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

function Events({ stream, topic }: { stream: StreamInfo; topic?: TopicInfo }) {
  const { name } = stream
  const may = useMay(name)
  const [from, setFrom] = useParam('from', 'live')
  const [typed, setTyped] = useParam('filter', '')
  const [partition, setPartition] = useParam('partition', '')
  const [selected, select] = useParam('event', '')
  const filter = useSettled(typed.trim())
  const topicPath = topic && `${name.split('/')[0]}/${topic.topic}`
  // A topic has no records until its partitions are fixed, but it may have events.
  const count = topic?.partitions.length ?? 0
  const source = useMemo(() => {
    if (topicPath === undefined || count === 0) return eventSource(name)
    const partitions = partition === '' ? [...Array(count).keys()] : [Number(partition)]
    return recordSource(name, topicPath, partitions)
  }, [name, topicPath, partition, count])
  const isTail = from === 'live'
  const open = useCallback(
    () => (isTail ? source.tail(filter !== '') : source.history(from, filter !== '')),
    [source, isTail, from, filter],
  )
  const { feed, start, stop } = useFeed(open, filter, isTail)
  const { rows, state, error } = feed
  const isRunning = state === 'opening' || state === 'reading'
  const noun = count > 0 ? 'record' : 'event'
  const mode = isTail || from === 'head' ? from : 'time'
  // Progress changes more often than the rows.
  const table = useMemo(
    () => (
      <Table
        label={`${noun}s`}
        columns={columnsOf(noun === 'record', select)}
        rows={isTail ? rows.toReversed() : rows}
        rowKey={({ id }) => id}
      />
    ),
    [rows, isTail, noun],
  )
  return (
    <>
      <div className="row spread">
        <div className="row">
          <Choice
            label="Start"
            options={{ live: 'Live', head: 'From the start', time: 'From a time' }}
            value={mode}
            onChange={(next) =>
              setFrom(next === 'time' ? new Date(Date.now() - 300_000).toISOString() : next)
            }
          />
          {mode === 'time' && <TimeInput aria-label="Start time" value={from} onChange={setFrom} />}
          {count > 1 && (
            <select
              aria-label="Partition"
              value={partition}
              onChange={(event) => setPartition(event.target.value)}
            >
              <option value="">All partitions</option>
              {topic!.partitions.map((one) => (
                <option key={one.partition} value={one.partition}>
                  Partition {one.partition}
                </option>
              ))}
            </select>
          )}
        </div>
        <Search label="Filter: text, or /pointer=value" value={typed} onChange={setTyped} />
      </div>
      {error && (
        <Notice tone="bad" title="Reading has stopped.">
          {error.message}
        </Notice>
      )}
      <Card
        title={count > 0 ? 'Records' : 'Events'}
        note={<Progress feed={feed} noun={noun} isTail={isTail} isFiltered={filter !== ''} />}
        actions={
          <>
            {isTail && state !== 'ended' && (
              <Button onClick={isRunning ? stop : start}>{isRunning ? 'Pause' : 'Resume'}</Button>
            )}
            {!isTail && isRunning && filter !== '' && <Button onClick={stop}>Stop</Button>}
            {may.write && !stream.sealed && !stream.mirror && (
              <Opener label={`Write ${topic ? 'a record' : 'an event'}`}>
                {(close) => <WriteDialog stream={name} topic={topicPath} onClose={close} />}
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
            <Button onClick={isRunning ? undefined : start}>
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
  const { state, scanned, reachedMs, isSampled } = feed
  const found = format.count(feed.rows.length + feed.dropped)
  const counted = `${isFiltered ? `${found} of ` : ''}${format.plural(scanned, noun)}${isFiltered ? ' matched' : ''}`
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
const timeOf = ({ timeMs }: Item) => (timeMs === undefined ? undefined : format.time(timeMs))

function columnsOf(isTopic: boolean, select: (id: string) => void): Column<Item>[] {
  const time = (item: Item) => <span className="muted nowrap">{timeOf(item) ?? '–'}</span>
  const rest: Column<Item>[] = [
    {
      label: 'Value',
      cell: ({ id, bytes, decoded, record }) => (
        <ValueButton
          bytes={bytes}
          decoded={decoded}
          note={record?.isTombstone ? 'Tombstone' : undefined}
          onClick={() => select(id)}
        />
      ),
    },
    { label: 'Size', numeric: true, wide: isTopic, cell: ({ size }) => format.bytes(size) },
  ]
  if (!isTopic)
    return [
      { label: 'Arrived', cell: time },
      { label: 'Segment', wide: true, cell: ({ place }) => <span className="muted nowrap">{place}</span> },
      ...rest,
    ]
  return [
    { label: 'Timestamp', cell: time },
    { label: 'Partition', numeric: true, wide: true, cell: ({ place }) => place },
    { label: 'Offset', numeric: true, wide: true, cell: ({ record }) => record?.offset },
    {
      label: 'Key',
      cell: ({ record }) => <span className="mono clipped">{orNull(record?.key ?? null)}</span>,
    },
    ...rest,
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
  return (
    <Dialog title={/^\d+:\d+$/.test(id) ? 'Record' : 'Event'} onClose={onClose}>
      <div className="stack">
        <Loaded query={query}>
          {({ record, ...item }) => (
            <>
              <Facts
                of={{
                  [record ? 'Timestamp' : 'Arrived at about']: timeOf(item),
                  Partition: record && item.place,
                  Offset: record?.offset,
                  Key: record && <span className="mono">{orNull(record.key)}</span>,
                  Headers:
                    record?.headers.length === 0
                      ? undefined
                      : record?.headers.slice(0, 100).map(({ key, value }, nth) => (
                          <div key={nth} className="mono">
                            {key}: {orNull(value)}
                          </div>
                        )),
                  Pointer: !record && <span className="mono">{id}</span>,
                  'Schema id': item.decoded?.schemaId,
                  Size: record?.isTombstone ? 'None: this is a tombstone' : format.bytes(item.size),
                }}
              />
              {!record?.isTombstone && (
                <ValueView
                  bytes={item.bytes}
                  size={item.size}
                  json={item.decoded?.json}
                  name={(record ? `${stream}-${id}` : id).replaceAll(/[^\w-]+/g, '-')}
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
