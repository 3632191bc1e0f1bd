/** Judges a mirror. The metrics, the list of problems and the console share this, so that they agree. */
import type { MirrorStatus } from './mirrors.ts'

/** The source of an idle mirror answers far more often. */
const SILENCE_MS_MAX = 15_000
const LAG_MS_MAX = 30_000

/**
 * - `stopped`: copying has ended, and needs an administrator.
 * - `stalled`: attempts to copy fail, or the source has not answered for 15 seconds.
 * - `lagging`: the source answers, but the mirror is more than 30 seconds behind.
 */
export type MirrorHealth = 'stopped' | 'stalled' | 'lagging' | 'healthy'

export function healthOf({ state, lagMs = 0, lastContactAgoMs = Infinity }: MirrorStatus): MirrorHealth {
  if (state === 'stopped') return state
  // A request that hangs leaves the state as it was, so the state alone is not enough.
  if (state === 'waiting' || state === 'failing' || lastContactAgoMs > SILENCE_MS_MAX) return 'stalled'
  return lagMs > LAG_MS_MAX ? 'lagging' : 'healthy'
}
