/** One group: its lag, who reads what, and its reset. */
import { useActivity, useGet, useMay } from '../../api/hooks.ts'
import { call } from '../../api/http.ts'
import {
  type AssignedSegment,
  type Assignment,
  type GroupActivity,
  type GroupInfo,
  grantNameOfId,
  type StreamHistory,
} from '../../api/types.ts'
import {
  Ago,
  ActionDialog,
  Badge,
  Card,
  type Column,
  Empty,
  format,
  Loaded,
  navigate,
  Opener,
  Page,
  PagedTable,
  Plot,
  Stat,
  Stats,
  streamHref,
} from '../../ui/index.ts'
import { ProblemNotice } from '../problem.tsx'
import './groups.css'
import { ResetDialog } from './reset.tsx'
import { Unfinished } from './unfinished.tsx'
import { uncountedStat } from './uncounted.ts'

type Group = Pick<GroupActivity, 'type' | 'name'>

export function GroupPage({ type, name }: Group) {
  const [scope, id] = [name.slice(0, name.indexOf('/')), name.slice(name.indexOf('/') + 1)]
  const isKafka = type === 'kafka'
  const path = `${isKafka ? 'kafka-groups' : 'groups'}/${scope}/${encodeURIComponent(id)}`
  const may = useMay(`${scope}/group:${isKafka ? grantNameOfId(id) : id}`)
  const query = useGet<Assignment | GroupInfo>(
    isKafka ? path : `${path}/assignment`,
    isKafka ? { unfinished: true } : {},
    { everyMs: 3000 },
  )
  const { data } = query
  const activity = useActivity({ group: name, withPolicy: !isKafka }).data
  const listed = activity?.groups.items.find((one) => one.type === type)
  const streams = data && 'stream' in data ? [data.stream] : (listed?.streams ?? [])
  const mayRead = useMay(streams[0] ?? scope).read
  const kafka = data && 'members' in data ? data : undefined
  const hasMembers = kafka !== undefined && kafka.members.length > 0
  const remove = async () => {
    await call('DELETE', path)
    navigate('#/groups')
    return `${name} is deleted.`
  }
  const trend = (
    <Card
      title="Lag"
      note="Sampled only while a console or millrace top is open. For a lasting history, use the metrics."
    >
      {activity && listed && listed.recent.length > 1 ? (
        <Plot
          label="Lag"
          timesMs={listed.recentTimesMs}
          intervalMs={activity.intervalMs}
          series={[{ label: isKafka ? 'Unread records' : 'Unread events', values: listed.recent }]}
          format={format.compact}
          hidesLatest
        />
      ) : (
        <Empty title="Waiting for samples" />
      )}
    </Card>
  )
  const unfinished = (
    <Unfinished events={data?.unfinished ?? []} path={path} maySkip={may.read && listed?.job !== true} />
  )
  const reads = <Stat label="Reads" value={streams.length > 0 ? <StreamLinks names={streams} /> : '–'} />
  return (
    <Page
      title={name}
      parent={{ label: 'Groups', href: '#/groups' }}
      badges={isKafka && <Badge>Kafka</Badge>}
      actions={
        <>
          {may.read && mayRead && data && (
            <Opener label="Reset">
              {(close) => <ResetDialog name={name} path={path} kafka={kafka} onClose={close} />}
            </Opener>
          )}
          {may.update && (data || listed) && (
            <Opener label="Delete">
              {(close) => (
                <ActionDialog
                  title={`Delete ${name}`}
                  action="Delete"
                  danger
                  disabled={hasMembers}
                  confirm={hasMembers ? undefined : id}
                  run={remove}
                  onClose={close}
                  preview={
                    <p>
                      {hasMembers
                        ? 'Only a group without members can be deleted. Stop its consumers first.'
                        : 'The group loses its position, and running readers fail. No events are deleted.'}
                    </p>
                  }
                />
              )}
            </Opener>
          )}
        </>
      }
    >
      {activity?.problems
        .filter(({ group }) => group?.type === type && group.name === name)
        .map((problem) => (
          <ProblemNotice key={problem.summary} problem={{ ...problem, group: undefined }} />
        ))}
      <Loaded query={query}>
        {(group) =>
          'members' in group ? (
            <>
              <Stats>
                <Stat
                  label="Lag"
                  value={format.count(group.offsets.reduce((sum, { lag = 0 }) => sum + lag, 0))}
                  note="records"
                />
                <Stat
                  label="Behind by"
                  value={format.duration(
                    group.offsets.reduce((max, { lagMs = 0 }) => Math.max(max, lagMs), 0),
                  )}
                  note="oldest unread record"
                />
                <Stat label="Members" value={group.members.length} note={`${group.type} protocol`} />
                <Stat label="State" value={group.state} />
                {reads}
              </Stats>
              {unfinished}
              {trend}
              <Partitions group={group} />
            </>
          ) : (
            <>
              <Stats>
                <Stat
                  label="Lag"
                  value={format.count(group.lag.events)}
                  note={`events, ${format.bytes(group.lag.bytes)}`}
                />
                <Stat label="Behind by" value={format.duration(group.lag.ms)} note="oldest unread event" />
                <Stat label="Readers" value={listed?.job ? 'A job' : group.readers.length} />
                {group.uncounted && <Stat label="Uncounted" {...uncountedStat(group.uncounted)} />}
                {reads}
              </Stats>
              {group.watermarkStatus && (
                <p className="wrapped">
                  <strong>Watermark</strong> {group.watermark ? format.time(group.watermark) : 'none yet'},{' '}
                  {group.watermarkStatus}
                </p>
              )}
              {unfinished}
              {trend}
              <Segments
                assignment={group}
                isJob={listed?.job === true}
                isTopic={activity?.streams.items.some(({ kind }) => kind === 'topic' || kind === 'compacted')}
              />
            </>
          )
        }
      </Loaded>
    </Page>
  )
}

