/**
 * The checkpoints of all containers, and the anchor, which says where a start begins to read.
 *
 * A checkpoint counts once the anchor that names it is durable. Only then the previous checkpoint is removed and log files are
 * freed. A container that has logged nothing since its checkpoint needs no new one: each anchor moves its starting point on.
 */
import { assert } from '../../../base/assert.ts'
import { CoalescedRuns } from '../../../base/queues.ts'
import type { Clock, Timer } from '../../../base/host.ts'
import { Mutex } from '../../../base/mutex.ts'
import { CheckpointCopies, type Copy } from './checkpoint-copies.ts'
import { lengthOf, removeCheckpoint, writeCheckpoint } from './checkpoint-file.ts'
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
import type { LogWriter, WriterContainer } from '../log-writer.ts'
import type { RecoveredContainer } from '../recovery/containers.ts'
import { writeTwice } from '../files/two-copies.ts'

/**
 * Containers make new checkpoints when a start would read this many times as much of the log as all checkpoints have. So these add at most
 * half to what the log writes, since each is written twice, and a start stays short.
 */
const LOG_PER_CHECKPOINT = 4
/**
 * They also do when their state has grown by this share of what the volume has free. A full volume may have no more room for a new checkpoint
 * than the last one takes.
 */
const GROWTH_PER_FREE = 1 / 4
/** Each attempt on a full volume writes as much as there is room for. In the long run that is at most so much. */
const FULL_BYTES_PER_MS = 10_000
const SHRUNK_BYTES_MIN = 64 * 1024
const RETRY_MS = 500
/** A quota may have no room for a copy although the volume tells of some. The pauses between attempts double up to this. */
const COPY_PAUSE_MS_MAX = 600_000
/** How often to look whether there is room for a copy that is missing. */
const COPY_CHECK_MS = 60_000

export interface CheckpointsOptions {
  readonly run: LogRun
  readonly clock: Clock
  readonly writer: LogWriter
  /** Those that the start has found. */
  readonly containers: readonly RecoveredContainer[]
  readonly oldestNeeded: FileNumber
  /** Size of the files from this one on that are full. */
  readonly bytesFrom: (file: FileNumber) => number
  /** What the volume says it has free; undefined if it does not. */
  readonly freeBytes: () => Promise<number | undefined>
  /** Why nothing may be written any more. */
  readonly refusal: () => LogError | undefined
  readonly onManifestWritten: () => void
  /** Called some time after a checkpoint found no room, and every minute while one lacks its copy. */
  readonly onRetry: () => void
  /** Called when `keepsHeadroom` may have changed, and again and again while it holds. */
  readonly onDiskSpace: () => void
}

interface Entry {
  /** Its `lastSequence` tells whether there are frames since the checkpoint. */
  container: Pick<WriterContainer, 'lastSequence'> & Partial<Pick<WriterContainer, 'source'>>
  /** Where the log was when the container was shut. Its checkpoint and earlier frames are kept. */
  quarantinedAt: LogPoint | undefined
  /** Number of the last checkpoint; 0 if there is none. */
  checkpoint: number
  /** Size of its state. */
  bytes: number
  /** What the next one would have taken when that was last looked at. */
  nextBytes: number
  /** After a checkpoint that found no room. */
  pausedUntilMs: number
  retryTimer: Timer | undefined
  /** After a checkpoint or its copy found no room: until when none is made for the sake of the copy. */
  copyPause: { readonly durationMs: number; readonly untilMs: number } | undefined
  /** Where a start begins to read the container's frames. */
  replay: LogPoint
  /** Starting point of the checkpoint that was begun last and is not saved yet. */
  begun: LogPoint | undefined
  /** Number of the oldest checkpoint that may be on the disk. Below `checkpoint` until an anchor names that one. */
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
  /** The anchor tells that frames up to this one are durable. Before the first one of this process, 0. */
  #manifestThrough = 0
  /** One checkpoint is saved after the other: a full volume may have room for one, but not for all at once. */
  readonly #saving = new Mutex()
  readonly #manifest = new CoalescedRuns(() => this.#writeManifest())
  /** Checkpoints wait for the anchor that they share. */
  #isManifestDue = false
  #noting: Promise<unknown> = Promise.resolve()
  /** Those with a large state that has grown, and whose new checkpoint has found no room. */
  readonly #outgrown = new Set<Entry>()
  readonly #headroom: CheckpointHeadroom
  #headroomTimer: Timer | undefined
  #copyTimer: Timer | undefined
  /** Those of backups that are being made. */
  readonly #held = new Set<Manifest>()
  /** Checkpoints that are there only for these backups. */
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

  /** The first file that a start would read. */
  get oldestNeeded(): FileNumber {
    return this.#oldestNeeded
  }

