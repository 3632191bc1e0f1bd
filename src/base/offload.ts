/** Runs work on bytes in another thread. The bytes move there and back without a copy. */

/** See `recycle`. */
const keepers = new WeakMap<ArrayBufferLike, (buffer: ArrayBuffer) => void>()

/** `run` has only its arguments, because another thread has its own copy of each module. */
export interface Job<Input, Output> {
  readonly name: string
  run(input: Input, memories: readonly Buffer[], disk: JobDisk): Output | Promise<Output>
}

/** The part of `Disk` that a job has. */
export interface JobDisk {
  open(
    path: string,
    mode: 'read',
  ): Promise<{ read(target: Buffer, position: number): Promise<number>; close(): Promise<void> }>
}

/**
 * Input and output must be plain data. The job has the memories until the call ends, and their earlier views become empty.
 * Rejects with `MemoryLostError` if the thread dies. The caller then begins again, with new memory.
 */
export type Offload = <Input, Output>(
  job: Job<Input, Output>,
  input: Input,
  memories: readonly Memory[],
) => Promise<Output>

export class MemoryLostError extends Error {
  override readonly name = 'MemoryLostError'
}

/** Bytes with one owner at a time. */
export class Memory {
  readonly length: number
  #bytes: Buffer | undefined

  /** Takes over a buffer, or allocates that many uninitialized bytes. A part of a larger buffer is copied. */
  constructor(from: Buffer | number) {
    this.length = typeof from === 'number' ? from : from.length
    const isWhole = typeof from !== 'number' && from.length > 0 && from.length === from.buffer.byteLength
    this.#bytes = isWhole ? from : Buffer.allocUnsafeSlow(this.length)
    if (!isWhole && typeof from !== 'number') this.#bytes.set(from)
  }

  get isLost(): boolean {
    return this.#bytes === undefined
  }

  /** Throws `MemoryLostError` if a job has not given them back. */
  get bytes(): Buffer {
    if (this.#bytes === undefined) throw new MemoryLostError('A thread has ended while it had this memory')
    return this.#bytes
  }

  /** For `Offload`, which calls `giveBack` afterwards. */
  take(): ArrayBuffer {
    const { buffer } = this.bytes
    this.#bytes = undefined
    return buffer as ArrayBuffer
  }

  giveBack(buffer: ArrayBuffer): void {
    this.#bytes = Buffer.from(buffer)
  }

  /** See the function `free`. */
  free(): void {
    if (!this.isLost) free(this.take())
  }
}

/**
 * Frees a buffer at once, and empties its views. No I/O may still use it. V8 marks its whole heap whenever buffers have grown by
 * 64 MB, and a dead one counts until then.
 */
export function free(buffer: ArrayBufferLike): void {
  const moved = buffer as ArrayBuffer & { transfer(bytes?: number): ArrayBuffer }
  const keep = keepers.get(buffer)
  if (keep === undefined) moved.transfer(0)
  else keep(moved.transfer())
}

/** Runs jobs in this thread. The memories move even so, which shows a simulation any use of an earlier view. */
export function inThisThread(disk: JobDisk): Offload {
  return async (job, input, memories) => {
    const transfer = memories.map((memory) => memory.take())
    const moved = structuredClone(transfer, { transfer })
    try {
      const views = moved.map((buffer) => Buffer.from(buffer))
      return await job.run(input, views, disk)
    } finally {
      memories.forEach((memory, nth) => memory.giveBack(moved[nth]!))
    }
  }
}

/** Repeats work whose memory was lost. A host then runs jobs in its own thread for a while, so that this ends. */
export async function withNewMemory<T>(attempt: () => Promise<T>): Promise<T> {
  for (;;)
    try {
      return await attempt()
    } catch (error) {
      if (!(error instanceof MemoryLostError)) throw error
    }
}

/** Like `free`, for the only user of a buffer from `Buffer.allocUnsafe`. A small one is in a slab of Node's pool, which others use too. */
export function freeUnlessPooled({ buffer }: Uint8Array): void {
  if (buffer.byteLength > Math.max(8 * 1024, Buffer.poolSize + 64)) free(buffer)
}

/** Makes `free` pass the memory of this buffer to `keep`. Its views still become empty. */
export function recycle(buffer: ArrayBufferLike, keep: (buffer: ArrayBuffer) => void): void {
  keepers.set(buffer, keep)
}
