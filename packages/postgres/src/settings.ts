/**
 * Reads a connection URL and the `PG*` variables, as in https://www.postgresql.org/docs/current/libpq-connect.html.
 * The parser of `pg` accepts only one host. No error here quotes the URL, because any part of a wrong one may be the password.
 */
import { userInfo } from 'node:os'
import { Failure } from './errors.ts'

export interface Address {
  /** A name, an IP address, or the directory of a Unix socket. */
  readonly host: string
  readonly port: number
}

export interface Settings {
  /** The location alone, spelled the same however it was given. */
  readonly url: string
  readonly addresses: readonly Address[]
  readonly user: string
  readonly database: string
  readonly schema: string
  readonly parameters: Parameters
}

/** Each parameter, with the variable that supplies its default. */
const VARIABLES = {
  host: 'PGHOST',
  port: 'PGPORT',
  dbname: 'PGDATABASE',
  schema: undefined,
  user: 'PGUSER',
  password: 'PGPASSWORD',
  passfile: 'PGPASSFILE',
  options: 'PGOPTIONS',
  application_name: 'PGAPPNAME',
  connect_timeout: 'PGCONNECT_TIMEOUT',
  channel_binding: 'PGCHANNELBINDING',
  sslmode: 'PGSSLMODE',
  sslnegotiation: 'PGSSLNEGOTIATION',
  sslrootcert: 'PGSSLROOTCERT',
  sslcert: 'PGSSLCERT',
  sslkey: 'PGSSLKEY',
  sslpassword: undefined,
}

type Parameters = { [Name in keyof typeof VARIABLES]?: string | undefined }

/** Providers add these for other clients. None of them affects the location or the security of a connection. */
const IGNORED =
  /^(target_session_attrs|load_balance_hosts|keepalives\w*|tcp_user_timeout|client_encoding|fallback_application_name|pgbouncer|connection_limit|pool_timeout|supa|uselibpqcompat)$/

const CHOICES = {
  sslmode: ['disable', 'allow', 'prefer', 'require', 'verify-ca', 'verify-full', 'no-verify'],
  sslnegotiation: ['postgres', 'direct'],
  channel_binding: ['disable', 'prefer', 'require'],
}

const DEFAULT_SCHEMA = 'millrace'
const FORM =
  'Use postgres://USER:PASSWORD@HOST:PORT/DATABASE, and percent-encode any of @ / ? # & % in a value, such as %40 for @'

/** Throws `Failure` with the code `invalid`. */
export function readSettings(url: string, env: NodeJS.ProcessEnv): Settings {
  const parameters = parse(url)
  for (const [name, variable] of Object.entries(VARIABLES))
    parameters[name as keyof Parameters] ||= (variable && env[variable]) || undefined
  parameters.sslmode ??= parameters.sslrootcert === 'system' ? 'verify-full' : 'prefer'
  check(parameters)
  const { user = systemUser(), dbname: database = user, schema = DEFAULT_SCHEMA } = parameters
  const addresses = addressesOf(parameters)
  const hosts = [...new Set(addresses.map(spell))].sort().join(',')
  const query = schema === DEFAULT_SCHEMA ? '' : `?schema=${schema}`
  const canonical = `postgres://${hosts}/${encodeURIComponent(database)}${query}`
  return { url: canonical, addresses, user, database, schema, parameters }
}

