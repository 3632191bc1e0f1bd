/**
 * Manages the checkpoints of all containers, and the manifest, which tells recovery where to start replaying.
 *
 * A checkpoint takes effect once a manifest that names it is durable. Only then are the previous checkpoint and older
 * log files removed. An idle container needs no new checkpoint: each manifest advances its replay point.
 */
import { lengthOf } from '../../../base/parsing/bytes.ts'
import { assert } from '../../../base/assert.ts'
import { CoalescedRuns } from '../../../base/concurrency/queues.ts'
import type { Clock, Timer } from '../../../base/host.ts'
import { Mutex } from '../../../base/concurrency/mutex.ts'
import { CheckpointCopies, type Copy } from './checkpoint-copies.ts'
import { removeCheckpoint, writeCheckpoint } from './checkpoint-file.ts'
import { CheckpointHeadroom, headroomFor } from './checkpoint-headroom.ts'
import { asLogError, isFull } from '../files/disk-failure.ts'
import type { FileNumber, LogError } from '../durable-log.ts'
import {
  type Manifest,
  type ManifestEntry,
  encodeManifest,
  type LogPoint,
  oldestFile,
} from '../format/manifest.ts'
import { MANIFEST_NAME, type CheckpointId } from '../format/names.ts'
import type { LogRun } from '../files/log-file.ts'
import type { WriterContainer } from '../frame-queues.ts'
import type { LogWriter } from '../log-writer.ts'
import type { RecoveredContainer } from '../recovery/containers.ts'
import { writeTwice } from '../files/two-copies.ts'

/**
 * Containers checkpoint when the log to replay is this many times the total size of the checkpoints. Each is written
 * twice, so checkpoints add at most 50% to the bytes written, and recovery stays short.
 */
const LOG_PER_CHECKPOINT = 4
/**
 * Replaying a million streams takes several times as long as loading them. So a large state also checkpoints after
 * much less log, once an interval adds only a small part to that log. Under steady load this takes 43 minutes.
 */
const WHEN_IDLE = {
  stateBytesMin: 4 * 1024 * 1024,
  logPerCheckpoint: 1 / 4,
  intervalMs: 10_000,
  growthMax: 1 / 256,
}
/**
 * A container also checkpoints when its state has grown by this fraction of the free space. On a full volume, the only
 * space for a new checkpoint may be what the previous one occupies.
 */
const GROWTH_PER_FREE = 1 / 4
/** Each attempt on a full volume writes until ENOSPC. The back-off limits those wasted writes to this rate. */
const FULL_BYTES_PER_MS = 10_000
const SHRUNK_BYTES_MIN = 64 * 1024
const RETRY_MS = 500
/** A quota may refuse a copy although the volume reports free space. The back-off doubles up to this. */
const COPY_PAUSE_MS_MAX = 600_000
/** How often to check whether a missing copy would fit. */
const COPY_CHECK_MS = 60_000

export interface CheckpointsOptions {
  readonly run: LogRun
  readonly clock: Clock
  readonly writer: LogWriter
  /** The containers that recovery found. */
  readonly containers: readonly RecoveredContainer[]
  readonly oldestNeeded: FileNumber
  /** Total size of the sealed files from `file` on. */
  readonly bytesFrom: (file: FileNumber) => number
  /** Free space as the volume reports it; undefined if it does not. */
  readonly freeBytes: () => Promise<number | undefined>
  /** The error that forbids further writes, if any. */
  readonly refusal: () => LogError | undefined
  readonly onManifestWritten: () => void
  /** Called some time after a checkpoint failed with ENOSPC, and every minute while one lacks its copy. */
  readonly onRetry: () => void
  /** Called when `keepsHeadroom` may have changed, and periodically while it is true. */
  readonly onDiskSpace: () => void
}

