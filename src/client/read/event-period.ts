/** Selects events by their own time. */
import { invalidArgument } from '../errors.ts'
import { checkedTime, checkOptions } from '../options.ts'

/** Leaving such an event out would make a total look whole. */
export const NO_EVENT_TIME =
  'it has no event time to select it by. Only topics and streams with metadata store one'

export interface EventPeriod {
  readonly startMs: number
  /** Exclusive. */
  readonly endMs: number
}

interface Options {
  readonly eventTime?: { readonly start?: Date | undefined; readonly end?: Date | undefined } | undefined
  readonly last?: number | undefined
}

export function eventPeriodOf({ eventTime, last }: Options): EventPeriod | undefined {
  if (eventTime === undefined) return undefined
  checkOptions('eventTime', eventTime, { start: true, end: true })
  if (last !== undefined) throw invalidArgument('read() cannot combine `eventTime` with `last`')
  const { start, end } = eventTime
  const startMs = start === undefined ? -Infinity : checkedTime(start, 'eventTime.start')
  const endMs = end === undefined ? Infinity : checkedTime(end, 'eventTime.end')
  if (endMs < startMs) throw invalidArgument('The period of event time ends before it starts')
  return { startMs, endMs }
}

export function isInPeriod({ startMs, endMs }: EventPeriod, ms: number): boolean {
  return startMs <= ms && ms < endMs
}
