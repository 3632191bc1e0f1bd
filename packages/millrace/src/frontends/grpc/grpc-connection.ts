/** A connection over gRPC: its session of HTTP/2, and what it may take of the memory and the time that all connections share. */
import { constants, performServerHandshake, type ServerHttp2Session } from 'node:http2'
import type { Socket } from 'node:net'
import type { Address } from '../../base/host.ts'
import { nodeClock } from '../../base/node/clock.ts'
import { noteKnown } from '../../base/node/file-room.ts'
import { ByteBudget } from '../../base/byte-budget.ts'
import { ConnectionMemory } from '../../base/sharing/connection-memory.ts'
import { addressPrefix } from '../../base/address-prefix.ts'
import { Turns } from '../../base/sharing/turns.ts'
import { accountOf, type Identity, isConcerned } from '../../protocol/access/identity.ts'
import { CallPace } from './call-pace.ts'
import { type CallConnection, type CallOptions, GrpcCall } from './grpc-call.ts'
import { PacedSocket } from './paced-socket.ts'
import { AbandonedWork } from './abandoned-work.ts'

export interface ConnectionOptions extends CallOptions {
  /** For tests. */
  readonly strangerPauseMs?: number
  readonly pingMs?: number
}

/** What the handshake of TLS has shown of a client. */
export type Certified = Pick<CallConnection, 'peer' | 'lacksCertificate'>

/**
 * Calls that a connection may have under way. Clients keep further ones to themselves until others are answered. The second connection of a user
 * may have half as many, the third one a third, and so on: the calls of others may have to wait behind all of them.
 */
const CALLS_MAX = 1000
/** The least for each connection, and all that it may have while nobody has been admitted on it. */
const CALLS_MIN = 10
/**
 * After so many calls on which nobody was admitted, the connection takes no more, and is closed after a pause, so that a stranger cannot keep the
 * server busy by being refused. Clients make further calls on another connection.
 */
const STRANGER_CALLS_MAX = 100
const STRANGER_PAUSE_MS = 3000
/** Memory of all calls together, see `ConnectionMemory`. Connections on which nobody has been admitted yet have less, of their own. */
const CALL_BYTES_MAX = 64 * 1024 * 1024
const STRANGER_BYTES_MAX = 16 * 1024 * 1024
/** A token of a company's login names all groups of its holder, which may be hundreds. */
const HEADER_BYTES_MAX = 16 * 1024
/**
 * A connection reads four lists at a time, and reads the next one when its client has taken an answer. The segments of a wide
 * stream are megabytes, and clients may ask for them many times at once.
 */
const LISTS_AT_ONCE = 4
/** All connections together. Callers have their turns by name, so that nobody gets more of them with more connections. */
const ALL_LISTS_AT_ONCE = 16
/** How often a connection is pinged. A client that has not answered a ping by the time of the next one is gone. */
const PING_MS = 20_000

const SESSION_OPTIONS = {
  settings: { maxConcurrentStreams: CALLS_MIN, maxHeaderListSize: HEADER_BYTES_MAX },
  // In megabytes. Node's own limit would refuse calls while a long answer is being sent.
  maxSessionMemory: 1000,
}

/** What the connections of a server share. */
export class GrpcConnections {
  readonly options: ConnectionOptions
  readonly open: Set<GrpcConnection> = new Set()
  readonly countsOfUsers: Map<string, number> = new Map()
  readonly memoryOfUsers: ConnectionMemory<GrpcConnection> = new ConnectionMemory({
    bytesMax: CALL_BYTES_MAX,
    disconnect: (one) => one.disconnect(),
    userOf: ({ user }) => user,
  })
  /** The region that takes the most loses a connection, not a newcomer whose first calls take more than any one of those. */
  readonly memoryOfStrangers: ConnectionMemory<GrpcConnection> = new ConnectionMemory({
    bytesMax: STRANGER_BYTES_MAX,
    disconnect: (one) => one.disconnect(),
    userOf: ({ region }) => region,
  })
  readonly pace: CallPace = new CallPace(nodeClock)
  readonly turns: Turns = new Turns(ALL_LISTS_AT_ONCE)
  readonly shortStreams: Set<string> = new Set()
  readonly abandoned: AbandonedWork = new AbandonedWork()

  constructor(options: ConnectionOptions) {
    this.options = options
  }

  get bytes(): number {
    return this.memoryOfUsers.bytes + this.memoryOfStrangers.bytes
  }

  accept(socket: Socket, certified: Certified): void {
    this.open.add(new GrpcConnection(this, socket, certified))
  }
}

class GrpcConnection implements CallConnection {
  readonly all: GrpcConnections
  readonly lacksCertificate: boolean
  readonly peer: string | undefined
  readonly localAddress: Address | undefined
  readonly remoteAddress: Address | undefined
  readonly region: string
  readonly lists: ByteBudget = new ByteBudget({ bytesMax: LISTS_AT_ONCE })
  readonly #socket: Socket
  readonly #paced: PacedSocket
  readonly #session: ServerHttp2Session
  #isAdmitted = false
  #user: string | undefined
  /** As whom `#user` was admitted last. */
  #caller: Identity | undefined
  /** Since their rights have changed or ended; undefined if they have not. */
  #pingsInDoubt: number | undefined
  #bytes = 0
  #strangerCalls = 0
  /** Of late: half of them are forgotten with each ping. */
  #refusedCalls = 0
  #isSilent = false

