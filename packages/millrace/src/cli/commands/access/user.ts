/** `millrace user`: who may use a server, and for what. */
import { Command } from 'commander'
import { entriesFor, grant, revoke, showGrants, shadowedEntries } from '../../../access/grants.ts'
import { hashPassword, NO_PASSWORD, parsePasswordHash } from '../../../access/password-hash.ts'
import { type Entry, ownerOf, withEntry, withoutEntry } from '../../../access/users.ts'
import { nodeRandom } from '../../../base/node/random.ts'
import { type AccessList, parseAccessList, showAccessList } from '../../../protocol/access/access-list.ts'
import { ProtocolError } from '../../../protocol/protocol-error.ts'
import { CommandError, Exit } from '../../exit.ts'
import { readSecret } from '../../secrets.ts'
import { hasStore } from '../../session.ts'
import { showCount, showTable } from '../../show.ts'
import type { Terminal } from '../../terminal.ts'
import { addUsersVerb, changeUsers, entryOf, pathOf, readUsers, type UsersOptions } from './users-file.ts'

const HELP = `
A server asks who calls as soon as there is a user. Changes take effect within seconds, without a restart.

Examples:
  millrace user add alice
  millrace user grant alice read shop/orders shop/group:reports
  millrace user grant bob update shop
  millrace user grant carol update '*'
  millrace user grant @billing read shop/orders

Who may update may also read, write, and change or delete what is there. A place is
scope/stream, or scope/group:name for a reader group, or scope for all in it, or '*' for everything; names may have a *.
@billing stands for everybody who has the group billing in your company's login, see --oidc-issuer of \`millrace serve\`.`

interface PasswordOptions extends UsersOptions {
  readonly passwordStdin?: boolean
  readonly generate?: boolean
  readonly certificate?: boolean
}

export function userCommand(terminal: Terminal): Command {
  const command = new Command('user').description('say who may use a server, and for what')
  withPassword(addUsersVerb(command, 'add', ['<name>'], 'add a user, who may do nothing yet'))
    .option('--certificate', 'without a password: a client certificate with this name is the only login')
    .action((name: string, options: PasswordOptions) => add(terminal, name, options))
  addUsersVerb(command, 'list', [], 'print all users and what they may do').action((options: UsersOptions) =>
    list(terminal, options),
  )
  addUsersVerb(command, 'remove', ['<name>'], 'remove a user, with all tokens').action(
    (name: string, options: UsersOptions) => remove(terminal, name, options),
  )
  const right = '<read|update>'
  addUsersVerb(
    command,
    'grant',
    ['<name>', right, '[places...]'],
    'let a user, a token or a @group read or update',
  ).action((name: string, right: string, places: readonly string[], options: UsersOptions) =>
    change(terminal, { name, options, mayBeNew: GROUP.test(name) }, (before) =>
      granted(name, before, rightsOf(right, places)),
    ),
  )
  addUsersVerb(command, 'revoke', ['<name>', '<places...>'], 'take back what was granted for places').action(
    (name: string, places: readonly string[], options: UsersOptions) =>
      change(terminal, { name, options }, (before) => revoked(name, before, places)),
  )
  withPassword(addUsersVerb(command, 'password', ['<name>'], 'give a user another password')).action(
    (name: string, options: PasswordOptions) => replacePassword(terminal, name, options),
  )
  return command.addHelpText('after', HELP)
}

function withPassword(command: Command): Command {
  return command
    .option('--password-stdin', 'take the password from the standard input instead of asking for it')
    .option('--generate', 'make a password, and print it once')
}

/** Groups come from elsewhere, so they are only there for their rights. */
const GROUP = /^@[^:\p{C}]{1,200}$/u

