/** `millrace backup`. */
import { existsSync } from 'node:fs'
import { Command } from 'commander'
import { nodeHost } from '../../../base/node/host.ts'
import { addDataOption, usersOption } from '../../data-option.ts'
import { CommandError, Exit } from '../../exit.ts'
import { checkStore, warnIfUnresponsive } from '../../session.ts'
import { showBytes, showCount } from '../../show.ts'
import { onSuspend } from '../../signals.ts'
import type { Terminal } from '../../terminal.ts'
import { parsePositiveInteger } from '../../units.ts'
import { withProgress } from './progress.ts'

interface Options {
  readonly data: string
  readonly keep: number
  readonly chunks: boolean
  readonly json?: boolean
}

const BACKUP_HELP = `
Takes a consistent snapshot of the store, even while it is in use. Later backups to the same directory copy only what
is new. When one is complete, the oldest beyond --keep are removed.

The backup includes the users file. If a stopped server keeps that file outside its data directory, pass --users.
It also includes the chunks of the archive. With --no-chunks, a restore needs the archive for older events.

Examples:
  millrace backup /mnt/backup/monday
  millrace backup /mnt/backup/orders --data ./data --keep 7`

export function backupCommand(terminal: Terminal): Command {
  return addDataOption(
    new Command('backup').description('back up a store, even while it is in use'),
    'data directory',
  )
    .argument('<directory>', 'backup directory')
    .option('--keep <count>', 'how many backups to keep', parsePositiveInteger, 1)
    .option('--no-chunks', "leave out the chunks of a single server's archive")
    .addOption(usersOption())
    .option('--json', 'print JSON')
    .addHelpText('after', BACKUP_HELP)
    .action(async (to: string, options: Options & { readonly users?: string }) => {
      const { data: from, users } = options
      await checkStore(from)
      if (users !== undefined && !existsSync(users))
        throw new CommandError(Exit.notFound, `Users file ${users} not found. Nothing was backed up.`)
      const { backUp } = await import('../../../server/maintenance/backup.ts')
      const onCorruption = (error: Error): void => terminal.note(`Warning: ${error.message}`)
      const whileAsking = <T>(answer: Promise<T>): Promise<T> =>
        warnIfUnresponsive(from, answer, (text) => terminal.note(text))
      const copied = await withProgress(terminal, (shown) =>
        restartIfSuspended(shown.signal, (signal) =>
          backUp({
            host: nodeHost(),
            from,
            to,
            users,
            keep: options.keep,
            withoutChunks: !options.chunks,
            onCorruption,
            whileAsking,
            onProgress: ({ step, doneBytes, totalBytes }) => shown.onProgress(step, doneBytes, totalBytes),
            signal,
          }),
        ),
      )
      const { bytes, copiedBytes } = copied
      const text = `Backed up ${from} to ${to}: ${showBytes(bytes)}, ${showBytes(copiedBytes)} copied. This is backup ${copied.number}.`
      const access =
        copied.users === undefined
          ? 'No users are included, because the store has no users file. If its server uses one elsewhere, pass --users.'
          : `The users in ${copied.users} are included.`
      const archive =
        copied.archive === undefined
          ? ''
          : copied.chunks !== undefined
            ? `\nThe archive ${copied.archive} is included: ${showCount(copied.chunks, 'chunk')}.`
            : `\nThe archive ${copied.archive} is not copied. A restore needs it for the events that are no longer local. Retention, truncation and deletion remove them from it.`
      await terminal.result(
        options,
        { backup: to, ...copied, users: copied.users ?? null },
        `${text}\n${access}${archive}`,
      )
    })
}

/** On Ctrl-Z, releases the directory before suspending, so that other processes are not blocked. Restarts on resume. */
async function restartIfSuspended<T>(
  signal: AbortSignal,
  copy: (signal: AbortSignal) => Promise<T>,
): Promise<T> {
  for (;;) {
    const suspending = new AbortController()
    let suspend: (() => void) | undefined
    const end = onSuspend((now) => {
      suspend = now
      suspending.abort()
    })
    try {
      return await copy(AbortSignal.any([signal, suspending.signal]))
    } catch (error) {
      if (!suspending.signal.aborted) throw error
    } finally {
      suspend?.()
      end()
    }
  }
}
