/**
 * One connection of a Kafka client. Requests run one after the other, except that a Produce lets the next one begin before its
 * fsync. Responses leave in the order of the requests. A malformed or unsupported request closes the connection, as in Kafka.
 */
import { EVERYONE } from '../admission/flow.ts'
import type { Address, Connection } from '../base/host.ts'
import { Fifo } from '../base/concurrency/queues.ts'
import { pause } from '../base/concurrency/waiting.ts'
import { ControllerError } from '../protocol/controller/service.ts'
import {
  type ApiName,
  decodeRequest,
  encodeResponse,
  includesVersion,
  type RequestHeader,
} from '../protocol/kafka/codec.ts'
import { Code, KafkaError } from '../protocol/kafka/errors.ts'
import { APIS } from '../protocol/kafka/gen/messages.ts'
import { ProtocolError } from '../protocol/protocol-error.ts'
import { apiVersions, HANDLERS } from './apis/all.ts'
import { Call, type Handler, Pipelined, type Reply, type Session } from './apis/call.ts'
import { Login } from './login.ts'

/** Before login, the longest request is one with an OIDC token. */
const REQUEST_BYTES = { min: 10, max: 32 * 1024 * 1024, anonymous: 16 * 1024 }
/** The memory of a request besides its bytes. */
const OVERHEAD_BYTES = 1024
/** The memory of each partition or name that a request lists. Usual requests are not charged, because a Fetch can wait long. */
const ELEMENTS = { bytes: 6144, free: 2000 }
/** The connection stops reading while so many requests wait for their turn. */
const QUEUED_MAX = 8
const BEFORE_LOGIN: ReadonlySet<ApiName> = new Set(['ApiVersions', 'SaslHandshake', 'SaslAuthenticate'])

export interface ConnectionParts extends Pick<Session, 'broker' | 'backend' | 'settings'> {
  /** The address to give to a client that has connected to this one. */
  advertised(local: Address): Address
  /** `reason` is undefined if the client has closed it. */
  onClosed(connection: KafkaConnection, reason: Error | undefined): void
}

export class KafkaConnection {
  readonly session: Session
  readonly login: Login
  readonly #socket: Connection
  readonly #closed = new AbortController()
  readonly #length = Buffer.alloc(4)
  /** The length or the request that is arriving, and how much of it has. */
  #arriving: Buffer = this.#length
  #arrived = 0
  readonly #requests = new Fifo<Buffer>()
  /** Resolves when the responses to all requests that have begun are written. */
  #responded: Promise<void> = Promise.resolve()
  #isBusy = false
  /** The server has closed it, so the remaining requests are dropped. */
  #isBroken = false
  #isCongested = false
  #isPaused = false
  #isCheckingCertificate = false
  /** Set while the scope is over a rate limit. */
  #muted: Promise<void> | undefined

  constructor(socket: Connection, parts: ConnectionParts) {
    const { broker, backend, settings } = parts
    const flow = backend.admission.open({
      resume: () => this.#regulate(),
      evict: (reason) => this.close(reason),
      isWaitingForServer: () => this.#requests.length >= QUEUED_MAX || this.#muted !== undefined,
    })
    this.#socket = socket
    this.session = {
      broker,
      backend,
      settings,
      flow,
      signal: this.#closed.signal,
      address: parts.advertised(socket.local),
      sasl: () => this.login,
      mute: (ms) => this.#mute(ms),
      scope: settings.scope,
      caller: {
        identity: undefined,
        authorization: undefined,
        peer: socket.peer,
        remoteAddress: socket.remote,
      },
      failedBatches: new Map(),
    }
    this.login = new Login(this.session, (reason) => this.close(reason))
    socket.start({
      data: (chunk) => this.#onData(chunk),
      drain: () => {
        this.#isCongested = false
        void this.#run()
      },
      closed: (reason) => {
        this.#end()
        parts.onClosed(this, reason)
      },
    })
    if (socket.peer !== undefined) void this.#checkCertificate()
  }

  close(reason?: Error): void {
    this.#isBroken = true
    this.#end()
    this.#socket.destroy(reason)
  }

  /** Reads nothing meanwhile, because the first request may be larger than an anonymous client's. */
  async #checkCertificate(): Promise<void> {
    this.#isCheckingCertificate = true
    this.#regulate()
    await this.login.useCertificate().catch((error: unknown) => this.#fail(error))
    this.#isCheckingCertificate = false
    this.#regulate()
  }

