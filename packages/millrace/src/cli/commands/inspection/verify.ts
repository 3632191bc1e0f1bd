/** `millrace verify`. */
import { Command } from 'commander'
import { verify } from '../../../server/inspection.ts'
import { CommandError, Exit } from '../../exit.ts'
import { showBytes, showCount, showTable } from '../../show.ts'
import type { Terminal } from '../../terminal.ts'
import { addSourceOptions, reading, type SourceOptions } from './source.ts'

const HELP = `
Reads every byte of a store or a backup, and names the files, streams and ranges that are corrupt. It changes nothing,
and works while the store is in use. The exit status is 1 if anything is corrupt.

Examples:
  millrace verify --data ./data
  millrace verify /mnt/backup/monday`

const SOURCES = { stopped: 'store', running: 'running store', backup: 'backup' } as const

export function verifyCommand(terminal: Terminal): Command {
  return addSourceOptions(new Command('verify').description('check a store or a backup for corruption'))
    .argument('[directory]', 'the same as --data')
    .addHelpText('after', HELP)
    .action(async (given: string | undefined, options: SourceOptions) => {
      const directory = given ?? options.data
      const { kind, problems, value } = await reading(terminal, directory, (source) =>
        verify({
          ...source,
          onProgress: ({ doneBytes, totalBytes }) =>
            terminal.progress(`${showBytes(doneBytes)} of ${showBytes(totalBytes)} verified`),
        }),
      )
      const { lost = [], hasQuarantine = false, ...counts } = value ?? {}
      const dataLost = value === undefined || hasQuarantine || lost.length > 0
      const ok = problems.length === 0 && !dataLost
      const rows = lost.map(({ stream = '-', segment, from, to, events }) => [
        stream,
        segment,
        to === undefined ? `${from} and later` : `${from} to ${to}`,
        events === undefined ? 'unknown' : `about ${events}`,
      ])
      const lines = problems.map(({ message }) => message)
      if (rows.length > 0)
        lines.push('', showTable([['STREAM', 'SEGMENT', 'LOST OFFSETS', 'EVENTS'], ...rows]), '')
      const source = `${SOURCES[kind]} in ${directory}`
      const size = value && `${showBytes(value.bytes)} in ${showCount(value.files, 'file')}`
      lines.push(
        size === undefined
          ? `The ${source} cannot be opened`
          : `Verified the ${source}: ${size}${ok ? ', no corruption' : ''}`,
      )
      await terminal.result(
        options,
        { directory, kind, ok, dataLost, ...counts, problems, lost },
        lines.join('\n'),
      )
      if (ok) return
      throw new CommandError(
        Exit.failed,
        kind === 'backup'
          ? 'Found corruption. Keep your other backups, and back up again to a new directory.'
          : dataLost
            ? 'Found corruption, and data is lost. Check the disk, then put back intact copies of these files or restore a backup.'
            : 'Found corruption, but no data is lost. Check the disk.',
      )
    })
}
