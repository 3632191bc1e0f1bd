/** One queue: what holds it up, its workers and its jobs. */
import { useState } from 'react'
import { useGet, useMay } from '../../api/hooks.ts'
import {
  type JobStatus,
  type PartitionView,
  type QueueView,
  readerGroupOfId,
  type WorkerView,
} from '../../api/types.ts'
import {
  Ago,
  Badge,
  Button,
  Card,
  type Column,
  Empty,
  Facts,
  format,
  Loaded,
  Notice,
  Opener,
  Page,
  PagedTable,
  queuePath,
  Stat,
  Stats,
  streamHref,
  useParam,
} from '../../ui/index.ts'
import { StreamLinks } from '../groups/group.tsx'
import { DeleteDialog, JobDialog, RedriveDialog, RetryAllDialog } from './dialogs.tsx'
import { type JobAction, JobFacts, Jobs } from './jobs.tsx'

const POSITIONS_MAX = 6

export function QueuePage({ scope, id }: { scope: string; id: string }) {
  const name = `${scope}/${id}`
  const query = useGet<QueueView>(queuePath(name), {}, { everyMs: 3000 })
  const { data } = query
  const [stream, setStream] = useParam('stream', data?.streams[0] ?? '')
  const [, setAfter] = useParam('after', '')
  const may = useMay(`${scope}/group:${readerGroupOfId(id)}`)
  const mayChange = useMay(stream || scope).read && may.read
  // The dialog keeps the job that was clicked, while the page behind it moves on.
  const [action, setAction] = useState<JobAction>()
  const deadLetter = data?.policy.deadLetter
  const source = { queue: name, stream }
  const actions = data && (
    <>
      {data.streams.length > 1 && (
        <select
          aria-label="Stream"
          value={stream}
          onChange={({ target }) => {
            setStream(target.value)
            setAfter('')
          }}
        >
          {data.streams.map((one) => (
            <option key={one}>{one}</option>
          ))}
        </select>
      )}
      {mayChange && data.failed > 0 && (
        <Opener label="Retry failed jobs">{(close) => <RetryAllDialog {...source} onClose={close} />}</Opener>
      )}
      {mayChange && deadLetter && (
        <Opener label="Redrive">
          {(close) => <RedriveDialog {...source} deadLetter={deadLetter} onClose={close} />}
        </Opener>
      )}
      {may.update && (
        <Opener label="Delete">{(close) => <DeleteDialog queue={name} id={id} onClose={close} />}</Opener>
      )}
    </>
  )
  return (
    <Page
      title={name}
      parent={{ label: 'Queues', href: '#/queues' }}
      badges={data?.policy.ordered && <Badge>Ordered</Badge>}
      actions={actions}
    >
      <Loaded query={query}>
        {(view) => (
          <>
            <Summary view={view} />
            <div className="columns">
              <Card
                title="Oldest unfinished job"
                actions={
                  mayChange &&
                  view.oldest && (
                    <Button onClick={() => setAction({ verb: 'Skip', job: view.oldest! })}>Skip</Button>
                  )
                }
              >
                {view.oldest ? (
                  <JobFacts job={view.oldest} />
                ) : (
                  <Empty title="No job is waiting or running" />
                )}
              </Card>
              <Policy view={view} />
            </div>
            <Card title="Workers">
              <PagedTable
                label="Workers"
                limit={10}
                columns={WORKER_COLUMNS}
                rows={view.workers}
                rowKey={(worker) => `${worker.host} ${worker.id}`}
                empty={<Empty title="No workers">None has asked for a job in the last minute.</Empty>}
              />
            </Card>
            {stream && <Jobs {...source} onAction={mayChange ? setAction : undefined} />}
            {view.partitions.length > 1 && (
              <Card title="Partitions">
                <PagedTable
                  label="Partitions"
                  columns={PARTITION_COLUMNS}
                  rows={view.partitions}
                  rowKey={(one) => `${one.stream} ${one.partition}`}
                />
              </Card>
            )}
          </>
        )}
      </Loaded>
      {action && <JobDialog queue={name} {...action} onClose={() => setAction(undefined)} />}
    </Page>
  )
}

