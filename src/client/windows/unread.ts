/**
 * Finds the times of the events that a run does not read: those before its start, and deleted ones.
 *
 * An event that counts is at most `FUTURE_MS` ahead of its arrival. So arrivals bound the times of events that cannot be read any more, or
 * that are too many to read. There is no lower bound, because an import has any older time.
 */
import { greatestOf } from '../../base/collections/extremes.ts'
import { mapInParallel } from '../../base/concurrency/queues.ts'
import { isMillraceError } from '../errors.ts'
import type { GroupIdentity } from '../group/state/access.ts'
import { SEGMENTS_AT_ONCE } from '../metadata/segment-order.ts'
import { ask, type Part, type Unread } from '../process/unread.ts'
import type { EventForm } from '../read/events.ts'
import { eventTimeIn } from '../steps/event-time.ts'
import { eventsIn } from './ranges.ts'
import { endOfWindow, FUTURE_MS, type Shape } from './watermark.ts'

/** The most that one search reads. That takes about a second. */
const SEARCH_BYTES_MAX = 32 * 1024 * 1024
/** Each has its own connection. */
const READS_AT_ONCE = 8

export interface Source<T> {
  readonly identity: GroupIdentity
  readonly form: EventForm<T>
  readonly signal: AbortSignal | undefined
}

/** The end of the last window that an unread event may belong to. */
export async function lastUnreadEnd<T>(source: Source<T>, unread: Unread, shape: Shape): Promise<number> {
  const { skipped, deletedMs } = unread
  const lastMs = greatestOf(skipped.map(({ arrivedMs }) => arrivedMs))
  const endMax = endOfWindow(lastMs + FUTURE_MS, shape)
  const range = { startMs: -Infinity, endMs: lastMs + FUTURE_MS + 1 }
  let end = endOfWindow(deletedMs + FUTURE_MS, shape)
  // The last events usually show the window. Then only those that arrived shortly before its end can be in a later one.
  for (const isLast of [true, false]) {
    if (end >= endMax) return end
    const newestMs = await newestSkipped(source, skipped, range, isLast ? lastMs : end - FUTURE_MS)
    if (newestMs === undefined) return endMax
    end = Math.max(end, endOfWindow(newestMs, shape))
  }
  return end
}

/** The newest time in a range among the skipped events that have arrived since `sinceMs`. Undefined if those are too many to read. */
export async function newestSkipped<T>(
  source: Source<T>,
  skipped: readonly Part[],
  { startMs, endMs }: { readonly startMs: number; readonly endMs: number },
  sinceMs: number,
): Promise<number | undefined> {
  const recent = skipped.filter(({ arrivedMs }) => arrivedMs >= sinceMs)
  const parts = await mapInParallel(recent, SEGMENTS_AT_ONCE, async (part) => {
    const offset = await ask(source, part.segment, { about: 'time', value: Math.max(0, sinceMs) })
    return { ...part, from: Math.min(Math.max(part.from, offset ?? 0), part.until) }
  })
  if (parts.reduce((sum, { from, until }) => sum + until - from, 0) > SEARCH_BYTES_MAX) return undefined
  const newestIn = async (part: Part): Promise<number> => {
    let newestMs = -Infinity
    for await (const event of eventsIn(source, part)) {
      const timeMs = eventTimeIn(source.form, event) ?? Number.NaN
      if (timeMs >= startMs && timeMs < endMs) newestMs = Math.max(newestMs, timeMs)
    }
    return newestMs
  }
  try {
    return greatestOf(await mapInParallel(parts, READS_AT_ONCE, newestIn))
  } catch (error) {
    // Events that are corrupt, or were deleted meanwhile, may have any time.
    if (isMillraceError(error) && (error.code === 'data-loss' || error.code === 'not-retained'))
      return undefined
    throw error
  }
}
