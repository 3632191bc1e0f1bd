/** A finished period stays finished. So it refuses an input without any event, which suggests a stage that has yet to start. */
import { MillraceError } from '../errors.ts'
import type { Worker } from '../process/process.ts'
import { cutsOf, unreadBefore } from '../process/unread.ts'
import { backlogsOf } from './backlog.ts'

/** Call it when no event is on its way any more. */
export async function requireInput<T>(worker: Worker<T>): Promise<void> {
  const { group, form, synchronizer, committer } = worker
  const byStream = synchronizer.state.positions()
  const positions = new Map([...byStream.values()].flatMap((some) => [...some]))
  const processed = await committer.offsets([...positions.keys()])
  const isEmpty = [...positions].every(([one, offset]) => offset === 0 && processed.get(one) === 0)
  if (!isEmpty || (await backlogsOf(worker)).every(({ hasEnded }) => hasEnded)) return
  // A scale or a switch can have left events in earlier segments.
  const { skipped, deletedMs } = await unreadBefore(worker, cutsOf(byStream))
  if (skipped.length > 0 || deletedMs > -Infinity) return
  const problem = `Cannot total the period of group ${group}: ${form.stream} has never had an event, and no running group has events for it. Write its events or start the stage before it, and then call again. If it stays empty, seal it`
  throw new MillraceError('conflict', problem, { group })
}
