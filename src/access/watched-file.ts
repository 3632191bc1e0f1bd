/** Polls a small configuration file that operators edit while the server runs. */
import { type Disk, DiskError, type Host, type Timer } from '../base/host.ts'
import { textOfFile } from '../base/parsing/strict-decoder.ts'

const POLL_MS = 1000
/** An editor may write a file in several steps, so a change counts only once it has been stable for this long. */
const SETTLED_MS = 100
const BYTES_MAX = 64 * 1024 ** 2

export interface WatchedFileOptions {
  readonly host: Pick<Host, 'clock' | 'disk'>
  readonly path: string
  /** Called once a change is stable. `text` is undefined if the file does not exist. */
  onChange(text: string | undefined): void
  /** Called when the file becomes unreadable. Not called again until a read has succeeded. */
  onFailure(error: Error): void
}

export class WatchedFile {
  readonly #options: WatchedFileOptions
  /** The contents last passed to `onChange`. */
  #reported: Buffer | undefined
  /** The contents at the last poll. */
  #seen: Buffer | undefined
  #hasFailed = false
  #timer: Timer | undefined
  #closed = false

  constructor(options: WatchedFileOptions) {
    this.#options = options
  }

  /** Reads the initial contents without calling `onChange`. */
  async open(): Promise<string | undefined> {
    const { host, path } = this.#options
    this.#reported = await readSmall(host.disk, path)
    this.#seen = this.#reported
    const text = this.#reported && this.#textOf(this.#reported)
    this.#pollIn(POLL_MS)
    return text
  }

  #textOf(bytes: Buffer): string {
    return textOfFile(bytes, { advice: `Save ${this.#options.path} as UTF-8` })
  }

  /** Starts polling, and reports an existing file as a change. */
  async openAsNew(): Promise<void> {
    await this.#poll()
  }

  /** Polls now and skips the stability wait. For callers that have just replaced the file atomically. */
  async refresh(): Promise<void> {
    this.#timer?.cancel()
    await this.#poll({ isComplete: true })
  }

  close(): void {
    this.#closed = true
    this.#timer?.cancel()
  }

  #pollIn(delayMs: number): void {
    if (this.#closed) return
    this.#timer?.cancel()
    this.#timer = this.#options.host.clock.setTimer(delayMs, () => void this.#poll(), { weak: true })
  }

  async #poll({ isComplete = false } = {}): Promise<void> {
    const { host, path, onChange, onFailure } = this.#options
    let isSettled = true
    try {
      const found = await readSmall(host.disk, path)
      if (this.#closed) return
      this.#hasFailed = false
      isSettled = isComplete || isSame(found, this.#seen)
      this.#seen = found
      if (isSettled && !isSame(found, this.#reported)) {
        this.#reported = found
        onChange(found && this.#textOf(found))
      }
    } catch (error) {
      if (!this.#hasFailed && !this.#closed) onFailure(error as Error)
      this.#hasFailed = true
    }
    this.#pollIn(isSettled ? POLL_MS : SETTLED_MS)
  }
}

function isSame(one: Buffer | undefined, other: Buffer | undefined): boolean {
  return one === undefined || other === undefined ? one === other : one.equals(other)
}

/** Resolves with undefined if the file does not exist. */
export async function readSmall(disk: Disk, path: string): Promise<Buffer | undefined> {
  const file = await disk.open(path, 'read').catch((error: unknown) => {
    if (error instanceof DiskError && error.code === 'not-found') return undefined
    throw error
  })
  if (file === undefined) return undefined
  try {
    const size = await file.size()
    if (size > BYTES_MAX)
      throw new DiskError('io', path, `${path} is too large: ${size} bytes, the limit is ${BYTES_MAX}`)
    const bytes = Buffer.alloc(size)
    return bytes.subarray(0, await file.read(bytes, 0))
  } finally {
    await file.close()
  }
}
