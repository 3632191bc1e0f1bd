import { useState } from 'react'
import { useActivity } from '../api/hooks.ts'
import { call } from '../api/http.ts'
import type { ActivityQuery, StreamActivity } from '../api/types.ts'
import {
  ActionDialog,
  Card,
  Choice,
  type Column,
  Empty,
  format,
  Loaded,
  navigate,
  Page,
  Pager,
  Search,
  Sparkline,
  streamHref,
  Table,
  useParam,
  useSettled,
} from '../ui/index.ts'
import { CreateButton, useNameForm } from './names/new-name.tsx'
import { describeLimits, KIND_NAMES, usePolicyForm } from './stream/policy.tsx'

const LIMIT = 25

const kindOf = ({ kind }: StreamActivity) => (kind === undefined ? '–' : KIND_NAMES[kind])
const retentionOf = ({ retention }: StreamActivity) =>
  retention === undefined ? '–' : retention === null ? 'No limit' : describeLimits(retention)

export const streamColumns = (intervalMs: number): readonly Column<StreamActivity>[] => [
  {
    label: 'Stream',
    sort: 'name',
    cell: (stream) => (
      <>
        <a href={streamHref(stream.name)}>{stream.name}</a>
        {stream.kind && (
          <div className="narrow muted">
            <div>{kindOf(stream)}</div>
            {stream.retention && <div>Keeps {retentionOf(stream)}</div>}
          </div>
        )}
      </>
    ),
  },
  { label: 'Kind', wide: true, cell: kindOf },
  { label: 'Retention', wide: true, cell: retentionOf },
  {
    label: 'Trend',
    numeric: true,
    wide: true,
    cell: (row) => <Sparkline row={row} intervalMs={intervalMs} />,
  },
  { label: 'Written', sort: 'written', numeric: true, cell: (stream) => format.rate(stream.writtenEvents) },
  { label: 'Read', sort: 'read', numeric: true, cell: (stream) => format.rate(stream.readEvents) },
  {
    label: 'Segments',
    sort: 'segments',
    numeric: true,
    wide: true,
    cell: (stream) => format.count(stream.segments),
  },
  {
    label: 'Events',
    sort: 'events',
    numeric: true,
    wide: true,
    cell: (stream) => format.count(stream.events),
  },
  { label: 'Size', sort: 'bytes', numeric: true, cell: (stream) => format.bytes(stream.bytes) },
]

export function StreamsPage() {
  const [filter, setFilter] = useParam('filter', '')
  const [sort, setSort] = useParam('sort', 'written')
  const [offset, setOffset] = useParam('offset', '0')
  const query = {
    filter: useSettled(filter),
    sort: sort as ActivityQuery['sort'],
    offset: Number(offset),
    limit: LIMIT,
    withPolicy: true,
  }
  const activity = useActivity(query)
  const fromStart = (set: (value: string) => void) => (value: string) => {
    set(value)
    setOffset('0')
  }
  return (
    <Page
      title="Streams"
      actions={
        <>
          <Search label="Search streams" value={filter} onChange={fromStart(setFilter)} />
          <CreateStream />
        </>
      }
    >
      {activity.data?.isPartial && (
        <p className="muted">
          There are too many streams to rank them all. To find one that is small and idle, search for the
          start of its name.
        </p>
      )}
      <Card>
        <Loaded query={activity}>
          {({ streams, isPartial, intervalMs }) => (
            <>
              <Table
                label="Streams"
                columns={streamColumns(intervalMs)}
                rows={streams.items}
                rowKey={({ name }) => name}
                sort={sort}
                onSort={fromStart(setSort)}
                empty={
                  query.filter ? (
                    <Empty title="No stream matches">
                      No name {isPartial ? 'starts with' : 'contains'} “{query.filter}”.
                    </Empty>
                  ) : (
                    <Empty title="No streams yet">A stream is created with its first event.</Empty>
                  )
                }
              />
              <Pager
                offset={query.offset}
                limit={LIMIT}
                total={streams.total}
                isPartial={isPartial}
                onChange={(to) => setOffset(String(to))}
              />
            </>
          )}
        </Loaded>
      </Card>
    </Page>
  )
}

export const CreateStream = () => <CreateButton label="Create stream" dialog={CreateDialog} />

const KINDS = {
  default: {
    policy: {},
    text: "A stream with metadata, unless the server's default kind is plain.",
  },
  plain: {
    policy: { metadata: false },
    text: "Stores only values, exactly as Pravega's clients expect them. It splits and merges.",
  },
  metadata: {
    policy: { metadata: true },
    text: "Also stores keys, headers and times, and splits and merges. Pravega's readers get an error.",
  },
  topic: {
    policy: { partitions: 1 },
    text: "Stores keys, headers and times in partitions, as Kafka's clients expect them.",
  },
  compacted: {
    policy: { partitions: 1, compact: true },
    text: "A topic that keeps the last event of each key. Pravega's readers cannot read it.",
  },
}

function CreateDialog({ scopes, onClose }: { scopes: readonly string[]; onClose(): void }) {
  const { name, fields } = useNameForm(scopes)
  const [kind, setKind] = useState<keyof typeof KINDS>('default')
  const { policy, text } = KINDS[kind]
  const form = usePolicyForm(policy, false)
  const run = async () => {
    const { created } = await call<{ created: boolean }>('PUT', `streams/${name}`, {
      json: { ...policy, ...form.changes },
    })
    if (!created) throw new Error(`${name} already exists. Choose another name.`)
    navigate(streamHref(name))
    return `Created ${name}`
  }
  return (
    <ActionDialog title="Create a stream" action="Create" run={run} onClose={onClose}>
      {fields}
      <Choice
        label="Kind"
        options={{
          default: 'Default',
          plain: 'Plain',
          metadata: 'Metadata',
          topic: 'Topic',
          compacted: 'Compacted',
        }}
        value={kind}
        onChange={setKind}
      />
      <p className="muted">{text}</p>
      {form.fields}
    </ActionDialog>
  )
}
