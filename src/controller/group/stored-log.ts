/** The controller's access to the state of a reader group, for sets and mirrors. */
import { StuckEvents } from '../../protocol/reader-group/stuck-events.ts'
import { MARK, readChanges } from '../../client/state/change-log.ts'
import type { SegmentCalls, Wait } from '../../client/wire/segment-calls.ts'
import { withHeaders } from '../../client/write/event-queue.ts'
import { decodeGroupChange, encodeGroupChange } from '../../protocol/reader-group/group-changes.ts'
import { GroupState } from '../../protocol/reader-group/group-state.ts'
import type { CompactGroup } from '../../protocol/reader-group/group-updates.ts'
import { parseUuid } from '../../protocol/uuid.ts'
import { PAYLOAD_BYTES_MAX } from '../../protocol/wire/commands.ts'

const READ_BYTES = 1024 * 1024
/** A truncation makes the readers that are behind start over, so it waits until it frees this many full states. */
const STATES_PER_TRUNCATION = 8

/** Segment attributes: the offset of the controller's last compaction, and the `Activity` before it. */
const COMPACTED_AT = parseUuid('5d1c7a0e-93b4-4f6a-8c21-6e0b7d59a303')
const USED_AT = parseUuid('5d1c7a0e-93b4-4f6a-8c21-6e0b7d59a304')
const RESET_AT = parseUuid('5d1c7a0e-93b4-4f6a-8c21-6e0b7d59a305')

/** The last offsets at which the group had a reader, and at which it was reset, or 0. Mirrors decide by them which copy wins. */
interface Activity {
  usedAt: number
  resetAt: number
}

export class StoredGroupLog {
  /** As of the last fetch. Undefined if no client has written the first state yet. */
  state: GroupState | undefined
  /** The offset after the last change that was read. */
  end: number | undefined
  readonly stuck: StuckEvents = new StuckEvents()
  readonly #segments: SegmentCalls
  readonly segment: string
  readonly #fetched: Activity = { usedAt: 0, resetAt: 0 }

  /** `from` is the offset of a full state. Default: that of the last compaction. */
  constructor(segments: SegmentCalls, segment: string, from?: number) {
    this.end = from
    this.#segments = segments
    this.segment = segment
  }

  /** Rejects if the log is invalid, or is compacted meanwhile. */
  async fetch(wait: Wait = {}, onChange?: () => void): Promise<void> {
    this.end ??= await this.#offsetIn(MARK, wait)
    const { writeOffset } = await this.#segments.segmentState(this.segment, wait)
    let data = Buffer.alloc(0)
    while (this.end + data.length < writeOffset) {
      // Any reader of the group can write to the log.
      if (data.length > PAYLOAD_BYTES_MAX) throw new Error(`${this.segment} has an oversized change`)
      const offset: number = this.end
      const part = { offset: offset + data.length, bytes: READ_BYTES }
      data = Buffer.concat([data, await this.#segments.readSegment(this.segment, part, wait)])
      this.end = readChanges({ data, offset }, (payload, { start }) => {
        const before = this.state?.config.generation
        const change = decodeGroupChange(payload)
        for (const update of change.kind === 'init' ? [change.init] : change.updates)
          if (this.state !== undefined) this.stuck.apply(update, this.state)
        if (change.kind === 'init') this.state = new GroupState(change.init)
        else for (const update of change.updates) this.state?.apply(update)
        if (this.state?.readers.length) this.#fetched.usedAt = start
        if (before !== undefined && before !== this.state?.config.generation) this.#fetched.resetAt = start
        onChange?.()
      })
      data = data.subarray(this.end - offset)
    }
  }

  /** Appends a full state, which running readers adopt. False if the log has changed since the last fetch. */
  replace(init: CompactGroup): Promise<boolean> {
    const event = withHeaders([encodeGroupChange({ kind: 'init', init })])
    return this.#segments.appendAt(this.segment, { event, expectedOffset: this.end ?? 0 })
  }

  /** Covers the fetched changes, and those that the compaction at `mark` has replaced. */
  async activity(mark: number, wait: Wait = {}): Promise<Activity> {
    const compactedAt = mark === 0 ? 0 : await this.#offsetIn(COMPACTED_AT, wait)
    const [usedAt = 0, resetAt = 0] =
      compactedAt === 0 ? [] : await Promise.all([USED_AT, RESET_AT].map((id) => this.#offsetIn(id, wait)))
    return {
      // A later mark is from a reader, or from a mirror, which knows the offset of its own copy.
      usedAt: Math.max(usedAt, this.#fetched.usedAt, mark > compactedAt ? mark : 0),
      resetAt: Math.max(resetAt, this.#fetched.resetAt),
    }
  }

  /** Makes the log begin at the state that `replace` has just appended. */
  async compact(): Promise<void> {
    const at = this.end!
    const mark = await this.#offsetIn(MARK)
    if (mark >= at) return
    const { usedAt, resetAt } = await this.activity(mark)
    // In this order, a crash in between does not change the activity.
    const steps = [
      [USED_AT, usedAt],
      [RESET_AT, resetAt],
      [COMPACTED_AT, at],
      [MARK, at],
    ] as const
    for (const [attributeId, value] of steps) if (!(await this.#raise(attributeId, value))) return
    const { startOffset, writeOffset } = await this.#segments.segmentState(this.segment)
    if (mark - startOffset >= STATES_PER_TRUNCATION * (writeOffset - at))
      await this.#segments.truncateSegment(this.segment, mark)
  }

  async #offsetIn(attributeId: string, wait: Wait = {}): Promise<number> {
    return Number((await this.#segments.attribute(this.segment, attributeId, wait)) ?? 0)
  }

  /** False if another process has changed the attribute meanwhile. */
  async #raise(attributeId: string, value: number): Promise<boolean> {
    const expected = await this.#segments.attribute(this.segment, attributeId)
    return (
      (expected ?? 0) >= value ||
      this.#segments.updateAttribute(this.segment, { attributeId, value, expected })
    )
  }
}
