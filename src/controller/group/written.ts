/** Reads which results a group of `windows()` has written, over all its runs. Later stages give up the windows that lack some. */
import { startOfWindow } from '../../client/windows/watermark.ts'
import type { SegmentCalls, Wait } from '../../client/wire/segment-calls.ts'
import { runKey } from '../../protocol/steps.ts'
import { firstKey, type Gap, type GroupTime, NEVER, windowOfKey } from '../../protocol/windows.ts'
import { type GroupRecord, runningIn, type Written } from './record.ts'

/** Bounds the group's record. */
const GAPS_MAX = 64

export interface Windows extends Pick<GroupTime, 'watermark' | 'graceMs'> {
  /** The end of the first open window. Infinite if none is open. */
  readonly firstEnd: number
  readonly written: Written
}

/** Undefined without a run of `windows()`. Rejects if the table is deleted, corrupt or invalid, or until the run knows where it starts. */
export async function windowsOf(
  segments: SegmentCalls,
  record: GroupRecord,
  wait: Wait,
): Promise<Windows | undefined> {
  const run = runningIn(record)
  if (run?.windowMs === undefined) return undefined
  const { id, segment, windowMs: sizeMs, calendar } = run
  // The watermark comes first: a window that opens later ends after it.
  const [entry, running] = await segments.readTable(segment, [firstKey(id, 'watermark'), runKey(id)], wait)
  const time = JSON.parse(entry?.value.toString() ?? '{}') as Partial<GroupTime>
  const { watermark = Number.NaN, graceMs = 0, partial = [] } = time
  const numbers = [watermark, graceMs, ...partial.flatMap(({ afterMs, untilMs }) => [afterMs, untilMs])]
  if (running === undefined || !numbers.every(Number.isSafeInteger))
    throw new Error(`${segment} lacks the progress of the run ${id}`)
  const page = { count: 1, fromKey: firstKey(id, 'window'), toKey: firstKey(id, 'none') }
  const [first] = (await segments.listTable(segment, page, wait)).entries
  const firstEnd = first === undefined ? Infinity : windowOfKey(first.key).end
  const closedMs = Math.min(watermark, startOfWindow(firstEnd - 1, { sizeMs, graceMs, calendar }))
  return { watermark, graceMs, firstEnd, written: joined(record.written, time, closedMs) }
}

/** A run fills the gaps of earlier ones from its start on, and its start is a gap only as far as they had not come. */
function joined(earlier: Written | undefined, time: Partial<GroupTime>, closedMs: number): Written {
  const { partial = [], resumeMs = NEVER } = time
  const earlierMs = earlier?.closedMs ?? NEVER
  const fromMs = partial[0]?.afterMs === NEVER ? partial[0].untilMs : resumeMs
  const gaps: Gap[] = [
    ...(earlier?.gaps ?? []).map((gap) => ({ ...gap, untilMs: Math.min(gap.untilMs, fromMs) })),
    ...partial.map((gap) => (gap.afterMs === NEVER ? { ...gap, afterMs: earlierMs } : gap)),
  ]
  return {
    closedMs: Math.max(earlierMs, closedMs),
    gaps: gaps.filter(({ afterMs, untilMs }) => afterMs < untilMs).slice(-GAPS_MAX),
  }
}