function Summary({ view }: { view: QueueView }) {
  return (
    <>
      {view.problems.map((problem) => (
        <Notice key={problem} tone="bad">
          {problem}
        </Notice>
      ))}
      {view.lost > 0 && (
        <Notice tone="warning">
          The stream lost {format.plural(view.lost, 'event')} to truncation, retention or corruption before
          the work was finished.
        </Notice>
      )}
      <Stats>
        <Stat
          label="Waiting"
          value={format.count(view.waiting)}
          note={view.policy.ordered ? 'for a worker or their key' : 'for a worker'}
        />
        <Stat
          label="Active"
          value={format.count(view.active)}
          note={format.plural(view.workers.length, 'worker')}
        />
        <Stat label="Delayed" value={format.count(view.delayed)} note="scheduled or retrying" />
        <Stat
          label="Failed"
          value={format.count(view.failed)}
          note={
            view.policy.deadLetter
              ? 'not counting dead letters'
              : view.discarded > 0 && `and ${format.count(view.discarded)} discarded`
          }
        />
      </Stats>
    </>
  )
}

function Policy({ view: { streams, policy } }: { view: QueueView }) {
  const { attempts, deadLetter, keepFailed } = policy
  return (
    <Card title="Policy">
      <Facts
        of={{
          Reads: streams.length > 0 ? <StreamLinks names={streams} /> : '–',
          Attempts: attempts === Number.MAX_SAFE_INTEGER ? 'Unlimited' : format.count(attempts),
          Lease: format.duration(policy.leaseMs),
          Backoff: policy.backoffMs === 0 ? 'None' : `${format.duration(policy.backoffMs)}, doubling`,
          'Dead letters': deadLetter !== null && <a href={streamHref(deadLetter, 'events')}>{deadLetter}</a>,
          'Failed jobs': deadLetter === null && (keepFailed ? 'Stay in the queue' : 'Are discarded'),
        }}
      />
    </Card>
  )
}

const WORKER_COLUMNS: readonly Column<WorkerView>[] = [
  {
    label: 'Worker',
    cell: ({ id }) => (
      <span className="clipped" title={id}>
        {id}
      </span>
    ),
  },
  { label: 'Host', cell: ({ host }) => <span className="wrapped">{host || '–'}</span> },
  { label: 'Last seen', wide: true, cell: ({ lastSeen }) => <Ago when={lastSeen} /> },
  {
    label: 'Last job',
    wide: true,
    cell: ({ positions }) => {
      const jobs = positions.map(({ job }) => job)
      return (
        <span title={jobs.join(', ')}>
          {jobs.slice(0, POSITIONS_MAX).join(', ') || '–'}
          {jobs.length > POSITIONS_MAX && ', …'}
        </span>
      )
    },
  },
  { label: 'Active', numeric: true, cell: ({ active }) => format.count(active) },
]

export const COUNT_COLUMNS: readonly Column<Partial<Record<JobStatus, number>>>[] = [
  { label: 'Waiting', numeric: true, cell: ({ waiting }) => format.count(waiting) },
  { label: 'Active', numeric: true, wide: true, cell: ({ active }) => format.count(active) },
  { label: 'Delayed', numeric: true, wide: true, cell: ({ delayed }) => format.count(delayed) },
  { label: 'Failed', numeric: true, cell: ({ failed }) => format.count(failed) },
]

const PARTITION_COLUMNS: readonly Column<PartitionView>[] = [
  { label: 'Partition', cell: ({ stream, partition }) => `${stream.split('/')[1]}-${partition}` },
  { label: 'Oldest job', wide: true, cell: ({ oldest }) => oldest?.id ?? '–' },
  { label: 'End', numeric: true, wide: true, cell: ({ end }) => format.count(end) },
  ...COUNT_COLUMNS,
]
