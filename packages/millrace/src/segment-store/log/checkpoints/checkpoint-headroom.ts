/**
 * The room that the next checkpoints need. Without a checkpoint no later file of the log can be freed, whatever is deleted, so everything else
 * gets only what is left beside that room: the *margin*. It counts what the volume has free, the reserve, and the copies of checkpoints.
 *
 * As the margin shrinks, first events are refused, then small changes. What frees room is always logged, but in ever smaller files.
 */
import { PAGE_BYTES } from '../format/frame.ts'
import type { Reserve } from '../files/reserve.ts'

/** For checkpoints of up to this share of the reserve no other room is kept. */
const STATE_IN_RESERVE = 1 / 8
/** On a volume that is nearly full, the room is looked at whenever this share of the reserve has been accepted. */
const LOGGED_PER_CHECK = 1 / 16
/** Small changes leave a margin of this share of the reserve. */
const KEPT_FROM_CHANGES = 1 / 4
/** A log file that is made in the reserve takes at most this share of the margin: it is freed only after the next one was made. */
const FILE_PER_MARGIN = 1 / 4
/** So many times the reserve is more than the log can take while the checkpoints of all containers are written. */
const PLENTY = 16
/** Checksums, and what others write meanwhile. */
const HEADROOM_PER_STATE = 1.05
/** Both copies, beside the anchor before it. */
const MANIFEST_BYTES = 4 * PAGE_BYTES

export interface StateSize {
  /** Of the last checkpoint. */
  readonly bytes: number
  /** What the next one would take. */
  readonly nextBytes: number
}

export interface CheckpointHeadroomOptions {
  readonly reserve: Pick<Reserve, 'wantedBytes' | 'usableBytes' | 'isShort'>
  /** What the volume says it has free; undefined if it does not. */
  readonly freeBytes: () => Promise<number | undefined>
  readonly copyBytes: () => number
  /** Of the containers that make checkpoints. */
  readonly sizes: () => readonly StateSize[]
}

/** All are 0 for a state that the reserve has room for anyway. */
interface Needs {
  /** For all containers to make a checkpoint, one after the other: each takes what it has grown, and all of its size while its last one is there. */
  readonly next: number
  /** For them to go on doing so afterwards. */
  readonly lasting: number
  readonly stateBytes: number
}

export class CheckpointHeadroom {
  readonly #options: CheckpointHeadroomOptions
  /** When the volume has told it last. If it never does, only writes that find no room count, as under a quota. */
  #freeBytes = Number.POSITIVE_INFINITY
  #left: 'much' | 'little' | 'for changes' | 'for freeing' = 'much'
  /** See `LOGGED_PER_CHECK`. */
  #checkedAtBytes = 0

  constructor(options: CheckpointHeadroomOptions) {
    this.#options = options
  }

  /** What the volume had free at the last look, besides the reserve. */
  get freeBytes(): number {
    // A quota may leave less than the file system tells.
    return this.#options.reserve.isShort ? 0 : this.#freeBytes
  }

  get refusesEvents(): boolean {
    return this.#left === 'for changes' || this.refusesChanges
  }

  get refusesChanges(): boolean {
    return this.#left === 'for freeing'
  }

  get isNearlyFull(): boolean {
    return this.#left !== 'much'
  }

  /** Whether the volume has plenty of room even when all containers have both files of a new checkpoint beside their last one. */
  get isPlentiful(): boolean {
    const bytes = this.#options.sizes().reduce((sum, { nextBytes }) => sum + 2 * headroomFor(nextBytes), 0)
    return this.freeBytes - bytes >= PLENTY * this.#options.reserve.wantedBytes
  }

  /** Whether small changes would still be taken if the state were larger by so much. It counts twice: as growth, and in the largest checkpoint. */
  takesChangesAfter(bytes: number): boolean {
    const needed = this.#needs().lasting + 2 * headroomFor(bytes)
    return this.#headroomBytes - needed >= this.#options.reserve.wantedBytes * KEPT_FROM_CHANGES
  }

  /** Whether the state may have grown too much since the last look. `acceptedBytes` counts all frames, and what is on its way there. */
  isCheckDue(acceptedBytes: number): boolean {
    const dueBytes = this.#options.reserve.wantedBytes * LOGGED_PER_CHECK
    if (Math.abs(acceptedBytes - this.#checkedAtBytes) < dueBytes) return false
    this.#checkedAtBytes = acceptedBytes
    return true
  }

  /** Takes the sizes into account at once, and what the volume has free when it tells. Resolves with whether anything else is refused than before. */
  async check(): Promise<boolean> {
    const before = this.#left
    if (!this.refusesChanges) this.#judge({ mayRelax: false })
    const meanwhile = this.#left
    this.#freeBytes = (await this.#options.freeBytes()) ?? this.#freeBytes
    this.#judge({ mayRelax: true })
    return this.#left !== before || this.#left !== meanwhile
  }

  /** The most that a log file should take of a full volume. */
  get bytesForFile(): number {
    const { next, lasting } = this.#needs()
    if (next === 0) return Number.POSITIVE_INFINITY
    // Where there is no room for a checkpoint, there may be once something is deleted.
    const margin =
      [lasting, next, 0].map((bytes) => this.#headroomBytes - bytes).find((bytes) => bytes > 0) ?? 0
    return Math.floor((margin * FILE_PER_MARGIN) / PAGE_BYTES) * PAGE_BYTES
  }

  get #headroomBytes(): number {
    const { reserve, copyBytes } = this.#options
    return this.#freeBytes + reserve.usableBytes + copyBytes()
  }

  #judge({ mayRelax }: { mayRelax: boolean }): void {
    const { reserve, copyBytes } = this.#options
    const { wantedBytes } = reserve
    const { next, lasting, stateBytes } = this.#needs()
    // The log takes its room a file at a time.
    const spareBytes =
      this.freeBytes - (next === 0 ? 0 : next + Math.min(stateBytes, wantedBytes) - copyBytes())
    if (next > 0 && this.#headroomBytes - lasting < wantedBytes * KEPT_FROM_CHANGES)
      this.#left = 'for freeing'
    else if (spareBytes < 0) this.#left = 'for changes'
    // The next file, and a state that grows by as much.
    else if (mayRelax) this.#left = spareBytes < 3 * wantedBytes ? 'little' : 'much'
  }

  #needs(): Needs {
    let [stateBytes, grown, largest, largestNext] = [0, 0, 0, 0]
    for (const { bytes, nextBytes } of this.#options.sizes()) {
      stateBytes += nextBytes
      grown += Math.max(0, nextBytes - bytes)
      largest = Math.max(largest, Math.min(nextBytes, bytes))
      largestNext = Math.max(largestNext, nextBytes)
    }
    if (stateBytes <= this.#options.reserve.wantedBytes * STATE_IN_RESERVE)
      return { next: 0, lasting: 0, stateBytes: 0 }
    return { next: headroomFor(largest + grown), lasting: headroomFor(largestNext + grown), stateBytes }
  }
}

/** What a checkpoint of this size needs until it counts. Without room for its anchor it would only take what is left. */
export function headroomFor(stateBytes: number): number {
  return stateBytes * HEADROOM_PER_STATE + MANIFEST_BYTES
}