  /**
   * Whether the room that is left has to be kept for a checkpoint. Otherwise the log would take it, the state would grow further, and without a
   * checkpoint no later file can be freed, whatever is deleted.
   */
  get keepsHeadroom(): boolean {
    if (this.#headroom.refusesEvents) return true
    if (this.#outgrown.size === 0) return false
    return [...this.#outgrown].some((entry) => entry.quarantinedAt === undefined && this.#keepsFiles(entry))
  }

  /** Whether small changes are refused for it, too. They may make the state larger. */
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
    // Room may have come since the last look. Whoever asks again gets it.
    if (!takes) void this.checkHeadroom()
    return takes
  }

  /** Called before a change is accepted: by what is under way, the state may grow by several times the reserve. */
  checkIfDue(pendingBytes: number): void {
    const { run, writer } = this.#options
    if (!this.#headroom.isNearlyFull && pendingBytes <= run.reserve.wantedBytes) return
    if (this.#headroom.isCheckDue(writer.counts.frameBytes + pendingBytes)) void this.checkHeadroom()
  }

  /** Nobody tells when another program frees room, so this goes on while there is too little. */
  async checkHeadroom(): Promise<void> {
    const { clock, refusal, onDiskSpace } = this.#options
    for (const entry of this.#entries.values())
      entry.nextBytes = entry.container.source?.stateBytes ?? entry.bytes
    const hasChanged = await this.#headroom.check()
    if (refusal() !== undefined) return
    if (hasChanged) onDiskSpace()
    this.#watchCopies()
    if (!this.keepsHeadroom || this.#headroomTimer !== undefined) return
    const again = (): void => {
      this.#headroomTimer = undefined
      if (refusal() !== undefined) return
      onDiskSpace()
      void this.checkHeadroom()
    }
    this.#headroomTimer = clock.setTimer(RETRY_MS, again, { weak: true })
  }

  /** A quiet store has no other reason for a checkpoint, and one damaged byte would shut a container that has no copy. */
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

  #lacksCopy(container: number): boolean {
    const { checkpoint: number, quarantinedAt } = this.#entries.get(container)!
    return number > 0 && quarantinedAt === undefined && !this.#copies.has({ container, number })
  }

  /** The most that a log file should take of a full volume. A checkpoint that is being written has its room first. */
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

  /** Keeps what there is of a container that cannot be rebuilt, though the log does not know it. */
  addQuarantined(container: RecoveredContainer): void {
    this.#entries.set(container.container, newEntry(container, container))
  }

  /** Returns the first file with frames that the next start needs to rebuild the container. */
  quarantine(container: number): FileNumber {
    const entry = this.#entries.get(container)!
    entry.quarantinedAt ??= this.#options.writer.point
    return replayOf(entry, entry.quarantinedAt).fileNumber
  }

  /**
   * Whether a start would read frames of the container in older files than the current one, and so many that a checkpoint is worth it. On a
   * full volume it always is.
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
   * Whether a new checkpoint is worth it although it frees no file of the log: the last one has no copy, or the new one is much smaller, since
   * so much was deleted.
   */
  isOutdated(container: number): boolean {
    const entry = this.#entries.get(container)!
    if (this.#isPaused(entry)) return false
    const wantsCopy =
      this.#lacksCopy(container) && this.#options.clock.monotonicMs() >= (entry.copyPause?.untilMs ?? 0)
    // Without room for both files, the attempt would take the reserve, and appends would be refused meanwhile.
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
        const message = `A later checkpoint of container ${container} was begun, or this one saved`
        assert(entry.begun === point, message)
        entry.begun = undefined
        const { named } = await this.#saving.run(() => this.#save({ container, entry, point }, state))
        await named
      },
    }
  }

  /**
   * Writes an anchor when a file has its first durable frame. A start that does not find this frame knows then that the file is
   * missing, also if it was the newest, which no later file tells of.
   */
  recordFile(): void {
    const noting = this.#lendToManifest().catch((error: unknown) => this.#onFailed(error))
    this.#noting = this.#noting.then(() => noting)
  }

  /**
   * For a log that closes. Otherwise only the newest file would tell how far it goes, and a start would take the loss of its end for a torn write.
   * That is worth neither the reserve nor the copy of a checkpoint.
   */
  async recordEnd(): Promise<void> {
    const { durableThrough, failure } = this.#options.writer
    if (failure !== undefined || durableThrough === this.#manifestThrough) return
    await this.#manifest.run().catch((error: unknown) => this.#onFailed(error))
  }

  /** Writes the anchor if there was no room for it after the last checkpoint: without it, the checkpoint frees nothing. */
  retryManifest(): void {
    // The last checkpoint may end while the log closes, and ask for more.
    if (this.#options.refusal() !== undefined) return
    if ([...this.#entries.values()].some(isUnnamed)) this.recordFile()
  }

  /** An anchor as it would be written now. The checkpoints that it names stay until `release`. */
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
        // What a full volume does not remove now goes at the next start.
        this.#onFailed(error)
      }
    })
  }

  /**
   * Removes the copy of a checkpoint, the largest that can be spared, for a frame that nothing else has room for: it may free some. Once there is
   * room again, a new checkpoint has two copies. Resolves with false if none is large enough.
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

  /** For a log that is closed. Resolves when nothing is being written, and nothing is planned. */
  async stop(): Promise<void> {
    // A step may leave another for later, as checkpoints do with their anchor.
    let last: unknown
    while (last !== this.#saving.settled) {
      last = this.#saving.settled
      await last
    }
    await this.#noting
    await this.#manifest.settle()
    this.#headroomTimer?.cancel()
    this.#copyTimer?.cancel()
    for (const { retryTimer } of this.#entries.values()) retryTimer?.cancel()
  }

  /** `named` is there if the checkpoint does not count yet. */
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
      // With each file of the log most containers make a checkpoint. Where there is room for all of them, they share an anchor.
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

  /** Writes an anchor after the checkpoints that wait now, unless one has named this entry's by then. */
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

  /** Whoever frees room meanwhile may be the last for a long time to ask for checkpoints. */
  #pause(entry: Entry, durationMs: number): void {
    const { clock, refusal, onRetry } = this.#options
    const retry = (): void => {
      if (refusal() === undefined) onRetry()
    }
    entry.pausedUntilMs = clock.monotonicMs() + durationMs
    entry.retryTimer?.cancel()
    entry.retryTimer = clock.setTimer(durationMs + RETRY_MS, retry, { weak: true })
  }

  /** Writes only the first of its files if the volume has no room for both, and gives up copies for it as far as that helps. */
  async #write(next: CheckpointId, state: readonly Buffer[], entry: Entry): Promise<void> {
    const { run } = this.#options
    const bytes = lengthOf(state)
    const write = (files?: readonly [0]): Promise<void> =>
      // A checkpoint may free files of the log.
      run.reserve.lend(async () => {
        this.#checkRefusal()
        // Otherwise checkpoints that do not count yet would fill the volume.
        if (isUnnamed(entry)) await this.#manifest.run()
        try {
          await writeCheckpoint(run, next, state, files)
        } catch (error) {
          if (!isFull(error) || !this.#isManifestDue) throw error
          // A quota may leave less than the volume has told. The anchor frees earlier checkpoints, and unlike the reserve costs no append.
          await this.#manifest.run()
          await writeCheckpoint(run, next, state, files)
        }
      }, bytes)
    // Those of others only if that frees files.
    const choice = ({ container }: Copy): boolean => container === next.container || this.#keepsFiles(entry)
    try {
      await write()
      return this.#copies.add(next, bytes)
    } catch (error) {
      if (!isFull(error) || !(await this.#spareFor(headroomFor(bytes), choice))) throw error
    }
    await this.#sparing(() => write([0]), choice)
  }

  /** Resolves with whether there may be room for so many bytes now. If even all copies are too little, they stay. */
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

  /** Gives up one copy after the other while a write finds no room. */
  async #sparing(write: () => Promise<void>, choice?: (copy: Copy) => boolean): Promise<void> {
    for (;;)
      try {
        return await write()
      } catch (error) {
        if (!isFull(error) || (await this.#copies.spare(choice)) === undefined) throw error
      }
  }

  /** Without it, a damaged byte would shut the container. But the volume may still be full. */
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
    // The first one is over by the next attempt of `#pause`.
    const durationMs = last === undefined ? RETRY_MS : Math.min(2 * last.durationMs, COPY_PAUSE_MS_MAX)
    entry.copyPause = { durationMs, untilMs: this.#options.clock.monotonicMs() + durationMs }
  }

  /** A full volume ends nothing: the last checkpoint and anchor still count. */
  #onFailed(error: unknown): LogError {
    const failure = asLogError(error)
    if (failure.code === 'io') this.#options.writer.fail(failure)
    return failure
  }

  #checkRefusal(): void {
    const refusal = this.#options.refusal()
    if (refusal !== undefined) throw refusal
  }

  /** It frees the checkpoints before those that it names. */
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
      // It has logged nothing since, so a start need not look for its frames before this point, ever.
      if (!needsReplay(entry) && quarantinedAt === undefined && entry.begun === undefined) entry.replay = end
      if (needsReplay(entry) || checkpoint > 0)
        entries.push({ container, checkpoint, replay: replayOf(entry, quarantinedAt ?? end), quarantinedAt })
    }
    return { durableThrough, end, entries }
  }
}

/** Whether the anchor on the disk may still name an earlier checkpoint. */
function isUnnamed({ oldest, checkpoint }: Entry): boolean {
  return oldest < checkpoint
}

function needsReplay({ container, replay }: Entry): boolean {
  return container.lastSequence >= replay.sequence
}

/** Where a start has to begin with the frames of a container that had none after `end`. */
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
