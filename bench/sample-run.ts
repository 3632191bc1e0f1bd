/** Records of runs for tests. */
import type { Latencies } from './clients/latencies.ts'
import { WORKLOADS } from './clients/workload.ts'
import type { RunRecord } from './results.ts'

export function latencies(ms: number): Latencies {
  return { count: 1, p50: ms, p95: ms, p99: ms, p999: ms, max: ms }
}

export function run(
  what: Pick<RunRecord, 'workload' | 'target' | 'client' | 'pair'> & Partial<RunRecord>,
): RunRecord {
  return {
    record: 'run',
    durability: 'D2',
    parameters: WORKLOADS[what.workload].ts,
    load: 0,
    events: 1000,
    seconds: 1,
    eventsPerSecond: 1000,
    megabytesPerSecond: 0.1,
    ackMs: latencies(1),
    serverCpuSeconds: 1,
    serverCpuSecondsPerMillionEvents: 1,
    serverCpuSecondsPerGigabyte: 1,
    serverMiBPeak: 1,
    clientCpuSeconds: 1,
    clientMiBPeak: 1,
    ...what,
  }
}
