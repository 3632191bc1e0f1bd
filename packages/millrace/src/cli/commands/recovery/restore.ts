/** `millrace restore`. */
import { Command, Option } from 'commander'
import { nodeHost } from '../../../base/node/host.ts'
import { archiveUrlOf } from '../../../server/archive-url.ts'
import { addDataOption } from '../../data-option.ts'
import { CommandError, Exit } from '../../exit.ts'
import { showBytes } from '../../show.ts'
import type { Terminal } from '../../terminal.ts'
import { parsePositiveInteger } from '../../units.ts'
import { withProgress } from './progress.ts'

interface Options {
  readonly data: string
  readonly archive?: string
  readonly backup?: number
  readonly chunks: boolean
  readonly json?: boolean
}

const RESTORE_HELP = `
Creates a new store from the last complete backup in a directory. The restored store has a new identity, so clients
treat it as a different store from the original. It has the users, tokens and permissions of that backup.

The chunks go to a new, empty archive. With --no-chunks, or for a backup without chunks and no --archive, the store keeps
the original's archive. It only reads that, until you start it with \`millrace serve --take-over\`.

Example:
  millrace restore /mnt/backup/monday --data ./restored`

export function restoreCommand(terminal: Terminal): Command {
  return addDataOption(
    new Command('restore').description('create a store from a backup'),
    'new or empty directory for the store',
  )
    .argument('<directory>', 'backup directory')
    .option('--archive <url>', 'empty archive for the store: a directory or s3://BUCKET/PREFIX')
    .option('--backup <number>', 'which backup to restore (default: the newest)', parsePositiveInteger)
    .addOption(
      new Option('--no-chunks', "copy no chunks, and keep using the original server's archive").conflicts(
        'archive',
      ),
    )
    .option('--damaged', 'restore the intact parts of a corrupt backup')
    .option('--json', 'print JSON')
    .addHelpText('after', RESTORE_HELP)
    .action(async (from: string, options: Options & { readonly damaged?: true }) => {
      const { data: to } = options
      const { restoreStore } = await import('../../../server/maintenance/backup.ts')
      const warn = (error: Error): void => terminal.note(`Warning: ${error.message}`)
      const onCorruption = options.damaged === true ? warn : undefined
      const { number, atMs, bytes, users, archive, sharesArchive } = await withProgress(terminal, (shown) =>
        restoreStore({
          host: nodeHost(),
          from,
          to,
          number: options.backup,
          archive: archiveOf(options),
          withoutChunks: !options.chunks,
          onCorruption,
          signal: shown.signal,
          onProgress: ({ step, doneBytes, totalBytes }) => shown.onProgress(step, doneBytes, totalBytes),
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
          : !sharesArchive
            ? `\nIts archive is ${archive}.`
            : `\nThe store reads older events from ${archive}, but archives nothing yet. To replace the original, stop that and run: millrace serve --data ${to} --take-over\nThat deletes the events that were archived since the backup.`
      await terminal.result(
        options,
        { data: to, number, at, bytes, users: users ?? null, archive },
        `Restored ${to} as of ${at}: ${showBytes(bytes)}\n${access}${takeOver}`,
      )
    })
}

function archiveOf({ archive, data }: Options): string | undefined {
  try {
    return archive === undefined ? undefined : archiveUrlOf(archive, data)
  } catch (cause) {
    throw new CommandError(Exit.usage, `--archive ${(cause as Error).message}`, { cause })
  }
}
