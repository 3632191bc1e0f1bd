/** A result has the time at which its window starts. So a roll-up whose border cuts that window would bill all of it to one side. */
import { endOfWindow, type Shape, startOfWindow } from '../../client/windows/watermark.ts'
import { type Identity, isAllowed } from '../../protocol/access/identity.ts'
import { subscriberResource } from '../../protocol/access/resources.ts'
import { right } from '../../protocol/access/rights.ts'
import { rejection } from '../../protocol/controller/rejection.ts'
import { type ProcessingRun, runningIn } from '../group/record.ts'
import type { Feeder } from './feeders.ts'
import { sizeOf } from './windowing.ts'

const DAY_MS = 86_400_000
const USUAL_SIZES_MS = [DAY_MS, 3_600_000, 900_000, 60_000, 1000, 1] as const

/** `feeders` ends with the group itself. Throws `conflict`. */
export function requireWholeWindows(
  feeders: readonly Feeder[],
  { nowMs, caller }: { nowMs: number; caller: Identity | undefined },
): void {
  const own = feeders.at(-1)!
  const run = runningIn(own.record)
  if (run?.windowMs === undefined) return
  const byName = new Map(feeders.map((one) => [one.group, one]))
  const found = new Set([own])
  for (const feeder of found) {
    const earlier = feeder === own ? undefined : runningIn(feeder.record)
    if (earlier?.windowMs === undefined) {
      // A `process()` passes results on with their times.
      for (const link of feeder.links ?? []) if (!link.isFormer) found.add(byName.get(link.group)!)
      continue
    }
    // Shorter windows behind longer ones are no roll-up.
    if (earlier.windowMs > run.windowMs) continue
    const borders = bordersOf(run, nowMs)
    if (borders.every((ms) => startOfWindow(ms, shapeOf(earlier)) === ms)) continue
    const maySee =
      caller === undefined || isAllowed(caller, right('describe', subscriberResource(feeder.group)))
    const whose = maySee ? `its feeder ${feeder.group}, which have a size of ${sizeOf(earlier)}` : 'a feeder'
    const fitting = USUAL_SIZES_MS.find((sizeMs) => borders.every((ms) => ms % sizeMs === 0))
    throw rejection(
      'conflict',
      `Cannot total group ${own.group}: its windows of ${sizeOf(run)} cut those of ${whose}. So some results would count in the wrong window. Total the original events instead. Or total them into a new stream with a size that fits, such as sizeMs: ${fitting}, and roll that up with a new group`,
    )
  }
}

/** Those of one window in each month of a year, which has all offsets of a zone. Those of a period lie within it. */
function bordersOf(run: ProcessingRun, nowMs: number): readonly number[] {
  const { startMs = nowMs, endMs = Infinity } = run.period ?? {}
  const shape = shapeOf(run)
  const times = Array.from({ length: 12 }, (_, nth) => Math.min(startMs + nth * 31 * DAY_MS, endMs - 1))
  return times.flatMap((ms) => [startOfWindow(ms, shape), endOfWindow(ms, shape)])
}

function shapeOf({ windowMs, calendar }: ProcessingRun): Shape {
  return { sizeMs: windowMs!, graceMs: 0, calendar }
}
