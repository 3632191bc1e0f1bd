/**
 * A full volume takes whatever the controller writes, on its reserve. A record that is replaced gives its room back only with the next checkpoint, so
 * hundreds of large ones at once would use it up, although nothing grows.
 */
import { KeyedQueue } from '../../base/queues.ts'
import type { SegmentCalls } from '../../client/wire/segment-calls.ts'

/** The records of most streams, groups and transactions are smaller. */
const SMALL_BYTES_MAX = 2048

/** The same calls, which write large records one after the other while the volume is full. */
export function withThrottledWrites(segments: SegmentCalls, isFull: () => boolean): SegmentCalls {
  const queue = new KeyedQueue()
  return {
    ...segments,
    updateTable(name, updates, wait) {
      const write: () => ReturnType<SegmentCalls['updateTable']> = () =>
        segments.updateTable(name, updates, wait)
      const isLarge = updates.reduce((bytes, { value }) => bytes + value.length, 0) > SMALL_BYTES_MAX
      return isLarge && isFull() ? queue.run('large', write) : write()
    },
  }
}
