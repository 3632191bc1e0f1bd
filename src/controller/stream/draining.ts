/**
 * A topic holds the events behind an open transaction of Kafka, and other streams have records in their inboxes. All of them must be
 * in the segments before those are sealed, or turn read-only.
 */
import { ControllerError } from '../../protocol/controller/service.ts'
import { orderedQueuesOf, type Truncation } from '../../protocol/kafka/topics.ts'
import { scopedName, type StreamName } from '../../protocol/names.ts'
import { isSealed, type StreamRecord } from './lifecycle.ts'
import { refuse, type Refused } from './refusal.ts'

export interface DrainHooks {
  /** See `TopicLeaders`. */
  drain(name: StreamName, record: StreamRecord, how: { readonly aborts: boolean }): Promise<boolean>
  countJobs(name: StreamName, record: StreamRecord, truncation: Truncation): Promise<void>
  growthProblem(name: StreamName, record: StreamRecord): Promise<string | undefined>
  /** See `TransactionBarrier`. */
  mayCommit(name: StreamName): boolean
  pauseForGrowth<T>(name: StreamName, grow: () => Promise<T>): Promise<T>
}

/** Call without the stream's lock, which a leader may need. A job that fails afterwards holds up later ones, but keeps its order. */
export async function refusalOfGrowth(
  hooks: DrainHooks,
  name: StreamName,
  record: StreamRecord | undefined,
): Promise<Refused | undefined> {
  if (record?.settings.kind !== 'topic' || orderedQueuesOf(record).length === 0) return undefined
  const problem = await hooks.growthProblem(name, record)
  if (problem === undefined) return undefined
  return refuse('conflict', `Cannot add partitions to ${scopedName(name.scope, name.stream)}: ${problem}`)
}

/** Call under the stream's lock, before `next` is written. */
export async function drainFor(
  hooks: DrainHooks,
  name: StreamName,
  { record, next, isDiskFull }: Record<'record' | 'next', StreamRecord> & { readonly isDiskFull: boolean },
): Promise<Refused | undefined> {
  const isTopic = record.settings.kind === 'topic'
  if (!(isTopic || record.topic?.hasInboxes) || record.mirror !== undefined) return undefined
  const topic = scopedName(name.scope, name.stream)
  const ends = next.state.kind === 'sealing' || (!isTopic && next.mirror !== undefined && !isSealed(record))
  if (ends && !(await hooks.drain(name, record, { aborts: true })))
    throw new ControllerError(
      isDiskFull ? 'resource-exhausted' : 'unavailable',
      `Records of Kafka's producers have not reached ${topic} yet. ${isDiskFull ? 'The disk is full. Truncate or delete streams, and retry' : 'Retry'}`,
    )
  if (!isTopic || next.topic?.layout?.partitions.length === record.topic?.layout?.partitions.length)
    return undefined
  // Keys move to other partitions, so an event that arrived in its old one later would be out of order.
  if (!hooks.mayCommit(name) && (await hooks.drain(name, record, { aborts: false }))) return undefined
  return refuse(
    'conflict',
    `Cannot add partitions to ${topic} while it has an open transaction. Commit or abort it, and retry`,
  )
}
