/** `millrace user`: manages users and their permissions. */
import { Command } from 'commander'
import { entriesFor, grant, revoke, showGrants, shadowedEntries } from '../../../access/grants.ts'
import { hashPassword, NO_PASSWORD, parsePasswordHash } from '../../../access/password-hash.ts'
import { newScramVerifier } from '../../../access/scram.ts'
import {
  anyScramVerifier,
  type Entry,
  ownerOf,
  type User,
  type Users,
  withEntry,
  withoutEntry,
} from '../../../access/users.ts'
import { nodeRandom } from '../../../base/node/random.ts'
import { type AccessList, parseAccessList, showAccessList } from '../../../protocol/access/access-list.ts'
import { ProtocolError } from '../../../protocol/protocol-error.ts'
import { CommandError, Exit } from '../../exit.ts'
import { readSecret } from '../../secrets.ts'
import { hasStore } from '../../session.ts'
import { showCount, showTable } from '../../show.ts'
import type { Terminal } from '../../terminal.ts'
import {
  addUsersVerb,
  changeUsers,
  entryOf,
  pathOf,
  readUsers,
  userNotFound,
  type UsersOptions,
} from './users-file.ts'

const HELP = `
A server requires authentication as soon as it has a user. Changes take effect within seconds, without a restart.
To keep running clients connected, prepare the users in another file with --users, give the clients their credentials,
and then move that file to "users" in the data directory.

Examples:
  millrace user add alice
  millrace user grant alice read shop/orders shop/group:reports
  millrace user grant till write shop/orders
  millrace user grant bob update shop
  millrace user grant carol update '*'
  millrace user grant @billing read shop/orders

The permissions read and write are independent. update includes both, and also creating, reconfiguring and deleting.
A resource is scope/stream, scope/group:name (a reader group), scope/table:name, scope (with all its contents) or '*'
(everything). Names can contain the wildcard *.
@billing means the members of the OIDC group billing; see --oidc-issuer in \`millrace serve --help\`.`

interface PasswordOptions extends UsersOptions {
  readonly passwordStdin?: boolean
  readonly generate?: boolean
  readonly certificate?: boolean
  readonly scram?: boolean
}

export function userCommand(terminal: Terminal): Command {
  const command = new Command('user').description('manage users and their permissions')
  withPassword(addUsersVerb(command, 'add', ['<name>'], 'add a user with no permissions'))
    .option(
      '--certificate',
      'authenticate by a client certificate with this name (mTLS) instead of a password',
    )
    .action((name: string, options: PasswordOptions) => add(terminal, name, options))
  addUsersVerb(command, 'list', [], 'list users and their permissions').action((options: UsersOptions) =>
    list(terminal, options),
  )
  addUsersVerb(command, 'remove', ['<name>'], 'remove a user and revoke their tokens').action(
    (name: string, options: UsersOptions) => remove(terminal, name, options),
  )
  const right = '<read|write|update>'
  addUsersVerb(
    command,
    'grant',
    ['<name>', right, '[resources...]'],
    'grant a permission to a user, a token or an OIDC @group',
  ).action((name: string, right: string, resources: readonly string[], options: UsersOptions) =>
    change(terminal, { name, options, mayBeNew: GROUP.test(name) }, (before) =>
      granted(name, before, rightsOf(right, resources)),
    ),
  )
  addUsersVerb(
    command,
    'revoke',
    ['<name>', '<resources...>'],
    'revoke the grants on these resources',
  ).action((name: string, resources: readonly string[], options: UsersOptions) =>
    change(terminal, { name, options }, (before) => revoked(name, before, resources)),
  )
  withPassword(addUsersVerb(command, 'password', ['<name>'], "change a user's password")).action(
    (name: string, options: PasswordOptions) => replacePassword(terminal, name, options),
  )
  return command.addHelpText('after', HELP)
}

function withPassword(command: Command): Command {
  return command
    .option('--password-stdin', 'read the password from stdin instead of prompting')
    .option('--generate', 'generate a password and print it once')
    .option('--scram', 'also let Kafka clients use the password with SCRAM, which stores a weaker hash of it')
}

/** OIDC groups are defined by the provider. The users file holds only their permissions. */
const GROUP = /^@[^:\p{C}]{1,200}$/u

