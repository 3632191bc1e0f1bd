/**
 * One connection of a Kafka client. Requests run one after the other, except that a Produce lets the next one begin before its
 * fsync. Responses leave in the order of the requests. A malformed or unsupported request closes the connection, as in Kafka.
 *
 * A request is taken from the input only when it can run. Its memory and that of its response are charged here, for every API.
 */
import type { RelayedCaller } from '../../access/caller.ts'
import { EVERYONE, type FlowHandler } from '../../admission/flow.ts'
import type { Connection } from '../../base/host.ts'
import { pause } from '../../base/concurrency/waiting.ts'
import { free } from '../../base/offload.ts'
import { Changes } from '../../broker/env.ts'
import { API_RIGHTS } from '../../protocol/access/kafka-rights.ts'
import { ONLY_EVENTS, STREAM_TOKEN_APIS } from '../../protocol/access/stream-token-rights.ts'
import { ControllerError } from '../../protocol/controller/service.ts'
import {
  type ApiName,
  decodeRequest,
  encodeResponse,
  includesVersion,
  type RequestHeader,
} from '../../protocol/kafka/codec.ts'
import { Code, KafkaError } from '../../protocol/kafka/errors.ts'
import { APIS } from '../../protocol/kafka/gen/messages.ts'
import { mergeRepeats } from '../../protocol/kafka/repeats.ts'
import { ProtocolError } from '../../protocol/protocol-error.ts'
import { apiVersions, HANDLERS } from './apis/all.ts'
import { Call, type Handler, Pipelined, type Reply, type Session } from './apis/call.ts'
import { Charges } from './apis/charges.ts'
import { FailedBatches } from './apis/failed-batches.ts'
import { Login } from './login.ts'
import { mustRelay, Relay, relayingCluster } from './relay/relay.ts'

/** Before login, the longest request is one with an OIDC token. */
export const REQUEST_BYTES: Readonly<Record<'min' | 'max' | 'anonymous', number>> = {
  min: 10,
  max: 32 * 1024 * 1024,
  anonymous: 16 * 1024,
}
/** Behind a request that waits, the connection reads on this far, so that it notices when the client leaves. */
const READ_AHEAD_BYTES = 4096
const NO_INPUT: Buffer = Buffer.alloc(0)
/** These wait for the other members of a group. A Fetch parks itself. */
const PARKED: ReadonlySet<ApiName> = new Set(['JoinGroup', 'SyncGroup'])

