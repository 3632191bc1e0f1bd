/** What a segment counts towards the quota of its scope. */
import type { StoredKind } from '../../protocol/admin/tenants.ts'
import { groupOfStream, SYSTEM_SCOPE } from '../../protocol/names.ts'
import { HELD_BYTES } from '../../protocol/segment/segment-attributes.ts'
import { isComputed, type Segment } from '../state/segment.ts'

/** The Rust and Python clients keep the state of a group in a table, and its name does not show that. */
const GROUP_TABLE_BYTES_MAX = 1024 * 1024

export function storedBytesOf(segment: Segment): number {
  const { table, length, startOffset, attributes } = segment
  if (isComputed(segment)) return 0
  return table?.bytes ?? length - startOffset + Number(attributes.get(HELD_BYTES) ?? 0)
}

/** The kind of a segment's bytes, once it has grown by `addedBytes`. */
export function storedKindOf({ name, table }: Segment, addedBytes = 0): StoredKind {
  const [scope, stream = ''] = name.split('/', 2)
  if (scope === SYSTEM_SCOPE || groupOfStream(stream) !== undefined || stream.startsWith('#kafka.'))
    return 'metadata'
  return table !== undefined && table.bytes + addedBytes <= GROUP_TABLE_BYTES_MAX ? 'metadata' : 'data'
}
