/** One job in full: its timings, its stack trace and its event. */
import { useQuery } from '@tanstack/react-query'
import type { JobView } from '../../api/types.ts'
import { Ago, Badge, Button, Dialog, Facts, format, Loaded, queuePath } from '../../ui/index.ts'
import { textOf } from '../events/bytes.ts'
import { contentOf, type EventJson, getExactly } from '../events/sources.ts'
import { ValueView } from '../events/value.tsx'
import './queues.css'

const HEADERS_MAX = 100
const STATUSES = {
  waiting: ['Waiting', 'neutral'],
  active: ['Active', 'good'],
  delayed: ['Delayed', 'warning'],
  failed: ['Failed', 'bad'],
  completed: ['Completed', 'good'],
  finished: ['Finished', 'neutral'],
} as const

/** Both names have their scope. */
export interface Source {
  queue: string
  stream: string
}

export interface JobAction {
  verb: 'Skip' | 'Retry'
  job: JobView
}

export const statusOf = ({ status, blocked }: JobView) =>
  blocked ? (
    <Badge tone="warning">Blocked</Badge>
  ) : (
    <Badge tone={STATUSES[status][1]}>{STATUSES[status][0]}</Badge>
  )

export const verbsOf = ({ status }: JobView): JobAction['verb'][] =>
  status === 'failed' ? ['Retry', 'Skip'] : status === 'completed' || status === 'finished' ? [] : ['Skip']

export const between = (from?: string, to?: string) =>
  from && to && format.duration(Math.max(0, Date.parse(to) - Date.parse(from)))

const workerOf = ({ worker }: JobView) =>
  worker && (worker.host ? `${worker.id} on ${worker.host}` : worker.id)
const dueLabel = ({ status }: JobView) => (status === 'active' ? 'Lease ends' : 'Due')

export function JobFacts({ job }: { job: JobView }) {
  const { id, time, attempt, dueAt, error, key, preview } = job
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
        [dueLabel(job)]: dueAt && format.time(dueAt),
        Worker: workerOf(job),
        'Last error': error,
        Key: key && <code className="wrapped">{key}</code>,
        Value: preview && <code className="wrapped">{preview}</code>,
      }}
    />
  )
}

function Timeline({ job }: { job: JobView }) {
  const { time, startedAt, endedAt, dueAt, attempt, status } = job
  const steps = [
    { label: 'Written', at: time, note: time && <Ago when={time} /> },
    {
      label: attempt > 1 ? `Attempt ${attempt}` : 'Started',
      at: startedAt,
      note: time && `${between(time, startedAt)} later`,
    },
    { label: STATUSES[status][0], at: endedAt, note: startedAt && `ran for ${between(startedAt, endedAt)}` },
    { label: dueLabel(job), at: dueAt, note: undefined },
  ]
  return (
    <ol className="job-times" aria-label="Timings">
      {steps.map(
        ({ label, at, note }) =>
          at && (
            <li key={label} className={label === 'Failed' ? 'bad' : undefined}>
              <strong>{label}</strong>
              <time dateTime={at} title={at}>
                {format.time(at)}
              </time>
              <span className="muted">{note}</span>
            </li>
          ),
      )}
    </ol>
  )
}

/** Dims the frames of Node and of libraries, so that those of the application stand out. */
function StackTrace({ text }: { text: string }) {
  return (
    <pre className="stack-trace" role="group" aria-label="Stack trace" tabIndex={0}>
      {text.split('\n').map((line, nth) => (
        <span
          key={nth}
          className={/^\S/.test(line) ? 'job-error' : /node_modules|\bnode:/.test(line) ? 'muted' : undefined}
        >
          {line}
        </span>
      ))}
    </pre>
  )
}

interface DetailProps extends Source {
  id: string
  onAction?(action: JobAction): void
  onClose(): void
}

export function JobDetail({ queue, stream, id, onAction, onClose }: DetailProps) {
  // The detail does not poll, because a value can have megabytes.
  const query = useQuery({
    queryKey: ['job', queue, stream, id],
    gcTime: 0,
    async queryFn({ signal }) {
      const asked = { id, stream: stream.split('/')[1], encoding: 'base64', decode: true }
      const { job, event } = await getExactly<{ job: JobView; event?: EventJson }>(
        `${queuePath(queue)}/job`,
        asked,
        signal,
      )
      return { job, event: event && contentOf(event) }
    },
  })
  const shown = query.data?.job
  return (
    <Dialog title={`Job ${id}`} onClose={onClose}>
      <div className="stack job-detail" tabIndex={-1}>
        <Loaded query={query}>
          {({ job, event }) => (
            <>
              <Timeline job={job} />
              <Facts
                of={{
                  Status: statusOf(job),
                  Attempts: job.status !== 'finished' && format.count(job.attempt),
                  Worker: workerOf(job),
                  Key: job.key && <span className="mono">{event?.decodedKey ?? job.key}</span>,
                  Headers:
                    event?.headers[0] &&
                    event.headers.slice(0, HEADERS_MAX).map(({ name, value }, nth) => (
                      <div key={nth} className="mono">
                        {name}: {value === null ? 'null' : textOf(value)}
                      </div>
                    )),
                  'Last error': job.error &&
                    !job.error.split('; caused by ').every((part) => job.stack?.includes(part)) && (
                      <span className="job-error">{job.error}</span>
                    ),
                }}
              />
              {job.stack && <StackTrace text={job.stack} />}
              {event ? (
                <ValueView
                  bytes={event.bytes}
                  size={event.size}
                  json={event.decoded?.json}
                  name={`${queue}-${id}`.replaceAll(/[^\w-]+/g, '-')}
                  whole={async () => event.bytes}
                />
              ) : (
                <p className="muted">You may not read {stream}, or the job's event is deleted.</p>
              )}
            </>
          )}
        </Loaded>
        <footer>
          {shown &&
            onAction &&
            verbsOf(shown).map((verb) => (
              <Button
                key={verb}
                onClick={() => {
                  onClose()
                  onAction({ verb, job: shown })
                }}
              >
                {verb}
              </Button>
            ))}
          <Button onClick={onClose}>Close</Button>
        </footer>
      </div>
    </Dialog>
  )
}
