/** The option `period`: one period of event time, totalled from all events up to the tail. This refuses what would make it partial. */
import { mapInParallel } from '../../base/concurrency/queues.ts'
import { orAborted } from '../../base/concurrency/waiting.ts'
import { dateOf } from '../../base/date.ts'
import { GroupRetention } from '../../protocol/controller/messages.ts'
import type { Period } from '../../protocol/steps.ts'
import { invalidArgument, isMillraceError, MillraceError } from '../errors.ts'
import { windowsOf } from '../group/processed-offsets.ts'
import { configOf } from '../group/state/access.ts'
import type { Kept } from '../group/state/configuration.ts'
import type { Cuts } from '../metadata/metadata.ts'
import { unlessNotFound } from '../metadata/resolve.ts'
import { SEGMENTS_AT_ONCE } from '../metadata/segment-order.ts'
import { checkedTime, checkOptions } from '../options.ts'
import type { ProcessParts } from '../process/process.ts'
import { ask, cutsOf, unreadBefore } from '../process/unread.ts'
import { runSteps } from '../steps/lifetime.ts'
import type { WindowsOptions } from './types.ts'
import { newestSkipped, type Source } from './unread.ts'
import { endOfWindow, FUTURE_MS, type Shape, startOfWindow } from './watermark.ts'

const ACCEPT =
  "To total the events that are left, pass onMissed: 'skip'. For totals that are certainly whole, write all events of the period to a new stream, and total that"

export interface WindowsCall<T> extends ProcessParts<T> {
  readonly keeps: Kept | undefined
  /** Where the group starts if it is new. Undefined is the head. */
  startOfNew(): Promise<Cuts | undefined>
}

interface Options extends Pick<WindowsOptions<never, never>, 'graceMs' | 'onMissed' | 'signal'> {
  readonly periodMs: Period | undefined
}

export function periodOf(
  { period, until, resumeAt }: Pick<WindowsOptions<never, never>, 'period' | 'until' | 'resumeAt'>,
  shape: Shape,
): Period | undefined {
  if (period === undefined) return undefined
  if (typeof period !== 'object' || period === null)
    throw invalidArgument('period must be an object with two Dates: { start, end }')
  checkOptions('period', period, { start: true, end: true })
  const startMs = borderOf(period.start, 'period.start', shape)
  const endMs = borderOf(period.end, 'period.end', shape)
  if (endMs <= startMs)
    throw invalidArgument(`period.end must be after ${show(startMs)}, its start, but is ${show(endMs)}`)
  if (until !== undefined)
    throw invalidArgument('A period is read up to the tail, and then the call resolves. Leave out `until`')
  if (resumeAt !== undefined)
    throw invalidArgument('A period cannot have resumeAt. To leave out its first windows, move period.start')
  return { startMs, endMs }
}

function borderOf(date: Date, name: string, shape: Shape): number {
  const ms = checkedTime(date, name)
  const startMs = startOfWindow(ms, shape)
  if (startMs === ms) return ms
  throw invalidArgument(
    `${name} cuts a window at ${show(ms)}. The nearest borders are ${show(startMs)} and ${show(endOfWindow(ms, shape))}`,
  )
}

/** False for an event without a time, which may belong to the period. */
export function isOutside(period: Period | undefined, timeMs: number): boolean {
  return period !== undefined && (timeMs < period.startMs || timeMs >= period.endMs)
}

/** Checks a period before `run` creates a group or a run, which would be in the way of the corrected call. */
export async function withPeriod<T>(
  call: WindowsCall<T>,
  options: Options,
  run: () => Promise<void>,
): Promise<void> {
  const { periodMs, signal } = options
  if (periodMs === undefined) return run()
  const { context } = call.identity
  const hasStarted = context.possibleOutputs.starting()
  await runSteps(context, { name: call.form.stream, signal }, (lifetime) =>
    orAborted(checkCall(call, { ...options, signal: lifetime.signal }, periodMs), lifetime.signal),
  ).catch((error: unknown) => {
    hasStarted()
    throw error
  })
  try {
    // From here on, the run counts as starting.
    const running = run()
    hasStarted()
    await running
  } catch (error) {
    throw withAdvice(call.identity.name, error)
  }
}

