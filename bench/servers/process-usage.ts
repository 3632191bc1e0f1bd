/** Reads the resource usage of processes from `/proc`. */
import { readdirSync, readFileSync } from 'node:fs'

/** `/proc` reports CPU time in hundredths of a second on every architecture. */
const TICKS_PER_SECOND = 100
const KIB = 1024

export interface Usage {
  readonly cpuSeconds: number
  readonly residentBytes: number
  /** The maximum since the start of the process. */
  readonly residentBytesPeak: number
  /** Voluntary context switches of all threads. */
  readonly wakeUps: number
}

/** The total usage of these processes. */
export function usageOf(pids: readonly number[]): Usage {
  const all = pids.map(usageOfOne)
  const sum = (field: keyof Usage): number => all.reduce((total, usage) => total + usage[field], 0)
  return {
    cpuSeconds: sum('cpuSeconds'),
    residentBytes: sum('residentBytes'),
    residentBytesPeak: sum('residentBytesPeak'),
    wakeUps: sum('wakeUps'),
  }
}

function usageOfOne(pid: number): Usage {
  const status = readFileSync(`/proc/${pid}/status`, 'utf8')
  const stat = readFileSync(`/proc/${pid}/stat`, 'utf8')
  // The second field is the name in brackets, which may contain any character. The rest begins with the third field.
  const fields = stat.slice(stat.lastIndexOf(')') + 2).split(' ')
  let wakeUps = 0
  for (const thread of readdirSync(`/proc/${pid}/task`))
    wakeUps += numberIn(readThread(pid, thread), 'voluntary_ctxt_switches')
  return {
    cpuSeconds: (Number(fields[11]) + Number(fields[12])) / TICKS_PER_SECOND,
    residentBytes: numberIn(status, 'VmRSS') * KIB,
    residentBytesPeak: numberIn(status, 'VmHWM') * KIB,
    wakeUps,
  }
}

function readThread(pid: number, thread: string): string {
  try {
    return readFileSync(`/proc/${pid}/task/${thread}/status`, 'utf8')
  } catch {
    return '' // The thread has ended since the directory was listed.
  }
}

function numberIn(status: string, name: string): number {
  const match = new RegExp(`^${name}:\\s*(\\d+)`, 'm').exec(status)
  return match === null ? 0 : Number(match[1])
}