function parse(url: string): Parameters {
  // An @ after the hosts may be the end of a password that has a / or a ? in it.
  const parts =
    /^postgres(?:ql)?:\/\/(?:([^:/?]*)(?::([^/?]*))?@)?([^@/?#]*)(?:\/([^@/?#&;=\s]*))?(?:\?([^@#]*))?$/i.exec(
      url.trim(),
    )
  if (parts === null) throw invalid(`is malformed. ${FORM}`)
  const [, user = '', password = '', hosts = '', dbname = '', query = ''] = parts
  const addresses = hosts.split(',').map((one) => {
    const [all, ipv6, name = '', port = ''] = /^(?:\[(.+)\]|([^:]*))(?::(\d*))?$/.exec(one) ?? []
    if (all === undefined) throw invalid(`has a port that is not a number. ${FORM}`)
    return { host: decode(ipv6 ?? name), port }
  })
  return {
    user: decode(user),
    password: decode(password),
    dbname: decode(dbname),
    host: addresses.map(({ host }) => host).join(','),
    port: addresses.some(({ port }) => port !== '') ? addresses.map(({ port }) => port).join(',') : '',
    ...parseQuery(query),
  }
}

function parseQuery(query: string): Parameters {
  const parameters: Parameters = {}
  for (const [index, pair] of query.split('&').filter(Boolean).entries()) {
    const [, name = '', value = ''] = /^(\w+)=(.*)$/.exec(pair) ?? []
    if (pair === 'ssl=true') parameters.sslmode ??= 'require'
    // `URLSearchParams` writes a space as a plus.
    else if (name === 'options') parameters.options = decode(value.replaceAll('+', ' '))
    else if (Object.hasOwn(VARIABLES, name)) parameters[name as keyof Parameters] = decode(value)
    else if (!IGNORED.test(name) && pair !== 'gssencmode=disable')
      throw invalid(
        `has an unknown parameter at position ${index + 1}. Use only ${Object.keys(VARIABLES).join(', ')}`,
      )
  }
  return parameters
}

function check(parameters: Parameters): void {
  // After a wrong separator, the password is part of a value that messages quote.
  const { user, dbname, host, options, application_name: application } = parameters
  if (user?.includes(':') === true || /password=/i.test([user, dbname, host, options, application].join()))
    throw invalid(`is malformed. ${FORM}`)
  for (const [name, choices] of Object.entries(CHOICES)) {
    const value = parameters[name as keyof Parameters]
    if (value !== undefined && !choices.includes(value))
      throw invalid(
        `or ${VARIABLES[name as keyof Parameters]} has an unknown ${name}. Use one of ${choices.join(', ')}`,
      )
  }
  if (parameters.sslrootcert === 'system' && parameters.sslmode !== 'verify-full')
    throw invalid('has sslrootcert=system, which needs sslmode=verify-full')
  if (!/^\d+$/.test(parameters.connect_timeout ?? '0'))
    throw invalid('or PGCONNECT_TIMEOUT has a wrong connect_timeout. Use whole seconds')
  if (!/^(?!pg_)[\w-]{1,63}$/.test(parameters.schema ?? DEFAULT_SCHEMA))
    throw invalid('has a wrong schema. Use up to 63 letters, digits, _ and -, and do not begin with pg_')
  // Prisma's URLs end in it. Prisma deletes the tables there that it does not know, and Supabase grants them to anonymous users.
  if (parameters.schema === 'public')
    throw invalid(
      "has schema=public, where your application's migrations could delete the table, and its roles could read the cluster's keys. Remove that parameter to use the schema millrace",
    )
}

function addressesOf(parameters: Parameters): Address[] {
  const hosts = (parameters.host ?? '').split(',')
  const ports = (parameters.port ?? '').split(',')
  if (ports.length > 1 && ports.length !== hosts.length)
    throw invalid('must have one port, or one for each host')
  return hosts.map((host, index) => {
    const port = Number((ports[index] ?? ports[0]) || 5432)
    if (!Number.isInteger(port) || port < 1 || port > 65_535)
      throw invalid(`or PGPORT has a port that is not between 1 and 65535. ${FORM}`)
    if (host.startsWith('/')) return { host: host.replace(/(.)\/+$/, '$1'), port }
    if (!/^([\w.-]*|[\da-f:.]+)$/i.test(host)) throw invalid(`or PGHOST has a malformed host. ${FORM}`)
    return { host: host.toLowerCase() || 'localhost', port }
  })
}

function spell({ host, port }: Address): string {
  if (host.startsWith('/')) return `${encodeURIComponent(host)}:${port}`
  return host.includes(':') ? `[${host}]:${port}` : `${host}:${port}`
}

function systemUser(): string {
  try {
    return userInfo().username
  } catch {
    throw invalid(`has no user. ${FORM}`)
  }
}

function decode(text: string): string {
  try {
    if (!text.includes('%00')) return decodeURIComponent(text)
  } catch {
    // The error below has the remedy.
  }
  throw invalid(`has a wrong percent-encoding. ${FORM}`)
}

function invalid(problem: string): Failure {
  return new Failure('invalid', `The URL of the database ${problem}`)
}
