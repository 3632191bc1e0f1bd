/**
 * Finds the ticks of a schedule among the jobs of their key. Only the latest tick is due, but the oldest one keeps its turn: when a
 * worker would get it, the worker gets the latest instead. Otherwise a backlog would push the schedule back for ever.
 */
import { dateOf } from '../../../base/date.ts'
import { TICK_HEADER } from '../../../protocol/admin/queues.ts'
import type { KafkaRecord } from '../../../protocol/kafka/batch.ts'
import { murmur3OfText } from '../../../protocol/murmur3.ts'
import type { Job, JobState } from '../job.ts'

const HEADER = Buffer.from(TICK_HEADER)

/** The first state of a tick's job. Undefined for any other record. */
export function newTick({ key, headers, timestamp }: KafkaRecord): JobState | undefined {
  const text = headers.findLast((header) => header.key.equals(HEADER))?.value?.toString() ?? ''
  const [time, stream] = text.split(' ')
  // A handler may pass its job's headers on to other events, which have their own times. A step drops this one if it passes the time on.
  if (key === null || stream === undefined || time !== dateOf(timestamp).toJSON()) return undefined
  return { status: 'waiting', attempt: 0, tick: murmur3OfText(stream, 0).firstLow >>> 0 }
}

export function isWaitingTick({ state }: Job): boolean {
  return typeof state.tick === 'number' && state.status === 'waiting'
}

/** The nearest tick of the same schedule, in any status but `failed`. */
export function nearestTick(job: Job, side: 'earlier' | 'later'): Job | undefined {
  let found = job[side]
  while (found !== undefined && found.state.tick !== job.state.tick) found = found[side]
  return found
}

/** The waiting ticks whose place `job` can take, or that can take its place, nearest first. In an ordered queue, no tick passes another job of its key. */
export function waitingTicks(job: Job, side: 'earlier' | 'later', isOrdered: boolean): Job[] {
  const found = []
  for (let next = job[side]; next !== undefined; next = next[side])
    if (isWaitingTick(next) && next.state.tick === job.state.tick) found.push(next)
    else if (isOrdered) break
  return found
}
