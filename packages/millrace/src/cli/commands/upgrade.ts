/** `millrace upgrade`. */
import { Command } from 'commander'
import { nodeHost } from '../../base/node/host.ts'
import { upgradeStore } from '../../server/upgrade.ts'
import { addDataOption } from '../data-option.ts'
import { checkStore } from '../session.ts'
import type { Terminal } from '../terminal.ts'

const HELP = `
As long as a store has an older format, the version of Millrace that wrote it can open it. Once it has a newer one, that
version refuses it, and changes nothing.

Example:
  millrace upgrade --finish --data /var/lib/millrace`

export function upgradeCommand(terminal: Terminal): Command {
  return addDataOption(new Command('upgrade'), 'folder of the store')
    .description('say which format a store has, and give it the newest one')
    .option('--finish', 'give it the newest one')
    .option('--json', 'print JSON')
    .addHelpText('after', HELP)
    .action(async (options: { readonly data: string; readonly finish?: true; readonly json?: true }) => {
      const { data } = options
      checkStore(data)
      const known = await upgradeStore({ host: nodeHost(), directory: data, finish: options.finish === true })
      const { format, newest } = known
      const rest =
        format === newest
          ? 'the newest one of this version: nothing is left to finish'
          : `and gets format ${newest} with millrace upgrade --finish --data ${data}, or when it is next opened`
      await terminal.result(options, { data, ...known }, `${data} has format ${format}, ${rest}`)
    })
}
