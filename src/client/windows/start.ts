/** A run that starts behind some events lacks parts of their windows. So its watermark begins at the end of the last of those. */
import { parseEventPointer } from '../../protocol/event-pointer.ts'
import { splitSegmentId, streamOfSegment } from '../../protocol/names.ts'
import { runKey } from '../../protocol/steps.ts'
import { MillraceError } from '../errors.ts'
import { startCutsOf } from '../group/state/configuration.ts'
import { describeStream } from '../metadata/info.ts'
import { unlessNotFound } from '../metadata/resolve.ts'
import { showCuts } from '../metadata/cuts.ts'
import { type HandleParts, openReader } from '../stream-reads.ts'
import { unlessMissing } from '../wire/segment-calls.ts'
import { timeOf, type WindowsParts } from './adding.ts'
import { endOfWindow, FUTURE_MS } from './watermark.ts'

/** So many of the skipped events are looked at, in each stream. */
const SKIPPED_EVENTS = 1000

/** Each worker calls this before its first step. Rejects if the run could not be exact. */
export async function prepareRun<T, A>(parts: WindowsParts<T, A>): Promise<void> {
  await requireHistory(parts)
  if (parts.windows.periodMs === undefined) await skipPartialWindows(parts)
}

async function skipPartialWindows<T, A>(parts: WindowsParts<T, A>): Promise<void> {
  const { synchronizer, committer, entries, run, windows: options } = parts
  if (options.resumeAt !== undefined) return
  for (;;) {
    const { watermark, segments } = await entries.times()
    const [running] = await entries.read([runKey(run)])
    if (running === undefined || watermark.condition !== 'absent' || segments.size > 0) return
    const inputs = [...synchronizer.state.positions().values()].flatMap((some) => [...some.keys()])
    let newestMs = -Infinity
    for (const stream of new Set(inputs.map(streamOfSegment)))
      newestMs = Math.max(newestMs, (await unlessNotFound(newestSkipped(parts, stream))) ?? -Infinity)
    if (newestMs === -Infinity) return
    const first = { watermark: endOfWindow(newestMs, options), graceMs: options.graceMs }
    const puts = [{ ...watermark, value: Buffer.from(JSON.stringify(first)) }]
    const checks = [{ key: running.key, condition: running.version }]
    if (await committer.change({ puts, removals: [], checks })) return
  }
}

/** Undefined if the run skips nothing of this stream. */
async function newestSkipped<T, A>(parts: WindowsParts<T, A>, stream: string): Promise<number | undefined> {
  const { context, identity, synchronizer, form, signal } = parts
  const metadata = identity.metadata.of(stream)
  const handle = { context, form, metadata, creation: {} } as HandleParts<T>
  const common = { tombstones: true, onDecodeError: 'skip', onDamage: 'skip', signal } as const
  const cut = startCutsOf(synchronizer.state.config).get(stream)
  const skipped: { timeMs: number; pointer: string }[] = []
  if (cut !== undefined) {
    const until = showCuts(new Map([[stream, cut]]))
    for await (const event of openReader(handle, { ...common, until, last: SKIPPED_EVENTS }))
      skipped.push({ timeMs: timeOf(parts, event), pointer: event.pointer })
  }
  const timed = skipped.filter(({ timeMs }) => !Number.isNaN(timeMs))
  for (const { timeMs, pointer } of timed.toSorted((one, other) => other.timeMs - one.timeMs)) {
    const { segment, offset: value } = parseEventPointer(pointer)
    const arrivedMs = await unlessMissing(
      context.segments.ask(segment, { about: 'arrived', value }, { signal }),
    )
    if (timeMs <= (arrivedMs ?? -Infinity) + FUTURE_MS) return timeMs
  }
  const head = await metadata.head({ signal })
  if ([...head].every(([id, offset]) => offset === 0 && splitSegmentId(id).epoch === 0)) return undefined
  // The times of deleted events are unknown. The oldest event that is left stands for them.
  const { oldest } = await describeStream(context.segments, metadata, { signal })
  if (oldest === undefined) return undefined
  for await (const event of openReader(handle, { ...common, until: 'tail' })) {
    const timeMs = timeOf(parts, event)
    if (!Number.isNaN(timeMs)) return Math.min(timeMs, +oldest)
  }
  return undefined
}

/** A reset to a time whose events are deleted ends at the head. A run that resumes from there would close partial windows. */
async function requireHistory<T, A>(parts: WindowsParts<T, A>): Promise<void> {
  const { context, identity, synchronizer, entries, group, windows, signal } = parts
  if (windows.resumeAt === undefined || (await entries.times()).watermark.graceMs !== undefined) return
  const segments = [...synchronizer.state.positions().values()].flatMap((some) => [...some.keys()])
  for (const stream of new Set(segments.map(streamOfSegment))) {
    const metadata = identity.metadata.of(stream)
    const head = await metadata.head({ signal })
    if ([...head].every(([id, offset]) => offset === 0 && splitSegmentId(id).epoch === 0)) continue
    const { name, oldest } = await describeStream(context.segments, metadata, { signal })
    if (oldest === undefined || +oldest <= +windows.resumeAt - FUTURE_MS) continue
    const problem = `Cannot resume the windows of group ${group} at ${windows.resumeAt.toISOString()}: ${name} has deleted its events before ${oldest.toISOString()}, so the first windows could be partial. To accept that, leave out resumeAt. To prevent it, keep events for longer than two windows, their grace and five minutes, at each site`
    throw new MillraceError('conflict', problem, { group, stream })
  }
}
