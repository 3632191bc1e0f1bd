/**
 * Frees log files that hold few live bytes, by copying these to the end of the log. Without it, a few bytes of a quiet stream would
 * keep each file that a busy one has filled and truncated.
 *
 * A file is emptied only if the copy takes less room than the file. So the log shrinks with each one, and the work comes to an end
 * by itself, also where events are so small that the log needs more room for them than they have bytes.
 */
import type { Clock, Timer } from '../../base/host.ts'
import { nextLoopIteration, pause } from '../../base/waiting.ts'
import type { Container } from './container.ts'
import { MOVE_BYTES_TARGET } from '../limits.ts'
import {
  type DiskSpace,
  type DurableLog,
  FILE_BLOCKS_MAX,
  type FileNumber,
  LogError,
} from '../log/durable-log.ts'

/** A file is emptied if the copy takes at most this share of its room. */
const SHARE_MAX = 1 / 4
/** The same on a volume that is nearly full, where room is worth more than the time of the disk. */
const SHARE_MAX_WHEN_FULL = 15 / 16
/** But no file for less than this, or a quarter of it: so much may remain unused in the small files that a full volume has room for. */
const FREED_BYTES_MIN: number = MOVE_BYTES_TARGET / 2
/** A copy fills its files further than this. */
const SHARE_FILLED_BY_COPY = 1 / 2
/** The volume is nearly full if it has less room for the log than this share of what the log takes. */
const NEARLY_FULL = 1 / 5
/** A copy takes at most this share of the room that is left. The rest is for truncations, and for a start if this process is killed. */
const FREE_SHARE_MAX = 7 / 8
/** And it leaves this much at least: the smallest files of the log and a checkpoint. */
const FREE_BYTES_MIN: number = 64 * 1024
/** A part may be twice as large as it should, and need twice its bytes. */
const PART_PER_FREE_SPACE = 1 / 6
const PART_BYTES_MIN: number = 32 * 1024
/** Ratio of a pause to the copying before it, so that clients get most of the disk's time. On a full volume they wait for room instead. */
const PAUSE_FACTOR = 3
/** A log that writes nothing for so long has no change under way. */
const QUIET_MS = 50
const QUIET_WAITS_MAX = 20
/** A damaged file is left alone for so long. The disk may be sound again, or the damaged bytes be truncated. */
const CORRUPT_RETRY_MS = 5 * 60_000

interface CompactionParts {
  readonly clock: Clock
  readonly log: DurableLog
  readonly containers: readonly Container[]
  /** Whether the log has room. */
  diskSpace(): DiskSpace
  /** Whether the store was closed or has failed. */
  isOver(): boolean
  /** Resolves when everything that the containers have accepted is durable. */
  durable(): Promise<void>
}

export class Compaction {
  readonly #parts: CompactionParts
  readonly #stopping = new AbortController()
  #running = false
  /** Whether something may have become free since the run began. */
  #isWanted = false
  /** Less while files come faster than they are emptied. */
  #pauseFactor = PAUSE_FACTOR
  /** Files that could not be read, and when. */
  readonly #damaged = new Map<FileNumber, number>()
  #emptying: FileNumber | undefined
  #runTimer: Timer | undefined

  constructor(parts: CompactionParts) {
    this.#parts = parts
  }

  /** What remains of the copy that is under way. If others took its room, it would have used up the reserve and freed nothing. */
  get bytesToCopy(): number {
    const file = this.#emptying
    return file === undefined ? 0 : this.#sum((container) => container.copyBytes(file))
  }

