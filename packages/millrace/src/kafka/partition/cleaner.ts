/**
 * Removes records from a partition: by retention, by DeleteRecords and by compaction. The stream's head and the log start
 * follow each other. Compaction rewrites the order log into a base, and never the stream.
 */
import { Mutex } from '../../base/mutex.ts'
import { nextLoopIteration } from '../../base/waiting.ts'
import { decodeRecords, encodeBatch, headerOf, type KafkaRecord } from '../../protocol/kafka/batch.ts'
import { APPEND_BYTES_MAX } from '../../segment-store/limits.ts'
import { type Entry, type EntryLog, Kind } from './entries.ts'
import type { Limits } from './limits.ts'
import type { OrderLog } from './order-log.ts'
import { readBatches, retainedRecords } from './reader.ts'

/** The memory for the keys of one compaction. More keys take several. */
const KEYS_BYTES_MAX = 32 * 1024 * 1024
const KEY_BYTES = 80
const BATCH_BYTES = 64 * 1024
const READ_BYTES = 1024 * 1024

interface Cut {
  readonly name: string
  offset: number
  readonly removed: Map<bigint, number>
}

export class Cleaner {
  readonly #log: OrderLog
  readonly #turns = new Mutex()
  /** The log start that is stored, and the offset before which the entries are removed. */
  #trimmed: { readonly start: number; readonly until: number }
  /** The first entry that was last found to have its events. */
  #oldest: Pick<Entry, 'offset' | 'segment' | 'from'> | undefined

  constructor(log: OrderLog) {
    this.#log = log
    this.#trimmed = { start: log.state.start, until: 0 }
  }

  /** Moves the log start to the offset, and as far as retention and the stream's head demand. Resolves when that is durable. */
  trim(offset = 0): Promise<void> {
    return this.#turns.run(() => this.#trim(offset))
  }

  /** Call periodically. */
  async run(): Promise<void> {
    const log = this.#log
    log.state.expire((atMs) => log.container.time.ageOf(atMs))
    log.chargeProducers()
    await this.trim()
    const { compaction } = log.limits
    if (compaction !== undefined && !log.site.store.isDiskFull && (await this.#isDue(compaction)))
      await this.#compact(compaction)
    await this.#turns.run(() => this.#truncateStream())
  }

  async #trim(offset: number): Promise<void> {
    const log = this.#log
    const { state } = log
    state.start = Math.max(state.start, offset)
    for (const entries of [log.base, log.entries])
      if (entries !== undefined && !(await this.#expire(entries))) break
    const until = Math.min(state.start, state.copiedTo, log.visible.stable)
    if (state.start === this.#trimmed.start && until === this.#trimmed.until) return
    const trimmed = { start: state.start, until }
    const all = log.base === undefined ? [log.entries] : [log.base, log.entries]
    await this.#cut(await Promise.all(all.map((entries) => this.#cutBefore(entries, until))))
    this.#trimmed = trimmed
  }

  /** Raises the log start past the entries that have expired. Returns whether all have. */
  async #expire(entries: EntryLog): Promise<boolean> {
    const log = this.#log
    const { state, limits, container } = log
    const { retention } = limits
    const isBase = entries === log.base
    const heads = new Map<bigint, number>()
    const headOf = async (segment: bigint): Promise<number> => {
      if (!heads.has(segment)) heads.set(segment, (await log.source.state(segment))?.startOffset ?? Infinity)
      return heads.get(segment)!
    }
    if (!limits.isDeleting) return false
    for await (const page of entries.pages(entries.positionOf(state.start)))
      for (const entry of page) {
        const { kind, segment, from, length } = entry
        const end = kind === Kind.copied ? entry.mark : entry.offset + entry.count
        if (end <= state.start || (entry.count === 0 && length === 0)) continue
        if (end > log.visible.stable) return false
        const bytesAfter = isBase
          ? state.size - state.base!.size + entries.segment.length - entry.end
          : state.size - entry.size
        const goesByAge = isBase || !limits.hasEvents
        if (
          (entry.count > 0 && bytesAfter >= Math.max(retention.bytes, 1)) ||
          (goesByAge && container.time.ageOf(entry.atMs) > retention.ms) ||
          (length > 0 && (await headOf(segment)) >= from + length)
        )
          state.start = Math.max(state.start, end)
        else if (length > 0) {
          if (heads.get(segment)! > from && (kind === Kind.run || kind === Kind.split))
            state.start = Math.max(state.start, (await retainedRecords(log, entry))[0]?.offset ?? end)
          this.#oldest = { offset: entry.offset, segment, from }
          return false
        } else {
          // An entry without events goes when the next one with events does.
          const oldest = this.#oldest
          const isKept =
            oldest !== undefined && oldest.offset >= end && (await headOf(oldest.segment)) <= oldest.from
          if (goesByAge || isKept) return false
        }
      }
    return true
  }

  /** Finds where the entries before an offset end, and notes their events as removed. */
  async #cutBefore(entries: EntryLog, offset: number): Promise<Cut> {
    const cut: Cut = { name: entries.segment.name, offset: entries.segment.startOffset, removed: new Map() }
    for await (const page of entries.pages(cut.offset))
      for (const entry of page) {
        const { kind, segment, from, length, isAhead } = entry
        if (entry.offset + entry.count > offset) return cut
        if (kind === Kind.finished) cut.removed.set(segment, -1)
        else if (length > 0 && !isAhead) cut.removed.set(segment, from + length)
        cut.offset = entry.end
      }
    return cut
  }

  /** The snapshot comes first, because the entries before it are needed until it is stored. */
  async #cut(cuts: readonly Cut[], obsoleteBase?: string): Promise<void> {
    const log = this.#log
    const { container, state } = log
    for (const { removed } of cuts)
      for (const [segment, offset] of removed) state.removed.set(segment, offset)
    log.snapshot()
    for (const { name, offset } of cuts) container.submit({ kind: 'truncate', name, offset })
    if (obsoleteBase !== undefined)
      container.submit({ kind: 'delete', name: obsoleteBase, type: 'stream', mustBeEmpty: false })
    await log.durable()
  }

  async #truncateStream(): Promise<void> {
    const log = this.#log
    const { state, container, limits, topic } = log
    const waitMs = limits.compaction?.tombstoneMs ?? 0
    if (state.aging === undefined && state.removed.size > 0) {
      state.aging = { sinceMs: container.time.now(), removed: state.removed }
      state.removed = new Map()
      log.snapshot()
      await log.durable()
    }
    if (state.aging === undefined || container.time.ageOf(state.aging.sinceMs) < waitMs) return
    const { scope, stream, id } = topic
    await log.site.topics('truncate', { scope, stream, id, offsets: state.aging.removed })
    state.aging = undefined
  }

