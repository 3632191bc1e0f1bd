import { deepStrictEqual, ok, rejects, strictEqual } from 'node:assert/strict'
import { once } from 'node:events'
import { type ClientHttp2Session, type ClientHttp2Stream, connect, type Settings } from 'node:http2'
import { createConnection, type Socket } from 'node:net'
import { Duplex } from 'node:stream'
import { test, type TestContext } from 'node:test'
import { setTimeout as sleep } from 'node:timers/promises'
import { connect as connectTls } from 'node:tls'
import { gzipSync } from 'node:zlib'
import { deferred } from '../../base/deferred.ts'
import { NetworkError } from '../../base/host.ts'
import { nodeClock } from '../../base/node/clock.ts'
import { connectGrpcController } from '../../client/wire/grpc-controller.ts'
import {
  type CallContext,
  type ControllerClient,
  ControllerError,
  type RpcName,
  RPC_NAMES,
  serviceOf,
} from '../../protocol/controller/service.ts'
import { GRPC_METHODS } from '../../protocol/controller/grpc-messages.ts'
import { AUTHORITY, clientCertificate, days, serverCertificate } from '../../testing/harness/certificates.ts'
import { type GrpcServer, type GrpcServerOptions, startGrpcServer } from './grpc-server.ts'

type Handler = (rpc: RpcName, request: object, context: CallContext) => Promise<object>

async function serveWith(
  t: TestContext,
  handler: Handler,
  options: Partial<GrpcServerOptions> = {},
): Promise<{ server: GrpcServer; client: ControllerClient }> {
  const server = await startGrpcServer({
    service: serviceOf(handler),
    address: { host: '127.0.0.1', port: 0 },
    graceMs: 200,
    ...options,
  })
  const client = connectGrpcController({ addresses: [server.address] })
  t.after(async () => {
    await client.close()
    await server.close()
    // Streams of HTTP/2 close some turns after their connections.
    for (let turn = 0; turn < 100 && server.callBytes > 0; turn++)
      await new Promise((resolve) => setImmediate(resolve))
    strictEqual(server.callBytes, 0)
  })
  return { server, client }
}

test('all 46 calls reach the service, each as itself', async (t) => {
  const seen: RpcName[] = []
  const { client } = await serveWith(t, async (rpc) => {
    seen.push(rpc)
    return {}
  })
  for (const rpc of RPC_NAMES) {
    const method = client[rpc] as (request: object) => Promise<object>
    await method({})
  }
  deepStrictEqual(seen, RPC_NAMES)
})

test('requests and responses arrive unchanged, with the addresses and metadata of the caller', async (t) => {
  let context: CallContext = {}
  const { server, client } = await serveWith(t, async (_rpc, request, called) => {
    context = called
    deepStrictEqual(request, {
      streamInfo: { scope: 'a', stream: 'b', accessOperation: 3 },
      segmentId: 2n ** 40n,
    })
    return { endpoint: 'store', port: 12345 }
  })
  const found = await client.getURI(
    { streamInfo: { scope: 'a', stream: 'b', accessOperation: 3 }, segmentId: 2n ** 40n },
    { metadata: { requestid: '7' } },
  )
  deepStrictEqual(found, { endpoint: 'store', port: 12345 })
  strictEqual(context.authority, `127.0.0.1:${server.address.port}`)
  deepStrictEqual(context.localAddress, server.address)
  strictEqual(context.metadata?.['requestid'], '7')
})

test('pravega.md 38: an error keeps its code and message', async (t) => {
  const { client } = await serveWith(t, async (rpc) => {
    if (rpc === 'scale') throw new Error('a bug')
    throw new ControllerError('not-found', `Nothing for ${rpc}`)
  })
  const call = client.getCurrentSegments({ scope: 'a', stream: 'b' })
  await rejects(call, {
    name: 'ControllerError',
    code: 'not-found',
    message: 'Nothing for getCurrentSegments',
  })
  await rejects(client.scale({} as never), { code: 'unknown', message: 'a bug' })
})

test('an aborted call ends for the client and for the service', async (t) => {
  const abort = new AbortController()
  let aborted: Promise<unknown> | undefined
  const { client } = await serveWith(t, async (_rpc, _request, { signal }) => {
    aborted = new Promise((resolve) => signal?.addEventListener('abort', resolve, { once: true }))
    abort.abort(new Error('enough'))
    return new Promise(() => undefined)
  })
  await rejects(client.createScope({ scope: 'a' }, { signal: abort.signal }), /enough/)
  await aborted
})

