/** Reads the committed records that jobs stand for, and keeps them until they are delivered. */
import { firstIndexWhere } from '../../base/collections/binary-search.ts'
import { LruCache } from '../../base/collections/lru.ts'
import { decodeRecords, headerOf, type KafkaRecord } from '../../protocol/kafka/batch.ts'
import { Code, isKafkaError } from '../../protocol/kafka/errors.ts'
import { packedBytesOf } from '../../protocol/segment/envelope.ts'
import { Kind } from '../partition/entries.ts'
import type { Partition } from '../partition/partition.ts'
import { type Read, readBatches } from '../partition/reader.ts'
import type { Job } from './jobs.ts'

const CACHE_BYTES = 32 * 1024 * 1024
/** The heap of a decoded record, and of each of its headers, besides their bytes. */
const RECORD_BYTES = 300

type OffsetRange = readonly [from: number, to: number]

export interface CommittedRecords {
  /** Whole batches, so the first may be before the offset that was asked for. */
  readonly records: readonly KafkaRecord[]
  /** The offset after them. */
  readonly end: number
  /** The offsets before `end` whose records were truncated or lost. */
  readonly lost?: readonly OffsetRange[]
}

/** Reads at least one batch, unless the log start has passed `from`. That offset must be before the last stable one. */
export async function readCommitted(
  partition: Partition,
  from: number,
  bytesMax: number,
): Promise<CommittedRecords> {
  const { log, cleaner } = partition
  const { state } = log
  while (from >= state.start) {
    const { base, start } = state
    const read = await readBatches(log, {
      from,
      until: log.visible.stable,
      bytesMax,
      atLeastOne: true,
    }).catch((error: unknown) => {
      if (!isKafkaError(error, Code.OFFSET_OUT_OF_RANGE)) throw error
    })
    if (read?.isTruncated === true) await cleaner.trim()
    // The cleaner may have forgotten aborted transactions that these batches belong to.
    if (read === undefined || state.base !== base || state.start !== start) continue
    const committed = read.batches.filter((batch) => state.isCommitted(headerOf(batch)))
    // `flatMap` is several times slower.
    const records: KafkaRecord[] = []
    for (const batch of committed) for (const record of decodeRecords(batch)) records.push(record)
    return { records, end: read.end, lost: lostIn(read, from, records) }
  }
  return { records: [], end: from }
}

/** Markers, aborted records, compaction and promotions also leave offsets without a record. Those were never jobs. */
function lostIn({ entries }: Read, from: number, records: readonly KafkaRecord[]): OffsetRange[] {
  const [first] = entries
  // A read passes over leading entries that have lost all their events.
  const lost: OffsetRange[] =
    first && first.offset > from && first.kind !== Kind.compacted ? [[from, first.offset]] : []
  const indexOf = (offset: number): number =>
    firstIndexWhere(records.length, (nth) => records[nth]!.offset >= offset)
  for (const { kind, offset, count, body } of entries) {
    const isHole = kind === Kind.truncated || (kind === Kind.lost && body.length === 0)
    if (!isHole && kind !== Kind.run && kind !== Kind.split) continue
    const [start, end] = [indexOf(offset), indexOf(offset + count)]
    if (end - start === count) continue
    let next = offset
    for (const record of [...records.slice(start, end), { offset: offset + count }]) {
      if (record.offset > next) lost.push([next, record.offset])
      next = record.offset + 1
    }
  }
  return lost
}

export function findRecord(records: readonly KafkaRecord[], offset: number): KafkaRecord | undefined {
  // Most reads have no gaps.
  const guess = records[offset - (records[0]?.offset ?? offset)]
  if (guess?.offset === offset) return guess
  const record = records[firstIndexWhere(records.length, (nth) => records[nth]!.offset >= offset)]
  return record?.offset === offset ? record : undefined
}

/** Shared by all queues of a node. The records of one read share their buffers, so they are evicted together. */
export class RecordCache {
  readonly #reads = new LruCache<number, { readonly records: readonly KafkaRecord[]; jobs: number }>(
    CACHE_BYTES,
  )
  #lastId = 0

  add(records: readonly KafkaRecord[], jobs: readonly Job[]): void {
    if (jobs.length === 0) return
    const id = ++this.#lastId
    for (const job of jobs) {
      this.release(job)
      job.cachedIn = id
    }
    const bytes = records.reduce(
      (sum, one) => sum + packedBytesOf(one) + RECORD_BYTES * (1 + one.headers.length),
      0,
    )
    this.#reads.set(id, { records, jobs: jobs.length }, bytes)
  }

  get({ cachedIn, offset }: Job): KafkaRecord | undefined {
    const read = this.#reads.peek(cachedIn)
    return read && findRecord(read.records, offset)
  }

  /** Frees a read after its last job, so that most records die young. */
  release(job: Job): void {
    if (job.cachedIn === 0) return
    const read = this.#reads.peek(job.cachedIn)
    if (read !== undefined && --read.jobs === 0) this.#reads.delete(job.cachedIn)
    job.cachedIn = 0
  }
}
