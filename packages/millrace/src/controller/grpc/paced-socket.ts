/**
 * Stands between a client's socket and its session of HTTP/2, and hands over a few frames at a time, when it is the client's turn.
 *
 * Left to itself, Node reads megabytes from each socket and handles all of it before anything else. Nine bytes are a frame and thirty a call, so
 * a few clients could keep the event loop for seconds.
 */
import type { Socket } from 'node:net'
import { Duplex } from 'node:stream'

const FRAMES_PER_TURN = 4
/** Three bytes of length, then type, flags and stream. */
const LENGTH_BYTES = 3
const HEADER_BYTES = 9
/** What clients send before their first frame. */
const PREFACE_BYTES = 24

/** When so much waits, nothing more is read: the rest stays with the system and the client. */
const WAITING_BYTES_MAX = 64 * 1024
/** What Node reads all the same. */
const PAUSED_BYTES = 128 * 1024
/** What a chunk takes besides its bytes. */
const CHUNK_BYTES = 256

export interface PacedSocketOptions {
  /** Resolves when frames may be handed over. Rejects only if the signal is aborted. */
  readonly turn: (signal: AbortSignal) => Promise<void>
  /** Accounts for memory; a negative number gives it back. May destroy this. */
  readonly take: (bytes: number) => void
}

/** Shared, because every connection ends with it. */
const CLOSED = new Error('The connection is closed')

export class PacedSocket extends Duplex {
  readonly #socket: Socket
  readonly #options: PacedSocketOptions
  readonly #closed = new AbortController()
  readonly #frames = new FrameCounter()
  #chunks: Buffer[] = []
  /** So much of the first chunk was handed over. */
  #offset = 0
  #bytes = 0
  /** The session takes nothing while what it has written is not on its way. */
  #isWanted = false
  #isHandingOver = false

  constructor(socket: Socket, options: PacedSocketOptions) {
    super({ readableHighWaterMark: 0 })
    this.#socket = socket
    this.#options = options
    socket.on('data', (chunk: Buffer) => this.#receive(chunk))
    // `close` follows.
    socket.on('error', () => undefined)
    socket.once('close', () => this.destroy())
  }

  override _read(): void {
    this.#isWanted = true
    void this.#handOver()
  }

  override _writev(writes: { chunk: Buffer }[], done: () => void): void {
    this.#socket.write(Buffer.concat(writes.map(({ chunk }) => chunk)), () => done())
  }

  override _final(done: () => void): void {
    this.#socket.end(() => done())
  }

  override _destroy(_error: Error | null, done: () => void): void {
    this.#socket.destroy()
    this.#closed.abort(CLOSED)
    this.#chunks = []
    this.#take(-this.#bytes)
    done()
  }

  #take(bytes: number): void {
    this.#bytes += bytes
    this.#options.take(bytes)
  }

  #receive(chunk: Buffer): void {
    if (this.destroyed) return
    this.#chunks.push(chunk)
    const bytes = CHUNK_BYTES + chunk.length
    const isFull = this.#bytes + bytes > WAITING_BYTES_MAX
    if (isFull) this.#socket.pause()
    this.#take(isFull ? bytes + PAUSED_BYTES : bytes)
    void this.#handOver()
  }

  async #handOver(): Promise<void> {
    if (this.#isHandingOver) return
    this.#isHandingOver = true
    while (this.#isWanted && this.#chunks.length > 0) {
      await this.#options.turn(this.#closed.signal).catch(() => undefined)
      if (this.destroyed) return
      this.#isWanted = false
      if (this.push(this.#nextFrames())) this.#isWanted = true
    }
    this.#isHandingOver = false
    if (this.#chunks.length > 0 || !this.#socket.isPaused()) return
    this.#take(-this.#bytes)
    this.#socket.resume()
  }

  #nextFrames(): Buffer {
    const chunk = this.#chunks[0]!
    const start = this.#offset
    const end = this.#frames.pass(chunk, start, FRAMES_PER_TURN)
    this.#offset = end % chunk.length
    if (end === chunk.length) {
      this.#chunks.shift()
      this.#take(-CHUNK_BYTES - chunk.length)
    }
    return chunk.subarray(start, end)
  }
}

/** Knows where frames end, however their bytes are cut into chunks. */
class FrameCounter {
  /** Bytes before the next frame. */
  #leftBytes = PREFACE_BYTES
  /** The part of its length that has come. */
  #length = 0
  #lengthBytes = 0

  /** Returns where so many frames end, or the end of the chunk. */
  pass(chunk: Buffer, start: number, frames: number): number {
    let at = start
    for (let left = frames; left > 0 && at < chunk.length; ) {
      if (this.#leftBytes > 0) {
        const bytes = Math.min(this.#leftBytes, chunk.length - at)
        this.#leftBytes -= bytes
        at += bytes
        left--
        continue
      }
      this.#length = this.#length * 256 + chunk[at++]!
      if (++this.#lengthBytes < LENGTH_BYTES) continue
      this.#leftBytes = HEADER_BYTES - LENGTH_BYTES + this.#length
      this.#length = this.#lengthBytes = 0
    }
    return at
  }
}
