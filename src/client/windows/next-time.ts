/** Decides how far the group's watermark may rise. It passes no event that is still on its way through Millrace. */
import { greatestOf, leastOf } from '../../base/collections/extremes.ts'
import { type Barrier, type GroupTime, NEVER, type Stage } from '../../protocol/windows.ts'
import { upstreamOf } from '../group/processed-offsets.ts'
import { resolve } from '../metadata/resolve.ts'
import type { WindowsParts } from './adding.ts'
import { type Backlog, backlogsOf, serverTime } from './backlog.ts'
import { isWaiting, moved, type Progress } from './barrier.ts'
import type { Times } from './entries.ts'
import { startOfWindow, watermarkAt, watermarkBehind } from './watermark.ts'

/** The id of the last stage, which is the group's own input. */
const OWN = ''

export interface Decision {
  readonly times: Times
  readonly backlogs: readonly Backlog[]
  readonly next: GroupTime
}

/** Checks the stages in the order in which events pass them. */
export async function nextTime<T, A>(
  parts: WindowsParts<T, A>,
  waiting: Barrier | undefined,
): Promise<Decision> {
  const { identity, synchronizer, entries, windows: options, tableSegment, signal } = parts
  const startMs = await serverTime(parts, tableSegment)
  const feeders = await upstreamOf(identity, synchronizer.state.config, { signal })
  const backlogs = await backlogsOf(parts)
  // A set can get another member at any time.
  const hasEnded =
    backlogs.every((one) => one.hasEnded) && (await resolve(identity.metadata, { signal })).kind !== 'set'
  // After the backlogs, so that the times include all processed events.
  const times = await entries.times()
  const { periodMs, graceMs } = options
  const segments = [...times.segments.values()]
  const fedTo = leastOf(feeders.flatMap(({ watermark }) => watermark ?? []))
  const at = (arrivalMs: number): number =>
    periodMs?.endMs ??
    Math.max(watermarkAt(segments, arrivalMs, options), watermarkBehind(fedTo, segments, arrivalMs, options))
  if (hasEnded)
    return { times, backlogs, next: { watermark: Math.max(times.watermark.ms, at(Infinity)), graceMs } }

  const sinceMs = leastOf(backlogs.map((one) => one.sinceMs))
  const own: Stage = {
    id: OWN,
    nowMs: Math.max(startMs, greatestOf(backlogs.map(({ nowMs }) => nowMs))),
    sinceMs,
  }
  const barriers = [waiting ?? times.watermark.barrier ?? [], { watermark: at(startMs), startMs }]
    .flat()
    .map((one) => moved(one, [...feeders, own]))
  const allowedBy = ({ watermark, limit }: Progress): number =>
    limit === undefined ? watermark : Math.min(watermark, startOfWindow(limit, options))
  const passed = barriers.filter((one) => !isWaiting(one)).map(allowedBy)
  // Where writers order the events, the arrival of the oldest one says enough.
  const isOrdered = feeders.length === 0 && periodMs === undefined
  const processedMs = Math.min(sinceMs, leastOf(backlogs.map(({ nowMs }) => nowMs)), own.nowMs)
  const reached = Math.min(isOrdered ? Infinity : greatestOf([NEVER, ...passed]), at(processedMs))
  const watermark = Math.max(times.watermark.ms, reached, ...(isOrdered ? passed : []))
  const barrier = barriers.filter(isWaiting).find((one) => allowedBy(one) > watermark)
  return { times, backlogs, next: { watermark, graceMs, barrier } }
}
