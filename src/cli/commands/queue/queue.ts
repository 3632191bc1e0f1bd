/** `millrace queue`: work queues, which are also Kafka's share groups. */
import { Command, InvalidArgumentError, Option } from 'commander'
import { asMillraceError } from '../../../client/errors.ts'
import { timeOf } from '../../../client/read/positions.ts'
import {
  JOB_STATUSES,
  parseJobId,
  type QueuePosition,
  redriveAll,
  type RedriveRequest,
} from '../../../protocol/admin/queue-operations.ts'
import { type JobView, jobView, queueSummary, queueView } from '../../../protocol/admin/queue-views.ts'
import {
  type JobStatus,
  QUEUE_LIMITS,
  type QueueName,
  type QueuePolicy,
  type QueueSource,
  type QueueStart,
} from '../../../protocol/admin/queues.ts'
import { existingQueue, noQueue, queueSource, withScope } from '../../../protocol/controller/queue-source.ts'
import type { ControllerService } from '../../../protocol/controller/service.ts'
import { isInternalName, scopedName, storedName } from '../../../protocol/names.ts'
import { codeOf, CommandError, Exit } from '../../exit.ts'
import { splitName } from '../../names.ts'
import { withController } from '../../session.ts'
import { showCount, showInLine, showNumber, showTable } from '../../show.ts'
import type { Terminal } from '../../terminal.ts'
import { parseDuration, parsePosition, parsePositiveInteger } from '../../units.ts'
import { parseGroupName } from '../kafka.ts'
import { noScope, scopesOf } from '../listing.ts'
import { addVerb, type VerbOptions } from '../verbs.ts'
import { showJobs, showPolicy, showQueue } from './view.ts'

const HELP = `
A queue belongs to the scope of its stream. A stream without a scope is in the queue's.
A job's id is PARTITION:OFFSET:TAG. Without :TAG, it means the job at that offset now.

Examples:
  millrace queue create shop/sending shop/emails --ordered --dead-letter shop/unsent
  millrace queue describe shop/sending
  millrace queue jobs shop/sending --status failed
  millrace queue skip shop/sending 0:17:1k3x9w0c2m
  millrace queue redrive shop/sending`

const STARTS = 'head, tail or a time of arrival (10m for ten minutes ago, or 2026-12-17T12:00)'
const YES = ['--yes', 'skip the confirmation prompt'] as const

interface Options extends VerbOptions, Pick<RedriveRequest, 'ifDeleted'> {
  readonly stream?: string
  readonly from?: QueueStart
  readonly term?: number
  readonly to?: QueuePosition | { readonly job: string }
  readonly status?: JobStatus
  readonly max?: number
  readonly ordered?: boolean
  readonly attempts?: number
  readonly lease?: number
  readonly backoff?: number
  readonly deadLetter?: string
  readonly keepFailed?: boolean
  readonly jobsPerSecond?: number | 'unlimited'
}

/** One run of a verb. `queue` is `scope/name`. */
interface Call {
  readonly terminal: Terminal
  readonly controller: ControllerService
  readonly name: QueueName
  readonly queue: string
  readonly options: Options
}

/** `argument` is the one after the queue. */
type Verb = (call: Call, argument: string | undefined) => Promise<void>

