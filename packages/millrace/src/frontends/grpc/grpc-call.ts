/**
 * One call over gRPC: a request on a stream of HTTP/2, and its answer. The limits of its connection are in `grpc-connection.ts`.
 */
import type { IncomingHttpHeaders, ServerHttp2Stream } from 'node:http2'
import { gunzipSync, inflateSync } from 'node:zlib'
import type { ByteBudget } from '../../base/byte-budget.ts'
import type { Address } from '../../base/host.ts'
import type { Turns } from '../../base/sharing/turns.ts'
import { GRPC_CODES, GRPC_METHODS, type GrpcMethod } from '../../protocol/controller/grpc-messages.ts'
import type { CreateTxnRequest } from '../../protocol/controller/messages.ts'
import { accountOf, type Identity } from '../../protocol/access/identity.ts'
import { isForAnybody } from '../../protocol/access/rights.ts'
import {
  type Admit,
  AUTHORIZATION,
  type CallContext,
  callByName,
  ControllerError,
  type ControllerService,
  type Identify,
} from '../../protocol/controller/service.ts'
import type { AbandonedWork } from './abandoned-work.ts'
import type { CallPace } from './call-pace.ts'

export interface CallOptions {
  readonly service: ControllerService
  /** Finds out who calls. */
  readonly identify?: Identify | undefined
  readonly admit?: Admit | undefined
  /** Called when a call fails through no fault of the client. */
  readonly onFailure?: (failure: { rpc: string; error: unknown }) => void
  /** For tests. */
  readonly arrivalMs?: number
  readonly wholeArrivalMs?: number
}

/** Largest request, also when it is decompressed. */
const REQUEST_BYTES_MAX = 4 * 1024 * 1024
/** A request that has not arrived is given up when nothing more of it has come for so long. */
const ARRIVAL_MS = 10_000
/** The same if it has not arrived as a whole by then. The largest one needs 70 KB/s. */
const WHOLE_ARRIVAL_MS = 60_000
/** What a call takes besides its headers, its request and its answer, and what a piece of a request takes besides its bytes. */
const CALL_BYTES = 8 * 1024
const PIECE_BYTES = 256

/**
 * Requests up to this length are small. A larger one, and a compressed one, which may unfold to any length, can have thousands of parts. They take up to
 * some 100 ms to read, and megabytes until the call is done.
 */
const SMALL_REQUEST_BYTES = 1024

/** Calls that read lists, which may have megabytes. */
const READS_LISTS = /^(get(?!ControllerServerList|URI)|list|scale$|createTransaction$)/

/**
 * Transactions begin with a write to the disk, so programs begin many at once. They may, on streams that had so short an answer last time.
 */
const SHORT_BYTES = 16 * 1024
const SHORT_MAX = 10_000

/** Java's clients take headers of 8 KiB, and a character may need nine bytes there. */
const MESSAGE_LENGTH_MAX = 800

const methods: ReadonlyMap<string | undefined, GrpcMethod> = new Map(
  GRPC_METHODS.map((method) => [method.path, method]),
)

export interface CallConnection {
  /** What all connections share. */
  readonly all: {
    readonly options: CallOptions
    /** Reads of lists and large requests, counted until they are done. */
    readonly turns: Turns
    readonly pace: CallPace
    /** Streams whose last transaction had a short answer. */
    readonly shortStreams: Set<string>
    readonly abandoned: AbandonedWork
  }
  /** Clients need a certificate, and this one has none that the server accepts. */
  readonly lacksCertificate: boolean
  readonly localAddress: Address | undefined
  readonly remoteAddress: Address | undefined
  /** See `Identify`. */
  readonly peer: string | undefined
  /** Reads of lists and large requests, counted until their answers are taken. */
  readonly lists: ByteBudget
  /** Accounts for memory; a negative number gives it back. */
  take(bytes: number): void
  /** Its client is no stranger any more, but this user, if anybody is asked. */
  admit(identity: Identity | undefined): void
  /** Resolves when a call may be checked. Undefined if it need not wait, see `CallPace`. */
  turnToBeChecked(signal: AbortSignal): Promise<void> | undefined
  /** Called when it is known whether a call is admitted. */
  countCall(isRefused: boolean): void
}

/** What is known of a call before its request has arrived. */
interface Admitted {
  readonly method: GrpcMethod
  readonly context: CallContext
}

/** Shared, because every call ends with it, and creating an error costs more than the call. */
const CANCELLED = new Error('The caller stopped waiting')

export class GrpcCall {
  readonly #connection: CallConnection
  readonly #stream: ServerHttp2Stream
  readonly #headers: IncomingHttpHeaders
  readonly #closed = new AbortController()
  /** The request as it came: compressed or not, 4 bytes of length, message. */
  #pieces: Buffer[] = []
  #length = 0
  #bytes = 0
  readonly #headerBytes: number = 0
  readonly #admitted: Promise<Admitted>

