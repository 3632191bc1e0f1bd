/**
 * Serves the controller's calls over gRPC, for Pravega's clients. Each call is one request and one answer on a stream of HTTP/2.
 *
 * It uses HTTP/2 itself, because the server of grpc-js keeps whatever clients make it keep: requests that never end, and answers
 * that are not taken. Here all of that has a limit, and so has the time that a client takes (`grpc-connection.ts`).
 *
 * Clients may send keepalive pings as often as they like: Node's HTTP/2 answers them. The server does not close idle connections,
 * but those whose clients do not answer its own pings.
 */
import { type AddressInfo, createServer, type Server, type Socket } from 'node:net'
import { type Address, NetworkError, type ServerTls } from '../../base/host.ts'
import { noteStranger, reserveFiles } from '../../base/node/file-room.ts'
import { LISTENING } from '../../base/node/network.ts'
import { type Certified, type ConnectionOptions, GrpcConnections } from './grpc-connection.ts'

export interface GrpcServer {
  /** The address it listens on, with the port that the system chose if the options had port 0. */
  readonly address: Address
  /** Memory of all calls under way, see `ConnectionMemory`. */
  readonly callBytes: number
  /** Cuts all connections. Their clients make others, and repeat their calls. */
  disconnectAll(): void
  /** These callers may have lost rights. Their connections end, unless a call of theirs is admitted soon. */
  noteChanged(names: ReadonlySet<string>): void
  /** Accepts no more calls, and waits up to `graceMs` for those under way. */
  close(): Promise<void>
}

export interface GrpcServerOptions extends ConnectionOptions {
  readonly address: Address
  /** See `Network.listen`. */
  readonly tls?: (() => ServerTls) | undefined
  readonly graceMs?: number
}

/** Rejects with `NetworkError`: `in-use` when the port is taken. */
export async function startGrpcServer(options: GrpcServerOptions): Promise<GrpcServer> {
  const { address, graceMs = 3000 } = options
  const connections = new GrpcConnections(options)
  const sockets = new Set<Socket>()
  let isClosing = false
  const server = await createSocketServer(options.tls, (socket, certified) => {
    if (isClosing || socket.destroyed) socket.destroy()
    else connections.accept(socket, certified)
  })
  server.prependListener('connection', (socket: Socket) => {
    if (!reserveFiles()) return void socket.destroy()
    noteStranger(socket)
    sockets.add(socket)
    socket.once('close', () => sockets.delete(socket))
  })
  const port = await listen(server, address)
  return {
    address: { host: address.host, port },
    get callBytes(): number {
      return connections.bytes
    },
    disconnectAll() {
      for (const connection of connections.open) connection.disconnect()
    },
    noteChanged(names) {
      for (const connection of connections.open) connection.noteChanged(names)
    },
    async close() {
      isClosing = true
      // Not the sessions: once they are closing, they would wait for their clients even then.
      const end = (): void => sockets.forEach((socket) => socket.destroy())
      const timer = setTimeout(end, graceMs)
      await new Promise<void>((resolve) => {
        server.close(() => resolve())
        for (const connection of connections.open) connection.close()
      })
      clearTimeout(timer)
    },
  }
}

async function createSocketServer(
  tls: GrpcServerOptions['tls'],
  accept: (socket: Socket, certified: Certified) => void,
): Promise<Server> {
  if (tls === undefined)
    return createServer({ noDelay: true }, (socket) =>
      accept(socket, { peer: undefined, lacksCertificate: false }),
    )
  const { createTlsServer, peerOf } = await import('../../base/node/tls.ts')
  // Clients without a certificate are told so by their calls. If the connection was closed, they would try again for ever.
  const server = createTlsServer(tls, { noDelay: true, ALPNProtocols: ['h2'], rejectUnauthorized: false })
  return server.on('secureConnection', (socket) => {
    accept(socket, {
      peer: peerOf(socket),
      lacksCertificate: tls().clientCa !== undefined && !socket.authorized,
    })
  })
}

function listen(server: Server, address: Address): Promise<number> {
  return new Promise((resolve, reject) => {
    // Stays for the life of the server: a connection that cannot be accepted must not end it.
    server.on('error', (error: NodeJS.ErrnoException) => reject(listenError(error, address)))
    server.listen({ host: address.host, port: address.port, ...LISTENING }, () => {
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
