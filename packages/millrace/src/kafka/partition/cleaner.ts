/**
 * Removes records from a partition: by retention, by DeleteRecords and by compaction. The stream's head and the log start
 * follow each other. Compaction rewrites the order log into a base, and never the stream.
 */
import { Mutex } from '../../base/concurrency/mutex.ts'
import { nextLoopIteration } from '../../base/concurrency/waiting.ts'
import { decodeRecords, headerOf, type KafkaRecord } from '../../protocol/kafka/batch.ts'
import { BaseWriter } from './base-writer.ts'
import { batchBytesOf, type Entry, type EntryLog, Kind, TruncatedError } from './entries.ts'
import type { Limits } from './limits.ts'
import type { OrderLog } from './order-log.ts'
import { readBatches, retainedRecords } from './reader.ts'

/** The memory for the keys of one compaction. More keys take several. */
const KEYS_BYTES_MAX = 32 * 1024 * 1024
const KEY_BYTES = 80
/** A mirror that takes no cut for this long is not waited for. */
const MIRROR_MS = 10_000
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
  /** The first entry that was last found to have events in the stream. No entry before `position` has any. */
  #oldest: { readonly position: number } & Partial<Pick<Entry, 'offset' | 'segment' | 'from'>> = {
    position: 0,
  }
  /** The last entry that was found to be older than `min.compaction.lag.ms`. */
  #aged = { end: 0, size: 0 }

  constructor(log: OrderLog) {
    this.#log = log
    this.#trimmed = { start: log.state.start, until: 0 }
  }

  /** Moves the log start to the offset, and as far as retention and the stream's head demand. Resolves when that is durable. */
  trim(offset = 0): Promise<void> {
    return this.#turns.run(async () => {
      if (offset > 0) this.#log.requireWritable()
      await this.#trim(offset).catch((error: unknown) => {
        // The controller truncates a copy too.
        if (!this.#log.isCopy || !(error instanceof TruncatedError)) throw error
      })
    })
  }

  /** Call periodically. */
  async run(): Promise<void> {
    const log = this.#log
    log.state.expire((atMs) => log.container.time.ageOf(atMs))
    log.chargeProducers()
    await this.trim()
    if (log.isCopy) return
    const { compaction } = log.limits
    const mayCompact = compaction !== undefined && !log.env.store.isDiskFull
    if (mayCompact && (await this.#turns.run(() => this.#isDue(compaction)))) await this.#compact(compaction)
    await this.#turns.run(() => this.#truncateStream())
  }

  /** About the bytes of the batches that are retained. */
  size(): Promise<number> {
    const { entries, state } = this.#log
    return this.#turns.run(async () => {
      for await (const page of entries.pages(entries.segment.startOffset)) {
        const first = page.find(({ count }) => count > 0)
        if (first !== undefined) return this.#baseBytes + state.size - first.size + batchBytesOf(first)
      }
      return this.#baseBytes
    })
  }

  get #baseBytes(): number {
    const { length = 0, startOffset = 0 } = this.#log.base?.segment ?? {}
    return length - startOffset
  }

  async #trim(offset: number): Promise<void> {
    const log = this.#log
    const { state } = log
    state.start = Math.max(state.start, offset)
    if (log.limits.isDeleting) {
      // The stream's own policy expires events, and it may wait for reader groups.
      const hasEvents = log.limits.hasEvents && (await this.#followHead())
      if (log.base === undefined || (await this.#expire(log.base, { byAge: true })))
        await this.#expire(log.entries, { byAge: !hasEvents })
    }
    const until = Math.min(state.start, state.copiedTo, log.visible.stable)
    if (state.start === this.#trimmed.start && until === this.#trimmed.until) return
    const trimmed = { start: state.start, until }
    const all = log.base === undefined ? [log.entries] : [log.base, log.entries]
    await this.#cut(await Promise.all(all.map((entries) => this.#cutBefore(entries, until))))
    this.#trimmed = trimmed
  }

  /**
   * Raises the log start past the entries whose events are truncated. An entry without events goes when the next one with events
   * does. Returns whether the stream may still have events of the partition.
   */
  async #followHead(): Promise<boolean> {
    const log = this.#log
    const { state, entries } = log
    const heads = new Map<bigint, number>()
    const headOf = async (segment: bigint): Promise<number> => {
      if (!heads.has(segment)) heads.set(segment, (await log.source.state(segment))?.startOffset ?? Infinity)
      return heads.get(segment)!
    }
    // An idle partition then reads nothing, although its oldest entries may be in the archive.
    const oldest = this.#oldest
    // Compacted entries may stay for a mirror. Their events are truncated although the base has their records.
    const compacted = state.base?.to ?? 0
    const isKnown = oldest.segment !== undefined && oldest.offset! >= Math.max(state.start, compacted)
    if (isKnown && (await headOf(oldest.segment)) <= oldest.from!) return true
    for await (const page of entries.pages(Math.max(oldest.position, entries.positionOf(state.start)))) {
      for (const entry of page) {
        const { kind, offset, segment, from, length, position } = entry
        const end = kind === Kind.copied ? entry.mark : offset + entry.count
        // Events that never got offsets must not take retained records with them.
        const isLoss = kind === Kind.truncated && offset === state.start
        if ((length === 0 && !isLoss) || end <= Math.max(state.start, compacted)) continue
        if (end > log.visible.stable) return true
        const head = isLoss ? Infinity : await headOf(segment)
        if (head >= from + length) {
          state.start = Math.max(state.start, end)
          continue
        }
        if (head > from && (kind === Kind.run || kind === Kind.split))
          state.start = Math.max(state.start, (await retainedRecords(log, entry))[0]?.offset ?? end)
        this.#oldest = { position, offset: end - 1, segment, from: Math.max(from, head) }
        return true
      }
      this.#oldest = { position: page.at(-1)!.end }
    }
    return false
  }

  /** Raises the log start past the entries that exceed a limit of retention. Returns whether all do. */
  async #expire(entries: EntryLog, { byAge }: { readonly byAge: boolean }): Promise<boolean> {
    const log = this.#log
    const { state, container } = log
    const { bytes, ms } = log.limits.retention
    if (bytes === Infinity && (ms === Infinity || !byAge)) return false
    for await (const page of entries.pages(entries.positionOf(state.start)))
      for (const entry of page) {
        const end = entry.offset + entry.count
        if (entry.count === 0 || end <= state.start) continue
        const bytesAfter =
          entries === log.base
            ? state.size - state.base!.size + entries.segment.length - entry.end
            : state.size - entry.size
        const isOver = bytesAfter >= Math.max(bytes, 1) || (byAge && container.time.ageOf(entry.atMs) > ms)
        if (!isOver || end > log.visible.stable) return false
        state.start = end
      }
    return true
  }

  /** Finds where the entries before an offset end, and notes their events as removed. */
  async #cutBefore(entries: EntryLog, offset: number): Promise<Cut> {
    const { start } = this.#log.state.promoted
    const cut: Cut = { name: entries.segment.name, offset: entries.segment.startOffset, removed: new Map() }
    for await (const page of entries.pages(cut.offset))
      for (const entry of page) {
        const { kind, segment, from, length, isAhead } = entry
        if (entry.offset + entry.count > offset) return cut
        cut.offset = entry.end
        // The log start of a former source only hides records.
        if (start > 0 && entry.offset + entry.count <= start) continue
        if (kind === Kind.finished) cut.removed.set(segment, -1)
        else if (length > 0 && !isAhead) cut.removed.set(segment, from + length)
      }
    return cut
  }

  /** The snapshot comes first, because the entries before it are needed until it is stored. A copy keeps its last snapshot. */
  async #cut(cuts: readonly Cut[], obsoleteBase?: string): Promise<void> {
    const log = this.#log
    const { container, state } = log
    if (log.isCopy) {
      const { name, offset } = cuts.at(-1)!
      container.submit({ kind: 'truncate', name, offset: Math.min(offset, log.snapshotAt ?? 0) })
      return log.durable()
    }
    for (const { removed } of cuts)
      for (const [segment, offset] of removed) state.removed.set(segment, offset)
    log.snapshot()
    // A mirror that has to skip entries cannot serve the partition for a moment. The next cut removes what stays.
    const [mirrored] = log.cuts.filter(({ atMs }) => log.env.host.clock.monotonicMs() - atMs < MIRROR_MS)
    for (const { name, offset } of cuts) {
      const limit = name === log.entries.segment.name ? mirrored?.position : undefined
      container.submit({ kind: 'truncate', name, offset: Math.min(offset, limit ?? offset) })
    }
    if (obsoleteBase !== undefined)
      container.submit({ kind: 'delete', name: obsoleteBase, type: 'stream', mustBeEmpty: false })
    await log.durable()
  }

  async #truncateStream(): Promise<void> {
    const log = this.#log
    const { state, container, limits, topic } = log
    const waitMs = limits.compaction?.tombstoneMs ?? 0
    const { scope, stream, id } = topic
    while (state.aging !== undefined || state.removed.size > 0) {
      if (state.aging === undefined) {
        state.aging = { sinceMs: container.time.now(), removed: state.removed }
        state.removed = new Map()
        log.snapshot()
        await log.durable()
      }
      const { sinceMs, removed: offsets } = state.aging
      if (container.time.ageOf(sinceMs) < waitMs) return
      if (!(await log.env.topics('truncate', { scope, stream, id, offsets })).isDone) return
      state.aging = undefined
    }
  }

  async #isDue({
    dirtyRatio,
    lagMs,
    segment,
    tombstoneMs,
  }: NonNullable<Limits['compaction']>): Promise<boolean> {
    const log = this.#log
    const { state, container, entries } = log
    const { base } = state
    const [from, until] = this.#dirtyRange()
    if (from > until) return false
    if (base?.tombstoneMs !== undefined && container.time.ageOf(base.tombstoneMs) > tombstoneMs) return true
    if (from === until) return false
    for await (const page of entries.pages(entries.segment.startOffset)) {
      const first = page.find(({ offset, count }) => offset + count > from)
      if (first === undefined) continue
      const ageMs = container.time.ageOf(first.atMs)
      if (ageMs < lagMs.min) return false
      const before = first.size - batchBytesOf(first)
      const hasRolled = state.size - before >= segment.bytes || ageMs >= segment.ms
      const dirty = (await this.#sizeAtAge(lagMs.min)) - before
      return ageMs >= lagMs.max || (hasRolled && dirty >= dirtyRatio * (dirty + this.#baseBytes))
    }
    return false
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
      await writer.add(records.filter(survives), { atMs: entry.atMs, sinceMs })
    }
    await writer.flush(to)
    await log.durable()

    await this.#turns.run(async () => {
      const cut = await this.#cutBefore(log.entries, to)
      const old = log.base?.segment.name
      state.base = { slot, id: writer.id, to, size, tombstoneMs: writer.tombstoneMs }
      log.base = writer.entries
      await this.#cut([cut], old)
    })
  }

  /** Yields every entry, but only committed records that are after the log start. */
  async *#committed(first: number, until: number): AsyncGenerator<{ entry: Entry; records: KafkaRecord[] }> {
    const log = this.#log
    const { state } = log
    for (let from = first; (from = Math.max(from, state.start)) < until; ) {
      const range = { from, until, bytesMax: READ_BYTES, atLeastOne: true }
      const { entries, batches, end } = await readBatches(log, range).catch((error: unknown) => {
        // DeleteRecords has overtaken the read.
        if (log.isOver || state.start <= range.from) throw error
        return { entries: [], batches: [], end: state.start }
      })
      for (const [nth, batch] of batches.entries()) {
        const records = state.isCommitted(headerOf(batch)) ? decodeRecords(batch) : []
        yield { entry: entries[nth]!, records: records.filter(({ offset }) => offset >= state.start) }
      }
      from = end
      await nextLoopIteration(log.env.host.clock)
    }
  }
}
