import { deepStrictEqual, match, strictEqual, throws } from 'node:assert/strict'
import { readFile, writeFile } from 'node:fs/promises'
import { join } from 'node:path'
import { test } from 'node:test'
import { parseUsers } from '../access/users.ts'
import { readConfig } from '../server/config.ts'
import { millrace, withServer } from '../test-support/harness/command-line.ts'
import { inDirectory } from '../test-support/harness/directories.ts'
import { fieldSelector } from './commands/keys.ts'

test(
  'input: a byte order mark is no part of a key or a JSON value',
  withServer(async (run) => {
    const input = '\ufeff{"id":1234567890123456789}\r\n'
    strictEqual((await run(['write', 'shop/orders', '--key', '/id'], { input })).status, 0)
    strictEqual((await run(['read', 'shop/orders'])).stdout, '{"id":1234567890123456789}\n')
    match(
      (await run(['read', 'shop/orders', '--json', '--key', '/id'])).stdout,
      /^\{"key":"1234567890123456789",.*"value":\{"id":1234567890123456789\}\}\n$/,
    )
    strictEqual(fieldSelector(1).select(Buffer.from('\ufeffada 1')), 'ada')

    const refused = await run(['write', 'shop/orders'], { input: Buffer.from(input, 'utf16le') })
    strictEqual(refused.status, 1)
    match(refused.stderr, /The input is UTF-16.*\nDurable: 0 events/)
  }),
)

for (const encoding of ['utf8', 'utf16le'] as const)
  test(`input: the configuration and the users file may be ${encoding} with a byte order mark`, () =>
    inDirectory(async (directory) => {
      const config = join(directory, 'config.json')
      await writeFile(config, '\ufeff{"controllerPort":7}\r\n', encoding)
      strictEqual(readConfig({ flags: {}, env: { MILLRACE_CONFIG: config } }).controllerPort, 7)

      const users = join(directory, 'users')
      await writeFile(users, '\ufeff@staff:$group:prn::*,READ\r\n', encoding)
      strictEqual((await millrace(['user', 'grant', '@staff', 'read', 'shop', '--users', users])).status, 0)
      deepStrictEqual([...parseUsers(await readFile(users, 'utf8'), users).groups.keys()], ['@staff'])
    }))

test(
  'input: a configuration, a users file or a schema with bytes that do not fit is refused with its line',
  withServer((run) =>
    inDirectory(async (directory) => {
      const file = join(directory, 'file.json')
      const config = (): unknown => readConfig({ flags: {}, env: { MILLRACE_CONFIG: file } })
      await writeFile(file, '{\n"data":"données"}', 'latin1')
      throws(config, /Line 2 is not valid UTF-8. Save the file as UTF-8/)
      match((await millrace(['user', 'list', '--users', file])).stderr, /^[^\n]*Line 2 is not valid UTF-8/)
      await writeFile(file, '{\n"const":"Köln"}', 'latin1')
      match((await run(['schema', 'add', 'a/b', file])).stderr, /Line 2 is not valid UTF-8.*--encoding/)
      await run(['schema', 'add', 'a/b', file, '--encoding', 'windows-1252'])
      match((await run(['schema', 'show', 'a/b'])).stdout, /Köln/)
      await writeFile(file, '{"constructor":1}')
      throws(config, /Unknown setting constructor/)
      await writeFile(file, String.raw`{"data":"C:\temp\new"}`)
      throws(config, /write each backslash of a path twice/)
    }),
  ),
)

test(
  "output: a client's name or id never adds a line",
  withServer(async (run) => {
    await run(['stream', 'create', 'a/b'])
    await run(['table', 'put', 'a/t', 'x\ny', '1'])
    strictEqual((await run(['table', 'entries', 'a/t'])).stdout, 'x\\u000ay\t1\n')
    await run(['group', 'create', 'a/x\ny', 'a/b', '--kafka'])
    strictEqual((await run(['group', 'list', 'a'])).stdout, 'a/x\\u000ay\n')
    match((await run(['group', 'describe', 'a/x\ny', '--kafka'])).stdout, /^\S*x\\u000ay\n/)
  }),
)
