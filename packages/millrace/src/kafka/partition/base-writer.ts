/**
 * Writes the records that survive a compaction, as batches without producers. Together the batches cover every offset, so that a
 * consumer's position reaches the end even if the last records are gone.
 */
import { encodeBatch, headerOf, type KafkaRecord } from '../../protocol/kafka/batch.ts'
import { BASE_ID_ATTRIBUTE } from '../../protocol/kafka/mirrors.ts'
import { ARCHIVE_AFTER, KEEP_LOCAL } from '../../protocol/segment/segment-attributes.ts'
import { APPEND_BYTES_MAX } from '../../segment-store/limits.ts'
import { type EntryLog, Kind } from './entries.ts'
import type { OrderLog } from './order-log.ts'

const BATCH_BYTES = 64 * 1024
/** A record's offset is a 32-bit difference from that of its batch. */
const BATCH_OFFSETS_MAX = 2 ** 30
const IN_FLIGHT_BYTES_MAX = 4 * 1024 * 1024

export class BaseWriter {
  readonly entries: EntryLog
  /** See `Base`. */
  readonly id: number
  tombstoneMs: number | undefined
  readonly #log: OrderLog
  /** The offset at which the next batch begins. */
  #offset = 0
  #timestampMax = -1
  /** `mark` is when the batch's tombstones were first compacted, or 0 without any. */
  #batch = { records: [] as KafkaRecord[], bytes: 0, atMs: 0, mark: 0 }

  constructor(log: OrderLog, slot: 0 | 1) {
    const { container } = log
    const name = log.nameOf(`base${slot}`)
    if (log.isOver) throw log.signal.reason
    const attributes = [...log.entries.segment.attributes]
      .filter(([id]) => id === ARCHIVE_AFTER || id === KEEP_LOCAL)
      .map(([id, value]) => ({ id, value }))
    // Each compaction ends with a snapshot, so no two bases get the same position.
    this.id = log.position
    attributes.push({ id: BASE_ID_ATTRIBUTE, value: this.id })
    // An interrupted compaction leaves it behind.
    container.submit({ kind: 'delete', name, type: 'stream', mustBeEmpty: false })
    container.submit({ kind: 'create', name, type: 'stream', attributes })
    this.#log = log
    this.entries = log.openBase(slot)
  }

  /** The records arrived at `atMs`, and were first compacted at `sinceMs`. */
  async add(
    records: readonly KafkaRecord[],
    { atMs, sinceMs }: { readonly atMs: number; readonly sinceMs: number },
  ): Promise<void> {
    // A batch expires with its newest record. The periods are fixed, or each compaction could add later records to it.
    const periodOf = (ms: number): number => Math.floor(ms / (1 + this.#log.limits.retention.ms / 10))
    for (const { offset, timestamp, key, value, headers } of records) {
      const mark = key !== null && value === null ? sinceMs : 0
      const last = this.#batch
      const isApart =
        last.bytes >= BATCH_BYTES ||
        (mark > 0 && last.mark > 0 && mark !== last.mark) ||
        (last.records.length > 0 && periodOf(atMs) !== periodOf(last.atMs))
      if (isApart || offset - this.#offset >= BATCH_OFFSETS_MAX) await this.flush(offset)
      const batch = this.#batch
      // A view would keep all that was read with it.
      const copy = (bytes: Buffer | null): Buffer | null => {
        batch.bytes += 8 + (bytes?.length ?? 0)
        return bytes && Buffer.from(bytes)
      }
      const copies = headers.map((one) => ({ key: copy(one.key)!, value: copy(one.value) }))
      batch.records.push({ offset, timestamp, key: copy(key), value: copy(value), headers: copies })
      batch.atMs = Math.max(batch.atMs, atMs)
      batch.mark ||= mark
    }
  }

  /** Writes batches for all offsets before `until`. */
  async flush(until: number): Promise<void> {
    const { container, env, state } = this.#log
    while (this.#offset < until) {
      const { records, atMs, mark } = this.#batch
      const offset = this.#offset
      const end = Math.min(until, offset + BATCH_OFFSETS_MAX)
      // A consumer would get an error after a batch that ends inside a gap.
      const count = (state.gapAround(end) ?? end) - offset
      const body = encodeBatch(records, { baseOffset: offset, count })
      this.#batch = { records: [], bytes: 0, atMs: 0, mark: 0 }
      this.#offset += count
      this.#timestampMax = Math.max(this.#timestampMax, headerOf(body).maxTimestamp)
      if (mark > 0) this.tombstoneMs = Math.min(this.tombstoneMs ?? mark, mark)
      const batch = { kind: Kind.whole, offset, count, timestampMax: this.#timestampMax, atMs, mark, body }
      const request = this.entries.requestFor({
        ...batch,
        size: 0,
        segment: 0n,
        from: 0,
        length: 0,
        isAhead: false,
      })
      if (request.length > APPEND_BYTES_MAX || env.store.isDiskFull || 'refused' in container.submit(request))
        throw new Error(`Cannot store a compacted batch of ${request.length} bytes`)
    }
    const { length, durableLength } = this.entries.segment
    if (length - durableLength > IN_FLIGHT_BYTES_MAX) await this.#log.durable()
  }
}
