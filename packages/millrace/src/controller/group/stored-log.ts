/** The controller's access to the state of a reader group, for sets and mirrors. */
import { MARK, readChanges } from '../../client/state/change-log.ts'
import type { SegmentCalls, Wait } from '../../client/wire/segment-calls.ts'
import { withHeaders } from '../../client/write/event-queue.ts'
import { decodeGroupChange, encodeGroupChange } from '../../protocol/reader-group/group-changes.ts'
import { GroupState } from '../../protocol/reader-group/group-state.ts'
import type { CompactGroup } from '../../protocol/reader-group/group-updates.ts'
import { PAYLOAD_BYTES_MAX } from '../../protocol/wire/commands.ts'

const READ_BYTES = 1024 * 1024

export class StoredGroupLog {
  /** As of the last fetch. Undefined if no client has written the first state yet. */
  state: GroupState | undefined
  /** The offset after the last change that was read. */
  end: number | undefined
  readonly #segments: SegmentCalls
  readonly segment: string

  /** `from` is the offset of a full state. Default: that of the last compaction. */
  constructor(segments: SegmentCalls, segment: string, from?: number) {
    this.end = from
    this.#segments = segments
    this.segment = segment
  }

  /** Makes the first fetch begin at the full state at this offset, unless the last compaction is later. */
  async skipTo(offset: number, wait: Wait = {}): Promise<number> {
    this.end = Math.max(offset, Number((await this.#segments.attribute(this.segment, MARK, wait)) ?? 0))
    return this.end
  }

  /** Rejects if the log is invalid, or is compacted meanwhile. */
  async fetch(wait: Wait = {}, onChange?: () => void): Promise<void> {
    this.end ??= await this.skipTo(0, wait)
    const { writeOffset } = await this.#segments.segmentState(this.segment, wait)
    let data = Buffer.alloc(0)
    while (this.end + data.length < writeOffset) {
      // Any reader of the group can write to the log.
      if (data.length > PAYLOAD_BYTES_MAX) throw new Error(`${this.segment} has an oversized change`)
      const offset: number = this.end
      const part = { offset: offset + data.length, bytes: READ_BYTES }
      data = Buffer.concat([data, await this.#segments.readSegment(this.segment, part, wait)])
      this.end = readChanges({ data, offset }, (payload) => {
        const change = decodeGroupChange(payload)
        if (change.kind === 'init') this.state = new GroupState(change.init)
        else for (const update of change.updates) this.state?.apply(update)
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
}
