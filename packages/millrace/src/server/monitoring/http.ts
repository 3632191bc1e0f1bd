/** Serves `/healthz`, `/readyz` and `/metrics`. */
import type { RequestListener, Server as WebServer, ServerResponse } from 'node:http'
import type { AddressInfo, Socket } from 'node:net'
import type { TLSSocket } from 'node:tls'
import { type Address, NetworkError, type ServerTls, showAddress } from '../../base/host.ts'
import { LISTENING } from '../../base/node/network.ts'
import { Metrics } from './metrics.ts'
import type { Server } from '../server.ts'
import { showVolume, type VolumeWatch } from './volume-watch.ts'

// An import would load all that the module has, with a client for WebSockets.
const { createServer } = process.getBuiltinModule('node:http')

const CONNECTIONS_MAX = 50
/** Whoever asks on and on without taking the answers is disconnected. */
const UNANSWERED_MAX = 4
/** So is whoever sends more from one answer to the next. Each piece counts besides its bytes: with TLS a single byte can be one. */
const RECEIVED_BYTES_MAX = 16 * 1024
const PIECE_BYTES = 128
/** A request that has not arrived by then is given up. */
const ARRIVAL_MS = 5000
const LIMITS = { headersTimeout: ARRIVAL_MS, requestTimeout: ARRIVAL_MS, connectionsCheckingInterval: 1000 }

export interface HttpServer {
  readonly address: Address
  close(): Promise<void>
}

/** Rejects with `NetworkError` `in-use` when the port is taken. */
export async function startHttp(
  server: Server,
  address: Address,
  { watch, tls }: { readonly watch?: VolumeWatch; readonly tls?: (() => ServerTls) | undefined } = {},
): Promise<HttpServer> {
  const metrics = new Metrics(server)
  const unanswered = new WeakMap<Socket, number>()
  const received = new WeakMap<Socket, number>()
  const http = await createWebServer(tls, (request, response) => {
    const { socket } = request
    const earlier = unanswered.get(socket) ?? 0
    if (earlier === UNANSWERED_MAX) return void socket.destroy()
    unanswered.set(socket, earlier + 1)
    response.once('finish', () => {
      unanswered.set(socket, unanswered.get(socket)! - 1)
      received.delete(socket)
    })
    const path = (request.url ?? '').split('?')[0]
    if (request.method !== 'GET' && request.method !== 'HEAD')
      return answer(response, 405, 'Only GET and HEAD are supported\n')
    if (path === '/healthz') return healthy(server, response)
    if (path === '/readyz') return ready(server, response, watch)
    // They name streams. Whoever watches the health, such as Kubernetes, has no certificate.
    if (path === '/metrics' && tls?.().clientCa !== undefined && !(socket as TLSSocket).authorized)
      return answer(
        response,
        403,
        "Metrics are only for clients with a certificate of this server's authority\n",
      )
    if (path === '/metrics') return void answerMetrics(response, metrics.page(watch?.volume))
    answer(response, 404, 'Available: /healthz, /readyz and /metrics\n')
  })
  http.on(tls === undefined ? 'connection' : 'secureConnection', (socket: Socket) => {
    // Left to itself, Node parses the megabytes that it reads at a time, also after the socket was destroyed.
    const [parse] = socket.listeners('data') as [(piece: Buffer) => void]
    socket.off('data', parse).on('data', (piece: Buffer) => {
      const bytes = (received.get(socket) ?? 0) + PIECE_BYTES + piece.length
      received.set(socket, bytes)
      if (bytes > RECEIVED_BYTES_MAX) socket.destroy()
      if (!socket.destroyed) parse(piece)
    })
  })
  // Node would answer these itself, as many as fit into these bytes.
  http.on('checkExpectation', ({ socket }) => socket.destroy())
  // Unlike clients, whoever watches the server is served while it may open few more files. So there is another limit. Beyond it the oldest
  // connection is closed: answers take no time, so it has most likely been left open.
  const open = new Set<Socket>()
  http.on('connection', (socket) => {
    open.add(socket)
    socket.once('close', () => open.delete(socket))
    const [oldest] = open
    if (open.size > CONNECTIONS_MAX) oldest?.destroy()
  })
  await new Promise<void>((resolve, reject) => {
    http.once('error', (error: NodeJS.ErrnoException) => {
      const code = error.code === 'EADDRINUSE' ? 'in-use' : 'unreachable'
      reject(
        new NetworkError(code, `Cannot listen on ${showAddress(address)}: ${error.message}`, {
          cause: error,
        }),
      )
    })
    http.listen({ host: address.host, port: address.port, ...LISTENING }, resolve)
  })
  return {
    address: { host: address.host, port: (http.address() as AddressInfo).port },
    close: async () => {
      http.closeAllConnections()
      await new Promise((resolve) => http.close(resolve))
      await metrics.close()
    },
  }
}

async function createWebServer(
  tls: (() => ServerTls) | undefined,
  listener: RequestListener,
): Promise<WebServer> {
  if (tls === undefined) return createServer(LIMITS, listener)
  const [https, { guarded, tlsServerOptions }] = await Promise.all([
    import('node:https'),
    import('../../base/node/tls.ts'),
  ])
  const options = { ...LIMITS, ...tlsServerOptions(tls()), rejectUnauthorized: false }
  return guarded(https.createServer(options, listener), tls)
}

/** Says whether the process can go on without a restart. Whether it can serve clients now is for `/readyz` to say. */
function healthy(server: Server, response: ServerResponse): void {
  const { failure } = server.store
  if (failure === undefined) answer(response, 200, 'ok\n')
  else answer(response, 503, `${failure.message}\n`)
}

function ready(server: Server, response: ServerResponse, watch: VolumeWatch | undefined): void {
  const { store } = server
  if (store.failure !== undefined) return answer(response, 503, `${store.failure.message}\n`)
  if (store.isDiskFull)
    return answer(
      response,
      503,
      'disk-full: large appends are refused until there is free space on the volume\n',
    )
  const shut = store.containers.filter(({ failure }) => failure !== undefined)
  if (shut.length === 0) {
    const warning = watch?.isNearlyFull === true ? `warning: ${showVolume(watch.volume!)}\n` : ''
    return answer(response, 200, `ready\n${warning}`)
  }
  answer(response, 503, shut.map(({ id, failure }) => `container ${id}: ${failure?.message}\n`).join(''))
}

async function answerMetrics(response: ServerResponse, page: Promise<Buffer>): Promise<void> {
  try {
    answer(response, 200, await page, 'text/plain; version=0.0.4; charset=utf-8')
  } catch (error) {
    answer(response, 500, `${error instanceof Error ? error.message : String(error)}\n`)
  }
}

function answer(
  response: ServerResponse,
  status: number,
  body: string | Buffer,
  type = 'text/plain; charset=utf-8',
): void {
  response.writeHead(status, { 'content-type': type, 'cache-control': 'no-store' })
  response.end(body)
}
