/**
 * Writes the records that survive a compaction, as batches without producers. Each record keeps its offset, and its place
 * in its home. Together the batches cover every offset. See docs/formats/kafka.md.
 */
import { eventBytesOf } from '../../protocol/kafka/batch-events.ts'
import { encodeBatch, gzipBatch, headerOf, type KafkaRecord } from '../../protocol/kafka/batch.ts'
import { BASE_ID_ATTRIBUTE } from '../../protocol/kafka/mirrors.ts'
import { splitSegmentId } from '../../protocol/names.ts'
import { ARCHIVE_AFTER, KEEP_LOCAL } from '../../protocol/segment/segment-attributes.ts'
import { APPEND_BYTES_MAX } from '../../segment-store/limits.ts'
import {
  type Dropped,
  ENTRY_HEADER_BYTES,
  type Entry,
  type EntryLog,
  firstEntry,
  Kind,
  NO_BYTES,
  type Place,
} from '../partition/entries.ts'
import type { OrderLog } from '../partition/order-log.ts'
import type { PlacedRecord } from './places.ts'

const BATCH_BYTES = 64 * 1024
/** A record's offset is a 32-bit difference from that of its batch. */
const BATCH_OFFSETS_MAX = 2 ** 30
/** An entry's `length` has 32 bits. */
const BATCH_SPAN_MAX = 2 ** 31
const IN_FLIGHT_BYTES_MAX = 4 * 1024 * 1024

interface Batch extends Place {
  readonly records: KafkaRecord[]
  readonly gaps: number[]
  readonly isCompressed: boolean
  readonly atMs: number
  bytes: number
  /** When its tombstones were first compacted, or 0 without any. */
  tombstoneMs: number
}

export class BaseWriter {
  readonly entries: EntryLog
  /** See `Base`. */
  readonly id: number
  tombstoneMs: number | undefined
  /** The place of the last entry of the previous base. */
  inheritedEnd: Place | undefined
  readonly #log: OrderLog
  /** The offset at which the next batch begins. */
  #offset = 0
  #timestampMax = -1
  /** Where the last event has ended. */
  #tail: Place = { segment: 0n, from: 0 }
  #batch: Batch | undefined
  #dropped: Dropped = { home: 0, to: 0 }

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

  /** Keeps what earlier compactions have dropped. Call it first. */
  async inherit(base: EntryLog): Promise<void> {
    const position = Math.max(base.segment.startOffset, base.segment.length - ENTRY_HEADER_BYTES)
    const last = await firstEntry(base, position, ({ kind }) => kind === Kind.compacted)
    if (last?.kind === Kind.compacted) this.#dropped = last.dropped ?? this.#dropped
    this.inheritedEnd = last
  }

  /** Notes a tombstone that has expired. They expire in the order of their offsets. */
  drop({ segment, from }: Place): void {
    this.#dropped = { home: splitSegmentId(segment).number, to: from + eventBytesOf(-1) }
  }

