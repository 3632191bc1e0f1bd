/**
 * Reads many ranges in one pass over each log file. When many segments share the log, their blocks are small and far
 * apart, and reading them one by one costs far more than writing them did.
 */
import { blockCrc } from './format/block-crc.ts'
import type { BlockKey, IndexEntry } from './format/block-index.ts'
import { type BlockRange, LogError } from './durable-log.ts'
import { DiskError } from '../../base/host.ts'

/** Reading this many unwanted bytes costs less than another call. */
const GAP_BYTES_MAX = 64 * 1024
/** One step takes an iteration of the event loop. Its blocks are verified in about a millisecond. */
const STEP = { reads: 64, bytes: 4 * 1024 * 1024, blocks: 256, blockBytes: 1024 * 1024 }

export interface SweepParts<LogFile> {
  indexOf(file: LogFile, key: BlockKey): Promise<{ within(key: BlockKey, to: number): IndexEntry[] }>
  read(file: LogFile, target: Buffer, position: number): Promise<unknown>
  readonly closing: AbortSignal
}

interface Request extends BlockKey {
  /** Advances as bytes are passed on. */
  offset: number
  readonly to: number
  readonly use: (bytes: Buffer) => void
}

interface Wanted {
  readonly entry: IndexEntry
  readonly request: Request
}

interface Step {
  readonly wanted: readonly Wanted[]
  readonly buffer: Buffer
  /** Where the buffer has the first few of those blocks. */
  readonly starts: readonly number[]
}

export class BlockSweep<LogFile extends { readonly bytes: number }> {
  readonly #parts: SweepParts<LogFile>
  /** Files take turns, so later requests join the passes that have not begun. */
  readonly #waiting = new Map<LogFile, { requests: Request[]; done: Promise<void> }>()
  #last: Promise<unknown> = Promise.resolve()
  /** The disk fills one while the blocks of the other are verified. */
  readonly #buffers: Buffer[] = []

  constructor(parts: SweepParts<LogFile>) {
    this.#parts = parts
  }

  /** See `DurableLog.sweep`. */
  async add(
    file: LogFile,
    container: number,
    { extent, from, to }: BlockRange,
    use: Request['use'],
  ): Promise<void> {
    let pass = this.#waiting.get(file)
    if (pass === undefined) {
      pass = { requests: [], done: this.#last.then(() => this.#pass(file)).catch(unlessStorage) }
      this.#waiting.set(file, pass)
      this.#last = pass.done.catch(() => undefined)
    }
    pass.requests.push({ container, extent, offset: from, to, use })
    await pass.done
  }

  async #pass(file: LogFile): Promise<void> {
    const { requests } = this.#waiting.get(file)!
    const { closing } = this.#parts
    this.#waiting.delete(file)
    closing.throwIfAborted()
    const index = await this.#parts.indexOf(file, requests[0]!)
    const wanted = requests
      .flatMap((request) => index.within(request, request.to).map((entry) => ({ entry, request })))
      .filter(({ entry }) => entry.position + entry.length <= file.bytes)
      .sort((one, other) => one.entry.position - other.entry.position)
    let filled: Step | undefined
    for (let [next, nth] = [0, 0]; next < wanted.length && !closing.aborted; nth++) {
      const buffer = (this.#buffers[nth % 2] ??= Buffer.allocUnsafeSlow(STEP.bytes))
      const filling = this.#fill(file, wanted.slice(next, next + STEP.blocks), buffer)
      try {
        if (filled !== undefined) passOn(filled)
      } finally {
        filled = await filling
      }
      next += filled.starts.length
    }
    if (filled !== undefined) passOn(filled)
  }

  /** Reads some blocks from the start of the list. */
  async #fill(file: LogFile, wanted: readonly Wanted[], buffer: Buffer): Promise<Step> {
    const reads: { position: number; from: number; to: number }[] = []
    const starts: number[] = []
    let blockBytes = 0
    for (const { entry } of wanted) {
      const last = reads.at(-1)
      const joins =
        last !== undefined && last.from + entry.position - last.position - last.to <= GAP_BYTES_MAX
      const read = joins ? last : { position: entry.position, from: last?.to ?? 0, to: 0 }
      const start = read.from + entry.position - read.position
      if (start + entry.length > STEP.bytes || blockBytes >= STEP.blockBytes) break
      if (!joins && reads.length === STEP.reads) break
      if (!joins) reads.push(read)
      read.to = start + entry.length
      starts.push(start)
      blockBytes += entry.length
    }
    // Every read must end before the buffer is used again. The blocks of one that failed do not match their checksums.
    await Promise.all(
      reads.map(({ position, from, to }) =>
        this.#parts.read(file, buffer.subarray(from, to), position).catch(unlessStorage),
      ),
    )
    return { wanted, buffer, starts }
  }
}

function passOn({ wanted, buffer, starts }: Step): void {
  for (const [nth, start] of starts.entries()) {
    const { entry, request } = wanted[nth]!
    const { offset, length } = entry
    const bytes = buffer.subarray(start, start + length)
    const end = Math.min(offset + length, request.to)
    if (request.offset < offset || request.offset >= end) continue
    if (blockCrc(request.container, { extent: request.extent, offset, bytes }) !== entry.crc) continue
    request.use(bytes.subarray(request.offset - offset, end - offset))
    request.offset = end
  }
}

function unlessStorage(error: unknown): void {
  if (!(error instanceof DiskError || error instanceof LogError)) throw error
}
