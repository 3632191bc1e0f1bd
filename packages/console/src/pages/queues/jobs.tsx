/** The lists of a queue's jobs. */
import { useGet } from '../../api/hooks.ts'
import type { JobView, Listed } from '../../api/types.ts'
import {
  Ago,
  Button,
  Card,
  Choice,
  type Column,
  CursorTable,
  Empty,
  format,
  queuePath,
  useParam,
} from '../../ui/index.ts'
import { between, type JobAction, JobDetail, type Source, statusOf, verbsOf } from './job.tsx'

const LIMIT = 20
const LISTS = {
  '': 'Unfinished',
  waiting: 'Waiting',
  active: 'Active',
  delayed: 'Delayed',
  failed: 'Failed',
  completed: 'Completed',
}

function lastChange({ status, time, startedAt, endedAt, dueAt }: JobView) {
  if (status === 'delayed' && dueAt) return `due ${format.time(dueAt)}`
  const when = endedAt ?? startedAt ?? time
  return when ? <Ago when={when} /> : '–'
}

export function Jobs({ queue, stream, onAction }: Source & { onAction?(action: JobAction): void }) {
  const [status, setStatus] = useParam('status', '')
  const [after, setAfter] = useParam('after', '')
  const [opened, open] = useParam('job', '')
  const isCompleted = status === 'completed'
  const query = { stream: stream.split('/')[1], ...(!isCompleted && { status, after, limit: LIMIT }) }
  const path = `${queuePath(queue)}/${isCompleted ? 'completed' : 'jobs'}`
  const list = useGet<Listed<JobView>>(path, query, { everyMs: 3000, keep: true })
  const columns: Column<JobView>[] = [
    {
      label: 'Job',
      cell: ({ id }) => (
        <button type="button" className="job-id" onClick={() => open(id)}>
          {id}
        </button>
      ),
    },
    { label: 'Status', cell: statusOf },
    {
      label: 'Key',
      wide: true,
      cell: ({ key }) => (
        <span className="clipped" title={key}>
          {key ?? '–'}
        </span>
      ),
    },
    {
      label: 'Value',
      cell: ({ id, preview, error }) => (
        <button type="button" className="value-line job-line" onClick={() => open(id)}>
          <span>{preview?.trim() || '–'}</span>
          {error && <span className="job-error">{error}</span>}
        </button>
      ),
    },
    { label: 'Attempts', numeric: true, wide: true, cell: ({ attempt }) => format.count(attempt) },
    {
      label: 'Ran for',
      numeric: true,
      wide: true,
      cell: (job) => between(job.startedAt, job.endedAt) ?? '–',
    },
    { label: 'When', numeric: true, wide: true, cell: lastChange },
  ]
  const actions: Column<JobView> = {
    label: 'Actions',
    numeric: true,
    wide: true,
    cell: (job) =>
      verbsOf(job).map((verb) => (
        <Button
          key={verb}
          kind="quiet"
          aria-label={`${verb} ${job.id}`}
          onClick={() => onAction?.({ verb, job })}
        >
          {verb}
        </Button>
      )),
  }
  const choose = (chosen: string) => {
    setStatus(chosen)
    setAfter('')
  }
  return (
    <div className="jobs">
      <Card
        title="Jobs"
        note={isCompleted && 'The last 20'}
        actions={<Choice label="Status" options={LISTS} value={status} onChange={choose} />}
      >
        <CursorTable
          list={list}
          label="Jobs"
          columns={onAction && !isCompleted ? [...columns, actions] : columns}
          rowKey={({ id }) => id}
          empty={<Empty title={`No ${isCompleted ? 'recently ' : ''}${status || 'unfinished'} jobs`} />}
        />
      </Card>
      {opened && (
        <JobDetail queue={queue} stream={stream} id={opened} onAction={onAction} onClose={() => open('')} />
      )}
    </div>
  )
}
