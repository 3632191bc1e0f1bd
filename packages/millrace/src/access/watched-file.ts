/** A small file that people change while the server runs. */
import { type Disk, DiskError, type Host, type Timer } from '../base/host.ts'

const LOOK_EVERY_MS = 1000
/** An editor may write a file in several steps. */
const SETTLED_MS = 100
const BYTES_MAX = 64 * 1024 ** 2

export interface WatchedFileOptions {
  readonly host: Pick<Host, 'clock' | 'disk'>
  readonly path: string
  /** The file has been the same for a moment. Undefined: there is none. */
  onChange(text: string | undefined): void
  /** It cannot be read, and could be at the last look. */
  onFailure(error: Error): void
}

export class WatchedFile {
  readonly #options: WatchedFileOptions
  /** What `onChange` was told last. */
  #told: Buffer | undefined
  /** What the last look found. */
  #seen: Buffer | undefined
  #hasFailed = false
  #timer: Timer | undefined
  #closed = false

  constructor(options: WatchedFileOptions) {
    this.#options = options
  }

  /** Reads the file for the first time, without a call to `onChange`. */
  async open(): Promise<string | undefined> {
    const { host, path } = this.#options
    this.#told = await readSmall(host.disk, path)
    this.#seen = this.#told
    this.#lookIn(LOOK_EVERY_MS)
    return this.#told?.toString()
  }

  /** As if there had been no file so far. */
  async openAsNew(): Promise<void> {
    await this.#look()
  }

  /** Looks now, for somebody who has just written the whole file. */
  async refresh(): Promise<void> {
    this.#timer?.cancel()
    await this.#look({ isWhole: true })
  }

  close(): void {
    this.#closed = true
    this.#timer?.cancel()
  }

  #lookIn(delayMs: number): void {
    if (this.#closed) return
    this.#timer?.cancel()
    this.#timer = this.#options.host.clock.setTimer(delayMs, () => void this.#look(), { weak: true })
  }

  async #look({ isWhole = false } = {}): Promise<void> {
    const { host, path, onChange, onFailure } = this.#options
    let isSettled = true
    try {
      const found = await readSmall(host.disk, path)
      if (this.#closed) return
      this.#hasFailed = false
      isSettled = isWhole || isSame(found, this.#seen)
      this.#seen = found
      if (isSettled && !isSame(found, this.#told)) {
        this.#told = found
        onChange(found?.toString())
      }
    } catch (error) {
      if (!this.#hasFailed && !this.#closed) onFailure(error as Error)
      this.#hasFailed = true
    }
    this.#lookIn(isSettled ? LOOK_EVERY_MS : SETTLED_MS)
  }
}

function isSame(one: Buffer | undefined, other: Buffer | undefined): boolean {
  return one === undefined || other === undefined ? one === other : one.equals(other)
}

/** Undefined if there is no such file. */
async function readSmall(disk: Disk, path: string): Promise<Buffer | undefined> {
  const file = await disk.open(path, 'read').catch((error: unknown) => {
    if (error instanceof DiskError && error.code === 'not-found') return undefined
    throw error
  })
  if (file === undefined) return undefined
  try {
    const size = await file.size()
    if (size > BYTES_MAX)
      throw new DiskError('io', path, `${path} has ${size} bytes, at most ${BYTES_MAX} are read`)
    const bytes = Buffer.alloc(size)
    return bytes.subarray(0, await file.read(bytes, 0))
  } finally {
    await file.close()
  }
}
