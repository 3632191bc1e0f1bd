/** Times an HTTP client's batches, so that a stream splits for a slow client as it does for a slow handler. */
import type { Workload } from '../../../client/group/reader/workload.ts'
import type { RawEvent } from '../../../client/records.ts'
import { parseEventPointer } from '../../../protocol/event-pointer.ts'

/** A batch that is not full counts if its events take at most this many times as long as those of the last full one. */
const SLOWER_MAX = 2

export class Turns {
  #workload: Workload | undefined
  #turn: { readonly events: number; readonly bytes: number; readonly isFull: boolean } | undefined
  #fullEventMs = 0

  reportTo(workload: Workload): void {
    this.#workload = workload
  }

  /** The client has got these events, which are of one segment. */
  start(events: readonly RawEvent[], { isFull }: { readonly isFull: boolean }): void {
    const first = parseEventPointer(events[0]!.pointer)
    const last = parseEventPointer(events.at(-1)!.pointer)
    this.#turn = { events: events.length, bytes: last.offset + last.lengthBytes - first.offset, isFull }
    this.#workload!.start(first.segment)
  }

  /**
   * The client has acknowledged them. A bulk insert takes as long for one event as for hundreds, so a small batch alone says
   * nothing about the client's pace.
   */
  stop(): void {
    const workload = this.#workload!
    const { events, bytes, isFull } = this.#turn!
    const eventMs = workload.turnMs / events
    if (isFull) this.#fullEventMs = eventMs
    if (eventMs <= SLOWER_MAX * this.#fullEventMs) workload.meter.count(events, bytes)
    workload.stop()
  }
}
