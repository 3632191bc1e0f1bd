/** Follows the stream's head through an order log or a base, and raises the log start past the truncated records. */
import { openStoredLog, search } from '../events/stored-log.ts'
import {
  batchPositionOf,
  endOffsetOf,
  type EntryLog,
  firstEntry,
  hasPlace,
  Kind,
  type StoredEntry,
} from '../partition/entries.ts'
import type { OrderLog } from '../partition/order-log.ts'
import { retainedRecords } from '../partition/reader.ts'
import { recordsAfter, startOfEvents } from '../partition/stream-batches.ts'
import { headIn, readPlaced } from './places.ts'

export class HeadCursor {
  readonly entries: EntryLog
  /** The end of the last entry whose events are all before the head. */
  passedTo: number
  readonly #log: OrderLog
  /** No earlier entry has events after the head. */
  #position = 0
  /** The entry at `#position`, if it has such events: where the first of them is, and where their batch is. */
  #first: { readonly segment: bigint; readonly from: number; readonly batchAt: number } | undefined

  constructor(log: OrderLog, entries: EntryLog) {
    this.#log = log
    this.entries = entries
    this.passedTo = entries.segment.startOffset
  }

  /** The events that it has seen after the head need no earlier entry. */
  get neededFrom(): number {
    return this.#first?.batchAt ?? this.#position
  }

  /** The first event after the head, as of the last `advance`. */
  get first(): { readonly segment: bigint; readonly from: number } | undefined {
    return this.#first
  }

  /** Resolves with whether an entry has events after the head. */
  async advance(): Promise<boolean> {
    const log = this.#log
    const { entries } = this
    const { state } = log
    const base = entries === log.entries ? state.base : undefined
    const heads = new Map<bigint, number>()
    const headOf = async (segment: bigint): Promise<number> =>
      heads.get(segment) ?? heads.set(segment, await headIn(log, segment)).get(segment)!
    const start = Math.max(entries.segment.startOffset, base?.position ?? 0)
    // An idle partition reads nothing, because its oldest entries may be in the archive.
    const first = this.#first
    if (first !== undefined && first.batchAt >= start && (await headOf(first.segment)) <= first.from)
      return true
    this.#first = undefined
    this.#position = Math.max(this.#position, start)
    const searched = new Set<bigint>()
    let pages = entries.pages(this.#position)
    for (let page = await pages.next(); !page.done; page = await pages.next()) {
      let passed: bigint | undefined
      for (const entry of page.value) {
        const { kind, offset, segment, from, length } = entry
        const end = endOffsetOf(entry)
        // Events that never got offsets must not take retained records with them.
        if (kind === Kind.truncated && offset === state.start && end <= log.visible.stable) state.start = end
        if (kind === Kind.lost && log.isTopic && entries === log.entries) {
          const { tail } = state
          const next = (await firstEntry(entries, entry.end, hasPlace)) ?? tail
          if (next.from > 0 && (await headOf(next.segment)) < next.from) {
            // Later entries may copy batches from anywhere before the hole.
            this.#first = { segment: next.segment, from: next.from - 1, batchAt: start }
            return true
          }
        }
        const events = startOfEvents(log, entry)
        if (events !== undefined) {
          const gone = end > log.visible.stable ? 0 : Math.max(0, (await headOf(segment)) - events)
          const [kept] = gone === Infinity ? [] : recordsAfter(entry.body, gone, state.batchEnvelopes)
          if (kept !== undefined) {
            if (gone > 0) state.start = Math.max(state.start, kept.offset)
            this.#first = { segment, from: events + gone, batchAt: entry.position }
            return true
          }
        }
        if (length > 0 && (base === undefined || end > base.to)) {
          const head = end > log.visible.stable ? 0 : await headOf(segment)
          if (head < from + length) return this.#stopAt(entry, head).then(() => true)
          state.start = Math.max(state.start, end)
          ;[this.passedTo, passed] = [entry.end, segment]
        }
        this.#position = entry.end
      }
      if (!log.isTopic || passed === undefined || searched.has(passed)) continue
      searched.add(passed)
      await this.#skipTo(passed, await headOf(passed))
      pages = entries.pages(this.#position)
    }
    return false
  }

  async #stopAt(entry: StoredEntry, head: number): Promise<void> {
    const log = this.#log
    const { segment, from, position } = entry
    if (head > from && (log.isTopic || entry.count > 0)) {
      const first = log.isTopic
        ? (await readPlaced(log, entry)).find((one) => one.from >= head)?.record
        : (await retainedRecords(log, entry))[0]
      log.state.start = Math.max(log.state.start, first?.offset ?? endOffsetOf(entry))
    }
    this.#first = {
      segment,
      from: Math.max(from, head),
      batchAt: log.isTopic ? batchPositionOf(entry) : position,
    }
  }

  /** Moves close to the home's last truncated event. A topic's entries have all its data, which is too much to scan. */
  async #skipTo(segment: bigint, head: number): Promise<void> {
    const stored = await openStoredLog(this.#log.env, this.entries.segment.name)
    let position = await search(stored, { segment, from: head - 1 }, this.#position)
    if (position === this.#position) return
    // In a deleted home, the search may end after the last events.
    const [found] = await this.entries.read(position, 0)
    if (!hasPlace(found!)) return
    if (found!.length === 0)
      position = await search(stored, { segment, from: found!.from - 1 }, this.#position)
    this.#position = position
  }
}