  constructor(all: GrpcConnections, socket: Socket, { peer, lacksCertificate }: Certified) {
    this.all = all
    this.peer = peer
    this.lacksCertificate = lacksCertificate
    this.localAddress = addressOf(socket.localAddress, socket.localPort)
    this.remoteAddress = addressOf(socket.remoteAddress, socket.remotePort)
    this.region = addressPrefix(this.remoteAddress)
    this.#socket = socket
    this.#paced = new PacedSocket(socket, {
      turn: (signal) => this.#turnToBeRead(signal),
      take: (bytes) => this.take(bytes),
    })
    this.#session = performServerHandshake(this.#paced, SESSION_OPTIONS)
    this.#session.on('stream', (stream, headers) => new GrpcCall(this, stream, headers))
    this.#session.on('error', () => this.disconnect())
    const timer = setInterval(() => this.#ping(), all.options.pingMs ?? PING_MS).unref()
    this.#paced.once('close', () => {
      clearInterval(timer)
      all.open.delete(this)
      if (this.#user !== undefined) this.#countConnections(this.#user, -1)
    })
  }

  /** The first one who was admitted, if anybody is asked. */
  get user(): string | undefined {
    return this.#user
  }

  take(bytes: number): void {
    this.#bytes += bytes
    const memory = this.#isAdmitted ? this.all.memoryOfUsers : this.all.memoryOfStrangers
    memory.add(this, bytes)
  }

  admit(identity: Identity | undefined): void {
    const user = accountOf(identity)
    if (!this.#isAdmitted || user === this.#user) {
      this.#caller = identity
      this.#pingsInDoubt = undefined
    }
    if (this.#isAdmitted || this.#paced.destroyed) return
    if (!noteKnown(this.#socket, user)) return this.disconnect()
    const count = user === undefined ? 1 : this.#countConnections(user, 1)
    const bytes = this.#bytes
    this.take(-bytes)
    this.#isAdmitted = true
    this.#user = user
    this.take(bytes)
    if (this.#session.destroyed) return
    this.#session.settings({ maxConcurrentStreams: Math.max(CALLS_MIN, Math.floor(CALLS_MAX / count)) })
  }

  noteChanged(names: ReadonlySet<string>): void {
    if (isConcerned(this.#caller?.name, names)) this.#pingsInDoubt ??= 0
  }

  turnToBeChecked(signal: AbortSignal): Promise<void> | undefined {
    // Whoever was admitted once may go on with forged tokens.
    const isTrusted = this.#isAdmitted && this.#refusedCalls < STRANGER_CALLS_MAX
    if (isTrusted || this.all.options.identify === undefined) return undefined
    return this.all.pace.turnToCheckStranger(this.region, signal)
  }

  countCall(isRefused: boolean): void {
    if (isRefused) {
      this.#refusedCalls++
      this.all.pace.noteRefusedStranger()
    }
    if (this.#isAdmitted || ++this.#strangerCalls !== STRANGER_CALLS_MAX || this.#session.destroyed) return
    this.#session.goaway()
    const end = (): void => (this.#isAdmitted ? this.close() : this.disconnect())
    const timer = setTimeout(end, this.all.options.strangerPauseMs ?? STRANGER_PAUSE_MS).unref()
    this.#paced.once('close', () => clearTimeout(timer))
  }

  /** Takes no more calls, and ends after those under way. */
  close(): void {
    this.#session.close()
  }

  disconnect(): void {
    // Clients repeat calls after this code.
    this.#session.destroy(undefined, constants.NGHTTP2_REFUSED_STREAM)
    // The session would wait for the client to take what it has written.
    this.#paced.destroy()
  }

  #turnToBeRead(signal: AbortSignal): Promise<void> {
    const { pace } = this.all
    return this.#isAdmitted
      ? pace.turnToReadUser(this.#user ?? this.region, signal)
      : pace.turnToReadStranger(this.region, signal)
  }

  #countConnections(user: string, more: number): number {
    const { countsOfUsers } = this.all
    const count = (countsOfUsers.get(user) ?? 0) + more
    if (count === 0) countsOfUsers.delete(user)
    else countsOfUsers.set(user, count)
    return count
  }

  #ping(): void {
    this.#refusedCalls = Math.floor(this.#refusedCalls / 2)
    if (this.#isSilent || this.#session.destroyed) return this.disconnect()
    this.#isSilent = true
    const nowMs = nodeClock.now()
    if (nowMs > (this.#caller?.untilMs ?? nowMs)) this.#pingsInDoubt ??= 0
    // Somebody who was removed must not keep their share of the connections.
    if (this.#pingsInDoubt !== undefined && ++this.#pingsInDoubt > 1) return this.close()
    // A session that is closing sends no pings, and calls back with an error.
    this.#session.ping((error) => (this.#isSilent = error !== null))
  }
}

function addressOf(host: string | undefined, port: number | undefined): Address | undefined {
  return host === undefined || port === undefined ? undefined : { host, port }
}
