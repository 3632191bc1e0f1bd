/** Reads and atomically updates the users file, even while a server uses it. */
import { existsSync } from 'node:fs'
import {
  constants,
  type FileHandle,
  mkdir,
  open,
  readFile,
  realpath,
  rename,
  rm,
  stat,
} from 'node:fs/promises'
import { dirname, join, resolve } from 'node:path'
import { setTimeout as sleep } from 'node:timers/promises'
import { textOfFile } from '../../../base/parsing/text.ts'
import { Command } from 'commander'
import { nodeHost } from '../../../base/node/host.ts'
import { connectLocalController } from '../../../client/wire/local-controller.ts'
import { AUTHORIZATION } from '../../../protocol/controller/service.ts'
import { refuseIfUnusable } from '../../../server/directory/cluster-directory.ts'
import { socketFiles } from '../../../server/directory/socket-files.ts'
import { type Entry, NO_USERS, parseUsers, type Users } from '../../../access/users.ts'
import { addDataOption, usersOption } from '../../data-option.ts'
import { CommandError, codeOf, Exit } from '../../exit.ts'
import { hasStore } from '../../session.ts'

export interface UsersOptions {
  readonly data: string
  readonly users?: string
  readonly json?: boolean
}

/** Adds a verb to its noun. `args` are its arguments in the syntax of commander. */
export function addUsersVerb(
  noun: Command,
  name: string,
  args: readonly string[],
  description: string,
): Command {
  const verb = new Command(name).description(description)
  for (const argument of args) verb.argument(argument)
  noun.addCommand(verb)
  return addDataOption(verb, 'data directory of the store')
    .addOption(usersOption())
    .option('--json', 'print JSON')
    .hook('preAction', refuseIfMeantForServer)
    .hook('preAction', refuseIfMeantForCluster)
}

/** No node would read a users file there, so the cluster would stay as it is. */
async function refuseIfMeantForCluster(verb: Command): Promise<void> {
  const { data, users } = verb.opts<UsersOptions>()
  if (users !== undefined) return
  await refuseIfUnusable(data).catch((cause: unknown) => {
    if ((cause as { code?: unknown }).code === 'unknown-version') throw cause
    const message = `${data} belongs to a cluster, whose users are not in a data directory. Pass the nodes' users file with --users`
    throw new CommandError(Exit.usage, message, { cause })
  })
}

/** Most commands go to `MILLRACE_SERVER`. These cannot, and would report on a directory that the user never chose. */
function refuseIfMeantForServer(verb: Command): void {
  const server = process.env['MILLRACE_SERVER'] ?? ''
  const options = verb.opts<UsersOptions>()
  if (server === '' || verb.getOptionValueSource('data') !== 'default' || options.users !== undefined) return
  if (hasStore(options.data) || existsSync(pathOf(options))) return
  throw new CommandError(
    Exit.usage,
    "Users are managed in the server's files, not through MILLRACE_SERVER. Run this on the server's host, with its data directory as --data.",
  )
}

export function userNotFound(name: string, options: UsersOptions): CommandError {
  const path = pathOf(options)
  const hint = existsSync(path) ? '' : ", which does not exist. Pass the server's data directory as --data"
  return new CommandError(Exit.notFound, `User ${name} not found in ${path}${hint}`)
}

export function pathOf({ data, users }: UsersOptions): string {
  return resolve(users ?? join(data, 'users'))
}

/** Resolves with undefined if the file does not exist. */
export async function readUsers(options: UsersOptions): Promise<Users | undefined> {
  const path = pathOf(options)
  const text = await readText(path)
  return text === undefined ? undefined : parseUsers(text, path)
}

/** `change` returns the new text of the file, and may be called twice. If it throws, nothing is changed. */
export async function changeUsers(
  options: UsersOptions,
  change: (users: Users, text: string) => string,
): Promise<void> {
  const given = pathOf(options)
  // If the path is a symlink, replace its target.
  const path = await realpath(given).catch(() => given)
  // A change that fails must not leave a new directory behind.
  if (!existsSync(dirname(path))) change(NO_USERS, '')
  const unfinished = `${path}.new`
  const file = await attempt(path, async () => {
    await mkdir(dirname(path), { recursive: true, mode: 0o700 })
    return createAlone(unfinished)
  })
  try {
    const text = (await readText(path)) ?? ''
    const changed = change(parseUsers(text, path), text)
    // Validate the result, so that a bug here cannot prevent the server's next start.
    parseUsers(changed, path)
    await attempt(path, async () => {
      await file.writeFile(changed)
      await giveToOwner(file, path)
      await file.sync()
      await rename(unfinished, path)
    })
  } catch (error) {
    await rm(unfinished, { force: true })
    throw error
  } finally {
    await file.close()
  }
  await attempt(path, () => syncDirectory(dirname(path)))
  await tellServer(options.data)
}

/** A busy or suspended server picks up the change later, by polling. */
const TAKEN_MS_MAX = 2000

/** Resolves when the server that uses the directory, if any, has reloaded the users. */
async function tellServer(data: string): Promise<void> {
  const host = nodeHost()
  const server = connectLocalController(host, socketFiles(resolve(data)).controller)
  await server
    .getControllerServerList(
      {},
      { metadata: { [AUTHORIZATION]: 'changed' }, signal: AbortSignal.timeout(TAKEN_MS_MAX) },
    )
    .catch(() => undefined)
  await server.close()
}

export function entryOf({ byName, groups, tokens }: Users, name: string): Entry | undefined {
  return byName.get(name) ?? groups.get(name) ?? [...tokens.values()].find((token) => token.name === name)
}

async function readText(path: string): Promise<string | undefined> {
  return attempt(path, () =>
    readFile(path).then(textOfFile, (error: unknown) => {
      if (codeOf(error) === 'ENOENT') return undefined
      throw error
    }),
  )
}

const TRIES = 50
const TRY_AGAIN_MS = 100

/** The temporary file doubles as a lock against concurrent commands. */
async function createAlone(path: string): Promise<FileHandle> {
  for (let tries = 1; ; tries++) {
    try {
      return await open(path, 'wx', 0o600)
    } catch (error) {
      if (codeOf(error) !== 'EEXIST') throw error
      if (tries === TRIES)
        throw new CommandError(
          Exit.failed,
          `Another command is changing the users file. If none is running, remove the leftover ${path}`,
        )
      await sleep(TRY_AGAIN_MS)
    }
  }
}

/** When root edits the file, the account that runs the server must still be able to read it. */
async function giveToOwner(file: FileHandle, path: string): Promise<void> {
  const { uid, gid } = await stat(path).catch(() => stat(dirname(path)))
  if ((await file.stat()).uid !== uid) await file.chown(uid, gid)
}

async function syncDirectory(path: string): Promise<void> {
  if (process.platform === 'win32') return
  const directory = await open(path, constants.O_RDONLY)
  try {
    await directory.sync()
  } finally {
    await directory.close()
  }
}

async function attempt<T>(path: string, action: () => Promise<T>): Promise<T> {
  try {
    return await action()
  } catch (error) {
    if (error instanceof CommandError) throw error
    throw new CommandError(Exit.failed, `Cannot use ${path}: ${(error as Error).message}`, { cause: error })
  }
}
