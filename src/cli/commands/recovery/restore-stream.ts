/** `millrace stream restore`, and `stream undelete`, which only explains it. */
import { setTimeout as sleep } from 'node:timers/promises'
import type { Command } from 'commander'
import { called } from '../../../client/errors.ts'
import type { StreamRestore } from '../../../protocol/admin/mirrors.ts'
import type { ControllerService } from '../../../protocol/controller/service.ts'
import { scopedName, type StreamName, writtenName, writtenScopedName } from '../../../protocol/names.ts'
import { CommandError, Exit } from '../../exit.ts'
import { parseName } from '../../names.ts'
import { withController } from '../../session.ts'
import type { Terminal } from '../../terminal.ts'
import { addVerb, type VerbOptions } from '../verbs.ts'
import { type Watched, withProgress } from './progress.ts'
import { showInLine } from '../../show.ts'

type Restored = Exclude<StreamRestore, { state: 'copying' }>

const POLL_MS = 250
/** The command gives up after copying has failed for this long. The server keeps trying. */
const FAILING_MS_MAX = 60_000
const DURATIONS = { d: 86_400_000, h: 3_600_000, min: 60_000, s: 1000, ms: 1 }
const SIZES = { GiB: 2 ** 30, MiB: 2 ** 20, KiB: 2 ** 10, B: 1 }

function stepsFor(stream: string): string {
  return `  millrace restore BACKUP --data ./rescue --archive ./rescue-archive
  millrace serve --data ./rescue --controller-port 9190 --segment-store-port 0 --rescue
  millrace site add rescue tcp://localhost:9190
  millrace stream restore ${stream} --from rescue
  millrace site remove rescue`
}

const HELP = `
Stop the stream's writers and readers first. Groups that have read beyond the backup move back to its end. If the command
is interrupted, run it again.

Example:
${stepsFor('shop/orders')}`

export function addRestoreVerbs(command: Command, terminal: Terminal): void {
  addVerb(command, 'restore', ['<stream>'], 'bring a deleted stream back from a backup')
    .requiredOption('--from <site>', 'the site that serves the backup')
    .option('--without-queues', "leave out the stream's queues")
    .addHelpText('after', HELP)
    .action(
      async (
        text: string,
        options: VerbOptions & { readonly from: string; readonly withoutQueues?: boolean },
      ) => {
        const { from, withoutQueues } = options
        const { scope, name } = parseName(text)
        const stream = writtenScopedName({ scope, stream: name })
        if (from.includes('/'))
          throw new CommandError(
            Exit.usage,
            `--from takes the name of a site, not a path or a URL. Serve the backup as a site first:\n${stepsFor(stream)}`,
          )
        const { state, omitted, ...restored } = await withProgress(terminal, (watched) =>
          withController(options, (controller) =>
            restore(controller, { scope, stream: name, from, withoutQueues }, watched),
          ),
        )
        const movedGroups = restored.movedGroups.map(writtenName)
        const flags = flagsOf(omitted)
        const update = flags.length === 0 ? undefined : `millrace stream update ${stream} ${flags.join(' ')}`
        const lines = [
          state === 'restored'
            ? `Restored the stream ${stream} from ${from}.`
            : `The stream ${stream} was already restored from ${from}.`,
          ...movedGroups.map(
            (group) => `Moved the group ${showInLine(group)} back to a position that the backup has.`,
          ),
          ...(omitted.retention
            ? ['Retention is off, because it could delete the restored events at once.']
            : []),
          ...(update === undefined ? [] : ['To restore the rest of the policy, run:', `  ${update}`]),
        ]
        await terminal.result(
          options,
          { stream, from, restored: state === 'restored', movedGroups, omitted, command: update },
          lines.join('\n'),
        )
      },
    )
  addVerb(command, 'undelete', ['[stream]'], 'explain how to get a deleted stream back').action(
    (stream: string = 'NAME') => {
      throw new CommandError(
        Exit.usage,
        `A deletion cannot be undone, but you can restore the stream from a backup:\n${stepsFor(stream)}\nTo prevent another deletion, run \`millrace stream update ${stream} --protect\``,
      )
    },
  )
}

/** Each `restoreStream` is audited, so the wait uses the mirror's status. */
async function restore(
  controller: ControllerService,
  request: Parameters<ControllerService['restoreStream']>[0],
  watched: Watched,
): Promise<Restored> {
  const { scope, stream } = request
  const { signal } = watched
  for (;;) {
    const result = await called(scopedName(scope, stream), () =>
      controller.restoreStream(request, { signal }),
    )
    if (result.state !== 'copying') return result
    await awaitCopy(controller, { scope, stream }, watched)
    watched.onProgress('Restoring the groups and queues', 0)
  }
}

async function awaitCopy(
  controller: ControllerService,
  name: StreamName,
  { signal, onProgress, onRetry }: Watched,
): Promise<void> {
  for (let workedAtMs = performance.now(), copied = 0; ;) {
    await sleep(POLL_MS, undefined, { signal })
    const [status] = (await controller.listMirrors(name, { signal })).mirrors
    if (status === undefined) {
      if ((await controller.checkStreamExists(name, { signal })).exists) return
      throw new CommandError(Exit.failed, 'The restore was cancelled, because its mirror was deleted')
    }
    const { isComplete, state, reason, copiedBytes = 0, lagBytes } = status
    if (isComplete || state === 'stopped') return
    onProgress('Copying events', copiedBytes, lagBytes === undefined ? undefined : copiedBytes + lagBytes)
    if (state !== 'failing' || copiedBytes !== copied) [workedAtMs, copied] = [performance.now(), copiedBytes]
    else onRetry(new Error(reason))
    if (performance.now() - workedAtMs > FAILING_MS_MAX)
      throw new CommandError(
        Exit.unreachable,
        `Cannot copy ${status.name}: ${reason}. Run the command again to continue`,
      )
  }
}

function flagsOf({ retention, tiering, guarantee, expireAfterMs }: Restored['omitted']): string[] {
  const limits = (ageMs?: number, bytes?: number): string =>
    [exactly(ageMs, DURATIONS), exactly(bytes, SIZES)].filter(Boolean).join(',')
  const values = {
    '--retention': limits(retention?.ageMs, retention?.bytes),
    '--retention-max': limits(retention?.ageMsMax, retention?.bytesMax),
    '--expire-after': exactly(expireAfterMs ?? undefined, DURATIONS),
    '--archive-after': exactly(tiering?.archiveAfterMs, DURATIONS),
    '--keep-local': exactly(tiering?.keepLocalMs, DURATIONS),
    '--guarantee': guarantee && `${exactly(guarantee.bytesPerSecond, SIZES)}/s`,
  }
  return Object.entries(values).flatMap(([flag, value]) => (value ? [flag, value] : []))
}

/** In the largest unit that needs no rounding. */
function exactly(
  value: number | string | undefined,
  units: Readonly<Record<string, number>>,
): string | undefined {
  if (typeof value !== 'number') return value
  const [unit, size] = Object.entries(units).find(([, one]) => value % one === 0)!
  return `${value / size}${unit}`
}