async function add(terminal: Terminal, name: string, options: PasswordOptions): Promise<void> {
  if (name.startsWith('@'))
    throw new CommandError(
      Exit.usage,
      `${name} is an OIDC group, which does not need to be added. Grant it a permission instead: millrace user grant ${name} read shop/orders`,
    )
  if (!/^[\w.@-]{1,100}$/.test(name))
    throw new CommandError(Exit.usage, `Invalid user name '${name}'. Use up to 100 letters, digits and ._@-`)
  const before = await readUsers(options)
  if (before?.byName.has(name) === true) throw userExists(name)
  const { hashesIn, made } = await newPassword(terminal, name, options)
  await changeUsers(options, (users, file) => {
    if (users.byName.has(name)) throw userExists(name)
    return withEntry(file, { name, ...hashesIn(users), access: [] })
  })
  if (before === undefined) noteAuthEnabled(terminal, options)
  await printPassword(terminal, options, { user: name, made, done: `Added ${name}` })
  terminal.note(`${name} has no permissions yet. To grant one: millrace user grant ${name} read shop/orders`)
}

function noteAuthEnabled(terminal: Terminal, options: UsersOptions): void {
  terminal.note(
    `Servers that use ${pathOf(options)} now require authentication, and refuse clients without it.`,
  )
  if (options.users === undefined && !hasStore(options.data))
    terminal.note(
      `Warning: there is no store in ${options.data} yet. If your store is elsewhere, it is still unprotected: pass its directory with --data.`,
    )
}

function userExists(name: string): CommandError {
  return new CommandError(Exit.failed, `User ${name} already exists`)
}

async function replacePassword(terminal: Terminal, name: string, options: PasswordOptions): Promise<void> {
  if ((await readUsers(options))?.byName.has(name) !== true) throw userNotFound(name, options)
  const { hashesIn, made } = await newPassword(terminal, name, options)
  let hadScram = false
  await changeUsers(options, (users, file) => {
    const user = users.byName.get(name)
    if (user === undefined) throw userNotFound(name, options)
    hadScram = user.scram !== undefined
    return withEntry(file, { ...user, ...hashesIn(users) })
  })
  if (hadScram && options.scram !== true)
    terminal.note(`${name} can no longer use SCRAM. To allow it, set the password again with --scram.`)
  await printPassword(terminal, options, { user: name, made, done: `Changed the password of ${name}` })
}

/** Returns the hashes to store in a file, and the password itself if it was generated. */
async function newPassword(
  terminal: Terminal,
  name: string,
  { passwordStdin = false, generate = false, certificate = false, scram = false }: PasswordOptions,
): Promise<{ hashesIn(users: Users): Pick<User, 'password' | 'scram'>; made: string | undefined }> {
  if (Number(passwordStdin) + Number(generate) + Number(certificate) > 1)
    throw new CommandError(
      Exit.usage,
      'Only one of --password-stdin, --generate and --certificate can be used at a time',
    )
  if (certificate && scram)
    throw new CommandError(Exit.usage, '--scram needs a password, so it cannot be used with --certificate')
  if (certificate) return { hashesIn: () => ({ password: NO_PASSWORD }), made: undefined }
  const made = generate ? nodeRandom.bytes(18).toString('base64url') : undefined
  const question = 'Password: '
  const password = made ?? (await readSecret(terminal, { question, fromInput: passwordStdin }))
  if (made === undefined && !passwordStdin && (await terminal.secret('Confirm password: ')) !== password)
    throw new CommandError(Exit.failed, 'The passwords do not match. Nothing was changed.')
  const hash = parsePasswordHash(await hashPassword(password, nodeRandom))!
  return {
    hashesIn: (users) => ({
      password: hash,
      scram: scram ? newScramVerifier({ name, password }, anyScramVerifier(users), nodeRandom) : undefined,
    }),
    made,
  }
}

async function printPassword(
  terminal: Terminal,
  options: UsersOptions,
  { user, made, done }: { user: string; made: string | undefined; done: string },
): Promise<void> {
  if (made === undefined) return terminal.result(options, { user }, done)
  terminal.note(`${done}. The password is shown only once:`)
  await terminal.result(options, { user, password: made }, made)
}

