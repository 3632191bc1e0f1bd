/**
 * Stands between a client's socket and its session of HTTP/2, and hands over a few frames at a time, when it is the client's turn.
 *
 * Left to itself, Node reads megabytes from each socket and handles all of it before anything else. Nine bytes are a frame and thirty a call, so
 * a few clients could keep the event loop for seconds.
 */
import type { Socket } from 'node:net'
import { Duplex, getDefaultHighWaterMark } from 'node:stream'

const FRAMES_PER_TURN = 4
// A frame begins with three bytes of length, its type, its flags, and the number of its stream.
const STREAM_ID_BYTES = 4
const HEADERS = 1
const CONTINUATION = 9
const END_HEADERS = 4
/** Headers are compressed, and the session keeps them until their list ends. */
const BYTES_PER_LIST_BYTE = 2
/** What clients send before their first frame. */
const PREFACE_BYTES = 24

/** When so much waits, nothing more is read: the rest stays with the system and the client. */
const WAITING_BYTES_MAX = 64 * 1024
/** Node goes on reading until the buffer of a paused socket is full, if need be in chunks of one byte. So it is filled with this. */
const FILLER = Buffer.alloc(getDefaultHighWaterMark(false))
/** What it reads all the same. */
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
  #waitingBytes = 0
  #takenBytes = 0
  /** The session takes nothing while what it has written is not on its way. */
  #isWanted = false
  #isHandingOver = false

  constructor(socket: Socket, options: PacedSocketOptions) {
    super({ readableHighWaterMark: 0 })
    this.#socket = socket
    this.#options = options
    socket.on('data', (chunk: Buffer) => this.#receive(chunk))
    // After an error of TLS, Node leaves the socket open, and keeps whatever still comes.
    socket.on('error', () => this.destroy())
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
    this.#account()
    done()
  }

  #account(): void {
    const before = this.#takenBytes
    const pausedBytes = this.#socket.isPaused() ? PAUSED_BYTES : 0
    const listBytes = this.#frames.listBytes * BYTES_PER_LIST_BYTE
    this.#takenBytes = this.destroyed ? 0 : this.#waitingBytes + pausedBytes + listBytes
    this.#options.take(this.#takenBytes - before)
  }

  #receive(chunk: Buffer): void {
    // A paused socket emits only what is read from it by hand, which is the filler.
    if (this.destroyed || this.#socket.isPaused()) return
    this.#chunks.push(chunk)
    this.#waitingBytes += CHUNK_BYTES + chunk.length
    if (this.#waitingBytes > WAITING_BYTES_MAX) this.#socket.pause().unshift(FILLER)
    this.#account()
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
      this.#account()
    }
    this.#isHandingOver = false
    if (this.#chunks.length > 0 || !this.#socket.isPaused()) return
    this.#socket.read(FILLER.length)
    this.#socket.resume()
    this.#account()
  }

  #nextFrames(): Buffer {
    const chunk = this.#chunks[0]!
    const start = this.#offset
    const end = this.#frames.pass(chunk, start, FRAMES_PER_TURN)
    this.#offset = end % chunk.length
    if (end === chunk.length) {
      this.#chunks.shift()
      this.#waitingBytes -= CHUNK_BYTES + chunk.length
    }
    return chunk.subarray(start, end)
  }
}

/** Knows where frames end, however their bytes are cut into chunks. */
class FrameCounter {
  /** Length of a list of headers that has begun and not ended. It may go on for several frames. */
  listBytes = 0
  /** Bytes before the next frame. */
  #leftBytes = PREFACE_BYTES
  #endsList = false
  /** The part of its length, type and flags that has come. */
  readonly #head = Buffer.alloc(5)
  #headBytes = 0

  /** Returns where so many frames end, or the end of the chunk. */
  pass(chunk: Buffer, start: number, frames: number): number {
    let at = start
    for (let left = frames; left > 0 && at < chunk.length; ) {
      if (this.#leftBytes === 0) {
        this.#head[this.#headBytes++] = chunk[at++]!
        if (this.#headBytes === this.#head.length) this.#beginFrame()
        continue
      }
      const bytes = Math.min(this.#leftBytes, chunk.length - at)
      this.#leftBytes -= bytes
      if (this.#leftBytes === 0 && this.#endsList) this.listBytes = 0
      at += bytes
      left--
    }
    return at
  }

  #beginFrame(): void {
    const length = this.#head.readUIntBE(0, 3)
    const isOfList = this.#head[3] === HEADERS || this.#head[3] === CONTINUATION
    if (isOfList) this.listBytes += length
    this.#endsList = isOfList && (this.#head[4]! & END_HEADERS) !== 0
    this.#leftBytes = STREAM_ID_BYTES + length
    this.#headBytes = 0
  }
}
