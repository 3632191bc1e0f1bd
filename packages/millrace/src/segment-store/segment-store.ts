/**
 * All containers of a process, with what they share: a log, a cache, and limits for the memory of appends and replies. The hash
 * of its name decides which container a segment belongs to.
 */
import type { Host, Lock, Timer } from '../base/host.ts'
import { pause } from '../base/waiting.ts'
import { containerOf } from '../protocol/hash.ts'
import type { BlockCache } from './container/block-cache.ts'
import { Compaction } from './container/compaction.ts'
import type { Container } from './container/container.ts'
import type { SegmentLoads } from './load/segment-loads.ts'
import type { StateMemory } from './state/state-memory.ts'
import type { StoreTime } from './store-time.ts'
import { heldIdentity, type StoreIdentity } from './identity.ts'
import { SEGMENT_NAME_BYTES_MAX } from './limits.ts'
import {
  type DiskSpace,
  type DurableLog,
  type HeldFiles,
  LogError,
  type LogStats,
} from './log/durable-log.ts'

/** Many deletions and truncations share one look at the files of the log. */
const FREE_FILES_DELAY_MS = 1000
/** A scope may have hundreds of thousands of tables in one container, and others must not wait until all are deleted. */
const DELETES_PER_BATCH = 1000
/** A quiet store has no other reason to look at the clock. */
const WATCH_CLOCK_MS = 5 * 60_000
/** How long a store that closes on a full volume waits for the record of a jump of the clock. The reserve nearly always has room for it. */
const JUMP_WAIT_MS = 1000
const KNOWN_NAMES_MAX = 4096
/** No segment has a longer name: those of the parts of large events are a little longer than the ones that clients may choose. */
const NAME_LENGTH_MAX: number = 2 * SEGMENT_NAME_BYTES_MAX

export interface SegmentStoreStats {
  readonly log: LogStats
  readonly containers: number
  readonly segments: number
  readonly cacheBytes: number
  readonly cacheBytesMax: number
  /** The part of the cache that the log writes from, or sockets send from. */
  readonly pinnedBytes: number
  readonly inFlightBytes: number
  readonly inFlightBytesMax: number
  readonly replyBytes: number
  readonly replyBytesMax: number
}

export interface SegmentStoreParts {
  readonly host: Host
  readonly time: StoreTime
  readonly directory: string
  readonly identity: StoreIdentity
  readonly lock: Lock
  readonly log: DurableLog
  readonly cache: BlockCache
  readonly inFlight: { bytes: number }
  readonly stateMemory: StateMemory
  readonly loads: SegmentLoads
  readonly containers: readonly Container[]
  readonly memoryBytesMax: number
}

export class SegmentStore {
  readonly host: Host
  readonly time: StoreTime
  readonly directory: string
  readonly containers: readonly Container[]
  readonly loads: SegmentLoads
  readonly stateMemory: StateMemory
  /** With more memory in operations that are not durable yet, connections take no requests. */
  readonly inFlightBytesMax: number
  /** Bytes of replies that sockets have not taken yet. Beyond `replyBytesMax` replies are short. */
  readonly replies: { bytes: number } = { bytes: 0 }
  readonly replyBytesMax: number
  /** Called when `diskSpace` may have changed. */
  onDiskSpace: () => void = () => undefined
  readonly #parts: SegmentStoreParts
  /** By the names of segments that were asked for. Each read asks, and the hash of a name takes long. Begins anew after deletions. */
  readonly #containerOf = new Map<string, Container>()
  #closed = false
  #onFull: () => void = () => undefined
  #timeTimer: Timer | undefined
  #clockTimer: Timer | undefined
  #freeFilesTimer: Timer | undefined
  readonly #compaction: Compaction

