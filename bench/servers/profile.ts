/**
 * Records CPU profiles with V8's sampling profiler, through the inspector. As a program, prints the functions with the most self time:
 *
 *     node bench/servers/profile.ts FILE.cpuprofile [COUNT]
 */
import { readFileSync, writeFileSync } from 'node:fs'
import { basename } from 'node:path'
import type { Profiling } from '../../interop/servers/target.ts'

const SAMPLE_US = 200

export interface CpuProfile {
  readonly nodes: readonly {
    readonly id: number
    readonly callFrame: { readonly functionName: string; readonly url: string; readonly lineNumber: number }
  }[]
  readonly samples?: readonly number[]
  readonly timeDeltas?: readonly number[]
}

interface Session {
  call(this: void, method: string, params?: object): Promise<unknown>
  close(this: void): void
}

async function openSession(inspector: string): Promise<Session> {
  const socket = new WebSocket(inspector)
  await new Promise<void>((resolve, reject) => {
    socket.addEventListener('open', () => resolve())
    socket.addEventListener('error', () => reject(new Error(`No inspector answers at ${inspector}`)))
  })
  let last = 0
  const call = (method: string, params: object = {}): Promise<unknown> => {
    const id = ++last
    socket.send(JSON.stringify({ id, method, params }))
    return new Promise((resolve) => {
      const onMessage = (message: MessageEvent): void => {
        const answer = JSON.parse(String(message.data)) as { id?: number; result?: unknown }
        if (answer.id !== id) return
        socket.removeEventListener('message', onMessage)
        resolve(answer.result)
      }
      socket.addEventListener('message', onMessage)
    })
  }
  return { call, close: () => socket.close() }
}

/** The memory of the process with this inspector URL, after a full collection. */
export async function liveMemory(inspector: string): Promise<NodeJS.MemoryUsage> {
  const { call, close } = await openSession(inspector)
  await call('HeapProfiler.collectGarbage')
  const answer = await call('Runtime.evaluate', { expression: 'process.memoryUsage()', returnByValue: true })
  close()
  return (answer as { result: { value: NodeJS.MemoryUsage } }).result.value
}

/** Starts the profiler of the process with this inspector URL. */
export async function startProfile(inspector: string): Promise<Profiling> {
  const { call, close } = await openSession(inspector)
  await call('Profiler.enable')
  await call('Profiler.setSamplingInterval', { interval: SAMPLE_US })
  await call('Profiler.start')
  return {
    save: async (path) => {
      const { profile } = (await call('Profiler.stop')) as { profile: CpuProfile }
      writeFileSync(path, JSON.stringify(profile))
      close()
    },
  }
}

export interface SelfTime {
  readonly name: string
  /** Share of the sampled time, from 0 to 1. */
  readonly share: number
}

/** Functions with their self time, longest first. */
export function selfTimes(profile: CpuProfile): SelfTime[] {
  const names = new Map<number, string>()
  for (const { id, callFrame } of profile.nodes) {
    const { functionName, url, lineNumber } = callFrame
    const place = url === '' ? '' : ` ${basename(url)}:${lineNumber + 1}`
    names.set(id, `${functionName === '' ? '(anonymous)' : functionName}${place}`)
  }
  const spent = new Map<string, number>()
  let total = 0
  profile.samples?.forEach((id, index) => {
    const delta = Math.max(profile.timeDeltas?.[index] ?? 0, 0)
    const name = names.get(id) ?? '(unknown)'
    spent.set(name, (spent.get(name) ?? 0) + delta)
    total += delta
  })
  return [...spent]
    .map(([name, us]) => ({ name, share: us / total }))
    .toSorted((one, two) => two.share - one.share)
}

if (import.meta.main) {
  const [path, count = '15'] = process.argv.slice(2)
  if (path === undefined) throw new Error('Usage: node bench/servers/profile.ts FILE.cpuprofile [COUNT]')
  const profile = JSON.parse(readFileSync(path, 'utf8')) as CpuProfile
  for (const { name, share } of selfTimes(profile).slice(0, Number(count)))
    console.log(`${(share * 100).toFixed(1).padStart(6)} %  ${name}`)
}
