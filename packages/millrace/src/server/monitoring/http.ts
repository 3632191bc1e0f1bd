/** Serves `/healthz`, `/readyz` and `/metrics`. */
import type { IncomingMessage, ServerResponse } from 'node:http'
import type { TLSSocket } from 'node:tls'
import { type FlowSocket, listenForFlows } from '../../admission/flow-socket.ts'
import type { Address, ServerTls } from '../../base/host.ts'
import { Metrics } from './metrics.ts'
import type { Server } from '../server.ts'
import { showVolume, type VolumeWatch } from './volume-watch.ts'

// An import would also load the module's WebSocket client.
const { createServer } = process.getBuiltinModule('node:http')

/**
 * Charged for a scrape until its connection closes, which bounds the pages that are not read. Not the size of the page:
 * a large one would exceed what anonymous clients may hold.
 */
const SCRAPE_BYTES = 1024 * 1024

export interface HttpServer {
  readonly address: Address
  close(): Promise<void>
}

/**
 * Each connection serves one request and stays anonymous, so the authentication deadline closes any that lingers.
 * Rejects with `NetworkError` `in-use` if the port is taken.
 */
export async function startHttp(
  server: Server,
  address: Address,
  { watch, tls }: { readonly watch?: VolumeWatch; readonly tls?: (() => ServerTls) | undefined } = {},
): Promise<HttpServer> {
  const metrics = new Metrics(server)
  const http = createServer((request: IncomingMessage, response) => {
    const { socket, flow } = request.socket as unknown as FlowSocket
    const path = (request.url ?? '').split('?')[0]
    if (request.method !== 'GET' && request.method !== 'HEAD')
      return answer(response, 405, 'Only GET and HEAD are supported\n')
    if (path === '/healthz') return healthy(server, response)
    if (path === '/readyz') return ready(server, response, watch)
    if (path !== '/metrics') return answer(response, 404, 'Available: /healthz, /readyz and /metrics\n')
    // Metrics contain stream names. Probes do not, and Kubernetes sends them without a certificate.
    if (tls?.().clientCa !== undefined && !(socket as TLSSocket).authorized)
      return answer(response, 403, "Metrics require a client certificate signed by this server's CA\n")
    flow.charge('session', SCRAPE_BYTES)
    void answerMetrics(response, metrics.page(watch?.volume))
  })
  http.maxRequestsPerSocket = 1
  // Node would queue a reply for each pipelined request.
  http.on('dropRequest', (_request, socket) => socket.destroy())
  const options = { admission: server.admission, address, tls, protocol: 'http/1.1' }
  const listener = await listenForFlows(options, (connection) => http.emit('connection', connection))
  return {
    address: listener.address,
    close: async () => {
      await listener.close(0)
      await metrics.close()
    },
  }
}

/** Liveness: whether the process can continue without a restart. `/readyz` tells whether it can serve clients now. */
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
  const quarantined = store.containers.filter(({ failure }) => failure !== undefined)
  if (quarantined.length === 0) {
    const warning = watch?.isNearlyFull === true ? `warning: ${showVolume(watch.volume!)}\n` : ''
    return answer(response, 200, `ready\n${warning}`)
  }
  answer(
    response,
    503,
    quarantined.map(({ id, failure }) => `container ${id}: ${failure?.message}\n`).join(''),
  )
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
  response.writeHead(status, { 'content-type': type, 'cache-control': 'no-store', connection: 'close' })
  response.end(body)
}
