/** `group.process()`: joins the group's run, and the next one after each reset or restore. */
import { anyOf, Backoff, orAborted } from '../../base/concurrency/waiting.ts'
import { parseScopedName, storedName } from '../../protocol/names.ts'
import { INPUTS_PER_CALL, type ProcessingRequest, progressTableOf } from '../../protocol/steps.ts'
import { showUuid } from '../../protocol/uuid.ts'
import { invalidArgument, MillraceError } from '../errors.ts'
import { strandedError } from '../group/lag.ts'
import { isFedGroup } from '../group/processed-offsets.ts'
import type { GroupSource } from '../group/reader/source.ts'
import { retriesOf } from '../group/retries.ts'
import type { GroupIdentity } from '../group/state/access.ts'
import type { GroupSynchronizer } from '../group/state/synchronizer.ts'
import type { HandlerEvent } from '../time-limit.ts'
import { checkOptions, timeoutMsOf } from '../options.ts'
import type { EventForm } from '../read/events.ts'
import { type Counted, countedError, positionAfterCounted, reportTruncated } from './counted.ts'
import { GroupCommitter } from './group-commit.ts'
import { keepAnnouncing } from '../write/possible-outputs.ts'
import { partsOf, type TableParts } from '../steps/handles.ts'
import { runSteps } from '../steps/lifetime.ts'
import { Skips, type SkipsParts } from './skips.ts'
import { type Outcome, StepRunner, type StepRunnerParts } from './step-runner.ts'
import type { Step } from '../steps/step.ts'
import { begunIn, requireNoneTaken, takenBefore } from './taken.ts'
import type { ProcessOptions } from './types.ts'

export interface ProcessParts<T> {
  readonly identity: GroupIdentity
  readonly form: EventForm<T>
  group(options: { create: boolean }): Promise<GroupSynchronizer>
  join(signal: AbortSignal): Promise<GroupSource>
}

/** A member of the group in one run. */
export interface Worker<T> extends Omit<StepRunnerParts<T, never>, 'table' | 'begin'>, SkipsParts<T> {
  readonly identity: GroupIdentity
  readonly synchronizer: GroupSynchronizer
  readonly run: string
  readonly tableSegment: string
}

interface Job<T, V> {
  readonly options: Worker<T>['options']
  /** A handle from `store.table()`. */
  readonly table: unknown
  /** Set for `group.windows()`. */
  readonly windowing?: Pick<ProcessingRequest, 'windowMs' | 'calendar' | 'period'>
  work(worker: Worker<T>, table: TableParts<V> | undefined): Promise<Outcome>
}

type Call<T, V> = Omit<Job<T, V>, 'table'> &
  Pick<StepRunnerParts<T, V>, 'table' | 'retries' | 'timeoutMs' | 'signal'> & {
    /** Call it once the controller has the possible outputs. */
    readonly hasStarted: () => void
  }

export const PROCESS_OPTIONS = {
  table: true,
  attempts: true,
  backoffMs: true,
  timeoutMs: true,
  id: true,
  until: true,
  onDecodeError: true,
  onDamage: true,
  onMissed: true,
  signal: true,
} as const

export async function processGroup<T, V>(
  parts: ProcessParts<T>,
  handler: (event: HandlerEvent<T>, step: Step<V>) => unknown,
  options: ProcessOptions<V> & Worker<T>['options'],
): Promise<void> {
  if (typeof handler !== 'function')
    throw invalidArgument(
      'process() expects a function as its first argument: async (event, step) => { ... }',
    )
  checkOptions('process()', options, { ...PROCESS_OPTIONS, tombstones: true })
  const work: Job<T, V>['work'] = async (worker, table) => {
    const skips = new Skips(worker)
    const begin: StepRunnerParts<T, V>['begin'] = ({ length }) => ({
      count: length,
      handler: (event, effects) => handler(event, effects.stepAt(skips.handle(event))),
    })
    const outcome = await new StepRunner({ ...worker, table, begin, skips }).run()
    if (outcome === 'finished') await skips.report()
    return outcome
  }
  await runGroup(parts, { options, table: options.table, work })
}

export async function runGroup<T, V>(parts: ProcessParts<T>, job: Job<T, V>): Promise<void> {
  const { context } = parts.identity
  const { options } = job
  const retries = retriesOf(options)
  const timeoutMs = timeoutMsOf(options)
  const table = job.table === undefined ? undefined : partsOf<TableParts<V>>(job.table, 'table', context)
  const hasStarted = context.possibleOutputs.starting()
  await runSteps(context, { name: parts.form.stream, signal: options.signal }, async (run) => {
    await context.plannedOutputs.createAll({ signal: run.signal })
    const identity = { ...parts.identity, context: run.context }
    const call = { ...job, table, retries, timeoutMs, hasStarted, signal: run.signal }
    return joinRuns({ ...parts, identity }, call, run.overdue)
  }).finally(hasStarted)
}

