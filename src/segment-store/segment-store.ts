/**
 * All containers of a process, and what they share: the log and the cache. A
 * segment's container is chosen by the hash of its name.
 */
import { Histogram } from '../base/collections/histogram.ts'
import type { Host, Lock, Timer } from '../base/host.ts'
import type { Obstacle } from '../protocol/admin/purge.ts'
import type { StoredBytes } from '../protocol/admin/tenants.ts'
import { nextLoopIteration, within } from '../base/concurrency/waiting.ts'
import { areOfOneLine, type Era, firstEra, GAP_OFFSETS } from '../protocol/era.ts'
import { containerOf } from '../protocol/hash.ts'
import { tableOfStream } from '../protocol/names.ts'
import { TABLE_ID } from '../protocol/segment/segment-attributes.ts'
import type { FormatGate } from '../protocol/store-format.ts'
import type { BlockCache, CacheCounts } from './container/block-cache.ts'
import type { Archive } from './archive/archive.ts'
import { Compaction } from './container/compaction.ts'
import type { TopicHooks } from './container/computed.ts'
import type { Container } from './container/container.ts'
import { Erasure, type PurgeOptions } from './erasure.ts'
import type { SegmentLoads } from './load/segment-loads.ts'
import { bytesByScope } from './load/stored-bytes.ts'
import { ALL_SCOPES, type Outages } from './outages/outages.ts'
import { scopeOf, type StateMemory } from './state/state-memory.ts'
import type { StoreTime } from './store-time.ts'
import { replaceFile } from './log/files/files.ts'
import { BACKED_UP_NAME, heldIdentity, publicIdOf, type StoreIdentity } from './identity.ts'
import { SEGMENT_NAME_BYTES_MAX } from './limits.ts'
import {
  type DiskSpace,
  type DurableLog,
  type HeldFiles,
  LogError,
  type LogStats,
} from './log/durable-log.ts'
import { loading } from '../base/lazy.ts'

/** Batches many deletions and truncations into one scan of the log files. */
const FREE_FILES_DELAY_MS = 1000
/** A scope may have hundreds of thousands of tables in one container. Batching lets other requests through. */
const DELETES_PER_BATCH = 1000
/** Polling interval for clock steps. An idle store would not otherwise read the clock. */
const WATCH_CLOCK_MS = 5 * 60_000
/** How long `close` waits on a full volume for a clock step to be logged. It nearly always fits in the reserve. */
const JUMP_WAIT_MS = 1000
const KNOWN_NAMES_MAX = 4096
/**
 * Bounds every segment name. The transient segments of large events have slightly longer names than clients may choose.
 */
const NAME_LENGTH_MAX: number = 2 * SEGMENT_NAME_BYTES_MAX

export interface SegmentStoreStats {
  readonly log: LogStats
  readonly containers: number
  readonly segments: number
  readonly cacheBytes: number
  readonly cacheBytesMax: number
  readonly cache: Readonly<CacheCounts>
  /** Cache bytes pinned by log writes and sockets. */
  readonly pinnedBytes: number
  readonly inFlightBytes: number
}

export interface SegmentStoreParts {
  readonly host: Host
  readonly time: StoreTime
  readonly outages: Outages
  readonly directory: string
  readonly identity: StoreIdentity
  readonly format: FormatGate
  readonly era: Era
  /** What the operator has chosen for the present era. */
  readonly offsetGap?: () => number | undefined
  readonly lostHistories?: number | undefined
  readonly rollbackVersion?: number | undefined
  /** See `ContainerOptions`. */
  readonly marking: { era: Era }
  readonly lock: Pick<Lock, 'check' | 'release'>
  readonly log: DurableLog
  readonly cache: BlockCache
  readonly inFlight: { bytes: number }
  readonly stateMemory: StateMemory
  readonly loads: SegmentLoads
  /** By id. The store, its compaction and its archive share this array. */
  readonly containers: Container[]
  readonly archive?: Archive | undefined
}