/** A client that does what libraries for gRPC never do. */
async function connectRude(
  t: TestContext,
  { address }: GrpcServer,
  settings: Settings = {},
): Promise<ClientHttp2Session> {
  const session = connect(`http://127.0.0.1:${address.port}`, { settings })
  session.on('error', () => undefined)
  t.after(() => session.destroy())
  await once(session, 'remoteSettings')
  return session
}

function begin(session: ClientHttp2Session, rpc: RpcName, headers: object = {}): ClientHttp2Stream {
  const path = GRPC_METHODS.find((method) => method.rpc === rpc)!.path
  const stream = session.request({ ':method': 'POST', ':path': path, te: 'trailers', ...headers })
  return stream.on('error', () => undefined)
}

function framed(message: Buffer, { compressed = false, length = message.length } = {}): Buffer {
  const head = Buffer.alloc(5, compressed ? 1 : 0)
  head.writeUInt32BE(length, 1)
  return Buffer.concat([head, message])
}

/** Resolves when the server has seen everything that was sent. */
async function seen(session: ClientHttp2Session): Promise<void> {
  // The first ping overtakes what waits to be sent.
  for (let count = 0; count < 2; count++) await new Promise((resolve) => session.ping(resolve))
}

test('a message that is cut inside a character, or longer than a header, reaches the client', async (t) => {
  const { client } = await serveWith(t, async (rpc) => {
    throw new ControllerError('not-found', rpc === 'scale' ? '\u{1F600}'.slice(0, 1) : 'é'.repeat(100_000))
  })
  await rejects(client.scale({} as never), { code: 'not-found', message: '\uFFFD' })
  await rejects(client.createScope({ scope: 'a' }), { code: 'not-found', message: /^é{500,}$/ })
})

test('requests that are too long, not whole or compressed in an unknown way are refused', async (t) => {
  const { server, client } = await serveWith(t, async () => ({ exists: true }))
  const session = await connectRude(t, server)
  const refused = async (encoding: string, ...pieces: Buffer[]): Promise<unknown> => {
    const stream = begin(session, 'createScope', { 'grpc-encoding': encoding })
    stream.resume().end(Buffer.concat(pieces))
    const [headers] = (await once(stream, 'response')) as [Record<string, string>]
    return `${headers['grpc-status']} ${decodeURI(headers['grpc-message']!)}`
  }
  const tooLong = '3 A request has more than 4194304 bytes'
  const zeros = Buffer.alloc(5 * 2 ** 20)
  strictEqual(await refused('identity', framed(zeros)), tooLong)
  strictEqual(await refused('gzip', framed(gzipSync(zeros), { compressed: true })), tooLong)
  strictEqual(await refused('identity', framed(zeros, { length: 7 })), tooLong)
  const half = framed(Buffer.from('ab'), { length: 4 })
  strictEqual(await refused('identity', half), '3 A call has exactly one message')
  strictEqual(await refused('identity'), '3 A call has exactly one message')
  const unknown = framed(Buffer.from('ab'), { compressed: true })
  strictEqual(await refused('snappy', unknown), "12 Requests cannot be compressed with 'snappy'")
  strictEqual(await refused('gzip', unknown), '3 The request is not compressed with gzip')
  deepStrictEqual(await client.checkScopeExists({ scope: 'a' }), { exists: true })
})

/** Whoever gives a name is known by it. */
const locked: Partial<GrpcServerOptions> = {
  identify: async (name) => (name === undefined ? undefined : { name, permissionOn: () => undefined }),
  admit: (rpc, { identity }) => {
    if (identity === undefined && rpc !== 'getControllerServerList')
      throw new ControllerError('unauthenticated', 'Who are you?')
    return identity
  },
}

test('nothing is unpacked or decoded for those who have not said who they are', async (t) => {
  const { server } = await serveWith(t, async () => ({}), locked)
  const session = await connectRude(t, server)
  const codeOf = async (rpc: RpcName, headers: object): Promise<unknown> => {
    const stream = begin(session, rpc, { 'grpc-encoding': 'gzip', ...headers })
    stream.resume().end(framed(Buffer.from('no gzip'), { compressed: true }))
    const [response] = (await once(stream, 'response')) as [Record<string, string>]
    return response['grpc-status']
  }
  strictEqual(await codeOf('listScopes', {}), '16')
  strictEqual(await codeOf('getControllerServerList', {}), undefined)
  strictEqual(await codeOf('listScopes', { authorization: 'alice' }), '3')
})

test('a client that takes no answers has four lists read for it, and others are served', async (t) => {
  let reads = 0
  const { server, client } = await serveWith(t, async (rpc) => {
    if (rpc === 'listScopes') reads++
    return { scopes: ['a'] }
  })
  const session = await connectRude(t, server, { initialWindowSize: 0 })
  const streams = Array.from({ length: 20 }, () => begin(session, 'listScopes').end(framed(Buffer.alloc(0))))
  await seen(session)
  strictEqual(reads, 4)
  deepStrictEqual((await client.listScopes({})).scopes, ['a'])
  strictEqual(reads, 5)
  streams[0]!.close()
  await once(streams[0]!, 'close')
  await seen(session)
  strictEqual(reads, 6)
})

