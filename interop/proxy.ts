/**
 * A TCP proxy on loopback that delays and cuts a link.
 *
 * A server tells its clients where its segment store is. So a link to it takes two proxies, and the server must
 * advertise the second one. Start them first, and set `target` when the server has its ports.
 */
import { once } from 'node:events'
import { type AddressInfo, connect, createServer, type Socket } from 'node:net'

/** Bytes in flight in one direction of a connection, like TCP's window. */
const WINDOW_BYTES = 16 * 1024 * 1024

export interface LinkProxy {
  readonly port: number
  /** The port that new connections are passed to. */
  target: number
  /** Half of it is added in each direction. */
  roundTripMs: number
  /** `reset` closes all connections and refuses new ones. `silent` keeps them open, and passes nothing on. */
  cut(how?: 'reset' | 'silent'): void
  /** Connections that were silent continue without loss. */
  heal(): void
  close(): Promise<void>
}

export async function startProxy({
  target = 0,
  roundTripMs = 0,
  host = '127.0.0.1',
  port = 0,
}: {
  target?: number
  roundTripMs?: number
  host?: string
  port?: number
} = {}): Promise<LinkProxy> {
  /** Each socket, with the function that passes on what it has received. */
  const sockets = new Map<Socket, () => void>()
  let state: 'up' | 'reset' | 'silent' = 'up'

  function forward(from: Socket, to: Socket): void {
    /** Without a chunk, it is the end of the connection. */
    const queue: { dueMs: number; chunk: Buffer | undefined }[] = []
    let bytes = 0
    let timer: NodeJS.Timeout | undefined
    const pass = (): void => {
      clearTimeout(timer)
      while (state !== 'silent' && queue.length > 0 && !to.writableNeedDrain) {
        const waitMs = queue[0]!.dueMs - performance.now()
        if (waitMs > 0) {
          timer = setTimeout(pass, waitMs)
          break
        }
        const { chunk } = queue.shift()!
        bytes -= chunk?.length ?? 0
        if (chunk === undefined) to.destroySoon()
        else to.write(chunk)
      }
      if (bytes < WINDOW_BYTES) from.resume()
      else from.pause()
    }
    const receive = (chunk?: Buffer): void => {
      queue.push({ dueMs: performance.now() + proxy.roundTripMs / 2, chunk })
      bytes += chunk?.length ?? 0
      pass()
    }
    sockets.set(to, pass)
    // An error is followed by `close`.
    from.on('data', receive).on('close', () => receive())
    from.on('error', () => undefined)
    to.on('drain', pass).on('close', () => sockets.delete(to))
  }

  const server = createServer({ noDelay: true }, (client) => {
    if (state === 'reset') return void client.resetAndDestroy()
    const upstream = connect({ host: '127.0.0.1', port: proxy.target, noDelay: true })
    forward(client, upstream)
    forward(upstream, client)
  })
  await once(server.listen(port, host), 'listening')

  const proxy: LinkProxy = {
    port: (server.address() as AddressInfo).port,
    target,
    roundTripMs,
    cut(how = 'reset') {
      state = how
      if (how === 'reset') for (const socket of sockets.keys()) socket.destroy()
    },
    heal() {
      state = 'up'
      for (const pass of sockets.values()) pass()
    },
    async close() {
      proxy.cut()
      await once(server.close(), 'close')
    },
  }
  return proxy
}
