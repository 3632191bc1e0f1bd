/** What a container knows of a segment, besides where its bytes are. */
import { isTransactionSegment } from '../../protocol/names.ts'
import { EVENT_COUNT } from '../../protocol/segment-attributes.ts'
import { LONG_MIN, type Long } from '../../protocol/wire/commands.ts'
import { attributesBytes, longNameBytes, MERGED_RUN_BYTES, SEGMENT_BYTES, WRITER_BYTES } from '../limits.ts'
import type { Attributes } from './attributes.ts'
import { SparseIndex } from './sparse-index.ts'
import type { MergedRun } from './merged-runs.ts'
import type { AttributeValue, SegmentType } from './operation.ts'
import { Table } from './table.ts'
import { Writers } from './writers.ts'

export interface Segment {
  readonly id: number
  readonly name: string
  readonly type: SegmentType
  readonly attributes: Attributes
  readonly writers: Writers
  /** Where events stand by number and time. Empty for a table. */
  readonly sparseIndex: SparseIndex
  /** Set for a table segment. */
  readonly table: Table | undefined
  startOffset: number
  length: number
  sealed: boolean
  /** Set when the segment was deleted, or merged into another; readers and writers may still hold it. See `markDeleted`. */
  deleted: boolean
  lastModifiedMs: number
  /** Ascending. Of very many, a few may be wholly below `startOffset`. */
  runs: MergedRun[]
  /** Readers get the bytes below this offset; later ones are on their way to the disk. */
  durableLength: number
  durablySealed: boolean
  /** Number of the last cut that has the segment as it was, or was made before it. */
  cut: number
  /** Bytes that `StateMemory` counts for it. */
  counted: number
  /** Bytes that its container counts for it in the next checkpoint. */
  encoded: number
}

export function newSegment(
  birth: Pick<Segment, 'id' | 'name' | 'type'> & { readonly nowMs: number },
): Segment {
  return {
    id: birth.id,
    name: birth.name,
    type: birth.type,
    ...noContents(birth.type),
    startOffset: 0,
    length: 0,
    sealed: false,
    deleted: false,
    lastModifiedMs: birth.nowMs,
    durableLength: 0,
    durablySealed: false,
    cut: 0,
    counted: 0,
    encoded: 0,
  }
}

/** All that can grow. */
function noContents(
  type: SegmentType,
): Pick<Segment, 'attributes' | 'writers' | 'sparseIndex' | 'table' | 'runs'> {
  return {
    attributes: new Map(),
    writers: new Writers(),
    sparseIndex: new SparseIndex(),
    table: type === 'table' ? new Table() : undefined,
    runs: [],
  }
}

/** Of all deleted segments: nothing changes them. */
const NO_CONTENTS = noContents('stream')

/**
 * A client may hold a deleted segment for as long as it likes, and no limit counts it any more, so it keeps nothing. Its contents are replaced
 * and not cleared: a checkpoint and `DeletedWriters` may still need them.
 */
export function markDeleted(segment: Segment): void {
  segment.deleted = true
  Object.assign(segment, NO_CONTENTS)
}

/** For a writer that comes after its segment was deleted. It takes nothing. */
export function deletedSegment(name: string): Segment {
  const segment = newSegment({ id: 0, name, type: 'stream', nowMs: 0 })
  segment.sealed = true
  markDeleted(segment)
  return segment
}

/**
 * About what a segment takes besides its events, with what the controller knows of it. What is never refused counts in advance: a known writer may
 * come to be in both generations, and a commit makes runs of the bytes between those of a transaction, too.
 */
export function memoryOf({ name, table, writers, attributes, runs }: Segment): number {
  const runsAtMost = runs.length > 0 && isTransactionSegment(name) ? 2 * runs.length : runs.length
  return (
    SEGMENT_BYTES +
    longNameBytes(name) +
    2 * WRITER_BYTES * writers.distinct +
    attributesBytes(attributes.size) +
    MERGED_RUN_BYTES * runsAtMost +
    (table?.memory ?? 0)
  )
}

/** What a segment takes in a checkpoint, see docs/formats/operations.md. */
export function encodedBytesOf({ name, attributes, writers, runs, sparseIndex, table }: Segment): number {
  return (
    54 +
    Buffer.byteLength(name) +
    24 * (attributes.size + writers.size) +
    32 * runs.length +
    (sparseIndex.numbers.length === 0 ? 0 : 24 + 8 * sparseIndex.numbers.length) +
    (table === undefined ? 0 : 4 + 16 * table.size + table.bytes)
  )
}

/** Pravega has the last event number of a writer as an attribute whose id is the writer's. */
export function attributeOf({ writers, attributes }: Segment, id: string): Long | undefined {
  return writers.get(id) ?? attributes.get(id)
}

/** The merge of a large event sets one attribute: the event number of its writer, who may not have appended anything. */
export function writerOfMerge(
  source: Segment,
  target: Segment,
  values: readonly AttributeValue[],
): AttributeValue | undefined {
  const [only, other] = values.filter(({ id }) => id !== EVENT_COUNT)
  if (source.type !== 'transient' || only === undefined || other !== undefined) return undefined
  return only.value === LONG_MIN || target.attributes.has(only.id) ? undefined : only
}

/** Sets attributes to the values of an operation, where `LONG_MIN` removes one. */
export function setAttributes({ attributes, writers }: Segment, values: readonly AttributeValue[]): void {
  for (const { id, value } of values) {
    if (writers.get(id) !== undefined) writers.set(id, value)
    else if (value === LONG_MIN) attributes.delete(id)
    else attributes.set(id, value)
  }
}