async function add(terminal: Terminal, name: string, options: PasswordOptions): Promise<void> {
  if (name.startsWith('@'))
    throw new CommandError(
      Exit.usage,
      `${name} is a group of your company's login. It is there as soon as it may do something: millrace user grant ${name} read shop/orders`,
    )
  if (!/^[\w.@-]{1,100}$/.test(name))
    throw new CommandError(Exit.usage, `A user's name is made of letters, digits and ._@-, not '${name}'`)
  const before = await readUsers(options)
  if (before?.byName.has(name) === true) throw isThere(name)
  const { text, made } = await newPassword(terminal, options)
  const password = parsePasswordHash(text)!
  await changeUsers(options, (users, file) => {
    if (users.byName.has(name)) throw isThere(name)
    return withEntry(file, { name, password, access: [] })
  })
  if (before === undefined) tellLocked(terminal, options)
  await tellPassword(terminal, options, { user: name, made, done: `Added ${name}` })
  terminal.note(`${name} may do nothing yet. For example: millrace user grant ${name} read shop/orders`)
}

function tellLocked(terminal: Terminal, options: UsersOptions): void {
  terminal.note(`A server that uses ${pathOf(options)} now asks everybody who they are.`)
  if (options.users === undefined && !hasStore(options.data))
    terminal.note(
      `But there is no store in ${options.data} yet. If yours is elsewhere, it is still open to all: name it with --data.`,
    )
}

function isThere(name: string): CommandError {
  return new CommandError(Exit.failed, `There is a user ${name} already`)
}

async function replacePassword(terminal: Terminal, name: string, options: PasswordOptions): Promise<void> {
  if ((await readUsers(options))?.byName.has(name) !== true) throw noUser(name, options)
  const { text, made } = await newPassword(terminal, options)
  const password = parsePasswordHash(text)!
  await changeUsers(options, (users, file) => {
    const user = users.byName.get(name)
    if (user === undefined) throw noUser(name, options)
    return withEntry(file, { ...user, password })
  })
  await tellPassword(terminal, options, { user: name, made, done: `${name} has another password` })
}

/** The stored hash of a password, and the password itself if it was made here. */
async function newPassword(
  terminal: Terminal,
  { passwordStdin = false, generate = false, certificate = false }: PasswordOptions,
): Promise<{ text: string; made: string | undefined }> {
  if (Number(passwordStdin) + Number(generate) + Number(certificate) > 1)
    throw new CommandError(
      Exit.usage,
      'Only one of --password-stdin, --generate and --certificate can be used at a time',
    )
  if (certificate) return { text: NO_PASSWORD.text, made: undefined }
  const made = generate ? nodeRandom.bytes(18).toString('base64url') : undefined
  const question = 'Password: '
  const password = made ?? (await readSecret(terminal, { question, fromInput: passwordStdin }))
  if (made === undefined && !passwordStdin && (await terminal.secret('Again: ')) !== password)
    throw new CommandError(Exit.failed, 'The two passwords differ. Nothing was done.')
  return { text: await hashPassword(password, nodeRandom), made }
}

async function tellPassword(
  terminal: Terminal,
  options: UsersOptions,
  { user, made, done }: { user: string; made: string | undefined; done: string },
): Promise<void> {
  if (made === undefined) return terminal.result(options, { user }, done)
  terminal.note(`${done}. The password is shown only now:`)
  await terminal.result(options, { user, password: made }, made)
}

async function list(terminal: Terminal, options: UsersOptions): Promise<void> {
  const users = await readUsers(options)
  if (users === undefined)
    return terminal.note(
      `There is no file ${pathOf(options)}, so whoever reaches the server may do everything.`,
    )
  const entries = [...users.byName.values(), ...users.groups.values()]
  if (options.json === true)
    for (const { name, access } of entries)
      await terminal.json({ user: name, may: showGrants(access), access: showAccessList(access) })
  else if (entries.length > 0) await terminal.line(showEntries('USER', entries))
  else terminal.note('There are no users, and nobody can use the server.')
}

