/** A command's standard input, which it reads twice: to check it, and to write it. Of a pipe, only the start can be read again. */
import { createReadStream, fstatSync } from 'node:fs'
import type { Readable } from 'node:stream'
import { setTimeout as sleep } from 'node:timers/promises'
import { CommandError, codeOf, Exit } from '../../exit.ts'

/** The start that stays in memory. The time counts from the first line, because a pipe may never end. */
const HEAD = { bytes: 16 * 1024 * 1024, ms: 2000 }

export class Source {
  readonly head: { readonly chunks: Buffer[]; isWhole: boolean } = { chunks: [], isWhole: false }
  /** Set for a regular file. */
  readonly #file: { readonly fd: number; readonly size: number } | undefined
  #stream: Readable
  #chunks: AsyncIterator<Buffer>
  /** A read that the head's time limit has left waiting. */
  #next: Promise<IteratorResult<Buffer>> | undefined
  #headBytes = 0

  constructor(stream: Readable) {
    const fd = 'fd' in stream && typeof stream.fd === 'number' ? stream.fd : undefined
    const stats = fd === undefined ? undefined : fstatSync(fd)
    // Node reads a directory as an empty input.
    if (stats?.isDirectory()) throw new CommandError(Exit.failed, 'Cannot read the input: it is a directory')
    this.#file = stats?.isFile() ? { fd: fd!, size: stats.size } : undefined
    this.#stream = stream
    this.#chunks = stream[Symbol.asyncIterator]()
  }

  get isFile(): boolean {
    return this.#file !== undefined
  }

  /** With `waits`, it takes as long as the head needs to fill. */
  async readHead({ waits }: { readonly waits: boolean }): Promise<void> {
    const ended = new AbortController()
    let timeUp: Promise<undefined> | undefined
    try {
      while (this.#headBytes < HEAD.bytes && !this.head.isWhole) {
        this.#next = this.#read()
        const result = await (timeUp === undefined ? this.#next : Promise.race([timeUp, this.#next]))
        if (result === undefined) return void this.#next.catch(() => undefined)
        this.#next = undefined
        if (result.done) this.head.isWhole = true
        else this.head.chunks.push(result.value)
        this.#headBytes += result.done ? 0 : result.value.length
        if (!waits && !result.done && (result.value.includes('\n') || result.value.includes('\r')))
          timeUp ??= sleep(HEAD.ms, undefined, ended).catch(() => undefined)
      }
    } finally {
      ended.abort()
    }
  }

  /** The head, and all that follows it. A regular file can be read again afterwards, up to the same end. */
  async *all(): AsyncGenerator<Buffer> {
    yield* this.head.chunks
    if (this.head.isWhole) return
    let bytes = 0
    for (let one = await (this.#next ?? this.#read()); !one.done; one = await this.#read()) {
      bytes += one.value.length
      yield one.value
    }
    this.#rewind(bytes)
  }

  close(): void {
    this.#stream.destroy()
  }

  async #read(): Promise<IteratorResult<Buffer>> {
    try {
      return await this.#chunks.next()
    } catch (cause) {
      if (!(cause instanceof Error) || typeof codeOf(cause) !== 'string' || !('syscall' in cause)) throw cause
      throw new CommandError(Exit.failed, `Cannot read the input: ${cause.message}`, { cause })
    }
  }

  #rewind(bytes: number): void {
    if (this.#file === undefined) return
    this.head.isWhole = bytes === 0
    if (bytes === 0) return
    const { fd, size } = this.#file
    // An earlier command may have consumed the file's first lines.
    const start = Math.max(this.#headBytes, size - bytes)
    this.#stream = createReadStream('', { fd, start, end: start + bytes - 1, autoClose: false })
    this.#chunks = this.#stream[Symbol.asyncIterator]()
  }
}
