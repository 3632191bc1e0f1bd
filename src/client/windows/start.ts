/**
 * Keeps partial windows from `onClose`. A run that starts behind some events, or passes deleted ones, lacks parts of their windows. So
 * its watermark moves to the end of the last of those at once, and their other events are late.
 */
import { assert } from '../../base/assert.ts'
import { dateOf } from '../../base/date.ts'
import type { Offsets } from '../../protocol/reader-group/group-checkpoints.ts'
import { runKey } from '../../protocol/steps.ts'
import { type GroupTime, NEVER } from '../../protocol/windows.ts'
import { MillraceError } from '../errors.ts'
import type { Cuts } from '../metadata/metadata.ts'
import { cutsOf, deletedAfter, unreadBefore } from '../process/unread.ts'
import type { WindowsParts } from './parts.ts'
import type { Watermark } from './entries.ts'
import { gapsAt } from './partial.ts'
import { requireRetained, requireWholePeriod } from './period.ts'
import { lastUnreadEnd, newestSkipped } from './unread.ts'
import { endOfWindow, FUTURE_MS } from './watermark.ts'

/** Each worker calls this before its first step. Rejects if a run with `period` or `resumeAt` would lack events. */
export async function prepareRun<T, A>(parts: WindowsParts<T, A>): Promise<void> {
  const { synchronizer, entries, source, windows: options } = parts
  source.gaps = new Map()
  for (;;) {
    // No step comes before the run's first entry. So if there is none afterwards, these positions are the start.
    const positions = synchronizer.state.positions()
    const { watermark, segments } = await entries.times()
    if (watermark.condition !== 'absent' || segments.size > 0)
      return passDeleted(parts, new Map([...positions.values()].flatMap((some) => [...some])))
    const untilMs = await partialUntil(parts, cutsOf(positions))
    const partial = untilMs > NEVER ? [{ afterMs: NEVER, untilMs }] : undefined
    const resumeMs = options.resumeAt?.getTime()
    const first = { watermark: Math.max(NEVER, untilMs), graceMs: options.graceMs, partial, resumeMs }
    if (await store(parts, watermark, first)) return
  }
}

/** The end of the last window that a run from this start may lack events of. */
async function partialUntil<T, A>(parts: WindowsParts<T, A>, start: Cuts): Promise<number> {
  const { periodMs, resumeAt } = parts.windows
  if (periodMs !== undefined) await requireWholePeriod(parts, parts.windows, start)
  else if (resumeAt !== undefined) await requireHistory(parts, resumeAt, start)
  else return lastUnreadEnd(parts, await unreadBefore(parts, start), parts.windows)
  return NEVER
}

/** A run that resumes promises all windows from `resumeAt` on. */
async function requireHistory<T, A>(parts: WindowsParts<T, A>, resumeAt: Date, start: Cuts): Promise<void> {
  const { group } = parts
  const { skipped, deletedMs } = await unreadBefore(parts, start)
  const refusal = (why: string): Error => {
    const problem = `Cannot resume the windows of group ${group} at ${resumeAt.toISOString()}: ${why}`
    return new MillraceError('conflict', problem, { group })
  }
  const sinceMs = +resumeAt - FUTURE_MS
  if (deletedMs >= sinceMs)
    throw refusal(
      `its input has deleted its events before ${dateOf(deletedMs + 1).toISOString()}, so the first windows could be partial. To continue with the first whole window, leave out resumeAt. To prevent this, keep events for longer than two windows, their grace and five minutes, at each site`,
    )
  if ((await newestSkipped(parts, skipped, { startMs: +resumeAt, endMs: Infinity }, sinceMs)) !== -Infinity)
    throw refusal(
      `its position skips events that may belong to them. Call group.reset(new Date('${dateOf(sinceMs).toISOString()}')). To start with the first whole window after its position instead, leave out resumeAt`,
    )
}

/** Call it before a step or a rise of the watermark, so that neither hides a gap that this worker's reader has passed. */
export async function passGaps<T, A>(parts: WindowsParts<T, A>): Promise<void> {
  const { gaps } = parts.source
  if (gaps === undefined || gaps.size === 0) return
  const known = new Map(gaps)
  await passDeleted(parts, new Map(Array.from(known, ([segment, { from }]) => [segment, from])))
  for (const [segment, gap] of known) if (gaps.get(segment) === gap) gaps.delete(segment)
}

/** Gives up the open windows that the deleted events after these positions may belong to. */
async function passDeleted<T, A>(parts: WindowsParts<T, A>, positions: Offsets): Promise<void> {
  const { committer, entries, windows: options } = parts
  // A saved position can trail the steps, and can be past a gap whose worker was killed.
  const processed = await committer.offsets([...positions.keys()])
  const offsets = new Map(
    Array.from(positions, ([segment, offset]) => [
      segment,
      offset < 0 ? offset : processed.get(segment) || offset,
    ]),
  )
  const deletedMs = await deletedAfter(parts, offsets)
  if (deletedMs === -Infinity) return
  const untilMs = endOfWindow(deletedMs + FUTURE_MS, options)
  for (;;) {
    const { watermark } = await entries.times()
    if (options.periodMs !== undefined) {
      if (watermark.ms < options.periodMs.endMs) requireRetained(parts.group, options, deletedMs)
      return
    }
    if (untilMs <= watermark.ms) return
    const partial = gapsAt(watermark, untilMs, [{ afterMs: watermark.ms, untilMs }], options)
    const next = { watermark: untilMs, graceMs: options.graceMs, partial, resumeMs: watermark.resumeMs }
    if (await store(parts, watermark, next)) return
  }
}

/** False after a conflict. A run that has ended needs no entry. */
async function store<T, A>(parts: WindowsParts<T, A>, stored: Watermark, next: GroupTime): Promise<boolean> {
  const { committer, entries, run } = parts
  assert(next.watermark >= stored.ms, 'A watermark never falls')
  const [running] = await entries.read([runKey(run)])
  if (running === undefined) return true
  return committer.change({
    puts: [{ key: stored.key, condition: stored.condition, value: Buffer.from(JSON.stringify(next)) }],
    removals: [],
    checks: [{ key: running.key, condition: running.version }],
  })
}
