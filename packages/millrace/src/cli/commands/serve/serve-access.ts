/** Who may use a server that starts, and what is recorded of it. */
import { existsSync, readFileSync } from 'node:fs'
import { join, resolve } from 'node:path'
import type { AuditEvent } from '../../../access/guarded-calls.ts'
import type { IdentityProvider } from '../../../access/identity.ts'
import type { LoginEvent } from '../../../access/logins.ts'
import { nodeHost } from '../../../base/node/host.ts'
import { nodeRandom } from '../../../base/node/random.ts'
import type { AuditLine, AuditLog } from '../../../server/audit-log.ts'
import { ConfigError, type ServerConfig } from '../../../server/config.ts'
import type { LoginSource } from '../../../server/access-control.ts'
import type { Server } from '../../../server/server.ts'
import { mayHaveUsers, isLoopback, lacksUsers } from '../../../server/users.ts'
import type { Terminal } from '../../terminal.ts'
import type { ServerLog } from './server-log.ts'

export interface ServedAccess {
  readonly logins: LoginSource
  record(event: AuditEvent): void
  close(): Promise<void>
}

/**
 * A server that only programs on this machine reach asks nobody who they are, until there are users. Any other one has users from the first start on, unless the
 * options say that it is to be open. A store of an earlier version has none, and stays as it was.
 */
export async function openAccess(options: {
  readonly config: ServerConfig
  readonly terminal: Terminal
  readonly log: ServerLog
  readonly json: boolean
  readonly server: Promise<Server>
}): Promise<ServedAccess> {
  const { config, log } = options
  const file = resolve(config.users ?? join(config.data, 'users'))
  const { host, data, insecure } = config
  if (insecure && existsSync(file))
    throw new ConfigError(`${file} has users, so --insecure has no effect: leave one of them out`)
  if (config.users !== undefined && !existsSync(file) && existsSync(join(data, 'store')))
    throw new ConfigError(`There is no file ${file}: \`millrace user add NAME --users ${file}\` makes it`)
  if (!insecure && lacksUsers({ host, data, users: file })) {
    // The password is shown only once, so a start that cannot listen should not make one.
    for (const port of [config.controllerPort, config.segmentStorePort])
      await (await nodeHost().network.listen({ host, port }, (connection) => connection.destroy())).close()
    await addAdmin(file, options)
  } else if (!insecure && config.oidcIssuer === undefined && !isLoopback(host) && !existsSync(file))
    log.write(
      'warn',
      { host },
      `whoever reaches ${host} may do everything: add a user with \`millrace user add\`, or start with --insecure`,
    )
  const onFailure = (error: Error): void =>
    log.write('error', { err: error }, 'the users cannot be loaded; nobody gets in until they can')
  let audit: AuditLog | undefined
  const open: LoginSource['open'] = async (opening) => {
    audit ??= await openAudit(options)
    const { openLogins } = await import('../../../access/logins.ts')
    const onEvent = (event: LoginEvent): void => {
      if (event.kind === 'users-changed') log.write('info', { users: event.users }, 'the users have changed')
      if (event.kind === 'users-failed')
        log.write('error', { err: event.error }, 'the users cannot be read; those that were known stay')
      if (event.kind !== 'refused') return
      const { user: who, from, reason, detail } = event
      const resource = detail === undefined ? reason : `${reason}: ${detail}`
      audit?.add({ who, from, call: 'login', resource, outcome: 'refused' })
    }
    const provider = await openProvider(config, log)
    return openLogins({ host: nodeHost(), file, provider, onEvent, ...opening })
  }
  const isWanted = (): boolean =>
    config.oidcIssuer !== undefined || config.auditLog !== undefined || mayHaveUsers(file)
  return {
    logins: { isWanted, open, onFailure },
    record: (event) => audit?.add(event),
    close: async () => audit?.close(),
  }
}

/** Undefined without a company's login. */
async function openProvider(
  { oidcIssuer: issuer, oidcAudience: audience, oidcGroups: groups }: ServerConfig,
  log: ServerLog,
): Promise<IdentityProvider | undefined> {
  if (issuer === undefined || audience === undefined) return undefined
  const [{ OidcProvider }, { fetchJson }] = await Promise.all([
    import('../../../access/oidc.ts'),
    import('../../../base/node/fetch-json.ts'),
  ])
  const onFailure = (error: Error): void =>
    log.write('error', { err: error }, `${issuer} cannot be asked for its keys: ${error.message}`)
  return new OidcProvider({ host: nodeHost(), issuer, audience, groups, fetchJson, onFailure })
}

async function openAudit({
  config,
  log,
  server,
}: {
  readonly config: ServerConfig
  readonly log: ServerLog
  readonly server: Promise<Server>
}): Promise<AuditLog> {
  const { auditFile, AuditLog, auditStream } = await import('../../../server/audit-log.ts')
  const { auditLog: where } = config
  const onFailure = (error: Error, lost: number): void =>
    log.write('error', { err: error, lost }, 'the audit log cannot be written')
  const stream = where?.startsWith('stream:') === true ? where.slice('stream:'.length) : undefined
  const target =
    stream !== undefined
      ? auditStream(server, stream)
      : where !== undefined
        ? auditFile(where)
        : {
            // Without an audit log, the server's own has at least what was refused.
            write: async (lines: readonly AuditLine[]): Promise<void> => {
              for (const { time: _time, outcome, ...line } of lines)
                if (outcome === 'refused') log.write('warn', line, 'refused')
            },
            close: async () => undefined,
          }
  return new AuditLog({ clock: nodeHost().clock, target, onFailure })
}

const ADMIN = 'admin'

/** The password is shown once, and stands nowhere but in the file that the options name. */
async function addAdmin(
  file: string,
  { config, terminal, json }: { config: ServerConfig; terminal: Terminal; json: boolean },
): Promise<void> {
  const given = config.adminPasswordFile === undefined ? undefined : readPassword(config.adminPasswordFile)
  const password = given ?? nodeRandom.bytes(15).toString('base64url')
  const [{ changeUsers }, { hashPassword, parsePasswordHash }, { withEntry }, { FULL_ACCESS }] =
    await Promise.all([
      import('../access/users-file.ts'),
      import('../../../access/password-hash.ts'),
      import('../../../access/users.ts'),
      import('../../../protocol/access/access-list.ts'),
    ])
  const hash = parsePasswordHash(await hashPassword(password, nodeRandom))!
  await changeUsers({ data: config.data, users: file }, (_, text) =>
    withEntry(text, { name: ADMIN, password: hash, access: FULL_ACCESS }),
  )
  if (given !== undefined) return
  if (json) return terminal.json({ event: 'admin-added', user: ADMIN, password })
  terminal.note(
    `Others can reach this server, so it asks who calls. User ${ADMIN}, password ${password}: it is not shown again. \`millrace user\` adds others.`,
  )
}

function readPassword(path: string): string {
  let password: string
  try {
    password = readFileSync(path, 'utf8').replace(/\r?\n$/, '')
  } catch (error) {
    throw new ConfigError(`Cannot read the password of ${ADMIN}: ${(error as Error).message}`, {
      cause: error,
    })
  }
  if (password.length < 8)
    throw new ConfigError(`The password of ${ADMIN} in ${path} has less than 8 characters`)
  return password
}
