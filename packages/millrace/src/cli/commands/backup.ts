/** `millrace backup` and `millrace restore`. */
import { Command } from 'commander'
import { nodeHost } from '../../base/node/host.ts'
import { addDataOption } from '../data-option.ts'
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
Copies the store as it is now, while programs and servers may go on using it. The folder then has one backup: the
next one copies only what is new, and replaces it once it is complete. Keep several folders for several backups.

Examples:
  millrace backup /mnt/backup/monday
  millrace backup /mnt/backup/orders --data ./data`

const RESTORE_HELP = `
Makes a new store from the last complete backup in a folder. It goes its own way from there: clients take it for
another store than the one that was backed up.

Example:
  millrace restore /mnt/backup/monday --data ./restored`

export function backupCommand(terminal: Terminal): Command {
  return addOptions(
    new Command('backup').description('copy a store that may be in use'),
    'folder of the store',
  )
    .argument('<folder>', 'where the backup is, or will be')
    .addHelpText('after', BACKUP_HELP)
    .action(async (to: string, options: Options) => {
      const { data: from } = options
      checkStore(from)
      const { backUp } = await import('../../server/backup.ts')
      const onCorruption = (error: Error): void => terminal.note(`Warning: ${error.message}`)
      const whileAsking = <T>(answer: Promise<T>): Promise<T> =>
        warnIfUnresponsive(from, answer, (text) => terminal.note(text))
      const copied = await copying(terminal, (shown) =>
        restartIfSuspended(shown.signal, (signal) =>
          backUp({ host: nodeHost(), from, to, onCorruption, whileAsking, ...shown, signal }),
        ),
      )
      const { bytes, copiedBytes } = copied
      const text = `${to} has a backup of ${from}: ${showBytes(bytes)}, of which ${showBytes(copiedBytes)} were new`
      await terminal.result(options, { backup: to, ...copied }, text)
    })
}

export function restoreCommand(terminal: Terminal): Command {
  return addOptions(
    new Command('restore').description('make a store from a backup'),
    'new or empty folder for the store',
  )
    .argument('<folder>', 'where the backup is')
    .option('--damaged', 'restore what is intact of a damaged backup')
    .addHelpText('after', RESTORE_HELP)
    .action(async (from: string, options: Options & { readonly damaged?: true }) => {
      const { data: to } = options
      const { restoreStore } = await import('../../server/backup.ts')
      const warn = (error: Error): void => terminal.note(`Warning: ${error.message}`)
      const onCorruption = options.damaged === true ? warn : undefined
      const { atMs, bytes } = await copying(terminal, (shown) =>
        restoreStore({ host: nodeHost(), from, to, onCorruption, ...shown }),
      )
      const at = new Date(atMs).toISOString()
      await terminal.result(
        options,
        { data: to, at, bytes },
        `${to} has the store as it was at ${at}: ${showBytes(bytes)}`,
      )
    })
}

/** A backup that is stopped with Ctrl-Z must not keep the folder from the programs that use it. */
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

/** Ctrl-C ends a copy, and a terminal shows how far it is. */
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
    throw new CommandError(Exit.failed, 'Stopped. What was there before is still there.', { cause: error })
  } finally {
    terminal.endProgress()
  }
}