  async #isDue({
    dirtyRatio,
    lagMs,
    segment,
    tombstoneMs,
  }: NonNullable<Limits['compaction']>): Promise<boolean> {
    const log = this.#log
    const { state, container } = log
    const { base } = state
    if (base?.tombstoneMs !== undefined && container.time.ageOf(base.tombstoneMs) > tombstoneMs) return true
    const [from, until] = this.#dirtyRange()
    const [first] = (await readBatches(log, { from, until, bytesMax: 0, atLeastOne: true })).entries
    if (first === undefined) return false
    const ageMs = container.time.ageOf(first.atMs)
    const dirty = state.size - (base?.size ?? 0)
    const clean = log.base === undefined ? 0 : log.base.segment.length - log.base.segment.startOffset
    const isWorthIt = dirty >= dirtyRatio * (dirty + clean) && (dirty >= segment.bytes || ageMs >= segment.ms)
    return ageMs >= lagMs.min && (isWorthIt || ageMs >= lagMs.max)
  }

  #dirtyRange(): [from: number, until: number] {
    const { state, visible } = this.#log
    return [Math.max(state.start, state.base?.to ?? 0), Math.min(visible.stable, state.copiedTo)]
  }

  async #compact({ lagMs, tombstoneMs }: NonNullable<Limits['compaction']>): Promise<void> {
    const log = this.#log
    const { state, container } = log
    const [dirtyFrom, dirtyUntil] = this.#dirtyRange()
    const latest = new Map<string, number>()
    let [to, size, keyBytes] = [dirtyFrom, state.base?.size ?? 0, 0]
    for await (const { entry, records } of this.#committed(dirtyFrom, dirtyUntil)) {
      if (keyBytes > KEYS_BYTES_MAX || container.time.ageOf(entry.atMs) < lagMs.min) break
      for (const { key, offset } of records) {
        const known = latest.size
        if (key !== null && latest.set(key.toString('latin1'), offset).size > known)
          keyBytes += KEY_BYTES + key.length
      }
      ;[to, size] = [entry.offset + entry.count, entry.size]
    }

    const slot = state.base?.slot === 0 ? 1 : 0
    const writer = new BaseWriter(log, slot)
    const nowMs = container.time.now()
    for await (const { entry, records } of this.#committed(state.start, to)) {
      const sinceMs = entry.offset < dirtyFrom && entry.mark > 0 ? entry.mark : nowMs
      const keepsTombstones = sinceMs === nowMs || container.time.ageOf(sinceMs) <= tombstoneMs
      const survives = ({ key, value, offset }: KafkaRecord): boolean =>
        key === null ||
        ((latest.get(key.toString('latin1')) ?? offset) === offset && (value !== null || keepsTombstones))
      await writer.add(entry, records.filter(survives), sinceMs)
    }
    await writer.flush()
    await log.durable()

    await this.#turns.run(async () => {
      const cut = await this.#cutBefore(log.entries, to)
      const old = log.base?.segment.name
      state.base = { slot, to, size, tombstoneMs: writer.tombstoneMs }
      log.base = writer.entries
      await this.#cut([cut], old)
    })
  }

  /** Yields every entry, but only committed records that are after the log start. */
  async *#committed(first: number, until: number): AsyncGenerator<{ entry: Entry; records: KafkaRecord[] }> {
    const log = this.#log
    const { state } = log
    for (let from = first; (from = Math.max(from, state.start)) < until; ) {
      const { entries, batches, end } = await readBatches(log, {
        from,
        until,
        bytesMax: READ_BYTES,
        atLeastOne: true,
      })
      for (const [nth, batch] of batches.entries()) {
        const records = state.isCommitted(headerOf(batch)) ? decodeRecords(batch) : []
        yield { entry: entries[nth]!, records: records.filter(({ offset }) => offset >= state.start) }
      }
      from = end
      await nextLoopIteration(log.site.host.clock)
    }
  }
}

