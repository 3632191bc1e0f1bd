/**
 * The disk of one simulated machine. It outlives the processes on it: `attach` gives each process its own view.
 *
 * A call takes effect at a random moment and answers later, so overlapping calls take effect in any order. If the process
 * dies before a call took effect, the call may have happened, or half of it, or nothing.
 */
import { assert } from '../../base/assert.ts'
import { type Disk, DiskError, type DiskErrorCode, type File, type Lock } from '../../base/host.ts'
import type { SimProcess, Timeline } from './sim-clock.ts'
import { type Directory, DirectoryTree } from './sim-directory.ts'
import type { Inode, Snapshot } from './sim-inode.ts'
import type { SimRandom } from './sim-random.ts'
import type { Trace } from './trace.ts'

export type DiskAction =
  | 'open'
  | 'list'
  | 'make-directory'
  | 'rename'
  | 'remove'
  | 'sync-directory'
  | 'free-bytes'
  | 'lock'
  | 'size'
  | 'read'
  | 'write'
  | 'sync'
  | 'truncate'
  | 'close'

const USES_NAMES: ReadonlySet<DiskAction> = new Set([
  'open',
  'list',
  'make-directory',
  'rename',
  'remove',
  'sync-directory',
])

/** Makes calls fail. `write` includes durable writes, and `sync` the sync within them. */
export interface DiskFault {
  readonly action: DiskAction
  /** Every path if absent. */
  readonly path?: (path: string) => boolean
  readonly code?: DiskErrorCode
  /** Probability that a matching call fails; 1 if absent. */
  readonly chance?: number
  /** Number of calls that fail; without limit if absent. */
  readonly times?: number
}

/** Mean delays; one call in a hundred takes twenty times as long. */
export interface DiskDelays {
  readonly readMs: number
  readonly writeMs: number
  readonly syncMs: number
}

const DELAYS: DiskDelays = { readMs: 0.1, writeMs: 0.05, syncMs: 0.3 }
const SLOW_CHANCE = 0.01
const SLOW_FACTOR = 20

export interface SimDiskOptions {
  readonly timeline: Timeline
  readonly random: SimRandom
  readonly trace: Trace
  readonly name: string
}

