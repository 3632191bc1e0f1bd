/** What `millrace queue` prints without `--json`. */
import type { JobView, QueueView } from '../../../protocol/admin/queue-views.ts'
import type { QueuePolicy, WorkerName } from '../../../protocol/admin/queues.ts'
import { showAbout, showAgo, showCount, showDuration, showInLine, showNumber, showTable } from '../../show.ts'

const POSITIONS_MAX = 4

type Rows = readonly (readonly string[])[]

function showFacts(facts: Readonly<Record<string, string | false | undefined>>): string {
  const rows = Object.entries(facts).flatMap(([label, text]) => (text ? [[label, text]] : []))
  return showTable(rows, { indent: '  ' })
}

export function showQueue(view: QueueView, nowMs: number): string {
  const { queue, streams, policy, oldest, lost, discarded, skippedTicks } = view
  const statuses = ['waiting', 'active', 'delayed', 'failed'] as const
  const within = (stream: string, place: string | number): string =>
    streams.length > 1 ? `${stream}:${place}` : `${place}`
  const table = (head: readonly string[], rows: Rows, right: readonly number[]): string[] =>
    rows.length === 0 ? [] : [showTable([head, ...rows], { right })]
  const facts = showFacts({
    reads: streams.join(', ') || 'nothing',
    policy: showPolicy(policy),
    paused: policy.paused && `resume it with: millrace queue resume ${queue}`,
    jobs: statuses.map((status) => `${showNumber(view[status])} ${status}`).join(', '),
    failed: view.failed > 0 && `see their errors with: millrace queue jobs ${queue} --status failed`,
    blocked: view.blocked > 0 && showCount(view.blocked, 'job'),
    completed: showCount(view.completed, 'job'),
    skipped: skippedTicks > 0 && showCount(skippedTicks, 'tick'),
    discarded: discarded > 0 && showCount(discarded, 'failed job'),
    lost: lost > 0 && `${showCount(lost, 'event')}, deleted before the work was finished`,
    workers: view.workers.length === 0 && 'none',
  })
  const workers = view.workers.map(({ id, host, lastSeen, active, positions }) => {
    const shown = positions.slice(0, POSITIONS_MAX).map(({ stream, job }) => within(stream, job))
    if (positions.length > POSITIONS_MAX) shown.push(`and ${positions.length - POSITIONS_MAX} more`)
    return [id, host, showAgo(nowMs - Date.parse(lastSeen)), showNumber(active), shown.join(' ') || '-']
  })
  const partitions = view.partitions.map((one) => [
    within(one.stream, one.partition),
    ...[one.start, one.end, ...statuses.map((status) => one[status])].map(showNumber),
  ])
  return [
    `${showInLine(queue)}\n${facts}`,
    ...view.problems.map((problem) => `Problem: ${problem}`),
    ...(oldest === undefined ? [] : [`Oldest unfinished job\n${showJob(oldest, nowMs)}`]),
    ...table(['WORKER', 'HOST', 'SEEN', 'ACTIVE', 'LAST JOB'], workers, [3]),
    ...table(
      ['PARTITION', 'START', 'END', ...statuses.map((one) => one.toUpperCase())],
      partitions,
      [1, 2, 3, 4, 5, 6],
    ),
  ].join('\n\n')
}

export function showPolicy({
  ordered,
  attempts,
  leaseMs,
  backoffMs,
  deadLetter,
  keepFailed,
  jobsPerSecond,
}: QueuePolicy): string {
  return [
    ordered ? 'in key order' : 'unordered',
    attempts === Number.MAX_SAFE_INTEGER ? 'unlimited attempts' : showCount(attempts, 'attempt'),
    `lease ${showDuration(leaseMs)}`,
    backoffMs === 0 ? 'no backoff' : `backoff ${showDuration(backoffMs)}`,
    ...(jobsPerSecond ? [`at most ${jobsPerSecond} a second`] : []),
    `failed jobs ${deadLetter === null ? (keepFailed ? 'stay' : 'are discarded') : `go to ${deadLetter}`}`,
  ].join(', ')
}

function showWorker({ id, host }: WorkerName): string {
  return host === '' ? id : `${id} on ${host}`
}

function showStatus({ status, dueAt }: JobView, nowMs: number): string {
  return status === 'delayed' && dueAt !== undefined
    ? `delayed for ${showAbout(Date.parse(dueAt) - nowMs)}`
    : status
}

function showJob(job: JobView, nowMs: number): string {
  return showFacts({
    id: `${job.id} in ${job.stream}`,
    status: showStatus(job, nowMs),
    written: job.time && showAgo(nowMs - Date.parse(job.time)),
    attempts: showNumber(job.attempt),
    worker: job.worker && showWorker(job.worker),
    'last error': job.error,
    key: job.key,
    value: job.preview,
  })
}

export function showJobs(jobs: readonly JobView[], nowMs: number): string {
  const rows = jobs.map((job) => [
    job.id,
    showStatus(job, nowMs),
    showNumber(job.attempt),
    job.time === undefined ? '-' : showAgo(nowMs - Date.parse(job.time)),
    job.key?.slice(0, 40) ?? '-',
    job.worker === undefined ? '-' : showWorker(job.worker),
    job.error?.split('\n')[0] ?? '-',
  ])
  return showTable([['JOB', 'STATUS', 'ATTEMPTS', 'WRITTEN', 'KEY', 'WORKER', 'LAST ERROR'], ...rows], {
    right: [2],
  })
}
