/** The list of work queues. */
import { useQueries } from '@tanstack/react-query'
import { useGet } from '../../api/hooks.ts'
import { call } from '../../api/http.ts'
import type { Listed, QueueSummary, QueueView, StreamInfo } from '../../api/types.ts'
import {
  Ago,
  Badge,
  Card,
  type Column,
  CursorTable,
  Empty,
  format,
  Notice,
  Page,
  queuePath,
  useParam,
} from '../../ui/index.ts'
import { StreamLinks } from '../groups/group.tsx'
import { COUNT_COLUMNS, QueuePage } from './queue.tsx'
import { Schedules } from './schedules.tsx'

/** Each row costs a request. */
const LIMIT = 20
const EVERY_MS = 5000

type Row = QueueSummary & Partial<QueueView>

/** `#/queues` or `#/queues/SCOPE/NAME`. */
export function queuesPage([scope, name]: readonly string[]) {
  if (scope && name) return <QueuePage scope={scope} id={name} />
  return (
    <Page title="Queues">
      <QueueList />
      <Schedules />
    </Page>
  )
}

export const QueuesTab = ({ stream }: { stream: StreamInfo }) => (
  <>
    <QueueList of={stream.name} />
    <Schedules of={stream.name} />
  </>
)

const COLUMNS: readonly Column<Row>[] = [
  {
    label: 'Queue',
    cell: ({ queue, policy, problems = [] }) => (
      <div className="row">
        <a href={`#/${queuePath(queue)}`}>{queue}</a>
        {policy.paused && <Badge tone="warning">Paused</Badge>}
        {problems.length > 0 && <Badge tone="bad">Problem</Badge>}
      </div>
    ),
  },
  { label: 'Stream', wide: true, cell: ({ streams }) => <StreamLinks names={streams} /> },
  { label: 'Workers', numeric: true, wide: true, cell: ({ workers }) => format.count(workers?.length) },
  ...COUNT_COLUMNS,
  { label: 'Completed', numeric: true, wide: true, cell: ({ completed }) => format.count(completed) },
  {
    label: 'Oldest job',
    numeric: true,
    wide: true,
    cell: ({ oldest }) => (oldest?.time ? <Ago when={oldest.time} /> : '–'),
  },
]

/** A page of all queues, or of those of a stream. A row lacks its counts until they are known. */
function useQueues(of: string | undefined, paging: { after?: string; limit: number }) {
  const [scope, stream] = of?.split('/') ?? []
  const list = useGet<Listed<QueueSummary>>(
    'queues',
    { scope, stream, ...paging },
    { everyMs: EVERY_MS, keep: true },
  )
  const items = list.data?.items ?? []
  const views = useQueries({
    queries: items.map(({ queue }) => ({
      queryKey: [queuePath(queue), {}],
      queryFn: ({ signal }: { signal: AbortSignal }) => call<QueueView>('GET', queuePath(queue), { signal }),
      refetchInterval: EVERY_MS,
    })),
  })
  return { list, rows: items.map((summary, nth): Row => (views[nth]?.isSuccess ? views[nth].data : summary)) }
}

/** For a dialog that deletes events of the stream. */
export function JobsAtRisk({ stream }: { stream: string }) {
  return useQueues(stream, { limit: 100 }).rows.map(
    ({ queue, waiting = 0, active = 0, delayed = 0, failed = 0, blocked = 0 }) => {
      const jobs = waiting + active + delayed + failed + blocked
      return (
        jobs > 0 && (
          <Notice key={queue} tone="warning">
            The queue {queue} has not finished {format.plural(jobs, 'job')}, which it may lose.
          </Notice>
        )
      )
    },
  )
}

function QueueList({ of }: { of?: string }) {
  const [after] = useParam('after', '')
  const { list, rows } = useQueues(of, { after, limit: LIMIT })
  return (
    <Card>
      <CursorTable<Row>
        list={list}
        label="Queues"
        columns={COLUMNS.filter(({ label }) => of === undefined || label !== 'Stream')}
        rows={rows}
        rowKey={({ queue }) => queue}
        empty={
          <Empty title="No queues">Work queues and Kafka's share groups appear here, with their jobs.</Empty>
        }
      />
    </Card>
  )
}