export class SimDisk {
  /** May be changed at any time. */
  delays: DiskDelays = DELAYS
  capacityBytes: number = Number.POSITIVE_INFINITY
  /** Whether that is the quota of a user, which many file systems do not count when they are asked for what is free. */
  hasQuota = false
  /** Whether every write needs new room, also where the file has bytes already, as on btrfs and ZFS. */
  copyOnWrite = false
  readonly tree: DirectoryTree = new DirectoryTree()
  readonly random: SimRandom
  readonly #timeline: Timeline
  readonly #trace: Trace
  readonly #name: string
  readonly #locks = new Map<Directory, { holder: string; process: SimProcess }>()
  /** Open files, with the process that opened them. */
  readonly #open = new Map<File, SimProcess>()
  /** Calls that have not taken effect. `half` runs, by chance, if the process dies now. */
  readonly #unfinished = new Set<{
    process: SimProcess
    action: DiskAction
    half: (() => void) | undefined
  }>()
  #awaited: { readonly writes: number; readonly callback: () => void } | undefined
  #faults: { fault: DiskFault; timesLeft: number }[] = []

  constructor(options: SimDiskOptions) {
    this.#timeline = options.timeline
    this.#trace = options.trace
    this.#name = options.name
    this.random = options.random
  }

  attach(process: SimProcess): Disk {
    return new SimDiskView(this, process)
  }

  /** Makes calls fail from now on. Returns a function that ends it. */
  inject(fault: DiskFault): () => void {
    const entry = { fault, timesLeft: fault.times ?? Number.POSITIVE_INFINITY }
    this.#faults.push(entry)
    return () => {
      this.#faults = this.#faults.filter((other) => other !== entry)
    }
  }

  /** Calls back once, as soon as `writes` writes are under way at the same time. Returns a function that cancels it. */
  whenWriting(writes: number, callback: () => void): () => void {
    this.#awaited = { writes, callback }
    return () => {
      this.#awaited = undefined
    }
  }

  /** Ends the calls and locks of a process that died. The page cache stays, with everything that was not synced. */
  kill(process: SimProcess): void {
    for (const call of this.#unfinished) {
      if (call.process !== process) continue
      if (this.random.chance(0.5)) call.half?.()
      this.#unfinished.delete(call)
    }
    for (const [directory, lock] of this.#locks) if (lock.process === process) this.#locks.delete(directory)
    for (const [file, owner] of this.#open) if (owner === process) this.#open.delete(file)
  }

  /** The open files and the locks of a process. */
  openOf(process: SimProcess): string[] {
    const files = [...this.#open].filter(([, owner]) => owner === process)
    const locks = [...this.#locks.values()].filter((lock) => lock.process === process)
    return [...files.map(([{ path }]) => `file ${path}`), ...locks.map(({ holder }) => `lock of ${holder}`)]
  }

  trackOpen(file: File, process: SimProcess): void {
    this.#open.set(file, process)
  }

  trackClosed(file: File): void {
    this.#open.delete(file)
  }

  /** Applies a power cut: any part of what was not synced may be left. */
  losePower(process: SimProcess): void {
    this.kill(process)
    this.tree.loseUnsynced(this.random)
    this.#trace.note(this.#timeline.nowUs, 'power-cut', this.#name, this.random.word())
  }

  /** Drops clean pages from the cache, as a kernel does when it runs short of memory. */
  dropCache(): void {
    for (const inode of this.tree.inodes) inode.dropCache()
  }

  /** Changes bytes on the platter, as failing hardware does. */
  damage(path: string, change: (bytes: Buffer) => void): void {
    this.tree.inode(path).damage(change)
  }

  flipBit(path: string, position: number, bit: number): void {
    this.damage(path, (bytes) => {
      bytes[position] = bytes[position]! ^ (1 << bit)
    })
  }

  /** Makes the page with this byte unreadable, as a bad sector does, until it is written again, or the function called that is returned. */
  losePage(path: string, position: number): () => void {
    return this.tree.inode(path).losePage(position)
  }

  /** Copies a block to where it does not belong, as a misdirected write does. */
  misdirect(path: string, block: { from: number; to: number; length: number }): void {
    this.damage(path, (bytes) => bytes.copyWithin(block.to, block.from, block.from + block.length))
  }

  /** Deletes a directory with all that is in it, as a person may at any time. Files that are open can still be used. */
  removeTree(path: string): void {
    this.tree.removeTree(path)
  }

  /** Moves a directory, as a person may at any time. Files that are open stay open. */
  moveTree(from: string, to: string): void {
    this.tree.moveTree(from, to)
  }

  /** Whether a call is under way that finds a file by its name. */
  get usesNames(): boolean {
    for (const { action } of this.#unfinished) if (USES_NAMES.has(action)) return true
    return false
  }

  get usedBytes(): number {
    let total = 0
    for (const inode of this.tree.inodes) total += inode.usedBytes
    return total
  }

  /** The number of bytes that a write at this position has room for. */
  writableBytes(inode: Inode, position: number): number {
    if (this.capacityBytes === Number.POSITIVE_INFINITY) return Number.POSITIVE_INFINITY
    const newBytes = Math.max(this.capacityBytes - this.usedBytes, 0)
    return this.copyOnWrite ? newBytes : inode.writableBytes(position, newBytes)
  }

  /** Runs the effect of a call after a random delay, then its second step if it has one, and settles. */
  perform<T>(call: {
    process: SimProcess
    action: DiskAction
    path: string
    meanMs: number
    size?: number
    effect: () => T
    /** What may have happened if the process dies before the effect. */
    half?: (() => void) | undefined
    /** The second step, for calls that wait for the platter. */
    after?: { meanMs: number; effect: (first: T) => void; half?: (() => void) | undefined } | undefined
  }): Promise<T> {
    const { process, action, path, after } = call
    return new Promise<T>((resolve, reject) => {
      const step = (meanMs: number, half: (() => void) | undefined, effect: () => void): void => {
        // What a process had in hand when it died may still call. Such a call never takes effect.
        if (process.ended) return
        const unfinished = { process, action, half }
        this.#unfinished.add(unfinished)
        this.#tellOfWrites()
        this.#timeline.schedule(`disk-${action}`, process, this.#delay(meanMs), () => {
          this.#unfinished.delete(unfinished)
          try {
            effect()
          } catch (error) {
            reject(error as Error)
          }
        })
      }
      step(call.meanMs, call.half, () => {
        this.#trace.note(this.#timeline.nowUs, action, path, call.size ?? 0)
        // An injected failure of a sync comes at its end, in `#writeBack`.
        if (action !== 'sync') this.failIfInjected(action, path)
        const first = call.effect()
        if (after === undefined) return resolve(first)
        step(after.meanMs, after.half, () => {
          after.effect(first)
          resolve(first)
        })
      })
    })
  }

  failIfInjected(action: DiskAction, path: string): void {
    for (const entry of this.#faults) {
      const { fault } = entry
      if (fault.action !== action || fault.path?.(path) === false || entry.timesLeft === 0) continue
      if (!this.random.chance(fault.chance ?? 1)) continue
      entry.timesLeft--
      this.#trace.note(this.#timeline.nowUs, 'fault', path, entry.timesLeft)
      const code = fault.code ?? 'io'
      throw new DiskError(code, path, `Simulated failure (${code}) of ${action} on ${path}`)
    }
  }

  takeLock(path: string, holder: string, process: SimProcess): Lock {
    const directory = this.tree.directory(path)
    const held = this.#locks.get(directory)
    if (held !== undefined) throw new DiskError('locked', path, `${path} is in use by ${held.holder}`)
    const lock = { holder, process }
    this.#locks.set(directory, lock)
    return {
      check: async () => {
        if (!this.tree.isAt(path, directory))
          throw new DiskError('io', path, `${path} was deleted or replaced`)
      },
      release: async () => {
        if (this.#locks.get(directory) === lock) this.#locks.delete(directory)
      },
    }
  }

  #tellOfWrites(): void {
    if (this.#awaited === undefined) return
    const { writes, callback } = this.#awaited
    let under = 0
    for (const { action } of this.#unfinished) if (action === 'write') under++
    if (under < writes) return
    this.#awaited = undefined
    callback()
  }

  #delay(meanMs: number): number {
    const slow = this.random.chance(SLOW_CHANCE) ? SLOW_FACTOR : 1
    return this.random.exponential(meanMs) * slow
  }
}

class SimDiskView implements Disk {
  readonly #disk: SimDisk
  readonly #process: SimProcess

  constructor(disk: SimDisk, process: SimProcess) {
    this.#disk = disk
    this.#process = process
  }

  open(path: string, mode: 'read' | 'write' | 'create'): Promise<File> {
    const { tree } = this.#disk
    const file = (inode: Inode): File =>
      new SimFile(this.#disk, this.#process, { path, inode, writable: mode !== 'read' })
    if (mode === 'create') return this.#change('open', path, () => tree.create(path)).then(file)
    return this.#look('open', path, () => tree.inode(path)).then(file)
  }

  list(path: string): Promise<string[]> {
    return this.#look('list', path, () => [...this.#disk.tree.directory(path).names.keys()].toSorted())
  }

  makeDirectory(path: string): Promise<void> {
    return this.#change('make-directory', path, () => this.#disk.tree.makeDirectory(path))
  }

  rename(from: string, to: string): Promise<void> {
    return this.#change('rename', from, () => this.#disk.tree.rename(from, to))
  }

  remove(path: string): Promise<void> {
    return this.#change('remove', path, () => this.#disk.tree.remove(path))
  }

  async syncDirectory(path: string): Promise<void> {
    const { tree, delays } = this.#disk
    await this.#disk.perform({
      process: this.#process,
      action: 'sync-directory',
      path,
      meanMs: delays.writeMs,
      effect: () => tree.pendingIn(tree.directory(path)),
      after: { meanMs: delays.syncMs, effect: (changes) => tree.commit(changes) },
    })
  }

  space(path: string): Promise<{ freeBytes: number; totalBytes: number }> {
    return this.#look('free-bytes', path, () => {
      const { capacityBytes, usedBytes, hasQuota } = this.#disk
      const totalBytes = hasQuota ? Number.POSITIVE_INFINITY : capacityBytes
      return { freeBytes: Math.max(totalBytes - usedBytes, 0), totalBytes }
    })
  }

  lock(directory: string, holder: string): Promise<Lock> {
    return this.#look('lock', directory, () => this.#disk.takeLock(directory, holder, this.#process))
  }

  #look<T>(action: DiskAction, path: string, effect: () => T): Promise<T> {
    return this.#disk.perform({
      process: this.#process,
      action,
      path,
      meanMs: this.#disk.delays.readMs,
      effect,
    })
  }

  #change<T>(action: DiskAction, path: string, effect: () => T): Promise<T> {
    const { writeMs } = this.#disk.delays
    const half = (): void => {
      try {
        effect()
      } catch (error) {
        // The process that called has died, so its last call has no one to fail to.
        assert(error instanceof DiskError, String(error))
      }
    }
    return this.#disk.perform({ process: this.#process, action, path, meanMs: writeMs, effect, half })
  }
}

