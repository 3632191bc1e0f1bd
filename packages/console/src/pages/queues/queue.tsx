/** One queue: what holds it up, its workers and its jobs. */
import { useState } from 'react'
import { useGet, useMay } from '../../api/hooks.ts'
import {
  type JobStatus,
  type PartitionView,
  type QueueView,
  grantNameOfId,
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
import {
  CancelDialog,
  DeleteDialog,
  JobDialog,
  PauseDialog,
  RateDialog,
  RedriveDialog,
  RetryAllDialog,
} from './dialogs.tsx'
import { type JobAction, JobFacts } from './job.tsx'
import { Jobs } from './jobs.tsx'
import { Plots } from './plots.tsx'

/** Each partition can have one. */
const PROBLEMS_MAX = 2
const POSITIONS_MAX = 6

export function QueuePage({ scope, id }: { scope: string; id: string }) {
  const name = `${scope}/${id}`
  const query = useGet<QueueView>(queuePath(name), { history: true }, { everyMs: 3000 })
  const { data } = query
  const [stream, setStream] = useParam('stream', data?.streams[0] ?? '')
  const [, setAfter] = useParam('after', '')
  const may = useMay(`${scope}/group:${grantNameOfId(id)}`)
  const mayChange = useMay(stream || scope).read && may.read
  // The dialog keeps the job that was clicked, while the page behind it moves on.
  const [action, setAction] = useState<JobAction>()
  const deadLetter = data?.policy.deadLetter
  const isPaused = data?.policy.paused === true
  const rate = data?.policy.jobsPerSecond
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
      {mayChange && stream && (
        <>
          <Opener label={isPaused ? 'Resume' : 'Pause'} kind={isPaused ? 'primary' : 'plain'}>
            {(close) => <PauseDialog {...source} isPaused={isPaused} onClose={close} />}
          </Opener>
          <Opener label="Rate limit">
            {(close) => <RateDialog {...source} current={rate} onClose={close} />}
          </Opener>

          <Opener label="Cancel by key">{(close) => <CancelDialog {...source} onClose={close} />}</Opener>
        </>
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
      badges={
        <>
          {isPaused && <Badge tone="warning">Paused</Badge>}
          {data?.policy.ordered && <Badge>Ordered</Badge>}
          {rate && <Badge>At most {rate}/s</Badge>}
        </>
      }
      actions={actions}
    >
      <Loaded query={query}>
        {(view) => (
          <>
            <Summary view={view} />
            <div className="queue-work">
              {view.history && <Plots history={view.history} />}
              {stream && <Jobs {...source} onAction={mayChange ? setAction : undefined} />}
            </div>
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

const alarming = (count: number | undefined) => (
  <span className={count ? 'job-error' : undefined}>{format.count(count)}</span>
)

function Summary({ view }: { view: QueueView }) {
  return (
    <>
      {view.problems.slice(0, PROBLEMS_MAX).map((problem) => (
        <Notice key={problem} tone="bad">
          {problem}
        </Notice>
      ))}
      {view.problems.length > PROBLEMS_MAX && (
        <details>
          <summary>{format.plural(view.problems.length - PROBLEMS_MAX, 'more problem')}</summary>
          {view.problems.slice(PROBLEMS_MAX).map((problem) => (
            <p key={problem}>{problem}</p>
          ))}
        </details>
      )}
      {view.lost > 0 && (
        <Notice tone="warning">
          The stream lost {format.plural(view.lost, 'event')} to truncation, retention or corruption before
          the work was finished.
        </Notice>
      )}
      <div className="queue-counts">
        <Stats>
          <Stat
            label="Waiting"
            value={format.count(view.waiting)}
            note={
              view.policy.paused
                ? 'until the queue is resumed'
                : view.policy.ordered
                  ? 'for a worker or their key'
                  : 'for a worker'
            }
          />
          <Stat
            label="Active"
            value={format.count(view.active)}
            note={format.plural(view.workers.length, 'worker')}
          />
          <Stat label="Delayed" value={format.count(view.delayed)} note="scheduled or retrying" />
          <Stat
            label="Failed"
            value={alarming(view.failed)}
            note={
              view.policy.deadLetter
                ? 'not counting dead letters'
                : view.discarded > 0 && `and ${format.count(view.discarded)} discarded`
            }
          />
          {view.policy.ordered && (
            <Stat label="Blocked" value={alarming(view.blocked)} note="by earlier jobs" />
          )}
          <Stat
            label="Completed"
            value={format.count(view.completed)}
            note={
              view.skippedTicks > 0 ? `and ${format.plural(view.skippedTicks, 'tick')} skipped` : 'in total'
            }
          />
        </Stats>
      </div>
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

export const COUNT_COLUMNS: readonly Column<Partial<Record<JobStatus | 'blocked', number>>>[] = [
  { label: 'Waiting', numeric: true, cell: ({ waiting }) => format.count(waiting) },
  { label: 'Active', numeric: true, wide: true, cell: ({ active }) => format.count(active) },
  { label: 'Delayed', numeric: true, wide: true, cell: ({ delayed }) => format.count(delayed) },
  { label: 'Failed', numeric: true, cell: ({ failed }) => alarming(failed) },
  { label: 'Blocked', numeric: true, wide: true, cell: ({ blocked }) => alarming(blocked) },
]

const PARTITION_COLUMNS: readonly Column<PartitionView>[] = [
  { label: 'Partition', cell: ({ stream, partition }) => `${stream.split('/')[1]}-${partition}` },
  { label: 'Oldest job', wide: true, cell: ({ oldest }) => oldest?.id ?? '–' },
  { label: 'End', numeric: true, wide: true, cell: ({ end }) => format.count(end) },
  ...COUNT_COLUMNS,
]
