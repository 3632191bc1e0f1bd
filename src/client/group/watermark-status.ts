/** Decides what the watermark of a group of `windows()` waits for, for its description and for the server's monitoring. */
import { dateOf } from '../../base/date.ts'
import { showDelay, showTime } from '../../protocol/admin/delays.ts'
import { healthOf } from '../../protocol/admin/mirror-health.ts'
import { ControllerError } from '../../protocol/controller/service.ts'
import {
  parseScopedName,
  segmentIdOfName,
  splitSegmentId,
  streamOfSegment,
  writtenName,
} from '../../protocol/names.ts'
import type { UncountedEvents } from '../../protocol/admin/resource-views.ts'
import type { Delay, WindowsStatus } from '../../protocol/windows.ts'
import { unlessNotFound } from '../metadata/resolve.ts'
import { type StatusWait, windowsOf } from './processed-offsets.ts'
import type { Wait } from '../wire/segment-calls.ts'
import { BACKLOG_MS, type GroupFacts } from './problems.ts'
import { shownReader } from './reader/reader-id.ts'
import type { GroupLookups } from './state/access.ts'

/** How far the clocks of a client and a server may differ. */
const CLOCKS_MS = 5000

type Lookups = Omit<GroupLookups, 'name'>

export interface Facts extends Omit<GroupFacts, 'stuck'> {
  readonly status?: WatermarkStatus | undefined
}

export interface WatermarkStatus extends WindowsStatus {
  /** Negative until the first open window is due. */
  readonly overdueMs: number
  /** `overdueMs`, or the age of the oldest unprocessed event if that is greater. */
  readonly lagMs: number
}

/** Undefined unless the group is used by `windows()`. It takes one call, so that the monitoring can ask it of every group. */
export async function watermarkStatusOf(
  { context }: Lookups,
  facts: Facts,
  wait: StatusWait,
): Promise<WatermarkStatus | undefined> {
  const { name, state, nowMs } = facts
  const windows = await windowsOf({ context, name }, state.config, wait)
  if (windows === undefined) return undefined
  const { delay, period, dueMs = Infinity } = windows
  const oldestMs = period === 'finished' ? undefined : oldestBacklog(facts)?.sinceMs
  // A period's windows are not due before it has read up to the tail.
  const overdueMs = period === 'running' && oldestMs !== undefined ? 0 : nowMs - (delay?.sinceMs ?? dueMs)
  return { ...windows, overdueMs, lagMs: Math.max(overdueMs, nowMs - (oldestMs ?? nowMs)) }
}

/** The fields of `group.lag()` that only a group of `windows()` has. */
export async function showWatermark(
  lookups: Lookups,
  facts: Facts,
  wait: Wait,
): Promise<{ watermark?: Date; watermarkStatus?: string; uncounted?: UncountedEvents }> {
  if (facts.status === undefined) return {}
  const { watermark, uncounted } = facts.status
  return {
    ...(watermark !== undefined && { watermark: dateOf(watermark) }),
    watermarkStatus: await textOf(lookups, facts, facts.status, wait),
    ...(uncounted && { uncounted }),
  }
}

function oldestBacklog({ unread, nowMs }: Facts): Facts['unread'][number] | undefined {
  const behind = unread.filter(({ sinceMs = nowMs }) => nowMs - sinceMs >= BACKLOG_MS)
  return behind.toSorted((one, other) => one.sinceMs! - other.sinceMs!)[0]
}

async function textOf(
  { context, metadata }: Lookups,
  facts: Facts,
  status: WatermarkStatus,
  wait: Wait,
): Promise<string> {
  const { state, unread, nowMs } = facts
  const { watermark = -Infinity, firstEnd = Infinity, graceMs = 0, dueMs, overdueMs, delay } = status
  if (status.period === 'finished') return 'has finished its period'
  if (state.readers.length === 0) return 'no worker is running'
  if (firstEnd <= watermark) return 'waits for onClose'
  const oldest = oldestBacklog(facts)
  if (delay !== undefined && delay.sinceMs < (oldest?.sinceMs ?? Infinity))
    return showDelay(delay, { nowMs, transactionalId: await transactionOf(context, { delay, nowMs }, wait) })
  const streams = new Set(unread.map(({ segment }) => streamOfSegment(segment)))
  if (oldest !== undefined) {
    const { segment } = oldest
    const prefix = streams.size > 1 ? `${writtenName(streamOfSegment(segment))}/` : ''
    const owner = state.readers.find((reader) => state.segmentsOf(reader)!.has(segment))
    const whose = owner === undefined ? ', which has no reader' : ` of reader ${shownReader(owner)}`
    return `waits for segment ${prefix}${splitSegmentId(segmentIdOfName(segment)).number}${whose}`
  }
  // Like any other wait, a short grace is not worth a name.
  if (graceMs > BACKLOG_MS && overdueMs < 0 && -overdueMs <= graceMs)
    return `waits for the grace${showTime(', until', dueMs)}`
  if (overdueMs < BACKLOG_MS) return 'waits for newer events'
  for (const stream of streams) {
    const mirror = await unlessNotFound(metadata.of(stream).mirror(wait))
    if (mirror && healthOf(mirror) !== 'healthy') return `waits for the mirror ${writtenName(stream)}`
    if ((mirror?.upstreamLagMs ?? 0) >= BACKLOG_MS)
      return `waits for the source of the mirror ${writtenName(stream)}`
  }
  return `waits for reader ${shownReader(state.readers[0]!)}, which closes the windows`
}

/** The id of the topic's oldest transaction, if the caller may see it. */
async function transactionOf(
  { controller }: GroupLookups['context'],
  { delay: { hold, sinceMs }, nowMs }: { delay: Delay; nowMs: number },
  { signal }: Wait,
): Promise<string | undefined> {
  if (hold?.cause !== 'transaction') return undefined
  const { scope, name: stream } = parseScopedName(streamOfSegment(hold.segment))
  try {
    const { transactions } = await controller.listKafkaTransactions({ scope, stream }, { signal })
    const [oldest] = transactions.toSorted((one, other) => other.ageMs - one.ageMs)
    // A younger one is not to blame for one that the caller may not see.
    return oldest !== undefined && oldest.ageMs + CLOCKS_MS >= nowMs - sinceMs ? oldest.id : undefined
  } catch (error) {
    if (error instanceof ControllerError) return undefined
    throw error
  }
}
