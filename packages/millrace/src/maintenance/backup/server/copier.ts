/** Copies between files in sequential pieces, pausing to leave disk bandwidth to the store. */
import { crc32 } from 'node:zlib'
import type { Clock, File } from '../../../base/host.ts'
import { sleep } from '../../../base/concurrency/waiting.ts'

const PIECE_BYTES = 1024 * 1024
/** One large fsync would stall the store's writes. */
const SYNC_BYTES = 4 * 1024 * 1024
/** Ratio of pause to the time taken to copy `SYNC_BYTES`. */
const PAUSE_FACTOR = 1

export interface CopyProgress {
  /** As in `OnProgress`. */
  readonly step: string
  readonly doneBytes: number
  readonly totalBytes: number
}

export interface CopierOptions {
  readonly clock: Clock
  readonly totalBytes: number
  readonly signal: AbortSignal | undefined
  readonly onProgress: ((progress: CopyProgress) => void) | undefined
  /** Copy without pauses. */
  readonly isUrgent: boolean
}

export interface CopiedRange {
  readonly from: Pick<File, 'read'>
  readonly to: File
  readonly start: number
  readonly end: number
  /** Checksum of the bytes before `start`. */
  readonly crc: number
  /** Modifies each piece in place, after it is checksummed and before it is written. */
  readonly change?: ((piece: Buffer, position: number) => void) | undefined
}

export class Copier {
  readonly #options: CopierOptions
  readonly #buffer: Buffer = Buffer.allocUnsafeSlow(PIECE_BYTES)
  #doneBytes = 0
  /** Bytes since the last pause. */
  #bytes = 0
  #begunMs: number

  constructor(options: CopierOptions) {
    this.#options = options
    this.#begunMs = options.clock.monotonicMs()
  }

  /**
   * Copies and fsyncs a range. Resolves with the checksum of all bytes up to `end`, or undefined if the source is
   * shorter.
   */
  async copy({ from, to, start, end, crc, change }: CopiedRange): Promise<number | undefined> {
    const { signal, onProgress, totalBytes } = this.#options
    let checksum = crc
    for (let at = start; at < end; ) {
      signal?.throwIfAborted()
      const piece = this.#buffer.subarray(0, Math.min(PIECE_BYTES, end - at))
      if ((await from.read(piece, at)) < piece.length) return undefined
      checksum = crc32(piece, checksum)
      change?.(piece, at)
      await to.write([piece], at)
      at += piece.length
      this.#doneBytes += piece.length
      this.#bytes += piece.length
      if ((at - start) % SYNC_BYTES === 0 || at === end) await to.sync()
      await this.#rest()
      onProgress?.({ step: 'Copying the log', doneBytes: this.#doneBytes, totalBytes })
    }
    return checksum
  }

  async #rest(): Promise<void> {
    const { clock, signal, isUrgent } = this.#options
    if (isUrgent || this.#bytes < SYNC_BYTES) return
    this.#bytes = 0
    await sleep(clock, (clock.monotonicMs() - this.#begunMs) * PAUSE_FACTOR, signal)
    this.#begunMs = clock.monotonicMs()
  }
}
