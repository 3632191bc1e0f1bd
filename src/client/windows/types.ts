/** The public types of `group.windows()`. */
import type { HandlerEvent } from '../time-limit.ts'
import type { Step } from '../steps/step.ts'
import type { ProcessOptions } from '../process/types.ts'

/** The events of one key from `start` up to, but not including, `end`. */
export interface Window<A> {
  readonly key: string
  readonly start: Date
  readonly end: Date
  /** The last result of `add`. */
  readonly value: A
}

/**
 * Why an event is in no window.
 * - `late`: the watermark had passed the end of its window when it arrived.
 * - `future`: its time is more than five minutes after its arrival at the server.
 * - `no-time`: the `time` function threw or returned no valid `Date`. Or there is no such function, and the event has no stored time.
 */
export type Uncounted = 'late' | 'future' | 'no-time'

/** Options of `group.windows()`. The inherited ones mean the same as for `process()`, and apply to each call of its functions. */
export interface WindowsOptions<T, A> extends Omit<ProcessOptions, 'table'> {
  /** The length of a window. Windows begin at its multiples since 1970, in UTC. To change it, use a new group with a new output. */
  readonly sizeMs: number
  /** See {@link CalendarWindowsOptions}, which has it in place of `sizeMs`. */
  readonly per?: undefined
  /** Only with `per`. */
  readonly timeZone?: undefined
  /**
   * Totals only the events with a time from `start` up to, but not including, `end`. The call reads up to the tail, closes all windows,
   * and resolves. Both must be borders of windows, and `end` plus `graceMs` must have passed. Use a group of its own, without `until`,
   * `resumeAt` or `keeps`.
   */
  readonly period?: { readonly start: Date; readonly end: Date } | undefined
  /** How long a window stays open after its end. An event that arrives at the server within this time is counted. */
  readonly graceMs: number
  /** What to total by: a string of at most 1,024 bytes. It may be async. The default is the event's key, or `''` if it has none. */
  readonly key?: ((event: HandlerEvent<T>) => string | PromiseLike<string>) | undefined
  /**
   * The value of a new window. Each window gets its own copy. Values must be plain JSON of up to 1,000 KiB. If its types or fields
   * change while windows are open, the call rejects with `conflict`, whose message says how to go on.
   */
  readonly initial: A
  /** Returns the window's value with one more event. It may be async, and may modify `value`. Of repeated calls for an event, one counts. */
  readonly add: (value: A, event: HandlerEvent<T>) => A | PromiseLike<A>
  /**
   * Takes effect once for each window that has events, in the order of their ends. The default time of its outputs is `start`. It gets
   * no window that may lack events that this group or a feeder has skipped, or found deleted. See the diagnostic `window-skipped`.
   */
  readonly onClose: (window: Window<A>, step: Pick<Step, 'write' | 'remove'>) => unknown
  /**
   * Takes the `late` events from `onUncounted`. It gets each as a window of its own, with the value `add(initial, event)`. Add that to
   * the result that `onClose` has got, if there is one. The late events of windows that an earlier run may have counted still go to
   * `onUncounted`: those before the run's first whole window, or up to `resumeAt`.
   */
  readonly onLate?: WindowsOptions<T, A>['onClose'] | undefined
  /** Takes effect once for each event that is in no window. */
  readonly onUncounted: (
    event: HandlerEvent<T>,
    step: Pick<Step, 'write' | 'remove'>,
    reason: Uncounted,
  ) => unknown
  /**
   * Continues an earlier run after a promotion or a restore: the `start` of the last window in its output. First reset the group to five
   * minutes before it. `onClose` then gets no earlier window, and an event of those that arrived after their last grace is `late`.
   * The call rejects with `conflict` if the stream has deleted events that it needs.
   */
  readonly resumeAt?: Date | undefined
  /**
   * A handle from `store.table()`. The table holds the open windows and the group's progress, which its own methods don't show.
   * The default is the table `windows` in the group's scope.
   */
  readonly table?: { readonly name: string } | undefined
}

/** Options of `group.windows()` for local days, weeks or months. They follow daylight saving time, so a day can have 23 or 25 hours. */
export interface CalendarWindowsOptions<T, A>
  extends Omit<WindowsOptions<T, A>, 'sizeMs' | 'per' | 'timeZone'> {
  /** The length of a window. Weeks begin on Monday. To change it or the zone, use a new group with a new output. */
  readonly per: 'day' | 'week' | 'month'
  /** Such as `'Europe/Berlin'` or `'UTC'`. It is required, so that no machine's setting changes a total. */
  readonly timeZone: string
  /** Not with `per`. */
  readonly sizeMs?: undefined
}

export type AnyWindowsOptions<T, A> = WindowsOptions<T, A> | CalendarWindowsOptions<T, A>
