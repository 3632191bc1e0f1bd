/**
 * One connection to a segment store. Requests and replies are matched by request id, so any number of calls, writers and readers
 * can share it.
 *
 * A connection keeps the process alive only while one of them waits for a reply. It breaks if the store does not answer a keep-alive: a
 * firewall, for example, may have forgotten the connection, and a new one works.
 */
import { assert } from '../../base/assert.ts'
import { ByteBudget } from '../../base/byte-budget.ts'
import { type Deferred, deferred } from '../../base/deferred.ts'
import {
  type Address,
  type Connection,
  type Host,
  NetworkError,
  showAddress,
  type Timer,
} from '../../base/host.ts'
import { orAborted, untilAborted } from '../../base/waiting.ts'
import { ProtocolError } from '../../protocol/protocol-error.ts'
import { decodeMessage, encodeMessage } from '../../protocol/wire/codec.ts'
import {
  type AnyMessage,
  type Message,
  WIRE_VERSION,
  WIRE_VERSION_OLDEST,
} from '../../protocol/wire/commands.ts'
import { FrameReader } from '../../protocol/wire/frame-reader.ts'
import { requestIdOf } from '../../protocol/wire/request-id.ts'
import type { Wait } from './segment-calls.ts'
import { TOKEN_ENDED, type Tokens } from './tokens.ts'

/** For connecting and the store's hello together, unless the caller has more time. */
const CONNECT_MS_MAX = 5000
const KEEP_ALIVE_MS = 5000
/**
 * The store returns keep-alives at once, or sends its own while it takes nothing from the connection. After so many intervals without a sign
 * of life the connection is given up. One interval would not do: when a process was busy or suspended, timers come before what has arrived.
 */
const SILENT_INTERVALS_MAX = 2
/**
 * The system may have taken all of a large event, and send it for minutes over a slow link. Pravega's own stores say nothing meanwhile. So there is an interval more for each
 * part of this size.
 */
const INTERVAL_BYTES_MIN = 512 * 1024
/**
 * A link may be slower than that, and every connection would be given up while the same event is on its way. So after one on which the store has
 * returned no keep-alive at all, the next gives such parts this many times the intervals.
 */
const PATIENCE_GROWTH = 4
const PATIENCE_MAX = 8
/** More than this is no delay of the link: the process was stopped, or much was on its way. */
const LATENCY_MS_MAX = 30_000

/** Bytes of requests without a reply. Further requests are held back. */
const PENDING_BYTES_MAX = 32 * 1024 * 1024
/** With more bulk that has not left this process, the rest waits. */
const BULK_BYTES_MAX = 1024 * 1024

type WithoutId<M> = M extends { readonly requestId: string } ? Omit<M, 'requestId'> : never

/** The connection adds the request id. */
export type Request = WithoutId<AnyMessage>
export type Reply = AnyMessage & { readonly requestId: string }

/** The store and this client have no version of the protocol in common. Retrying does not help. */
export class IncompatibleStoreError extends Error {
  override readonly name = 'IncompatibleStoreError'
}

/** Receives all replies to one request. */
export interface Listener {
  reply(message: Reply): void
  /** The connection is closed or broken, or the request has to be repeated. Called once, and last. */
  closed(error: NetworkError): void
}

export interface ConnectionOptions {
  readonly keepAliveMs?: number | undefined
  /** What requests show to the store. Absent: nothing. */
  readonly tokens?: Tokens | undefined
  /** How many times the usual intervals a large piece gets. */
  readonly patience?: number | undefined
}