export const StreamLinks = ({ names }: { names: readonly string[] }) =>
  names.map((name, nth) => (
    <span key={name} className="wrapped">
      {nth > 0 && ', '}
      <a href={streamHref(name)}>{name}</a>
    </span>
  ))

interface SegmentRow {
  readonly reader?: Assignment['readers'][number]
  /** Absent for a reader without segments. */
  readonly segment?: AssignedSegment
  readonly isWaiting?: boolean
  readonly isJob?: boolean
}

const READER_COLUMNS: readonly Column<SegmentRow>[] = [
  {
    label: 'Reader',
    cell: ({ reader, isWaiting, isJob }) =>
      reader ? (
        <span className="clipped" title={reader.id}>
          {reader.id}
        </span>
      ) : isWaiting ? (
        <span className="muted">After its predecessors</span>
      ) : isJob ? (
        'The job'
      ) : (
        <Badge tone="warning">Unassigned</Badge>
      ),
  },
  { label: 'Host', wide: true, cell: ({ reader }) => reader?.host ?? '–' },
  { label: 'Last seen', wide: true, cell: ({ reader }) => (reader ? <Ago when={reader.lastSeen} /> : '–') },
  { label: 'Segment', wide: true, cell: ({ segment }) => (segment ? format.segment(segment.id) : 'None') },
]

const KEYS: Column<SegmentRow> = {
  label: 'Keys',
  cell: ({ segment: { range } = {} }) =>
    range && (
      <div className="row">
        <svg className="key-range wide" viewBox="0 0 1 1" preserveAspectRatio="none" aria-hidden>
          <rect x={range.low} width={Math.max(range.high - range.low, 0.02)} height={1} />
        </svg>
        {format.keyRange(range)}
      </div>
    ),
}

