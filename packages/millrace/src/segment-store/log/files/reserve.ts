/**
 * Room on the volume that appends cannot take: a file as large as the largest log file. When the volume is full, the file is cut
 * to make room for whatever frees some, such as truncations and checkpoints, and for what the log has accepted already. The log then
 * takes no appends until there is room for the whole reserve again.
 */
import { roundUp } from '../../../base/bytes.ts'
import { DiskError, type File, type Random } from '../../../base/host.ts'
import { Mutex } from '../../../base/mutex.ts'
import { isFull } from './disk-failure.ts'
import { PAGE_BYTES } from '../format/frame.ts'
import { RESERVE_NAME } from '../format/names.ts'
import { createFresh, type DiskDirectory, removeIfThere, withFile } from './files.ts'

/** File systems that compress do so in parts of this size at most. */
const PIECE_BYTES = 128 * 1024
/** Log files that the reserve has room for: while one is written, others are emptied. */
const FILES = 4
/** Parts in which it is given up. */
const PARTS = 16
const FILE_BYTES_MIN = 4 * PAGE_BYTES
/** Only a start may take the last part: it needs a new log file before it can free anything. */
const START_BYTES = 8 * PAGE_BYTES

export class Reserve {
  readonly #target: DiskDirectory
  readonly #random: Random
  readonly #path: string
  /** Not zeros, for which some file systems take no room. */
  #piece: Buffer | undefined
  #bytes = 0
  /** The size that the file should have. */
  #wanted = 0
  #isShort = false
  #isStarted = false
  /** Writes under way that need the room. */
  #borrowers = 0
  /** The file is changed by one caller after the other. */
  readonly #mutex = new Mutex()
  /** Called when `isShort` has changed. */
  onChange: () => void = () => undefined

  constructor(target: DiskDirectory, random: Random) {
    this.#target = target
    this.#random = random
    this.#path = `${target.directory}/${RESERVE_NAME}`
  }

  /** The volume is full: the reserve is in use, or has not found room again. */
  get isShort(): boolean {
    return this.#isShort
  }

  get bytes(): number {
    return this.#bytes
  }

  get wantedBytes(): number {
    return this.#wanted
  }

  /** What can be written in its place. */
  get usableBytes(): number {
    return Math.max(0, this.#bytes - this.#startBytes)
  }

  get missingBytes(): number {
    return this.#wanted - this.#bytes
  }

  /** The part that is not kept for what frees room; negative once that needs all that is left. */
  get spareBytes(): number {
    return this.#bytes - this.#wanted / 2
  }

  /** What small changes may take of it: they take whole files. */
  get bytesForChanges(): number {
    return this.spareBytes - this.smallFileBytes
  }

  /** Size of the log files that are made on a full volume. */
  get fileBytes(): number {
    return Math.max(roundUp(this.#wanted / FILES, PAGE_BYTES), FILE_BYTES_MIN)
  }

  /**
   * Size of the files for small frames. Small changes may take half of the reserve. To go on for ever they need room there for two files and the
   * checkpoints, since a file is freed only after the next one was made.
   */
  get smallFileBytes(): number {
    return Math.max(roundUp(this.fileBytes / 2, PAGE_BYTES), FILE_BYTES_MIN)
  }

  /** Finds the reserve that an earlier process has left. It should have at least `wanted` bytes. */
  async open(wanted: number): Promise<void> {
    this.#wanted = wanted
    const names = await this.#target.disk.list(this.#target.directory)
    if (!names.includes(RESERVE_NAME)) return
    this.#bytes = await withFile(this.#target.disk, this.#path, 'read', (file) => file.size())
    this.#wanted = Math.max(wanted, this.#bytes)
  }

  /** The start has succeeded, and the next one will need room, too. */
  keepForStart(): void {
    this.#isStarted = true
  }

  get #startBytes(): number {
    return this.#isStarted ? START_BYTES : 0
  }

  /**
   * Makes the reserve whole, and at least as large as `bytes`. Rejects with `full` if there is no room; it then has at most its earlier
   * size.
   */
  grow(bytes: number): Promise<void> {
    return this.#mutex.run(async () => {
      const wanted = Math.max(bytes, this.#wanted)
      if (this.#bytes !== wanted)
        await this.#write(wanted).catch((error: unknown) => {
          // Not even the file could be opened, or its name synced.
          if (isFull(error)) this.#setShort(this.#bytes < this.#wanted)
          throw error
        })
      this.#wanted = wanted
      this.#setShort(false)
    })
  }