export interface ConnectionParts
  extends Pick<Session, 'broker' | 'backend' | 'settings' | 'wideRequests' | 'listener' | 'address'> {
  /** Set for a connection from another node's relay. */
  readonly relayed?: RelayedCaller | undefined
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
  /** What the socket has delivered beyond that. */
  #input = NO_INPUT
  /** The memory of `#input`, unless that is borrowed from the socket. */
  #kept: Buffer | undefined
  /** Input that is charged to the `session` pool. */
  #bufferedBytes = 0
  /** Resolves when the responses to all requests that have begun are written. */
  #responded: Promise<void> = Promise.resolve()
  #isBusy = false
  /** The server has closed it, so the remaining requests are dropped. */
  #isBroken = false
  #isCongested = false
  #isPaused = false
  #isLoggingIn = false
  /** Set while the scope is over a rate limit. */
  #isMuted = false
  #relay: Relay | undefined

  constructor(socket: Connection, parts: ConnectionParts) {
    const { broker, backend, settings, relayed } = parts
    const handler: FlowHandler = {
      resume: () => this.#proceed(),
      evict: (reason) => this.close(reason),
      isWaitingForServer: () => this.#isWaiting,
    }
    const flow = backend.admission.open(handler)
    this.#socket = socket
    this.session = {
      broker,
      backend,
      settings,
      wideRequests: parts.wideRequests,
      flow,
      signal: this.#closed.signal,
      listener: parts.listener,
      address: parts.address,
      sasl: () => this.login,
      mute: (ms) => this.#mute(ms),
      scope: relayed?.scope ?? settings.scope,
      caller: {
        identity: undefined,
        authorization: undefined,
        peer: (relayed ?? socket).peer,
        remoteAddress: relayed?.remoteAddress ?? socket.remote,
      },
      software: undefined,
      relayed: relayed && { hasNextRequest: () => this.#input.length > 0, nextRequest: new Changes() },
      failedBatches: new FailedBatches(),
    }
    this.login = new Login(this.session, (reason) => this.close(reason))
    socket.start({
      data: (chunk) => this.#onData(chunk),
      drain: () => {
        this.#isCongested = false
        this.#proceed()
      },
      closed: (reason) => {
        this.#end()
        parts.onClosed(this, reason)
      },
    })
    if (relayed !== undefined) void this.#logIn(this.login.useRelayed(relayed))
    else if (socket.peer !== undefined) void this.#logIn(this.login.useCertificate())
  }

  close(reason?: Error): void {
    this.#isBroken = true
    this.#end()
    this.#socket.destroy(reason)
  }

  /** Begins no request meanwhile, because the first one may be larger than an anonymous client's. */
  async #logIn(loggingIn: Promise<void>): Promise<void> {
    this.#isLoggingIn = true
    await loggingIn.catch((error: unknown) => this.#fail(error))
    this.#isLoggingIn = false
    this.#proceed()
  }

  #mute(ms: number): void {
    const { broker, signal } = this.session
    this.#isMuted = true
    void pause(broker.env.host.clock, ms, signal).then(() => {
      this.#isMuted = false
      this.#proceed()
    })
  }

  #end(): void {
    this.#closed.abort(new KafkaError(Code.NOT_LEADER_OR_FOLLOWER, 'The connection has closed'))
    this.#isCongested = false
    // Requests without acks are still to be stored if their producer has closed the connection behind them.
    if (this.#isBroken) this.#dropInput()
    else this.#proceed()
  }

  #dropInput(): void {
    this.#keep()
    this.#arriving = this.#length
    // The flow pays for relayed batches until their leaders have them.
    const sending = this.#isBroken ? undefined : this.#relay?.sendingWithoutAcks()
    if (sending !== undefined) return void sending.then(() => this.#dropInput())
    this.#relay?.close()
    this.session.flow.close()
  }

  #onData(chunk: Buffer): void {
    const isBorrowed = this.#input.length === 0
    if (isBorrowed) this.#input = chunk
    else this.#keep(this.#input, chunk)
    this.#proceed()
    if (isBorrowed) this.#keep(this.#input)
    if (this.#input.length > 0) this.session.relayed?.nextRequest.notify()
  }

  /** Makes a copy of these bytes the input, and frees the previous one. A busy producer would fill the heap with them. */
  #keep(first: Buffer = NO_INPUT, second: Buffer = NO_INPUT): void {
    const [before, length] = [this.#kept, first.length + second.length]
    this.#kept = length === 0 ? undefined : Buffer.allocUnsafeSlow(length)
    this.#input = this.#kept ?? NO_INPUT
    second.copy(this.#input, first.copy(this.#input))
    if (before !== undefined) free(before.buffer)
  }

  get #isWaiting(): boolean {
    return this.#isBusy || this.#isMuted || this.#isLoggingIn
  }

  /** Begins the next request if it can, and decides whether the socket reads on. */
  #proceed(): void {
    const { flow, signal } = this.session
    if (this.#input.length > 0) flow.run(this.#step)
    if (this.#isBroken || (signal.aborted && this.#input.length === 0)) return this.#dropInput()
    const before = this.#bufferedBytes
    this.#bufferedBytes = this.#input.length + (flow.reservedBytes > 0 ? 0 : this.#arrived)
    flow.charge('session', this.#bufferedBytes - before)
    const mustPause = this.#input.length >= READ_AHEAD_BYTES
    if (mustPause === this.#isPaused || signal.aborted) return
    this.#isPaused = mustPause
    if (mustPause) this.#socket.pause()
    else this.#socket.resume()
  }

  /** Takes a length or a request from the input. Returns false if there is no more to do now. */
  readonly #step = (): boolean => {
    const { flow } = this.session
    if (this.#isWaiting || this.#isCongested || flow.isBlocked) return false
    const [input, arriving] = [this.#input, this.#arriving]
    const copied = input.copy(arriving, this.#arrived)
    if (copied === input.length) this.#keep()
    else this.#input = input.subarray(copied)
    this.#arrived += copied
    if (this.#arrived === arriving.length) {
      this.#arrived = 0
      this.#arriving = this.#length
      if (arriving === this.#length) this.#begin(arriving.readInt32BE())
      else void this.#serve(arriving)
    }
    flow.expect(this.#arriving === this.#length ? 0 : this.#arriving.length, this.#arrived)
    return this.#input.length > 0 && !this.#isBusy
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
    flow.mayRelay = relayingCluster(this.session) !== undefined
    // Its pages take memory only as they are filled. It is never in Node's pool, so `Charges` can free it.
    this.#arriving = Buffer.allocUnsafeSlow(length)
  }

  async #serve(frame: Buffer): Promise<void> {
    const charges = new Charges(this.session, frame)
    const fail = (error: unknown): undefined => this.#fail(error)
    this.#isBusy = true
    const pieces = await this.#handle(frame, charges).catch(fail)
    const isPipelined = pieces instanceof Pipelined
    const response = isPipelined ? pieces.response.catch(fail) : pieces
    this.#responded = this.#responded.then(async () => this.#send((await response) ?? [], charges))
    if (isPipelined) charges.submitted()
    else await this.#responded
    this.#isBusy = false
    this.#proceed()
  }

  async #handle(frame: Buffer, charges: Charges): Promise<Buffer[] | Pipelined<Buffer[]>> {
    const { session } = this
    const { clock } = session.broker.env.host
    const startMs = clock.monotonicMs()
    if (this.login.refusal !== undefined) throw this.login.refusal
    if (this.login.expectsBareMessage) return charged(await this.#authenticateBare(frame), charges)
    const { key, versions } = APIS.ApiVersions
    // A newer client learns from this which versions it can use.
    if (
      frame.length >= REQUEST_BYTES.min &&
      frame.readInt16BE(0) === key &&
      !includesVersion(versions, frame.readInt16BE(2))
    ) {
      const header = { name: 'ApiVersions', version: 0, correlationId: frame.readInt32BE(4) } as const
      return charged(
        encodeResponse(header, {
          ...apiVersions(),
          errorCode: Code.UNSUPPORTED_VERSION,
        }),
        charges,
      )
    }
    const { request, elements, textBytes, ...header } = decodeRequest(frame)
    const handler = this.#handlerOf(header)
    const turn = charges.decoded(elements, textBytes)
    if (turn !== undefined) await turn
    if (PARKED.has(header.name)) charges.park()
    const withRepeats = mergeRepeats(header.name, request)
    const call = new Call(session, header, charges)
    const isRelayed = mustRelay(call)
    if (isRelayed) this.#relay ??= new Relay(session)
    const handle = isRelayed ? this.#relay!.handle : handler
    const reply = await (call.running?.run(() => handle(request as never, call)) ??
      handle(request as never, call))
    const encode = (response: Reply<ApiName> | undefined): Buffer[] => {
      if (session.relayed === undefined)
        session.broker.traffic.answered(header.name, response, clock.monotonicMs() - startMs)
      return response === undefined || session.signal.aborted
        ? []
        : charged(encodeResponse(header, withRepeats?.(response) ?? response), charges)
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
    if (caller.identity === undefined && !API_RIGHTS[name].beforeLogin)
      backend.authorize(caller, `kafka ${name}`)
    const isOpenToUsers = Object.keys(API_RIGHTS[name]).length === 0
    if (!isOpenToUsers || caller.identity?.isStreamToken !== true || STREAM_TOKEN_APIS.has(name))
      return handler
    backend.audit(caller, { call: `kafka ${name}`, resource: '', outcome: 'refused' })
    return async () => ({ errorCode: Code.CLUSTER_AUTHORIZATION_FAILED, errorMessage: ONLY_EVENTS })
  }

  #send(pieces: readonly Buffer[], charges: Charges): void {
    if (pieces.length === 0 || this.session.signal.aborted) return charges.release()
    for (const piece of pieces) {
      const release = piece === pieces.at(-1) ? (): void => charges.sent() : undefined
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

/** From here on, the request holds only its response. */
function charged(response: Buffer[], charges: Charges): Buffer[] {
  charges.release()
  charges.addResponse(response[0]!.readInt32BE())
  return response
}