/** Rejects with `NetworkError`, `IncompatibleStoreError` or the reason of the signal. */
export async function connectStore(
  host: Host,
  address: Address,
  {
    signal,
    connectMs = CONNECT_MS_MAX,
    ...options
  }: Wait & ConnectionOptions & { readonly connectMs?: number | undefined } = {},
): Promise<StoreConnection> {
  const patience = new AbortController()
  const timer = host.clock.setTimer(
    connectMs,
    () => patience.abort(new NetworkError('unreachable', `${showAddress(address)} does not answer`)),
    { weak: true },
  )
  try {
    const signals = [signal, patience.signal]
    const connecting = host.network.connect(address, { signal: patience.signal })
    const connection = await orAborted(connecting, ...signals).catch((error: unknown) => {
      // An attempt would keep the process alive for minutes. What is connected by now must be closed here.
      patience.abort(error)
      connecting.then((late) => late.destroy()).catch(() => undefined)
      throw error
    })
    const store = new StoreConnection(host, { ...options, address, connection })
    await orAborted(store.ready, ...signals).catch((error: unknown) => {
      store.close()
      throw error
    })
    return store
  } finally {
    timer.cancel()
  }
}

/**
 * A keep-alive without an answer. It follows what was written before it, such as large events. On a slow link these may take minutes, and the
 * connection is not silent as long as they move. What was written later does not count: the system takes some of it even if nobody is there.
 */
interface Unanswered {
  /** So many bytes leave this process before the keep-alive. */
  readonly bytesBefore: number
  /** How many of them had left at the end of the last interval. */
  sentBytes: number
  intervalsLeft: number
  silentIntervals: number
}

export class StoreConnection {
  readonly address: Address
  /**
   * Resolves when the store has said hello. Rejects if it has no version in common with this client, or if the connection breaks.
   */
  readonly ready: Promise<void>
  readonly #host: Host
  readonly #connection: Connection
  readonly #keepAliveMs: number
  readonly #tokens: Tokens | undefined
  readonly #frames: FrameReader = new FrameReader({ beforeHello: true })
  readonly #listeners = new Map<string, Listener>()
  readonly #pendingBytes: ByteBudget = new ByteBudget({ bytesMax: PENDING_BYTES_MAX })
  readonly #onClosed = new Set<(reason: NetworkError) => void>()
  #bulkBytes = 0
  /** Called when the connection is no longer congested, with the bytes that each had to send. The one that has waited longest comes first. */
  readonly #sendWaiters = new Map<() => void, number>()
  /** How much more was sent by those with the least to send than by those who had waited longest. */
  #leadBytes = 0
  readonly #hello: Deferred<void> = deferred()
  readonly #startedMs: number
  #lastSequence = 0
  /** Calls of `ref` without an `unref`. */
  #refs = 0
  #closed: NetworkError | undefined
  /** Set by the store's hello: until then, whoever connects has a limit of their own. */
  #keepAliveTimer: Timer | undefined
  /** Undefined if the store has sent anything since the last keep-alive. */
  #unanswered: Unanswered | undefined
  /** The largest piece that was written since the last keep-alive. */
  #largestBytes = 0
  /** The largest one before it, until the store returns it. Other replies do not tell that a piece has arrived. */
  #largestBefore = 0
  /** Since when the store has owed the return of a keep-alive. */
  #owedSinceMs: number | undefined
  /** How long the store took to say hello, or to return the last keep-alive that followed nothing large. */
  #latencyMs = 0
  /** Whether it has ever returned one. */
  #hasReturned = false
  #patience: number

  constructor(
    host: Host,
    {
      address,
      connection,
      keepAliveMs = KEEP_ALIVE_MS,
      tokens,
      patience = 1,
    }: ConnectionOptions & { readonly address: Address; readonly connection: Connection },
  ) {
    this.#tokens = tokens
    this.#host = host
    this.address = address
    this.#keepAliveMs = keepAliveMs
    this.#patience = patience
    this.#connection = connection
    this.ready = this.#hello.promise
    // Not every user of the connection waits for it.
    this.ready.catch(() => undefined)
    this.#startedMs = host.clock.monotonicMs()
    connection.start({
      data: (chunk) => this.#receive(chunk),
      closed: (error) => this.#end(error),
    })
    connection.write(
      encodeMessage({ kind: 'hello', highVersion: WIRE_VERSION, lowVersion: WIRE_VERSION_OLDEST }),
    )
  }

