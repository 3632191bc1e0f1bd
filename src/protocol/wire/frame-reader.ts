import { readWord } from '../../base/parsing/bytes.ts'
import { cut, ReceivedBytes } from '../../base/parsing/received-bytes.ts'
import { ProtocolError } from '../protocol-error.ts'
import type { WireFrame } from './codec.ts'
import {
  type Command,
  type CommandKind,
  commandById,
  FRAME_HEADER_BYTES,
  PAYLOAD_BYTES_MAX,
} from './commands.ts'

/** Hello and keep-alive take at most eight bytes. The rest allows for fields that newer peers may add. */
const TINY_PAYLOAD_BYTES_MAX = 64
/** Enough for three strings of the maximum length (64 KiB) and the other fields. */
const PLAIN_PAYLOAD_BYTES_MAX = 256 * 1024

const TINY: readonly CommandKind[] = ['hello', 'keep-alive']
const BULK: readonly CommandKind[] = [
  'append-block',
  'append-block-end',
  'conditional-append',
  'conditional-block-end',
  'segment-read',
  'records-read',
  'merge-segments-batch',
  'segments-batch-merged',
  'update-table-entries',
  'change-table',
  'table-entries-updated',
  'remove-table-keys',
  'read-table',
  'table-read',
  'table-keys-read',
  'table-entries-read',
  'table-entries-delta-read',
  'storage-chunks-listed',
  'copy-segment',
  'keyed-append',
]

/** The longest payload that is accepted for a command. */
export function payloadBytesMax(kind: CommandKind): number {
  if (BULK.includes(kind)) return PAYLOAD_BYTES_MAX
  return TINY.includes(kind) ? TINY_PAYLOAD_BYTES_MAX : PLAIN_PAYLOAD_BYTES_MAX
}

/**
 * Splits a connection's byte stream into frames. The caller pushes a chunk, then calls `next` until it returns
 * undefined. A caller that stops earlier must call `keep`. At most one incomplete frame is buffered, and only if its
 * header is valid.
 *
 * An append block and its block end form one frame. No other command may come between them.
 *
 * An error loses the position in the stream, so every later call throws the same error.
 */
export class FrameReader {
  #bytes = new ReceivedBytes()
  #helloExpected: boolean
  /** The command whose header has been read, but whose payload is not complete. */
  #command: Command | undefined
  #payloadLength = 0
  /** Length of the append block before the payload, with the header that follows it. 0 if there is none. */
  #blockLength = 0
  #failure: ProtocolError | undefined

  /** With `beforeHello` the first frame must be hello. */
  constructor(options: { beforeHello?: boolean } = {}) {
    this.#helloExpected = options.beforeHello ?? false
  }

  /** Received bytes that no frame has taken yet. */
  get bufferedBytes(): number {
    return this.#bytes.length
  }

  /** Bytes still needed to complete the next frame, according to the headers received so far. */
  get missingBytes(): number {
    if (this.#command === undefined) return 0
    const endBytes = this.#command.kind === 'append-block' ? FRAME_HEADER_BYTES : 0
    return Math.max(this.#blockLength + this.#payloadLength + endBytes - this.#bytes.length, 0)
  }

  push(chunk: Buffer): void {
    if (this.#failure !== undefined) throw this.#failure
    this.#bytes.push(chunk)
  }

  /** Copies what is left of the chunk. Until then, the chunk and the frames must not change. */
  keep(): void {
    this.#bytes.keep()
  }

  /** Frees the buffered bytes. Nothing may be read afterwards. */
  discard(): void {
    this.#bytes = new ReceivedBytes()
  }

  /**
   * A shortcut for frequent commands. If the next frame has this id and lies in one piece, `decode` gets the place of its
   * payload. Undefined if it does not, or if `decode` declines: the frame is then left for `next`.
   */
  nextInPlace<T>(
    id: number,
    decode: (bytes: Buffer, start: number, end: number) => T | undefined,
  ): T | undefined {
    const { piece, position } = this.#bytes
    const start = position + FRAME_HEADER_BYTES
    if (this.#command !== undefined || this.#helloExpected || start > piece.length) return undefined
    const length = readWord(piece, position + 4) >>> 0
    const fits = length <= PLAIN_PAYLOAD_BYTES_MAX && start + length <= piece.length
    const decoded =
      fits && readWord(piece, position) === id ? decode(piece, start, start + length) : undefined
    if (decoded !== undefined) this.#bytes.skip(FRAME_HEADER_BYTES + length)
    return decoded
  }

  /** Undefined until the next frame is complete. Throws `ProtocolError`. */
  next(): WireFrame | undefined {
    if (this.#failure !== undefined) throw this.#failure
    const bytes = this.#bytes
    if (this.#command === undefined && bytes.length >= FRAME_HEADER_BYTES) {
      this.#readHeader(0)
      bytes.skip(FRAME_HEADER_BYTES)
    }
    if (this.#command?.kind === 'append-block' && bytes.length >= this.#payloadLength + FRAME_HEADER_BYTES) {
      this.#blockLength = this.#payloadLength + FRAME_HEADER_BYTES
      this.#readHeader(this.#payloadLength)
    }
    const command = this.#command
    const length = this.#blockLength + this.#payloadLength
    if (command === undefined || command.kind === 'append-block' || bytes.length < length) {
      bytes.keep()
      return undefined
    }
    const block =
      this.#blockLength === 0
        ? undefined
        : cut(bytes.take(this.#blockLength), 0, this.#blockLength - FRAME_HEADER_BYTES)
    this.#command = undefined
    this.#blockLength = 0
    return { kind: command.kind, block, payload: bytes.take(this.#payloadLength) }
  }

  #readHeader(at: number): void {
    const id = this.#bytes.int32(at)
    const length = this.#bytes.int32(at + 4)
    const command = commandById(id)
    if (command === undefined) this.#fail('unknown-command', `No command has the id ${id}`)
    if (this.#helloExpected && command.kind !== 'hello')
      this.#fail('hello-expected', `A connection begins with hello, not with ${command.kind}`)
    if (this.#blockLength > 0 && command.kind !== 'append-block-end')
      this.#fail('malformed', `${command.kind} follows an append block, where its end belongs`)
    if (length < 0) this.#fail('malformed', `${command.kind} has a negative length, ${length}`)
    const bytesMax = payloadBytesMax(command.kind)
    if (length > bytesMax)
      this.#fail('too-large', `${command.kind} has ${length} bytes, at most ${bytesMax} are accepted`)
    this.#helloExpected = false
    this.#command = command
    this.#payloadLength = length
  }

  /** Also frees the buffered bytes, which cannot be parsed any more. */
  #fail(code: ProtocolError['code'], message: string): never {
    this.#failure = new ProtocolError(code, message)
    this.discard()
    throw this.#failure
  }
}
