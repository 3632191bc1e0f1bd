/**
 * Keeps a new version of an application away from the open windows of an earlier one, if its `initial` has other types or fields.
 * One entry holds the shape of all open windows of a run. Each step that adds is conditional on it.
 */
import { dateOf } from '../../base/date.ts'
import { murmur3OfText } from '../../protocol/murmur3.ts'
import { firstKey, NEVER } from '../../protocol/windows.ts'
import { MillraceError } from '../errors.ts'
import { unlessNotFound } from '../metadata/resolve.ts'
import type { TableChange, TableEntry } from '../wire/segment-calls.ts'
import type { Times } from './entries.ts'
import type { WindowsParts } from './parts.ts'
import { unreadBefore } from '../process/unread.ts'
import { FUTURE_MS, startOfWindow } from './watermark.ts'

const SHAPE_LENGTH_MAX = 200

interface StoredShape {
  readonly shape: string
  /** Set by a worker that wants another shape. A step that adds clears it, so that the worker learns of the step's windows. */
  readonly isReleased?: boolean
}

/** Such as `{ "count": number, "sum": number }`. A long one ends in a hash. */
function valueShapeOf(initial: unknown): string {
  const text = typeTextOf(initial)
  if (text.length <= SHAPE_LENGTH_MAX) return text
  return `${text.slice(0, SHAPE_LENGTH_MAX)}… (${(murmur3OfText(text, 0).firstLow >>> 0).toString(16)})`
}

function typeTextOf(value: unknown): string {
  if (value === null) return 'null'
  if (typeof value !== 'object') return typeof value
  if (Array.isArray(value)) return `[${value.map(typeTextOf).join(', ')}]`
  const fields = Object.entries(value).filter(([, member]) => member !== undefined)
  const texts = fields.map(([name, member]) => `${JSON.stringify(name)}: ${typeTextOf(member)}`)
  return texts.length === 0 ? '{}' : `{ ${texts.toSorted().join(', ')} }`
}

/** Rejects with `conflict` if a window of another shape is open. Otherwise resolves with the entry, as it was before that look. */
export async function requireValueShape<T, A>(parts: WindowsParts<T, A>): Promise<TableEntry | undefined> {
  const { entries, run, windows: options } = parts
  const keys = [firstKey(run, 'shape')]
  for (;;) {
    const [entry] = await entries.read(keys)
    const stored = entry && entries.parse<StoredShape>(entry)
    if (stored === undefined || stored.shape === valueShapeOf(options.initial)) return entry
    const times = await entries.times()
    if (times.firstEnd === Infinity) return entry
    // Another worker of this version may have opened the window meanwhile.
    const [again] = await entries.read(keys)
    if (again?.version === entry!.version) throw await otherShapeError(parts, stored.shape, times)
  }
}

/** What a step commits with its windows. `entry` is as the step has read it, before its windows. */
export async function claimValueShape<T, A>(
  parts: WindowsParts<T, A>,
  entry: TableEntry | undefined,
): Promise<Pick<TableChange, 'puts' | 'checks'>> {
  const { entries, committer, run, windows: options } = parts
  const target = { key: firstKey(run, 'shape'), condition: entry?.version ?? 'absent' } as const
  const putsOf = (value: StoredShape): TableChange['puts'] => [
    { ...target, value: Buffer.from(JSON.stringify(value)) },
  ]
  const own = valueShapeOf(options.initial)
  const { shape = own, isReleased = false } = entry ? entries.parse<StoredShape>(entry) : {}
  const isOwn = shape === own
  if (isOwn && entry !== undefined && !isReleased) return { puts: [], checks: [target] }
  if (!isOwn) await requireValueShape(parts)
  if (isOwn || isReleased) return { puts: putsOf({ shape: own }), checks: [] }
  // A step of the other version may open a window right after the look. So the release comes first, and then another look.
  await committer.change({ puts: putsOf({ shape, isReleased: true }), removals: [], checks: [] })
  return claimValueShape(parts, (await entries.read([target.key]))[0])
}

async function otherShapeError<T, A>(
  parts: WindowsParts<T, A>,
  shape: string,
  times: Times,
): Promise<MillraceError> {
  const { group, windows: options } = parts
  // Unprocessed events can open windows before the first open one, down to the watermark.
  const openMs = startOfWindow(Math.min(times.watermark.ms, times.firstEnd - 1), options)
  const startMs = options.periodMs?.startMs ?? Math.max(openMs, options.resumeAt?.getTime() ?? -Infinity)
  const loss = await lossSince(parts, startMs - FUTURE_MS)
  const problem = [
    `Cannot continue the open windows of group ${group}: they began with an \`initial\` of the shape ${shape}, but this worker's is ${valueShapeOf(options.initial)}`,
    'Nothing is lost, and workers with the former can continue',
    ...(loss === undefined ? rebuildSteps(parts, startMs, times) : stepsWithoutReset(parts, loss)),
  ]
  return new MillraceError('conflict', problem.join('. '), { group })
}

/** Why the input may lack events that have arrived since this time. Undefined if it has them all. */
async function lossSince<T, A>(parts: WindowsParts<T, A>, sinceMs: number): Promise<string | undefined> {
  const { identity, signal } = parts
  const heads = await identity.metadata.heads({ signal })
  const { deletedMs } = await unreadBefore(parts, heads)
  if (deletedMs >= sinceMs)
    return `its input has deleted its events before ${dateOf(deletedMs + 1).toISOString()}`
  for (const stream of heads.keys()) {
    const config = await unlessNotFound(identity.metadata.of(stream).config({ signal }))
    if (config?.wasCompacted === true)
      return `the compaction of ${stream} may have deleted some of their events`
  }
  return undefined
}

function stepsWithoutReset<T, A>({ windows: options }: WindowsParts<T, A>, loss: string): readonly string[] {
  return [
    `Do not reset the group, because nothing could rebuild its open windows: ${loss}`,
    options.periodMs === undefined
      ? 'Keep the former version running, and start the latter as a new group with a new output. Delete the old group once the new one has its first result, and the old one has all before it'
      : 'Finish the period with the former version',
  ]
}

/** `startMs` is the start of the first window to rebuild. */
function rebuildSteps<T, A>(
  { windows: options }: WindowsParts<T, A>,
  startMs: number,
  { watermark, firstEnd }: Times,
): readonly string[] {
  const codeOf = (ms: number): string => `new Date('${dateOf(ms).toISOString()}')`
  const isFromHead = options.periodMs !== undefined || startMs <= NEVER
  return [
    'To rebuild the windows with the latter, stop all workers of the group. If any has run since this error, or retention may have deleted events since, start this one again for current steps',
    isFromHead
      ? "Then call group.reset('head'), and start the workers"
      : `Then call group.reset(${codeOf(startMs - FUTURE_MS)}), and start the workers with resumeAt: ${codeOf(startMs)}`,
    'The input must keep its events from there until the group has caught up',
    ...(firstEnd <= watermark.ms || (options.periodMs !== undefined && watermark.ms > startMs)
      ? ['Windows were being closed, so let onClose skip any result that its output has already']
      : []),
    options.onLate === undefined
      ? 'onUncounted can get events again'
      : 'Leave out onLate until the group has caught up, because it would get events that earlier results include',
  ]
}
