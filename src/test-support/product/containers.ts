/**
 * Simulation: successive processes make random changes to one segment store, with little memory and small log files,
 * while readers hold on to buffers. Each process is killed or loses power at any moment, including during recovery. At
 * times the disk is full, loses a sector, or has a corrupt checkpoint that is repaired a few restarts later.
 *
 * Every recovery must restore all acknowledged changes, byte for byte. An idle store may keep only what its segments
 * need.
 */
import { deepStrictEqual, ok, strictEqual } from 'node:assert/strict'
import type { Container } from '../../segment-store/container/container.ts'
import type { ReadResult } from '../../segment-store/container/reader.ts'
import { BLOCK_BYTES_MAX, LogError } from '../../segment-store/log/durable-log.ts'
import { logName } from '../../segment-store/log/format/names.ts'
import { openSegmentStore, type SegmentStoreOptions } from '../../segment-store/open-store.ts'
import type { SegmentStore } from '../../segment-store/segment-store.ts'
import { type Change, ContainerModel, randomChange, remove } from '../models/segments.ts'
import type { Planted } from './crashing-server.ts'
import type { DiskAction, SimDisk } from '../../testing/sim/sim-disk.ts'
import type { SimNode, World } from '../../testing/sim/world.ts'
import { checkLiveBytes, EMPTY_FILES_MAX, type LiveBytes, liveBytes, totalsOf } from './leak-check.ts'

const KB = 1024
const LOG = 'data/log'
/** An offset that lies within every checkpoint file. */
const CHECKPOINT_BYTE = 66
/** Requests that are accepted on a full disk, because they may free space. */
const FREEING: readonly Change['request']['kind'][] = ['truncate', 'seal', 'delete', 'merge', 'table-remove']
const NEEDING_ROOM: readonly DiskAction[] = [
  'write',
  'sync',
  'truncate',
  'rename',
  'remove',
  'sync-directory',
]
/** A sector can overlap two large blocks with small ones between them, and a block is only readable as a whole. */
const LOST_WITH_SECTOR_MAX = 3 * BLOCK_BYTES_MAX

/** Runs the scenario. Resolves with the number of changes. */
export function containers(world: World): Promise<number> {
  return playContainers(world)
}

/** Runs the scenario, with a planted bug if there is one. */
export function playContainers(world: World, planted: Planted = {}): Promise<number> {
  const restarts = new Restarts(world, planted)
  return Promise.race([restarts.run(), restarts.failure])
}

class Restarts {
  /** Rejects when background work fails. */
  readonly failure: Promise<never>
  #fail!: (error: unknown) => void
  readonly #world: World
  readonly #planted: Planted
  readonly #node: SimNode
  readonly #options: Omit<SegmentStoreOptions, 'host'>
  readonly #eventBytesMax: number
  readonly #models: readonly ContainerModel[]
  #store!: SegmentStore
  #changes = 0
  #sectorsLost = 0
  /** The files of corrupt checkpoints, by container. */
  readonly #corrupt = new Map<number, readonly string[]>()
  #quarantined = new Set<Container>()
  /** No file can be opened any more in this process, not even for a read. */
  #opensNothing = false
  /** Live bytes when the last process ended; undefined if it was not idle. */
  #heldAtRest: LiveBytes | undefined

