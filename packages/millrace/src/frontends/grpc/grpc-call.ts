/**
 * One gRPC call: a request on an HTTP/2 stream, and its reply. The format is that of "gRPC over HTTP2" (PROTOCOL-HTTP2.md).
 *
 * The request and the reply count as `session` memory of the flow. The work in between counts as `inFlight`.
 */
import type { IncomingHttpHeaders, ServerHttp2Stream } from 'node:http2'
import { gunzipSync, inflateSync } from 'node:zlib'
import type { Flow } from '../../admission/flow.ts'
import type { Address } from '../../base/host.ts'
import { redact } from '../../base/parsing/redact.ts'
import type { Identity } from '../../protocol/access/identity.ts'
import { CALLS, isForAnybody } from '../../protocol/controller/calls.ts'
import { GRPC_CODES, GRPC_METHODS, type GrpcMethod } from '../../protocol/controller/grpc-messages.ts'
import {
  type Admit,
  AUTHORIZATION,
  type CallContext,
  callByName,
  ControllerError,
  type ControllerService,
  type Identify,
} from '../../protocol/controller/service.ts'

export interface CallOptions {
  readonly service: ControllerService
  /** Authenticates the caller. */
  readonly identify?: Identify | undefined
  /** Whether authentication is enabled now. Default: no. */
  readonly requiresLogin?: (() => boolean) | undefined
  /** Refuses a caller before its request is decoded. */
  readonly admit?: Admit | undefined
  /** Called when a call fails through no fault of the client. */
  readonly onFailure?: (failure: { rpc: string; error: unknown }) => void
  /** For tests. */
  readonly arrivalMs?: number
}

/** As gRPC defines it. Other names must not reach the calls between nodes, whose format gives `$` a meaning. */
const METADATA_NAME = /^[\w.-]+$/
/** The largest request, before and after decompression. */
const REQUEST_BYTES_MAX = 4 * 1024 * 1024
/** A request must arrive in full within this time. The largest one needs 70 KB/s. */
const ARRIVAL_MS = 60_000
/** The overhead of a call, and of each piece of its request. */
const CALL_BYTES = 4 * 1024
const PIECE_BYTES = 256
/** A request of many small elements grows by this factor when it is decoded. */
const DECODED_PER_BYTE = 32
/** Charged in advance for a reply that is a list: the segments of a wide stream take megabytes. */
const LIST_BYTES = 4 * 1024 * 1024

/** Java clients accept 8 KiB of headers, and a percent-encoded character can take nine bytes. */
const MESSAGE_LENGTH_MAX = 800

const methods: ReadonlyMap<string | undefined, GrpcMethod> = new Map(
  GRPC_METHODS.map((method) => [method.path, method]),
)

/** Both wait for event-loop time and for the client to read. `calls` also wait for memory. */
export type Queue = 'calls' | 'replies'

export interface CallConnection {
  readonly options: CallOptions
  readonly flow: Flow
  /** The server requires a client certificate, and this client has no valid one. */
  readonly lacksCertificate: boolean
  readonly localAddress: Address | undefined
  readonly remoteAddress: Address | undefined
  /** See `Identify`. */
  readonly peer: string | undefined
  /** The identity is undefined on a server without authentication. Throws if its principal has too many connections. */
  onAuthenticated(identity: Identity | undefined): void
  /** Runs a step now, or when the flow allows it. Returns a function that cancels it. */
  schedule(queue: Queue, step: () => void): () => void
  /** Charges an encoded reply. A negative number releases it. */
  countUnsent(bytes: number): void
}

/** Shared, because every call ends with it, and creating an error costs more than the call. */
const CANCELLED = new Error('The client cancelled the call')

export class GrpcCall {
  readonly #connection: CallConnection
  readonly #stream: ServerHttp2Stream
  readonly #headers: IncomingHttpHeaders
  readonly #closed = new AbortController()
  readonly #headerBytes: number = CALL_BYTES
  /** The request as it arrived: a compression flag, 4 bytes of length, and the message. */
  #pieces: Buffer[] = []
  #length = 0
  #sessionBytes = 0
  #unsentBytes = 0
  #cancelStep: (() => void) | undefined

