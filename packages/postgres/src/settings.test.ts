import { deepStrictEqual, doesNotMatch, match, rejects, strictEqual, throws } from 'node:assert/strict'
import { mkdtempDisposableSync, writeFileSync } from 'node:fs'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { test } from 'node:test'
import { inspect } from 'node:util'
import { passwordFor } from './credentials.ts'
import { readSettings } from './settings.ts'

test('postgres: all spellings of a location give one URL', () => {
  for (const [url, env] of [
    ['postgres://a:5432,b:5432/shop', {}],
    ['POSTGRESQL://app:secret@B,a/shop?sslmode=require&schema=millrace', {}],
    ['postgres://shop@a,b,a', {}],
    ['postgres:///?host=b,a&dbname=shop&password=secret', {}],
    ['postgres://', { PGHOST: 'b,a', PGPORT: '5432', PGDATABASE: 'shop', PGPASSWORD: 'secret' }],
    ['postgres://a:5432,b/shop', { PGHOST: 'c', PGPORT: '1', PGDATABASE: 'other' }],
  ] as const)
    strictEqual(readSettings(url, env).url, 'postgres://a:5432,b:5432/shop', url)
})

test("postgres: providers' URLs are accepted, and a canonical URL is its own", () => {
  for (const [url, canonical] of [
    ['u:p@x.rds.amazonaws.com/d?sslmode=verify-full&sslrootcert=rds.pem', 'x.rds.amazonaws.com:5432/d'],
    ['u@x:p@x.postgres.database.azure.com/d?ssl=true', 'x.postgres.database.azure.com:5432/d'],
    ['u:p@/d?host=/cloudsql/p:r:i/', '%2Fcloudsql%2Fp%3Ar%3Ai:5432/d'],
    ['u:p@x.neon.tech/d?sslmode=require&channel_binding=require&options=endpoint%3Dx', 'x.neon.tech:5432/d'],
    ['postgres.x:p@pooler.supabase.com:6543/d?pgbouncer=true&supa=base', 'pooler.supabase.com:6543/d'],
    ['u@[::1]:7/my%20d?schema=Two&target_session_attrs=read-write', '[::1]:7/my%20d?schema=Two'],
  ])
    for (const one of [url, canonical])
      strictEqual(readSettings(`postgres://${one}`, {}).url, `postgres://${canonical}`)
})

test('postgres: a password may have special characters', () => {
  const passwords = ['u:a@b#c:d+@h', 'u:a%2F%3F%25@h', 'u:old@h?password=a+b%26'].map(
    (rest) => readSettings(`postgres://${rest}`, { PGPASSWORD: 'other' }).parameters.password,
  )
  deepStrictEqual(passwords, ['a@b#c:d+', 'a/?%', 'a+b&'])
})

test('postgres: a wrong URL is refused without quoting it', () => {
  for (const [rest, remedy] of [
    ['u:12/hunter@h/d', /percent-encode/],
    ['u:a@hunter/hunter@h/d', /percent-encode/],
    ['u:12?user=hunter@h', /percent-encode/],
    ['u:hunter%@h/d', /percent-encode/],
    ['u:hunter%00@h/d', /percent-encode/],
    ['u:hunter/d', /not a number/],
    ['u%3Ahunter@h/d', /malformed/],
    ['h/d&password=hunter', /malformed/],
    ['h/d?user=u;password=hunter', /malformed/],
    ['h/d?password=a#hunter', /percent-encode/],
    ['h/d?password=a@hunter', /percent-encode/],
    ['h/d?password=a&hunter=2', /unknown parameter at position 2/],
    ['h/d?sslmode=hunter', /verify-full/],
    ['h/d?sslmode=require&sslrootcert=system', /needs sslmode=verify-full/],
    ["h/d?schema=hunter'", /63 letters/],
    ['u:hunter@h/d?schema=public', /schema=public.*Remove that parameter/],
    ['h/d?connect_timeout=hunter', /whole seconds/],
    ['h:65536/d', /between 1 and 65535/],
    ['h/d?port=1,2', /one for each host/],
  ] as const)
    throws(
      () => readSettings(`postgres://${rest}`, {}),
      (error: Error & { code: string }) => {
        match(error.message, remedy)
        doesNotMatch(inspect(error), /hunter/)
        return error.code === 'invalid'
      },
      rest,
    )
})

test('postgres: the first matching line of the password file counts', async () => {
  using directory = mkdtempDisposableSync(join(tmpdir(), 'millrace-pgpass-'))
  const PGPASSFILE = join(directory.path, 'pgpass')
  writeFileSync(
    PGPASSFILE,
    '#h:*:*:u:no\n\nh:1:d:u:port\r\nH:*:d:u:a\\:b\\\\\nlocalhost:*:*:u:socket\n*:*:*:u:any',
  )
  const find = (rest: string): Promise<string> => {
    const settings = readSettings(`postgres://${rest}`, { PGPASSFILE })
    return passwordFor(settings, settings.addresses[0]!)
  }
  const found = await Promise.all(['u@h:1/d', 'u@h/d', 'u@%2Frun/d', 'u@h/e', 'u:own@h/d'].map(find))
  deepStrictEqual(found, ['port', 'a:b\\', 'socket', 'any', 'own'])
  await rejects(find('v@h/d'), { code: 'denied' })
  await rejects(find(`u@h/d?passfile=${encodeURIComponent(PGPASSFILE)}2`), /PGPASSFILE.*ENOENT/)
})
