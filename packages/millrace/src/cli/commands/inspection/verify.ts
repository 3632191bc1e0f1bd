/** `millrace verify`. */
import { Command } from 'commander'
import { verify } from '../../../server/maintenance/inspection.ts'
import { CommandError, Exit } from '../../exit.ts'
import { showBytes, showCount, showTable } from '../../show.ts'
import type { Terminal } from '../../terminal.ts'
import { addSourceOptions, reading, type SourceOptions } from './source.ts'

const HELP = `
Reads every byte of a store or a backup, and names the files, streams and ranges that are corrupt. It changes nothing,
and works while the store is in use. It downloads every chunk of the archive, unless you pass --local.

The exit status is 1 if anything is corrupt, and otherwise 3 if the archive cannot be read.

Examples:
  millrace verify --data ./data
  millrace verify /mnt/backup/monday`

const SOURCES = { stopped: 'store', running: 'running store', backup: 'backup' } as const

export function verifyCommand(terminal: Terminal): Command {
  return addSourceOptions(new Command('verify').description('check a store or a backup for corruption'))
    .argument('[directory]', 'the same as --data')
    .option('--local', 'check only the local files, and not the archive')
    .addHelpText('after', HELP)
    .action(async (given: string | undefined, options: SourceOptions & { readonly local?: true }) => {
      const directory = given ?? options.data
      const { kind, problems, value } = await reading(terminal, directory, (source) =>
        verify({
          ...source,
          isLocal: options.local,
          onArchiveProgress: ({ doneBytes, totalBytes }) =>
            terminal.progress(`${showBytes(doneBytes)} of ${showBytes(totalBytes)} verified in the archive`),
          onProgress: ({ doneBytes, totalBytes }) =>
            terminal.progress(`${showBytes(doneBytes)} of ${showBytes(totalBytes)} verified`),
        }),
      )
      const { lost = [], hasQuarantine = false, ...counts } = value ?? {}
      const dataLost = value === undefined || hasQuarantine || lost.length > 0
      const archive = value?.archive
      const isCorrupt = problems.length > 0 || dataLost
      const ok = !isCorrupt && archive?.error === undefined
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
          : `Verified the ${source}: ${size}${isCorrupt ? '' : ', no corruption'}`,
      )
      const inArchive = archive?.corruptChunks ?? 0
      if (archive !== undefined)
        lines.push(
          `${archive.checked ? 'Verified' : 'Did not verify'} the archive ${archive.url}: ${showBytes(archive.bytes)} in ${showCount(archive.chunks, 'chunk')}${archive.checked && inArchive === 0 ? ', no corruption' : ''}`,
        )
      await terminal.result(
        options,
        { directory, kind, ok, dataLost, ...counts, problems, lost },
        lines.join('\n'),
      )
      if (ok) return
      const unreachable = archive?.error && `Cannot read the archive: ${archive.error}`
      if (!isCorrupt) throw new CommandError(Exit.unreachable, unreachable!)
      if (unreachable !== undefined) terminal.note(unreachable)
      if (inArchive > 0 && inArchive === problems.length)
        throw new CommandError(
          Exit.failed,
          'Found corrupt or missing chunks. Put back intact copies, for example older versions of the objects. If the log still has the events of a chunk, remove the object and restart the store, which uploads it again.',
        )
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
