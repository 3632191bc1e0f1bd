/** `--data` for commands that must resolve the same data directory as `millrace serve`. */
import { type Command, Option } from 'commander'
import { readConfig, SETTINGS } from '../server/config.ts'

export function addDataOption(command: Command, help: string): Command {
  const { env, fallback } = SETTINGS.data
  return command
    .addOption(new Option('--data <dir>', help).env(env).default(fallback))
    .hook('preAction', () => {
      if (process.env['MILLRACE_CONFIG'] === undefined) return
      const given =
        command.getOptionValueSource('data') === 'cli' ? command.opts<{ data: string }>() : undefined
      const { data, users } = readConfig({ flags: { data: given?.data }, env: process.env })
      command.setOptionValue('data', data)
      command.setOptionValue('users', command.getOptionValue('users') ?? users)
    })
}
