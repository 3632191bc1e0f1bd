/** The words for what holds up the windows of a group: its status, and the problems that someone has to fix. */
import { dateOf } from '../../base/date.ts'
import { parseScopedName, streamOfSegment, writtenName } from '../names.ts'
import type { HoldCause, OutageCause } from '../segment/holds.ts'
import type { Delay } from '../windows.ts'
import type { Problem } from './activity.ts'
import { shortened } from './scaling-problems.ts'

/** A deployment or a restart of a feeder takes less. */
const PROBLEM_MS = 300_000
const HIDDEN = 'a group that you may not see'
const OUTAGES: Readonly<Record<OutageCause, string>> = {
  restart: 'a restart or a fail-over',
  stall: 'a stall of the server',
  'disk-full': 'a full disk',
  'memory-full': 'full memory',
  quota: 'a quota',
  'rate-limit': 'a rate limit',
}
/** These may never end by themselves. Open windows take memory and disk too, and close only after the outage. */
const SHORTAGES: Readonly<Partial<Record<HoldCause, (scope: string) => string>>> = {
  'disk-full': () => 'Enlarge the disk, or delete other data',
  'memory-full': () => 'Give the server a larger heap, or delete other tables or streams',
  quota: (scope) => `Raise the quota of the scope ${scope}, or delete other data in it`,
}

export function showDelay(
  { sinceMs, feeder, hold }: Delay,
  { nowMs, transactionalId }: { nowMs: number; transactionalId: string | undefined },
): string {
  const links: string[] = []
  if (feeder !== undefined)
    links.push(feeder.group === undefined ? HIDDEN : `group ${writtenName(feeder.group)}`)
  if (hold?.cause === 'transaction')
    links.push(
      transactionalId === undefined
        ? 'a Kafka transaction'
        : `the Kafka transaction ${JSON.stringify(shortened(transactionalId))}`,
    )
  else if (hold !== undefined)
    links.push(`writers to recover from ${OUTAGES[hold.cause]}${showTime(', at least until', hold.untilMs)}`)
  const isOnTime = feeder?.group !== undefined && hold === undefined && sinceMs > nowMs
  return `waits for ${links.join(', which waits for ')}${isOnTime ? showTime(', whose next window is due at', sinceMs) : ''}`
}

/** Empty without a time, and for one beyond the range of `Date`, which an endless grace gives. */
export function showTime(prefix: string, ms: number | undefined): string {
  const date = dateOf(ms ?? Number.NaN)
  return Number.isNaN(+date) ? '' : `${prefix} ${date.toISOString()}`
}

export function problemsOfDelay(group: string, delay: Delay | undefined, nowMs: number): Problem[] {
  if (delay === undefined || nowMs - delay.sinceMs < PROBLEM_MS) return []
  const { feeder, hold } = delay
  if (hold !== undefined) return problemsOfHold(group, hold)
  return feeder?.problem === undefined
    ? []
    : [problemOfFeeder(group, { code: feeder.problem, feeder: feeder.group })]
}

function problemsOfHold(group: string, { segment, cause }: NonNullable<Delay['hold']>): Problem[] {
  const stream = streamOfSegment(segment)
  const relief = SHORTAGES[cause]?.(parseScopedName(stream).scope)
  if (relief === undefined) return []
  const summary = `The windows of the group ${writtenName(group)} have waited over five minutes for the writers of ${writtenName(stream)}, which ${OUTAGES[cause as OutageCause]} keeps out.`
  const remedy = `${relief}. Don't delete the table of the windows or reset the group: that discards the open windows.`
  return [{ code: 'windows-held', severity: 'warning', summary, remedy, stream }]
}

/** Without `feeder`, it is for a caller who may not see that group. */
export function problemOfFeeder(group: string, { code, feeder }: Pick<Problem, 'code' | 'feeder'>): Problem {
  const name = feeder && writtenName(feeder)
  const isStopped = code === 'feeder-stopped'
  const which = name === undefined ? HIDDEN : `the group ${name}`
  const summary = `The windows of the group ${writtenName(group)} have waited over five minutes for ${which}, ${isStopped ? 'which has no worker' : 'whose worker fails or hangs on an event'}.`
  const problem = { code, severity: 'warning', summary, feeder } as const
  if (name === undefined) return { ...problem, remedy: 'Ask an administrator to describe this group.' }
  const remedy = isStopped
    ? `Start the workers of ${name}. Only if it is retired, run \`millrace group delete ${name}\`: that gives up its unprocessed events and open windows, so the totals will lack them.`
    : `Run \`millrace group describe ${name}\` for the event. Fix the cause, and restart its workers. If you skip the event instead, the totals will lack it.`
  return { ...problem, remedy }
}