async function joinRuns<T, V>(parts: ProcessParts<T>, call: Call<T, V>, overdue: AbortSignal): Promise<void> {
  const { identity, form } = parts
  const { context } = identity
  const { table, windowing, signal } = call
  const { scope, name: readerGroup } = parseScopedName(identity.name)
  const names = { scope, readerGroup, table: storedName(table?.segment.table ?? '') }
  const possibleOutputs = context.possibleOutputs.besides(form.stream).map(storedName)
  const backoff = new Backoff(context.host)
  signal.throwIfAborted()
  for (let create = true; ; create = false) {
    const group = await orAborted(parts.group({ create }), signal)
    const { groupId, generation } = group.state.config
    const request = {
      ...names,
      groupId: showUuid(groupId),
      generation: Number(generation),
      outputs: [],
      ...windowing,
    }
    // An older server would ignore these fields, and begin a run with other windows.
    const isNewKind = (windowing?.calendar ?? windowing?.period) !== undefined
    if (isNewKind && (await isFedGroup(identity, group.state.config, { signal })) === undefined) {
      const problem = `Cannot total group ${identity.name}: this server is too old for \`per\` and \`period\`. Upgrade it`
      throw new MillraceError('unsupported', problem, { group: identity.name })
    }
    const begun = begunIn(group.state)
    const started = await context.controller.startProcessing(
      { ...request, ...(begun.size <= INPUTS_PER_CALL && { starts: [...begun] }) },
      { signal },
    )
    if ('run' in started) {
      if (table && started.isNew) await reportTruncated(identity, group.state, { signal })
      const addOutputs = async (outputs: readonly string[]): Promise<boolean> =>
        'run' in
        (await context.controller.startProcessing({ ...request, fetched: [], outputs }, { signal: overdue }))
      // Windows end with their run, so a reset counts nothing twice in them.
      const values = windowing === undefined ? table?.segment : undefined
      const refusalOf =
        values &&
        (async (counted: Counted): Promise<Error> => {
          const position = await positionAfterCounted(identity, group.state, values.name, { signal })
          return countedError(identity.name, values.table, counted, position)
        })
      const committer = new GroupCommitter(
        identity,
        {
          table: progressTableOf(names),
          run: started.run,
          addOutputs,
          refusalOf,
          hasWindows: windowing !== undefined,
        },
        { signal: overdue },
      )
      const isCurrent = (): boolean => group.state.config.generation === generation
      const mayProcess = async (fetched: readonly string[] | undefined): Promise<boolean> => {
        const response = await context.controller.startProcessing(
          { ...request, ...(fetched && { fetched }) },
          { signal },
        )
        return 'run' in response
      }
      const run = { identity, committer, starts: started.starts && new Map(started.starts) }
      const hasTaken: StepRunnerParts<T, V>['hasTaken'] = async (positions) =>
        (await takenBefore(run, positions, { signal })).size > 0
      await orAborted(requireNoneTaken(run, group, { signal }), signal)
      const source = await parts.join(signal)
      const left = new AbortController()
      try {
        const announcing = anyOf(signal, left.signal)
        const announce = async (): Promise<boolean> => {
          const possible = { ...request, fetched: [], possibleOutputs }
          const response = await context.controller.startProcessing(possible, { signal: announcing })
          return 'run' in response && response.isStarting === true
        }
        // After the join, because a group without workers holds nothing.
        if (possibleOutputs.length > 0 && (await announce()))
          void keepAnnouncing(context.host.clock, announce, announcing)
        call.hasStarted()
        if (windowing !== undefined) await context.possibleOutputs.othersStarted(context.host.clock, signal)
        const tell: Worker<T>['tell'] = (news) =>
          context.controller.startProcessing({ ...request, fetched: [], ...news }, { signal })
        const worker = {
          ...call,
          identity,
          synchronizer: group,
          run: started.run,
          tableSegment: progressTableOf(names),
          context,
          group: identity.name,
          form,
          source,
          committer,
          isCurrent,
          mayProcess,
          hasTaken,
          oldestMs: started.oldestMs,
          tell,
        }
        if ((await call.work(worker, table)) === 'finished') {
          const stranded = identity.metadata.isStream
            ? undefined
            : await strandedError(identity, group, { hasEnded: true, signal })
          if (stranded !== undefined) throw stranded
          return
        }
      } finally {
        left.abort()
        // The table has the progress, even if the group cannot save it.
        await source.close().catch(() => undefined)
      }
    } else if (started.retry === 'no-table') await table?.segment.ensure({ signal })
    await backoff.wait(signal)
  }
}