async function list(terminal: Terminal, options: UsersOptions): Promise<void> {
  const users = await readUsers(options)
  if (users === undefined)
    return terminal.note(
      options.users === undefined && hasStore(options.data)
        ? `${pathOf(options)} does not exist, so authentication is off for this store, unless its server has --users or --oidc-issuer.`
        : `${pathOf(options)} does not exist. Pass the server's data directory as --data, or its users file as --users.`,
    )
  const entries = [...users.byName.values(), ...users.groups.values()]
  if (options.json === true)
    for (const { name, access } of entries)
      await terminal.json({ user: name, may: showGrants(access), access: showAccessList(access) })
  else if (entries.length > 0) await terminal.line(showEntries('USER', entries))
  else terminal.note('There are no users, so the server refuses all clients.')
}

export function showEntries(
  head: string,
  entries: readonly Entry[],
  more?: { readonly head: string; of(entry: Entry): string },
): string {
  const rows = entries.map((entry) => {
    const granted = showGrants(entry.access).join(', ') || 'none'
    const may = 'key' in entry && granted === 'update *' ? `same as ${ownerOf(entry.name)}` : granted
    return more === undefined ? [entry.name, may] : [entry.name, more.of(entry), may]
  })
  return showTable([more === undefined ? [head, 'PERMISSIONS'] : [head, more.head, 'PERMISSIONS'], ...rows])
}

async function remove(terminal: Terminal, name: string, options: UsersOptions): Promise<void> {
  let tokens = 0
  let left = 0
  await changeUsers(options, (users, file) => {
    if (!users.byName.has(name) && !users.groups.has(name)) throw userNotFound(name, options)
    left = users.byName.size + users.groups.size - 1
    const owned = [...users.tokens.values()].filter((token) => ownerOf(token.name) === name)
    tokens = owned.length
    return withoutEntry(file, name)
  })
  const withTokens = tokens === 0 ? '' : ` and ${showCount(tokens, 'token')}`
  await terminal.result(options, { user: name, removed: true, tokens }, `Removed ${name}${withTokens}`)
  if (left === 0)
    terminal.note(
      `No users are left, so the server refuses all clients. To turn authentication off, delete ${pathOf(options)} and restart it.`,
    )
}

/** Updates the access list of a user, token or group, and prints the resulting permissions. */
async function change(
  terminal: Terminal,
  { name, options, mayBeNew = false }: { name: string; options: UsersOptions; mayBeNew?: boolean },
  changed: (before: AccessList) => AccessList,
): Promise<void> {
  let access: AccessList = []
  const isFirst = mayBeNew && (await readUsers(options)) === undefined
  await changeUsers(options, (users, file) => {
    const entry = entryOf(users, name) ?? (mayBeNew ? { name, access } : undefined)
    if (entry === undefined) throw userNotFound(name, options)
    access = changed(entry.access)
    return withEntry(file, { ...entry, access })
  })
  if (isFirst) noteAuthEnabled(terminal, options)
  const may = showGrants(access)
  await terminal.result(options, { user: name, may }, `Permissions of ${name}: ${may.join(', ') || 'none'}`)
}

function granted(name: string, before: AccessList, more: AccessList): AccessList {
  const after = grant(before, more)
  const [forbidden] = shadowedEntries(after, more)
  if (forbidden === undefined) return after
  throw new CommandError(
    Exit.failed,
    `A NONE entry denies ${name} access to ${forbidden.pattern}. Revoke it first. Nothing was changed.`,
  )
}

function revoked(name: string, before: AccessList, resources: readonly string[]): AccessList {
  return resources.reduce((list, resource) => {
    // Accept an entry as `user list` prints it, with its permission.
    const after = orUsage(() => revoke(list, resource.replace(/,\w+$/, '')))
    if (after === list)
      throw new CommandError(Exit.notFound, `${name} has no grant on ${resource}. Nothing was changed.`)
    return after
  }, before)
}

/** Parses `read`, `write` or `update` with resources, or a Pravega access list. */
export function rightsOf(right: string, resources: readonly string[]): AccessList {
  if (right.startsWith('prn::') && resources.length === 0) return orUsage(() => parseAccessList(right))
  if (right !== 'read' && right !== 'write' && right !== 'update')
    throw new CommandError(Exit.usage, `Invalid permission '${right}'. Use read, write or update`)
  if (resources.length === 0)
    throw new CommandError(Exit.usage, `Missing resource after '${right}', such as shop/orders`)
  return resources.flatMap((resource) => orUsage(() => entriesFor(resource, right)))
}

function orUsage<T>(parse: () => T): T {
  try {
    return parse()
  } catch (error) {
    if (!(error instanceof ProtocolError)) throw error
    throw new CommandError(Exit.usage, error.message, { cause: error })
  }
}
