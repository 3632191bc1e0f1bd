/** What a broker counts for the metrics. It counts per request and per batch. */
import { Histogram } from '../base/collections/histogram.ts'
import type { ApiName } from '../protocol/kafka/codec.ts'

/** Of the partitions that this node leads. Bytes are those of batches, compressed as the producer has sent them. */
export class TopicTraffic {
  writtenRecords = 0
  writtenBytes = 0
  readRecords = 0
  readBytes = 0

  get isEmpty(): boolean {
    return this.writtenRecords + this.readRecords === 0
  }

  written(records: number, bytes: number): void {
    this.writtenRecords += records
    this.writtenBytes += bytes
  }

  read(records: number, bytes: number): void {
    this.readRecords += records
    this.readBytes += bytes
  }
}

export interface ApiCounts {
  readonly durations: Histogram
  /** By error code. */
  readonly errors: Map<number, number>
}

export class PortTraffic {
  connections = 0
  readonly apis: Map<ApiName, ApiCounts> = new Map()

  /** `response` is undefined if the request gets none. */
  answered(api: ApiName, response: object | undefined, ms: number): void {
    const counts = this.apis.getOrInsertComputed(api, () => ({
      durations: new Histogram(),
      errors: new Map(),
    }))
    counts.durations.record(ms)
    countErrors(response, counts.errors)
  }
}

/** A response has a code for each of its topics, partitions or groups. */
function countErrors(part: unknown, errors: Map<number, number>): void {
  if (typeof part !== 'object' || part === null || part instanceof Uint8Array) return
  const { errorCode = 0 } = part as { errorCode?: number }
  if (errorCode !== 0) errors.set(errorCode, (errors.get(errorCode) ?? 0) + 1)
  for (const child of Array.isArray(part) ? part : Object.values(part)) countErrors(child, errors)
}
