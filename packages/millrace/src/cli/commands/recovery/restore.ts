/** `millrace restore`. */
import { Command } from 'commander'
import { nodeHost } from '../../../base/node/host.ts'
import { addDataOption } from '../../data-option.ts'
import { showBytes } from '../../show.ts'
import type { Terminal } from '../../terminal.ts'
import { withProgress } from './progress.ts'

interface Options {
  readonly data: string
  readonly json?: boolean
}

const RESTORE_HELP = `
Creates a new store from the last complete backup in a directory. The restored store has a new identity, so clients
treat it as a different store from the original. It has the users, tokens and permissions of that backup.
If the store has an archive, the restored one only reads it, until you start it with \`millrace serve --take-over\`.

Example:
  millrace restore /mnt/backup/monday --data ./restored`

export function restoreCommand(terminal: Terminal): Command {
  return addDataOption(
    new Command('restore').description('create a store from a backup'),
    'new or empty directory for the store',
  )
    .argument('<directory>', 'backup directory')
    .option('--damaged', 'restore the intact parts of a corrupt backup')
    .option('--json', 'print JSON')
    .addHelpText('after', RESTORE_HELP)
    .action(async (from: string, options: Options & { readonly damaged?: true }) => {
      const { data: to } = options
      const { restoreStore } = await import('../../../server/maintenance/backup.ts')
      const warn = (error: Error): void => terminal.note(`Warning: ${error.message}`)
      const onCorruption = options.damaged === true ? warn : undefined
      const { atMs, bytes, users, archive } = await withProgress(terminal, (shown) =>
        restoreStore({
          host: nodeHost(),
          from,
          to,
          onCorruption,
          signal: shown.signal,
          onProgress: ({ doneBytes, totalBytes }) => shown.onProgress('Copying', doneBytes, totalBytes),
        }),
      )
      const at = new Date(atMs).toISOString()
      const access =
        users === undefined
          ? `The backup has no users, so a server on localhost requires no authentication. To change that: millrace user add NAME --data ${to}`
          : `Authentication is on, with the users in ${users}. Any that were removed since the backup are back.`
      const takeOver =
        archive === undefined
          ? ''
          : `\nThe store reads older events from ${archive}, but archives nothing yet. To replace the original, stop that and run: millrace serve --data ${to} --take-over\nThat deletes the events that were archived since the backup.`
      await terminal.result(
        options,
        { data: to, at, bytes, users: users ?? null, archive },
        `Restored ${to} as of ${at}: ${showBytes(bytes)}\n${access}${takeOver}`,
      )
    })
}
