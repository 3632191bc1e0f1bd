/** Reads and checks the chunks that a snapshot names. It sends only reads and listings. */
import type { Host } from '../../base/host.ts'
import type { ByteRange } from '../../base/object-store.ts'
import { inParallel } from '../../base/concurrency/queues.ts'
import { type ArchiveFile, readArchiveFile } from '../archive/archive-file.ts'
import { CHUNK_BLOCK_BYTES, ChunkFormat, type NamedChunk, storedBytesOf } from '../archive/chunk-format.ts'
import { Objects } from '../archive/objects.ts'
import { checkIdentity } from '../archive/ownership.ts'
import { findSubstitute } from '../archive/pieces.ts'
import { ARCHIVE_NAME } from '../identity.ts'
import { LogError } from '../log/durable-log.ts'
import type { Contents, StoredSegment } from './contents.ts'
import type { Snapshot } from './snapshot.ts'

/** Each takes the memory of a whole chunk. */
const CHUNKS_AT_ONCE = 4

export interface ArchiveAccess {
  readonly host: Pick<Host, 'clock' | 'random' | 'objectStores'>
  readonly signal?: AbortSignal | undefined
}

export interface ChunkProblem {
  readonly stored: StoredSegment
  readonly chunk: NamedChunk
  readonly path: string
  readonly message: string
  /** The offsets that neither the chunk nor the log can serve. */
  readonly lost: readonly ByteRange[]
}

/** Where a snapshot's chunks are. */
export interface ChunkSource extends Pick<ArchiveFile, 'url' | 'store'> {
  /** The URL is that of a backup's own chunks. */
  readonly isInBackup?: boolean
}

/** Undefined if the store has no archive. Rejects with `LogError` `damaged` if the store would refuse to open. */
export async function archiveFileOf(
  snapshot: Snapshot,
  { segments }: Contents,
): Promise<ChunkSource | undefined> {
  const path = `${snapshot.directory}/${ARCHIVE_NAME}`
  if (snapshot.files.has(path)) {
    const file = await readArchiveFile(snapshot)
    return snapshot.chunksUrl === undefined ? file : { ...file, url: snapshot.chunksUrl, isInBackup: true }
  }
  if (segments.every(({ segment }) => segment.chunks === undefined)) return undefined
  throw new LogError('damaged', `${path} is missing, but this store has archived events`, { path })
}

/** Every method rejects with `ObjectStoreError` if the archive is unreachable, or is not this store's. */
export class ChunkReader {
  readonly #objects: Objects
  readonly #source: ChunkSource

  private constructor(objects: Objects, source: ChunkSource) {
    this.#objects = objects
    this.#source = source
  }

  static async open({ host, signal }: ArchiveAccess, file: ChunkSource): Promise<ChunkReader> {
    const store = await host.objectStores.open(file.url)
    const closing = signal ?? new AbortController().signal
    return new ChunkReader(new Objects({ host, store, closing, failsFast: true }), file)
  }

  close(): void {
    this.#objects.store.close()
  }

  /** Calls `onChecked` for each chunk, in no order. */
  async checkAll(
    segments: readonly StoredSegment[],
    onChecked: (chunk: NamedChunk, problem: ChunkProblem | undefined) => void,
  ): Promise<void> {
    await this.#checkIdentity()
    const all = segments.flatMap((stored) =>
      [...(stored.segment.chunks ?? [])].map((chunk) => ({ stored, chunk })),
    )
    await inParallel(all, CHUNKS_AT_ONCE, async ({ stored, chunk }) =>
      onChecked(chunk, (await this.#load(stored, chunk)).problem),
    )
  }

  /** Yields the bytes that are only in the archive. Throws `LogError` `damaged` at the first corrupt block. */
  async *read(stored: StoredSegment): AsyncGenerator<Buffer> {
    const { startOffset, localFrom, chunks } = stored.segment
    for (let at = startOffset; at < localFrom; ) {
      const chunk = chunks!.find(at)!
      const { blocks, problem } = await this.#load(stored, chunk)
      for (const to = Math.min(chunk.to, localFrom); at < to; ) {
        const start = (at - chunk.from) % CHUNK_BLOCK_BYTES
        const bytes = blocks[(at - chunk.from - start) / CHUNK_BLOCK_BYTES]?.subarray(start, start + to - at)
        if (bytes === undefined) throw new LogError('damaged', problem!.message, { path: problem!.path })
        yield bytes
        at += bytes.length
      }
    }
  }

  async #load(
    stored: StoredSegment,
    named: NamedChunk,
  ): Promise<{ blocks: readonly (Buffer | undefined)[]; problem?: ChunkProblem }> {
    const { container, segment } = stored
    const format = new ChunkFormat(this.#source.store, container, segment)
    const { chunk, object } = await this.#download(format, named)
    const bytes = object ?? Buffer.alloc(0)
    const blocks = format.checkedBlocks(bytes.subarray(format.storedRange(chunk, chunk).from), chunk)
    const corrupt = blocks.flatMap((block, nth) =>
      block === undefined ? chunk.from + nth * CHUNK_BLOCK_BYTES : [],
    )
    let fault: string
    if (object === undefined) fault = 'is missing'
    else if (object.length !== storedBytesOf(chunk))
      fault = `is corrupt: it has ${object.length} bytes instead of ${storedBytesOf(chunk)}`
    else if (!format.hasHeader(object, chunk))
      fault = 'is corrupt: its header is invalid, or that of another chunk'
    else if (corrupt.length > 0) fault = `is corrupt: the block at offset ${corrupt[0]} fails its checksum`
    else return { blocks }
    const lost = corrupt
      .map((from) => ({
        from: Math.max(from, segment.startOffset),
        to: Math.min(from + CHUNK_BLOCK_BYTES, named.to, segment.localFrom),
      }))
      .filter(({ from, to }) => from < to)
    const path = `${this.#objects.store.url}/${format.nameOf(chunk)}`
    const local = named.from >= segment.localFrom ? '. The log still has its events' : ''
    return { blocks, problem: { stored, chunk: named, path, message: `${path} ${fault}${local}`, lost } }
  }

  /** Finds the object as a server would. */
  async #download(format: ChunkFormat, named: NamedChunk): Promise<{ chunk: NamedChunk; object?: Buffer }> {
    for (let chunk: NamedChunk | undefined = named; chunk !== undefined; ) {
      const object = await this.#objects.read(format.nameOf(chunk))
      if (object !== undefined) return { chunk, object }
      chunk = await findSubstitute(this.#objects, format, named)
    }
    // In a directory that is not mounted, every chunk seems to be missing.
    await this.#checkIdentity()
    return { chunk: named }
  }

  async #checkIdentity(): Promise<void> {
    if (this.#source.isInBackup === true) return
    await checkIdentity(this.#objects, this.#source.store, (name) => this.#objects.read(name))
  }
}