test('of large and compressed requests four of a connection are read at a time, each in a turn of its own', async (t) => {
  let turn = 0
  let goesOn = true
  t.after(() => {
    goesOn = false
  })
  const count = (): void => {
    turn++
    if (goesOn) setImmediate(count)
  }
  count()
  const turns: number[] = []
  const { server, client } = await serveWith(t, async (rpc) => {
    if (rpc !== 'createScope') return { exists: true }
    turns.push(turn)
    return new Promise(() => undefined)
  })
  const { encodeRequest } = GRPC_METHODS.find(({ rpc }) => rpc === 'createScope')!
  const large = framed(encodeRequest({ scope: 'a'.repeat(2000) }))
  const compressed = framed(gzipSync(encodeRequest({ scope: 'a' })), { compressed: true })
  const oddlyFlagged = Buffer.from(compressed).fill(2, 0, 1)
  for (const message of [large, compressed, oddlyFlagged]) {
    const session = await connectRude(t, server)
    for (let call = 0; call < 20; call++)
      begin(session, 'createScope', { 'grpc-encoding': 'gzip' })
        .on('error', () => undefined)
        .end(message)
    for (const before = turns.length; turns.length < before + 4; ) await seen(session)
    for (let round = 0; round < 10; round++) await seen(session)
  }
  strictEqual(turns.length, 12)
  strictEqual(new Set(turns).size, 12)
  deepStrictEqual(await client.checkScopeExists({ scope: 'a' }), { exists: true })
})

test('large requests that block the event loop leave most of its time to others, even if they are refused', async (t) => {
  const BLOCK_MS = 50
  const beganMs: number[] = []
  const { client } = await serveWith(t, async () => {
    beganMs.push(performance.now())
    while (performance.now() < beganMs.at(-1)! + BLOCK_MS);
    throw new ControllerError('permission-denied', 'Not yours')
  })
  const call = (): Promise<void> => rejects(client.createScope({ scope: 'a'.repeat(2000) }), /Not yours/)
  await Promise.all([call(), call(), call(), call()])
  ok(beganMs[3]! - beganMs[0]! > 3 * 3 * BLOCK_MS, beganMs.join())
})

test('a client begins four transactions at a time on a wide stream, and as many as it likes on others', async (t) => {
  const info = { scope: 'a', stream: 'b' }
  const segment = { segmentId: { streamInfo: info, segmentId: 0n }, minKey: 0, maxKey: 1 }
  let width = 1000
  let begun = 0
  const { server, client } = await serveWith(t, async () => {
    begun++
    const activeSegments = Array.from({ length: width }, () => segment)
    return { txnId: { highBits: 0n, lowBits: 0n }, activeSegments, delegationToken: '' }
  })
  const request = { streamInfo: info, lease: 1n, scaleGracePeriod: 0n }
  const { encodeRequest } = GRPC_METHODS.find(({ rpc }) => rpc === 'createTransaction')!
  const message = framed(Buffer.from(encodeRequest(request)))
  const begunAtOnce = async (): Promise<number> => {
    const session = await connectRude(t, server, { initialWindowSize: 0 })
    begun = 0
    for (let call = 0; call < 20; call++) begin(session, 'createTransaction').end(message)
    for (let turn = 0; turn < 10; turn++) await seen(session)
    return begun
  }
  strictEqual(await begunAtOnce(), 4)
  width = 1
  await client.createTransaction(request)
  strictEqual(await begunAtOnce(), 20)
  width = 1000
  await client.createTransaction(request)
  strictEqual(await begunAtOnce(), 4)
})

test('the server reads at most 16 lists at a time, and one caller with many connections leaves some of them to others', async (t) => {
  const reads: { readonly name: string | undefined; readonly end: () => void }[] = []
  const { server } = await serveWith(
    t,
    (_rpc, _request, { identity }) =>
      new Promise((resolve) => {
        reads.push({ name: identity?.name, end: () => resolve({ scopes: [] }) })
      }),
    locked,
  )
  const call = async (name: string): Promise<void> => {
    const session = await connectRude(t, server)
    for (let i = 0; i < 4; i++)
      begin(session, 'listScopes', { authorization: name })
        .resume()
        .end(framed(Buffer.alloc(0)))
    for (let turn = 0; turn < 10; turn++) await seen(session)
  }
  for (let connection = 0; connection < 8; connection++) await call('eve')
  await call('alice')
  const first = reads.map(({ name }) => name)
  deepStrictEqual(first, [...Array.from({ length: 12 }, () => 'eve'), 'alice', 'alice', 'alice'])
  for (let done = 0; done < 36; done++) {
    while (reads.length <= done) await new Promise((resolve) => setImmediate(resolve))
    ok(reads.length - done <= 16)
    reads[done]!.end()
  }
})