export function queueCommand(terminal: Terminal): Command {
  const command = new Command('queue')
    .description("manage work queues and their jobs, including Kafka's share groups")
    .addHelpText('after', HELP)
  const verb = (usage: string, description: string, run: Verb): Command => {
    const [word, ...args] = usage.split(' ')
    const added = addVerb(command, word!, ['<queue>', ...args], description)
    return added.action((text: string) => {
      const { scope, group } = parseGroupName(text)
      const call = {
        terminal,
        name: { scope, queue: group },
        queue: `${scope}/${group}`,
        options: added.opts<Options>(),
      }
      return withQueues(call.options, call.queue, (controller) => run({ ...call, controller }, added.args[1]))
    })
  }
  const jobVerb: typeof verb = (...given) =>
    verb(...given).option('--stream <name>', "the queue's stream, if Kafka's clients have given it several")

  addPolicyOptions(verb('create <stream>', 'create a queue on a stream', create))
    .option('--ordered', 'run the jobs of each key one at a time, in order')
    .option('--from <position>', `${STARTS} (default: head)`, parseStart)
    .option('--term <number>', 'confirm --from on a promoted or restored stream', parsePositiveInteger)
    .option('--if-not-exists', 'succeed if the queue already exists, and leave it unchanged')
  addPolicyOptions(verb('update', "change a queue's policy", update))
  addVerb(command, 'list', ['[scope]'], 'list the queues in a scope, or in all scopes').action(
    (scope: string | undefined, options: Options) => list(terminal, scope, options),
  )
  verb('describe', "show a queue's counts, problems, workers and oldest unfinished job", describe)
  jobVerb('jobs', 'list unfinished and failed jobs, with their attempts and last errors', jobs)
    .addOption(new Option('--status <status>', 'only these jobs').choices(JOB_STATUSES))
    .option('--max <count>', 'stop after this many jobs', parsePositiveInteger, 100)
  jobVerb('skip <job>', 'finish one job without running it', skip).option(...YES)
  jobVerb('cancel <key>', 'remove the jobs of a key, except running ones', cancel).option(...YES)
  verb('pause', 'stop delivering jobs to all workers', (call) => setPaused(call, true))
  verb('resume', 'deliver jobs again after a pause', (call) => setPaused(call, false))
  jobVerb('retry [job]', 'give one failed job, or all of them, their attempts again', retry)
  jobVerb('redrive', "send a queue's dead letters back to it", redrive).addOption(
    new Option(
      '--if-deleted <action>',
      'if retention has deleted the event: append it again for all readers, or pass over it (default: stop)',
    ).choices(['rewrite', 'skip']),
  )
  jobVerb('reset', 'move a queue to another position, and forget its jobs', reset)
    .requiredOption(
      '--to <position>',
      `${STARTS}; or a job's id, which moves only its partition`,
      parseTarget,
    )
    .option(...YES)
  verb('delete', 'delete a queue and its progress, but no events', remove).option(...YES)
  return command
}

function addPolicyOptions(command: Command): Command {
  return command
    .option('--attempts <count>', "deliveries before a job fails, or 'unlimited' (at first: 10)", (text) =>
      text === 'unlimited' ? Number.MAX_SAFE_INTEGER : parsePositiveInteger(text),
    )
    .option('--lease <duration>', 'how long the jobs of a crashed worker wait (at first: 30s)', parseDuration)
    .option('--backoff <duration>', "delay before the second attempt, or 'none' (at first: 1s)", (text) =>
      text === 'none' ? 0 : parseDuration(text),
    )
    .option('--jobs-per-second <rate>', "the most deliveries a second, or 'unlimited'", parseRate)
    .option('--dead-letter <stream>', "the stream that receives failed jobs, or 'none'")
    .option('--keep-failed', 'without a dead-letter stream, keep failed jobs in the queue')
    .option('--no-keep-failed', 'without a dead-letter stream, discard failed jobs')
}

function policyOf(
  name: QueueName,
  { ordered, attempts, lease, backoff, deadLetter, keepFailed, jobsPerSecond }: Options,
): Partial<QueuePolicy> {
  const target = deadLetter === undefined ? undefined : splitName(withScope(name, deadLetter))
  const given = {
    ordered,
    attempts,
    leaseMs: lease,
    backoffMs: backoff,
    deadLetter: deadLetter === 'none' ? null : target && scopedName(target.scope, target.name),
    keepFailed,
    jobsPerSecond: jobsPerSecond === 'unlimited' ? null : jobsPerSecond,
  }
  return Object.fromEntries(Object.entries(given).filter(([, value]) => value !== undefined))
}

function parseRate(text: string): Options['jobsPerSecond'] {
  if (text === 'unlimited') return text
  if (Number.isFinite(Number(text)) && Number(text) > 0) return Number(text)
  throw new InvalidArgumentError("It must be a positive number, or 'unlimited'.")
}

function parseStart(text: string): QueueStart {
  try {
    const at = timeOf(parsePosition(text), Date.now())
    if (typeof at === 'number') return { ms: Math.floor(at) }
    if (at === 'head' || at === 'tail') return at
  } catch (error) {
    // Its message would offer saved positions.
    if (!(error instanceof InvalidArgumentError)) throw error
  }
  throw new InvalidArgumentError(`It must be ${STARTS}.`)
}

