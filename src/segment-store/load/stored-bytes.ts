/** What a segment counts towards the quota of its scope. */
import { visitInSlices } from '../../base/concurrency/slices.ts'
import type { Clock } from '../../base/host.ts'
import type { StoredBytes, StoredKind } from '../../protocol/admin/tenants.ts'
import { groupOfStream, SYSTEM_SCOPE } from '../../protocol/names.ts'
import { storedBytesOfAttributes } from '../limits.ts'
import { isComputed, type Segment } from '../state/segment.ts'
import { scopeOf } from '../state/state-memory.ts'

/** The Rust and Python clients keep the state of a group in a table, and its name does not show that. */
const GROUP_TABLE_BYTES_MAX = 1024 * 1024

const NO_BYTES: Readonly<StoredBytes> = { data: 0, metadata: 0, queues: 0, windows: 0 }

export function storedBytesOf(segment: Segment): number {
  const { table, length, startOffset, attributes } = segment
  const attributeBytes = storedBytesOfAttributes(attributes.size)
  if (isComputed(segment)) return attributeBytes
  return attributeBytes + (table?.bytes ?? length - startOffset)
}

/** The kind of a segment's bytes, once it has grown by `addedBytes`. */
export function storedKindOf({ name, table }: Segment, addedBytes = 0): StoredKind {
  if (table !== undefined && name.endsWith('#kafka.queues')) return 'queues'
  const [scope, stream = ''] = name.split('/', 2)
  if (scope === SYSTEM_SCOPE || groupOfStream(stream) !== undefined || stream.startsWith('#kafka.'))
    return 'metadata'
  return table !== undefined && table.bytes + addedBytes <= GROUP_TABLE_BYTES_MAX ? 'metadata' : 'data'
}

interface Counted {
  readonly segments: Iterable<Segment>
  readonly sharedBytes: ReadonlyMap<string, number>
  readonly operationCount: number
}

const lastCounts = new WeakMap<
  Counted,
  { readonly operationCount: number; readonly bytes: ReadonlyMap<string, StoredBytes> }
>()

/** Visits the segments of a container only if it has changed, because quotas ask every few seconds. */
export async function bytesByScope(
  clock: Clock,
  container: Counted,
): Promise<ReadonlyMap<string, StoredBytes>> {
  const [last, { operationCount }] = [lastCounts.get(container), container]
  if (last?.operationCount === operationCount) return last.bytes
  const bytes = new Map<string, StoredBytes>()
  for (const [scope, metadata] of container.sharedBytes) bytes.set(scope, { ...NO_BYTES, metadata })
  await visitInSlices(clock, container.segments, (segment) => {
    const scope = scopeOf(segment.name)
    const stored = bytes.getOrInsertComputed(scope, () => ({ ...NO_BYTES }))
    const windowBytes = segment.table?.windowBytes ?? 0
    stored.windows += windowBytes
    stored[storedKindOf(segment)] += storedBytesOf(segment) - windowBytes
  })
  lastCounts.set(container, { operationCount, bytes })
  return bytes
}
