/** `millrace login` and `millrace logout`: who the user is to a server. */
import { Command } from 'commander'
import { connect } from '../../../client/connect.ts'
import type { Credentials } from '../../../client/wire/credentials.ts'
import { CommandError, Exit } from '../../exit.ts'
import { saveLogin, pathOfLogins } from './saved-logins.ts'
import { addServerOption, readTls, type ServerOption } from '../../session.ts'
import { readSecret } from '../../secrets.ts'
import type { Terminal } from '../../terminal.ts'

const HELP = `
Later commands for the same --server then use it. MILLRACE_TOKEN takes the place of a login, for example in scripts.

Examples:
  millrace login alice --server tls://store.example.org:9090
  millrace login --server tls://store.example.org:9090     asks for a token`

interface LoginOptions extends ServerOption {
  readonly passwordStdin?: boolean
}

export function loginCommand(terminal: Terminal): Command {
  const command = new Command('login')
    .description('say who you are to a server, and keep it')
    .argument('[name]', 'your name there; without one, you are asked for a token')
    .option('--password-stdin', 'take the password or token from the standard input instead of asking for it')
    .addHelpText('after', HELP)
  return addServerOption(command).action((name: string | undefined, options: LoginOptions) =>
    login(terminal, name, options),
  )
}

export function logoutCommand(terminal: Terminal): Command {
  const command = new Command('logout').description('forget who you are to a server')
  return addServerOption(command).action(async ({ server }: ServerOption) => {
    if (!saveLogin(server, undefined))
      throw new CommandError(Exit.notFound, `There was no login for ${server}`)
    terminal.note(`Forgot the login for ${server}`)
  })
}

async function login(terminal: Terminal, name: string | undefined, options: LoginOptions): Promise<void> {
  const { server, data } = options
  if (data !== undefined)
    throw new CommandError(Exit.usage, 'Whoever may read a folder needs no login for it')
  const secret = await readSecret(terminal, {
    question: name === undefined ? 'Token: ' : 'Password: ',
    fromInput: options.passwordStdin,
  })
  const credentials: Credentials = name === undefined ? { token: secret } : { user: name, password: secret }
  const store = await connect(server, { tls: readTls(options), credentials })
  await store.close()
  saveLogin(server, credentials)
  terminal.note(`Logged in to ${server}; ${pathOfLogins()} keeps it.`)
  if (/^tcp:\/\/(?!127\.|localhost|\[::1\])/i.test(server))
    terminal.note(
      'Nothing is encrypted on the way there: others may read it. Servers with a certificate are at tls://',
    )
}
