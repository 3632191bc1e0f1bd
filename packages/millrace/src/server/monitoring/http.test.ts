import { match, ok, strictEqual } from 'node:assert/strict'
import { mkdtemp, rm } from 'node:fs/promises'
import { request } from 'node:https'
import { connect, type Socket } from 'node:net'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { test, type TestContext } from 'node:test'
import type { Certificate, ServerTls } from '../../base/host.ts'
import { nodeHost } from '../../base/node/host.ts'
import { createStore } from '../../client/store.ts'
import { LogError } from '../../segment-store/log/durable-log.ts'
import { AUTHORITY, clientCertificate, serverCertificate } from '../../testing/harness/certificates.ts'
import { startHttp } from './http.ts'
import { type Server, startServer } from '../server.ts'

async function serve(
  t: TestContext,
  options: { readonly tls?: () => ServerTls } = {},
): Promise<{ server: Server; port: number; get(path: string): Promise<[number, string]> }> {
  const data = await mkdtemp(join(tmpdir(), 'millrace-http-'))
  const server = await startServer({
    host: nodeHost(),
    data,
    maxConnections: 50,
    log: { fileBytesFirst: 64 * 1024 },
  })
  const http = await startHttp(server, { host: '127.0.0.1', port: 0 }, options)
  t.after(async () => {
    await http.close()
    await server.close()
    await rm(data, { recursive: true })
  })
  return {
    server,
    port: http.address.port,
    get: async (path) => {
      const response = await fetch(`http://127.0.0.1:${http.address.port}${path}`)
      return [response.status, await response.text()]
    },
  }
}

function answerOrEnd(socket: Socket): Promise<'answer' | 'closed'> {
  return new Promise((resolve) =>
    socket.on('data', () => resolve('answer')).on('close', () => resolve('closed')),
  )
}

test('http: a running server is healthy and ready, and serves metrics', async (t) => {
  const { server, get } = await serve(t)
  const controller = server.connectController()
  await controller.createScope({ scope: 'shop' })
  await controller.close()
  strictEqual((await get('/healthz')).join(), '200,ok\n')
  strictEqual((await get('/readyz?verbose')).join(), '200,ready\n')
  const [status, text] = await get('/metrics')
  strictEqual(status, 200)
  const syncs = /^millrace_log_syncs_total (\d+)$/m.exec(text)?.[1]
  ok(Number(syncs) > 0, text)
  match(text, /^# TYPE millrace_cache_bytes gauge$/m)
  match(text, /^millrace_event_loop_delay_seconds\{quantile="1"\} [\d.e-]+$/m)
  match(text, /^millrace_streams 0$/m)
  strictEqual((await get('/other'))[0], 404)
})

test('http: a client that pipelines requests is disconnected', async (t) => {
  const { port, get } = await serve(t)
  const socket = connect(port, '127.0.0.1').on('error', () => undefined)
  socket.write('GET /metrics HTTP/1.1\r\nHost: here\r\n\r\n'.repeat(100))
  strictEqual(await answerOrEnd(socket), 'closed')
  for (let nth = 0; nth < 10; nth++) strictEqual((await get('/metrics'))[0], 200)
})

test('http: metrics cover each stream and group, also for concurrent scrapes', async (t) => {
  const { server, get } = await serve(t)
  const store = createStore({ host: server.host, controller: server.connectController() })
  const orders = store.stream<string>('shop/orders', { key: null })
  await orders.writeAll(['one', 'two', 'three'])
  const reader = orders.group('billing').reader({ until: 'tail' })
  for await (const _ of reader);
  await reader.close()
  await store.close()
  for (const [status, text] of await Promise.all([get('/metrics'), get('/metrics')])) {
    strictEqual(status, 200)
    match(text, /^# TYPE millrace_stream_written_events_total counter$/m)
    match(text, /^millrace_stream_written_events_total\{scope="shop",stream="orders"\} 3$/m)
    match(text, /^millrace_group_lag_events\{scope="shop",group="billing"\} 0$/m)
  }
})

test('http: with mTLS, probes need no client certificate, but metrics do', async (t) => {
  const certificate = { ...serverCertificate(), clientCa: AUTHORITY.cert }
  const { port } = await serve(t, { tls: () => certificate })
  const status = (path: string, client: Partial<Certificate> = {}): Promise<number | undefined> =>
    new Promise((resolve, reject) => {
      request({ host: '127.0.0.1', port, path, ca: AUTHORITY.cert, agent: false, ...client }, (response) => {
        response.resume()
        resolve(response.statusCode)
      })
        .on('error', reject)
        .end()
    })
  strictEqual(await status('/readyz'), 200)
  strictEqual(await status('/metrics'), 403)
  strictEqual(await status('/metrics', clientCertificate('prometheus')), 200)
})

test('http: idle connections count against the connection limit, and do not lock out a probe', async (t) => {
  const { port, get } = await serve(t)
  const idle = Array.from({ length: 60 }, () => {
    const socket = connect(port, '127.0.0.1').on('error', () => undefined)
    socket.write('GET /healthz HTTP/1.1\r\nHost: ')
    return new Promise((resolve) => socket.once('close', resolve))
  })
  let count = 0
  await new Promise<void>((resolve) => {
    for (const one of idle) void one.then(() => ++count === 10 && resolve())
  })
  strictEqual((await get('/healthz'))[0], 200)
  match((await get('/metrics'))[1], /^millrace_evicted_connections_total 1[12]$/m)
})

test('http: /readyz reports a quarantined container, and both probes report a failed log', async (t) => {
  const { server, get } = await serve(t)
  server.store.containers[3]!.fail(new LogError('damaged', 'log-0000000001 at 8192 is damaged'))
  const [status, text] = await get('/readyz')
  strictEqual(status, 503)
  match(text, /^container 3: log-0000000001 at 8192 is damaged\n$/)
  strictEqual((await get('/healthz'))[0], 200)
})
