/**
 * Moves proposed watermarks through the stages in which events wait on their way to a window, farthest first. A stage lets a barrier
 * pass once all that it had when the barrier came has left it. So a barrier overtakes no event.
 */
import type { Barrier, Stage } from '../../protocol/windows.ts'

/** A barrier before the first stage, or after the last. */
export type Proposal = Omit<Barrier, 'stage' | 'atMs'>

/** Several, so that a stage with a steady lag delays each window only by that lag. */
const BARRIERS_PER_STAGE = 8

export function isWaiting(barrier: Proposal): barrier is Barrier {
  return 'stage' in barrier
}

/** Moves a barrier as far as it gets. */
export function moved(barrier: Proposal, all: readonly Stage[]): Proposal | Barrier {
  const { watermark, startMs, isShort } = barrier
  const stages = isShort ? shortened(all) : all
  const waiting = isWaiting(barrier) ? barrier : undefined
  let { limit } = barrier
  // If its stage is gone, it begins again.
  const from = stages.findIndex(({ id }) => id === waiting?.stage)
  for (const { id, nowMs, sinceMs = Infinity, nextStart } of stages.slice(Math.max(0, from))) {
    const atMs = id === waiting?.stage ? waiting.atMs : nowMs
    if (sinceMs <= atMs) return { watermark, startMs, limit, isShort, stage: id, atMs }
    if (nextStart !== undefined) limit = Math.min(limit ?? Infinity, nextStart)
  }
  return { watermark, startMs, limit, isShort }
}

/** A `windows()` writes its results in order, so what it has closed can go on while it works through a backlog. */
function shortened(stages: readonly Stage[]): readonly Stage[] {
  return stages
    .filter(({ isShielded }) => !isShielded)
    .map((stage) =>
      stage.closedTo === undefined ? stage : { ...stage, sinceMs: undefined, nextStart: stage.closedTo },
    )
}

/** Keeps the oldest barriers of each stage, which pass first, and the newest, which allows the most. */
export function thinned(barriers: readonly Barrier[]): Barrier[] {
  const stages = Map.groupBy(barriers, ({ stage }) => stage)
  return [...stages.values()].flatMap((some) =>
    some.filter((_, nth) => nth < BARRIERS_PER_STAGE - 1 || nth === some.length - 1),
  )
}