  /** The records were first compacted at `sinceMs`. `atMs` keeps their arrival, which is part of the ids of jobs. */
  async add(
    records: readonly PlacedRecord[],
    {
      sinceMs,
      isCompressed,
      atMs = 0,
    }: { readonly sinceMs: number; readonly isCompressed: boolean; readonly atMs?: number },
  ): Promise<void> {
    for (const { record, segment, from } of records) {
      const { offset, timestamp, key, value, headers } = record
      const tombstoneMs = key !== null && value === null ? sinceMs : 0
      const last = this.#batch
      const isApart =
        last !== undefined &&
        (last.bytes >= BATCH_BYTES ||
          last.segment !== segment ||
          from - last.from >= BATCH_SPAN_MAX ||
          (isCompressed && !last.isCompressed) ||
          (tombstoneMs > 0 && last.tombstoneMs > 0 && tombstoneMs !== last.tombstoneMs))
      if (isApart) this.#flush()
      if (offset - this.#offset >= BATCH_OFFSETS_MAX) this.#skipTo(offset)
      const gap = this.#batch === undefined ? 0 : from - this.#tail.from
      this.#batch ??= {
        segment,
        from,
        records: [],
        gaps: [],
        isCompressed,
        atMs,
        bytes: 0,
        tombstoneMs: 0,
      }
      const batch = this.#batch
      // A view would keep all that was read with it.
      const copy = (bytes: Buffer | null): Buffer | null => {
        batch.bytes += 8 + (bytes?.length ?? 0)
        return bytes && Buffer.from(bytes)
      }
      const copies = headers.map((one) => ({ key: copy(one.key)!, value: copy(one.value) }))
      batch.records.push({ offset, timestamp, key: copy(key), value: copy(value), headers: copies })
      batch.gaps.push(gap)
      batch.tombstoneMs ||= tombstoneMs
      this.#tail = { segment, from: from + eventBytesOf(value?.length ?? -1) }
    }
    const { length, durableLength } = this.entries.segment
    if (length - durableLength > IN_FLIGHT_BYTES_MAX) await this.#log.durable()
  }

  /** The order log continues at this offset and place. Resolves when the base is durable. */
  finish(offset: number, { segment, from }: Place): Promise<void> {
    this.#skipTo(offset)
    this.#append({
      segment,
      from,
      length: 0,
      count: 0,
      body: NO_BYTES,
      tombstoneMs: 0,
      dropped: this.#dropped,
    })
    return this.#log.durable()
  }

  /** A batch ends with its last record, so a consumer gets a record wherever in the batch it begins. */
  #flush(): void {
    if (this.#batch === undefined) return
    const { segment, from, records, gaps, isCompressed, tombstoneMs, atMs } = this.#batch
    this.#batch = undefined
    const count = records.at(-1)!.offset + 1 - this.#offset
    const batch = encodeBatch(records, { baseOffset: this.#offset, count })
    const trailer = Buffer.alloc(gaps.some((gap) => gap > 0) ? 4 * gaps.length : 0)
    for (let at = 0; at < trailer.length; at += 4) trailer.writeUInt32BE(gaps[at / 4]!, at)
    this.#timestampMax = Math.max(this.#timestampMax, headerOf(batch).maxTimestamp)
    if (tombstoneMs > 0) this.tombstoneMs = Math.min(this.tombstoneMs ?? tombstoneMs, tombstoneMs)
    const body = Buffer.concat([isCompressed ? gzipBatch(batch) : batch, trailer])
    this.#append({ segment, from, length: this.#tail.from - from, count, tombstoneMs, body, atMs })
  }

  /** Covers the remaining offsets before `until` with empty batches. */
  #skipTo(until: number): void {
    this.#flush()
    while (this.#offset < until) {
      const end = Math.min(until, this.#offset + BATCH_OFFSETS_MAX)
      // A consumer would get an error after a batch that ends inside the gap of a forced promotion.
      const count = (this.#log.state.gapAround(end) ?? end) - this.#offset
      this.#append({
        ...this.#tail,
        length: 0,
        count,
        tombstoneMs: 0,
        body: encodeBatch([], { baseOffset: this.#offset, count }),
      })
    }
  }

  #append(
    entry: Pick<Entry, 'segment' | 'from' | 'length' | 'count' | 'body'> & {
      tombstoneMs: number
      dropped?: Dropped
      atMs?: number
    },
  ): void {
    const { container, env } = this.#log
    const request = this.entries.requestFor({
      size: 0,
      atMs: 0,
      ...entry,
      kind: Kind.compacted,
      offset: this.#offset,
      timestampMax: this.#timestampMax,
    })
    this.#offset += entry.count
    if (request.length > APPEND_BYTES_MAX || env.store.isDiskFull || 'refused' in container.submit(request))
      throw new Error(`Cannot store a compacted batch of ${request.length} bytes`)
  }
}
