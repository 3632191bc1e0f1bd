/** What holds for every write of a stream's record, whichever feature makes it. */
import { assert } from '../../base/assert.ts'
import { isDeepStrictEqual } from '../../base/equal.ts'
import { isCompacted } from '../../protocol/kafka/topics.ts'
import { currentEpoch, currentSegments, nextSegmentNumber } from './history.ts'
import { isSealed, type StreamRecord } from './lifecycle.ts'
import { bordersOf, cutAt } from './partitions.ts'

/** Throws `AssertionError`, which fails only the call that wanted to write `after`. */
export function checkRecord(before: StreamRecord, after: StreamRecord): void {
  // A stream that rejoins its source begins again as a new incarnation.
  if (before.state.kind === 'deleting' || after.state.kind === 'deleting') return
  assert(after.createdAtMs === before.createdAtMs, 'A stream keeps its time of creation')
  assert((after.term ?? 0) >= (before.term ?? 0), "A stream's term never falls")
  assert(currentEpoch(after) >= currentEpoch(before), "A stream's epoch never falls")
  assert(nextSegmentNumber(after) >= nextSegmentNumber(before), 'A segment number is never used again')
  const { fence = 0 } = after
  assert(fence >= (before.fence ?? 0), "A stream's fence never falls")
  assert((fence % 2 === 1) === (after.state.kind === 'expiring'), 'Only an expiring stream is fenced')
  assert(!isSealed(before) || isSealed(after), 'A sealed stream stays sealed')
  assert(
    before.continuedIn === undefined || isDeepStrictEqual(after.continuedIn, before.continuedIn),
    'A switched stream keeps its successor',
  )
  const { kind, wasCompacted } = after.settings
  assert(kind === before.settings.kind, 'A stream keeps its kind')
  assert(wasCompacted === true || !before.settings.wasCompacted, 'A topic that was compacted stays marked')
  assert(
    !isCompacted(after.topic?.configs ?? {}) || (kind === 'topic' && wasCompacted === true),
    'Only a marked topic is compacted',
  )
  assert(
    (after.queues?.version ?? 0) >= (before.queues?.version ?? 0),
    "The version of a stream's queues never falls",
  )
  assert(
    !after.queues?.all.length || (after.mirror === undefined && !isCompacted(after.topic?.configs ?? {})),
    'Mirrors and compacted topics have no working queues',
  )
  assert(!after.queues?.dormant?.length || after.mirror !== undefined, 'Only a mirror has dormant queues')
  const layout = after.topic?.layout
  assert(kind !== 'topic' || layout !== undefined, 'A topic has partitions')
  // A mirror learns of new partitions before it has copied their epoch.
  if (layout === undefined || after.mirror !== undefined) return
  const borders = bordersOf(layout)
  assert(
    kind !== 'topic' || currentSegments(after).length === borders.length,
    'A topic has one segment for each partition',
  )
  assert(
    currentSegments(after).every((segment) => cutAt(borders, segment).length === 1),
    'No open segment spans two partitions',
  )
}