interface Entry {
  /** Its `lastSequence` tells whether there are frames since the checkpoint. */
  container: Pick<WriterContainer, 'lastSequence'> & Partial<Pick<WriterContainer, 'source'>>
  /** Log position at which the container was quarantined. Its checkpoint and earlier frames are kept. */
  quarantinedAt: LogPoint | undefined
  /** Number of the last checkpoint; 0 if there is none. */
  checkpoint: number
  /** Size of the state in the last checkpoint. */
  bytes: number
  /** Size of the next checkpoint, as of the last headroom check. */
  nextBytes: number
  /** End of the back-off after a checkpoint failed with ENOSPC. */
  pausedUntilMs: number
  retryTimer: Timer | undefined
  /** Back-off after ENOSPC, during which a missing copy does not trigger a checkpoint. */
  copyPause: { readonly durationMs: number; readonly untilMs: number } | undefined
  /** Where recovery starts replaying the container's frames. */
  replay: LogPoint
  /** Replay point of the checkpoint that was begun last and is not saved yet. */
  begun: LogPoint | undefined
  /** Number of the oldest checkpoint that may be on disk. Below `checkpoint` until a manifest names that one. */
  oldest: number
}

interface Begun {
  readonly container: number
  readonly entry: Entry
  readonly point: LogPoint
}

export class Checkpoints {
  readonly #options: CheckpointsOptions
  readonly #entries = new Map<number, Entry>()
  readonly #copies: CheckpointCopies
  #oldestNeeded: FileNumber
  /** `durableThrough` of the last manifest that this process wrote; 0 before the first. */
  #manifestThrough = 0
  /** Checkpoints are saved one at a time: a full volume may have space for one but not for all. */
  readonly #saving = new Mutex()
  readonly #manifest = new CoalescedRuns(() => this.#writeManifest())
  /** Saved checkpoints are waiting for a shared manifest write. */
  #isManifestDue = false
  #noting: Promise<unknown> = Promise.resolve()
  /** Containers whose large state has grown, and whose new checkpoint did not fit. */
  readonly #outgrown = new Set<Entry>()
  readonly #headroom: CheckpointHeadroom
  #headroomTimer: Timer | undefined
  #copyTimer: Timer | undefined
  #idleTimer: Timer | undefined
  /** Manifests held by running backups. */
  readonly #held = new Set<Manifest>()
  /** Superseded checkpoints that are kept only for running backups. */
  readonly #outdated: CheckpointId[] = []