  /** Makes the reserve whole, if there is room. */
  async restore(wanted: number = this.#wanted): Promise<void> {
    this.#wanted = wanted
    try {
      await this.grow(0)
    } catch (error) {
      if (!isFull(error)) throw error
    }
  }

  /**
   * Runs a write that must find room. If the volume is full, gives up a part of the reserve and runs the write again, until it succeeds or
   * nothing is left: what the write does not need, another program may take. A large write should tell its size, or it runs many times.
   */
  async lend<T>(write: () => Promise<T>, bytes = 0): Promise<T> {
    try {
      return await write()
    } catch (error) {
      if (!isFull(error)) throw error
    }
    this.#borrowers++
    try {
      for (;;) {
        await this.#mutex.run(() => this.#giveUp(bytes))
        try {
          return await write()
        } catch (error) {
          if (!isFull(error) || this.usableBytes === 0) throw error
        }
      }
    } finally {
      this.#borrowers--
    }
  }

  async #write(wanted: number): Promise<void> {
    const { disk, directory } = this.#target
    const before = Math.min(this.#bytes, wanted)
    const file = await (this.#bytes === 0 ? createFresh(disk, this.#path) : disk.open(this.#path, 'write'))
    let full: unknown
    try {
      if (this.#bytes === 0) await disk.syncDirectory(directory)
      if (this.#bytes > wanted) {
        await file.truncate(wanted)
        this.#bytes = wanted
      }
      await this.#fill(file, wanted).catch(async (error: unknown) => {
        if (!isFull(error)) throw error
        full = error
        this.#bytes = Math.min(this.#bytes, this.#wanted)
        this.#setShort(this.#bytes < this.#wanted)
        await file.truncate(this.#bytes)
      })
      // A power cut must not take it away: somebody else might use the room. A start may need even a part of it.
      await file.sync()
    } catch (error) {
      if (!isFull(error)) throw error
      // Some file systems look for room only when they sync. Then nothing that was added counts, and the file has to be opened anew.
      this.#bytes = before
      await withFile(disk, this.#path, 'write', (anew) => anew.truncate(before))
      throw error
    } finally {
      await file.close()
    }
    if (full !== undefined) throw full
  }

  async #fill(file: File, end: number): Promise<void> {
    const piece = (this.#piece ??= this.#random.bytes(PIECE_BYTES))
    while (this.#bytes < end) {
      if (this.#borrowers > 0) throw new DiskError('full', this.#path, `The room of ${this.#path} is in use`)
      // The part for the next start is taken page by page, so that a volume that is nearly full has most of it.
      const from = this.#bytes % piece.length
      const most = this.#bytes < START_BYTES ? PAGE_BYTES : piece.length - from
      const length = Math.min(most, end - this.#bytes)
      await file.write([piece.subarray(from, from + length)], this.#bytes)
      this.#bytes += length
    }
  }

  async #giveUp(bytes: number): Promise<void> {
    const { disk, directory } = this.#target
    const part = roundUp(Math.max(this.#wanted / PARTS, bytes), PAGE_BYTES)
    const left = Math.max(this.#bytes - part, this.#startBytes)
    if (this.#bytes > left) {
      if (left === 0) await removeIfThere(disk, this.#path)
      else await withFile(disk, this.#path, 'write', (file) => file.truncate(left))
      this.#bytes = left
      // Some file systems free the room only then.
      if (this.usableBytes === 0) await disk.syncDirectory(directory)
    }
    this.#setShort(true)
  }

  #setShort(isShort: boolean): void {
    if (this.#isShort === isShort) return
    this.#isShort = isShort
    this.onChange()
  }
}
