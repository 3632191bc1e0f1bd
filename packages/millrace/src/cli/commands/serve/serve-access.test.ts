import { deepStrictEqual, doesNotMatch, match, ok, strictEqual } from 'node:assert/strict'
import { chmod, readFile, rm, writeFile } from 'node:fs/promises'
import { join } from 'node:path'
import { test } from 'node:test'
import { setTimeout } from 'node:timers/promises'
import {
  CommandProcess,
  inDirectory,
  millrace,
  type Outcome,
  serveProcess,
} from '../../../testing/harness/command-line.ts'

const OUTSIDE = ['--host', '0.0.0.0']

/** Runs commands with logins of their own. */
async function withLogins(folder: string, use: () => Promise<void>): Promise<void> {
  const before = process.env['XDG_CONFIG_HOME']
  process.env['XDG_CONFIG_HOME'] = folder
  try {
    await use()
  } finally {
    if (before === undefined) delete process.env['XDG_CONFIG_HOME']
    else process.env['XDG_CONFIG_HOME'] = before
  }
}

function reach(controller: string): string[] {
  return ['--server', controller.replace('0.0.0.0', '127.0.0.1')]
}

test('a new store that others can reach is locked, and shows the password of its first user once', () =>
  inDirectory(async (folder) => {
    const data = join(folder, 'data')
    const audit = join(folder, 'audit')
    const ports = ['--controller-port', '0', '--segment-store-port', '0']
    const args = ['serve', '--data', data, '--json', ...OUTSIDE, ...ports, '--audit-log', audit]
    await using server = new CommandProcess(args)
    const admin = JSON.parse(await server.line()) as Record<string, string>
    strictEqual(admin['event'], 'admin-added')
    const { controller } = JSON.parse(await server.line()) as { controller: string }
    const at = reach(controller)
    await withLogins(folder, async () => {
      const stranger = await millrace(['write', 'demo/x', ...at], { input: '1\n' })
      strictEqual(stranger.status, 1)
      match(stranger.stderr, /This server asks who you are: .* use `millrace login`/)
      const wrong = await millrace(['login', 'admin', '--password-stdin', ...at], { input: 'guess' })
      match(wrong.stderr, /The name, the password or the token is wrong/)
      const login = await millrace(['login', 'admin', '--password-stdin', ...at], {
        input: admin['password'],
      })
      deepStrictEqual([login.status, login.stdout], [0, ''])
      strictEqual((await millrace(['write', 'demo/x', ...at], { input: '1\n' })).status, 0)
      strictEqual((await millrace(['read', 'demo/x', ...at])).stdout, '1\n')
      await chmod(join(folder, 'millrace', 'logins.json'), 0o644)
      match((await millrace(['read', 'demo/x', ...at])).stderr, /Others can read the passwords/)
      await chmod(join(folder, 'millrace', 'logins.json'), 0o600)
      strictEqual((await millrace(['logout', ...at])).status, 0)
      strictEqual((await millrace(['read', 'demo/x', ...at])).status, 1)
    })
    strictEqual(await server.end('SIGTERM'), 0)
    const lines = (await readFile(audit, 'utf8'))
      .trim()
      .split('\n')
      .map((line) => JSON.parse(line) as Record<string, string>)
    ok(
      lines.some(
        ({ who, call, outcome }) => who === 'admin' && call === 'createStream' && outcome === 'done',
      ),
    )
    ok(lines.some(({ who, call, outcome }) => who === 'admin' && call === 'login' && outcome === 'refused'))
    ok(!server.stderr.includes(admin['password']!) && !JSON.stringify(lines).includes('guess'))
  }))

test('the password of the first user can come from a file, and --insecure leaves a server open until it has users', () =>
  inDirectory(async (folder) => {
    const secret = join(folder, 'secret')
    await writeFile(secret, 'open sesame\n')
    const locked = join(folder, 'locked')
    const file = ['--admin-password-file', secret]
    const first = await serveProcess(locked, [...OUTSIDE, ...file])
    strictEqual(first.ready.event, 'ready')
    await first.server.end('SIGTERM')
    const both = await millrace(['serve', '--data', locked, '--insecure'])
    strictEqual(both.status, 2)
    match(both.stderr, /has users, so --insecure has no effect/)

    const open = await serveProcess(join(folder, 'open'), [...OUTSIDE, '--insecure'])
    await using _ = open.server
    const write = ['write', 'demo/x', ...reach(open.ready.controller)]
    strictEqual((await millrace(write, { input: '1\n' })).status, 0)
    await millrace(['user', 'add', 'alice', '--generate', '--data', join(folder, 'open')])
    strictEqual((await millrace(write, { input: '2\n' })).status, 1)
  }))

