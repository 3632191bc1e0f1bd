import { deepEqual, equal, match, ok } from 'node:assert/strict'
import { readFile, stat, writeFile } from 'node:fs/promises'
import { join } from 'node:path'
import { Readable } from 'node:stream'
import { test } from 'node:test'
import { openLogins } from '../../../access/logins.ts'
import { nodeHost } from '../../../base/node/host.ts'
import {
  CommandProcess,
  inDirectory,
  millrace,
  type Outcome,
  type CommandOptions,
} from '../../../testing/harness/command-line.ts'
import { basic, pravegaHash } from '../../../testing/harness/users.ts'

type Run = (args: string, commandOptions?: CommandOptions) => Promise<Outcome>

function inFolder(scenario: (run: Run, file: string) => Promise<void>): () => Promise<void> {
  return () =>
    inDirectory((directory) => {
      const data = join(directory, 'new', 'data')
      const run: Run = (args, commandOptions) =>
        millrace([...args.split(' '), '--data', data], commandOptions)
      return scenario(run, join(data, 'users'))
    })
}

/** Whoever has this header, and what they may do there. */
async function whoIs(file: string, header: string, resource = 'prn::/'): Promise<string> {
  const logins = await openLogins({ host: nodeHost(), file })
  try {
    const identity = await logins.identify(header, undefined)
    return `${identity?.name} ${identity?.permissionOn(resource)}`
  } catch (error) {
    return (error as Error).message
  } finally {
    logins.close()
  }
}

test(
  'a user is added with a password from the input, may do what is granted, and is removed',
  inFolder(async (run, file) => {
    match((await run('user list')).stderr, /no file .*users, so whoever reaches the server may do everything/)
    const added = await run('user add alice --password-stdin', { input: 'a:b c\n' })
    deepEqual([added.status, added.stdout], [0, 'Added alice\n'])
    match(
      added.stderr,
      /now asks everybody who they are[^]*no store in .* still open[^]*alice may do nothing yet/,
    )
    equal((await stat(file)).mode & 0o777, 0o600)
    const alice = basic('alice', 'a:b c')
    equal(await whoIs(file, alice), 'alice undefined')
    const granted = await run('user grant alice read shop/orders shop/carts')
    equal(granted.stdout, 'alice may read shop/orders, read shop/carts\n')
    equal(await whoIs(file, alice, 'prn::/scope:shop/stream:orders'), 'alice read')
    equal((await run('user revoke alice shop/carts')).stdout, 'alice may read shop/orders\n')
    equal((await run('user grant alice update *')).stdout, 'alice may update *, read shop/orders\n')
    equal(await whoIs(file, alice), 'alice update')
    equal((await run('user list')).stdout, 'USER   MAY\nalice  update *, read shop/orders\n')
    const removed = await run('user remove alice')
    equal(removed.stdout, 'Removed alice\n')
    match(removed.stderr, /Nobody can use the server now/)
    match((await run('user list')).stderr, /nobody can use the server/)
  }),
)

test(
  'a password is generated, or asked for twice without showing it, and can be replaced',
  inFolder(async (run, file) => {
    const { stdout, stderr } = await run('user add bob --generate')
    match(stdout, /^[\w-]{24}\n$/)
    equal(stderr.includes(stdout.trim()), false)
    equal(await whoIs(file, basic('bob', stdout.trim())), 'bob undefined')
    const typed = new Readable({ read: () => undefined })
    const onNote = (text: string): void => {
      if (text.endsWith(': ')) setImmediate(() => typed.push('secret\r'))
    }
    const changed = await run('user password bob', { input: typed, watched: true, onNote })
    deepEqual([changed.status, changed.stdout], [0, 'bob has another password\n'])
    equal(changed.stderr, 'Password: \nAgain: \n')
    equal(await whoIs(file, basic('bob', 'secret')), 'bob undefined')
    equal((await run('user password bob')).status, 2)
    equal((await run('user password bob --password-stdin', { input: '\n' })).status, 2)
    equal((await run('user password bob --password-stdin', { input: 'x'.repeat(1024 ** 2) })).status, 2)
    equal((await run('user add bob --generate')).status, 1)
    equal((await run('user add b:b --generate')).status, 2)
    equal((await run('user password carol --generate')).status, 4)
  }),
)

test(
  'a user can have a certificate instead of a password',
  inFolder(async (run, file) => {
    equal((await run('user add reports --certificate --generate')).status, 2)
    const added = await run('user add reports --certificate')
    deepEqual([added.status, added.stdout], [0, 'Added reports\n'])
    equal((await run('user grant reports read shop')).status, 0)
    match(await readFile(file, 'utf8'), /^reports:\$certificate:prn::/)
    match(await whoIs(file, basic('reports', '$certificate')), /wrong/)
    await run('user password reports --password-stdin', { input: 'secret\n' })
    equal(await whoIs(file, basic('reports', 'secret')), 'reports undefined')
  }),
)

test(
  'a group has rights as soon as they are granted, and no login of its own',
  inFolder(async (run, file) => {
    const granted = await run('user grant @billing read shop/orders')
    equal(granted.stdout, '@billing may read shop/orders\n')
    match(granted.stderr, /now asks everybody who they are/)
    match(await readFile(file, 'utf8'), /^@billing:\$group:prn::/)
    equal((await run('user grant @billing update shop')).status, 0)
    await run('user add ben --generate')
    equal(
      (await run('user list')).stdout,
      'USER      MAY\nben       nothing\n@billing  update shop, read shop/orders\n',
    )
    for (const password of ['$group', '']) match(await whoIs(file, basic('@billing', password)), /wrong/)
    for (const args of ['user add @billing --generate', 'user grant @a:b read shop']) {
      const { status } = await run(args)
      equal(status === 0, false, args)
    }
    equal((await run('user password @billing --generate')).status, 4)
    equal((await run('token add @billing/all')).status, 4)
    equal((await run('user revoke @sales shop')).status, 4)
    equal((await run('user revoke @billing shop')).stdout, '@billing may read shop/orders\n')
    equal((await run('user remove @billing')).stdout, 'Removed @billing\n')
    equal((await run('user list')).stdout, 'USER  MAY\nben   nothing\n')
  }),
)