  #mute(ms: number): void {
    const { broker, signal } = this.session
    this.#muted = pause(broker.env.host.clock, ms, signal).then(() => {
      this.#muted = undefined
      this.#regulate()
    })
    this.#regulate()
  }

  #end(): void {
    const { flow } = this.session
    this.#closed.abort(new KafkaError(Code.NOT_LEADER_OR_FOLLOWER, 'The connection has closed'))
    flow.close()
    // Requests without acks are still to be stored if their producer has closed the connection behind them.
    void this.#run()
  }

  #onData(chunk: Buffer): void {
    const { flow, signal } = this.session
    for (let at = 0; at < chunk.length && !signal.aborted; ) {
      const copied = chunk.copy(this.#arriving, this.#arrived, at)
      at += copied
      this.#arrived += copied
      if (this.#arrived < this.#arriving.length) break
      this.#arrived = 0
      if (this.#arriving === this.#length) this.#begin(this.#length.readInt32BE())
      else {
        flow.expect(0)
        flow.charge('inFlight', this.#arriving.length + OVERHEAD_BYTES)
        this.#requests.push(this.#arriving)
        this.#arriving = this.#length
      }
    }
    if (this.#arriving !== this.#length && !signal.aborted) flow.expect(this.#arriving.length, this.#arrived)
    void this.#run()
    this.#regulate()
  }

  #begin(length: number): void {
    const { flow, backend } = this.session
    const tooMany = flow.isAnonymous && !backend.requiresLogin() ? flow.assign(EVERYONE) : undefined
    const max = flow.isAnonymous ? REQUEST_BYTES.anonymous : REQUEST_BYTES.max
    if (tooMany !== undefined) return this.close(tooMany)
    if (length < (this.login.expectsBareMessage ? 1 : REQUEST_BYTES.min) || length > max) {
      const hint =
        this.#length[0] === 0x16
          ? 'The client seems to use TLS, but the server does not'
          : `The limit is ${max}${flow.isAnonymous ? ' until the client has logged in' : ''}`
      return this.close(
        new ProtocolError('malformed', `A Kafka request claims to have ${length} bytes. ${hint}`),
      )
    }
    // Its pages take memory only as they are filled.
    this.#arriving = Buffer.allocUnsafe(length)
  }

  #regulate(): void {
    const { flow, signal } = this.session
    const mustWait =
      flow.isBlocked ||
      this.#requests.length >= QUEUED_MAX ||
      this.#isCheckingCertificate ||
      this.#muted !== undefined
    if (mustWait === this.#isPaused || signal.aborted) return
    this.#isPaused = mustWait
    if (mustWait) this.#socket.pause()
    else this.#socket.resume()
  }

  async #run(): Promise<void> {
    const { flow, signal } = this.session
    if (this.#isBusy) return
    this.#isBusy = true
    while (this.#requests.length > 0 && (!this.#isCongested || signal.aborted)) {
      const frame = this.#requests.shift()!
      this.#regulate()
      const pieces = this.#isBroken
        ? undefined
        : await this.#handle(frame).catch((error: unknown) => this.#fail(error))
      const isPipelined = pieces instanceof Pipelined
      const response = isPipelined ? pieces.response.catch((error: unknown) => this.#fail(error)) : pieces
      this.#responded = this.#responded.then(async () => {
        this.#send((await response) ?? [])
        flow.charge('inFlight', -frame.length - OVERHEAD_BYTES)
        this.#regulate()
      })
      if (!isPipelined) await this.#responded
      if (this.#muted !== undefined) await this.#muted
    }
    this.#isBusy = false
  }

  async #handle(frame: Buffer): Promise<Buffer[] | Pipelined<Buffer[]>> {
    const { session } = this
    const { clock } = session.broker.env.host
    const startMs = clock.monotonicMs()
    if (this.login.refusal !== undefined) throw this.login.refusal
    if (this.login.expectsBareMessage) return this.#authenticateBare(frame)
    const { key, versions } = APIS.ApiVersions
    // A newer client learns from this which versions it can use.
    if (
      frame.length >= REQUEST_BYTES.min &&
      frame.readInt16BE(0) === key &&
      !includesVersion(versions, frame.readInt16BE(2))
    ) {
      const header = { name: 'ApiVersions', version: 0, correlationId: frame.readInt32BE(4) } as const
      return encodeResponse(header, { ...apiVersions(), errorCode: Code.UNSUPPORTED_VERSION })
    }
    const { request, elements, ...header } = decodeRequest(frame)
    const replying = this.#handlerOf(header)(request as never, new Call(session, header))
    session.flow.spend(clock.monotonicMs() - startMs)
    const working = Math.max(0, elements - ELEMENTS.free) * ELEMENTS.bytes
    session.flow.charge('inFlight', working)
    const reply = await (working === 0
      ? replying
      : replying.finally(() => session.flow.charge('inFlight', -working)))
    const encode = (response: Reply<ApiName> | undefined): Buffer[] => {
      session.broker.traffic.answered(header.name, response, clock.monotonicMs() - startMs)
      return response === undefined ? [] : encodeResponse(header, response)
    }
    return reply instanceof Pipelined ? new Pipelined(reply.response.then(encode)) : encode(reply)
  }

  /** Such a response has no error code, so a refusal closes the connection. */
  async #authenticateBare(message: Buffer): Promise<Buffer[]> {
    const { authBytes } = await this.login.authenticate(message)
    if (this.login.refusal !== undefined) throw this.login.refusal
    const frame = Buffer.concat([Buffer.alloc(4), authBytes])
    frame.writeInt32BE(authBytes.length)
    return [frame]
  }

  #handlerOf({ name }: RequestHeader): Handler<ApiName> {
    const { backend, caller } = this.session
    const handler = HANDLERS[name] as Handler<ApiName> | undefined
    if (handler === undefined) throw new ProtocolError('malformed', `Kafka's API ${name} is not served`)
    if (caller.identity === undefined && !BEFORE_LOGIN.has(name)) backend.authorize(caller, `kafka ${name}`)
    return handler
  }

  #send(pieces: readonly Buffer[]): void {
    const { flow, signal } = this.session
    if (pieces.length === 0 || signal.aborted) return
    const bytes = pieces[0]!.readInt32BE()
    flow.charge('reply', bytes)
    for (const piece of pieces) {
      const release = piece === pieces.at(-1) ? (): void => flow.charge('reply', -bytes) : undefined
      if (!this.#socket.write(piece, release)) this.#isCongested = true
    }
  }

  #fail(error: unknown): undefined {
    const isExpected = [ProtocolError, KafkaError, ControllerError].some((kind) => error instanceof kind)
    if (!isExpected) this.session.broker.env.onFailure({ rpc: 'kafka', error })
    this.close(error as Error)
    return undefined
  }
}
