/** What the machine and the processes did during a measurement, and whether a latency from that time can be believed. */
import { readFileSync } from 'node:fs'
import type { Collections, Usage } from '../interop/servers/process-usage.ts'

/** Above this share of the cores, a latency mostly shows how long threads wait for one. */
const BUSY_SHARE_MAX = 0.75

export interface ProcessActivity {
  readonly cpuSeconds: number
  /** The time in which a thread could have run but had no core, summed over the threads. */
  readonly waitSeconds: number
  /** Only for Node processes. */
  readonly collections?: Collections | undefined
}

export interface Activity {
  /** The share of all cores that was in use, by any process: from 0 to 1. */
  readonly busyShare: number
  readonly server?: ProcessActivity | undefined
  readonly client?: ProcessActivity | undefined
}

/** Returns a function that tells the activity since this call. */
export function watchActivity(processes: { server?(): Usage; client?(): Usage } = {}): () => Activity {
  const look = () => ({
    stat: readFileSync('/proc/stat', 'utf8'),
    server: processes.server?.(),
    client: processes.client?.(),
  })
  const before = look()
  return () => {
    const after = look()
    return {
      busyShare: busyShareBetween(before.stat, after.stat),
      server: before.server && between(before.server, after.server!),
      client: before.client && between(before.client, after.client!),
    }
  }
}

/** Takes two versions of `/proc/stat`. A core that waits for the disk is free. One that the hypervisor has taken is not. */
export function busyShareBetween(before: string, after: string): number {
  // The later fields count the time of guests again.
  const ticksIn = (stat: string): number[] => stat.split(/\s+/, 9).slice(1).map(Number)
  const earlier = ticksIn(before)
  const ticks = ticksIn(after).map((count, field) => count - earlier[field]!)
  const [, , , idle = 0, waitingForDisk = 0] = ticks
  const total = ticks.reduce((sum, count) => sum + count)
  return total === 0 ? 0 : (total - idle - waitingForDisk) / total
}

function between(before: Usage, after: Usage): ProcessActivity {
  const [from, to] = [before.collections, after.collections]
  return {
    cpuSeconds: after.cpuSeconds - before.cpuSeconds,
    // A thread that ends takes its time out of the sum.
    waitSeconds: Math.max(0, after.waitSeconds - before.waitSeconds),
    collections: from &&
      to && {
        young: to.young - from.young,
        incremental: to.incremental - from.incremental,
        full: to.full - from.full,
      },
  }
}

export function describeActivity({ busyShare, ...processes }: Activity): string {
  const described = Object.entries(processes).flatMap(([name, activity]) => {
    if (activity === undefined) return []
    const { waitSeconds, collections } = activity
    const collected =
      collections === undefined
        ? ''
        : `, collections: ${collections.young} young, ${collections.incremental} incremental, ${collections.full} full`
    return `${name} waited ${waitSeconds.toFixed(2)} s for a core${collected}`
  })
  return [`cores ${Math.round(100 * busyShare)}% busy`, ...described].join('; ')
}

/** One measured value. */
export interface Sample {
  readonly value: number
  /** Why the value neither meets nor misses a target. */
  readonly void?: string | undefined
}

/** Why a latency from this time is void, if it is. Older sessions have recorded no activity. */
export function voidReasonOf(activity: Activity | undefined): string | undefined {
  if (activity === undefined || activity.busyShare <= BUSY_SHARE_MAX) return undefined
  return `the machine used ${Math.ceil(100 * activity.busyShare)}% of its cores`
}

export function latency(value: number, activity: Activity | undefined): Sample {
  return { value, void: voidReasonOf(activity) }
}

export function sampleOf(given: Sample | number): Sample {
  return typeof given === 'number' ? { value: given } : given
}

/** Void if either side is. */
export function ratioOf(one: Sample | number, other: Sample | number): Sample {
  const [above, below] = [sampleOf(one), sampleOf(other)]
  return { value: above.value / below.value, void: above.void ?? below.void }
}

/** Leaves out the void samples. If they are half or more, the rest is no fair selection, so the result is void. */
export function summarize(
  given: readonly (Sample | number)[],
  combine: (values: readonly number[]) => number = median,
): Sample & { readonly values: readonly number[] } {
  const samples = given.map(sampleOf)
  const valid = samples.filter((sample) => sample.void === undefined)
  const reason = 2 * valid.length > samples.length ? undefined : samples.find((sample) => sample.void)?.void
  const values = (reason === undefined ? valid : samples).map(({ value }) => value)
  return { value: combine(values), values, ...(reason !== undefined && { void: reason }) }
}

export function median(values: readonly number[]): number {
  const sorted = values.toSorted((one, two) => one - two)
  const middle = sorted.length >> 1
  if (sorted.length === 0) return Number.NaN
  return sorted.length % 2 === 1 ? sorted[middle]! : (sorted[middle - 1]! + sorted[middle]!) / 2
}
