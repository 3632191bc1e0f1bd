/** Reads the committed records that jobs stand for, and keeps them until they are delivered. */
import { firstIndexWhere } from '../../base/collections/binary-search.ts'
import { LruCache } from '../../base/collections/lru.ts'
import { decodeRecords, headerOf, type KafkaRecord } from '../../protocol/kafka/batch.ts'
import { Code, isKafkaError } from '../../protocol/kafka/errors.ts'
import { packedBytesOf } from '../../protocol/segment/envelope.ts'
import type { Partition } from '../partition/partition.ts'
import { readBatches } from '../partition/reader.ts'
import type { Job } from './jobs.ts'

const CACHE_BYTES = 32 * 1024 * 1024
/** The heap of a decoded record, and of each of its headers, besides their bytes. */
const RECORD_BYTES = 300

export interface CommittedRecords {
  /** Whole batches, so the first may be before the offset that was asked for. */
  readonly records: readonly KafkaRecord[]
  /** The offset after them. */
  readonly end: number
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
    return { records, end: read.end }
  }
  return { records: [], end: from }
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
