/** `millrace backup` and `millrace restore`. */
import { existsSync } from 'node:fs'
import { Command } from 'commander'
import { nodeHost } from '../../base/node/host.ts'
import { addDataOption, usersOption } from '../data-option.ts'
import { CommandError, Exit } from '../exit.ts'
import { checkStore, warnIfUnresponsive } from '../session.ts'
import { showBytes } from '../show.ts'
import { onSuspend } from '../signals.ts'
import type { Terminal } from '../terminal.ts'

interface Options {
  readonly data: string
  readonly json?: boolean
}

const BACKUP_HELP = `
Takes a consistent snapshot of the store, even while it is in use. A directory holds one backup. The next backup to it
is incremental, and replaces the previous one when complete. Use separate directories to keep several backups.

The backup includes the users file. If a stopped server keeps that file outside its data directory, pass --users.
It does not include the archive, and needs that for the events that are no longer local.

Examples:
  millrace backup /mnt/backup/monday
  millrace backup /mnt/backup/orders --data ./data`

const RESTORE_HELP = `
Creates a new store from the last complete backup in a directory. The restored store has a new identity, so clients
treat it as a different store from the original. It has the users, tokens and permissions of that backup.
If the store has an archive, the restored one only reads it, until you start it with \`millrace serve --take-over\`.

Example:
  millrace restore /mnt/backup/monday --data ./restored`

export function backupCommand(terminal: Terminal): Command {
  return addOptions(
    new Command('backup').description('back up a store, even while it is in use'),
    'data directory',
  )
    .argument('<directory>', 'backup directory')
    .addOption(usersOption())
    .addHelpText('after', BACKUP_HELP)
    .action(async (to: string, options: Options & { readonly users?: string }) => {
      const { data: from, users } = options
      await checkStore(from)
      if (users !== undefined && !existsSync(users))
        throw new CommandError(Exit.notFound, `Users file ${users} not found. Nothing was backed up.`)
      const { backUp } = await import('../../server/maintenance/backup.ts')
      const onCorruption = (error: Error): void => terminal.note(`Warning: ${error.message}`)
      const whileAsking = <T>(answer: Promise<T>): Promise<T> =>
        warnIfUnresponsive(from, answer, (text) => terminal.note(text))
      const copied = await copying(terminal, (shown) =>
        restartIfSuspended(shown.signal, (signal) =>
          backUp({ host: nodeHost(), from, to, users, onCorruption, whileAsking, ...shown, signal }),
        ),
      )
      const { bytes, copiedBytes } = copied
      const text = `Backed up ${from} to ${to}: ${showBytes(bytes)}, ${showBytes(copiedBytes)} copied`
      const access =
        copied.users === undefined
          ? 'No users are included, because the store has no users file. If its server uses one elsewhere, pass --users.'
          : `The users in ${copied.users} are included.`
      const archive =
        copied.archive === undefined
          ? ''
          : `\nThe archive ${copied.archive} is not copied. A restore needs it for the events that are no longer local. Retention, truncation and deletion remove them from it.`
      await terminal.result(
        options,
        { backup: to, ...copied, users: copied.users ?? null },
        `${text}\n${access}${archive}`,
      )
    })
}

export function restoreCommand(terminal: Terminal): Command {
  return addOptions(
    new Command('restore').description('create a store from a backup'),
    'new or empty directory for the store',
  )
    .argument('<directory>', 'backup directory')
    .option('--damaged', 'restore the intact parts of a corrupt backup')
    .addHelpText('after', RESTORE_HELP)
    .action(async (from: string, options: Options & { readonly damaged?: true }) => {
      const { data: to } = options
      const { restoreStore } = await import('../../server/maintenance/backup.ts')
      const warn = (error: Error): void => terminal.note(`Warning: ${error.message}`)
      const onCorruption = options.damaged === true ? warn : undefined
      const { atMs, bytes, users, archive } = await copying(terminal, (shown) =>
        restoreStore({ host: nodeHost(), from, to, onCorruption, ...shown }),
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

function addOptions(command: Command, help: string): Command {
  return addDataOption(command, help).option('--json', 'print JSON')
}

interface Shown {
  readonly signal: AbortSignal
  onProgress(progress: { readonly doneBytes: number; readonly totalBytes: number }): void
}

/** Runs a copy with a progress line. Ctrl-C cancels it. */
async function copying<T>(terminal: Terminal, copy: (shown: Shown) => Promise<T>): Promise<T> {
  const signal = terminal.stopSignal()
  try {
    return await copy({
      signal,
      onProgress: ({ doneBytes, totalBytes }) =>
        terminal.progress(`${showBytes(doneBytes)} of ${showBytes(totalBytes)} copied`),
    })
  } catch (error) {
    if (!signal.aborted) throw error
    throw new CommandError(Exit.failed, 'Interrupted. Existing data is unchanged.', { cause: error })
  } finally {
    terminal.endProgress()
  }
}
