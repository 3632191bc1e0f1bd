/** The controller's access to the state of a set's reader group, to which it adds the segments of new members. */
import { MARK, readChanges } from '../../client/state/change-log.ts'
import type { SegmentCalls } from '../../client/wire/segment-calls.ts'
import { withHeaders } from '../../client/write/event-queue.ts'
import { decodeGroupChange, encodeGroupChange } from '../../protocol/reader-group/group-changes.ts'
import { GroupCheckpoints } from '../../protocol/reader-group/group-checkpoints.ts'
import type { GroupConfig } from '../../protocol/reader-group/group-config.ts'
import { GroupState } from '../../protocol/reader-group/group-state.ts'
import type { CompactGroup, GroupInit } from '../../protocol/reader-group/group-updates.ts'
import { PAYLOAD_BYTES_MAX } from '../../protocol/wire/commands.ts'

const READ_BYTES = 1024 * 1024

export class SetGroupLog {
  /** As of the last fetch. Undefined if no client has written the first state yet. */
  state: GroupState | undefined
  readonly #segments: SegmentCalls
  readonly #segment: string
  #end: number | undefined

  constructor(segments: SegmentCalls, segment: string) {
    this.#segments = segments
    this.#segment = segment
  }

  /** Rejects if the log is invalid, or is compacted meanwhile. */
  async fetch(): Promise<void> {
    this.#end ??= Number((await this.#segments.attribute(this.#segment, MARK)) ?? 0)
    const { writeOffset } = await this.#segments.segmentState(this.#segment)
    let data = Buffer.alloc(0)
    while (this.#end + data.length < writeOffset) {
      // Any reader of the group can write to the log.
      if (data.length > PAYLOAD_BYTES_MAX) throw new Error(`${this.#segment} has an oversized change`)
      const offset: number = this.#end
      const part = { offset: offset + data.length, bytes: READ_BYTES }
      data = Buffer.concat([data, await this.#segments.readSegment(this.#segment, part)])
      this.#end = readChanges({ data, offset }, (payload) => {
        const change = decodeGroupChange(payload)
        if (change.kind === 'init') this.state = new GroupState(change.init)
        else for (const update of change.updates) this.state?.apply(update)
      })
      data = data.subarray(this.#end - offset)
    }
  }

  /** Appends a full state, which running readers adopt. False if the log has changed since the last fetch. */
  replace(init: CompactGroup): Promise<boolean> {
    const event = withHeaders([encodeGroupChange({ kind: 'init', init })])
    return this.#segments.appendAt(this.#segment, { event, expectedOffset: this.#end ?? 0 })
  }
}

/** The state with the segments of groups that start on other streams. Java has no update that adds a segment. */
export function withStarts(state: GroupState, starts: readonly GroupInit[]): CompactGroup {
  const base = state.compact()
  const all = [base, ...starts.map((start) => new GroupState(start).compact())]
  return {
    ...base,
    unassigned: new Map(all.flatMap(({ unassigned }) => [...unassigned])),
    future: new Map(all.flatMap(({ future }) => [...future])),
    lastRead: new Map(all.flatMap(({ lastRead }) => [...lastRead])),
    ranges: new Map(all.flatMap(({ ranges }) => [...ranges])),
  }
}

/** The first state of a group on an empty set. Clients cannot write it, because a start needs a segment. */
export function emptyState(config: GroupConfig): CompactGroup {
  return {
    kind: 'compact',
    config,
    checkpoints: new GroupCheckpoints().record(),
    distanceToTail: new Map(),
    future: new Map(),
    assigned: new Map(),
    unassigned: new Map(),
    endSegments: new Map(),
    lastRead: new Map(),
    ranges: new Map(),
    updatingConfig: false,
  }
}
