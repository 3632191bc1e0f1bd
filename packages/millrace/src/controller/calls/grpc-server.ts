/**
 * Serves the controller's calls over gRPC, for Pravega's clients. Each call is one request and one answer on a stream of HTTP/2.
 *
 * It uses HTTP/2 itself, because the server of grpc-js keeps whatever clients make it keep: requests that never end, and answers
 * that are not taken. Here all of that has a limit, see `ConnectionMemory`.
 *
 * Clients may send keepalive pings as often as they like: Node's HTTP/2 answers them. The server does not close idle connections,
 * but those whose clients do not answer its own pings.
 */
import {
  constants,
  createSecureServer,
  createServer,
  type Http2SecureServer,
  type Http2Server,
  type ServerHttp2Session,
} from 'node:http2'
import type { AddressInfo, Socket } from 'node:net'
import type { TLSSocket } from 'node:tls'
import { ByteBudget } from '../../base/sharing/byte-budget.ts'
import { ConnectionMemory } from '../../base/sharing/connection-memory.ts'
import { type Address, NetworkError, type ServerTls } from '../../base/host.ts'
import { Turns } from '../../base/sharing/turns.ts'
import { nodeClock } from '../../base/node/clock.ts'
import { noteKnown, noteStranger, reserveFiles } from '../../base/node/file-room.ts'
import { CallPace } from './call-pace.ts'
import { type CallConnection, type CallOptions, GrpcCall } from './grpc-call.ts'

export interface GrpcServer {
  /** The address it listens on, with the port that the system chose if the options had port 0. */
  readonly address: Address
  /** Memory of all calls under way, see `ConnectionMemory`. */
  readonly callBytes: number
  /** Accepts no more calls, and waits up to `graceMs` for those under way. */
  close(): Promise<void>
}

export interface GrpcServerOptions extends CallOptions {
  readonly address: Address
  /** See `Network.listen`. */
  readonly tls?: (() => ServerTls) | undefined
  readonly graceMs?: number
  /** For tests. */
  readonly strangerPauseMs?: number
}

/**
 * Calls that a connection may have under way. Clients keep further ones to themselves until others are answered. What has come on all connections is
 * handled before anything else, so the second connection of a user may have half as many, the third one a third, and so on. Otherwise somebody with hundreds
 * of them could hold up everybody.
 */
const CALLS_MAX = 1000
/** The least for each connection, and all that it may have while nobody has been admitted on it. */
const CALLS_MIN = 10
/**
 * Clients begin up to twice as many calls in one turn of the event loop as a connection may have under way, if they have cancelled as many. Whoever goes on
 * cancelling, or sends a request in scraps, loses the connection: all that has come is handled at once, and thirty bytes are a call.
 */
const BEGUN_PER_CALL = 2
/** So many more, once, since a client begins its first calls before it knows how many it may have. Most take it to be a hundred. */
const UNKNOWING_CALLS_MAX = 100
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

