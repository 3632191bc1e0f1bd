/** The state of a reader group at either site, and whether readers have used it since it was last copied there. */
import { MARK, readChanges } from '../../client/state/change-log.ts'
import type { SegmentCalls, Wait } from '../../client/wire/segment-calls.ts'
import { withHeaders } from '../../client/write/event-queue.ts'
import { decodeGroupChange, encodeGroupChange } from '../../protocol/reader-group/group-changes.ts'
import { GroupState } from '../../protocol/reader-group/group-state.ts'
import type { CompactGroup } from '../../protocol/reader-group/group-updates.ts'
import { parseUuid } from '../../protocol/uuid.ts'
import { type Long, PAYLOAD_BYTES_MAX } from '../../protocol/wire/commands.ts'

/** Segment attributes: the offset of the last copied state, and the term in which it was copied. */
const COPIED_AT = parseUuid('5d1c7a0e-93b4-4f6a-8c21-6e0b7d59a301')
const COPIED_TERM = parseUuid('5d1c7a0e-93b4-4f6a-8c21-6e0b7d59a302')
const READ_BYTES = 1024 * 1024

export interface GroupSnapshot {
  readonly segment: string
  /** Undefined if no client has written the first state yet. */
  readonly state: GroupState | undefined
  readonly end: number
  readonly mark: Long | undefined
  readonly copiedAt: Long | undefined
  readonly copiedTerm: Long | undefined
  /** Whether a reader has joined since the last copy, or ever if there was none. */
  readonly isUsed: boolean
}

/** Rejects if the log is invalid, or is compacted meanwhile. */
export async function readGroup(segments: SegmentCalls, segment: string, wait: Wait): Promise<GroupSnapshot> {
  const [mark, copiedAt, copiedTerm] = await Promise.all(
    [MARK, COPIED_AT, COPIED_TERM].map((id) => segments.attribute(segment, id, wait)),
  )
  const { writeOffset } = await segments.segmentState(segment, wait)
  // Apart from a copy, only readers move the mark.
  let isUsed = (mark ?? 0) > (copiedAt ?? 0)
  let end = Math.max(Number(mark ?? 0), Number(copiedAt ?? 0))
  let state: GroupState | undefined
  let data = Buffer.alloc(0)
  while (end + data.length < writeOffset) {
    // Any reader of the group can write to the log.
    if (data.length > PAYLOAD_BYTES_MAX) throw new Error(`${segment} has an oversized change`)
    const offset: number = end
    const part = { offset: offset + data.length, bytes: READ_BYTES }
    data = Buffer.concat([data, await segments.readSegment(segment, part, wait)])
    end = readChanges({ data, offset }, (payload) => {
      const change = decodeGroupChange(payload)
      if (change.kind === 'init') state = new GroupState(change.init)
      else for (const update of change.updates) state?.apply(update)
      isUsed ||= state !== undefined && state.readers.length > 0
    })
    data = data.subarray(end - offset)
  }
  return { segment, state, end, mark, copiedAt, copiedTerm, isUsed }
}

/** Replaces the state, and compacts the log as a reader would. False if the log has changed since `seen`. */
export async function writeGroup(
  segments: SegmentCalls,
  seen: GroupSnapshot,
  { init, term }: { init: CompactGroup; term: number },
): Promise<boolean> {
  const { segment, end, mark, copiedAt, copiedTerm } = seen
  const event = withHeaders([encodeGroupChange({ kind: 'init', init })])
  if (!(await segments.appendAt(segment, { event, expectedOffset: end }))) return false
  const set = (attributeId: string, value: Long, expected: Long | undefined): Promise<boolean> =>
    segments.updateAttribute(segment, { attributeId, value, expected })
  // In this order, a crash in between never makes the group look used.
  await set(COPIED_AT, end, copiedAt)
  if (copiedTerm !== term) await set(COPIED_TERM, term, copiedTerm)
  if ((await set(MARK, end, mark)) && mark !== undefined)
    await segments.truncateSegment(segment, Number(mark))
  return true
}
