/** Splits input into lines, as bytes. A line does not include its `\n`, but it does include a carriage return before that. */
import { EVENT_BYTES_MAX } from '../../../protocol/limits.ts'
import { CommandError, Exit } from '../../exit.ts'

const NEWLINE = 10

export class LineSplitter {
  #chunk: Buffer = Buffer.alloc(0)
  #position = 0
  /** The pieces of a line whose end has not arrived yet. */
  #begun: Buffer[] = []
  #begunBytes = 0
  #lines = 0
  readonly #bytesMax: number

  constructor(bytesMax: number = EVENT_BYTES_MAX) {
    this.#bytesMax = bytesMax
  }

  /** Number of the latest returned line, counted from 1. */
  get number(): number {
    return this.#lines
  }

  /** Call this only after `next` has returned undefined. */
  push(chunk: Buffer): void {
    this.#chunk = chunk
    this.#position = 0
  }

  /** The next complete line, possibly as a view of the chunk; undefined if another chunk is needed. */
  next(): Buffer | undefined {
    const end = this.#chunk.indexOf(NEWLINE, this.#position)
    const piece = this.#chunk.subarray(this.#position, end < 0 ? undefined : end)
    this.#check(piece.length)
    if (end < 0) {
      if (piece.length > 0) this.#begun.push(piece)
      this.#begunBytes += piece.length
      this.#position = this.#chunk.length
      return undefined
    }
    this.#position = end + 1
    this.#lines++
    return this.#begunBytes === 0 ? piece : this.#finish(piece)
  }

  /** The text after the last newline, for the end of the input; undefined if there is none. */
  rest(): Buffer | undefined {
    if (this.#begunBytes === 0) return undefined
    this.#lines++
    return this.#finish(Buffer.alloc(0))
  }

  #finish(piece: Buffer): Buffer {
    const line = Buffer.concat([...this.#begun, piece], this.#begunBytes + piece.length)
    this.#begun = []
    this.#begunBytes = 0
    return line
  }

  #check(moreBytes: number): void {
    if (this.#begunBytes + moreBytes <= this.#bytesMax) return
    throw new CommandError(
      Exit.failed,
      `Line ${this.#lines + 1} is longer than ${this.#bytesMax} bytes, the limit for an event`,
    )
  }
}
