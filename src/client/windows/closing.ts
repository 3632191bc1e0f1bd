/** The steps that close windows: they call `onClose`, and remove the windows' entries. */
import { Backoff, orAborted, withDeadline } from '../../base/concurrency/waiting.ts'
import { dateOf } from '../../base/date.ts'
import { CLOSER, firstKey, HAS_RESULTS, windowOfKey, windowPrefix } from '../../protocol/windows.ts'
import { MillraceError } from '../errors.ts'
import { HANDLING_MS } from '../process/step-runner.ts'
import { Effects } from '../steps/effects.ts'
import { LIMITS_MAX } from '../time-limit.ts'
import type { TableChange, TableEntry } from '../wire/segment-calls.ts'
import { WINDOWS_PER_STEP, type WindowsParts } from './parts.ts'
import type { Watermark } from './entries.ts'
import { isPartial } from './partial.ts'
import { uncountedKey, withUncounted } from './uncounted.ts'
import { requireValueShape } from './value-shape.ts'
import { startOfWindow } from './watermark.ts'

/** One step, whose input is the table itself. Resolves with false after a conflict. */
export async function closeSome<T, A>(parts: WindowsParts<T, A>, watermark: Watermark): Promise<boolean> {
  const { context, entries, committer, run, retries, signal } = parts
  const backoff = new Backoff(context.host, retries.pauses)
  for (let attempt = 1; ; attempt++) {
    const snapshot = await orAborted(committer.loadOwn(CLOSER), signal)
    const page = { fromKey: firstKey(run, 'window'), toKey: windowPrefix(run, watermark.ms + 1) }
    const due = await entries.list({ ...page, count: WINDOWS_PER_STEP })
    if (snapshot === undefined || due.length === 0) return false
    await requireValueShape(parts)
    const effects = new Effects<never>(context, undefined, { signal })
    const { count, failure } = await handleAll(parts, { due, watermark }, effects)
    if (count > 0) {
      const closed = due.slice(0, count)
      const skipped = closed.map(({ key }) => windowOfKey(key)).filter(({ end }) => isPartial(watermark, end))
      const offset = effects.outputs.size > 0 ? HAS_RESULTS : snapshot.progress.get(CLOSER)!.offset
      const isCommitted = await committer.commit(snapshot, {
        starts: new Map(),
        ends: new Map([[CLOSER, { offset }]]),
        outputs: effects.outputs.values(),
        change: { puts: await countSkipped(parts, skipped), removals: closed.map(removalOf), checks: [] },
      })
      if (!isCommitted) return false
      for (const { key, end } of skipped) {
        const start = dateOf(startOfWindow(end - 1, parts.windows))
        context.report({ kind: 'window-skipped', group: parts.group, key, start, end: dateOf(end) })
      }
      return true
    }
    if (attempt >= retries.attempts) throw failure
    await backoff.wait(signal)
  }
}

async function countSkipped<T, A>(
  { context, entries, run, tableSegment }: WindowsParts<T, A>,
  windows: readonly unknown[],
): Promise<TableChange['puts']> {
  if (windows.length === 0) return []
  const key = uncountedKey(run, tableSegment)
  const [entry] = await entries.read([key])
  const counters = windows.map(() => 'partial' as const)
  return [withUncounted({ key, entry }, counters, context.host.clock.now())]
}

/** Calls `onClose` until the step is full, or until a call fails. `effects` then has only those of the `count` finished calls. */
async function handleAll<T, A>(
  { context, entries, group, windows: options, timeoutMs, signal }: WindowsParts<T, A>,
  { due, watermark }: { due: readonly TableEntry[]; watermark: Watermark },
  effects: Effects<never>,
): Promise<{ count: number; failure?: unknown }> {
  const { clock } = context.host
  const endMs = clock.monotonicMs() + HANDLING_MS
  let count = 0
  const handle = async (): Promise<void> => {
    for (const entry of due) {
      const { end, key } = windowOfKey(entry.key)
      const value = entries.parse<A>(entry)
      const start = dateOf(startOfWindow(end - 1, options))
      // An earlier run has closed those before `resumeAt`, and this one has only parts of them.
      if (start >= (options.resumeAt ?? start) && !isPartial(watermark, end))
        await options.onClose({ key, start, end: dateOf(end), value }, effects.stepAt(+start))
      if (!effects.isSettled) await effects.settle()
      if (effects.isClosed) return
      effects.finishEvent()
      count++
      if (effects.isFull || clock.monotonicMs() >= endMs) return
    }
  }
  const error = (): Error => {
    const { end, key } = windowOfKey(due[count]!.key)
    const problem = `onClose of group ${group} has not ended after ${LIMITS_MAX} times its timeoutMs of ${timeoutMs}, for the key '${key}' and the end ${dateOf(end).toISOString()}. Limit whatever it waits for, or raise timeoutMs`
    return new MillraceError('handler-stuck', problem, { group })
  }
  try {
    const ms = HANDLING_MS + LIMITS_MAX * timeoutMs
    await (ms === Infinity ? orAborted(handle(), signal) : withDeadline(clock, { ms, error, signal }, handle))
    return { count }
  } catch (failure) {
    signal.throwIfAborted()
    return { count, failure }
  } finally {
    effects.abandonEvent()
  }
}

export function removalOf({ key, version }: TableEntry): { key: Buffer; condition: TableEntry['version'] } {
  return { key, condition: version }
}