test('strangers take none of the places for lists and large requests', async (t) => {
  const called: RpcName[] = []
  const ended = deferred<object>()
  const handler: Handler = (rpc) => {
    called.push(rpc)
    return ended.promise
  }
  const { server } = await serveWith(t, handler, locked)
  const call = async (rpc: RpcName, headers: object, compressed: boolean): Promise<void> => {
    const session = await connectRude(t, server)
    begin(session, rpc, headers)
      .resume()
      .end(framed(Buffer.alloc(0), { compressed }))
    for (let turn = 0; turn < 10; turn++) await seen(session)
  }
  for (let connection = 0; connection < 20; connection++) await call('getControllerServerList', {}, true)
  await call('listScopes', { authorization: 'alice' }, false)
  const last = called.at(-1)
  ended.resolve({})
  strictEqual(last, 'listScopes')
})

test('a client that never ends its calls loses its connection when they take too much memory', async (t) => {
  const { server, client } = await serveWith(t, async () => ({ exists: true }))
  const session = await connectRude(t, server)
  const closed = new Promise((resolve) => session.once('close', resolve))
  const most = framed(Buffer.alloc(4 * 2 ** 20 - 1), { length: 4 * 2 ** 20 })
  for (let i = 0; i < 20; i++) begin(session, 'createScope').write(most)
  deepStrictEqual(await client.checkScopeExists({ scope: 'a' }), { exists: true })
  await closed
  deepStrictEqual(await client.checkScopeExists({ scope: 'a' }), { exists: true })
})

test('a request that does not go on arriving is given up, and its client may go on', async (t) => {
  const { server } = await serveWith(t, async () => ({ exists: true }), { arrivalMs: 20 })
  const session = await connectRude(t, server)
  const stream = begin(session, 'createScope')
  stream.resume().write(Buffer.alloc(3))
  const [headers] = (await once(stream, 'response')) as [Record<string, string>]
  strictEqual(headers['grpc-status'], '14')
  await once(stream, 'close')
  strictEqual(server.callBytes, 0)
  ok(!session.destroyed)
})

test('a request that goes on arriving for too long is given up', async (t) => {
  const { server } = await serveWith(t, async () => ({ exists: true }), { wholeArrivalMs: 50 })
  const session = await connectRude(t, server)
  const stream = begin(session, 'createScope').resume()
  const drip = setInterval(() => stream.write(Buffer.alloc(1)), 5)
  const [headers] = (await once(stream, 'response')) as [Record<string, string>]
  clearInterval(drip)
  strictEqual(headers['grpc-status'], '14')
})

test('large calls that were given up count for their user until their work ends', async (t) => {
  const work = deferred<void>()
  let abort = new AbortController()
  let abandoned = deferred<void>()
  const { client } = await serveWith(
    t,
    async (rpc, _request, { signal, onAbandoned }) => {
      if (rpc !== 'createScope') return { exists: true }
      abort.abort(new Error('enough'))
      await once(signal!, 'abort')
      onAbandoned!(work.promise)
      abandoned.resolve()
      return { status: 0 }
    },
    { ...locked, identify: async (name = '') => ({ name, permissionOn: () => undefined }) },
  )
  const as = (authorization: string): CallContext => ({ metadata: { authorization } })
  for (let call = 0; call < 4; call++) {
    ;[abort, abandoned] = [new AbortController(), deferred<void>()]
    await rejects(
      client.createScope({ scope: 'a'.repeat(300_000) }, { ...as('eve'), signal: abort.signal }),
      /enough/,
    )
    await abandoned.promise
  }
  await rejects(client.checkScopeExists({ scope: 'a' }, as('eve')), {
    code: 'unavailable',
    message: /given up/,
  })
  await client.checkScopeExists({ scope: 'a' }, as('bob'))
  work.resolve()
  await client.checkScopeExists({ scope: 'a' }, as('eve'))
})

