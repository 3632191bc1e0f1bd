/** The credentials that `millrace login` saves for each server, in a file with mode 0600. */
import { mkdirSync, readFileSync, renameSync, rmSync, statSync, writeFileSync } from 'node:fs'
import { homedir } from 'node:os'
import { dirname, join } from 'node:path'
import { retryWhileBusy } from '../../../base/node/busy-files.ts'
import { textOfFile } from '../../../base/parsing/strict-decoder.ts'
import type { Credentials } from '../../../client/wire/credentials.ts'
import { CommandError, codeOf, Exit } from '../../exit.ts'

type Logins = Readonly<Record<string, Credentials>>

const NO_HOME = 'Set XDG_CONFIG_HOME to a writable directory, or use MILLRACE_TOKEN instead of a login'

/** `MILLRACE_TOKEN` takes precedence over a saved login. */
export function credentialsFor(server: string): Credentials | undefined {
  const { MILLRACE_TOKEN: token = '' } = process.env
  return token === '' ? readLogins()[keyOf(server)] : { token }
}

/** Undefined `credentials` delete the saved login. Returns whether one existed before. */
export async function saveLogin(server: string, credentials: Credentials | undefined): Promise<boolean> {
  const { [keyOf(server)]: before, ...others } = readLogins()
  if (before === undefined && credentials === undefined) return false
  const logins = credentials === undefined ? others : { ...others, [keyOf(server)]: credentials }
  const path = pathOfLogins()
  try {
    mkdirSync(dirname(path), { recursive: true, mode: 0o700 })
    // A file that exists would keep its mode, and another user may have it open.
    rmSync(`${path}.new`, { force: true })
    writeFileSync(`${path}.new`, `${JSON.stringify(logins, undefined, 2)}\n`, { flag: 'wx', mode: 0o600 })
    await retryWhileBusy(async () => renameSync(`${path}.new`, path))
  } catch (error) {
    throw new CommandError(Exit.failed, `Cannot write ${path}: ${(error as Error).message}. ${NO_HOME}`)
  }
  return before !== undefined
}

export function pathOfLogins(): string {
  const { XDG_CONFIG_HOME: directory = '' } = process.env
  return join(directory === '' ? join(home(), '.config') : directory, 'millrace', 'logins.json')
}

function home(): string {
  try {
    // An empty HOME would put passwords in the working directory.
    if (homedir() !== '') return homedir()
  } catch {
    // Containers often run with a uid that has no entry in /etc/passwd.
  }
  throw new CommandError(Exit.failed, `Cannot save a login without a home directory. ${NO_HOME}`)
}

/** Undefined if the file is missing, or there is no home directory that this user can enter. */
function findLogins(): { readonly path: string; readonly mode: number } | undefined {
  try {
    const path = pathOfLogins()
    return { path, mode: statSync(path).mode }
  } catch {
    return undefined
  }
}

function readLogins(): Logins {
  const found = findLogins()
  if (found === undefined) return {}
  const { path, mode } = found
  try {
    if (process.platform !== 'win32' && (mode & 0o077) !== 0)
      throw new CommandError(
        Exit.failed,
        `${path} is accessible to other users. Run \`chmod 600\` on it, and change the passwords it contains`,
      )
    return JSON.parse(textOfFile(readFileSync(path))) as Logins
  } catch (error) {
    if (error instanceof CommandError) throw error
    // The file of another user, after `sudo -E` or `su -p`.
    if (codeOf(error) === 'EACCES') return {}
    // Omit the cause: a parse error could quote a password.
    throw new CommandError(Exit.failed, `Cannot read ${path}; remove it, and log in again`)
  }
}

function keyOf(server: string): string {
  return server.trim().toLowerCase().replace(/\/$/, '')
}