export function showEntries(
  head: string,
  entries: readonly Entry[],
  more?: { readonly head: string; of(entry: Entry): string },
): string {
  const rows = entries.map((entry) => {
    const granted = showGrants(entry.access).join(', ') || 'nothing'
    const may = 'key' in entry && granted === 'update *' ? `what ${ownerOf(entry.name)} may` : granted
    return more === undefined ? [entry.name, may] : [entry.name, more.of(entry), may]
  })
  return showTable([more === undefined ? [head, 'MAY'] : [head, more.head, 'MAY'], ...rows])
}

async function remove(terminal: Terminal, name: string, options: UsersOptions): Promise<void> {
  let tokens = 0
  let left = 0
  await changeUsers(options, (users, file) => {
    if (!users.byName.has(name) && !users.groups.has(name)) throw noUser(name, options)
    left = users.byName.size + users.groups.size - 1
    const owned = [...users.tokens.values()].filter((token) => ownerOf(token.name) === name)
    tokens = owned.length
    return withoutEntry(file, name)
  })
  const withTokens = tokens === 0 ? '' : ` and ${showCount(tokens, 'token')}`
  await terminal.result(options, { user: name, removed: true, tokens }, `Removed ${name}${withTokens}`)
  if (left === 0)
    terminal.note(
      `Nobody can use the server now. To let everybody do everything, remove ${pathOf(options)} and restart it.`,
    )
}

function noUser(name: string, options: UsersOptions): CommandError {
  return new CommandError(Exit.notFound, `There is no user ${name} in ${pathOf(options)}`)
}

/** Gives a user or a token another access list, and prints what it grants. */
async function change(
  terminal: Terminal,
  { name, options, mayBeNew = false }: { name: string; options: UsersOptions; mayBeNew?: boolean },
  changed: (before: AccessList) => AccessList,
): Promise<void> {
  let access: AccessList = []
  const isFirst = mayBeNew && (await readUsers(options)) === undefined
  await changeUsers(options, (users, file) => {
    const entry = entryOf(users, name) ?? (mayBeNew ? { name, access } : undefined)
    if (entry === undefined) throw noUser(name, options)
    access = changed(entry.access)
    return withEntry(file, { ...entry, access })
  })
  if (isFirst) tellLocked(terminal, options)
  const may = showGrants(access)
  await terminal.result(options, { user: name, may }, `${name} may ${may.join(', ') || 'do nothing'}`)
}

function granted(name: string, before: AccessList, more: AccessList): AccessList {
  const after = grant(before, more)
  const [forbidden] = shadowedEntries(after, more)
  if (forbidden === undefined) return after
  throw new CommandError(
    Exit.failed,
    `An entry with NONE forbids ${name} to use ${forbidden.pattern}. Revoke it first; nothing was done.`,
  )
}

function revoked(name: string, before: AccessList, places: readonly string[]): AccessList {
  return places.reduce((list, place) => {
    // As the list of users shows it.
    const after = orUsage(() => revoke(list, place.replace(/,\w+$/, '')))
    if (after === list)
      throw new CommandError(
        Exit.notFound,
        `${name} has no right that was granted for ${place}. Nothing was done.`,
      )
    return after
  }, before)
}

/** `read` or `update` with places, or an access list of Pravega. */
export function rightsOf(right: string, places: readonly string[]): AccessList {
  if (right.startsWith('prn::') && places.length === 0) return orUsage(() => parseAccessList(right))
  if (right !== 'read' && right !== 'update')
    throw new CommandError(Exit.usage, `A right is read or update, not '${right}'`)
  if (places.length === 0)
    throw new CommandError(
      Exit.usage,
      `Say what may be ${right === 'read' ? 'read' : 'updated'}, such as shop/orders`,
    )
  return places.flatMap((place) => orUsage(() => entriesFor(place, right)))
}

function orUsage<T>(parse: () => T): T {
  try {
    return parse()
  } catch (error) {
    if (!(error instanceof ProtocolError)) throw error
    throw new CommandError(Exit.usage, error.message, { cause: error })
  }
}
