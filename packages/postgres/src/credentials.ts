/** Passwords and certificates. Each new connection reads their files again, so a change needs no restart. */
import { readFile } from 'node:fs/promises'
import { homedir } from 'node:os'
import { join } from 'node:path'
import type { ConnectionOptions } from 'node:tls'
import { codeOf, Failure } from './errors.ts'
import type { Address, Settings } from './settings.ts'

/** Unlike libpq, it accepts a password file that others may read, because Kubernetes mounts secrets that way. */
export async function passwordFor(
  { parameters, database, user }: Settings,
  { host, port }: Address,
): Promise<string> {
  if (parameters.password !== undefined) return parameters.password
  const wanted = [host.startsWith('/') ? [host, 'localhost'] : [host], [String(port)], [database], [user]]
  for (const line of (await read('passfile', parameters.passfile, '.pgpass'))?.split(/\r?\n/) ?? []) {
    const fields = [...`${line}:`.matchAll(/((?:\\.|[^:\\])*):/g)].map(([, field = '']) =>
      field.replace(/\\(.)/g, '$1'),
    )
    fields[0] = host.startsWith('/') ? fields[0]! : (fields[0] ?? '').toLowerCase()
    if (fields[4] && wanted.every((values, index) => ['*', ...values].includes(fields[index]!)))
      return fields[4]
  }
  throw new Failure(
    'denied',
    `the server needs a password for "${user}". Put it in the URL, in PGPASSWORD, or in the file that PGPASSFILE names`,
  )
}

/** The ways to connect that `sslmode` permits, in order. False is without TLS. */
export async function transportsFor(
  { parameters }: Settings,
  { host }: Address,
): Promise<(ConnectionOptions | false)[]> {
  const { sslmode, sslrootcert, sslcert, sslkey, sslpassword } = parameters
  if (sslmode === 'disable' || host.startsWith('/')) return [false]
  const ca =
    sslrootcert === 'system' ? undefined : await read('sslrootcert', sslrootcert, '.postgresql/root.crt')
  // Anyone can get a certificate for some name from a public CA.
  if (sslmode === 'verify-ca' && ca === undefined)
    throw new Failure('invalid', "sslmode=verify-ca needs the provider's CA file. Name it in ?sslrootcert=")
  const tls: ConnectionOptions = {
    ca,
    cert: await read('sslcert', sslcert, '.postgresql/postgresql.crt'),
    key: await read('sslkey', sslkey, '.postgresql/postgresql.key'),
    passphrase: sslpassword,
    rejectUnauthorized: sslmode === 'verify-full' || (ca !== undefined && sslmode !== 'no-verify'),
    ...(sslmode !== 'verify-full' && { checkServerIdentity: () => undefined }),
  }
  if (sslmode === 'allow') return [false, tls]
  return sslmode === 'prefer' ? [tls, false] : [tls]
}

async function read(
  parameter: string,
  path: string | undefined,
  inHome: string,
): Promise<string | undefined> {
  try {
    return await readFile(path ?? join(homedir(), inHome), 'utf8')
  } catch (error) {
    if (path === undefined) return undefined
    throw new Failure(
      'invalid',
      `the file that ?${parameter}= or PG${parameter.toUpperCase()} names is unreadable (${codeOf(error)}). Check its path and its permissions`,
    )
  }
}