test('who loses their rights while a call is held open cannot use them any more', async (t) => {
  const users = new Set(['alice'])
  const { server } = await serveWith(t, async () => ({ scopes: [] }), {
    ...locked,
    identify: async (name = '') => (users.has(name) ? { name, permissionOn: () => undefined } : undefined),
  })
  const session = await connectRude(t, server, { initialWindowSize: 0 })
  const calls = Array.from({ length: 5 }, () => begin(session, 'listScopes', { authorization: 'alice' }))
  const statuses = calls.map(async (call) => {
    const [headers] = (await once(call.resume(), 'response')) as [Record<string, string>]
    return headers['grpc-status']
  })
  const request = framed(Buffer.alloc(0))
  // The last one has come late, and the one before waits until an answer is taken.
  for (const call of calls.slice(0, 4)) call.end(request)
  calls[4]!.write(request.subarray(0, 3))
  await Promise.all(statuses.slice(0, 4))
  const waiting = begin(session, 'listScopes', { authorization: 'alice' }).end(request)
  const answered = once(waiting.resume(), 'response') as Promise<[Record<string, string>]>
  await seen(session)
  users.delete('alice')
  calls[0]!.close()
  strictEqual((await answered)[0]['grpc-status'], '16')
  calls[4]!.end(request.subarray(3))
  strictEqual(await statuses[4], '16')
})

test('whoever is not admitted again after their rights have changed or ended loses their connection', async (t) => {
  const { server } = await serveWith(t, async () => ({ scopes: [] }), {
    ...locked,
    identify: async (name = '') => ({
      name,
      untilMs: name === 'ending' ? Date.now() : undefined,
      permissionOn: () => undefined,
    }),
    pingMs: 200,
  })
  const connectAs = async (...names: readonly string[]): Promise<ClientHttp2Session> => {
    const session = await connectRude(t, server)
    for (const authorization of names)
      await once(
        begin(session, 'listScopes', { authorization })
          .end(framed(Buffer.alloc(0)))
          .resume(),
        'close',
      )
    return session
  }
  const ofBob = await connectAs('bob')
  const ofEve = [await connectAs('eve'), await connectAs('eve/app'), await connectAs('eve', 'bob')]
  server.noteChanged(new Set(['eve']))
  await Promise.all([
    ...ofEve.map((one) => once(one, 'close')),
    connectAs('ending').then((one) => once(one, 'close')),
  ])
  await seen(ofBob)
  ok(!ofBob.closed)
})

test('a connection takes no more calls after many that were refused, and clients go on with another one', async (t) => {
  const { server, client } = await serveWith(t, async () => ({ exists: true }), {
    ...locked,
    strangerPauseMs: 1000,
  })
  const session = await connectRude(t, server)
  const closed = once(session, 'close')
  const ask = async (): Promise<unknown> => {
    const stream = begin(session, 'createScope')
      .resume()
      .end(framed(Buffer.alloc(0)))
    const [headers] = (await once(stream, 'response')) as [Record<string, string>]
    return headers['grpc-status']
  }
  const gone = once(session, 'goaway')
  for (let call = 0; call < 100; call++) strictEqual(await ask(), '16')
  await gone
  await closed
  // Each is refused as before, also those that are made while the connection changes.
  const calls = Array.from({ length: 150 }, () => client.checkScopeExists({ scope: 'a' }))
  await Promise.all(calls.map((call) => rejects(call, { code: 'unauthenticated' })))
  for (let call = 0; call < 250; call++)
    await rejects(client.checkScopeExists({ scope: 'a' }), { code: 'unauthenticated' })
})

test('strangers are refused at a pace, however often they connect anew', async (t) => {
  const { server } = await serveWith(t, async () => ({ exists: true }), locked)
  const startMs = performance.now()
  for (let connection = 0; connection < 4; connection++) {
    const session = await connectRude(t, server)
    for (let round = 0; round < 9; round++) {
      const calls = Array.from({ length: 10 }, () =>
        begin(session, 'createScope')
          .resume()
          .end(framed(Buffer.alloc(0))),
      )
      await Promise.all(calls.map((call) => once(call, 'response')))
    }
  }
  // A slow machine only takes longer.
  ok(performance.now() - startMs > (360 - 100 - 10) * 5)
})

test('whoever is admitted may have many calls under way, and be refused as often as they like', async (t) => {
  let finish: (() => void) | undefined
  const finished = new Promise<void>((resolve) => {
    finish = resolve
  })
  let underWay = 0
  const { server } = await serveWith(
    t,
    async () => {
      if (++underWay === 500) finish?.()
      await finished
      return { exists: true }
    },
    locked,
  )
  const session = await connectRude(t, server)
  const ask = async (headers: object): Promise<unknown> => {
    const stream = begin(session, 'checkScopeExists', headers)
      .resume()
      .end(framed(Buffer.alloc(0)))
    const [response] = (await once(stream, 'response')) as [Record<string, string>]
    return response['grpc-status'] ?? 'served'
  }
  const answers = await Promise.all(Array.from({ length: 500 }, () => ask({ authorization: 'alice' })))
  deepStrictEqual(new Set(answers), new Set(['served']))
  for (let call = 0; call < 200; call++) strictEqual(await ask({}), '16')
  ok(!session.closed)
})

