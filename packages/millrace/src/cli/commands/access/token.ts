/** `millrace token`: manages API tokens. */
import { Command, Option } from 'commander'
import { entriesFor, showGrants } from '../../../access/grants.ts'
import { digestOfToken, newToken } from '../../../access/tokens.ts'
import { ownerOf, type Token, withEntry, withoutEntry } from '../../../access/users.ts'
import { nodeRandom } from '../../../base/node/random.ts'
import { showAccessList } from '../../../protocol/access/access-list.ts'
import { CommandError, Exit } from '../../exit.ts'
import type { Terminal } from '../../terminal.ts'
import { parseExpiry } from '../../units.ts'
import {
  addUsersVerb,
  changeUsers,
  entryOf,
  pathOf,
  readUsers,
  userNotFound,
  type UsersOptions,
} from './users-file.ts'
import { rightsOf, showEntries } from './user.ts'

const HELP = `
A token belongs to a user, and never has more permissions than that user. Its secret is shown only once. Change its
permissions with \`millrace user grant\` and \`millrace user revoke\`.

Examples:
  millrace token add alice/billing
  millrace token add alice/report read shop/orders --until 90d
  millrace token add alice/till write shop/orders
  millrace user grant alice/report read shop/carts`

interface AddOptions extends UsersOptions {
  readonly until?: number
}

export function tokenCommand(terminal: Terminal): Command {
  const command = new Command('token').description('create and revoke API tokens')
  const args = ['<user/name>', '[read|write|update]', '[resources...]']
  addUsersVerb(
    command,
    'add',
    args,
    'create a token and print it once; by default it has all permissions of its user',
  )
    .addOption(
      new Option('--until <time>', 'expiry: a duration from now, such as 90d, or a date').argParser(
        parseExpiry,
      ),
    )
    .action((name: string, right: string | undefined, resources: readonly string[], options: AddOptions) =>
      add(terminal, name, { right, resources, options }),
    )
  addUsersVerb(command, 'list', [], 'list tokens and their permissions').action((options: UsersOptions) =>
    list(terminal, options),
  )
  addUsersVerb(command, 'remove', ['<user/name>'], 'revoke a token').action(
    (name: string, options: UsersOptions) => remove(terminal, name, options),
  )
  return command.addHelpText('after', HELP)
}

async function add(
  terminal: Terminal,
  name: string,
  asked: { right: string | undefined; resources: readonly string[]; options: AddOptions },
): Promise<void> {
  const { right, resources, options } = asked
  const owner = ownerOf(name)
  if (owner === undefined || !/^[\w.@/-]+$/.test(name))
    throw new CommandError(Exit.usage, `Invalid token name '${name}'. Use USER/NAME, such as alice/billing`)
  const access = right === undefined ? entriesFor('*', 'update') : rightsOf(right, resources)
  const secret = newToken(nodeRandom)
  const key = { digest: digestOfToken(secret)!, untilMs: options.until }
  await changeUsers(options, (users, file) => {
    if (!users.byName.has(owner)) throw userNotFound(owner, options)
    if (entryOf(users, name) !== undefined)
      throw new CommandError(Exit.failed, `Token ${name} already exists. Remove it, or choose another name`)
    return withEntry(file, { name, key, access })
  })
  terminal.note(`Created token ${name}. It is shown only once:`)
  await terminal.result(options, { token: name, secret, ...expiryOf(key.untilMs) }, secret)
}

async function list(terminal: Terminal, options: UsersOptions): Promise<void> {
  const tokens = [...((await readUsers(options))?.tokens.values() ?? [])]
  if (options.json === true)
    for (const { name, access, key } of tokens)
      await terminal.json({
        token: name,
        may: showGrants(access),
        access: showAccessList(access),
        ...expiryOf(key.untilMs),
      })
  else if (tokens.length === 0) terminal.note('There are no tokens.')
  else
    await terminal.line(
      showEntries('TOKEN', tokens, { head: 'EXPIRES', of: (token) => showExpiry(token as Token) }),
    )
}

function showExpiry({ key }: Token): string {
  return expiryOf(key.untilMs).until ?? 'never'
}

function expiryOf(untilMs: number | undefined): { until?: string } {
  return untilMs === undefined ? {} : { until: new Date(untilMs).toISOString().replace(/\.\d+/, '') }
}

async function remove(terminal: Terminal, name: string, options: UsersOptions): Promise<void> {
  await changeUsers(options, (users, file) => {
    const token = entryOf(users, name)
    if (token === undefined || !('key' in token))
      throw new CommandError(Exit.notFound, `Token ${name} not found in ${pathOf(options)}`)
    return withoutEntry(file, name)
  })
  await terminal.result(options, { token: name, removed: true }, `Revoked token ${name}`)
}
