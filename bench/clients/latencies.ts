/** Percentiles of latencies, in milliseconds. */
import type { RecordableHistogram } from 'node:perf_hooks'

export interface Latencies {
  readonly count: number
  readonly p50: number
  readonly p95: number
  readonly p99: number
  readonly p999: number
  readonly max: number
}

/** Reads the percentiles from a histogram of microseconds. */
export function latenciesOf(histogram: RecordableHistogram): Latencies {
  const at = (percent: number): number => histogram.percentile(percent) / 1000
  return {
    count: histogram.count,
    p50: at(50),
    p95: at(95),
    p99: at(99),
    p999: at(99.9),
    max: histogram.max / 1000,
  }
}

/** Records a duration in whole microseconds, at least 1: the histogram accepts only positive integers. */
export function recordMs(histogram: RecordableHistogram, durationMs: number): void {
  histogram.record(Math.max(1, Math.round(durationMs * 1000)))
}
