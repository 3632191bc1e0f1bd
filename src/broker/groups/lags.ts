/**
 * A group's lag in time: how long ago its oldest unread record arrived. Timestamps don't count, because producers choose them.
 * Nor do markers and aborted records, because a consumer that has read everything may never commit past them.
 */
import { LruCache } from '../../base/collections/lru.ts'
import { within } from '../../base/concurrency/waiting.ts'
import { headerOf } from '../../protocol/kafka/batch.ts'
import { placedRecords } from '../cleaner/places.ts'
import { type Entry, firstEntry, Kind } from '../partition/entries.ts'
import type { OrderLog } from '../partition/order-log.ts'
import { readBatches } from '../partition/reader.ts'

const SEARCHES = { cachedMax: 20_000, runningMax: 1024, waitMs: 200 }
/** Bounds the read that looks for records between an offset and a gap. */
const MARKERS = { countMax: 100, bytesMax: 16 * 1024 }

interface Search {
  /** Undefined if there is no record. */
  readonly arrivedMs: Promise<number | undefined>
  /** The partition's ends that the result depends on. Undefined while it runs, and once it has found a stable record. */
  ends?: string
}

export class Lags {
  /** A group that does not move causes one read, however often it is measured. */
  readonly #searches = new LruCache<string, Search>(SEARCHES.cachedMax)
  #running = 0

  /** The age in milliseconds of the first retained record from this offset on, or 0. It is an estimate while reads are slow or fail. */
  async ageFrom(log: OrderLog, offset: number): Promise<number> {
    const { state, entries, container, env } = log
    const from = Math.max(offset, state.start)
    if (from >= log.visible.end) return 0
    const { sparseIndex, startOffset } = entries.segment
    // The index keeps the range of the last truncated entry.
    const position = Math.max(startOffset, sparseIndex.ofEvent(from)?.offset ?? 0)
    let arrivedMs = sparseIndex.at(position)?.fromMs
    if (!isIndexed(log, from))
      await within(env.host.clock, SEARCHES.waitMs, async () => {
        const search = this.#search(log, from)
        if (search !== undefined) arrivedMs = await search.arrivedMs
      })
    return arrivedMs === undefined ? 0 : Math.max(0, Math.round(container.time.now() - arrivedMs))
  }

  /** Undefined if too many are running. */
  #search(log: OrderLog, from: number): Search | undefined {
    const { topic, index, state } = log
    const { stable, end } = log.visible
    const key = [topic.id, index, state.promoted.term, state.base?.id, from].join()
    const ends = `${stable} ${end}`
    const known = this.#searches.get(key)
    if (known !== undefined && (known.ends ?? ends) === ends) return known
    if (this.#running >= SEARCHES.runningMax) return undefined
    const run = async (): Promise<number | undefined> => {
      this.#running++
      try {
        const found = await firstRecord(log, from)
        if (found === undefined || found.offset >= stable) search.ends = ends
        return found?.atMs
      } catch (error) {
        this.#searches.delete(key)
        throw error
      } finally {
        this.#running--
      }
    }
    const search: Search = { arrivedMs: run() }
    this.#searches.set(key, search)
    return search
  }
}

/** The end of the last gap that a consumer at this offset passes before it gets a record, or else the same offset. */
export async function offsetAfterGaps(log: OrderLog, offset: number): Promise<number> {
  let next = offset
  for (const [from, to] of log.state.gaps)
    if (next < to && (next >= from || (await hasOnlyMarkers(log, next, from)))) next = to
  return next
}

async function hasOnlyMarkers(log: OrderLog, from: number, until: number): Promise<boolean> {
  if (from < log.state.start || until - from > MARKERS.countMax) return false
  const { batches } = await readBatches(log, { from, until, bytesMax: MARKERS.bytesMax, atLeastOne: false })
  return batches.filter((batch) => headerOf(batch).isControl).length === until - from
}

/** Whether the offset is a record that reached the order log as it arrived. The log's index then has its time, without a read. */
function isIndexed({ isTopic, isCopy, state }: OrderLog, offset: number): boolean {
  return (
    isTopic &&
    !isCopy &&
    state.promoted.term === 0 &&
    offset >= (state.gaps.at(-1)?.[1] ?? 0) &&
    offset >= Math.max(state.heldTo, state.base?.to ?? 0)
  )
}

async function firstRecord(log: OrderLog, from: number): Promise<Pick<Entry, 'offset' | 'atMs'> | undefined> {
  const { state, base, entries, source } = log
  const baseEnd = state.base?.to ?? 0
  if (base !== undefined && from < baseEnd)
    for await (const page of base.pages(base.positionOf(from)))
      for (const entry of page) {
        if (entry.offset + entry.count <= from) continue
        const first = placedRecords(entry, entry).find(({ record }) => record.offset >= from)
        if (first === undefined) continue
        // Compaction merges batches, so only the home knows when each record arrived.
        const atMs = await source.ask(first.segment, { about: 'arrived', value: first.from })
        if (atMs !== undefined) return { offset: first.record.offset, atMs }
      }
  const next = Math.max(from, baseEnd)
  return firstEntry(entries, entries.positionOf(next), ({ kind, offset, count, body }) => {
    if (count === 0 || offset + count <= next) return false
    if (kind === Kind.held) return state.isCommitted(headerOf(body))
    return kind === Kind.run || kind === Kind.whole
  })
}
