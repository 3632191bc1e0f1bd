/**
 * Moves a proposed watermark through the stages in which events wait on their way to a window, farthest first. A stage lets it pass
 * once all that it had when the barrier came has left it. So the barrier overtakes no event.
 */
import type { Barrier, Stage } from '../../protocol/windows.ts'

export type Progress = Omit<Barrier, 'stage' | 'atMs'> & Partial<Barrier>

export function isWaiting(barrier: Progress): barrier is Barrier {
  return barrier.stage !== undefined
}

/** Moves a barrier as far as it gets. It has no `stage` before the first one, and after the last. */
export function moved(barrier: Progress, stages: readonly Stage[]): Progress {
  const { watermark, startMs } = barrier
  let { limit } = barrier
  // If its stage is gone, it begins again.
  const from = stages.findIndex(({ id }) => id === barrier.stage)
  for (const { id, nowMs, sinceMs = Infinity, nextStart } of stages.slice(Math.max(0, from))) {
    const atMs = id === barrier.stage ? barrier.atMs! : nowMs
    if (sinceMs <= atMs) return { watermark, startMs, limit, stage: id, atMs }
    if (nextStart !== undefined) limit = Math.min(limit ?? Infinity, nextStart)
  }
  return { watermark, startMs, limit }
}