  constructor(connection: CallConnection, stream: ServerHttp2Stream, headers: IncomingHttpHeaders) {
    this.#connection = connection
    this.#stream = stream
    this.#headers = headers
    for (const name in headers) this.#headerBytes += name.length + String(headers[name]).length
    this.#take(CALL_BYTES + this.#headerBytes)
    const { arrivalMs = ARRIVAL_MS, wholeArrivalMs = WHOLE_ARRIVAL_MS } = connection.all.options
    const giveUp = (): void => this.#refuse(new ControllerError('unavailable', 'The request has not arrived'))
    // Not the time-out of the stream: it outlives a connection that is cut, and keeps all of its memory.
    const timers = [arrivalMs, wholeArrivalMs].map((ms) => setTimeout(giveUp, ms).unref())
    stream.once('close', () => {
      timers.forEach(clearTimeout)
      this.#pieces = []
      this.#take(-this.#bytes)
      this.#closed.abort(CANCELLED)
    })
    // Nothing can be told to the client any more, and `close` follows.
    stream.on('error', () => undefined)
    stream.on('data', (piece: Buffer) => {
      timers[0]!.refresh()
      this.#onData(piece)
    })
    stream.once('end', () => {
      timers.forEach(clearTimeout)
      void this.#serve()
    })
    this.#admitted =
      connection.turnToBeChecked(this.#closed.signal)?.then(() => this.#admit()) ?? this.#admit()
    // Reported when the request has arrived, as clients expect.
    void this.#admitted.then(
      () => connection.countCall(false),
      (error: unknown) => connection.countCall(error !== CANCELLED),
    )
  }

