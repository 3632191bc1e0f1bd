/** The state of a reader group at either site, and whether readers have used it since it was last copied there. */
import type { StuckEvents } from '../../protocol/reader-group/stuck-events.ts'
import { MARK } from '../../client/state/change-log.ts'
import type { SegmentCalls, Wait } from '../../client/wire/segment-calls.ts'
import type { GroupState } from '../../protocol/reader-group/group-state.ts'
import type { CompactGroup } from '../../protocol/reader-group/group-updates.ts'
import { parseUuid } from '../../protocol/uuid.ts'
import type { Long } from '../../protocol/wire/commands.ts'
import { StoredGroupLog } from './stored-log.ts'

/** Segment attributes: the offset of the last copied state, and the term in which it was copied. */
const COPIED_AT = parseUuid('5d1c7a0e-93b4-4f6a-8c21-6e0b7d59a301')
const COPIED_TERM = parseUuid('5d1c7a0e-93b4-4f6a-8c21-6e0b7d59a302')

export interface GroupSnapshot {
  readonly segment: string
  /** Undefined if no client has written the first state yet. */
  readonly state: GroupState | undefined
  readonly stuck: StuckEvents
  readonly end: number
  readonly mark: Long | undefined
  readonly copiedAt: Long | undefined
  readonly copiedTerm: Long | undefined
  /** Whether a reader has joined since the last copy, or ever if there was none. */
  readonly isUsed: boolean
  /** Whether the group was reset since the last copy. */
  readonly isReset: boolean
  /** Whether a reader has joined since the last reset. */
  readonly isUsedSinceReset: boolean
}

/** Rejects if the log is invalid, or is compacted meanwhile. */
export async function readGroup(segments: SegmentCalls, segment: string, wait: Wait): Promise<GroupSnapshot> {
  const [mark, copiedAt, copiedTerm] = await Promise.all(
    [MARK, COPIED_AT, COPIED_TERM].map((id) => segments.attribute(segment, id, wait)),
  )
  const log = new StoredGroupLog(segments, segment, Math.max(Number(mark ?? 0), Number(copiedAt ?? 0)))
  await log.fetch(wait)
  const { usedAt, resetAt } = await log.activity(Number(mark ?? 0), wait)
  return {
    segment,
    state: log.state,
    stuck: log.stuck,
    end: log.end!,
    mark,
    copiedAt,
    copiedTerm,
    isUsed: usedAt > (copiedAt ?? 0),
    isReset: resetAt > (copiedAt ?? 0),
    isUsedSinceReset: usedAt > resetAt,
  }
}

/** Replaces the state, and compacts the log as a reader would. False if the log has changed since `seen`. */
export async function writeGroup(
  segments: SegmentCalls,
  seen: GroupSnapshot,
  { init, term }: { init: CompactGroup; term: number },
): Promise<boolean> {
  const { segment, end, mark, copiedAt, copiedTerm } = seen
  if (!(await new StoredGroupLog(segments, segment, end).replace(init))) return false
  const set = (attributeId: string, value: Long, expected: Long | undefined): Promise<boolean> =>
    segments.updateAttribute(segment, { attributeId, value, expected })
  // In this order, a crash in between never makes the group look used.
  await set(COPIED_AT, end, copiedAt)
  if (copiedTerm !== term) await set(COPIED_TERM, term, copiedTerm)
  if ((await set(MARK, end, mark)) && mark !== undefined)
    await segments.truncateSegment(segment, Number(mark))
  return true
}