  constructor(world: World, planted: Planted) {
    const { random } = world
    this.#world = world
    this.#planted = planted
    this.#node = world.node('server')
    this.#disk.delays = {
      ...this.#disk.delays,
      readMs: random.pick([0.1, 3]),
      syncMs: random.pick([0.3, 3]),
    }
    if (random.chance(0.2)) this.#disk.inject({ action: 'free-bytes', code: 'io', chance: 0.1 })
    this.failure = new Promise((_, reject) => {
      this.#fail = reject
    })
    this.#models = Array.from({ length: random.between(1, 3) }, () => new ContainerModel())
    this.#eventBytesMax = random.pick([3, 150, 150]) * KB
    const fileBytesFirst = random.pick([32, 128]) * KB
    this.#options = {
      directory: 'data',
      containers: this.#models.length,
      cacheBytesMax: random.pick([64, 256, 1024]) * KB,
      mergeCopyBytesMax: random.pick([0, 1000, 64 * KB]),
      log: {
        fileBytesFirst,
        fileBytesMax: fileBytesFirst * random.pick([1, 4]),
        largeFileBytes: 128 * KB,
        slots: random.between(1, 3),
        sparseFromBytes: random.pick([0, 32 * 1024, Infinity]),
      },
      onCorruption: (error) => {
        if (this.#sectorsLost === 0) this.#fail(error)
      },
    }
  }

  async run(): Promise<number> {
    const { random } = this.#world
    for (let processes = random.pick([2, 5, 10]); processes > 0; processes--) {
      await this.#start()
      if (random.chance(0.5)) this.#disk.capacityBytes = this.#disk.usedBytes + random.integer(200 * KB)
      await (random.chance(0.25) ? this.#workRefused() : this.#work())
      if (random.chance(0.3)) await this.#rest()
      else if (random.chance(0.2)) await this.#close()
      else if (random.chance(0.25)) await this.#closeOnFullDisk()
      else await this.#beginChanges()
      if (random.chance(0.25)) await this.#corruptCheckpoint()
      else this.#crash()
      for (const container of this.#corrupt.keys()) if (random.chance(0.25)) this.#repair(container)
    }
    for (const container of this.#corrupt.keys()) this.#repair(container)
    if (this.#quarantined.size > 0) this.#disk.capacityBytes = Number.POSITIVE_INFINITY
    await this.#start()
    await this.#rest()
    await this.#deleteAll()
    await this.#close()
    return this.#changes
  }

  get #disk(): SimDisk {
    return this.#node.disk
  }

  get #containers(): (readonly [Container, ContainerModel])[] {
    return this.#store.containers.flatMap((container, index) =>
      this.#quarantined.has(container) ? [] : [[container, this.#models[index]!] as const],
    )
  }

  async #start(): Promise<void> {
    const { random } = this.#world
    while (random.chance(0.2)) {
      this.#open().catch(() => undefined)
      await this.#world.sleep(random.exponential(4))
      this.#crash()
      // It may have moved bytes to another file, but each container still has as many.
      this.#heldAtRest &&= totalsOf(this.#heldAtRest)
    }
    this.#store = await this.#open()
    this.#compareCopies()
    this.#quarantined = new Set()
    for (const container of this.#store.containers) {
      const isDiskFull = container.failure?.message.includes('no disk space for its checkpoint') === true
      // Recovery removes a checkpoint that the manifest does not reference yet.
      if (container.failure === undefined || isDiskFull) this.#corrupt.delete(container.id)
      if (isDiskFull || this.#corrupt.has(container.id)) this.#quarantined.add(container)
    }
    if (this.#heldAtRest !== undefined && this.#quarantined.size === 0)
      checkLiveBytes(this.#heldAtRest, { containers: this.#store.containers, disk: this.#disk, path: LOG })
    this.#heldAtRest = undefined
    for (const [container, model] of this.#containers) {
      strictEqual(container.failure, undefined)
      model.recover(container)
    }
    await this.#compareBytes()
  }

  /** Checks that both copies of a checkpoint agree, since either may become corrupt. */
  #compareCopies(): void {
    const { tree } = this.#disk
    const { names } = tree.directory(LOG)
    const bytesOf = (name: string): Buffer => {
      const inode = tree.inode(`${LOG}/${name}`)
      const bytes = Buffer.alloc(inode.length)
      inode.read(bytes, 0)
      return bytes
    }
    for (const name of names.keys())
      if (name.startsWith('checkpoint-') && names.has(`${name}.copy`))
        ok(bytesOf(name).equals(bytesOf(`${name}.copy`)), `${name} and its copy differ`)
  }

  async #open(): Promise<SegmentStore> {
    const { host } = this.#node
    const options = { ...this.#options, host: this.#planted.host?.(host, { started: false }) ?? host }
    try {
      return await openSegmentStore(options)
    } catch (error) {
      if (!(error instanceof LogError) || error.code !== 'full') throw error
      this.#disk.capacityBytes = Number.POSITIVE_INFINITY
      return openSegmentStore(options)
    }
  }

  async #close(): Promise<void> {
    await this.#store.close()
    // The next process may have the files already.
    deepStrictEqual(
      this.#node.held.filter((what) => /disk-(write|truncate|remove|rename)/.test(what)),
      [],
    )
    await this.#world.sleep(1000)
    deepStrictEqual(this.#node.held, [])
  }

  /** Another process fills the disk while writes are in flight. */
  async #closeOnFullDisk(): Promise<void> {
    const others = this.#world.random.pick([[], ['truncate'], ['open']] as const)
    this.#opensNothing = others[0] === 'open'
    const ends = ['write' as const, ...others].map((action) => this.#disk.inject({ action, code: 'full' }))
    for (let changes = 0; changes < 4; changes++) {
      this.#useContainer()
      await this.#world.sleep(this.#world.random.exponential(0.3))
    }
    await this.#close()
    for (const end of ends) end()
  }

  /** Call after a power cut, so that it corrupts the files that recovery will find. */
  async #corruptCheckpoint(): Promise<void> {
    this.#crash({ power: true })
    const container = this.#world.random.integer(this.#models.length)
    const all = await this.#node.host.disk.list(LOG)
    const names = all.filter((name) => name.startsWith(`checkpoint-${container}-`) && !name.endsWith('.new'))
    const numbers = new Set(names.map((name) => name.replace('.copy', '')))
    if (numbers.size !== 1 || this.#corrupt.has(container)) return
    this.#corrupt.set(container, names)
    this.#flip(names)
  }

  #repair(container: number): void {
    this.#flip(this.#corrupt.get(container)!)
    this.#corrupt.delete(container)
  }

  #flip(names: readonly string[]): void {
    for (const name of names) this.#disk.flipBit(`${LOG}/${name}`, CHECKPOINT_BYTE, 1)
  }

  #crash({ power = this.#world.random.chance(0.7) } = {}): void {
    this.#node.crash({ power })
    this.#node.restart()
    this.#opensNothing = false
  }

  async #work(): Promise<void> {
    const { random } = this.#world
    const until = this.#world.nowMs + random.exponential(40)
    while (this.#world.nowMs < until) {
      this.#useContainer()
      if (random.chance(0.7)) await this.#world.sleep(random.exponential(1))
    }
  }

  /** Free space comes and goes, and on some file systems any call can fail with ENOSPC, even an unlink. */
  async #workRefused(): Promise<void> {
    const { random } = this.#world
    const chance = random.pick([0.05, 0.3, 0.6])
    const path = random.pick([() => true, (name: string) => name === LOG || name.includes('checkpoint')])
    const ends = NEEDING_ROOM.filter(() => random.chance(0.6)).map((action) =>
      this.#disk.inject({ action, path, chance, code: 'full' }),
    )
    for (let rounds = 3; rounds > 0; rounds--) await this.#work()
    for (const end of ends) end()
  }

  /** Leaves changes in flight that a crash may undo. The bytes of deleted segments must then still exist. */
  async #beginChanges(): Promise<void> {
    const { random } = this.#world
    this.#useContainer()
    await this.#world.sleep(random.exponential(0.3))
    if (random.chance(0.3)) this.#deleteSegments()
    await this.#world.sleep(random.exponential(this.#disk.delays.syncMs))
  }

  #useContainer(): void {
    const { random } = this.#world
    if (this.#containers.length === 0) return
    const [container, model] = random.pick(this.#containers)
    for (let requests = random.between(1, 5); requests > 0; requests--) {
      this.#change(container, model)
      if (random.chance(0.3)) this.#readSome(container, model).catch(this.#fail)
    }
    if (random.chance(0.1)) container.checkpointDue()
    strictEqual(container.failure, undefined)
  }

  #change(container: Container, model: ContainerModel): void {
    const { random } = this.#world
    const change = randomChange({
      random,
      segments: model.segments,
      container,
      number: ++this.#changes,
      eventBytesMax: this.#eventBytesMax,
    })
    const { request } = change
    const diskSpace = this.#store.diskSpace(request.kind === 'append' ? request.length : 0)
    if (diskSpace === 'open' || FREEING.includes(request.kind)) model.submit(container, change)
  }

  #deleteSegments(): void {
    for (const [container, model] of this.#containers)
      for (const name of model.segments.keys()) model.submit(container, remove(model.segments, name))
  }

  /** Reads a part of a segment, and holds on to it for a while, as a slow connection does. */
  async #readSome(container: Container, { segments }: ContainerModel): Promise<void> {
    if (segments.size === 0) return
    const { random } = this.#world
    const [name, { bytes }] = random.pick([...segments])
    const offset = random.integer(bytes.length + 1)
    if (offset >= Math.min(container.find(name)!.durableLength, bytes.length)) return
    const bytesMax = Math.min(random.pick([1, 1000, 600 * KB]), bytes.length - offset)
    const result = await this.#read(container, { name, bytes, offset, bytesMax })
    if (result === undefined) return
    await this.#world.sleep(random.exponential(10))
    checkBytes(result, bytes, offset)
    result.release()
  }

  /**
   * Undefined if the bytes were deleted meanwhile or lost with a sector, or the store is closed or out of descriptors.
   */
  async #read(
    container: Container,
    { name, bytes, offset, bytesMax }: { name: string; bytes: Buffer; offset: number; bytesMax: number },
  ): Promise<ReadResult | undefined> {
    const segment = container.find(name)!
    try {
      const request = { segment, offset, capacity: () => bytesMax, capacityGrown: async () => undefined }
      const answer = await container.read(request)
      if ('slices' in answer) {
        checkBytes(answer, bytes, offset)
        return answer
      }
      ok(segment.deleted || offset < segment.startOffset, `A read is refused with ${answer.refused.code}`)
    } catch (error) {
      const code = error instanceof LogError ? error.code : undefined
      if (code === 'full' && this.#opensNothing) return undefined
      if (code !== 'closed' && (code !== 'damaged' || this.#sectorsLost === 0)) throw error
    }
    return undefined
  }

  /** Reads everything. */
  async #compareBytes(): Promise<void> {
    let lost = 0
    for (const [container, { segments }] of this.#containers)
      for (const [name, { bytes, startOffset }] of segments)
        for (let offset = startOffset; offset < bytes.length;) {
          const result = await this.#read(container, { name, bytes, offset, bytesMax: 100 * KB })
          if (result === undefined) lost += KB
          offset += result?.length ?? KB
          result?.release()
        }
    ok(lost <= this.#sectorsLost * LOST_WITH_SECTOR_MAX, `${lost} bytes are lost`)
  }

  /** Waits until the store is idle. */
  async #rest(): Promise<void> {
    this.#disk.capacityBytes = Number.POSITIVE_INFINITY
    await this.#world.sleep(3000)
    for (const [, model] of this.#containers) ok(model.isDurable, 'A change is still not durable')
    // Checkpoints may have waited as long, and compaction follows them.
    if (this.#store.stats().inFlightBytes > 0) await this.#world.sleep(1000)
    const { inFlightBytes, pinnedBytes } = this.#store.stats()
    deepStrictEqual({ inFlightBytes, pinnedBytes }, { inFlightBytes: 0, pinnedBytes: 0 })
    ok(this.#opensNothing || !this.#store.isDiskFull, 'The store has not noticed the free space')
    await this.#compareBytes()
    if (this.#quarantined.size === 0 && this.#world.random.chance(0.05)) await this.#loseSector()
    this.#heldAtRest = this.#quarantined.size === 0 ? this.#bytesHeld() : undefined
  }

  async #deleteAll(): Promise<void> {
    this.#deleteSegments()
    for (const container of this.#store.containers) container.checkpointDue()
    await this.#world.sleep(3000)
    deepStrictEqual(this.#bytesHeld(), [])
    const { cacheBytes, log } = this.#store.stats()
    strictEqual(cacheBytes, 0)
    ok(log.files <= EMPTY_FILES_MAX, `${log.files} log files are left`)
  }

  /** Makes a sector unreadable that holds events but nothing that recovery needs. */
  async #loseSector(): Promise<void> {
    for (const container of this.#store.containers) container.checkpointDue()
    await this.#world.sleep(1000)
    // After the checkpoints, recovery needs only the newest file.
    const files = [...new Set(this.#bytesHeld().map(({ file }) => file))].toSorted((a, b) => a - b)
    if (files.length < 2) return
    const path = `${LOG}/${logName(this.#world.random.pick(files.slice(0, -1)))}`
    this.#disk.losePage(path, this.#world.random.integer(this.#disk.tree.inode(path).length))
    this.#sectorsLost++
  }

  #bytesHeld(): LiveBytes {
    return liveBytes({ containers: this.#store.containers, disk: this.#disk, path: LOG })
  }
}

function checkBytes({ slices, length }: ReadResult, bytes: Buffer, offset: number): void {
  const expected = bytes.subarray(offset, offset + length)
  ok(length > 0 && Buffer.concat(slices).equals(expected), `A read at ${offset} has other bytes`)
}
