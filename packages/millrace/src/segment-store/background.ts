import type { Clock } from '../base/host.ts'

/** Ratio of a pause to the work before it. */
const PAUSE_FACTOR = 3
/** Shorter work needs no pause. */
const WORK_MS_MIN = 1

/** Takes work that is not urgent and blocks the event loop for a few milliseconds with each step. */
export type Background = (work: Iterator<unknown>, kind: WorkKind) => void

export type WorkKind = 'checkpoint' | 'release'

/**
 * Does one work of a kind after the other, with pauses between the steps, so that a request that arrives meanwhile waits for at most one of them.
 * The kinds take turns: giving up a large segment may take a minute, and a full volume waits for checkpoints.
 */
export function inBackground(clock: Clock): Background {
  /** The kind whose turn it is comes first. */
  const kinds = new Map<WorkKind, Iterator<unknown>[]>()
  const next = (): void => {
    const [kind, waiting] = kinds.entries().next().value!
    const began = clock.monotonicMs()
    let isDone: boolean | undefined = true
    try {
      isDone = waiting[0]!.next().done
    } finally {
      if (isDone === true) waiting.shift()
      kinds.delete(kind)
      if (waiting.length > 0) kinds.set(kind, waiting)
      if (kinds.size > 0) {
        const tookMs = clock.monotonicMs() - began
        if (tookMs < WORK_MS_MIN) clock.defer(next)
        else clock.setTimer(tookMs * PAUSE_FACTOR, next, { weak: true })
      }
    }
  }
  return (work, kind) => {
    if (kinds.size === 0) clock.defer(next)
    const waiting = kinds.get(kind) ?? []
    waiting.push(work)
    kinds.set(kind, waiting)
  }
}

export const runInline: Background = (work) => {
  while (work.next().done !== true);
}