/**
 * Writes surviving records as batches without producers. Together the batches cover every offset, so that a consumer's position
 * reaches the end even if the last records are gone.
 */
class BaseWriter {
  readonly entries: EntryLog
  /** See `Base`. */
  tombstoneMs: number | undefined
  readonly #log: OrderLog
  #written = 0
  #timestampMax = -1
  #pending:
    | {
        offset: number
        end: number
        records: KafkaRecord[]
        bytes: number
        firstMs: number
        atMs: number
        mark: number
      }
    | undefined

  constructor(log: OrderLog, slot: 0 | 1) {
    const { container } = log
    const name = log.nameOf(`base${slot}`)
    if (log.isOver) throw log.signal.reason
    // An interrupted compaction leaves it behind.
    container.submit({ kind: 'delete', name, type: 'stream', mustBeEmpty: false })
    container.submit({ kind: 'create', name, type: 'stream', attributes: [] })
    this.#log = log
    this.entries = log.openBase(slot)
  }

  /** `sinceMs` is when the records were first compacted. A batch has one such time for all its tombstones. */
  async add({ offset, count, atMs }: Entry, records: readonly KafkaRecord[], sinceMs: number): Promise<void> {
    const mark = records.some(({ key, value }) => key !== null && value === null) ? sinceMs : 0
    const last = this.#pending
    const isApart =
      last !== undefined &&
      records.length > 0 &&
      (last.bytes >= BATCH_BYTES ||
        (mark > 0 && last.mark > 0 && mark !== last.mark) ||
        atMs - last.firstMs > this.#log.limits.retention.ms / 10)
    if (isApart || offset + count - (last?.offset ?? offset) > 2 ** 30) await this.flush()
    const pending = (this.#pending ??= { offset, end: 0, records: [], bytes: 0, firstMs: atMs, atMs, mark })
    Object.assign(pending, {
      end: offset + count,
      atMs: Math.max(pending.atMs, atMs),
      mark: pending.mark || mark,
    })
    for (const { offset: own, timestamp, key, value, headers } of records) {
      // A view would keep all that was read with it.
      const copy = (bytes: Buffer | null): Buffer | null => {
        pending.bytes += 8 + (bytes?.length ?? 0)
        return bytes && Buffer.from(bytes)
      }
      const copies = headers.map((one) => ({ key: copy(one.key)!, value: copy(one.value) }))
      pending.records.push({ offset: own, timestamp, key: copy(key), value: copy(value), headers: copies })
    }
  }

  async flush(): Promise<void> {
    if (this.#pending === undefined) return
    const { offset, end, records, atMs, mark } = this.#pending
    const { container, site } = this.#log
    const body = encodeBatch(records, { baseOffset: offset, count: end - offset })
    this.#pending = undefined
    this.#timestampMax = Math.max(this.#timestampMax, headerOf(body).maxTimestamp)
    if (mark > 0) this.tombstoneMs = Math.min(this.tombstoneMs ?? mark, mark)
    const about = {
      kind: Kind.whole,
      offset,
      count: end - offset,
      timestampMax: this.#timestampMax,
      atMs,
      mark,
      body,
    }
    const request = this.entries.requestFor(
      { ...about, size: 0, segment: 0n, from: 0, length: 0, isAhead: false },
      end - this.#written,
    )
    if (request.length > APPEND_BYTES_MAX || site.store.isDiskFull || 'refused' in container.submit(request))
      throw new Error(`Cannot store a compacted batch of ${request.length} bytes`)
    this.#written = end
    const { length, durableLength } = this.entries.segment
    if (length - durableLength > 4 * READ_BYTES) await this.#log.durable()
  }
}
