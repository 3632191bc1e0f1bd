/** A stream's partition during its migration: its converted entries, and those that are added after them. */
import { type Entry, Kind, type NewEntry, nextEntry, type Place } from '../../../broker/partition/entries.ts'
import type { PartitionState } from '../../../broker/partition/state.ts'
import { COMPARED_BYTES } from '../../../protocol/admin/mirror-rounds.ts'
import type { PartitionRange } from '../../../protocol/kafka/topics.ts'
import { type OldEntry, type OldLog, pagesOf, positionOf } from './old-entries.ts'
import type { OldStream } from './streams.ts'
import type { Survey } from './survey.ts'

export class OldPartition {
  readonly stream: OldStream
  readonly range: PartitionRange
  readonly log: OldLog
  readonly survey: Survey
  /** Also has the added entries. */
  readonly state: PartitionState
  /**
   * Where the converted entries end. It depends only on the end of the old log, so a mirror that had caught up gets the positions of its
   * source, however each has truncated its log. An entry at most doubles, and gains values that `size` has counted.
   */
  readonly snapshotAt: number
  /** A snapshot, and then the entries that finish the partition's work. */
  readonly added: Entry[] = []
  /** By the offset of a held batch, where the migration has appended its events. */
  readonly places: Map<number, Place> = new Map()

  constructor(stream: OldStream, range: PartitionRange, log: OldLog, survey: Survey) {
    this.stream = stream
    this.range = range
    this.log = log
    this.survey = survey
    this.state = survey.state
    this.snapshotAt = 3 * log.segment.length + this.state.size
    const parts = survey.hasState ? this.state.snapshot().map(padded) : []
    for (const [part, body] of parts.entries())
      this.append({ kind: Kind.snapshot, part, body, atMs: survey.lastMs })
  }

  /** Like `OrderLog.append`. */
  append(added: NewEntry & Pick<Entry, 'atMs'>): void {
    const { state } = this
    const entry = nextEntry(state, added, added)
    state.apply(entry)
    this.added.push(entry)
  }

  /** The old entries with held batches or markers, from this offset on. */
  async *heldFrom(offset: number): AsyncGenerator<OldEntry> {
    for await (const page of pagesOf(this.log, positionOf(this.log, offset)))
      yield* page.filter((old) => old.kind === Kind.held && old.offset >= offset)
  }
}

/** A mirror compares only the last bytes of its log. They must not reach a batch of which its source has lost records. JSON ignores spaces. */
function padded(part: Buffer): Buffer {
  return Buffer.concat([part, Buffer.alloc(Math.max(0, COMPARED_BYTES - part.length), ' ')])
}