  constructor(parts: SegmentStoreParts) {
    this.#parts = parts
    this.host = parts.host
    this.time = parts.time
    this.directory = parts.directory
    this.containers = parts.containers
    this.loads = parts.loads
    this.stateMemory = parts.stateMemory
    this.inFlightBytesMax = Math.floor(parts.memoryBytesMax / 4)
    this.replyBytesMax = Math.floor(parts.memoryBytesMax / 8)
    this.#compaction = new Compaction({
      clock: parts.host.clock,
      log: parts.log,
      containers: parts.containers,
      diskSpace: () => this.diskSpace(0),
      isOver: () => this.#closed || this.failure !== undefined,
      durable: () => this.#durable(),
    })
    this.#dropTransients()
    if (this.time.hasUnverifiedStep) this.#keepTime()
    this.#passTime()
    this.#watchClock()
  }

  containerOf(segment: string): Container {
    // To hash these names takes milliseconds, and to keep thousands of them hundreds of megabytes.
    if (segment.length > NAME_LENGTH_MAX) return this.containers[0]!
    let container = this.#containerOf.get(segment)
    if (container === undefined) {
      container = this.containers[containerOf(segment, this.containers.length)]!
      if (this.#containerOf.size === KNOWN_NAMES_MAX) this.#containerOf.clear()
      this.#containerOf.set(segment, container)
    }
    return container
  }

  get inFlightBytes(): number {
    return this.#parts.inFlight.bytes
  }

  /** Whether the volume has no room for the next file of the log or for the reserve: appends are refused, or will be soon. */
  get isDiskFull(): boolean {
    return this.#parts.log.isDiskFull
  }

  /** Whether an append of so many bytes is taken now. `onDiskSpace` tells when that may have changed. */
  diskSpace(bytes: number): DiskSpace {
    return this.#parts.log.diskSpace(this.#promisedBytes, bytes)
  }

  /** See `DurableLog`. */
  measure(): Promise<void> {
    return this.#parts.log.measure()
  }

  /** See `DurableLog`. */
  mayGrow(bytes: number): boolean {
    return this.#parts.log.mayGrow(this.#promisedBytes, bytes)
  }

  get takesSmallChanges(): boolean {
    const diskSpace = this.diskSpace(0)
    return diskSpace !== 'scarce' && diskSpace !== 'stuck'
  }

  /** What the log still has to find room for. On a full volume, a file that is being emptied comes before anything new. */
  get #promisedBytes(): number {
    return this.inFlightBytes + (this.isDiskFull ? this.#compaction.bytesToCopy : 0)
  }

  /** The failure that stopped the store. */
  get failure(): LogError | undefined {
    return this.#parts.log.failure
  }

  get closed(): boolean {
    return this.#closed
  }

  stats(): SegmentStoreStats {
    const { log, cache, inFlight } = this.#parts
    let segments = 0
    for (const container of this.containers) segments += container.segmentCount
    return {
      log: log.stats,
      containers: this.containers.length,
      segments,
      cacheBytes: cache.bytesUsed,
      cacheBytesMax: cache.bytesMax,
      pinnedBytes: cache.bytesPinned,
      inFlightBytes: inFlight.bytes,
      inFlightBytesMax: this.inFlightBytesMax,
      replyBytes: this.replies.bytes,
      replyBytesMax: this.replyBytesMax,
    }
  }

  /**
   * Keeps the files of the store as they are now, for a backup. The store goes on as usual, but frees no room in these files before they are
   * released.
   */
  async holdFiles(): Promise<HeldFiles> {
    const { log, identity } = this.#parts
    const atMs = this.host.clock.now()
    const { files, missing, shutThrough, release } = await log.holdFiles()
    return {
      atMs,
      storeId: identity.storeId.toString('hex'),
      files: [heldIdentity(identity), ...files.map((file) => ({ ...file, name: `log/${file.name}` }))],
      missing: missing.map((name) => `log/${name}`),
      shutThrough,
      release: async () => {
        await release()
        this.compact()
      },
    }
  }

  /** Makes all accepted operations durable, then unlocks the directory. */
  async close(): Promise<void> {
    if (this.#closed) return
    this.#closed = true
    this.#timeTimer?.cancel()
    this.#clockTimer?.cancel()
    const hasJumped = this.#keepJump()
    this.#freeFilesTimer?.cancel()
    this.#compaction.stop()
    try {
      // On a full disk, operations may wait for room without end. They are not acknowledged, so the store may close without them.
      if (this.failure === undefined && !this.isDiskFull)
        await Promise.race([this.#durable(), this.#untilFull()])
      if (hasJumped) await this.#durableWithin(JUMP_WAIT_MS)
      await this.#parts.log.close()
    } finally {
      for (const container of this.containers)
        container.fail(new LogError('closed', `The store in ${this.directory} was closed`))
      await this.#parts.lock.release()
    }
  }

  /** Called when files of the log may have become free. */
  compact(): void {
    void this.#compaction.run()
  }

  /** On a full volume this is called again and again, until there is room. */
  diskSpaceChanged(): void {
    this.onDiskSpace()
    if (this.isDiskFull) this.#onFull()
    if (this.isDiskFull && !this.#closed) this.freeFiles()
  }

  /** Frees files of the log that are kept only for the next start, or for few bytes. */
  freeFiles(): void {
    this.#parts.log.requestCheckpoints()
    this.compact()
  }

  /** Called when bytes were deleted or truncated. */
  freeFilesSoon(): void {
    if (this.#closed) return
    this.#freeFilesTimer ??= this.host.clock.setTimer(
      FREE_FILES_DELAY_MS,
      () => {
        this.#freeFilesTimer = undefined
        this.#containerOf.clear()
        this.freeFiles()
      },
      { weak: true },
    )
  }

  /** Deletes all segments in a scope. Clients have tables that the controller does not know. */
  async deleteAllIn(scope: string): Promise<void> {
    for (const container of this.containers) {
      for (const [index, name] of container.segmentsIn(scope).entries()) {
        container.submit({ kind: 'delete', name, type: 'stream', mustBeEmpty: false })
        if ((index + 1) % DELETES_PER_BATCH === 0) await durable(container)
      }
      await durable(container)
    }
  }

  async #durable(): Promise<void> {
    for (const container of this.containers) await durable(container)
  }

  async #durableWithin(ms: number): Promise<void> {
    const done = new AbortController()
    void this.#durable().then(() => done.abort())
    await pause(this.host.clock, ms, done.signal)
  }

  #untilFull(): Promise<void> {
    return new Promise((resolve) => {
      this.#onFull = resolve
    })
  }

  /** The other containers follow with their next operation. */
  #keepTime(): void {
    this.containers
      .find((container) => container.failure === undefined && container.segmentCount > 0)
      ?.keepTime()
  }

  /** The next start would take a jump that is not stored for a pause. Returns whether there was one. */
  #keepJump(): boolean {
    const hasJumped = this.time.takeJump()
    if (hasJumped) this.#keepTime()
    return hasJumped
  }

  #watchClock(): void {
    this.#keepJump()
    this.#clockTimer = this.host.clock.setTimer(WATCH_CLOCK_MS, () => this.#watchClock(), { weak: true })
  }

  #passTime(): void {
    for (const container of this.containers) container.forgetWriters()
    const again = (): void => {
      this.#keepTime()
      this.#passTime()
    }
    this.#timeTimer = this.host.clock.setTimer(this.time.renewRecord(), again, { weak: true })
  }

  /** Deletes the segments of large events that were incomplete at the last stop. Writers send such events again. */
  #dropTransients(): void {
    for (const container of this.containers) {
      if (container.failure !== undefined) continue
      for (const name of container.transientSegments())
        container.submit({ kind: 'delete', name, type: 'stream', mustBeEmpty: false })
    }
  }
}

function durable(container: Container): Promise<void> {
  return new Promise((resolve) => container.whenDurable({ settle: () => resolve() }))
}