test(
  'a token is shown once, has rights of its own, and goes with its user',
  inFolder(async (run, file) => {
    await run('user add alice --generate')
    await run('user grant alice update shop')
    equal((await run('token add bob/all')).status, 4)
    equal((await run('token add all')).status, 2)
    equal((await run('token add alice/late --until 2020-01-01')).status, 2)
    const all = await run('token add alice/all --json')
    const { secret, ...rest } = JSON.parse(all.stdout) as { secret: string }
    deepEqual(rest, { token: 'alice/all' })
    const some = await run('token add alice/some read shop/orders --until 9999-12-31T00:00Z')
    ok(!(await readFile(file, 'utf8')).includes(secret.slice(9)))
    const orders = 'prn::/scope:shop/stream:orders'
    equal(await whoIs(file, `Bearer ${secret}`, orders), 'alice/all update')
    equal(await whoIs(file, `Bearer ${secret}`), 'alice/all undefined')
    equal(await whoIs(file, `Bearer ${some.stdout.trim()}`, orders), 'alice/some read')
    equal(
      (await run('token list')).stdout,
      'TOKEN       UNTIL                 MAY\n' +
        'alice/all   removed               what alice may\n' +
        'alice/some  9999-12-31T00:00:00Z  read shop/orders\n',
    )
    equal((await run('user grant alice/some update shop/carts')).status, 0)
    equal((await run('token remove alice/all')).status, 0)
    match(await whoIs(file, `Bearer ${secret}`), /wrong/)
    equal((await run('token remove alice')).status, 4)
    equal((await run('user remove alice')).stdout, 'Removed alice and 1 token\n')
  }),
)

test(
  'the file of Pravega can be changed, keeps its other lines, and is never made worse',
  inFolder(async (run, file) => {
    await run('user add bob --generate')
    const admin = `admin:${pravegaHash('1111_aaaa')}:prn::*,READ_UPDATE;`
    await writeFile(
      file,
      `# ours\n${admin}\nbob:${pravegaHash('x')}:prn::/scope:a/stream:b,NONE;prn::/scope:a/*,READ\n\n`,
    )
    match((await run('user list')).stdout, /admin {2}update \*\nbob/)
    const refused = await run('user grant bob read prn::/scope:a/stream:b*')
    equal(refused.status, 0)
    equal((await run('user grant bob update a')).status, 0)
    const lines = (await readFile(file, 'utf8')).split('\n')
    deepEqual([lines[0], lines[1], lines[3]], ['# ours', admin, ''])
    equal(await whoIs(file, basic('bob', 'x'), 'prn::/scope:a/stream:b'), 'bob undefined')
    equal(await whoIs(file, basic('bob', 'x'), 'prn::/scope:a/stream:c'), 'bob update')
    await run('user revoke bob prn::/scope:a/stream:b,NONE')
    equal(await whoIs(file, basic('bob', 'x'), 'prn::/scope:a/stream:b'), 'bob update')
    await writeFile(file, 'bob\n')
    const broken = await run('user add carol --generate')
    equal(broken.status, 1)
    match(broken.stderr, /users, line 1: a line is name:hash:access list/)
    equal(await readFile(file, 'utf8'), 'bob\n')
  }),
)

test(
  'commands that run at once all take effect',
  inFolder(async (run) => {
    const names = Array.from({ length: 8 }, (_, index) => `user${index}`)
    await Promise.all(names.map((name) => run(`user add ${name} --generate`)))
    const { stdout } = await run('user list --json')
    const users = stdout.trim().split('\n')
    deepEqual(users.map((line) => (JSON.parse(line) as { user: string }).user).toSorted(), names)
  }),
)

test(
  'commands find the file of the server by the same variable',
  inFolder(async (run, file) => {
    await run('user add alice --generate')
    await using command = new CommandProcess(['user', 'list'], { MILLRACE_USERS: file })
    equal(await command.end(), 0)
    match(command.stdout, /^alice {2}nothing$/m)
  }),
)

test(
  'wrong usage says what is right',
  inFolder(async (run) => {
    await run('user add bob --generate')
    const wrong = {
      'user grant bob write shop': /A right is read or update, not 'write'/,
      'user grant bob read': /Say what may be read/,
      'user grant bob read a/b/c': /'a\/b\/c' is no place/,
      'user grant bob prn::a,WRITE': /READ_UPDATE/,
    }
    for (const [args, message] of Object.entries(wrong)) {
      const { status, stderr } = await run(args)
      equal(status, 2, args)
      match(stderr, message)
    }
    equal((await run('user revoke bob shop')).status, 4)
    equal((await run('user grant eve read shop')).status, 4)
  }),
)

test('users are added where the server with the same configuration looks for them', () =>
  inDirectory(async (directory) => {
    const config = join(directory, 'config.json')
    const [data, users] = [join(directory, 'data'), join(directory, 'people')]
    for (const [settings, file, flags] of [
      [{ data }, join(data, 'users'), []],
      [{ users }, users, ['--data', data]],
    ] as const) {
      await writeFile(config, JSON.stringify(settings))
      await using command = new CommandProcess(['user', 'add', 'alice', '--generate', ...flags], {
        MILLRACE_CONFIG: config,
      })
      equal(await command.end(), 0)
      match(await readFile(file, 'utf8'), /^alice:/m)
    }
  }))
