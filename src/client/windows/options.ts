/** Checks the options of `group.windows()`. */
import type { Period } from '../../protocol/steps.ts'
import { invalidArgument } from '../errors.ts'
import { checkedTime, checkOptions } from '../options.ts'
import { PROCESS_OPTIONS } from '../process/process.ts'
import { exactJson } from '../state/json.ts'
import { PERIOD_MS } from './calendar.ts'
import { periodOf } from './period.ts'
import type { AnyWindowsOptions, WindowsOptions } from './types.ts'
import { type Shape, startOfWindow } from './watermark.ts'

/** Ten years keep the ends of all windows within the range of a stored key. */
const SIZE_MS_MAX = 3660 * 24 * 3600 * 1000

export type Settings<T, A> = Omit<WindowsOptions<T, A>, 'sizeMs' | 'per' | 'timeZone'> &
  Shape & { readonly periodMs: Period | undefined }

export function settingsOf<T, A>(options: AnyWindowsOptions<T, A>): Settings<T, A> {
  const shape = shapeOf(options)
  checkWindows(options, shape)
  return { ...options, ...shape, periodMs: periodOf(options, shape) }
}

function shapeOf<T, A>({ sizeMs, graceMs, per, timeZone }: AnyWindowsOptions<T, A>): Shape {
  if (per === undefined) {
    if (timeZone === undefined) return { sizeMs, graceMs }
    throw invalidArgument(
      "timeZone needs `per: 'day'`, 'week' or 'month' in place of sizeMs, whose windows are aligned in UTC",
    )
  }
  if (sizeMs !== undefined) throw invalidArgument('Pass either sizeMs or `per`, not both')
  if (!Object.hasOwn(PERIOD_MS, per))
    throw invalidArgument(
      `\`per\` must be 'day', 'week' or 'month', not '${per}'. For other lengths, pass sizeMs`,
    )
  return { sizeMs: PERIOD_MS[per], graceMs, calendar: { per, timeZone: timeZoneIdOf(timeZone) } }
}

/** Its usual spelling, so that workers agree on it. */
function timeZoneIdOf(timeZone: string | undefined): string {
  const advice = "Pass a name such as 'Europe/Berlin' or 'UTC'"
  if (timeZone === undefined) throw invalidArgument(`\`per\` needs a timeZone. ${advice}`)
  try {
    return new Temporal.ZonedDateTime(0n, timeZone).timeZoneId
  } catch (error) {
    throw invalidArgument(`Unknown timeZone '${timeZone}'. ${advice}`, error)
  }
}

function checkWindows<T, A>(options: AnyWindowsOptions<T, A>, shape: Shape): void {
  const own = { sizeMs: true, graceMs: true, key: true, initial: true, add: true, tombstones: true } as const
  checkOptions('windows()', options, {
    ...own,
    per: true,
    period: true,
    timeZone: true,
    onClose: true,
    onLate: true,
    onUncounted: true,
    resumeAt: true,
    ...PROCESS_OPTIONS,
  })
  const { key = String, initial, add, onClose, onLate = String, onUncounted, resumeAt } = options
  const { sizeMs, graceMs } = shape
  if (!Number.isInteger(sizeMs) || sizeMs < 1 || sizeMs > SIZE_MS_MAX)
    throw invalidArgument(`sizeMs must be a positive integer of at most ten years, not ${sizeMs}`)
  if (!Number.isSafeInteger(graceMs) || graceMs < 0)
    throw invalidArgument(`graceMs must be an integer of 0 or more, not ${graceMs}`)
  if (resumeAt !== undefined && startOfWindow(checkedTime(resumeAt, 'resumeAt'), shape) !== +resumeAt)
    throw invalidArgument(`resumeAt must be the start of a window, which ${resumeAt.toISOString()} is not`)
  for (const [name, given] of Object.entries({ key, add, onClose, onLate, onUncounted }))
    if (typeof given !== 'function') throw invalidArgument(`windows() needs a function as \`${name}\``)
  try {
    exactJson('initial', initial)
  } catch (error) {
    throw invalidArgument(
      `\`initial\` must be plain JSON, but ${((error as Error).cause as Error).message}`,
      error,
    )
  }
}