  /** Called when files may have become free. Goes on until nothing more is worth the work. */
  async run(): Promise<void> {
    this.#isWanted = true
    if (this.#running) return
    this.#running = true
    try {
      while (this.#isWanted) {
        this.#isWanted = false
        await this.#emptyAll()
      }
    } finally {
      this.#running = false
    }
  }

  async #emptyAll(): Promise<void> {
    const nowMs = this.#parts.clock.monotonicMs()
    for (const [file, atMs] of this.#damaged) if (nowMs - atMs >= CORRUPT_RETRY_MS) this.#damaged.delete(file)
    // What remains of a file that could not be emptied now is left to the next run.
    const tried = new Set(this.#damaged.keys())
    let fewest = Number.POSITIVE_INFINITY
    for (;;) {
      const files = this.#worthIt(tried, await this.#parts.log.freeBytes())
      const [file] = files
      if (file === undefined) return
      fewest = Math.min(fewest, files.length)
      this.#pauseFactor = PAUSE_FACTOR / (1 + files.length - fewest)
      tried.add(file)
      this.#emptying = file
      try {
        if (await this.#mayBegin()) await this.#empty(file)
      } finally {
        this.#emptying = undefined
      }
    }
  }

  /** A copy that needs most of a full volume's room lets the changes end that were begun before it: they cannot be refused any more. */
  async #mayBegin(): Promise<boolean> {
    const { clock, log } = this.#parts
    if (!log.isDiskFull || this.bytesToCopy <= (await log.freeBytes()) / 2) return true
    for (let waits = 0, frames = -1; waits < QUIET_WAITS_MAX && frames !== log.stats.frames; waits++) {
      ;({ frames } = log.stats)
      await pause(clock, QUIET_MS, this.#stopping.signal, { weak: true })
    }
    return !this.#isStopped && this.#fits(this.bytesToCopy, await log.freeBytes())
  }

  #fits(copyBytes: number, freeBytes: number): boolean {
    // Small changes are refused already, as after a copy that a kill has cut short. Caution would only keep reader groups waiting.
    if (this.#parts.log.diskSpace(0, 0) === 'scarce') return hasSpace(copyBytes, freeBytes, PART_BYTES_MIN)
    return copyBytes <= freeBytes * FREE_SHARE_MAX && hasSpace(copyBytes, freeBytes, 2 * partFor(freeBytes))
  }

  stop(): void {
    this.#stopping.abort()
    this.#runTimer?.cancel()
  }

  /** The files that are worth being emptied, the emptiest first. */
  #worthIt(tried: ReadonlySet<FileNumber>, freeBytes: number): readonly FileNumber[] {
    const { log } = this.#parts
    if (this.#isStopped) return []
    const isNearlyFull = log.isDiskFull || freeBytes < log.stats.fileBytes * NEARLY_FULL
    const shareMax = isNearlyFull ? SHARE_MAX_WHEN_FULL : SHARE_MAX
    const found: { file: FileNumber; share: number }[] = []
    for (const { file, bytes, frameBytes, unusedBytes } of log.filesOfBlocks()) {
      const copyBytes = this.#sum((container) => container.copyBytes(file))
      if (copyBytes === 0 || !this.#fits(copyBytes, freeBytes) || tried.has(file)) continue
      // A copy of very small parts may fill a file with its blocks long before it does with its bytes.
      const ranges = this.#sum((container) => container.rangesIn(file))
      const share = Math.max(copyBytes / bytes, ranges / FILE_BLOCKS_MAX)
      const isWorthIt = share <= SHARE_MAX || bytes - copyBytes >= Math.min(FREED_BYTES_MIN, bytes / 4)
      // A short unused end is no gain: the files of the copy have one, too, and would be emptied in turn for ever.
      const hasLongEnd = share <= SHARE_FILLED_BY_COPY && unusedBytes > 0
      const dropsBytes = copyBytes < frameBytes || hasLongEnd
      if (share <= shareMax && isWorthIt && dropsBytes) found.push({ file, share })
    }
    return found
      .toSorted((one, other) => one.share - other.share || other.file - one.file)
      .map(({ file }) => file)
  }

  /** Nothing can be written any more, or not now. */
  get #isStopped(): boolean {
    return this.#parts.isOver() || this.#parts.diskSpace() === 'stuck'
  }

  #sum(of: (container: Container) => number): number {
    return this.#parts.containers.reduce((sum, container) => sum + of(container), 0)
  }

  async *#evacuate(file: FileNumber, partBytes: () => number): AsyncGenerator<number, void> {
    for (const container of this.#parts.containers) yield* container.evacuate(file, partBytes)
  }

  /** A copy that meets damage halfway frees nothing, and has used the room that the copy of a sound file needs. */
  async #readThrough(file: FileNumber): Promise<void> {
    for (const container of this.#parts.containers)
      for await (const moves of container.readToMove(file, () => MOVE_BYTES_TARGET)) {
        if (moves.length === 0) await nextLoopIteration(this.#parts.clock)
        if (this.#isStopped) return
      }
  }

  async #empty(file: FileNumber): Promise<void> {
    const { clock, log } = this.#parts
    // Many small moves share a sync.
    let bytesMoved = 0
    let began = clock.monotonicMs()
    let freeLeft = await log.freeBytes()
    try {
      if (log.isDiskFull) await this.#readThrough(file)
      for await (const bytes of this.#evacuate(file, () => partFor(freeLeft))) {
        if (bytesMoved >= MOVE_BYTES_TARGET || log.isDiskFull) {
          await this.#parts.durable()
          await this.#pauseAfter(clock.monotonicMs() - began)
          bytesMoved = 0
          began = clock.monotonicMs()
        }
        // An empty part only ends a long search for the file's bytes. On a full volume nothing else here would let others run.
        if (bytes === 0) await nextLoopIteration(clock)
        // Others may have taken the room meanwhile. A copy that waits for some holds up all that comes after it, also what would free some.
        const freeBytes = await log.freeBytes()
        if (this.#isStopped) break
        if (!hasSpace(bytes, freeBytes, MOVE_BYTES_TARGET)) {
          if (partFor(freeBytes) >= partFor(freeLeft)) break
          // The part was cut when there was more room. What is on its way still counts as lying in the file, and would be moved again.
          await this.#parts.durable()
          return await this.#empty(file)
        }
        freeLeft = freeBytes - bytes
        bytesMoved += bytes
      }
    } catch (error) {
      if (!(error instanceof LogError)) throw error
      // Anything else may pass, such as too many open files. The next run tries again.
      if (error.code === 'damaged') this.#damaged.set(file, clock.monotonicMs())
      this.#planRun()
    }
    await this.#parts.durable()
    await this.#pauseAfter(clock.monotonicMs() - began)
  }

  /** In a quiet store nothing else may ask for another run. */
  #planRun(): void {
    this.#runTimer?.cancel()
    if (this.#stopping.signal.aborted) return
    this.#runTimer = this.#parts.clock.setTimer(CORRUPT_RETRY_MS, () => void this.run(), { weak: true })
  }

  async #pauseAfter(ms: number): Promise<void> {
    const { clock, log } = this.#parts
    if (!log.isDiskFull) await pause(clock, ms * this.#pauseFactor, this.#stopping.signal, { weak: true })
  }
}

/** The parts of a copy shrink with the room, so that the last ones fit, too. */
function partFor(freeBytes: number): number {
  return Math.min(MOVE_BYTES_TARGET, Math.max(PART_BYTES_MIN, Math.floor(freeBytes * PART_PER_FREE_SPACE)))
}

/** Some file systems need room for each write besides, until it is done. */
function hasSpace(copyBytes: number, freeBytes: number, writeBytes: number): boolean {
  return copyBytes + Math.min(copyBytes, writeBytes, MOVE_BYTES_TARGET) <= freeBytes - FREE_BYTES_MIN
}