async function checkCall<T>(call: WindowsCall<T>, options: Options, { endMs }: Period): Promise<void> {
  const { identity, form } = call
  const { context, metadata, name } = identity
  const { graceMs, signal } = options
  const source = { identity, form, signal }
  const config = await configOf(identity)
  if (call.keeps !== undefined || (config !== undefined && config.retention !== GroupRetention.NONE))
    throw invalidArgument(
      `The group ${name} would hold back retention for ever, because it stops reading after its period. Use a new group without \`keeps\``,
    )
  // A run has passed these checks, and has read events that may be deleted by now.
  if (config !== undefined && (await windowsOf(identity, config, { signal })) !== undefined) return
  const start =
    config === undefined
      ? ((await call.startOfNew()) ?? (await metadata.heads({ signal })))
      : cutsOf((await call.group({ create: true })).state.positions())
  const [segment] = [...start].flatMap(([stream, cut]) =>
    [...cut.keys()].map((id) => metadata.of(stream).nameOf(id)),
  )
  const serverMs =
    segment === undefined ? undefined : await ask(source, segment, { about: 'clock', value: 0 })
  const nowMs = serverMs ?? context.host.clock.now()
  if (endMs + graceMs > nowMs)
    throw invalidArgument(
      `The period of group ${name} can still get events: its end and graceMs last until ${show(endMs + graceMs)}, and the server's time is ${show(nowMs)}. Call again then, or choose an earlier end`,
    )
  try {
    await requireWholePeriod(source, options, start)
  } catch (error) {
    // Another worker may have begun the run meanwhile, and moved the group. `prepareRun` checks again.
    if (config === undefined || (await windowsOf(identity, config, { signal })) === undefined) throw error
  }
}

/** Rejects unless a run from `start` reads all events of the period. */
export async function requireWholePeriod<T>(source: Source<T>, options: Options, start: Cuts): Promise<void> {
  const { metadata, name: group } = source.identity
  const period = options.periodMs!
  const { skipped, deletedMs } = await unreadBefore(source, start)
  requireRetained(group, options, deletedMs)
  const sinceMs = period.startMs - FUTURE_MS
  if ((await newestSkipped(source, skipped, period, sinceMs)) !== -Infinity) {
    const problem = `Cannot total the period of group ${group}: its position skips events that may belong to it. Use a new group with \`from: 'head'\`, or with a Date up to ${show(sinceMs)}`
    throw new MillraceError('conflict', problem, { group })
  }
  if (options.onMissed === 'skip') return
  await mapInParallel([...start.keys()], SEGMENTS_AT_ONCE, async (stream) => {
    const config = await unlessNotFound(metadata.of(stream).config({ signal: source.signal }))
    if (config?.wasCompacted !== true) return
    const problem = `Cannot total the period of group ${group}: the compaction of ${stream} may have deleted some of its events. ${ACCEPT}`
    throw new MillraceError('not-retained', problem, { group, stream })
  })
}

/** `deletedMs` is the time by which the unread events that are deleted had arrived. */
export function requireRetained(group: string, { periodMs, onMissed }: Options, deletedMs: number): void {
  if (onMissed === 'skip' || deletedMs + FUTURE_MS < periodMs!.startMs) return
  const problem = `Cannot total the period of group ${group}: its input has deleted events that may belong to it. Only periods that start after ${show(deletedMs + FUTURE_MS)} have all theirs. ${ACCEPT}`
  throw new MillraceError('not-retained', problem, { group })
}

/** The usual advice for these errors would not complete a period. */
function withAdvice(group: string, cause: unknown): unknown {
  if (!isMillraceError(cause)) return cause
  if (cause.code === 'memory-full') {
    const problem = `Cannot total the period of group ${group}: the server's memory for its open windows is full. Those up to the watermark in group.lag(), if any, have their results. Delete the group, split the rest of the period, and total one part after the other, each with a new group`
    return new MillraceError('memory-full', problem, { group, cause })
  }
  if (cause.code !== 'not-retained' || cause.group !== group || cause.segment === undefined) return cause
  const problem = `Cannot total the period of group ${group}: events of ${cause.stream} were deleted before it read them. ${ACCEPT}`
  return new MillraceError('not-retained', problem, { group, cause })
}

function show(ms: number): string {
  return dateOf(ms).toISOString()
}
