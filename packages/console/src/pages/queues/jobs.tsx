/** The unfinished and failed jobs of a queue. */
import { useGet } from '../../api/hooks.ts'
import type { JobView, Listed } from '../../api/types.ts'
import {
  Ago,
  Badge,
  Button,
  Card,
  Choice,
  type Column,
  CursorTable,
  Empty,
  Facts,
  format,
  queuePath,
  useParam,
} from '../../ui/index.ts'

const LIMIT = 25
const LABELS = { waiting: 'Waiting', active: 'Active', delayed: 'Delayed', failed: 'Failed' }
const TONES = { waiting: 'neutral', active: 'good', delayed: 'warning', failed: 'bad' } as const

/** Both names have their scope. */
export interface Source {
  queue: string
  stream: string
}

export interface JobAction {
  verb: 'Skip' | 'Retry'
  job: JobView
}

const statusOf = ({ status }: JobView) => <Badge tone={TONES[status]}>{LABELS[status]}</Badge>

export function JobFacts({ job }: { job: JobView }) {
  const { id, time, attempt, dueAt, worker, error, key, preview } = job
  return (
    <Facts
      of={{
        Job: (
          <>
            {id} {statusOf(job)}
          </>
        ),
        Written: time && <Ago when={time} />,
        Attempts: format.count(attempt),
        [job.status === 'active' ? 'Lease ends' : 'Due']: dueAt && format.time(dueAt),
        Worker: worker && (
          <span className="wrapped">{worker.host ? `${worker.id} on ${worker.host}` : worker.id}</span>
        ),
        'Last error': error && <span className="wrapped">{error}</span>,
        Key: key && <code className="wrapped">{key}</code>,
        Value: preview && <code className="wrapped">{preview}</code>,
      }}
    />
  )
}

const clipped = (text: string | undefined) => (
  <code className="clipped" title={text}>
    {text ?? '–'}
  </code>
)

const COLUMNS: readonly Column<JobView>[] = [
  { label: 'Job', cell: ({ id }) => id },
  { label: 'Status', cell: statusOf },
  { label: 'Key', wide: true, cell: ({ key }) => clipped(key) },
  { label: 'Value', wide: true, cell: ({ preview }) => clipped(preview) },
  { label: 'Attempts', numeric: true, wide: true, cell: ({ attempt }) => format.count(attempt) },
  {
    label: 'Last error',
    wide: true,
    cell: ({ error }) => <div className="reason wrapped">{error ?? '–'}</div>,
  },
]

export function Jobs({ queue, stream, onAction }: Source & { onAction?(action: JobAction): void }) {
  const [status, setStatus] = useParam('status', '')
  const [after, setAfter] = useParam('after', '')
  const query = { stream: stream.split('/')[1], status, after, limit: LIMIT }
  const list = useGet<Listed<JobView>>(`${queuePath(queue)}/jobs`, query, { everyMs: 3000, keep: true })
  const button = (verb: JobAction['verb'], job: JobView) => (
    <Button kind="quiet" aria-label={`${verb} ${job.id}`} onClick={() => onAction?.({ verb, job })}>
      {verb}
    </Button>
  )
  const actions: Column<JobView> = {
    label: 'Actions',
    numeric: true,
    cell: (job) => (
      <>
        {job.status === 'failed' && button('Retry', job)}
        {button('Skip', job)}
      </>
    ),
  }
  const choose = (chosen: string) => {
    setStatus(chosen)
    setAfter('')
  }
  return (
    <Card
      title="Jobs"
      actions={<Choice label="Status" options={{ '': 'All', ...LABELS }} value={status} onChange={choose} />}
    >
      <CursorTable
        list={list}
        label="Jobs"
        columns={onAction ? [...COLUMNS, actions] : COLUMNS}
        rowKey={({ id }) => id}
        empty={<Empty title={`No ${status || 'unfinished'} jobs`} />}
      />
    </Card>
  )
}
