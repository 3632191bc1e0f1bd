import { deepStrictEqual, doesNotMatch, match, strictEqual } from 'node:assert/strict'
import { once } from 'node:events'
import { type AddressInfo, createConnection, createServer } from 'node:net'
import { PassThrough } from 'node:stream'
import { test } from 'node:test'
import { showAddress } from '../base/host.ts'
import { nodeHost } from '../base/node/host.ts'
import { connect } from '../client/connect.ts'
import { ControllerError } from '../protocol/controller/service.ts'
import { type Server, type ServerOptions, startServer } from '../server/server.ts'
import { CommandProcess, millrace } from '../test-support/harness/command-line.ts'
import { inDirectory } from '../test-support/harness/directories.ts'
import { loginsWith } from '../test-support/harness/users.ts'

type Listen = Partial<NonNullable<ServerOptions['listen']>>

function withListening(
  listen: Listen,
  use: (address: string, server: Server) => Promise<void>,
): Promise<void> {
  return inDirectory(async (data) => {
    const loopback = { host: '127.0.0.1', port: 0 }
    const ports = { controller: loopback, segmentStore: loopback, ...listen }
    const server = await startServer({ host: nodeHost(), data, containers: 1, listen: ports })
    try {
      await use(showAddress(server.controllerAddress!), server)
    } finally {
      await server.close()
    }
  })
}

test('server address: write and read refuse a segment store of another store', () =>
  withListening({}, (local, { segmentStoreAddress: advertise }) =>
    withListening({ advertise }, async (mapped) => {
      strictEqual((await millrace(['write', 'a/b', '--server', local], { input: 'local\n' })).status, 0)
      for (const verb of ['write', 'read']) {
        const { status, stdout, stderr } = await millrace([verb, 'a/b', '--server', mapped], { input: 'x\n' })
        deepStrictEqual([status, stdout], [3, ''])
        match(stderr, new RegExp(`:${advertise?.port}, but another store answers there.*--advertise`))
      }
      strictEqual((await millrace(['read', 'a/b', '--server', `tcp://${local}/`])).stdout, 'local\n')
    }),
  ))

test('server address: a command names a segment store that it cannot reach, and exits', () =>
  withListening({ advertise: { host: '127.0.0.1', port: 1 } }, async (address) => {
    const { status, stderr } = await millrace(['write', 'a/b', '--server', address], { input: 'x\n' })
    strictEqual(status, 3)
    match(stderr, /127\.0\.0\.1:1 cannot be reached.*--advertise HOST:PORT\. Retrying\n/)
    match(stderr, /--advertise HOST:PORT\nDurable: at least 0 events\n$/)
  }))

test('server address: a command names the other port that it has reached', () =>
  withListening({}, async (_, { segmentStoreAddress }) => {
    const wrong = showAddress(segmentStoreAddress!)
    for (const command of ['read a/b', 'scope list']) {
      const { status, stderr } = await millrace([...command.split(' '), '--server', wrong])
      strictEqual(status, 3)
      match(stderr, /^[\d.:]+ is Millrace's segment store port\. Connect to the controller port/)
    }
  }))

test('server address: credentials in it log in, and no message shows them', () => {
  const expected = `Basic ${Buffer.from('ada:secret/1').toString('base64')}`
  const open: NonNullable<Listen['logins']>['open'] = async () =>
    loginsWith(async (header) => {
      if (header !== expected) throw new ControllerError('unauthenticated', 'Wrong password')
      return { name: 'ada', untilMs: Number.POSITIVE_INFINITY, permissionOn: () => 'update' }
    })
  return withListening({ logins: { open } }, async (address) => {
    const server = `tcp://ada:secret%2F1@${address}`
    for (const [status, ...args] of [
      [0, 'write', 'a/b', '--server', server],
      [0, 'stream', 'list', '--server', server],
      [1, 'read', 'a/b', '--server', `ada:secret2@${address}`],
      [3, 'read', 'a/b', '--server', 'ada:secret@127.0.0.1:1'],
      [2, 'read', 'a/b', '--server', `http://ada:secret@${address}`],
      [2, 'read', 'a/b', '--server', server, '--tls-ca', 'ca.pem'],
      [2, 'read', 'a/b', `--sever=${server}`],
      [2, 'read', 'a/b', `--sever=ada:secret@${address}`],
      [2, 'read', 'a/b', server],
      [2, 'login', 'ada', '--server', server],
      [2, `--server=${server}`, 'read', 'a/b'],
    ] as const) {
      const outcome = await millrace(args, { input: 'x\n' })
      strictEqual(outcome.status, status, outcome.stderr)
      doesNotMatch(outcome.stdout + outcome.stderr, /secret/)
    }
    await using reader = new CommandProcess(['read', 'a/b'], { MILLRACE_SERVER: `${server}/` })
    deepStrictEqual([await reader.end(), reader.stdout], [0, 'x\n'])
  })
})

test('write: after Ctrl-C it keeps waiting for a server that is slow but connected', async () => {
  const stalled = Promise.withResolvers<void>()
  const stopping = new AbortController()
  let port = 0
  // Passes hello, and holds back the later replies.
  const proxy = createServer((client) => {
    const store = createConnection(port, '127.0.0.1').on('error', () => client.destroy())
    client.on('error', () => store.destroy()).pipe(store)
    store.once('data', (hello) => {
      client.write(hello)
      store.pause()
      stopping.abort()
      void stalled.promise.then(() => store.pipe(client))
    })
  }).listen(0, '127.0.0.1')
  await once(proxy, 'listening')
  const advertise = { host: '127.0.0.1', port: (proxy.address() as AddressInfo).port }
  await withListening({ advertise }, async (address, server) => {
    port = server.segmentStoreAddress!.port
    const input = new PassThrough()
    input.write('1\n2\n')
    const { status, stderr } = await millrace(['write', 'a/b', '--server', address], {
      input,
      stop: stopping.signal,
      onNote: (text) => (text.includes('Waiting for the server') ? stalled.resolve() : undefined),
    })
    match(stderr, /Interrupted before the end of the input\. Durable: 2 events\. To continue .* line 2\n$/)
    strictEqual(status, 1)
  }).finally(() => proxy.close())
})

test('read: with a group, it names the reader that holds the unread events', () =>
  withListening({}, async (address) => {
    await using store = await connect(address)
    const numbers = store.stream<number>('a/b', { key: null, create: { scaling: { segments: 1 } } })
    await numbers.writeAll([1, 2, 3])
    const holder = numbers.group('g').reader({ id: 'anna' })
    await holder[Symbol.asyncIterator]().next()
    const read = ['read', 'a/b', '--group', 'g', '--server', address]
    const held = await millrace(read)
    deepStrictEqual([held.status, held.stdout], [0, ''])
    match(held.stderr, /^The group has about 3 unread events: reader anna \(seen .+\) holds 3\. /)
    await holder.close()
    const free = await millrace(read)
    deepStrictEqual([free.stdout, free.stderr], ['1\n2\n3\n', ''])
  }))
