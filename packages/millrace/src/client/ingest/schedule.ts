/** `stream.schedule()`: a relay whose source is the server's clock, so that replicas agree on the time. */
import { pause } from '../../base/concurrency/waiting.ts'
import { dateOf } from '../../base/date.ts'
import { isDeepStrictEqual } from '../../base/equal.ts'
import { localMemberOf } from '../../protocol/admin/sets.ts'
import { parseScopedName, storedName } from '../../protocol/names.ts'
import { invalidArgument, MillraceError } from '../errors.ts'
import { checkOptions, untilStopped } from '../options.ts'
import type { TableParts } from '../process/handles.ts'
import { type Lifetime, runSteps } from '../process/lifetime.ts'
import type { Step, StepOutput } from '../process/step.ts'
import type { StoreContext } from '../store-context.ts'
import { TableHandle } from '../table/table.ts'
import { unlessPravega } from '../metadata/changes.ts'
import type { Wait } from '../wire/segment-calls.ts'
import type { Output } from './outputs.ts'
import { Relay } from './relay.ts'
import type { Ticks } from './ticks.ts'
import { loading } from '../../base/lazy.ts'

/** Options of `stream.schedule()`. */
export interface ScheduleOptions<T> extends Wait {
  /** Minute, hour, day of the month, month and weekday, such as `'30 6 * * MON-FRI'`. With six fields, the first is the second. */
  readonly cron: string
  /** An IANA name, such as `'Europe/Berlin'`. The default is `'UTC'`. */
  readonly timeZone?: string | undefined
  /** Returns the event of a tick. It can run several times for one tick, so it must have no side effects. */
  readonly value: (tick: Date) => T
}

/** A schedule that is later than this has been down. */
const LATE_MS_MAX = 10_000
/** Timers notice neither a suspended machine nor a step of the server's clock. */
const SLEEP_MS_MAX = 60_000
/** A schedule waits for a clock that has gone back by up to this. */
const AHEAD_MS_MAX = 3_600_000

interface Expression {
  readonly cron: string
  readonly timeZone: string
}

/** No tick up to `lastMs` remains to be written. The expression is that of the replica that has stored it. */
interface Cursor extends Expression {
  readonly lastMs: number
}

interface StreamParts<T> {
  readonly context: StoreContext
  readonly stream: StepOutput<T>
  readonly ensureStream: (wait: Wait) => Promise<unknown>
}

interface Schedule<T> extends StreamParts<T> {
  /** `crashTest` makes it asynchronous. */
  readonly value: (tick: Date) => T | Promise<T>
  readonly table: TableParts<Cursor>
  readonly key: string
  readonly expression: Expression
  readonly ticksOf: (expression: Expression) => Ticks
}

type Call = Wait & Pick<Schedule<unknown>, 'value'> & { readonly name: string }

/** The running calls of each store, by its `closing`. */
const running = new WeakMap<AbortSignal, Set<Call>>()

export async function schedule<T>(
  parts: StreamParts<T>,
  name: string,
  options: ScheduleOptions<T>,
): Promise<void> {
  const { context, stream } = parts
  if (typeof name !== 'string' || !/^[\w.-]{1,250}$/.test(name))
    throw invalidArgument(
      `Invalid schedule name '${name}': use 1 to 250 ASCII letters, digits, '_', '.' and '-'`,
    )
  checkOptions('schedule()', options, { cron: true, timeZone: true, value: true, signal: true })
  const { cron, timeZone = 'UTC', value, signal } = options
  if (typeof value !== 'function')
    throw invalidArgument('The `value` of schedule() must be a function: (tick) => event')
  context.closing.throwIfAborted()
  const loaded = await loading(context.host, import('./ticks.ts'))
  const { scope, name: own } = parseScopedName(stream.name)
  const all: Schedule<T> = {
    ...parts,
    value,
    table: new TableHandle<Cursor>(context, { scope, name: 'schedules' }, {}).stepParts,
    key: `${own}/${name}`,
    expression: { cron, timeZone },
    ticksOf: (expression) => new loaded.Ticks(expression),
  }
  const calls = running.get(context.closing) ?? new Set<Call>()
  const call = { name: `${stream.name}/${name}`, value, signal }
  const replica = [...calls].find((one) => one.name === call.name && one.signal?.aborted !== true)
  running.set(context.closing, calls.add(call))
  try {
    if (replica !== undefined) await requireSameEvents(all, replica)
    await untilStopped(
      options,
      runSteps(context, { name: stream.name, signal }, (lifetime) => new Scheduler(all, lifetime).run()),
    )
  } finally {
    calls.delete(call)
  }
}

/** Calls of one name share their ticks, so each would miss some of its events. */
async function requireSameEvents<T>(own: Schedule<T>, replica: Call): Promise<void> {
  const tickMs = own.ticksOf(own.expression).after(own.context.host.clock.now())
  if (isDeepStrictEqual(await own.value(dateOf(tickMs)), await replica.value(dateOf(tickMs)))) return
  const problem = `The schedule ${replica.name} already runs with another value, and each tick is written only once. Give this schedule its own name, or stop the other first`
  throw new MillraceError('conflict', problem, { stream: own.stream.name })
}

