/**
 * Rewrites a topic's committed records into a base, which has the last record of each key. The head stays. As in Kafka, the end
 * of the log is never rewritten: the last committed batch and all after it stay, so that every client reaches the end offset.
 */
import { nextLoopIteration } from '../../base/concurrency/waiting.ts'
import { headerOf } from '../../protocol/kafka/batch.ts'
import {
  batchBytesOf,
  batchPositionOf,
  endOffsetOf,
  type EntryLog,
  firstEntry,
  Kind,
  type StoredEntry,
} from '../partition/entries.ts'
import type { OrderLog } from '../partition/order-log.ts'
import type { Base } from '../partition/snapshot.ts'
import { BaseWriter } from './base-writer.ts'
import { keysFitting, KeyTable } from './key-table.ts'
import { headIn, type PlacedRecord, placedRecords } from './places.ts'

const HELD_READ_BYTES = 64 * 1024
/** Other work runs after this many bytes of keys and events. */
const TURN_BYTES = 1024 * 1024
/** What each record adds to that, because small ones also take time to decode and hash. */
const RECORD_BYTES = 512

interface Committed {
  /** The entry with the events, and that with their batch. */
  readonly entry: StoredEntry
  readonly stored: StoredEntry
  /** Those after the head. The log start does not count, because a mirror still gets the records that it hides. */
  readonly records: readonly PlacedRecord[]
}

export function baseBytesOf({ base }: OrderLog): number {
  return base === undefined ? 0 : base.segment.length - base.segment.startOffset
}

/** How often a closed partition is opened to see whether compaction has become due. */
export const RECHECK_MS = 3_600_000

export class Compactor {
  readonly #log: OrderLog
  /** The last entry that was found to be older than `min.compaction.lag.ms`. */
  #aged = { end: 0, size: 0 }
  /** An earlier compaction has found nothing to rewrite before this offset. */
  #emptyTo = 0

  constructor(log: OrderLog) {
    this.#log = log
  }

  /** Whether time may make it due, and a delay of `RECHECK_MS` would be more than a tenth of a config. */
  get isDueSoon(): boolean {
    const { limits, state } = this.#log
    if (limits.compaction === undefined) return false
    const { lagMs, segment, tombstoneMs } = limits.compaction
    const [from, until] = this.#dirtyRange()
    const waits = from < until ? [lagMs.min, lagMs.max, segment.ms] : []
    if (state.base?.tombstoneMs !== undefined) waits.push(tombstoneMs)
    return waits.some((ms) => ms > 0 && ms < 10 * RECHECK_MS)
  }