  get closed(): boolean {
    return this.#closed !== undefined
  }

  /** See `ConnectionOptions`. Once the connection is closed, the one that the next connection should have. */
  get patience(): number {
    return this.#patience
  }

  /** Number of requests, writers and readers that expect replies. */
  get waiting(): number {
    return this.#listeners.size
  }

  /** Calls back when the connection is closed or breaks, or at once if it already has. */
  onClosed(callback: (reason: NetworkError) => void): () => void {
    if (this.#closed !== undefined) callback(this.#closed)
    else this.#onClosed.add(callback)
    return () => this.#onClosed.delete(callback)
  }

  /**
   * Sends a request and resolves with the reply, of whatever kind. Rejects with the reason of the signal, or with `NetworkError`
   * `closed` if the connection breaks first: the store may have carried out the request all the same.
   */
  async request(request: Request, { signal }: Wait = {}): Promise<Reply> {
    const requestId = this.#nextId()
    const frame = this.#encode(request, requestId)
    if (!this.#pendingBytes.tryAcquire(frame.length))
      await this.#pendingBytes.acquire(frame.length, { signal })
    this.ref()
    try {
      return await untilAborted<Reply>(
        (resolve, reject) => void this.#send(requestId, frame, { reply: resolve, closed: reject }),
        [signal],
      )
    } finally {
      this.#listeners.delete(requestId)
      this.#pendingBytes.release(frame.length)
      this.unref()
    }
  }

  /**
   * Sends a request and passes all replies to the listener, until `unlisten` is called. Returns the request id; or undefined if
   * the connection is closed, after telling the listener.
   */
  open(request: Request, listener: Listener): string | undefined {
    const requestId = this.#nextId()
    const frame = this.#encode(request, requestId)
    return this.#send(requestId, frame, listener) ? requestId : undefined
  }

  /** Lets the store begin with the requests of this turn while this process is busy with something else. It costs a system call. */
  flush(): void {
    this.#connection.flush?.()
  }

  unlisten(requestId: string): void {
    this.#listeners.delete(requestId)
  }

  /**
   * Sends a piece of a frame. The caller sends all pieces of a frame without anything in between, and does not change their bytes
   * before `release` is called, or ever if there is none.
   */
  sendPiece(piece: Uint8Array, release?: () => void): void {
    if (piece.length > this.#largestBytes) this.#largestBytes = piece.length
    this.#connection.write(piece, release)
  }

  /**
   * Whether much bulk has not left this process yet. Whoever has more of it should wait for its turn, since others share the connection. What
   * need not wait does not count: there may always be some of it, and bulk would never get its turn.
   */
  get congested(): boolean {
    return this.#bulkBytes > BULK_BYTES_MAX
  }

  /** Like `sendPiece`, for bulk. */
  sendBulk(piece: Uint8Array, release: () => void): void {
    this.#bulkBytes += piece.length
    this.sendPiece(piece, () => {
      this.#bulkBytes -= piece.length
      release()
      this.#wakeSendWaiters()
    })
  }

  /**
   * Calls back once, when the connection has room and it is the caller's turn to send so many bytes. Never if it closes first. Half of the room is
   * for those with the least to send, who would else wait for many large events. The other half is for those who have waited longest, so that
   * large events get their turn however many others are always busy.
   */
  whenWritable(bytes: number, callback: () => void): void {
    if (!this.#sendWaiters.has(callback)) this.#sendWaiters.set(callback, bytes)
  }

  /** The connection keeps the process alive until `unref` has been called as often as `ref`. */
  ref(): void {
    if (++this.#refs === 1) this.#connection.setKeepsAlive(true)
  }

  unref(): void {
    assert(this.#refs > 0, 'Each unref follows a ref of its own')
    if (--this.#refs === 0) this.#connection.setKeepsAlive(false)
  }

  /** Requests without a reply reject with `closed`. */
  close(): void {
    this.#connection.destroy(new NetworkError('closed', `The client closed the connection to ${this.#name}`))
    this.#end(undefined)
  }

  get #name(): string {
    return showAddress(this.address)
  }

  #nextId(): string {
    return requestIdOf(++this.#lastSequence)
  }

  #encode(request: Request, requestId: string): Buffer {
    const message = { ...request, requestId } as AnyMessage
    if (this.#tokens === undefined || !('delegationToken' in message)) return encodeMessage(message)
    return encodeMessage({ ...message, delegationToken: this.#tokens.of(message) })
  }

  /** False if the connection is closed, which the listener is told. */
  #send(requestId: string, frame: Buffer, listener: Listener): boolean {
    if (this.#closed !== undefined) {
      listener.closed(this.#closed)
      return false
    }
    this.#listeners.set(requestId, listener)
    this.sendPiece(frame)
    return true
  }

  #wakeSendWaiters(): void {
    while (this.#sendWaiters.size > 0 && !this.congested) {
      const isForLeast = this.#leadBytes < 0
      let [next, least] = this.#sendWaiters.entries().next().value!
      if (isForLeast)
        for (const [callback, bytes] of this.#sendWaiters)
          if (bytes < least) [next, least] = [callback, bytes]
      this.#sendWaiters.delete(next)
      const bytesBefore = this.#bulkBytes
      next()
      // Not what it had to send when it began to wait: there may be much more by now.
      const bytes = this.#bulkBytes - bytesBefore
      this.#leadBytes += isForLeast ? bytes : -bytes
    }
  }

  #receive(chunk: Buffer): void {
    this.#unanswered = undefined
    let next: Buffer | undefined = chunk
    while (!this.closed) {
      const message = this.#decode(next)
      next = undefined
      if (message === undefined) return
      this.#dispatch(message)
    }
  }

  #decode(chunk: Buffer | undefined): AnyMessage | undefined {
    try {
      if (chunk !== undefined) this.#frames.push(chunk)
      const frame = this.#frames.next()
      return frame && decodeMessage(frame)
    } catch (error) {
      if (!(error instanceof ProtocolError)) throw error
      // After a violation of the protocol, nothing else on this connection can be trusted.
      this.#connection.destroy(error)
      this.#end(error)
      return undefined
    }
  }

  #dispatch(message: AnyMessage): void {
    if (message.kind === 'hello') this.#greet(message)
    else if (message.kind === 'keep-alive') this.#keepAliveReturned()
    else if (message.kind === 'auth-token-check-failed' && this.#tokens?.renewAfter(message) === true)
      this.#askAgain(message)
    // Replies to aborted requests have no listener any more.
    else if ('requestId' in message) this.#listeners.get(message.requestId)?.reply(message)
  }

  /** Has the request repeated with a new token. Others on this connection do not wait for that, unless theirs have ended, too. */
  #askAgain({ requestId, errorCode }: Message<'auth-token-check-failed'>): void {
    if (errorCode === TOKEN_ENDED) return this.close()
    const listener = this.#listeners.get(requestId)
    this.#listeners.delete(requestId)
    listener?.closed(new NetworkError('closed', `${this.#name} refused an old token`))
  }

  #greet({ lowVersion, highVersion }: Message<'hello'>): void {
    if (lowVersion > WIRE_VERSION || highVersion < WIRE_VERSION_OLDEST) {
      const error = new IncompatibleStoreError(
        `${this.#name} speaks versions ${lowVersion} to ${highVersion} of the segment store's protocol, ` +
          `this client ${WIRE_VERSION_OLDEST} to ${WIRE_VERSION}`,
      )
      this.#hello.reject(error)
      this.close()
      return
    }
    this.#latencyMs = this.#host.clock.monotonicMs() - this.#startedMs
    this.#keepAliveTimer ??= this.#keepAliveSoon()
    this.#hello.resolve()
    this.#connection.setKeepsAlive(this.#refs > 0)
  }

  #keepAliveSoon(): Timer {
    return this.#host.clock.setTimer(this.#keepAliveMs, () => this.#keepAlive(), { weak: true })
  }

  get #silentIntervalsMax(): number {
    const bytes = Math.max(this.#largestBytes, this.#largestBefore)
    return (
      SILENT_INTERVALS_MAX +
      Math.floor(this.#latencyMs / this.#keepAliveMs) +
      Math.floor((this.#patience * bytes) / INTERVAL_BYTES_MIN)
    )
  }

  #keepAliveReturned(): void {
    this.#hasReturned = true
    // The store also sends some by itself.
    if (this.#owedSinceMs === undefined) return
    const tookMs = this.#host.clock.monotonicMs() - this.#owedSinceMs
    const parts = Math.floor(this.#largestBefore / INTERVAL_BYTES_MIN)
    if (parts === 0) this.#latencyMs = Math.min(tookMs, LATENCY_MS_MAX)
    // The link is fast enough by now.
    else if (tookMs < this.#keepAliveMs * (parts / 2)) this.#patience = 1
    this.#owedSinceMs = undefined
    this.#largestBefore = 0
  }

  #sendKeepAlive(): void {
    this.#owedSinceMs = this.#host.clock.monotonicMs()
    this.#largestBefore = this.#largestBytes
    this.#largestBytes = 0
    this.sendPiece(encodeMessage({ kind: 'keep-alive' }))
  }

  #keepAlive(): void {
    const { sentBytes, unsentBytes } = this.#connection
    const last = this.#unanswered
    if (last === undefined) {
      const bytesBefore = sentBytes + unsentBytes
      const intervalsLeft = this.#silentIntervalsMax
      this.#unanswered = { bytesBefore, sentBytes, intervalsLeft, silentIntervals: 0 }
      if (this.#owedSinceMs === undefined) this.#sendKeepAlive()
    } else if (last.sentBytes < Math.min(sentBytes, last.bytesBefore)) {
      last.sentBytes = sentBytes
      last.intervalsLeft = this.#silentIntervalsMax
      last.silentIntervals = 0
    } else if (--last.intervalsLeft === 0) return this.#giveUp()
    else if (++last.silentIntervals >= SILENT_INTERVALS_MAX) void this.#giveUpUnheard(last)
    this.#keepAliveTimer = this.#keepAliveSoon()
  }

  /** A large event is on its way, but the system may know that nothing of it arrives. */
  async #giveUpUnheard(unanswered: Unanswered): Promise<void> {
    if ((await this.#connection.isUnheard()) && this.#unanswered === unanswered) this.#giveUp()
  }

  #giveUp(): void {
    if (this.closed) return
    const error = new NetworkError('closed', `${this.#name} does not answer any more`)
    this.#patience = this.#hasReturned ? 1 : Math.min(this.#patience * PATIENCE_GROWTH, PATIENCE_MAX)
    // The server takes an end for that of this process (controller/group/reader-watch.ts).
    this.#connection.destroy(error, { breaks: true })
    this.#end(error)
  }

  #end(cause: Error | undefined): void {
    if (this.#closed !== undefined) return
    this.#closed =
      cause instanceof NetworkError && cause.code === 'closed'
        ? cause
        : new NetworkError('closed', `The connection to ${this.#name} broke`, { cause })
    this.#keepAliveTimer?.cancel()
    this.#hello.reject(this.#closed)
    const listeners = [...this.#listeners.values()]
    this.#listeners.clear()
    for (const listener of listeners) listener.closed(this.#closed)
    for (const callback of this.#onClosed) callback(this.#closed)
    this.#onClosed.clear()
  }
}
