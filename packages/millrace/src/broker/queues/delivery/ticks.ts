/**
 * Finds the ticks of a schedule among the jobs of their key. Only the latest tick is due, but the oldest one keeps its turn: when a
 * worker would get it, the worker gets the latest instead. Otherwise a backlog would push the schedule back for ever.
 */
import { TICK_HEADER } from '../../../protocol/admin/queues.ts'
import type { KafkaRecord } from '../../../protocol/kafka/batch.ts'
import type { Job, JobState } from '../job.ts'

export const NEW_TICK: JobState = { status: 'waiting', attempt: 0, tick: 'scheduled' }
const HEADER = Buffer.from(TICK_HEADER)

export function isTickRecord({ key, headers }: KafkaRecord): boolean {
  return key !== null && headers.some((header) => header.key.equals(HEADER))
}

export function isWaitingTick({ state }: Job): boolean {
  return state.tick === 'scheduled' && state.status === 'waiting'
}

/** The nearest tick of the job's schedule, in any status but `failed`. */
export function nearestTick(job: Job, side: 'earlier' | 'later'): Job | undefined {
  let found = job[side]
  while (found !== undefined && found.state.tick !== 'scheduled') found = found[side]
  return found
}

/** The waiting ticks whose place `job` can take, or that can take its place, nearest first. In an ordered queue, no tick passes another job of its key. */
export function waitingTicks(job: Job, side: 'earlier' | 'later', isOrdered: boolean): Job[] {
  const found = []
  for (let next = job[side]; next !== undefined; next = next[side])
    if (isWaitingTick(next)) found.push(next)
    else if (isOrdered) break
  return found
}