  constructor(connection: CallConnection, stream: ServerHttp2Stream, headers: IncomingHttpHeaders) {
    this.#connection = connection
    this.#stream = stream
    this.#headers = headers
    for (const name in headers) this.#headerBytes += name.length + String(headers[name]).length
    const timeOut = (): void =>
      this.#refuse(new ControllerError('unavailable', 'The request did not arrive in time'))
    // Not the stream's own timeout: that outlives a closed connection, and keeps all of its memory.
    const timer = setTimeout(timeOut, connection.options.arrivalMs ?? ARRIVAL_MS).unref()
    stream.once('close', () => {
      clearTimeout(timer)
      this.#pieces = []
      this.#cancelStep?.()
      this.#closed.abort(CANCELLED)
      this.#hold(-this.#sessionBytes)
      connection.countUnsent(-this.#unsentBytes)
    })
    // The client can no longer be told, and `close` follows.
    stream.on('error', () => undefined)
    stream.on('data', (piece: Buffer) => this.#onData(piece))
    stream.once('end', () => {
      clearTimeout(timer)
      void this.#serve()
    })
    this.#hold(CALL_BYTES + this.#headerBytes)
  }

  /** Charges `session` memory until the stream closes. */
  #hold(bytes: number): void {
    this.#sessionBytes += bytes
    this.#connection.flow.charge('session', bytes)
  }

  #onData(piece: Buffer): void {
    this.#length += piece.length
    if (this.#length > 5 + REQUEST_BYTES_MAX) return this.#refuse(tooLong())
    // The piece is a view of the whole chunk that was read, and a pooled copy would pin Node's pool.
    const own = Buffer.allocUnsafeSlow(piece.length)
    piece.copy(own)
    this.#pieces.push(own)
    this.#hold(PIECE_BYTES + piece.length)
  }

  async #serve(): Promise<void> {
    const { options, flow, lacksCertificate } = this.#connection
    const method = methods.get(this.#headers[':path'])
    try {
      if (lacksCertificate)
        throw new ControllerError(
          'unauthenticated',
          'This server requires a client certificate signed by its CA',
        )
      // With TLS a browser speaks HTTP/2, so any page can post a call. Unlike an HTTP port, this one has no page to allow.
      if (this.#headers.origin !== undefined)
        throw new ControllerError('permission-denied', 'Web pages cannot call this port. Use the HTTP API')
      if (method === undefined)
        throw new ControllerError('unimplemented', `Unknown method ${this.#headers[':path']}`)
      const isPublic = isForAnybody(method.rpc)
      // Authenticates first, so that the work is charged to the right principal.
      if (flow.isAnonymous && !isPublic)
        await this.#inFlight(this.#headerBytes, () => this.#authenticate(method))
      const bytes = this.#headerBytes + (isPublic ? 0 : this.#decodedBytes)
      if (CALLS[method.rpc].large === 'response')
        // Encoded without a wait, while the advance still covers it.
        return await this.#inFlight(bytes + LIST_BYTES, async () => {
          const response = await this.#call(method, bytes)
          this.#timed(() => this.#reply(method, response))
        })
      const response = await this.#inFlight(bytes, () => this.#call(method, bytes))
      await this.#schedule('replies', async () => this.#reply(method, response))
    } catch (error) {
      if (!this.#isOpen) return
      if (!(error instanceof ControllerError)) options.onFailure?.({ rpc: method?.rpc ?? '', error })
      this.#refuse(error)
    }
  }

  /** An upper estimate. The limit on elements per request bounds the overhead of decoding. */
  get #decodedBytes(): number {
    if (this.#isCompressed) return 2 * REQUEST_BYTES_MAX
    return Math.min(this.#length * DECODED_PER_BYTE, this.#length + REQUEST_BYTES_MAX)
  }

  get #isCompressed(): boolean {
    return (this.#pieces.find(({ length }) => length > 0)?.[0] ?? 0) !== 0
  }

  /** Starts the work when the flow admits it, and charges the bytes until it ends. */
  #inFlight<T>(bytes: number, work: () => Promise<T>): Promise<T> {
    return this.#schedule('calls', () => {
      const { isAnonymous } = this.#connection.flow
      const result = work()
      // A login can wait long for its password hash. As `inFlight` it would block all other new connections, so its
      // `session` charge has to do while the stream is open.
      if (isAnonymous) this.#closed.signal.addEventListener('abort', () => this.#chargeUntil(result, bytes))
      else this.#chargeUntil(result, bytes)
      return result
    })
  }

  #chargeUntil(work: Promise<unknown>, bytes: number): void {
    const { flow } = this.#connection
    const release = (): void => flow.charge('inFlight', -bytes)
    flow.charge('inFlight', bytes)
    work.then(release, release)
  }

  /** Never settles if the call is cancelled before the work starts. */
  #schedule<T>(queue: Queue, work: () => Promise<T>): Promise<T> {
    return new Promise((resolve) => {
      if (this.#isOpen) this.#cancelStep = this.#connection.schedule(queue, () => resolve(work()))
    })
  }

  /** Charges the time of work that runs outside of a scheduled step. */
  #timed<T>(work: () => T): T {
    const startMs = performance.now()
    try {
      return work()
    } finally {
      this.#connection.flow.spend(performance.now() - startMs)
    }
  }

  async #authenticate({ rpc }: GrpcMethod): Promise<CallContext> {
    const { localAddress, remoteAddress, peer, options } = this.#connection
    const { signal } = this.#closed
    const identity = await options.identify?.(this.#headers[AUTHORIZATION], remoteAddress, peer, signal)
    const metadata: Record<string, string> = {}
    for (const [name, value] of Object.entries(this.#headers))
      if (typeof value === 'string' && METADATA_NAME.test(name) && name !== AUTHORIZATION)
        metadata[name] = value
    const authority = this.#headers[':authority'] ?? this.#headers.host
    const hasCredentials = (this.#headers[AUTHORIZATION] ?? peer) !== undefined
    const caller = { identity, hasCredentials, authorization: this.#headers[AUTHORIZATION], peer }
    const context = { ...caller, authority, localAddress, remoteAddress, metadata, signal }
    options.admit?.(rpc, context)
    if (identity !== undefined || options.requiresLogin?.() !== true)
      this.#connection.onAuthenticated(identity)
    return context
  }

  async #call(method: GrpcMethod, requestBytes: number): Promise<object> {
    const { service } = this.#connection.options
    // Authenticates after any wait: a principal that has lost its rights meanwhile must not use them.
    const context = await this.#authenticate(method)
    if (!this.#isOpen) throw CANCELLED
    // Work that continues after a cancellation still holds the request.
    const onAbandoned = (work: Promise<unknown>): void => this.#chargeUntil(work, requestBytes)
    return this.#timed(() => {
      const request = this.#takeRequest(method)
      return callByName(service, { rpc: method.rpc, request, context: { ...context, onAbandoned } })
    })
  }

  #takeRequest(method: GrpcMethod): object {
    const { length } = this.#pieces
    const isCompressed = this.#isCompressed
    const body = Buffer.concat(this.#pieces.splice(0))
    this.#hold(-(body.length + length * PIECE_BYTES))
    // Nothing from an unauthenticated client is decoded: a few bytes can expand to megabytes.
    if (isForAnybody(method.rpc)) return {}
    if (body.length < 5 || body.readUInt32BE(1) !== body.length - 5)
      throw new ControllerError('invalid-argument', 'A call must have exactly one message')
    const message = body.subarray(5)
    return method.decodeRequest(isCompressed ? decompress(message, this.#headers['grpc-encoding']) : message)
  }

  /** False once the call is answered or cancelled. */
  get #isOpen(): boolean {
    const { destroyed, closed, headersSent } = this.#stream
    return !destroyed && !closed && !headersSent
  }

  #reply(method: GrpcMethod, response: object): void {
    if (!this.#isOpen) return
    const message = method.encodeResponse(response)
    this.#unsentBytes = message.length
    this.#connection.countUnsent(message.length)
    if (!this.#isOpen) return
    const head = Buffer.alloc(5)
    head.writeUInt32BE(message.length, 1)
    const stream = this.#stream
    stream.respond(HEADERS, { waitForTrailers: true })
    stream.once('wantTrailers', () => stream.sendTrailers({ 'grpc-status': '0' }))
    stream.end(Buffer.concat([head, message]))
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

const HEADERS = { ':status': 200, 'content-type': 'application/grpc' }

function tooLong(): ControllerError {
  return new ControllerError(
    'invalid-argument',
    `The request exceeds the limit of ${REQUEST_BYTES_MAX} bytes`,
  )
}

/** Truncation can leave half a surrogate pair, which `encodeURI` rejects. The round trip through a buffer replaces it. */
function headerText(message: string): string {
  return encodeURI(Buffer.from(redact(message.slice(0, MESSAGE_LENGTH_MAX))).toString())
}

/** Blocks for about 10 ms at most. */
function decompress(message: Buffer, encoding: unknown): Buffer {
  const limit = { maxOutputLength: REQUEST_BYTES_MAX }
  try {
    if (encoding === 'gzip') return gunzipSync(message, limit)
    if (encoding === 'deflate') return inflateSync(message, limit)
  } catch (error) {
    if ((error as NodeJS.ErrnoException).code === 'ERR_BUFFER_TOO_LARGE') throw tooLong()
    throw new ControllerError('invalid-argument', `The request is not valid ${encoding} data`, {
      cause: error,
    })
  }
  throw new ControllerError(
    'unimplemented',
    `Unsupported grpc-encoding '${String(encoding)}'. Use gzip or deflate`,
  )
}
