/** What `verify` and `inspect` share: finding the store or backup, and Ctrl-C. */
import type { Command } from 'commander'
import { DiskError } from '../../../base/host.ts'
import { nodeHost } from '../../../base/node/host.ts'
import { ObjectStoreError } from '../../../base/object-store.ts'
import type { InspectionOptions } from '../../../server/maintenance/inspection.ts'
import { addDataOption } from '../../data-option.ts'
import { CommandError, Exit } from '../../exit.ts'
import { warnIfUnresponsive } from '../../session.ts'
import type { Terminal } from '../../terminal.ts'

export interface SourceOptions {
  readonly data: string
  readonly json?: boolean
}

export function addSourceOptions(command: Command): Command {
  return addDataOption(command, 'data directory or backup directory').option('--json', 'print JSON')
}

export async function reading<T>(
  terminal: Terminal,
  directory: string,
  read: (options: InspectionOptions) => Promise<T>,
): Promise<T> {
  const signal = terminal.stopSignal()
  const whileAsking = <A>(answer: Promise<A>): Promise<A> =>
    warnIfUnresponsive(directory, answer, (text) => terminal.note(text))
  try {
    return await read({ host: nodeHost(), directory, signal, whileAsking })
  } catch (cause) {
    if (signal.aborted) throw new CommandError(Exit.failed, 'Interrupted.', { cause })
    if (cause instanceof DiskError && cause.code === 'not-found' && cause.path === directory)
      throw new CommandError(Exit.notFound, `There is no store or backup in ${directory}`, { cause })
    if (cause instanceof ObjectStoreError)
      throw new CommandError(
        Exit.unreachable,
        `Cannot read the bytes that are only in the archive: ${cause.message}`,
        { cause },
      )
    throw cause
  } finally {
    terminal.endProgress()
  }
}