export class SegmentStore {
  readonly archive: Archive | undefined
  readonly erasure: Erasure
  readonly host: Host
  readonly time: StoreTime
  readonly outages: Outages
  readonly directory: string
  readonly containers: readonly Container[]
  readonly loads: SegmentLoads
  readonly stateMemory: StateMemory
  /** Measured by the connections, from the arrival of a request. */
  readonly appendDurations: Histogram = new Histogram()
  readonly readDurations: Histogram = new Histogram()
  /** Appends that the connections rejected for lack of disk space or memory. */
  rejectedAppends = 0
  /** Events of any protocol that were refused because they failed their stream's `validate`. */
  invalidEvents = 0
  /** The table writes that decide steps of `group.process()`. */
  readonly steps = { committed: 0, conflict: 0 }
  /** The time of a single server's last complete backup, in milliseconds since 1970. */
  backedUpMs: number | undefined
  /** Called when `diskSpace` may have changed. */
  onDiskSpace: () => void = () => undefined
  onNewEra: () => void = () => undefined
  /** Set by the server before the first request. */
  topics: TopicHooks | undefined
  /** In a cluster: the containers that are on their way to or from this node. Requests for them wait. */
  readonly moving: Set<number> = new Set()
  readonly #parts: SegmentStoreParts
  /** Caches the hash of segment names, which is slow and needed for every read. Cleared after deletions. */
  readonly #containerOf = new Map<string, Container>()
  #era: Era
  #closed = false
  /** The largest append that the disk has refused, until it would fit. */
  #refusedBytes = 0
  /** The last change of the backup history. */
  #recording: Promise<void> = Promise.resolve()
  #onFull: () => void = () => undefined
  #timeTimer: Timer | undefined
  #clockTimer: Timer | undefined
  #freeFilesTimer: Timer | undefined
  readonly #compaction: Compaction