  constructor(options: CheckpointsOptions) {
    this.#options = options
    this.#oldestNeeded = options.oldestNeeded
    this.#copies = new CheckpointCopies(options.run, (id) => this.#isHeld(id))
    this.#headroom = new CheckpointHeadroom({
      reserve: options.run.reserve,
      freeBytes: options.freeBytes,
      copyBytes: () => this.#copies.bytes(),
      sizes: () => [...this.#entries.values()].filter(({ quarantinedAt }) => quarantinedAt === undefined),
    })
    for (const found of options.containers) {
      const { container, checkpoint: number, checkpointBytes, hasCopy } = found
      this.#entries.set(container, newEntry(found, found))
      if (hasCopy) this.#copies.add({ container, number }, checkpointBytes)
    }
  }

  /** The first file that recovery would read. */
  get oldestNeeded(): FileNumber {
    return this.#oldestNeeded
  }

  /**
   * Whether the remaining space is reserved for a checkpoint. Otherwise the log would fill it while the state keeps
   * growing, and without a checkpoint no deletion could free any later file.
   */
  get keepsHeadroom(): boolean {
    if (this.#headroom.refusesEvents) return true
    if (this.#outgrown.size === 0) return false
    return [...this.#outgrown].some((entry) => entry.quarantinedAt === undefined && this.#keepsFiles(entry))
  }

  /** Whether small changes are refused too, because they may enlarge the state. */
  get isScarce(): boolean {
    return this.#headroom.refusesChanges
  }

  /** See `CheckpointHeadroom`. */
  get hasAmpleSpace(): boolean {
    return this.#headroom.isPlentiful
  }

  /** See `CheckpointHeadroom`. */
  takesChangesAfter(bytes: number): boolean {
    const takes = this.#headroom.takesChangesAfter(bytes)
    // Space may have been freed since the last check. Refresh, so that a retry succeeds.
    if (!takes) void this.checkHeadroom()
    return takes
  }

  /** Call before accepting a change: changes in flight can grow the state by several times the reserve. */
  checkIfDue(pendingBytes: number): void {
    const { run, writer } = this.#options
    if (!this.#headroom.isNearlyFull && pendingBytes <= run.reserve.wantedBytes) return
    if (this.#headroom.isCheckDue(writer.counts.frameBytes + pendingBytes)) void this.checkHeadroom()
  }

  /** Polls while space is short, because there is no notification when another process frees some. */
  async checkHeadroom(): Promise<void> {
    const { clock, refusal, onDiskSpace } = this.#options
    for (const entry of this.#entries.values())
      entry.nextBytes = entry.container.source?.stateBytes ?? entry.bytes
    const hasChanged = await this.#headroom.check()
    if (refusal() !== undefined) return
    if (hasChanged) onDiskSpace()
    this.#watchCopies()
    this.#watchIdle()
    if (!this.keepsHeadroom || this.#headroomTimer !== undefined) return
    const again = (): void => {
      this.#headroomTimer = undefined
      if (refusal() !== undefined) return
      onDiskSpace()
      void this.checkHeadroom()
    }
    this.#headroomTimer = clock.setTimer(RETRY_MS, again, { weak: true })
  }

  /**
   * Polls while a checkpoint lacks its copy. An idle store would never checkpoint again, and one corrupt byte would
   * then quarantine the container.
   */
  #watchCopies(): void {
    if (this.#copyTimer !== undefined || ![...this.#entries.keys()].some((id) => this.#lacksCopy(id))) return
    const { clock, refusal, onRetry } = this.#options
    const again = async (): Promise<void> => {
      this.#copyTimer = undefined
      await this.checkHeadroom()
      if (refusal() === undefined) onRetry()
    }
    this.#copyTimer = clock.setTimer(COPY_CHECK_MS, () => void again(), { weak: true })
  }

  /** Polls while the replay is long. See `WHEN_IDLE`. */
  #watchIdle(): void {
    if (this.#idleTimer !== undefined || this.#longReplayBytes() === 0) return
    const { clock, writer, refusal } = this.#options
    const before = writer.counts.frameBytes
    const check = (): void => {
      this.#idleTimer = undefined
      if (refusal() !== undefined) return
      if (writer.counts.frameBytes - before < this.#longReplayBytes() * WHEN_IDLE.growthMax)
        for (const entry of this.#entries.values())
          if (this.#keepsFiles(entry) && !this.#isPaused(entry)) entry.container.source?.checkpointDue()
      this.#watchIdle()
    }
    this.#idleTimer = clock.setTimer(WHEN_IDLE.intervalMs, check, { weak: true })
  }

  /** The sealed log that recovery would read, or 0 if it does not justify checkpoints even in an idle store. */
  #longReplayBytes(): number {
    let stateBytes = 0
    for (const { nextBytes } of this.#entries.values()) stateBytes += nextBytes
    if (stateBytes < WHEN_IDLE.stateBytesMin || !this.hasAmpleSpace) return 0
    const bytes = this.#options.bytesFrom(this.#oldestNeeded)
    return bytes < stateBytes * WHEN_IDLE.logPerCheckpoint ? 0 : bytes
  }

  #lacksCopy(container: number): boolean {
    const { checkpoint: number, quarantinedAt } = this.#entries.get(container)!
    return number > 0 && quarantinedAt === undefined && !this.#copies.has({ container, number })
  }

  /** The largest size for a log file on a full volume. A checkpoint being written gets its space first. */
  async bytesForFile(): Promise<number> {
    if (this.keepsHeadroom) await this.#saving.settled
    await this.checkHeadroom()
    return this.#headroom.bytesForFile
  }

  #keepsFiles(entry: Entry): boolean {
    return needsReplay(entry) && entry.replay.fileNumber < this.#options.writer.point.fileNumber
  }

  add(container: WriterContainer): void {
    const entry = this.#entries.get(container.id)
    if (entry !== undefined) entry.container = container
    else {
      const replay = this.#options.writer.point
      this.#entries.set(container.id, newEntry(container, { checkpoint: 0, checkpointBytes: 0, replay }))
    }
  }

  /** Records a container as quarantined, so that its checkpoint and frames are kept. */
  addQuarantined(container: RecoveredContainer): void {
    this.#entries.set(container.container, newEntry(container, container))
  }

  /** Returns the first file that recovery needs to rebuild the container. */
  quarantine(container: number): FileNumber {
    const entry = this.#entries.get(container)!
    entry.quarantinedAt ??= this.#options.writer.point
    return replayOf(entry, entry.quarantinedAt).fileNumber
  }

  /**
   * Whether the container's replay starts before the current file, and is long enough to justify a checkpoint. On a
   * full volume any length is enough.
   */
  isDue(container: number): boolean {
    const { writer, bytesFrom, run } = this.#options
    const entry = this.#entries.get(container)!
    if (this.#isPaused(entry)) return false
    if (!this.#keepsFiles(entry)) return false
    let bytes = 0
    for (const one of this.#entries.values()) bytes += one.bytes
    return (
      writer.isDiskFull ||
      this.#headroom.refusesEvents ||
      this.#outgrown.has(entry) ||
      bytesFrom(entry.replay.fileNumber) >= bytes * LOG_PER_CHECKPOINT ||
      entry.nextBytes - entry.bytes > Math.max(this.#headroom.freeBytes, run.reserve.bytes) * GROWTH_PER_FREE
    )
  }

  /**
   * Whether a checkpoint is worthwhile although it frees no log file: the last one has no copy, or deletions have made
   * the state much smaller.
   */
  isOutdated(container: number): boolean {
    const entry = this.#entries.get(container)!
    if (this.#isPaused(entry)) return false
    const wantsCopy =
      this.#lacksCopy(container) && this.#options.clock.monotonicMs() >= (entry.copyPause?.untilMs ?? 0)
    // Without space for both files, the attempt would borrow from the reserve and block appends meanwhile.
    if (wantsCopy && !this.keepsHeadroom && this.#headroom.freeBytes > 2 * entry.bytes) return true
    return entry.bytes - entry.nextBytes > Math.max(entry.nextBytes, SHRUNK_BYTES_MIN)
  }

  #isPaused({ pausedUntilMs }: Entry): boolean {
    return this.#options.clock.monotonicMs() < pausedUntilMs
  }

  begin(container: number): { save(state: readonly Buffer[]): Promise<void> } {
    const entry = this.#entries.get(container)!
    const { point } = this.#options.writer
    entry.begun = point
    entry.quarantinedAt = undefined
    return {
      save: async (state) => {
        const message = `This checkpoint of container ${container} was superseded or already saved`
        assert(entry.begun === point, message)
        entry.begun = undefined
        const { named } = await this.#saving.run(() => this.#save({ container, entry, point }, state))
        await named
      },
    }
  }

  /**
   * Writes a manifest when a file has its first durable frame. Recovery can then detect the loss of that file even if
   * it is the newest, which no later file refers to.
   */
  recordFile(): void {
    const noting = this.#lendToManifest().catch((error: unknown) => this.#onFailed(error))
    this.#noting = this.#noting.then(() => noting)
  }

  /**
   * Writes a manifest on close. Otherwise only the newest file would record where the log ends, and recovery would
   * mistake a lost end for a torn write. This does not justify using the reserve or removing a checkpoint copy.
   */
  async recordEnd(): Promise<void> {
    const { durableThrough, failure } = this.#options.writer
    if (failure !== undefined || durableThrough === this.#manifestThrough) return
    await this.#manifest.run().catch((error: unknown) => this.#onFailed(error))
  }

  /**
   * Asks for the checkpoints with which recovery begins at this file or later. Resolves with whether it does so now, and
   * all older checkpoints are removed.
   */
  async advanceTo(first: FileNumber): Promise<boolean> {
    const behind = [...this.#entries.values()].filter(
      (entry) => entry.quarantinedAt === undefined && needsReplay(entry) && entry.replay.fileNumber < first,
    )
    for (const entry of behind) if (!this.#isPaused(entry)) entry.container.source?.checkpointDue()
    if (behind.length > 0) return false
    try {
      await this.#saving.run(() => {
        this.#checkRefusal()
        return this.#lendToManifest()
      })
    } catch (error) {
      if (isFull(error)) return false
      throw this.#onFailed(error)
    }
    return this.#oldestNeeded >= first && this.#outdated.length === 0
  }

  /** Retries a manifest write that failed with ENOSPC. A checkpoint frees nothing until a manifest names it. */
  retryManifest(): void {
    // A checkpoint may finish while the log is closing, and request more.
    if (this.#options.refusal() !== undefined) return
    if ([...this.#entries.values()].some(isUnnamed)) this.recordFile()
  }

  /** Returns a manifest of the current state, without writing it. Its checkpoints are kept until `release`. */
  hold(): Manifest {
    const manifest = this.#makeManifest()
    this.#held.add(manifest)
    return manifest
  }

  release(manifest: Manifest): void {
    this.#held.delete(manifest)
    void this.#saving.run(async () => {
      try {
        for (const id of this.#outdated.splice(0)) await this.#remove(id)
      } catch (error) {
        // If ENOSPC prevents the removal, the next startup does it.
        this.#onFailed(error)
      }
    })
  }

  /**
   * Last resort for a frame that fits nowhere else and may free space: removes the largest expendable checkpoint copy.
   * A new checkpoint restores the redundancy once there is space. Resolves with false if no copy is large enough.
   */
  spareCopy(neededBytes: number): Promise<boolean> {
    const sparing = this.#saving.run(
      async () => (await this.#copies.spare(({ bytes }) => bytes >= neededBytes)) !== undefined,
    )
    return sparing.catch((error: unknown) => {
      if (!isFull(error)) throw error
      return false
    })
  }

  /** Call after closing the log. Resolves when no write is in flight or scheduled. */
  async stop(): Promise<void> {
    // A step may queue another: a checkpoint queues its manifest write.
    let last: unknown
    while (last !== this.#saving.settled) {
      last = this.#saving.settled
      await last
    }
    await this.#noting
    await this.#manifest.settle()
    this.#headroomTimer?.cancel()
    this.#copyTimer?.cancel()
    this.#idleTimer?.cancel()
    for (const { retryTimer } of this.#entries.values()) retryTimer?.cancel()
  }

  /** Returns `named` if the manifest write was deferred. The checkpoint takes effect when that resolves. */
  async #save(
    { container, entry, point }: Begun,
    state: readonly Buffer[],
  ): Promise<{ named?: Promise<void> }> {
    const next = { container, number: entry.checkpoint + 1 }
    try {
      await this.#write(next, state, entry)
      this.#outgrown.delete(entry)
      entry.checkpoint = next.number
      entry.bytes = lengthOf(state)
      entry.nextBytes = entry.bytes
      if (point.sequence > entry.replay.sequence) entry.replay = point
      if (this.#copies.has(next)) entry.copyPause = undefined
      // Most containers checkpoint when the log rolls over. With ample space they share one manifest write.
      if (this.#copies.has(next) && this.hasAmpleSpace) return { named: this.#nameLater(entry) }
      await this.#lendToManifest()
      if (!this.#copies.has(next)) await this.#writeCopy(next, state, entry)
      return {}
    } catch (error) {
      if (isFull(error)) {
        const bytes = lengthOf(state)
        if (bytes > Math.max(entry.bytes, this.#options.run.reserve.wantedBytes)) this.#outgrown.add(entry)
        this.#pause(entry, bytes / FULL_BYTES_PER_MS)
        this.#pauseForCopy(entry)
      }
      throw this.#onFailed(error)
    } finally {
      if (this.#headroom.refusesEvents || !this.#copies.has(next)) await this.checkHeadroom()
    }
  }

  /** Queues a manifest write behind the waiting checkpoints. Skips it if another has named this checkpoint by then. */
  #nameLater(entry: Entry): Promise<void> {
    this.#isManifestDue = true
    return this.#saving.run(async () => {
      const { failure } = this.#options.writer
      if (failure !== undefined) throw failure
      try {
        if (isUnnamed(entry)) await this.#lendToManifest()
      } catch (error) {
        if (isFull(error)) this.#pause(entry, 0)
        throw this.#onFailed(error)
      }
    })
  }

  /**
   * Backs off and retries on a timer. Checkpoint requests are ignored during the back-off, and an idle store may never
   * send another.
   */
  #pause(entry: Entry, durationMs: number): void {
    const { clock, refusal, onRetry } = this.#options
    const retry = (): void => {
      if (refusal() === undefined) onRetry()
    }
    entry.pausedUntilMs = clock.monotonicMs() + durationMs
    entry.retryTimer?.cancel()
    entry.retryTimer = clock.setTimer(durationMs + RETRY_MS, retry, { weak: true })
  }

  /** Writes a checkpoint. If both files do not fit, writes only the first, removing other copies if that helps. */
  async #write(next: CheckpointId, state: readonly Buffer[], entry: Entry): Promise<void> {
    const { run } = this.#options
    const bytes = lengthOf(state)
    const write = (files?: readonly [0]): Promise<void> =>
      // A checkpoint may free log files, so it may borrow from the reserve.
      run.reserve.lend(async () => {
        this.#checkRefusal()
        // Commit the previous checkpoint first, or uncommitted checkpoints would fill the volume.
        if (isUnnamed(entry)) await this.#manifest.run()
        try {
          await writeCheckpoint(run, next, state, files)
        } catch (error) {
          if (!isFull(error) || !this.#isManifestDue) throw error
          // A quota may allow less than the volume reported. Writing the manifest frees older checkpoints and, unlike
          // borrowing from the reserve, blocks no appends.
          await this.#manifest.run()
          await writeCheckpoint(run, next, state, files)
        }
      }, bytes)
    // Remove other containers' copies only if this checkpoint frees log files.
    const choice = ({ container }: Copy): boolean => container === next.container || this.#keepsFiles(entry)
    try {
      await write()
      return this.#copies.add(next, bytes)
    } catch (error) {
      if (!isFull(error) || !(await this.#spareFor(headroomFor(bytes), choice))) throw error
    }
    await this.#sparing(() => write([0]), choice)
  }

  /** Removes copies until `bytes` may fit, and resolves with whether they do. Removes none if all would not suffice. */
  async #spareFor(bytes: number, choice: (copy: Copy) => boolean): Promise<boolean> {
    const { freeBytes, run } = this.#options
    let missingBytes = bytes - ((await freeBytes()) ?? 0) - run.reserve.usableBytes
    if (missingBytes > this.#copies.bytes(choice)) return false
    while (missingBytes > 0) {
      const copy = await this.#copies.spare(choice)
      if (copy === undefined) return false
      missingBytes -= copy.bytes
    }
    return true
  }

  /** Retries a write on ENOSPC, removing one checkpoint copy before each retry. */
  async #sparing(write: () => Promise<void>, choice?: (copy: Copy) => boolean): Promise<void> {
    for (;;)
      try {
        return await write()
      } catch (error) {
        if (!isFull(error) || (await this.#copies.spare(choice)) === undefined) throw error
      }
  }

  /** Best effort, since the volume may still be full. Without the copy, one corrupt byte quarantines the container. */
  async #writeCopy(id: CheckpointId, state: readonly Buffer[], entry: Entry): Promise<void> {
    try {
      await writeCheckpoint(this.#options.run, id, state, [1])
      this.#copies.add(id, lengthOf(state))
      entry.copyPause = undefined
    } catch (error) {
      if (!isFull(error)) throw error
      this.#pauseForCopy(entry)
    }
  }

  #pauseForCopy(entry: Entry): void {
    const { copyPause: last } = entry
    // The first back-off has ended by the time `#pause` retries.
    const durationMs = last === undefined ? RETRY_MS : Math.min(2 * last.durationMs, COPY_PAUSE_MS_MAX)
    entry.copyPause = { durationMs, untilMs: this.#options.clock.monotonicMs() + durationMs }
  }

  /** An I/O error stops the log. ENOSPC does not: the previous checkpoint and manifest are still valid. */
  #onFailed(error: unknown): LogError {
    const failure = asLogError(error)
    if (failure.code === 'io') this.#options.writer.fail(failure)
    return failure
  }

  #checkRefusal(): void {
    const refusal = this.#options.refusal()
    if (refusal !== undefined) throw refusal
  }

  /** Writes the manifest, using the reserve and checkpoint copies if necessary, because it frees older checkpoints. */
  #lendToManifest(): Promise<void> {
    return this.#sparing(() => this.#options.run.reserve.lend(() => this.#manifest.run()))
  }

  async #writeManifest(): Promise<void> {
    const { run, onManifestWritten } = this.#options
    const manifest = this.#makeManifest()
    this.#isManifestDue = false
    await writeTwice(run, MANIFEST_NAME, encodeManifest(manifest, run.storeId))
    this.#oldestNeeded = oldestFile(manifest)
    this.#manifestThrough = manifest.durableThrough
    onManifestWritten()
    for (const { container, checkpoint } of manifest.entries) {
      const entry = this.#entries.get(container)!
      for (; entry.oldest < checkpoint; entry.oldest++)
        await this.#remove({ container, number: entry.oldest })
    }
  }

  async #remove(id: CheckpointId): Promise<void> {
    if (this.#isHeld(id)) return void this.#outdated.push(id)
    await removeCheckpoint(this.#options.run, id)
    this.#copies.forget(id)
  }

  #isHeld(id: CheckpointId): boolean {
    return [...this.#held].some(({ entries }) =>
      entries.some(({ container, checkpoint }) => container === id.container && checkpoint === id.number),
    )
  }

  #makeManifest(): Manifest {
    const { point: end, durableThrough } = this.#options.writer
    const entries: ManifestEntry[] = []
    for (const [container, entry] of this.#entries) {
      const { checkpoint, quarantinedAt } = entry
      // The container has logged nothing since its checkpoint, so its replay can start at the end of the log.
      if (!needsReplay(entry) && quarantinedAt === undefined && entry.begun === undefined) entry.replay = end
      if (needsReplay(entry) || checkpoint > 0)
        entries.push({ container, checkpoint, replay: replayOf(entry, quarantinedAt ?? end), quarantinedAt })
    }
    return { durableThrough, end, entries }
  }
}

/** Whether the manifest on disk may still name an earlier checkpoint. */
function isUnnamed({ oldest, checkpoint }: Entry): boolean {
  return oldest < checkpoint
}

function needsReplay({ container, replay }: Entry): boolean {
  return container.lastSequence >= replay.sequence
}

/** The replay point of a container that has no frames after `end`. */
function replayOf(entry: Entry, end: LogPoint): LogPoint {
  return needsReplay(entry) ? entry.replay : end
}

function newEntry(
  container: Entry['container'],
  {
    checkpoint,
    checkpointBytes,
    replay,
    quarantinedAt,
  }: Omit<ManifestEntry, 'container'> & Pick<RecoveredContainer, 'checkpointBytes'>,
): Entry {
  return {
    container,
    quarantinedAt,
    checkpoint,
    bytes: checkpointBytes,
    nextBytes: checkpointBytes,
    pausedUntilMs: Number.NEGATIVE_INFINITY,
    retryTimer: undefined,
    copyPause: undefined,
    replay,
    begun: undefined,
    oldest: checkpoint,
  }
}
