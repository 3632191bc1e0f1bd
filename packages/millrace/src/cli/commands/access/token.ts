/** `millrace token`: tokens, with which programs act for users. */
import { Command, Option } from 'commander'
import { entriesFor, showGrants } from '../../../access/grants.ts'
import { digestOfToken, newToken } from '../../../access/tokens.ts'
import { ownerOf, type Token, withEntry, withoutEntry } from '../../../access/users.ts'
import { nodeRandom } from '../../../base/node/random.ts'
import { showAccessList } from '../../../protocol/access/access-list.ts'
import { CommandError, Exit } from '../../exit.ts'
import type { Terminal } from '../../terminal.ts'
import { parseExpiry } from '../../units.ts'
import { addUsersVerb, changeUsers, entryOf, pathOf, readUsers, type UsersOptions } from './users-file.ts'
import { rightsOf, showEntries } from './user.ts'

const HELP = `
A token is named after the user whom it belongs to, and never may do more. It is shown only once. Rights can be granted
and revoked later as for users.

Examples:
  millrace token add alice/billing
  millrace token add alice/report read shop/orders --until 90d
  millrace user grant alice/report read shop/carts`

interface AddOptions extends UsersOptions {
  readonly until?: number
}

export function tokenCommand(terminal: Terminal): Command {
  const command = new Command('token').description('make and end tokens for programs')
  const args = ['<user/name>', '[read|update]', '[places...]']
  addUsersVerb(
    command,
    'add',
    args,
    'make a token, and print it once; without rights it may do what its user may',
  )
    .addOption(
      new Option('--until <time>', 'when it ends: a span from now, such as 90d, or a date').argParser(
        parseExpiry,
      ),
    )
    .action((name: string, right: string | undefined, places: readonly string[], options: AddOptions) =>
      add(terminal, name, { right, places, options }),
    )
  addUsersVerb(command, 'list', [], 'print all tokens and what they may do').action((options: UsersOptions) =>
    list(terminal, options),
  )
  addUsersVerb(command, 'remove', ['<user/name>'], 'end a token').action(
    (name: string, options: UsersOptions) => remove(terminal, name, options),
  )
  return command.addHelpText('after', HELP)
}

async function add(
  terminal: Terminal,
  name: string,
  asked: { right: string | undefined; places: readonly string[]; options: AddOptions },
): Promise<void> {
  const { right, places, options } = asked
  const owner = ownerOf(name)
  if (owner === undefined || !/^[\w.@/-]+$/.test(name))
    throw new CommandError(
      Exit.usage,
      `A token is named after its user, such as alice/billing, not '${name}'`,
    )
  const access = right === undefined ? entriesFor('*', 'update') : rightsOf(right, places)
  const secret = newToken(nodeRandom)
  const key = { digest: digestOfToken(secret)!, untilMs: options.until }
  await changeUsers(options, (users, file) => {
    if (!users.byName.has(owner))
      throw new CommandError(Exit.notFound, `There is no user ${owner} in ${pathOf(options)}`)
    if (entryOf(users, name) !== undefined)
      throw new CommandError(
        Exit.failed,
        `There is a token ${name} already: remove it, or choose another name`,
      )
    return withEntry(file, { name, key, access })
  })
  terminal.note(`This is the token ${name}. It is shown only now:`)
  await terminal.result(options, { token: name, secret, ...endOf(key.untilMs) }, secret)
}

async function list(terminal: Terminal, options: UsersOptions): Promise<void> {
  const tokens = [...((await readUsers(options))?.tokens.values() ?? [])]
  if (options.json === true)
    for (const { name, access, key } of tokens)
      await terminal.json({
        token: name,
        may: showGrants(access),
        access: showAccessList(access),
        ...endOf(key.untilMs),
      })
  else if (tokens.length === 0) terminal.note('There are no tokens.')
  else
    await terminal.line(
      showEntries('TOKEN', tokens, { head: 'UNTIL', of: (token) => showEnd(token as Token) }),
    )
}

function showEnd({ key }: Token): string {
  return endOf(key.untilMs).until ?? 'removed'
}

function endOf(untilMs: number | undefined): { until?: string } {
  return untilMs === undefined ? {} : { until: new Date(untilMs).toISOString().replace(/\.\d+/, '') }
}

async function remove(terminal: Terminal, name: string, options: UsersOptions): Promise<void> {
  await changeUsers(options, (users, file) => {
    const token = entryOf(users, name)
    if (token === undefined || !('key' in token))
      throw new CommandError(Exit.notFound, `There is no token ${name} in ${pathOf(options)}`)
    return withoutEntry(file, name)
  })
  await terminal.result(options, { token: name, removed: true }, `The token ${name} has ended`)
}
