/** `millrace purge`. */
import { randomUUID } from 'node:crypto'
import { Command } from 'commander'
import { followPurge } from '../../protocol/admin/purge.ts'
import { CommandError, Exit, unlessUnimplemented } from '../exit.ts'
import { addServerOption, type ServerOption, withController } from '../session.ts'
import type { Terminal } from '../terminal.ts'
import { withProgress } from './recovery/progress.ts'
import { showInLine } from '../show.ts'

const HELP = `
Applies the retention and compaction that are due. Then it rewrites the files and chunks that have deleted data, on all
nodes of a cluster. Clients can work meanwhile. The command needs an administrator, and can be interrupted and repeated.

It never touches what a running backup or a quarantined container needs, or the copy from before a migration. It names
those, and the exit status is then 1.

Examples:
  millrace purge --data ./data
  millrace purge --server tcp://node1:9090`

export function purgeCommand(terminal: Terminal): Command {
  return addServerOption(new Command('purge'))
    .description('remove deleted events and table entries from the storage now')
    .option('--json', 'print JSON')
    .addHelpText('after', HELP)
    .action(async (options: ServerOption & { readonly json?: true }) => {
      const store = options.data ?? options.server
      const id = randomUUID()
      const blocked = await withProgress(terminal, ({ signal, onProgress }) =>
        withController(options, (controller) =>
          followPurge(() => controller.purge({ id }, { signal }), onProgress).catch(unlessUnimplemented),
        ),
      )
      if (blocked === undefined)
        throw new CommandError(Exit.failed, `${store} cannot purge. Upgrade it to this version of Millrace`)
      const isComplete = blocked.length === 0
      const text = isComplete
        ? `Purged ${store}.`
        : blocked.map(({ message }) => showInLine(message)).join('\n')
      await terminal.result(options, { isComplete, blocked }, text)
      if (!isComplete) throw new CommandError(Exit.failed, `${store} may still have deleted data.`)
    })
}