/** Rejects with `NetworkError`: `in-use` when the port is taken. */
export async function startGrpcServer(options: GrpcServerOptions): Promise<GrpcServer> {
  const { address, graceMs = 3000 } = options
  const { server, peerOf } = await createHttp2Server(options.tls)
  // Clients repeat calls after this code.
  const disconnect = (session: ServerHttp2Session): void =>
    session.destroy(undefined, constants.NGHTTP2_REFUSED_STREAM)
  const users = new WeakMap<ServerHttp2Session, string>()
  const userOf = (session: ServerHttp2Session): string | undefined => users.get(session)
  const connectionsOfUsers = new Map<string, number>()
  const callsMaxOf = (user: string, session: ServerHttp2Session): number => {
    const count = (connectionsOfUsers.get(user) ?? 0) + 1
    connectionsOfUsers.set(user, count)
    session.once('close', () => {
      const left = connectionsOfUsers.get(user)! - 1
      if (left === 0) connectionsOfUsers.delete(user)
      else connectionsOfUsers.set(user, left)
    })
    return Math.max(CALLS_MIN, Math.floor(CALLS_MAX / count))
  }
  const memory = new ConnectionMemory({ bytesMax: CALL_BYTES_MAX, disconnect, userOf })
  // The address that takes the most loses a connection, not a newcomer whose first calls take more than any one of those.
  const hosts = new WeakMap<ServerHttp2Session, string | undefined>()
  const memoryOfStrangers = new ConnectionMemory({
    bytesMax: STRANGER_BYTES_MAX,
    disconnect,
    userOf: (one) => hosts.get(one),
  })
  const turns = new Turns(ALL_LISTS_AT_ONCE)
  const largeRequests = new Turns(1)
  const pace = new CallPace(nodeClock)
  const shortStreams = new Set<string>()
  const sessions = new Set<ServerHttp2Session>()
  const sockets = new Set<Socket>()
  server.on('connection', (socket: Socket) => {
    if (!reserveFiles()) return void socket.destroy()
    noteStranger(socket)
    sockets.add(socket)
    socket.once('close', () => sockets.delete(socket))
  })
  server.on('session', (session) => {
    sessions.add(session)
    session.once('close', () => sessions.delete(session))
    endIfSilent(session)
    const socket = session.socket as TLSSocket
    const { localAddress, localPort, remoteAddress, remotePort, authorized } = socket
    hosts.set(session, remoteAddress)
    let account = memoryOfStrangers
    let taken = 0
    let strangerCalls = 0
    let refusedCalls = 0
    let begun = 0
    let begunMax = BEGUN_PER_CALL * CALLS_MIN
    let tooMany = 0
    const connection: CallConnection = {
      options,
      isStranger: options.tls?.().clientCa !== undefined && !authorized,
      localAddress: addressOf(localAddress, localPort),
      remoteAddress: addressOf(remoteAddress, remotePort),
      peer: peerOf?.(socket),
      lists: new ByteBudget({ bytesMax: LISTS_AT_ONCE }),
      turns,
      largeRequests,
      shortStreams,
      take(bytes) {
        taken += bytes
        account.add(session, bytes)
      },
      admit(user) {
        if (account === memory) return
        if (!noteKnown(socket, user)) return disconnect(session)
        if (user !== undefined) users.set(session, user)
        account.add(session, -taken)
        account = memory
        account.add(session, taken)
        if (session.destroyed) return
        const callsMax = user === undefined ? CALLS_MAX : callsMaxOf(user, session)
        session.settings({ maxConcurrentStreams: callsMax })
        // The client does not know yet.
        setImmediate(() => (begunMax = BEGUN_PER_CALL * callsMax))
      },
      countBegun() {
        if (begun++ === 0) setImmediate(() => (begun = 0))
        if (begun > begunMax && ++tooMany > UNKNOWING_CALLS_MAX) disconnect(session)
      },
      turnToBeChecked(signal) {
        // Whoever was admitted once may go on with forged tokens.
        const isSuspect = account !== memory || refusedCalls >= STRANGER_CALLS_MAX
        if (isSuspect && options.identify !== undefined) return pace.turnOfStranger(remoteAddress, signal)
        const user = userOf(session)
        return user === undefined ? undefined : pace.turnOfUser(user, signal)
      },
      countCall(isRefused) {
        if (isRefused) {
          refusedCalls++
          pace.noteRefusedStranger()
        }
        if (account === memory || ++strangerCalls !== STRANGER_CALLS_MAX || session.destroyed) return
        session.goaway()
        const end = (): void => (account === memory ? session.close() : session.destroy())
        const timer = setTimeout(end, options.strangerPauseMs ?? STRANGER_PAUSE_MS).unref()
        session.once('close', () => clearTimeout(timer))
      },
    }
    session.on('stream', (stream, headers) => new GrpcCall(connection, stream, headers))
  })
  const port = await listen(server, address)
  return {
    address: { host: address.host, port },
    get callBytes(): number {
      return memory.bytes + memoryOfStrangers.bytes
    },
    async close() {
      // Not the sessions: once they are closing, they would wait for their clients even then.
      const end = (): void => sockets.forEach((socket) => socket.destroy())
      const timer = setTimeout(end, graceMs)
      await new Promise<void>((resolve) => {
        server.close(() => resolve())
        for (const session of sessions) session.close()
      })
      clearTimeout(timer)
    },
  }
}

async function createHttp2Server(tls: GrpcServerOptions['tls']): Promise<{
  readonly server: Http2Server | Http2SecureServer
  /** The name in the certificate of a client. */
  readonly peerOf?: (socket: TLSSocket) => string | undefined
}> {
  const options = {
    settings: { maxConcurrentStreams: CALLS_MIN, maxHeaderListSize: HEADER_BYTES_MAX },
    // In megabytes. Node's own limit would refuse calls while a long answer is being sent.
    maxSessionMemory: 1000,
  }
  if (tls === undefined) return { server: createServer(options) }
  const { peerOf, renewCertificate, tlsServerOptions } = await import('../../base/node/tls.ts')
  // Clients without a certificate are told so by their calls. If the connection was closed, they would try again for ever.
  const server = createSecureServer({ ...options, ...tlsServerOptions(tls()), rejectUnauthorized: false })
  renewCertificate(server, tls)
  return { server, peerOf }
}

function addressOf(host: string | undefined, port: number | undefined): Address | undefined {
  return host === undefined || port === undefined ? undefined : { host, port }
}

function endIfSilent(session: ServerHttp2Session): void {
  let isSilent = false
  const timer = setInterval(() => {
    if (isSilent || session.destroyed) return session.destroy()
    isSilent = true
    session.ping(() => {
      isSilent = false
    })
  }, PING_MS).unref()
  session.once('close', () => clearInterval(timer))
}

function listen(server: Http2Server | Http2SecureServer, address: Address): Promise<number> {
  return new Promise((resolve, reject) => {
    // Stays for the life of the server: a connection that cannot be accepted must not end it.
    server.on('error', (error: NodeJS.ErrnoException) => reject(listenError(error, address)))
    server.listen({ host: address.host, port: address.port }, () => {
      resolve((server.address() as AddressInfo).port)
    })
  })
}

function listenError(error: NodeJS.ErrnoException, { host, port }: Address): NetworkError {
  if (error.code === 'EADDRINUSE')
    return new NetworkError('in-use', `Port ${port} on ${host} is taken by another process`, { cause: error })
  return new NetworkError('unreachable', `Cannot listen on ${host}:${port}: ${error.message}`, {
    cause: error,
  })
}