  #take(bytes: number): void {
    this.#bytes += bytes
    this.#connection.take(bytes)
  }

  #onData(piece: Buffer): void {
    this.#length += piece.length
    if (this.#length > 5 + REQUEST_BYTES_MAX) return this.#refuse(tooLong())
    // The piece is a view of all that was read with it, and a small buffer would be one of Node's pool.
    const own = Buffer.allocUnsafeSlow(piece.length)
    piece.copy(own)
    this.#pieces.push(own)
    this.#take(PIECE_BYTES + piece.length)
  }

  async #admit(): Promise<Admitted> {
    const { options } = this.#connection.all
    const method = methods.get(this.#headers[':path'])
    if (this.#connection.lacksCertificate)
      throw new ControllerError(
        'unauthenticated',
        'This server takes only clients with a certificate of its authority',
      )
    if (method === undefined)
      throw new ControllerError('unimplemented', `There is no call ${this.#headers[':path']}`)
    const context = await this.#context()
    options.admit?.(method.rpc, context)
    if (!isForAnybody(method.rpc)) this.#connection.admit(context.identity)
    return { method, context }
  }

  async #serve(): Promise<void> {
    const { options } = this.#connection.all
    try {
      const { method, context } = await this.#admitted
      if (this.#isSlowToDecode(method) || this.#readsList(method)) await this.#callInTurn(method, context)
      else await this.#call(method)
    } catch (error) {
      if (!this.#isOpen) return
      if (!(error instanceof ControllerError))
        options.onFailure?.({ rpc: methods.get(this.#headers[':path'])?.rpc ?? '', error })
      this.#refuse(error)
    }
  }

  /** What strangers may ask is never decoded. It must take no turn either: each of their connections would have a share of the places. */
  #isSlowToDecode({ rpc }: GrpcMethod): boolean {
    return !isForAnybody(rpc) && (this.#length > SMALL_REQUEST_BYTES || this.#isCompressed)
  }

  get #isCompressed(): boolean {
    return (this.#pieces.find(({ length }) => length > 0)?.[0] ?? 0) !== 0
  }

  #readsList(method: GrpcMethod): boolean {
    if (method.rpc !== 'createTransaction') return READS_LISTS.test(method.rpc)
    return !this.#connection.all.shortStreams.has(streamOf(method.decodeRequest(this.#message())))
  }

  async #callInTurn(method: GrpcMethod, { identity }: CallContext): Promise<void> {
    const { lists } = this.#connection
    const { turns, pace } = this.#connection.all
    const { signal } = this.#closed
    const whose = accountOf(identity) ?? this.#connection
    await lists.acquire(1, { signal })
    try {
      const work = async (): Promise<void> => {
        if (this.#isSlowToDecode(method)) await pace.turnToDecode(whose, signal)
        await this.#call(method)
        // Whoever has called meanwhile gets a turn, too.
        await nextLoop()
      }
      await turns.run(whose, work, signal)
    } finally {
      if (signal.aborted) lists.release(1)
      else signal.addEventListener('abort', () => lists.release(1))
    }
  }

  async #call(method: GrpcMethod): Promise<void> {
    if (!this.#isOpen) return
    const { options, shortStreams, abandoned, pace } = this.#connection.all
    // The request may have taken its time, and its turn as well. Who has lost their rights meanwhile must not use them any more.
    const { context } = await this.#admit()
    const whose = accountOf(context.identity) ?? this.#connection
    abandoned.check(whose)
    const begin = (): { request: object; response: Promise<object> } => {
      const { request, bytes } = this.#takeRequest(method)
      const onAbandoned = (work: Promise<unknown>): void =>
        abandoned.add(whose, { bytes, headerBytes: this.#headerBytes }, work)
      const call = { rpc: method.rpc, request, context: { ...context, onAbandoned } }
      return { request, response: callByName(options.service, call) }
    }
    const { request, response } = this.#isSlowToDecode(method) ? pace.decode(begin) : begin()
    const length = this.#answer(method, await response)
    if (method.rpc !== 'createTransaction' || length === undefined) return
    if (length > SHORT_BYTES) shortStreams.delete(streamOf(request))
    else shortStreams.add(streamOf(request))
    if (shortStreams.size > SHORT_MAX) shortStreams.clear()
  }

  #takeRequest(method: GrpcMethod): { readonly request: object; readonly bytes: number } {
    // A few bytes of a stranger may unfold to megabytes.
    const message = isForAnybody(method.rpc) ? undefined : this.#message()
    this.#pieces = []
    return message === undefined
      ? { request: {}, bytes: 0 }
      : { request: method.decodeRequest(message), bytes: message.length }
  }

  #message(): Buffer {
    const body = Buffer.concat(this.#pieces)
    if (body.length < 5 || body.readUInt32BE(1) !== body.length - 5)
      throw new ControllerError('invalid-argument', 'A call has exactly one message')
    const message = body.subarray(5)
    return this.#isCompressed ? decompress(message, this.#headers['grpc-encoding']) : message
  }

  async #context(): Promise<CallContext> {
    const { localAddress, remoteAddress, peer, all } = this.#connection
    const identity = await all.options.identify?.(
      this.#headers[AUTHORIZATION],
      remoteAddress,
      peer,
      this.#closed.signal,
    )
    const metadata: Record<string, string> = {}
    for (const [name, value] of Object.entries(this.#headers))
      if (typeof value === 'string' && !name.startsWith(':') && name !== AUTHORIZATION) metadata[name] = value
    return {
      authority: this.#headers[':authority'] ?? this.#headers.host,
      localAddress,
      remoteAddress,
      identity,
      metadata,
      signal: this.#closed.signal,
    }
  }

  /** False once the call is answered, or its client has gone. */
  get #isOpen(): boolean {
    const { destroyed, closed, headersSent } = this.#stream
    return !destroyed && !closed && !headersSent
  }

  /** Returns the length of the answer, unless the client has gone. */
  #answer(method: GrpcMethod, response: object): number | undefined {
    if (!this.#isOpen) return undefined
    const message = method.encodeResponse(response)
    const head = Buffer.alloc(5)
    head.writeUInt32BE(message.length, 1)
    this.#take(message.length)
    if (!this.#isOpen) return undefined
    const stream = this.#stream
    stream.respond(HEADERS, { waitForTrailers: true })
    stream.once('wantTrailers', () => stream.sendTrailers({ 'grpc-status': '0' }))
    stream.end(Buffer.concat([head, message]))
    return message.length
  }

  #refuse(error: unknown): void {
    if (!this.#isOpen) return
    const stream = this.#stream
    const code = error instanceof ControllerError ? error.code : 'unknown'
    const message = error instanceof Error ? error.message : String(error)
    const status = { 'grpc-status': String(GRPC_CODES[code]), 'grpc-message': headerText(message) }
    stream.respond({ ...HEADERS, ...status }, { endStream: true })
    if (!stream.readableEnded) stream.close()
  }
}

function nextLoop(): Promise<void> {
  return new Promise((resolve) => void setImmediate(resolve))
}

const HEADERS = { ':status': 200, 'content-type': 'application/grpc' }

function streamOf(request: object): string {
  const { scope, stream } = (request as CreateTxnRequest).streamInfo
  return `${scope}/${stream}`
}

function tooLong(): ControllerError {
  return new ControllerError('invalid-argument', `A request has more than ${REQUEST_BYTES_MAX} bytes`)
}

/** Where the message is cut, half a character may be left, which `encodeURI` does not take: a buffer replaces it. */
function headerText(message: string): string {
  return encodeURI(Buffer.from(message.slice(0, MESSAGE_LENGTH_MAX)).toString())
}

/** Blocks while it works, some 10 ms at most. So only one message at a time takes memory that is not accounted for. */
function decompress(message: Buffer, encoding: unknown): Buffer {
  const limit = { maxOutputLength: REQUEST_BYTES_MAX }
  try {
    if (encoding === 'gzip') return gunzipSync(message, limit)
    if (encoding === 'deflate') return inflateSync(message, limit)
  } catch (error) {
    if ((error as NodeJS.ErrnoException).code === 'ERR_BUFFER_TOO_LARGE') throw tooLong()
    throw new ControllerError('invalid-argument', `The request is not compressed with ${encoding}`, {
      cause: error,
    })
  }
  throw new ControllerError('unimplemented', `Requests cannot be compressed with '${String(encoding)}'`)
}