class SimFile implements File {
  readonly path: string
  readonly #disk: SimDisk
  readonly #process: SimProcess
  readonly #inode: Inode
  readonly #writable: boolean
  /** Failed write-backs that this open file has reported. */
  #errorsReported: number
  #closed = false

  constructor(
    disk: SimDisk,
    process: SimProcess,
    options: { path: string; inode: Inode; writable: boolean },
  ) {
    this.#disk = disk
    this.#process = process
    this.path = options.path
    this.#inode = options.inode
    this.#writable = options.writable
    this.#errorsReported = this.#inode.errors
    disk.trackOpen(this, process)
  }

  size(): Promise<number> {
    return this.#call({ action: 'size', effect: () => this.#inode.length })
  }

  read(target: Uint8Array, position: number): Promise<number> {
    return this.#call({
      action: 'read',
      size: target.length,
      effect: () => {
        if (this.#inode.isReadable(position, target.length)) return this.#inode.read(target, position)
        throw new DiskError('io', this.path, `EIO: a simulated sector of ${this.path} cannot be read`)
      },
    })
  }

  async write(pieces: readonly Uint8Array[], position: number): Promise<void> {
    assert(this.#writable, `${this.path} was opened for reading only`)
    await this.#call({
      action: 'write',
      size: lengthOf(pieces),
      effect: () => this.#put(pieces, position),
      half: () => this.#putHalf(pieces, position),
    })
  }

  async writeDurable(pieces: readonly Uint8Array[], position: number): Promise<void> {
    assert(this.#writable, `${this.path} was opened for reading only`)
    await this.#call({
      action: 'write',
      size: lengthOf(pieces),
      effect: () => {
        this.#put(pieces, position)
        return this.#inode.snapshotRange(position, position + lengthOf(pieces))
      },
      half: () => this.#putHalf(pieces, position),
      after: this.#platter,
    })
  }

  async sync(): Promise<void> {
    await this.#call({ action: 'sync', effect: () => this.#inode.snapshot(), after: this.#platter })
  }

  truncate(length: number): Promise<void> {
    assert(this.#writable, `${this.path} was opened for reading only`)
    const effect = (): void => this.#inode.truncate(length)
    return this.#call({ action: 'truncate', size: length, effect, half: effect })
  }

  async close(): Promise<void> {
    if (this.#closed) return
    const closing = this.#call({ action: 'close', effect: () => undefined })
    this.#closed = true
    await closing
    this.#disk.trackClosed(this)
  }

  async #call<T>(call: {
    action: DiskAction
    size?: number
    effect: () => T
    half?: () => void
    after?: { meanMs: number; effect: (first: T) => void; half: () => void }
  }): Promise<T> {
    assert(!this.#closed, `${this.path} is used after it was closed`)
    const { readMs, writeMs } = this.#disk.delays
    const meanMs = call.action === 'read' || call.action === 'size' ? readMs : writeMs
    return this.#disk.perform({ process: this.#process, path: this.path, meanMs, ...call })
  }

  get #platter(): { meanMs: number; effect: (snapshot: Snapshot) => void; half: () => void } {
    return {
      meanMs: this.#disk.delays.syncMs,
      effect: (snapshot) => this.#writeBack(snapshot),
      half: () => this.#inode.writeBackSome(this.#disk.random),
    }
  }

  #writeBack(snapshot: Snapshot): void {
    const inode = this.#inode
    try {
      this.#disk.failIfInjected('sync', this.path)
      inode.commit(snapshot)
    } catch (error) {
      inode.fail(snapshot, error instanceof DiskError ? error.code : 'io')
      this.#errorsReported = inode.errors
      throw error
    }
    if (inode.errors === this.#errorsReported) return
    this.#errorsReported = inode.errors
    throw new DiskError(inode.lastError, this.path, `An earlier write-back of ${this.path} failed`)
  }

  #put(pieces: readonly Uint8Array[], position: number): void {
    const freeBytes = this.#disk.writableBytes(this.#inode, position)
    let at = position
    for (const piece of pieces) {
      const fits = Math.min(piece.length, Math.max(position + freeBytes - at, 0))
      this.#inode.write(piece.subarray(0, fits), at)
      if (fits < piece.length) throw new DiskError('full', this.path, `No space left for ${this.path}`)
      at += piece.length
    }
  }

  #putHalf(pieces: readonly Uint8Array[], position: number): void {
    const bytes = Buffer.concat(pieces)
    const sectors = this.#disk.random.integer(Math.ceil(bytes.length / 512) + 1)
    const freeBytes = this.#disk.writableBytes(this.#inode, position)
    this.#inode.write(bytes.subarray(0, Math.min(sectors * 512, freeBytes)), position)
  }
}

function lengthOf(pieces: readonly Uint8Array[]): number {
  let total = 0
  for (const piece of pieces) total += piece.length
  return total
}
