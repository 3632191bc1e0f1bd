/**
 * Bytes of log files that were read ahead. Small blocks are read together with those behind them, since most readers want the next block of an extent next.
 * If many segments share the log, that one is far away: then little is read ahead.
 */
import type { BlockKey, IndexEntry } from './format/block-index.ts'
import type { LogFile } from './files/log-file.ts'

/** Blocks of this size are read alone. */
const SMALL_BYTES = 16 * 1024
const BYTES_FIRST = 4 * 1024
const BYTES_MAX = 128 * 1024
/** The blocks of an extent are close together if there are at most so many other bytes between them. */
const GAP_BYTES_MAX = 32 * 1024
const WINDOWS_MAX = 64

/** Frames written since then are missing in it. */
interface Window {
  readonly fileNumber: number
  readonly position: number
  readonly bytes: Buffer
}

export class ReadAhead {
  /** For each extent, what was read last. The oldest comes first. */
  readonly #windows = new Map<string, Window>()

  /** The bytes of a block, or undefined if they were not read. */
  find(file: LogFile, key: BlockKey, { position, length }: IndexEntry): Buffer | undefined {
    const window = this.#windows.get(nameOf(file, key))
    if (window === undefined || position < window.position) return undefined
    const start = position - window.position
    if (start + length > window.bytes.length) return undefined
    return Buffer.from(window.bytes.subarray(start, start + length))
  }

  /** How many bytes to read for a block. More than its own are to be kept. */
  bytesFor(file: LogFile, key: BlockKey, { position, length }: IndexEntry): number {
    if (length >= SMALL_BYTES) return length
    const last = this.#windows.get(nameOf(file, key))
    const gap = last === undefined ? Number.POSITIVE_INFINITY : position - last.position - last.bytes.length
    const isClose = gap >= 0 && gap <= GAP_BYTES_MAX
    return Math.min(Math.max(length, isClose ? BYTES_MAX : BYTES_FIRST), file.bytes - position)
  }

  keep(file: LogFile, key: BlockKey, { position, bytes }: Pick<Window, 'position' | 'bytes'>): void {
    const { fileNumber } = file
    const name = nameOf(file, key)
    this.#windows.delete(name)
    this.#windows.set(name, { fileNumber, position, bytes })
    if (this.#windows.size > WINDOWS_MAX) this.#windows.delete(this.#windows.keys().next().value!)
  }

  forget(fileNumber: number): void {
    for (const [name, window] of this.#windows)
      if (window.fileNumber === fileNumber) this.#windows.delete(name)
  }

  clear(): void {
    this.#windows.clear()
  }
}

function nameOf({ fileNumber }: LogFile, { container, extent }: BlockKey): string {
  return `${fileNumber} ${container} ${extent}`
}
