/** Reads the resource usage of processes from `/proc`. */
import { existsSync, readdirSync, readFileSync } from 'node:fs'
import { join } from 'node:path'
import { makeDirectory } from './directories.ts'

/** `/proc` reports CPU time in hundredths of a second on every architecture. */
const TICKS_PER_SECOND = 100
const KIB = 1024

/** Garbage collections of the main thread. */
export interface Collections {
  /** Scavenges of the young generation. */
  readonly young: number
  /** Pauses that start or continue the marking for a full collection. */
  readonly incremental: number
  readonly full: number
}

export interface Usage {
  readonly cpuSeconds: number
  readonly residentBytes: number
  /** The maximum since the start of the process. */
  readonly residentBytesPeak: number
  /** Voluntary context switches of all threads. */
  readonly wakeUps: number
  /** The time in which a thread could have run but had no core, summed over the threads that exist. */
  readonly waitSeconds: number
  /** The part of `cpuSeconds` that a JVM's compiler threads took. */
  readonly compilerSeconds: number
  /** Only for a single process that was started with `countCollections()`. */
  readonly collections?: Collections | undefined
}

let countsDirectory: string | undefined

/** Returns the option of `node` that makes a process count its collections. */
export function countCollections(): string {
  // In memory, because a write to the disk can wait for the server's fsyncs.
  countsDirectory ??= makeDirectory('millrace-collections', '/dev/shm')
  return `--import=${new URL(`count-collections.js?directory=${countsDirectory}`, import.meta.url).href}`
}

function collectionsOf(pid: number): Collections | undefined {
  const path = countsDirectory && join(countsDirectory, `${pid}`)
  if (path === undefined || !existsSync(path)) return undefined
  const [young = 0, incremental = 0, full = 0] = new Uint32Array(Uint8Array.from(readFileSync(path)).buffer)
  return { young, incremental, full }
}

/** The total usage of these processes. */
export function usageOf(pids: readonly number[]): Usage {
  const all = pids.map(usageOfOne)
  const sum = (field: Exclude<keyof Usage, 'collections'>): number =>
    all.reduce((total, usage) => total + usage[field], 0)
  return {
    cpuSeconds: sum('cpuSeconds'),
    residentBytes: sum('residentBytes'),
    residentBytesPeak: sum('residentBytesPeak'),
    wakeUps: sum('wakeUps'),
    waitSeconds: sum('waitSeconds'),
    compilerSeconds: sum('compilerSeconds'),
    collections: pids.length === 1 ? collectionsOf(pids[0]!) : undefined,
  }
}

function usageOfOne(pid: number): Usage {
  const status = readFileSync(`/proc/${pid}/status`, 'utf8')
  const stat = readFileSync(`/proc/${pid}/stat`, 'utf8')
  // The second field is the name in brackets, which may contain any character. The rest begins with the third field.
  const fields = stat.slice(stat.lastIndexOf(')') + 2).split(' ')
  let [wakeUps, waitNs, compilerNs] = [0, 0, 0]
  for (const thread of readdirSync(`/proc/${pid}/task`)) {
    const threadStatus = readThread(pid, thread, 'status')
    const [ran = 0, waited = 0] = readThread(pid, thread, 'schedstat').split(' ').map(Number)
    wakeUps += numberIn(threadStatus, 'voluntary_ctxt_switches')
    waitNs += waited
    if (/^Name:\s*C[12] Compiler/.test(threadStatus)) compilerNs += ran
  }
  return {
    cpuSeconds: (Number(fields[11]) + Number(fields[12])) / TICKS_PER_SECOND,
    residentBytes: numberIn(status, 'VmRSS') * KIB,
    residentBytesPeak: numberIn(status, 'VmHWM') * KIB,
    wakeUps,
    waitSeconds: waitNs / 1e9,
    compilerSeconds: compilerNs / 1e9,
  }
}

function readThread(pid: number, thread: string, file: string): string {
  try {
    return readFileSync(`/proc/${pid}/task/${thread}/${file}`, 'utf8')
  } catch {
    return '' // The thread has ended since the directory was listed.
  }
}

function numberIn(status: string, name: string): number {
  const match = new RegExp(`^${name}:\\s*(\\d+)`, 'm').exec(status)
  return match === null ? 0 : Number(match[1])
}
