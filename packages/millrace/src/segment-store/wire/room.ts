/** What a full volume still takes: whatever frees room, and small changes as long as they leave some for that. */
import { groupOfStream, SYSTEM_SCOPE } from '../../protocol/names.ts'
import type { AnyMessage } from '../../protocol/wire/commands.ts'
import { ATTRIBUTE_BYTES, SEGMENT_BYTES, SMALL_CHANGE_BYTES_MAX } from '../limits.ts'
import type { Admission } from '../log/durable-log.ts'
import type { SegmentStore } from '../segment-store.ts'
import { segmentsOf } from '../../protocol/access/rights.ts'

/**
 * What a change is to a full volume. Truncating, sealing and deleting rest on what the controller stores, so that is `needed`. `small` changes
 * are taken as long as they leave room for that.
 */
type Weight = 'needed' | 'small' | 'other'

/** Whether the volume has no room for a change. */
export function isFullFor(admission: Admission, weight: Weight): boolean {
  switch (admission) {
    case 'open':
    case 'wait':
      return false
    case 'full':
      return weight === 'other'
    case 'scarce':
      return weight !== 'needed'
    case 'stuck':
      return true
  }
}

/** The weight of so many bytes that are stored in a segment. */
export function weightIn(segment: string, bytes: number): Weight {
  const [scope, stream = ''] = segment.split('/')
  if (scope === SYSTEM_SCOPE) return 'needed'
  return groupOfStream(stream) === undefined ? 'other' : weightOf(bytes)
}

function weightOf(bytes: number): Weight {
  return bytes <= SMALL_CHANGE_BYTES_MAX ? 'small' : 'other'
}

/** Whether a request adds to what is always in memory, see `StateMemory`. */
export function addsToMemory(message: AnyMessage): boolean {
  switch (message.kind) {
    case 'create-segment':
    case 'create-table-segment':
    case 'create-transient-segment':
    case 'update-table-entries':
    case 'update-segment-attribute':
      return true
    case 'merge-segments':
      // It gives back what its source has taken. Writers of large events set one attribute.
      return message.attributeUpdates.length * ATTRIBUTE_BYTES > SEGMENT_BYTES
    default:
      return false
  }
}

/** Whether the volume has no room for a request of so many bytes. It always has some for what reads, truncates, seals or deletes. */
export function lacksRoom(
  store: SegmentStore,
  message: AnyMessage,
  { bytes, from }: { bytes: number; from: 'inside' | 'outside' },
): boolean {
  const [segment = ''] = segmentsOf(message)
  const isFull = (weight: Weight): boolean => isFullFor(store.admission(bytes), weight)
  switch (message.kind) {
    case 'create-segment':
    case 'create-table-segment':
      if (store.containerOf(segment).find(segment) !== undefined) return false
      // The controller creates no stream on a full disk. But it has to end a scale: until then the stream cannot be truncated.
      return isFull(from === 'inside' ? 'needed' : weightIn(segment, bytes))
    case 'create-transient-segment':
    case 'update-table-entries':
      return isFull(weightIn(segment, bytes))
    case 'merge-segments':
    case 'merge-segments-batch':
    case 'remove-table-keys':
    case 'update-segment-attribute':
    case 'update-segment-policy':
      return from === 'outside' && isFull(weightOf(bytes))
    default:
      return false
  }
}