  constructor(parts: SegmentStoreParts) {
    this.#parts = parts
    this.#era = parts.era
    this.setEra(parts.era)
    this.archive = parts.archive
    this.host = parts.host
    this.time = parts.time
    this.outages = parts.outages
    this.directory = parts.directory
    this.containers = parts.containers
    this.loads = parts.loads
    this.stateMemory = parts.stateMemory
    this.#compaction = new Compaction({
      clock: parts.host.clock,
      log: parts.log,
      containers: parts.containers,
      diskSpace: () => this.diskSpace(0),
      isOver: () => this.#closed || this.failure !== undefined,
      durable: () => this.#durable(),
    })
    this.erasure = new Erasure(this, { log: parts.log, compaction: this.#compaction })
    for (const container of this.containers) dropTransients(container)
    if (this.time.hasUnverifiedStep) this.#keepTime()
    this.#passTime()
    this.#watchClock()
    this.watchFullDisk()
  }

  get cache(): BlockCache {
    return this.#parts.cache
  }

  /** See `publicIdOf`. */
  get publicId(): string {
    return publicIdOf(this.#parts.identity)
  }

  /** The era of a cluster can change while its nodes run. */
  get era(): Era {
    return this.#era
  }

  /** In a cluster: call when the era may have changed. */
  setEra(era: Era): void {
    const isNew = era !== this.#era
    this.#era = era
    this.#parts.marking.era = era
    if (isNew) this.onNewEra()
  }

  /** Whether the store has left the line of its first era, as it does in a restore or a rollback. */
  get mayHaveLostWrites(): boolean {
    return !areOfOneLine(this.era, firstEra(this.publicId))
  }

  /**
   * The roster's version at the last rollback of a cluster's database, which is a new multiple of a million each time. Unlike
   * in a restore, Kafka's clients then keep running, with the schema ids of the lost history.
   */
  get rollbackVersion(): number | undefined {
    return this.#parts.rollbackVersion
  }

  /** The offsets that a partition skips for each lost history. */
  get offsetGap(): number {
    return this.#parts.offsetGap?.() ?? GAP_OFFSETS
  }

  /** 1, plus the earlier rollbacks that the last one has undone. Each of those has skipped offsets too. */
  get lostHistories(): number {
    return this.#parts.lostHistories ?? 1
  }

  get format(): FormatGate {
    return this.#parts.format
  }

  containerOf(segment: string): Container {
    // No such segment exists. Hashing the name would take milliseconds, and caching thousands hundreds of megabytes.
    if (segment.length > NAME_LENGTH_MAX) return this.containers[0]!
    let container = this.#containerOf.get(segment)
    if (container === undefined) {
      container = this.containers[containerOf(segment, this.containers.length)]!
      if (this.#containerOf.size === KNOWN_NAMES_MAX) this.#containerOf.clear()
      this.#containerOf.set(segment, container)
    }
    return container
  }

  /** In a cluster: puts an adopted container in place, or a stopped one for a container of another node. */
  replace(container: Container): void {
    this.#parts.containers[container.id] = container
    this.#containerOf.clear()
    this.archive?.add(container)
    for (const segment of container.segments) this.topics?.onSegment(segment)
    dropTransients(container)
    this.erasure.plan()
  }

  /** See `SharedLog`. Connections wait while this is true, and `onDiskSpace` is called when it ends. */
  get isStalled(): boolean {
    return this.#parts.log.isStalled === true
  }

  /** Whether this is a node of a cluster. Only its log can stall. */
  get isNode(): boolean {
    return this.#parts.log.isStalled !== undefined
  }

  get canLink(): boolean {
    return this.#parts.log.link !== undefined && this.format.allows('linkedFrames')
  }

  /** See `DurableLog`. Only if it `canLink`. */
  link(containers: readonly Container[], bytes: number): void {
    const ids = containers.map(({ id }) => id)
    this.#parts.log.link!(ids, bytes)
  }

  get inFlightBytes(): number {
    return this.#parts.inFlight.bytes
  }

  /** There is no space for the next log file or for the reserve. Appends are refused, or soon will be. */
  get isDiskFull(): boolean {
    return this.#parts.log.isDiskFull
  }

  /** Whether an append of `bytes` is accepted now. `onDiskSpace` signals that the answer may have changed. */
  diskSpace(bytes: number): DiskSpace {
    return this.#parts.log.diskSpace(this.#promisedBytes, bytes)
  }

  /** See `DurableLog`. */
  freeBytes(): Promise<number> {
    return this.#parts.log.freeBytes()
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

  /**
   * Bytes that the log has committed to writing. On a full volume, a running compaction takes priority over new data.
   */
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
      cache: { ...cache.counts },
      // This visits every block, and most callers want other numbers.
      get pinnedBytes() {
        return cache.bytesPinned
      },
      inFlightBytes: inFlight.bytes,
    }
  }

  /**
   * Freezes the store's current files for a backup. The store keeps running, but frees neither these files nor any chunk
   * until they are released.
   */
  async holdFiles(): Promise<HeldFiles> {
    const { log, identity, archive } = this.#parts
    const atMs = this.host.clock.now()
    const releaseChunks = archive?.holdChunks()
    const { files, missing, shutThrough, release } = await log.holdFiles().catch((error: unknown) => {
      releaseChunks?.()
      throw error
    })
    const releaseLog = async (): Promise<void> => {
      await release()
      this.compact()
    }
    return {
      atMs,
      storeId: identity.storeId.toString('hex'),
      format: identity.version,
      archive: archive?.objects.store.url,
      files: [
        heldIdentity(identity),
        ...(archive === undefined ? [] : [archive.heldFile()]),
        ...files.map((file) => ({ ...file, name: `log/${file.name}` })),
      ],
      missing: missing.map((name) => `log/${name}`),
      shutThrough,
      releaseLog: () => releaseLog().then(() => this.#recordBackup(atMs)),
      release: () => releaseLog().finally(releaseChunks),
      noteBackup: async () => {
        if (this.#closed) return
        this.backedUpMs = atMs
        await replaceFile({ disk: this.host.disk, directory: this.directory }, BACKED_UP_NAME, [
          Buffer.from(`${atMs}\n`),
        ])
      },
    }
  }

  /** A full disk must not prevent a backup. The backup reads the history to learn whether this has worked. */
  async #recordBackup(atMs: number): Promise<void> {
    const { recordBackup } = await loading(this.host, import('./backup-history.ts'))
    const record = async (): Promise<void> => {
      if (!this.#closed) await recordBackup({ disk: this.host.disk, directory: this.directory }, atMs)
    }
    this.#recording = this.#recording.then(record).catch(() => undefined)
    await this.#recording
  }

  /**
   * Erases all that was deleted or truncated before this call, in the containers of this process. Resolves with what kept
   * some of it. It can be aborted and repeated.
   */
  purge(options: PurgeOptions = {}): Promise<Obstacle[]> {
    return this.erasure.purge(options)
  }

  /** Makes all accepted operations durable, then unlocks the directory. */
  async close(): Promise<void> {
    if (this.#closed) return
    this.#closed = true
    this.#timeTimer?.cancel()
    this.#clockTimer?.cancel()
    this.outages.close()
    const hasJumped = this.#keepJump()
    this.#freeFilesTimer?.cancel()
    this.#compaction.stop()
    const erasing = this.erasure.stop()
    try {
      if (this.archive !== undefined) await this.archive.close()
      // On a full disk, operations may wait for space forever. They are unacknowledged, so closing may drop them.
      if (this.failure === undefined && !this.isDiskFull)
        await Promise.race([this.#durable(), this.#untilFull()])
      if (hasJumped) await within(this.host.clock, JUMP_WAIT_MS, () => this.#durable())
      await this.#parts.log.close()
    } finally {
      for (const container of this.containers)
        container.fail(new LogError('closed', `The store in ${this.directory} was closed`))
      await erasing
      await this.#recording
      await this.#parts.lock.release()
    }
  }

  /** Call when log files may have become compactable. */
  compact(): void {
    void this.#compaction.run()
  }

  /** Called periodically while the volume is full. */
  diskSpaceChanged(): void {
    this.onDiskSpace()
    this.watchFullDisk()
    if (this.isDiskFull) this.#onFull()
    if (this.isDiskFull && !this.#closed) this.freeFiles()
  }

  /** Call when the disk may have become full, or has refused an append of `bytes`. A large one is refused before the disk is full. */
  watchFullDisk(bytes = 0): void {
    if (bytes === 0 && !this.isDiskFull) return
    this.#refusedBytes = Math.max(this.#refusedBytes, bytes)
    this.outages.watch('disk-full', ALL_SCOPES, () => {
      const isFull =
        this.isDiskFull || (this.#refusedBytes > 0 && this.diskSpace(this.#refusedBytes) !== 'open')
      if (!isFull) this.#refusedBytes = 0
      return isFull
    })
  }

  /** Call when a writer of this segment is refused for lack of memory. Until then, a shortage has delayed nothing. */
  watchFullMemory(segment: string): void {
    const scope = scopeOf(segment)
    this.outages.watch('memory-full', scope, () => this.stateMemory.shortage(scope) !== undefined)
  }

  /** Frees log files, by checkpointing those kept only for replay and compacting those with few live bytes. */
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

  /** The names of the tables that `store.table()` has created in a scope, in no order. */
  tablesIn(scope: string): string[] {
    return this.containers.flatMap((container) =>
      [...container.tables]
        .filter(({ name, attributes }) => name.startsWith(`${scope}/`) && attributes.has(TABLE_ID))
        .flatMap(({ name }) => tableOfStream(name.split('/')[1]!) ?? []),
    )
  }

  /** The bytes that each scope stores in each container that is here, in the log or in the archive. */
  async bytesOf(scopes: readonly string[]): Promise<Map<number, Map<string, StoredBytes>>> {
    const wanted = new Set(scopes)
    const all = new Map<number, Map<string, StoredBytes>>()
    for (const container of this.containers) {
      if (container.failure?.code === 'moved') continue
      const bytes = await bytesByScope(this.host.clock, container)
      all.set(container.id, new Map([...bytes].filter(([scope]) => wanted.has(scope))))
    }
    return all
  }

  /**
   * Deletes all segments in a scope, including client tables that the controller does not know about. Resolves with the ids
   * of the containers that have done so, or are quarantined.
   */
  async deleteAllIn(scope: string, signal?: AbortSignal): Promise<number[]> {
    const done: number[] = []
    for (const container of this.containers) {
      for (const [index, name] of container.segmentsIn(scope).entries()) {
        signal?.throwIfAborted()
        container.markForErasure()
        container.submit({ kind: 'delete', name, type: 'stream', mustBeEmpty: false })
        if ((index + 1) % DELETES_PER_BATCH === 0) await durable(container)
      }
      container.outages.forget(scope)
      await durable(container)
      if (container.failure?.code !== 'moved') done.push(container.id)
      if (container.segmentCount > DELETES_PER_BATCH) await nextLoopIteration(this.host.clock)
    }
    return done
  }

  async #durable(): Promise<void> {
    for (const container of this.containers) await durable(container)
  }

  #untilFull(): Promise<void> {
    return new Promise((resolve) => {
      this.#onFull = resolve
    })
  }

  /** Logs the time record in one container. The others log it with their next operation. */
  #keepTime(): void {
    this.containers
      .find((container) => container.failure === undefined && container.segmentCount > 0)
      ?.keepTime()
  }

  /** Logs a clock step, which the next startup would otherwise mistake for downtime. Returns whether there was one. */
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
}

/** Deletes the segments of large events that were incomplete when the container last stopped. Their writers resend them. */
function dropTransients(container: Container): void {
  if (container.failure !== undefined) return
  for (const name of container.transientSegments())
    container.submit({ kind: 'delete', name, type: 'stream', mustBeEmpty: false })
}

function durable(container: Container): Promise<void> {
  return new Promise((resolve) => container.whenDurable({ settle: () => resolve() }))
}
