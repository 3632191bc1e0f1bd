/**
 * Names each process by what no other has in common with it: the machine since its last start, the container, the process id, and when
 * the process started. A process id alone says little, since each container counts its own from 1, and ids are used again.
 *
 * A process of another container cannot be seen from here, so nothing is known of it, and neither of one that ran before the machine started
 * anew. There is one exception: whoever takes the lock of a directory knows that its last holder is gone (lock.ts). So a container with a
 * store of its own knows at once what its former life did.
 *
 * Two machines that were both woken from a copy of one that was running pass for the same machine: there, readers of one group
 * may take each other for dead.
 *
 * On Linux all of this is in /proc. macOS tells whether a process id is in use, which is enough to know that one is gone. On other systems
 * nothing is known.
 */
import { spawnSync } from 'node:child_process'
import { createHash } from 'node:crypto'
import { readFileSync, readlinkSync } from 'node:fs'
import { hostname, uptime } from 'node:os'
import { isMainThread } from 'node:worker_threads'
import type { Processes, RunState } from '../host.ts'
import { nodeRandom } from './random.ts'

interface Self {
  /** The machine since its last start, and the container. Undefined if the system does not say enough. */
  readonly place: string | undefined
  readonly name: string
}

let self: Self | undefined
let runs = 0
const running = new Set<string>()
/** Processes that had a lock which another one has taken since. */
const gone = new Set<string>()

export const nodeProcesses: Processes = {
  begin() {
    const name = `${processName()}.${++runs}`
    running.add(name)
    return { name, end: () => void running.delete(name) }
  },
  machineMs: () => uptime() * 1000,
  stateOf(name) {
    self ??= findSelf()
    if (name.startsWith(`${self.name}.`)) return running.has(name) ? 'living' : 'gone'
    const [place, id, start] = name.split('.')
    if (place === undefined || place !== self.place)
      return gone.has(name.slice(0, name.lastIndexOf('.'))) ? 'gone' : undefined
    return process.platform === 'linux' ? stateOnLinux(Number(id), start) : stateById(Number(id))
  },
}

/** What the names of all runs of this process begin with. */
export function processName(): string {
  self ??= findSelf()
  return self.name
}

/** To be called with the `processName` of a process that has certainly ended. */
export function markExited(name: string): void {
  gone.add(name)
}

function findSelf(): Self {
  // Two copies of this module in one process know nothing of each other's runs.
  const copy = nodeRandom.bytes(6).toString('hex')
  try {
    const found = process.platform === 'linux' ? findOnLinux() : findOnMac()
    if (found !== undefined) return { place: found.place, name: `${found.place}.${found.process}.${copy}` }
  } catch {
    // The system hides what is needed.
  }
  return { place: undefined, name: `x.${copy}` }
}

interface Found {
  readonly place: string
  readonly process: string
}

function findOnMac(): Found | undefined {
  // Threads have no ids there that others see.
  if (process.platform !== 'darwin' || !isMainThread) return undefined
  const { stdout } = spawnSync('sysctl', ['-n', 'kern.bootsessionuuid'], { encoding: 'utf8' })
  const boot = stdout.trim()
  return boot === '' ? undefined : { place: nameOf(boot), process: `${process.pid}.0` }
}

function findOnLinux(): Found | undefined {
  // The thread has an id of its own, which is that of the process for the main thread.
  const [id, , thread] = readlinkSync('/proc/thread-self').split('/')
  // If these differ, /proc shows the processes of another container.
  const started = Number(id) === process.pid ? readStat(Number(thread)) : undefined
  if (started === undefined) return undefined
  const boot = readFileSync('/proc/sys/kernel/random/boot_id', 'utf8')
  // The start of a process is counted in the time of its container, which may differ as well.
  const place = nameOf(boot, readlinkSync('/proc/self/ns/pid'), readlinkSync('/proc/self/ns/time'))
  return { place, process: `${thread}.${started.start}` }
}

function nameOf(...facts: readonly string[]): string {
  const text = [...facts, hostname()].join('\n')
  return createHash('sha256').update(text).digest('hex').slice(0, 16)
}

function stateOnLinux(id: number, start: string | undefined): RunState | undefined {
  const found = readStat(id)
  // Some systems hide the processes of other users.
  if (found === undefined) return stateById(id)
  // A process that was killed stays visible until its parent takes note.
  if (found.start !== start || 'ZXx'.includes(found.state)) return 'gone'
  return 'Tt'.includes(found.state) ? 'stopped' : 'living'
}

/** A process with this id may be another one, which has it now. */
function stateById(id: number): 'gone' | undefined {
  try {
    process.kill(id, 0)
    return undefined
  } catch (error) {
    return (error as NodeJS.ErrnoException).code === 'ESRCH' ? 'gone' : undefined
  }
}

/** Undefined if there is no such process or thread, or if it is hidden. */
function readStat(id: number): { readonly state: string; readonly start: string } | undefined {
  try {
    const stat = readFileSync(`/proc/${id}/stat`, 'latin1')
    // The name of the program comes second, in parentheses, and may have any characters.
    const fields = stat.slice(stat.lastIndexOf(')') + 2).split(' ')
    const [state, start] = [fields[0], fields[19]]
    return state === undefined || start === undefined ? undefined : { state, start }
  } catch {
    return undefined
  }
}
