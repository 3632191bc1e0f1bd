import { deepStrictEqual, doesNotMatch, match, strictEqual } from 'node:assert/strict'
import { test } from 'node:test'
import { showAddress } from '../base/host.ts'
import { nodeHost } from '../base/node/host.ts'
import { ControllerError } from '../protocol/controller/service.ts'
import { type Server, type ServerOptions, startServer } from '../server/server.ts'
import { CommandProcess, inDirectory, millrace } from '../testing/harness/command-line.ts'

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

test('server address: credentials in it log in, and no message shows them', () => {
  const expected = `Basic ${Buffer.from('ada:secret/1').toString('base64')}`
  const open: NonNullable<Listen['logins']>['open'] = async () => ({
    isAuthEnabled: true,
    async identify(header) {
      if (header !== expected) throw new ControllerError('unauthenticated', 'Wrong password')
      return { name: 'ada', untilMs: Number.POSITIVE_INFINITY, permissionOn: () => 'update' }
    },
    refresh: async () => undefined,
    close: () => undefined,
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