test('the more connections a user has, the fewer calls each may have under way', async (t) => {
  const { server } = await serveWith(t, async () => ({ exists: true }), locked)
  const callsMaxFor = async (authorization: string): Promise<unknown> => {
    const session = await connectRude(t, server)
    strictEqual(session.remoteSettings.maxConcurrentStreams, 10)
    const changed = once(session, 'remoteSettings')
    begin(session, 'checkScopeExists', { authorization })
      .resume()
      .end(framed(Buffer.alloc(0)))
    await changed
    sessions.push(session)
    return session.remoteSettings.maxConcurrentStreams
  }
  const sessions: ClientHttp2Session[] = []
  strictEqual(await callsMaxFor('eve'), 1000)
  strictEqual(await callsMaxFor('eve'), 500)
  strictEqual(await callsMaxFor('eve'), 333)
  strictEqual(await callsMaxFor('alice'), 1000)
  for (const session of sessions.splice(0)) {
    session.destroy()
    await once(session, 'close')
  }
  await seen(await connectRude(t, server))
  strictEqual(await callsMaxFor('eve'), 1000)
})

test('strangers have ten calls of a connection handled at a time', async (t) => {
  let begun = 0
  const handler: Handler = async () => {
    begun++
    return new Promise(() => undefined)
  }
  const { server } = await serveWith(t, handler, locked)
  const session = await connectRude(t, server)
  for (let call = 0; call < 20; call++) begin(session, 'getControllerServerList').end(framed(Buffer.alloc(0)))
  for (let round = 0; round < 10; round++) await seen(session)
  strictEqual(begun, 10)
})

test('the address that takes the most memory of strangers loses a connection, not a newcomer with several calls', async (t) => {
  const { server } = await serveWith(t, async () => ({ exists: true }), locked)
  const { port } = server.address
  const elsewhere = (): Socket => createConnection({ host: '127.0.0.1', port, localAddress: '127.0.0.2' })
  for (let count = 0; count < 800; count++) {
    const session = connect(`http://127.0.0.1:${port}`, { createConnection: elsewhere }).on(
      'error',
      () => undefined,
    )
    t.after(() => session.destroy())
    begin(session, 'getControllerServerList').write(Buffer.alloc(14_000))
    await once(session, 'remoteSettings')
    await seen(session)
  }
  const newcomer = await connectRude(t, server)
  const headers = { authorization: 'alice', padding: 'x'.repeat(3000) }
  const statuses = Array.from({ length: 10 }, async () => {
    const call = begin(newcomer, 'checkScopeExists', headers)
      .resume()
      .end(framed(Buffer.alloc(0)))
    const [trailers] = await Promise.race([once(call, 'trailers'), once(call, 'close')])
    return (trailers as Record<string, string> | undefined)?.['grpc-status']
  })
  deepStrictEqual(await Promise.all(statuses), Array<string>(10).fill('0'))
})

test('strangers with more unfinished calls than there is memory for shut out nobody', async (t) => {
  const { server } = await serveWith(t, async () => ({ exists: true }), locked)
  const alice = await connectRude(t, server)
  const ask = async (session: ClientHttp2Session): Promise<unknown> => {
    const stream = begin(session, 'checkScopeExists', { authorization: 'alice' })
    stream.resume().end(framed(Buffer.alloc(0)))
    const [headers] = (await once(stream, 'response')) as [Record<string, string>]
    return headers['grpc-status'] ?? 'served'
  }
  strictEqual(await ask(alice), 'served')
  // She takes far more than any stranger.
  const large = begin(alice, 'createScope', { authorization: 'alice' })
  large.write(framed(Buffer.alloc(2 ** 20), { length: 4 * 2 ** 20 }))
  let closed = 0
  for (let stranger = 0; stranger < 30; stranger++) {
    const session = await connectRude(t, server)
    session.once('close', () => closed++)
    for (let call = 0; call < 10; call++)
      begin(session, 'createScope').write(framed(Buffer.alloc(100_000), { length: 200_000 }))
    await seen(session).catch(() => undefined)
  }
  ok(closed > 0)
  strictEqual(await ask(alice), 'served')
  strictEqual(await ask(await connectRude(t, server)), 'served')
  ok(!large.closed)
})

/** A frame of HTTP/2 on the first stream, or another one. */
function frame(type: number, flags: number, payload: string, stream = 1): Buffer {
  const header = Buffer.alloc(9)
  header.writeUIntBE(payload.length / 2, 0, 3)
  header.writeUInt8(type, 3)
  header.writeUInt8(flags, 4)
  header.writeUInt32BE(stream, 5)
  return Buffer.concat([header, Buffer.from(payload, 'hex')])
}