  /** With `isUrgent`, any record that is older than `min.compaction.lag.ms` is reason enough. */
  async isDue({ isUrgent = false }: { isUrgent?: boolean } = {}): Promise<boolean> {
    const log = this.#log
    if (log.limits.compaction === undefined) return false
    const { dirtyRatio, lagMs, segment, tombstoneMs } = log.limits.compaction
    const { state, container, entries } = log
    const [from, until] = this.#dirtyRange()
    if (from > until) return false
    if (await this.#dropsTombstones(tombstoneMs)) return true
    if (from === until) return false
    for await (const page of entries.pages(entries.positionOf(from))) {
      const first = page.find(({ offset, count }) => offset + count > from)
      if (first === undefined) continue
      const ageMs = container.time.ageOf(first.atMs)
      if (ageMs < lagMs.min) return false
      if (isUrgent) return true
      const before = first.size - batchBytesOf(first)
      const hasRolled = state.size - before >= segment.bytes || ageMs >= segment.ms
      const dirty = (await this.#sizeAtAge(lagMs.min)) - before
      return ageMs >= lagMs.max || (hasRolled && dirty >= dirtyRatio * (dirty + baseBytesOf(log)))
    }
    return false
  }

  /**
   * Whether the base has tombstones of that age that may go. Growth moves keys between partitions, and a tombstone does not remove
   * a value from another partition. Without the tombstone, readers of the stream would get that value as the key's last.
   */
  async #dropsTombstones(ageMs: number): Promise<boolean> {
    const { state, container, env, topic } = this.#log
    const oldestMs = state.base?.tombstoneMs
    if (oldestMs === undefined || container.time.ageOf(oldestMs) <= ageMs) return false
    const { scope, stream, id } = topic
    return !(await env.topics('earlierLayout', { scope, stream, id })).isRetained
  }

  /** The `size` of the last entry of that age. Counting younger ones as dirty would rewrite the base in every round. */
  async #sizeAtAge(ms: number): Promise<number> {
    const { entries, container, state } = this.#log
    if (ms === 0) return state.size
    for await (const page of entries.pages(Math.max(this.#aged.end, entries.segment.startOffset)))
      for (const { count, atMs, end, size } of page) {
        if (count > 0 && container.time.ageOf(atMs) < ms) return this.#aged.size
        this.#aged = { end, size }
      }
    return this.#aged.size
  }

  #dirtyRange(): [from: number, until: number] {
    const { state, visible } = this.#log
    return [
      Math.max(state.start, state.base?.cleanTo ?? 0, this.#emptyTo),
      Math.min(visible.stable, state.copiedTo),
    ]
  }

  /** Writes a new base, which takes effect with the snapshot that names it. Undefined if there is nothing to rewrite. */
  async compact(): Promise<{ base: Base; entries: EntryLog } | undefined> {
    const log = this.#log
    const { state, container } = log
    if (log.limits.compaction === undefined) return undefined
    const { lagMs, tombstoneMs } = log.limits.compaction
    const { latest, last, cleanTo } = await this.#latestOffsets(lagMs.min)
    if (last === undefined || last.stored.offset === 0) {
      this.#emptyTo = cleanTo
      return undefined
    }
    const { offset: to, position } = last.stored
    const dropsTombstones = await this.#dropsTombstones(tombstoneMs)
    const slot = state.base?.slot === 0 ? 1 : 0
    const writer = new BaseWriter(log, slot)
    if (log.base !== undefined) await writer.inherit(log.base)
    const nowMs = container.time.now()
    const inBase = await this.#latestOfBase()
    for (const entries of log.base ? [log.base, log.entries] : [log.entries])
      for await (const { stored, records } of this.#committed(entries, to)) {
        const sinceMs = stored.kind === Kind.compacted && stored.tombstoneMs > 0 ? stored.tombstoneMs : nowMs
        const keepsTombstones =
          !dropsTombstones || sinceMs === nowMs || container.time.ageOf(sinceMs) <= tombstoneMs
        const current = records.filter(
          ({ record: { key, offset } }) =>
            key === null || (latest?.get(key) ?? inBase?.get(key) ?? offset) === offset,
        )
        const isExpired = ({ record }: PlacedRecord): boolean =>
          !keepsTombstones && record.key !== null && record.value === null
        const expired = current.findLast(isExpired)
        if (expired !== undefined) writer.drop(expired)
        const survivors = current.filter((one) => !isExpired(one))
        await writer.add(survivors, {
          sinceMs,
          isCompressed: headerOf(stored.body).isCompressed,
        })
      }
    await writer.finish(to, last.entry)
    const size = last.stored.size - batchBytesOf(last.stored)
    return {
      base: { slot, id: writer.id, to, position, cleanTo, size, tombstoneMs: writer.tombstoneMs },
      entries: writer.entries,
    }
  }

  /** Like `compact`, but it only leaves out the records of the first batch that are before the head. Undefined if it has none. */
  async cutFirstBatch(isAllowed: () => Promise<boolean>): ReturnType<Compactor['compact']> {
    const log = this.#log
    const { base } = log.state
    const [, until] = this.#dirtyRange()
    const inBase = log.base && (await this.#committed(log.base, until).next()).value
    const first = inBase ?? (await this.#committed(log.entries, until).next()).value
    if (!first || first.records[0]?.from === first.entry.from || first.entry.kind === Kind.carried)
      return undefined
    if (!(inBase || log.env.store.format.allows('cutBatches')) || !(await isAllowed())) return undefined
    const slot = base?.slot === 0 ? 1 : 0
    const writer = new BaseWriter(log, slot)
    if (log.base !== undefined) await writer.inherit(log.base)
    const nowMs = log.container.time.now()
    for await (const { stored, records } of inBase ? this.#committed(log.base!, until) : [first]) {
      const sinceMs = (stored.kind === Kind.compacted && stored.tombstoneMs) || nowMs
      await writer.add(records, {
        sinceMs,
        atMs: stored.atMs,
        isCompressed: headerOf(stored.body).isCompressed,
      })
    }
    const { entry, stored } = first
    const covered = inBase
      ? base!
      : { to: endOffsetOf(stored), position: stored.end, cleanTo: stored.offset, size: stored.size }
    const end = inBase ? writer.inheritedEnd : { segment: entry.segment, from: entry.from + entry.length }
    if (end === undefined) throw new Error(`The end of the base of ${log.name} is lost`)
    await writer.finish(covered.to, end)
    return {
      base: { ...covered, slot, id: writer.id, tombstoneMs: writer.tombstoneMs },
      entries: writer.entries,
    }
  }

  /**
   * Like `compact`, but it only leaves out the aborted batches before the first event. No truncation reaches them, and a higher log
   * start would put the offsets of consumers out of range. Undefined if there are none.
   */
  async dropAborted(isAllowed: () => Promise<boolean>): ReturnType<Compactor['compact']> {
    const log = this.#log
    const { state, entries, base } = log
    const [, until] = this.#dirtyRange()
    let next: StoredEntry | undefined
    let hasAborted = false
    const from = Math.max(state.base?.position ?? 0, entries.segment.startOffset)
    await firstEntry(entries, from, (entry) => {
      if (entry.kind === Kind.lost || entry.kind === Kind.carried) return true
      if (entry.kind !== Kind.held && entry.kind !== Kind.whole) return false
      if (hasAborted) next = entry
      if (entry.kind === Kind.whole || endOffsetOf(entry) > until) return true
      const header = headerOf(entry.body)
      hasAborted ||= !header.isControl
      return state.isCommitted(header)
    })
    if (next === undefined || (base && (await this.#committed(base, Infinity).next()).value)) return undefined
    if (!log.env.store.format.allows('cutBatches') || !(await isAllowed())) return undefined
    const slot = state.base?.slot === 0 ? 1 : 0
    const writer = new BaseWriter(log, slot)
    if (base !== undefined) await writer.inherit(base)
    const { offset: to, position } = next
    await writer.finish(to, next)
    const size = next.size - batchBytesOf(next)
    return {
      base: { slot, id: writer.id, to, position, cleanTo: to, size, tombstoneMs: undefined },
      entries: writer.entries,
    }
  }

  /** Only a base from `cutFirstBatch` can have several records of a key. */
  async #latestOfBase(): Promise<KeyTable | undefined> {
    const { state, base, env } = this.#log
    if (base === undefined || state.base!.cleanTo >= state.base!.to) return undefined
    const { cleanTo, to } = state.base!
    const latest = new KeyTable(env.host.random, to - cleanTo)
    for await (const { records } of this.#committed(base, to))
      for (const { record } of records) if (record.key !== null) latest.set(record.key, record.offset)
    return latest
  }

  /**
   * By key, for the records from the base up to `cleanTo`. `last` is the batch that stays in the order log. Batches whose keys
   * may not fit are left to the next compaction.
   */
  async #latestOffsets(
    lagMs: number,
  ): Promise<{ latest: KeyTable | undefined; last: Committed | undefined; cleanTo: number }> {
    const log = this.#log
    const [, until] = this.#dirtyRange()
    await log.durable()
    const { host, compactionBytes } = log.env
    let latest: KeyTable | undefined
    let last: Committed | undefined
    for await (last of this.#committed(log.entries, until)) {
      const { stored, records } = last
      // The first batch always fits, so that each compaction advances.
      latest ??= new KeyTable(
        host.random,
        Math.max(records.length, Math.min(until - stored.offset, keysFitting(compactionBytes))),
      )
      if (records.length > latest.free || log.container.time.ageOf(stored.atMs) < lagMs)
        return { latest, last, cleanTo: stored.offset }
      for (const { record } of records) if (record.key !== null) latest.set(record.key, record.offset)
    }
    return { latest, last, cleanTo: until }
  }

  /** The batches before an offset that have events after the head. Only committed batches have events. */
  async *#committed(entries: EntryLog, until: number): AsyncGenerator<Committed, undefined> {
    const log = this.#log
    const { to = 0, position = 0 } = (entries === log.entries && log.state.base) || {}
    const heads = new Map<bigint, number>()
    let held = new Map<number, StoredEntry>()
    let bytes = 0
    for await (const page of entries.pages(Math.max(position, entries.segment.startOffset)))
      for (const entry of page) {
        const { kind, segment, from, length } = entry
        if (length === 0 || endOffsetOf(entry) <= to) continue
        if (endOffsetOf(entry) > until) return
        const head = heads.get(segment) ?? (await headIn(log, segment))
        heads.set(segment, head)
        if (from + length <= head) continue
        const at = batchPositionOf(entry)
        if (kind === Kind.copied && !held.has(at))
          held = new Map((await entries.read(at, HELD_READ_BYTES)).map((one) => [one.position, one]))
        const stored = kind === Kind.copied ? held.get(at)! : entry
        if (stored.kind === Kind.lost) continue
        const records = placedRecords(entry, stored).filter((one) => one.from >= head)
        yield { entry, stored, records }
        for (const { record } of records) bytes += RECORD_BYTES + (record.key?.length ?? 0)
        bytes += length
        if (bytes < TURN_BYTES) continue
        bytes = 0
        await nextLoopIteration(log.env.host.clock)
      }
  }
}
