/** Pauses the segments that are far ahead of the others. Otherwise a replay would have the windows of its whole history open at once. */
import { leastOf } from '../../base/collections/extremes.ts'
import type { WindowsParts } from './parts.ts'
import { backlogsOf } from './backlog.ts'
import { newestOf } from './watermark.ts'

/** A segment waits while it is this many windows ahead of the slowest backlog, or of the first window that is due. */
const AHEAD_WINDOWS = 10

/** The segments of the whole group that must wait now. */
export async function segmentsAhead<T, A>(parts: WindowsParts<T, A>): Promise<ReadonlySet<string>> {
  const { watermark, segments, firstEnd } = await parts.entries.times()
  // Where the order says nothing, a segment's own watermark stands still.
  const isOrdered = parts.windows.periodMs === undefined && !(await parts.isFed())
  const timeOf = (segment: string): number => {
    const time = segments.get(segment)
    // Without a watermark that rises, a segment that cannot begin yet would pause the others for good.
    if (time === undefined) return isOrdered ? watermark.ms : Infinity
    return Math.max(isOrdered ? time.watermark : newestOf(time), watermark.ms)
  }
  const aheadOf = (ms: number): ReadonlySet<string> =>
    new Set([...segments.keys()].filter((one) => timeOf(one) > ms + AHEAD_WINDOWS * parts.windows.sizeMs))
  const due = firstEnd <= watermark.ms ? firstEnd : Infinity
  // No backlog is behind the watermark, so most calls need not look for one.
  if (aheadOf(Math.min(due, watermark.ms)).size === 0) return new Set()
  const behind = (await backlogsOf(parts)).filter(({ hasEvents }) => hasEvents).map(({ segment }) => segment)
  const ahead = aheadOf(Math.min(due, leastOf(behind.map(timeOf))))
  // A sealed segment without a backlog must reach its end, because the watermark and a topic's later segments wait for that.
  return new Set(behind.filter((segment) => ahead.has(segment)))
}