function parseTarget(text: string): QueuePosition | { readonly job: string } {
  const job = parseJobId(text)
  if (job?.tag !== undefined) return { job: text }
  return job === undefined ? parseStart(text) : { offsets: { [job.partition]: job.offset } }
}

function withQueues(
  options: Options,
  subject: string,
  run: (controller: ControllerService) => Promise<void>,
): Promise<void> {
  return withController(options, run).catch((error: unknown) => {
    if (codeOf(error) !== 'unimplemented') throw asMillraceError(error, subject)
    throw new CommandError(Exit.failed, 'The server has no queues. They need a Millrace server')
  })
}

/** The stream is in the queue's scope, so the scope may be omitted. */
function streamIn({ scope, queue }: QueueName, text: string): string {
  const stream = splitName(withScope({ scope, queue }, text))
  if (stream.scope === scope) return stream.name
  throw new CommandError(
    Exit.usage,
    `A queue belongs to the scope of its stream: ${stream.scope}/${queue}, not ${scope}/${queue}`,
  )
}

function sourceOf({ controller, name, options: { stream } }: Call): Promise<QueueSource> {
  return queueSource(controller, { ...name, stream: stream && streamIn(name, stream) }, '--stream')
}

async function create(
  { terminal, controller, name, queue, options }: Call,
  text: string | undefined,
): Promise<void> {
  const stream = storedName(streamIn(name, text!))
  const [present] = (await controller.listQueues(name)).definitions
  const { definition, created } =
    present && present.streams.includes(stream)
      ? { definition: present, created: false }
      : await controller.putQueue({
          ...name,
          stream,
          policy: policyOf(name, options),
          from: options.from,
          term: options.term,
        })
  const existing = `The queue ${queue} already exists`
  if (!created && options.ifNotExists !== true) throw new CommandError(Exit.failed, existing)
  await terminal.result(
    options,
    { ...queueSummary(definition), created },
    created ? `Created the queue ${queue}` : existing,
  )
}

async function update({ terminal, controller, name, queue, options }: Call): Promise<void> {
  const policy = policyOf(name, options)
  if (Object.keys(policy).length === 0)
    throw new CommandError(Exit.usage, 'Nothing to change. Pass an option such as --attempts')
  await existingQueue(controller, name)
  const { definition } = await controller.putQueue({ ...name, policy, mustExist: true })
  await terminal.result(
    options,
    queueSummary(definition),
    `Updated the queue ${queue}: ${showPolicy(definition.policy)}`,
  )
}

function list(terminal: Terminal, only: string | undefined, options: Options): Promise<void> {
  return withQueues(options, only ?? 'the queues', async (controller) => {
    for await (const scope of scopesOf(controller, only)) {
      if (isInternalName(scope)) continue
      const { definitions } = await controller.listQueues({ scope })
      if (
        only !== undefined &&
        definitions.length === 0 &&
        !(await controller.checkScopeExists({ scope })).exists
      )
        throw noScope(scope)
      for (const summary of definitions.map(queueSummary))
        await terminal.result(options, summary, showInLine(summary.queue))
      if (terminal.outputClosed.aborted) return
    }
  })
}

async function describe({ terminal, controller, name, options }: Call): Promise<void> {
  const view = queueView(await controller.describeQueue({ ...name, withEvents: true }))
  await terminal.result(options, view, showQueue(view, Date.now()))
}

async function jobs(call: Call): Promise<void> {
  const { terminal, controller, options } = call
  const { status, json } = options
  const source = await sourceOf(call)
  const rows: JobView[] = []
  let [left, from]: [number, string | undefined] = [options.max!, undefined]
  do {
    const page = await controller.listJobs({
      ...source,
      status,
      from,
      limit: Math.min(left, QUEUE_LIMITS.batch),
    })
    for (const job of page.jobs)
      if (json === true) await terminal.json(jobView(source, job))
      else rows.push(jobView(source, job))
    left -= page.jobs.length
    from = page.next
  } while (from !== undefined && left > 0 && !terminal.outputClosed.aborted)
  if (rows.length > 0) await terminal.line(showJobs(rows, Date.now()))
  else if (json !== true) terminal.note(`The queue ${call.queue} has no ${status ?? 'unfinished'} jobs`)
  if (from !== undefined && left === 0) terminal.note('There may be more jobs. Raise --max to see them')
}

