/**
 * Turns the entries of a stream's old order log into new ones, without I/O. A batch with events becomes two entries: the batch, and
 * `copied` with its events. Cursors and retention need a segment's events in their order, so `copied` waits for all earlier ones.
 */
import { Fifo } from '../../../base/concurrency/queues.ts'
import { entriesOfGap } from '../../../broker/loss/gaps.ts'
import type { PartitionState } from '../../../broker/partition/state.ts'
import { type Entry, Kind, NO_BYTES } from '../../../broker/partition/entries.ts'
import { hasBatch, type OldEntry, SPLIT } from './old-entries.ts'

/** Events in a segment of the stream. */
export type Span = Pick<Entry, 'segment' | 'from' | 'length'>

export interface Output {
  /** The batch becomes an entry without events. */
  batch(old: OldEntry): void
  entry(entry: Entry): void
}

export class Conversion {
  /** By segment, the events of batches that lie after events without offsets. */
  readonly waiting: Map<bigint, Fifo<Span>> = new Map()
  readonly #state: PartitionState
  readonly #output: Output
  #last: OldEntry | undefined
  /** As in `PartitionState`. */
  #heldTo = 0
  #copiedTo = 0

  /** `state` must know the aborted transactions whose markers are in holes. */
  constructor(state: PartitionState, output: Output) {
    this.#state = state
    this.#output = output
  }

  add(old: OldEntry): void {
    const { kind, segment, from, length, isAhead } = old
    const hasEvents = length > 0
    // A snapshot describes the old entries. The new log gets one at its end.
    if (kind === Kind.snapshot) return
    if (kind === Kind.lost) return this.#addHole(old)
    if (kind === Kind.finished) this.#release(segment, Infinity)
    else if (hasEvents && !isAhead) this.#release(segment, from)
    this.#follow(old)
    if (hasBatch(old)) this.#output.batch(old)
    else this.#output.entry(isAhead ? { ...old, length: 0 } : old)
    if (hasEvents && isAhead) this.#waitingIn(segment).push({ segment, from, length })
    else if (hasEvents && hasBatch(old)) this.#copy(old)
    const movesCursor = hasEvents ? !isAhead : kind === Kind.truncated && old.count === 0
    if (movesCursor) this.#release(segment, from + length)
  }

  /** The lost records keep their offsets, and consumers get what they got for the hole. */
  #addHole(hole: OldEntry): void {
    this.#follow(hole)
    for (const entry of entriesOfGap(this.#state, hole, { from: hole.offset, until: Infinity }))
      this.#output.entry(
        entry.body.length > 0
          ? { ...entry, kind: Kind.held, transaction: 0 }
          : { ...entry, kind: Kind.truncated },
      )
  }

  #follow(old: OldEntry): void {
    const end = old.offset + old.count
    this.#last = old
    if (old.kind === Kind.held) this.#heldTo = end
    if (old.kind === Kind.copied) this.#copiedTo = old.copiedTo
    // No batch was stored with its events while an earlier one was held.
    if (this.#copiedTo >= this.#heldTo || old.kind === SPLIT || old.kind === Kind.whole) this.#copiedTo = end
  }

  #waitingIn(segment: bigint): Fifo<Span> {
    return this.waiting.getOrInsertComputed(segment, () => new Fifo())
  }

  /** The segment's events before `cursor` have offsets, or are gone. */
  #release(segment: bigint, cursor: number): void {
    const spans = this.waiting.get(segment)
    if (spans === undefined) return
    for (let to = cursor; spans.next !== undefined && spans.next.from <= to;) {
      const span = spans.shift()!
      this.#copy(span)
      to = Math.max(to, span.from + span.length)
    }
    if (spans.length === 0) this.waiting.delete(segment)
  }

  #copy({ segment, from, length }: Span): void {
    const { offset, count, size, timestampMax, atMs } = this.#last!
    this.#output.entry({
      kind: Kind.copied,
      offset: offset + count,
      count: 0,
      size,
      timestampMax,
      atMs,
      segment,
      from,
      length,
      copiedTo: this.#copiedTo,
      body: NO_BYTES,
    })
  }
}
