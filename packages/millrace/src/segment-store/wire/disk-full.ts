/** What a full volume still takes: whatever frees room, and small changes as long as they leave some for that. */
import { groupOfStream, SYSTEM_SCOPE } from '../../protocol/names.ts'
import { type AnyMessage, type CommandKind, LONG_MIN } from '../../protocol/wire/commands.ts'
import type { Container } from '../container/container.ts'
import { SMALL_CHANGE_BYTES_MAX } from '../limits.ts'
import type { DiskSpace } from '../log/durable-log.ts'
import type { SegmentStore } from '../segment-store.ts'
import { segmentsOf } from '../../protocol/access/rights.ts'

/** While no more is under way, small changes do not wait for the next file of the log: the smallest reserve of a server, 4 MiB, has room for them. */
const UNCERTAIN_BYTES_MAX = 4 * SMALL_CHANGE_BYTES_MAX

/**
 * What a change is to a full volume. Truncating, sealing and deleting rest on what the controller stores, so that is `needed`. `small` changes
 * are taken as long as they leave room for that.
 */
type Weight = 'needed' | 'small' | 'other'

/** Whether the volume has no room for a change. */
export function isFullFor(diskSpace: DiskSpace, weight: Weight): boolean {
  switch (diskSpace) {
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

/** Whether a request may add to what is always in memory, see `StateMemory`. */
export function addsToMemory(container: Pick<Container, 'find'>, message: AnyMessage): boolean {
  switch (message.kind) {
    case 'create-segment':
    case 'create-table-segment':
    case 'create-transient-segment':
    case 'update-table-entries':
    case 'merge-segments-batch':
    case 'update-segment-policy':
      return true
    case 'update-segment-attribute':
      // Otherwise it only replaces one, as readers of groups do.
      return message.expectedValue === LONG_MIN
    case 'merge-segments':
      // That of a large event adds one part and one attribute, which take less than its source gives back.
      return message.attributeUpdates.length > 1 || (container.find(message.source)?.runs.length ?? 0) > 0
    default:
      return false
  }
}

/** The requests that a full volume may refuse. */
const CHANGES: ReadonlySet<CommandKind> = new Set<CommandKind>([
  'create-segment',
  'create-table-segment',
  'create-transient-segment',
  'update-table-entries',
  'merge-segments',
  'merge-segments-batch',
  'remove-table-keys',
  'update-segment-attribute',
  'update-segment-policy',
])

interface Requested {
  readonly bytes: number
  readonly from: 'inside' | 'outside'
}

/** Whether the volume has no room for a request of so many bytes. It always has some for what reads, truncates, seals or deletes. */
export function isDiskFull(store: SegmentStore, message: AnyMessage, requested: Requested): boolean {
  const weight = weightOfRequest(store, message, requested)
  return weight !== undefined && isFullFor(store.diskSpace(requested.bytes), weight)
}

/** Whether a request has to wait until it is known whether there is room for it. The controller never does: others may wait for it. */
export function waitsForDiskSpace(
  store: SegmentStore,
  kind: CommandKind,
  { bytes, from }: Requested,
): boolean {
  if (from === 'inside') return false
  const isBusy = store.inFlightBytes > UNCERTAIN_BYTES_MAX
  // It is never refused, but can be repeated without end. Checkpoints have to keep up with it, or it would use up the reserve.
  if (kind === 'truncate-segment') return isBusy && store.isDiskFull
  if (!CHANGES.has(kind)) return false
  const isHarmless = bytes <= SMALL_CHANGE_BYTES_MAX && !isBusy
  return !isHarmless && store.diskSpace(bytes) === 'wait'
}

/** Undefined for one that is never refused. */
function weightOfRequest(
  store: SegmentStore,
  message: AnyMessage,
  { bytes, from }: Requested,
): Weight | undefined {
  const [segment = ''] = segmentsOf(message)
  switch (message.kind) {
    case 'create-segment':
    case 'create-table-segment':
      if (store.containerOf(segment).find(segment) !== undefined) return undefined
      // The controller creates no stream on a full disk. But it has to end a scale: until then the stream cannot be truncated.
      return from === 'inside' ? 'needed' : weightIn(segment, bytes)
    case 'create-transient-segment':
    case 'update-table-entries':
      return weightIn(segment, bytes)
    default:
      return from === 'outside' && CHANGES.has(message.kind) ? weightOf(bytes) : undefined
  }
}
