/** `millrace repair`. */
import { Command } from 'commander'
import { nodeHost } from '../../../base/node/host.ts'
import { repairCluster, type Repaired, repairStore } from '../../../server/maintenance/repair.ts'
import { addDataOption } from '../../data-option.ts'
import { CommandError, Exit } from '../../exit.ts'
import { showCount } from '../../show.ts'
import type { Terminal } from '../../terminal.ts'
import { withProgress } from './progress.ts'
import { addStorageOptions, type StorageFlags, storageOf } from './storage.ts'

const HELP = `
Lists each damaged object, what its loss costs, and the command to run next. It repairs nothing unless you ask:

--rebuild restores what other objects or running nodes still have. --from does that too, and also puts back the chunks,
checkpoints and journal records that a backup has. Neither loses anything. An interrupted repair can be run again.

Nodes and servers can keep running, except while a cluster's identity or roster is rebuilt.

The exit status is 1 if any damage is left, and 3 if the storage cannot be reached.

Examples:
  millrace repair --cluster archive --archive s3://bucket/prod
  millrace repair --cluster archive --archive s3://bucket/prod --from s3://backups/prod
  millrace repair --data ./data --from /mnt/backup`

interface Options extends StorageFlags {
  readonly data: string
  readonly from?: string
  readonly rebuild?: true
  readonly quick?: true
  readonly json?: true
}

type Damage = Repaired['damage'][number]

/** One of the remedies for an object, which are listed best first. */
interface Remedy {
  readonly when?: string
  readonly command: string
}

export function repairCommand(terminal: Terminal): Command {
  const command = new Command('repair').description('list damaged objects, and repair them')
  return addStorageOptions(addDataOption(command, 'data directory of a single server'))
    .option('--rebuild', 'rebuild the objects that need no backup')
    .option('--from <dest>', 'put back the objects that the backups in this directory or s3:// URL have')
    .option('--quick', 'check only the names and sizes of chunks')
    .option('--json', 'print JSON')
    .addHelpText('after', HELP)
    .action(async (options: Options) => {
      const storage = storageOf(options)
      const outcome = await withProgress(terminal, (watched) => {
        const how = {
          ...watched,
          host: nodeHost(),
          from: options.from,
          rebuilds: options.rebuild,
          isQuick: options.quick,
        }
        return storage
          ? repairCluster({ ...how, ...storage })
          : repairStore({ ...how, directory: options.data })
      })
      await report(terminal, options, outcome)
    })
}

async function report(
  terminal: Terminal,
  options: Options,
  { repaired, unchecked, ...outcome }: Repaired,
): Promise<void> {
  const damage = outcome.damage.map((one) => ({ ...one, cost: costOf(one), next: remediesOf(one, options) }))
  const lines = repaired.map(({ object, how }) => `${how === 'rebuilt' ? 'Rebuilt' : 'Put back'} ${object}`)
  for (const { object, problem, cost, next } of damage)
    lines.push(
      `${object} is ${problem}`,
      `  Cost: ${cost}`,
      ...next.map(
        ({ when, command }, nth) => `  ${nth === 0 ? 'Next' : 'Or'}${when ? `, ${when}` : ''}: ${command}`,
      ),
    )
  lines.push(...unchecked)
  const ok = damage.length + unchecked.length === 0
  if (ok) lines.push(repaired.length > 0 ? 'No damage is left' : 'Found nothing to repair')
  await terminal.result(options, { ok, repaired, damage, unchecked }, lines.join('\n'))
  if (!ok) throw new CommandError(Exit.failed, `Found ${showCount(damage.length, 'damaged object')}`)
}

function costOf({ kind, containers = [], lost = [] }: Damage): string {
  const ranges = lost.map(
    ({ segment, from, to }) => `bytes ${from} ${to === undefined ? 'and later' : `to ${to}`} of ${segment}`,
  )
  const shown = [
    ...ranges.slice(0, 5),
    ...(ranges.length > 5 ? [`${ranges.length - 5} more ranges`] : []),
  ].join(', ')
  if (kind === 'identity' || kind === 'roster') return 'no data, but no node can start'
  if (kind === 'store') return 'no data, but the archive cannot be used'
  if (kind === 'envelope' || kind === 'end') return 'no data'
  if (kind === 'chunk') return shown || 'no data while the log still has its events'
  if (containers.length === 0) return shown || "see 'millrace verify'"
  return `no node can load ${containers.length === 1 ? 'container' : 'containers'} ${containers.toSorted((one, other) => one - other).join(', ')}. The other containers are served${shown && `. Lost: ${shown}`}`
}

/** Leaves out what this run has tried. */
function remediesOf({ kind, object }: Damage, options: Options): Remedy[] {
  const isCluster = storageOf(options) !== undefined
  const repair = ['millrace repair', ...flagsOf(options, isCluster)].join(' ')
  const rebuild = `${repair} --rebuild`
  if (kind === 'identity' || kind === 'roster') return [{ when: 'with all nodes stopped', command: rebuild }]
  if (kind === 'store' || kind === 'envelope' || kind === 'end') return [{ command: rebuild }]
  const remedies: Remedy[] = []
  if (isCluster && kind !== 'chunk' && options.rebuild === undefined && options.from === undefined)
    remedies.push({ when: 'if the node that wrote it still runs', command: rebuild })
  if ((isCluster || kind === 'chunk') && options.from === undefined)
    remedies.push({ when: 'if a backup has it', command: `${repair} --from BACKUP` })
  remedies.push({ when: 'after putting back an intact copy yourself', command: repair })
  const target = isCluster ? '--cluster BACKEND' : '--data NEW_DIRECTORY'
  remedies.push(
    kind === 'chunk'
      ? { when: 'to give up its events', command: `${repair} --accept-loss ${quoted(object)}` }
      : {
          when: 'to give up all changes since a backup',
          command: `millrace restore ${quoted(options.from ?? 'BACKUP')} ${target} --archive NEW_ARCHIVE`,
        },
  )
  return remedies
}

/** The flags that name the same storage again. The environment still applies. */
function flagsOf(options: Options, isCluster: boolean): string[] {
  if (!isCluster) return ['--data', quoted(options.data)]
  return Object.entries(options)
    .filter(([key]) => /^(cluster|archive|config|bookkeeper)/.test(key))
    .flatMap(([key, value]) => [`--${key.replace(/[A-Z]/g, '-$&').toLowerCase()}`, quoted(String(value))])
}

function quoted(word: string): string {
  return /^[\w./:,=@%+-]+$/.test(word) ? word : `'${word.replaceAll("'", "'\\''")}'`
}