async function skip(call: Call, job: string | undefined): Promise<void> {
  const { terminal, controller, queue, options } = call
  const source = await sourceOf(call)
  await terminal.confirm(
    `Skip the job ${job} of ${queue}? It will not be delivered again.`,
    options.yes === true,
  )
  const { wasSkipped } = await controller.skipJob({ ...source, job: job! })
  if (!wasSkipped) throw new CommandError(Exit.notFound, `The queue ${queue} has no unfinished job ${job}`)
  await terminal.result(options, { queue, job, skipped: true }, `Skipped the job ${job} of ${queue}`)
}

async function cancel(call: Call, key: string | undefined): Promise<void> {
  const { terminal, controller, queue, options } = call
  const source = await sourceOf(call)
  const what = `the jobs of the key ${showInLine(key!)} in ${queue}`
  await terminal.confirm(`Cancel ${what}? They will not be delivered.`, options.yes === true)
  const { queueExists } = await controller.cancelJobs({
    ...source,
    key: Buffer.from(key!).toString('base64'),
  })
  if (!queueExists)
    terminal.note(`There is no queue ${queue} yet, so this applies once it is created. Check its name.`)
  await terminal.result(options, { queue, key, cancelled: true }, `Cancelled ${what}, except running ones`)
}

async function setPaused(
  { terminal, controller, name, queue, options }: Call,
  paused: boolean,
): Promise<void> {
  await controller.pauseQueue({ ...name, paused })
  await terminal.result(options, { queue, paused }, `${paused ? 'Paused' : 'Resumed'} the queue ${queue}`)
}

async function retry(call: Call, job: string | undefined): Promise<void> {
  const { terminal, controller, queue, options } = call
  const { retried } = await controller.retryJobs({ ...(await sourceOf(call)), job })
  if (job !== undefined && retried === 0)
    throw new CommandError(Exit.notFound, `The queue ${queue} has no failed job ${job}`)
  await terminal.result(
    options,
    { queue, retried },
    `Retrying ${showCount(retried, 'failed job')} of ${queue}`,
  )
}

async function redrive(call: Call): Promise<void> {
  const { terminal, controller, queue, options } = call
  const request = { ...(await sourceOf(call)), ifDeleted: options.ifDeleted }
  const counts = await redriveAll((until) => controller.redriveJobs({ ...request, until }))
  const { requeued, rewritten, skipped, foreign } = counts
  const lines = [
    `Sent ${showCount(requeued + rewritten, 'dead letter')} back to ${queue}`,
    rewritten > 0 && `Appended ${showNumber(rewritten)} of them to the stream again`,
    skipped > 0 && `Passed over ${showNumber(skipped)} whose event is deleted, or already in the queue`,
    foreign > 0 && `Ignored ${showCount(foreign, 'event')} that this queue did not write`,
  ]
  await terminal.result(options, { queue, ...counts }, lines.filter(Boolean).join('\n'))
}

async function reset(call: Call): Promise<void> {
  const { terminal, controller, queue, options } = call
  const source = await sourceOf(call)
  await terminal.confirm(
    `Reset the queue ${queue}? It forgets its running, delayed and failed jobs.`,
    options.yes === true,
  )
  let to = options.to!
  if (typeof to === 'object' && 'job' in to) {
    const { job } = await controller.describeJob({ ...source, ...to })
    to = { offsets: { [job.partition]: job.offset } }
  }
  const { offsets } = await controller.resetQueue({ ...source, to })
  const rows = offsets.map(({ partition, from, to }) => [partition, from, to].map(showNumber))
  const table = showTable([['PARTITION', 'FROM', 'TO'], ...rows], { indent: '  ', right: [0, 1, 2] })
  await terminal.result(options, { queue, offsets }, `Reset the queue ${queue}\n${table}`)
}

async function remove({ terminal, controller, name, queue, options }: Call): Promise<void> {
  await existingQueue(controller, name).catch((error: unknown) => {
    // The owner of a stream may delete a queue that it may not see.
    if ((error as { readonly code?: unknown }).code !== 'permission-denied') throw error
  })
  await terminal.confirm(`Delete the queue ${queue} and its progress?`, options.yes === true)
  if (!(await controller.deleteQueue(name)).wasDeleted) throw noQueue(name)
  await terminal.result(options, { queue, deleted: true }, `Deleted the queue ${queue}`)
}