class Scheduler<T> {
  readonly #schedule: Schedule<T>
  readonly #lifetime: Lifetime
  readonly #ticks: Ticks
  /** The server's time when this replica first looked for ticks. */
  #startedMs: number | undefined
  /** The first tick of the batch in flight. */
  #firstMs = 0
  /** Another site may have written the ticks up to this time. */
  #promotedMs = -Infinity
  /** The next tick, on the monotonic clock. */
  #dueMs = 0

  constructor(parts: Schedule<T>, lifetime: Lifetime) {
    this.#schedule = parts
    this.#lifetime = lifetime
    this.#ticks = parts.ticksOf(parts.expression)
  }

  async run(): Promise<never> {
    const { table, key, ensureStream } = this.#schedule
    const { context, signal } = this.#lifetime
    const { clock } = context.host
    const relay = new Relay(table, key, this.#lifetime, ([output]) => this.#onChanged(output!))
    const leftMs = (): number => Math.max(this.#dueMs - clock.monotonicMs(), 0)
    signal.throwIfAborted()
    // The first tick may be months away, which is too late to learn of a wrong name.
    await ensureStream({ signal })
    await this.#requireOneSite()
    const unwatch = clock.watch?.(() => ({ kind: 'tick', ms: leftMs(), queue: key }))
    try {
      for (;;) {
        await relay.drain((cursor, step) => this.#next(cursor, step))
        await pause(clock, Math.min(leftMs(), SLEEP_MS_MAX), signal, { patient: true })
      }
    } finally {
      unwatch?.()
    }
  }

  /** Sites share no tables, so each would write every tick. */
  async #requireOneSite(): Promise<void> {
    const {
      context: { controller },
      signal,
    } = this.#lifetime
    const stream = this.#schedule.stream.name
    const { scope, name } = parseScopedName(stream)
    const set = storedName(name)
    const named = await unlessPravega(controller.describeName({ scope, stream: set }, { signal }))
    if (named?.kind !== 'set') return
    const member = localMemberOf(set, await controller.describeSet({ scope, set }, { signal }))
    if (member === undefined) return
    const problem = `Cannot run a schedule on ${stream}: it is written at several sites, and each would write every tick. Run it on the member of one site, such as ${stream}${member.slice(set.length)}`
    throw new MillraceError('invalid-argument', problem, { stream })
  }

  async #next(cursor: Cursor | undefined, step: Pick<Step, 'write'>): Promise<Cursor | undefined> {
    const { table, stream, value, expression, ticksOf } = this.#schedule
    const { context, signal } = this.#lifetime
    const ticks = this.#ticks
    const nowMs = (await context.segments.ask(table.segment.name, { about: 'clock', value: 0 }, { signal }))!
    if (cursor === undefined) return { ...expression, lastMs: nowMs }
    this.#check(cursor, nowMs)
    // A new expression has missed nothing while the old one was on time. Replicas with both can run, so each asks only once.
    if (
      this.#startedMs === undefined &&
      (cursor.cron !== expression.cron || cursor.timeZone !== expression.timeZone)
    ) {
      const onTimeMs = Math.min(ticksOf(cursor).after(cursor.lastMs) - 1, nowMs - LATE_MS_MAX)
      if (onTimeMs > cursor.lastMs) return { ...expression, lastMs: onTimeMs }
    }
    this.#startedMs ??= nowMs
    let tickMs = ticks.after(Math.max(cursor.lastMs, this.#promotedMs))
    if (nowMs - tickMs > LATE_MS_MAX) tickMs = ticks.last(tickMs, nowMs)
    this.#firstMs = tickMs
    this.#dueMs = context.host.clock.monotonicMs() + (tickMs - nowMs)
    let after: Cursor | undefined
    for (; tickMs <= nowMs; tickMs = ticks.after(tickMs)) {
      step.write(stream, await value(dateOf(tickMs)))
      after = { ...expression, lastMs: tickMs }
    }
    return after
  }

  #check(cursor: Cursor, nowMs: number): void {
    const {
      table: { segment },
      key,
      stream,
    } = this.#schedule
    const isValid = Number.isFinite(cursor?.lastMs)
    if (isValid && cursor.lastMs - nowMs <= AHEAD_MS_MAX) return
    const why = isValid
      ? `its last tick is ${Math.round((cursor.lastMs - nowMs) / 60_000)} minutes ahead of the server's clock. Check that clock`
      : 'its entry was overwritten'
    const problem = `Cannot continue the schedule ${key}: ${why}. To start from now, call store.table('${segment.table}').delete('${key}')`
    throw new MillraceError('conflict', problem, { stream: stream.name })
  }

  #onChanged({ isPromoted, sinceMs, nowMs }: Output): 'commit' | 'again' {
    // A wrong clock may have put the promotion in the future.
    if (isPromoted) this.#promotedMs = sinceMs <= nowMs ? sinceMs : this.#startedMs!
    return this.#firstMs > this.#promotedMs ? 'commit' : 'again'
  }
}
