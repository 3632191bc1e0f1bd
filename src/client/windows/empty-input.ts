/** A finished period stays finished. So it refuses an input without any event, which suggests a stage that has yet to start. */
import { parseSegmentName } from '../../protocol/names.ts'
import { MillraceError } from '../errors.ts'
import type { Worker } from '../process/process.ts'
import { backlogsOf } from './backlog.ts'

/** Call it when no event is on its way any more. */
export async function requireInput<T>(worker: Worker<T>): Promise<void> {
  const { group, form, synchronizer, committer } = worker
  const positions = new Map([...synchronizer.state.positions().values()].flatMap((some) => [...some]))
  const processed = await committer.offsets([...positions.keys()])
  // Only a scale can have left events in earlier segments.
  const isFirst = (segment: string): boolean => parseSegmentName(segment).epoch === 0
  const isEmpty = [...positions].every(
    ([one, offset]) => offset === 0 && processed.get(one) === 0 && isFirst(one),
  )
  if (!isEmpty || (await backlogsOf(worker)).every(({ hasEnded }) => hasEnded)) return
  const problem = `Cannot total the period of group ${group}: ${form.stream} has never had an event, and no running group has events for it. Write its events or start the stage before it, and then call again. If it stays empty, seal it`
  throw new MillraceError('conflict', problem, { group })
}
