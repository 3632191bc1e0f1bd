/** The list of reader groups and Kafka's groups. */
import { useActivity } from '../../api/hooks.ts'
import type { ActivityQuery, GroupActivity, StreamInfo } from '../../api/types.ts'
import {
  Badge,
  Card,
  type Column,
  Empty,
  format,
  groupHref,
  Loaded,
  Page,
  Pager,
  Search,
  Sparkline,
  Table,
  useParam,
  useSettled,
} from '../../ui/index.ts'
import { GroupPage, StreamLinks } from './group.tsx'

const LIMIT = 50

/** `#/groups`, `#/groups/reader/SCOPE/NAME` or `#/groups/kafka/NAME`. */
export function groupsPage([type, ...name]: readonly string[]) {
  if ((type === 'kafka' || type === 'reader') && name.length > 0)
    return <GroupPage type={type} name={name.join('/')} />
  return <Groups />
}

function Groups() {
  const [filter, setFilter] = useParam('filter', '')
  const [, setOffset] = useParam('offset', '0')
  const search = (text: string) => {
    setFilter(text)
    setOffset('0')
  }
  return (
    <Page title="Groups" actions={<Search label="Search groups" value={filter} onChange={search} />}>
      <GroupList filter={useSettled(filter)} />
    </Page>
  )
}

export const GroupsTab = ({ stream }: { stream: StreamInfo }) => <GroupList stream={stream.name} />

export const groupColumns = (intervalMs: number): readonly Column<GroupActivity>[] => [
  {
    label: 'Group',
    sort: 'name',
    cell: (group) => (
      <div className="row">
        <a href={groupHref(group)}>{group.name}</a>
        {group.type === 'kafka' && <Badge>Kafka</Badge>}
        {group.job && <Badge>Job</Badge>}
      </div>
    ),
  },
  { label: 'Stream', wide: true, cell: ({ streams }) => <StreamLinks names={streams} /> },
  {
    label: 'Readers',
    sort: 'readers',
    numeric: true,
    wide: true,
    cell: ({ readers, job }) => (job ? '–' : format.count(readers)),
  },
  {
    label: 'Trend',
    numeric: true,
    wide: true,
    cell: (row) => <Sparkline row={row} intervalMs={intervalMs} />,
  },
  { label: 'Lag', sort: 'lag', numeric: true, cell: ({ lag }) => format.count(lag) },
  {
    label: 'Behind by',
    sort: 'lagMs',
    numeric: true,
    cell: ({ lag, lagMs }) => format.duration(lag > 0 ? lagMs : null),
  },
]

function GroupList({ stream, filter }: { stream?: string; filter?: string }) {
  const [groupSort, setSort] = useParam<NonNullable<ActivityQuery['groupSort']>>('sort', 'lag')
  const [offset, setOffset] = useParam('offset', '0')
  const activity = useActivity({ stream, filter, groupSort, offset: Number(offset), limit: LIMIT })
  return (
    <Card>
      <Loaded query={activity}>
        {({ groups, intervalMs }) => (
          <>
            <Table
              label="Groups"
              columns={groupColumns(intervalMs).filter(
                ({ label }) => stream === undefined || label !== 'Stream',
              )}
              rows={groups.items}
              rowKey={({ type, name }) => `${type} ${name}`}
              sort={groupSort}
              onSort={(sort) => setSort(sort as typeof groupSort)}
              empty={
                <Empty title={filter ? 'No matches' : 'No groups'}>
                  {!filter && "Reader groups and Kafka's consumer groups appear here, with their lag."}
                </Empty>
              }
            />
            <Pager
              offset={Number(offset)}
              limit={LIMIT}
              total={groups.total}
              onChange={(next) => setOffset(String(next))}
            />
          </>
        )}
      </Loaded>
    </Card>
  )
}