const PREFACE = Buffer.concat([Buffer.from('PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n'), frame(4, 0, '', 0)])
const begins = (stream: number): Buffer => frame(1, 4, '838684410178', stream)

const FLOODS: Record<string, (nth: number) => Buffer> = {
  'calls that are cancelled at once': (nth) =>
    Buffer.concat([begins(3 + 2 * nth), frame(3, 0, '00000008', 3 + 2 * nth)]),
  'a request byte by byte': () => frame(0, 0, '00'),
  'frames that are no calls': () => frame(8, 0, '00000001', 0),
}

for (const [what, nthOf] of Object.entries(FLOODS))
  test(`whoever sends ${what} is read a little at a time, and others are served meanwhile`, async (t) => {
    const { server, client } = await serveWith(t, async () => ({ exists: true }))
    await client.checkScopeExists({ scope: 'a' })
    const socket = createConnection(server.address.port)
    t.after(() => socket.destroy())
    await once(socket, 'connect')
    let received = ''
    socket.on('data', (chunk: Buffer) => (received += chunk.toString('hex')))
    const ping = 'feedfacefeedface'
    const flood = Array.from({ length: 900 }, (_, nth) => nthOf(nth))
    socket.write(Buffer.concat([PREFACE, begins(1), ...flood, frame(6, 0, ping, 0)]))
    const startMs = performance.now()
    let served = 0
    for (; !received.includes(ping); served++) await client.checkScopeExists({ scope: 'a' })
    // A slow machine only takes longer.
    ok(performance.now() - startMs > 40 && served > 1, `${served} calls were served`)
  })

test('what a client sends faster than it is read stays with the client', async (t) => {
  const { server } = await serveWith(t, async () => ({}))
  const socket = createConnection(server.address.port)
  t.after(() => socket.destroy())
  socket.on('error', () => undefined).resume()
  socket.write(Buffer.concat([PREFACE, Buffer.alloc(9 * 2 ** 22, frame(99, 0, '', 0))]))
  let most = 0
  while (most < 128 * 1024) most = Math.max(most, await sleep(1, server.callBytes))
  for (let turn = 0; turn < 100; turn++) most = Math.max(most, await sleep(1, server.callBytes))
  ok(most < 300_000, `${most} bytes are taken`)
  ok(socket.writableLength > 0 && !socket.destroyed)
  socket.resetAndDestroy()
})

test('a client that answers no ping loses its connection, also after it has said that it goes away', async (t) => {
  const { server } = await serveWith(t, async () => ({}), { pingMs: 50 })
  for (const frames of [[], [frame(7, 0, '0000000000000000', 0)]]) {
    const socket = createConnection(server.address.port).on('error', () => undefined)
    t.after(() => socket.destroy())
    const begunMs = performance.now()
    socket.resume().write(Buffer.concat([PREFACE, begins(1), ...frames]))
    await new Promise((resolve) => socket.once('close', resolve))
    ok(performance.now() - begunMs < 9000, 'It has lasted until its call was given up')
  }
})

test('a client loses its connection when its certificate expires', async (t) => {
  const tls = { ...serverCertificate(), clientCa: AUTHORITY.cert }
  const { server } = await serveWith(t, async () => ({}), { pingMs: 200, tls: () => tls })
  const certificate = clientCertificate('ann', AUTHORITY, days(-1, 1))
  const session = connect(`https://127.0.0.1:${server.address.port}`, { ...certificate, ca: AUTHORITY.cert })
  t.after(() => session.destroy())
  session.on('error', () => undefined)
  await once(session, 'ping')
  const { toMs } = days(0, 2)
  t.mock.method(nodeClock, 'now', () => toMs)
  await new Promise((resolve) => session.once('close', resolve))
})

test('a client loses its connection with the first record of TLS that is forged', async (t) => {
  const tls = serverCertificate()
  const { server } = await serveWith(t, async () => ({}), { tls: () => tls })
  const carrier = createConnection(server.address.port).on('error', () => undefined)
  t.after(() => carrier.destroy())
  // Through a stream of its own, so that it does not hear of the error and hang up itself.
  const heard = new Duplex({ read: () => undefined, write: (bytes, _, done) => carrier.write(bytes, done) })
  const hear = (bytes: Buffer): boolean => heard.push(bytes)
  carrier.on('data', hear)
  const secure = connectTls({ socket: heard, ca: AUTHORITY.cert, host: '127.0.0.1', ALPNProtocols: ['h2'] })
  await once(secure, 'data')
  carrier.off('data', hear).resume()
  carrier.write(Buffer.concat([Buffer.from([23, 3, 3, 0, 32]), Buffer.alloc(32)]))
  let mebibytes = 0
  for (; mebibytes < 64 && !carrier.destroyed; mebibytes++)
    await new Promise((resolve) => carrier.write(Buffer.alloc(2 ** 20), resolve))
  ok(mebibytes < 64)
})