const HOOK = `import { registerHooks } from 'node:module'
  registerHooks({ load: (url, context, next) => (console.error('loads', url), next(url, context)) })`
const TELLS_LOADS = {
  NODE_OPTIONS: `--import=data:text/javascript,${encodeURIComponent(HOOK).replaceAll("'", '%27')}`,
}

test('a server that has nothing to log at its level loads no logger', () =>
  inDirectory(async (folder) => {
    const { server } = await serveProcess(join(folder, 'data'), ['--log-level', 'error'], TELLS_LOADS)
    await server.end('SIGTERM')
    match(server.stderr, /loads .*server-log/)
    doesNotMatch(server.stderr, /loads .*pino/)
  }))

test('a server without users loads nothing of the locks, and a file that comes by hand locks it as soon as it is right', () =>
  inDirectory(async (folder) => {
    const data = join(folder, 'data')
    const { server, ready } = await serveProcess(data, [], TELLS_LOADS)
    await using _ = server
    const write = (): Promise<Outcome> =>
      millrace(['write', 'demo/x', ...reach(ready.controller)], { input: '1\n' })
    const logged = async (line: RegExp): Promise<void> => {
      while (!line.test(server.stderr)) await setTimeout(20)
    }
    strictEqual((await write()).status, 0)
    await logged(/loads .*grpc-server/)
    doesNotMatch(server.stderr, /loads .*(src\/access\/|audit-log|client\/store|tls|jose)/)

    await writeFile(join(data, 'users'), 'nonsense\n')
    await logged(/the users cannot be read/)
    strictEqual((await write()).status, 0)
    await writeFile(join(data, 'users'), 'alice:$certificate:\n')
    await logged(/the users have changed/)
    match((await write()).stderr, /asks who you are/)
  }))

test('changes are recorded also while there are no users', () =>
  inDirectory(async (folder) => {
    const audit = join(folder, 'audit')
    const { server, ready } = await serveProcess(join(folder, 'data'), ['--audit-log', audit])
    await using _ = server
    await millrace(['scope', 'create', 'shop', ...reach(ready.controller)])
    await server.end('SIGTERM')
    const {
      time: _time,
      from: _from,
      ...line
    } = JSON.parse(await readFile(audit, 'utf8')) as Record<string, unknown>
    deepStrictEqual(line, { call: 'createScope', resource: 'prn::/scope:shop', outcome: 'done' })
  }))

test('a store of a version without users stays open, says so at each start, and is locked by the first user', () =>
  inDirectory(async (folder) => {
    const data = join(folder, 'data')
    const first = await serveProcess(data)
    await first.server.end('SIGTERM')
    // Without the mark of an earlier version it would be locked.
    const missing = await millrace(['serve', '--data', data, '--users', join(folder, 'nobody')])
    match(missing.stderr, /There is no file .*nobody/)
    const locked = await serveProcess(data, OUTSIDE)
    deepStrictEqual(locked.ready.event, 'admin-added')
    await locked.server.end('SIGKILL')
    await Promise.all(['users', 'locked'].map((name) => rm(join(data, name))))
    const { server, ready } = await serveProcess(data, OUTSIDE)
    await using _ = server
    const at = reach(ready.controller)
    strictEqual((await millrace(['write', 'demo/x', ...at], { input: '1\n' })).status, 0)
    match(server.stderr, /whoever reaches 0\.0\.0\.0 may do everything/)
    await millrace(['user', 'add', 'alice', '--generate', '--data', data])
    while ((await millrace(['read', 'demo/x', ...at])).status === 0) await new Promise(setImmediate)
    strictEqual((await millrace(['read', 'demo/x', '--data', data])).stdout, '1\n')
  }))
