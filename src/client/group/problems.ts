/** Decides what holds up a group, for `group.lag()` and for the server's monitoring. */
import type { Problem } from '../../protocol/admin/activity.ts'
import { problemsOfDelay } from '../../protocol/admin/delays.ts'
import { ScaleType } from '../../protocol/controller/messages.ts'
import { segmentIdOfName, splitSegmentId, streamOfSegment, writtenName } from '../../protocol/names.ts'
import { isJobGroup } from '../../protocol/reader-group/group-config.ts'
import type { GroupState } from '../../protocol/reader-group/group-state.ts'
import type { WindowsStatus } from '../../protocol/windows.ts'
import type { Counted } from '../metadata/counts.ts'
import type { StreamMetadata } from '../metadata/metadata.ts'
import { unlessNotFound } from '../metadata/resolve.ts'
import type { Wait } from '../wire/segment-calls.ts'
import { missedProblems, tombstoneProblems } from './missed.ts'
import type { GroupLookups } from './state/access.ts'
import { shownReader } from './reader/reader-id.ts'
import type { StuckEvent } from '../../protocol/reader-group/stuck-events.ts'
import { type Stranded, strandedProblem } from './stranded.ts'

const BEHIND_MS = 60_000
/** Saved positions trail by up to 5 s, so a reader that keeps up with a segment has a younger lag than this. */
export const BACKLOG_MS = 10_000
/** Stuck events usually share their cause. */
const STUCK_MAX = 4
const USE_QUEUE = 'an ordered queue, which divides one segment among workers'

export interface GroupFacts {
  /** `scope/group`, as it is stored. */
  readonly name: string
  readonly state: GroupState
  readonly stuck: readonly StuckEvent[]
  /** Of each segment that the group has yet to finish. */
  readonly unread: readonly (Counted & {
    readonly segment: string
    readonly from: number
    readonly stranded?: Stranded
  })[]
  readonly nowMs: number
  /** Only for a group of `windows()`. */
  readonly status?: WindowsStatus | undefined
}

/** It sends a request only for a group with an undivided or unattended backlog, or one that is behind the head. */
export async function problemsOfGroup(
  { context, metadata }: Omit<GroupLookups, 'name'>,
  facts: GroupFacts,
  wait: Wait,
): Promise<Problem[]> {
  const name = writtenName(facts.name)
  const isBehindIn = (segment: string): boolean =>
    facts.unread.some(
      (one) => one.segment === segment && facts.nowMs - (one.sinceMs ?? Infinity) >= BEHIND_MS,
    )
  const lasting = facts.stuck.filter(({ segment, hasFailed }) => !hasFailed || isBehindIn(segment))
  const stuck = lasting.slice(0, STUCK_MAX).map(
    ({ reader, pointer, hasFailed }): Problem => ({
      code: 'handler-stuck',
      severity: 'warning',
      summary: `The reader ${shownReader(reader).slice(0, 250)} of the group ${name} ${hasFailed ? 'has failed on an event, which holds up its segment' : 'has spent over a minute on one event'}.`,
      remedy: `Check ${hasFailed ? 'its error' : 'what its handler waits for'}, or run \`millrace group skip ${name} '${pointer}'\`.`,
    }),
  )
  const stranded = strandedProblem(facts.name, facts.unread)
  const hasStream = facts.unread.some((part) => part.stranded === undefined)
  const group = { context, metadata, name: facts.name }
  // A rebuild also passes truncated events, whereas their reset would stop at the tombstones.
  const dropped = await tombstoneProblems(group, facts.state, { ...wait, saved: unattendedOf(facts) })
  const missed =
    dropped.length === 0 && (stranded === undefined || hasStream) && isBehindHead(facts)
      ? await missedProblems(group, facts.state, wait)
      : dropped
  if (stranded !== undefined) return [...missed, ...stuck, stranded]
  const delayed = problemsOfDelay(facts.name, facts.status?.delay, facts.nowMs)
  return [...missed, ...stuck, ...delayed, ...(await undividedOf(metadata, facts, wait))]
}

/** The positions of the segments that have a backlog and no reader. */
function unattendedOf({ state, unread, nowMs }: GroupFacts): Map<string, number> {
  const behind = unread.filter(
    ({ segment, sinceMs = nowMs }) => state.unassigned.has(segment) && nowMs - sinceMs >= BACKLOG_MS,
  )
  return new Map(behind.map(({ segment, from }) => [segment, from]))
}

function isBehindHead({ state, unread }: GroupFacts): boolean {
  const starts = new Map(unread.map(({ segment, from }) => [segment, from]))
  const isBehind = ([segment, offset]: [string, number]): boolean =>
    (starts.get(segment) ?? Infinity) > offset
  // A connector's job only reports its position to its group, and decides by itself about deleted events.
  return !isJobGroup(state.config) && [...state.unassigned].some(isBehind)
}

async function undividedOf(
  metadata: StreamMetadata,
  { name, state, stuck, unread, nowMs }: GroupFacts,
  wait: Wait,
): Promise<Problem[]> {
  const readable = new Set(state.readable())
  const olderThan = (ms: number): GroupFacts['unread'] =>
    unread.filter(({ segment, sinceMs = nowMs }) => readable.has(segment) && nowMs - sinceMs >= ms)
  // This counts segments instead of idle readers, because one of those may be about to get a segment.
  const [readers, backlogs] = [state.readers.length, olderThan(BACKLOG_MS).length]
  const behind = olderThan(BEHIND_MS).filter(({ segment }) => !state.unassigned.has(segment))
  if (backlogs >= readers || behind.length === 0) return []
  const slow = behind.find(({ segment }) => !stuck.some((one) => one.segment === segment))
  const { segment } = slow ?? behind[0]!
  const stream = writtenName(streamOfSegment(segment))
  const shown = `${stream}/${splitSegmentId(segmentIdOfName(segment)).number}`
  const summary = `The group ${writtenName(name)} is over a minute behind in the segment ${shown}, while ${readers - backlogs} of its ${readers} readers can't help.`
  const problem = (remedy: string): Problem[] => [
    { code: 'backlog-undivided', severity: 'warning', summary, remedy },
  ]
  const isAwaited = unread.some((part) => part.events > 0 && !readable.has(part.segment))
  if (slow === undefined)
    return isAwaited ? problem('Later segments wait for its stuck event. Finish or skip that event.') : []
  const config = await unlessNotFound(metadata.ofSegment(segment).config(wait))
  const isFixed = config?.scalingPolicy?.scaleType === ScaleType.FIXED_NUM_SEGMENTS
  if (isFixed && unread.length < readers)
    return problem(
      `${stream} is fixed at fewer segments than the group has readers. More segments divide only later events. To divide these too, use ${USE_QUEUE}.`,
    )
  if (readable.size < readers)
    return problem(
      `The group has more readers than segments, and a split divides only later events. If ${stream} does not split by itself, scale it by hand. Or use ${USE_QUEUE}.`,
    )
  const owner = state.readers.find((reader) => state.segmentsOf(reader)!.has(segment))!
  return problem(
    `Only the reader ${shownReader(owner).slice(0, 250)} has that segment${isAwaited ? ', and later segments wait for it' : ''}. If the lag does not fall, restart that reader if it is slower than the others, or use ${USE_QUEUE}.`,
  )
}