test('the names of headers count as memory of a call', async (t) => {
  const { server } = await serveWith(t, async () => ({}))
  const session = await connectRude(t, server)
  begin(session, 'createScope', { ['x'.repeat(15_000)]: '' })
  await seen(session)
  ok(server.callBytes > 15_000)
})

test('a call is understood however its bytes are cut', async (t) => {
  const { server } = await serveWith(t, async () => ({ exists: true }))
  const socket = createConnection({ port: server.address.port, noDelay: true })
  const bytewise = new Duplex({
    read: () => undefined,
    write: (chunk: Buffer, _encoding, done) => {
      const send = async (): Promise<void> => {
        for (const byte of chunk) await sleep(1, socket.write(Buffer.of(byte)))
        done()
      }
      void send()
    },
  })
  socket.on('data', (chunk) => bytewise.push(chunk)).on('error', () => undefined)
  const session = connect('http://localhost', { createConnection: () => bytewise })
  t.after(() => void socket.destroy())
  const call = begin(session, 'checkScopeExists')
    .resume()
    .end(framed(Buffer.alloc(0)))
  const [trailers] = (await once(call, 'trailers')) as [Record<string, string>]
  strictEqual(trailers['grpc-status'], '0')
  session.destroy()
})

test('a client may begin a hundred calls before it knows how many the server takes', async (t) => {
  const { server } = await serveWith(t, async () => ({ exists: true }))
  const session = connect(`http://127.0.0.1:${server.address.port}`)
  t.after(() => session.destroy())
  const call = async (): Promise<unknown> => {
    const stream = begin(session, 'checkScopeExists')
    stream.resume().end(framed(Buffer.alloc(0)))
    let status: unknown
    stream.once('trailers', (trailers) => (status = trailers['grpc-status']))
    await once(stream, 'close')
    return status
  }
  deepStrictEqual(await Promise.all(Array.from({ length: 100 }, call)), Array(100).fill('0'))
})

test('pravega.md 57: a client may send keepalive pings as often as it likes', async (t) => {
  const { server, client } = await serveWith(t, async () => ({ exists: true }))
  const session = connect(`http://127.0.0.1:${server.address.port}`)
  t.after(() => session.destroy())
  await once(session, 'connect')
  for (let i = 0; i < 200; i++) {
    const error = await new Promise<Error | null>((resolve) => session.ping((failed) => resolve(failed)))
    strictEqual(error, null)
  }
  ok(!session.closed)
  deepStrictEqual(await client.checkScopeExists({ scope: 'a' }), { exists: true })
})

test('a port in use is reported by a typed error that names it', async (t) => {
  const { server } = await serveWith(t, async () => ({}))
  const again = startGrpcServer({ service: serviceOf(async () => ({})), address: server.address })
  await rejects(again, (error) => {
    ok(error instanceof NetworkError)
    strictEqual(error.code, 'in-use')
    ok(error.message.includes(String(server.address.port)))
    return true
  })
})

test('closing waits for calls under way', async (t) => {
  let started: (() => void) | undefined
  const underWay = new Promise<void>((resolve) => {
    started = resolve
  })
  let finish: (() => void) | undefined
  const { server, client } = await serveWith(t, async () => {
    started?.()
    await new Promise<void>((resolve) => {
      finish = resolve
    })
    return { status: 2 }
  })
  const call = client.createScope({ scope: 'a' })
  await underWay
  const closed = server.close()
  finish?.()
  deepStrictEqual(await call, { status: 2 })
  await closed
  await rejects(client.createScope({ scope: 'a' }), { code: 'unavailable' })
})

test('closing does not wait for a client that ignores it', async (t) => {
  const { server } = await serveWith(t, () => new Promise(() => undefined))
  const session = await connectRude(t, server)
  begin(session, 'createScope').end(framed(Buffer.alloc(0)))
  await seen(session)
  await server.close()
})

test('with several addresses, a call goes to a server that answers', async (t) => {
  const { server } = await serveWith(t, async () => ({ exists: true }))
  const closed = await startGrpcServer({
    service: serviceOf(async () => ({})),
    address: { host: '127.0.0.1', port: 0 },
  })
  await closed.close()
  const client = connectGrpcController({ addresses: [closed.address, server.address] })
  t.after(() => client.close())
  deepStrictEqual(await client.checkScopeExists({ scope: 'a' }), { exists: true })
  deepStrictEqual(await client.checkScopeExists({ scope: 'a' }), { exists: true })
})