const LAG_COLUMNS: readonly Column<SegmentRow>[] = [
  { label: 'Offset', numeric: true, wide: true, cell: ({ segment }) => format.count(segment?.offset) },
  { label: 'Behind by', numeric: true, wide: true, cell: ({ segment }) => format.duration(segment?.lag.ms) },
  { label: 'Lag', numeric: true, cell: ({ segment }) => format.count(segment?.lag.events) },
]

interface SegmentsProps {
  assignment: Assignment
  isJob: boolean
  /** Undefined until it is known. */
  isTopic: boolean | undefined
}

function Segments({ assignment, isJob, isTopic }: SegmentsProps) {
  const { stream, readers, unassigned, waiting } = assignment
  const history = useGet<StreamHistory>(
    `streams/${stream}/history`,
    { buckets: 1 },
    { enabled: isTopic === true, everyMs: 10_000 },
  )
  const partitions = new Map(history.data?.segments.map(({ id, partition }) => [id, partition]))
  const partition: Column<SegmentRow> = {
    label: 'Partition',
    cell: ({ segment }) => segment && format.count(partitions.get(segment.id)),
  }
  const place = isTopic === undefined ? [] : [isTopic ? partition : KEYS]
  const rows: SegmentRow[] = [
    ...readers.flatMap((reader): SegmentRow[] =>
      reader.segments.length === 0 ? [{ reader }] : reader.segments.map((segment) => ({ reader, segment })),
    ),
    ...unassigned.map((segment) => ({ segment, isJob })),
    ...waiting.map((segment) => ({ segment, isWaiting: true })),
  ]
  return (
    <Card
      title="Assignment"
      note={
        isJob
          ? 'The job reports its position after each checkpoint or batch'
          : 'Readers save their positions about every 5 seconds'
      }
    >
      <PagedTable
        label="Assignment"
        columns={[...READER_COLUMNS, ...place, ...LAG_COLUMNS]}
        rows={rows}
        rowKey={({ reader, segment }) => `${reader?.id} ${segment?.id}`}
        empty={<Empty title="Nothing is left to read" />}
      />
    </Card>
  )
}

type PartitionRow = Partial<GroupInfo['offsets'][number]> & { readonly member?: GroupInfo['members'][number] }

const PARTITION_COLUMNS: readonly Column<PartitionRow>[] = [
  {
    label: 'Member',
    cell: ({ member }) =>
      member ? (
        <span className="clipped" title={member.id}>
          {member.instanceId ?? member.clientId} <span className="muted">{member.host}</span>
        </span>
      ) : (
        <Badge tone="warning">Unassigned</Badge>
      ),
  },
  { label: 'Partition', cell: ({ topic, partition }) => (topic ? `${topic}-${partition}` : 'None') },
  { label: 'Committed', numeric: true, wide: true, cell: ({ offset }) => format.count(offset) },
  { label: 'End', numeric: true, wide: true, cell: ({ end }) => format.count(end) },
  { label: 'Behind by', numeric: true, wide: true, cell: ({ lagMs }) => format.duration(lagMs) },
  { label: 'Lag', numeric: true, cell: ({ lag }) => format.count(lag) },
]

function Partitions({ group: { members, offsets } }: { group: GroupInfo }) {
  const rows = new Map<string, PartitionRow>(offsets.map((one) => [`${one.topic}/${one.partition}`, one]))
  for (const member of members) {
    const owned = member.assignment.flatMap(({ topic, partitions }) =>
      partitions.map((partition) => ({ topic, partition })),
    )
    if (owned.length === 0) rows.set(member.id, { member })
    for (const one of owned) {
      const key = `${one.topic}/${one.partition}`
      rows.set(key, { ...rows.get(key), ...one, member })
    }
  }
  return (
    <Card title="Assignment">
      <PagedTable
        label="Assignment"
        columns={PARTITION_COLUMNS}
        rows={[...rows.values()]}
        rowKey={({ member, topic, partition }) => `${member?.id} ${topic} ${partition}`}
        empty={<Empty title="No members and no offsets" />}
      />
    </Card>
  )
}
