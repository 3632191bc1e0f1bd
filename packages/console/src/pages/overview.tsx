import { useQuery } from '@tanstack/react-query'
import { useSession } from '../api/hooks.ts'
import { call } from '../api/http.ts'
import { type Activity, type Sample, TICK_MS, type Totals } from '../api/types.ts'
import {
  Card,
  Empty,
  format,
  groupHref,
  Loaded,
  Notice,
  Page,
  Plot,
  Stat,
  Stats,
  Table,
} from '../ui/index.ts'
import { groupColumns } from './groups/groups.tsx'
import { ProblemNotice } from './problem.tsx'
import { CreateStream, streamColumns } from './streams.tsx'

const HISTORY_MS = 5 * 60_000

export function OverviewPage() {
  const activity = useQuery({
    queryKey: ['overview'],
    refetchInterval: 2000,
    // Asks only for the samples that it does not have yet.
    async queryFn({ client, queryKey, signal }): Promise<Activity> {
      const known = client.getQueryData<Activity>(queryKey)?.history ?? []
      const now = await call<Activity>('GET', 'activity', {
        query: { limit: 6, since: known.at(-1)?.timeMs },
        signal,
      })
      const history = [...known.filter(({ timeMs }) => timeMs > now.timeMs - HISTORY_MS), ...now.history]
      return { ...now, history }
    },
  })
  return (
    <Page title="Overview">
      <Loaded query={activity}>
        {({ problems, omittedProblems, totals, history, streams, groups, intervalMs }) => (
          <>
            {problems.map((problem, index) => (
              <ProblemNotice key={index} problem={problem} />
            ))}
            {omittedProblems !== undefined && (
              <Notice tone="warning" title={`${format.plural(omittedProblems, 'more problem')}.`}>
                The page of each stream, group, queue and mirror has its own.
              </Notice>
            )}
            {problems.length === 0 && !activity.isError && (
              <Notice tone="good" title={totals ? 'All is well.' : 'All is well with what you may see.'} />
            )}
            {streams.total === 0 && <FirstRun />}
            {totals?.missingNodes !== undefined && (
              <Notice title={`These figures lack ${format.plural(totals.missingNodes, 'node')}.`} />
            )}
            {totals && <Numbers totals={totals} />}
            {totals && streams.total > 0 && <Plots history={history} />}
            {streams.total > 0 && (
              <div className="columns">
                <Card
                  title="Busiest streams"
                  actions={
                    <a className="muted" href="#/streams">
                      All streams
                    </a>
                  }
                >
                  <Table
                    label="Busiest streams"
                    columns={streamColumns(intervalMs).filter(({ label }) => BUSIEST.includes(label))}
                    rows={streams.items}
                    rowKey={({ name }) => name}
                  />
                </Card>
                <Card
                  title="Groups with the most lag"
                  actions={
                    <a className="muted" href="#/groups">
                      All groups
                    </a>
                  }
                >
                  <Table
                    label="Groups with the most lag"
                    columns={groupColumns(intervalMs).filter(({ label }) => LAGGING.includes(label))}
                    rows={groups.items}
                    rowKey={groupHref}
                    empty={<Empty title="No groups yet">A group appears when its first reader starts.</Empty>}
                  />
                </Card>
              </div>
            )}
          </>
        )}
      </Loaded>
    </Page>
  )
}

const BUSIEST = ['Stream', 'Trend', 'Written', 'Read']
const LAGGING = ['Group', 'Trend', 'Lag', 'Behind by']

function FirstRun() {
  const user = useSession().data?.user
  const url = new URL('api/streams/shop/orders/events?key=/customer', location.href)
  return (
    <Card>
      <Empty title="No streams yet">
        <p>A stream is created with its first event. Write one, and it appears here:</p>
        <pre>{`curl '${url}' \\\n  ${user ? `-u '${user}' ` : ''}--json '{"customer": "ada", "total": 42}'`}</pre>
        <p>
          To look around a busy store first, run <code>npx millrace demo</code>.
        </p>
        <CreateStream />
      </Empty>
    </Card>
  )
}

function Numbers({ totals }: { totals: Totals }) {
  return (
    <Stats>
      <Stat
        label="Events written"
        value={format.rate(totals.writtenEvents)}
        note={format.byteRate(totals.writtenBytes)}
      />
      <Stat
        label="Events read"
        value={format.rate(totals.readEvents)}
        note={format.byteRate(totals.readBytes)}
      />
      <Stat
        label="Streams"
        value={format.count(totals.streams)}
        note={format.plural(totals.segments, 'open segment')}
      />
      <Stat
        label="Groups"
        value={format.count(totals.groups)}
        note={format.plural(totals.connections, 'connection')}
      />
      <Stat
        label="Stored"
        value={format.bytes(totals.storedBytes)}
        note={totals.diskFreeBytes !== null && `${format.bytes(totals.diskFreeBytes)} free on disk`}
      />
    </Stats>
  )
}

function Plots({ history }: { history: readonly Sample[] }) {
  const timesMs = history.map(({ timeMs }) => timeMs)
  const plot = (label: string, show: typeof format.bytes, lines: Partial<Record<keyof Sample, string>>) => {
    const series = Object.entries(lines).map(([name, text]) => ({
      label: text,
      values: history.map((sample) => sample[name as keyof Sample]),
    }))
    const binary = show === format.bytes || show === format.byteRate
    return (
      <Card title={label}>
        <Plot
          label={label}
          timesMs={timesMs}
          intervalMs={TICK_MS}
          series={series}
          format={show}
          binary={binary}
        />
      </Card>
    )
  }
  const hasArchive = typeof history.at(-1)?.archiveWaitingBytes === 'number'
  return (
    <div className="columns">
      {plot('Throughput', format.byteRate, { writtenBytes: 'Written', readBytes: 'Read' })}
      {plot('Write latency', format.duration, { appendP50Ms: 'Median', appendP99Ms: '99th percentile' })}
      {plot('Disk', format.bytes, {
        diskUsedBytes: 'Used',
        ...(hasArchive && { archiveWaitingBytes: 'Not archived yet' }),
      })}
      {plot('Memory', format.bytes, { memoryBytes: 'Resident' })}
    </div>
  )
}
