/**
 * The state of one container, without I/O: its segments, and what operations change.
 *
 * `accept` in requests.ts checks a request against the state and returns the operation that carries it out, or a refusal. `apply` is the only
 * place that changes the state. It serves new operations and those that a start reads from the log, so the two cannot differ.
 * Only `forgetWriters` changes it without an operation: after a start some writers are remembered for longer, which harms nobody.
 *
 * The state runs ahead of the disk: answers that rest on it wait until all operations accepted so far are durable. The two fields
 * `durableLength` and `durablySealed` of a segment follow the disk instead, and decide what readers see.
 */
import { unreachable } from '../../base/assert.ts'
import { ChurnMap } from '../../base/churn-map.ts'
import { EVENT_COUNT } from '../../protocol/segment-attributes.ts'
import type { Long } from '../../protocol/wire/commands.ts'
import { FormatError } from '../binary.ts'
import type { ExtentRange } from '../container/extent.ts'
import { TABLE_ENTRY_BYTES, WRITERS_KEPT_MS } from '../limits.ts'
import { DeletedWriters } from './deleted-writers.ts'
import type { StoreTime } from '../store-time.ts'
import { eventsIn, sumOf } from './attributes.ts'
import { dropRunsBefore, type Release, releasesOf, runsOfMerge, rangesOf } from './merged-runs.ts'
import type { Operation } from './operation.ts'
import {
  encodedBytesOf,
  markDeleted,
  memoryOf,
  newSegment,
  type Segment,
  setAttributes,
  writerOfMerge,
} from './segment.ts'
import { cutSegment, type SegmentCut } from './segment-cut.ts'
import { isShared, StateMemory } from './state-memory.ts'
import type { Table } from './table.ts'

/** What an operation changes outside the state, once it is durable. */
export interface Effects {
  /** Segments that look different to readers. */
  readonly changed: Set<Segment>
  /** Bytes that no segment has any more. Each byte belongs to one segment, and a merge passes it on. */
  readonly released: Release[]
  /** Parts of segments that merges have linked. The merged segment still has its own list of them. */
  linked: number
}

export class ContainerState {
  readonly #byName = new ChurnMap<Segment>()
  readonly #byId = new Map<number, Segment>()
  readonly deletedWriters: DeletedWriters
  #encodedBytes = 0
  #lastId = 0
  /** When writers were last forgotten. */
  writersTurnedAtMs = 0
  #cut = 0
  /** Segments of the last cut as they were then, from their first change or their turn until they are passed. */
  readonly #keptForCut = new Map<Segment, SegmentCut>()
  readonly #memory: StateMemory

  constructor(memory: StateMemory = new StateMemory()) {
    this.#memory = memory
    this.deletedWriters = new DeletedWriters(memory)
  }

  get lastId(): number {
    return this.#lastId
  }

  get segments(): Iterable<Segment> {
    return this.#byId.values()
  }

  get size(): number {
    return this.#byId.size
  }

  /** What all segments, and the writers of deleted ones, take in a checkpoint. */
  get encodedBytes(): number {
    return this.#encodedBytes + this.deletedWriters.encodedBytes
  }

  find(name: string): Segment | undefined {
    return this.#byName.get(name)
  }

  byId(id: number): Segment | undefined {
    return this.#byId.get(id)
  }

  /**
   * The last event of a writer in a deleted segment. The writer may not know yet which of its events were stored there, and would send them again, to
   * the segment's successors.
   */
  lastInDeleted(name: string, writerId: string): Long | undefined {
    return this.deletedWriters.byName.get(name)?.get(writerId)
  }

  /** The bytes that segments have, ascending for each extent. */
  *stretches(): Generator<ExtentRange> {
    for (const segment of this.#byId.values())
      if (segment.table === undefined) yield* rangesOf(segment, segment.startOffset, segment.length)
  }

  /** All segments as they are now, to be gone through while they change. Ends the cut before. */
  cut(): Iterable<SegmentCut> {
    this.#cut++
    for (const segment of this.#keptForCut.keys()) this.#pass(segment)
    return this.#cutOf([...this.#byId.values()].toReversed())
  }

  /** Takes them out of the list, which must not keep deleted ones in memory once they no longer count. */
  *#cutOf(lastFirst: Segment[]): Generator<SegmentCut> {
    for (let segment = lastFirst.pop(); segment !== undefined; segment = lastFirst.pop()) {
      this.#keepForCut(segment)
      yield this.#keptForCut.get(segment)!
      this.#pass(segment)
    }
  }

  #keepForCut(segment: Segment): void {
    if (segment.cut === this.#cut) return
    segment.cut = this.#cut
    this.#keptForCut.set(segment, cutSegment(segment))
  }

  #pass(segment: Segment): void {
    this.#keptForCut.delete(segment)
    this.#count(segment)
  }

  /** Adds a segment, new or from a checkpoint. */
  restore(segment: Segment): void {
    segment.cut = this.#cut
    this.#byName.set(segment.name, segment)
    this.#byId.set(segment.id, segment)
    this.#lastId = Math.max(this.#lastId, segment.id)
    this.#count(segment)
    this.#countForOwners(segment, 1)
  }

  /** After marks were restored. */
  recount(): void {
    for (const segment of this.#byId.values()) this.#count(segment)
  }

  #count(segment: Segment): void {
    const encoded = segment.deleted ? 0 : encodedBytesOf(segment)
    this.#encodedBytes += encoded - segment.encoded
    segment.encoded = encoded
    // A deleted segment counts as long as a checkpoint has it, or clients could fill that memory a second time.
    if (segment.deleted && this.#keptForCut.has(segment)) return
    const bytes = segment.deleted ? 0 : memoryOf(segment)
    if (bytes === segment.counted) return
    this.#memory.add(segment.name, bytes - segment.counted)
    segment.counted = bytes
  }

  /** The one with this key, or all, if the segment is a table that scopes share. */
  #countForOwners({ name, table }: Segment, sign: 1 | -1, only?: Buffer): void {
    if (table === undefined || !isShared(name)) return
    for (const entry of only === undefined ? table.from(0) : [table.get(only)]) {
      if (entry === undefined) continue
      const { key, value } = entry
      this.#memory.passToOwner(name, key, sign * (key.length + value.length + TABLE_ENTRY_BYTES))
    }
  }

  restoreLastId(lastId: number): void {
    this.#lastId = Math.max(this.#lastId, lastId)
  }

  /** Forgets writers that have appended nothing for once to twice `WRITERS_KEPT_MS`, or three times if a segment has very many. */
  forgetWriters(time: Pick<StoreTime, 'now' | 'ageOf'>): void {
    // The clock of an earlier version may have been ahead.
    this.writersTurnedAtMs = Math.min(this.writersTurnedAtMs, time.now())
    if (time.ageOf(this.writersTurnedAtMs) < WRITERS_KEPT_MS) return
    this.writersTurnedAtMs = time.now()
    for (const segment of this.#byId.values()) {
      segment.writers.age()
      this.#count(segment)
    }
    this.deletedWriters.age()
  }

  apply(operation: Operation, effects: Effects): void {
    if (operation.kind === 'create') return this.#create(operation)
    if (operation.kind === 'merge') return this.#merge(operation, effects)
    if (operation.kind === 'move') return
    const segment = this.#toChange(operation.segment)
    effects.changed.add(segment)
    this.#change(segment, operation, effects)
    this.#count(segment)
  }

  #change(
    segment: Segment,
    operation: Exclude<Operation, { kind: 'create' | 'merge' | 'move' }>,
    effects: Effects,
  ): void {
    switch (operation.kind) {
      case 'append': {
        checkNext(segment, operation.offset)
        const { attributes } = segment
        const events = attributes.get(EVENT_COUNT) ?? 0
        segment.sparseIndex.arrive(segment.length, eventsIn(attributes), operation.nowMs, this.size)
        segment.length += operation.length
        segment.lastModifiedMs = operation.nowMs
        segment.writers.set(operation.writerId, operation.eventNumber)
        attributes.set(EVENT_COUNT, sumOf(events, operation.eventCount))
        return
      }
      case 'attributes':
        return setAttributes(segment, operation.values)
      case 'seal':
        segment.sealed = true
        segment.lastModifiedMs = operation.nowMs
        return
      case 'truncate':
        release(effects, segment, operation.offset)
        segment.startOffset = operation.offset
        segment.sparseIndex.truncate(operation.offset)
        return dropRunsBefore(segment, operation.offset)
      case 'delete':
        release(effects, segment, segment.length)
        // Only a sealed segment has successors to which events could be sent again.
        if (segment.sealed) this.deletedWriters.keep(segment.name, segment.writers)
        return this.#delete(segment)
      case 'table-put': {
        const table = tableOf(segment, operation.length)
        for (const { key, value } of operation.entries) {
          this.#countForOwners(segment, -1, key)
          table.put(key, value)
          this.#countForOwners(segment, 1, key)
        }
        segment.length = table.length
        return
      }
      case 'table-remove': {
        const table = tableOf(segment, operation.length)
        for (const key of operation.keys) {
          this.#countForOwners(segment, -1, key)
          table.remove(key)
        }
        segment.length = table.length
        return
      }
      default:
        return unreachable(operation)
    }
  }

  #create(operation: Operation & { kind: 'create' }): void {
    if (operation.id <= this.#lastId || this.find(operation.name) !== undefined)
      throw new FormatError(`Segment ${operation.id}, ${operation.name}, is made twice`)
    const segment = newSegment(operation)
    this.deletedWriters.forget(segment.name)
    setAttributes(segment, operation.attributes)
    this.restore(segment)
  }

  #merge(operation: Operation & { kind: 'merge' }, effects: Effects): void {
    const target = this.#toChange(operation.target)
    const source = this.#toChange(operation.source)
    checkNext(target, operation.targetOffset)
    if (operation.copied) release(effects, source, source.length)
    else
      for (const run of runsOfMerge(source, target.length)) {
        target.runs.push(run)
        effects.linked++
      }
    if (source.length > 0) {
      target.sparseIndex.arrive(target.length, eventsIn(target.attributes), operation.nowMs, this.size)
    }
    target.length += source.length
    target.lastModifiedMs = operation.nowMs
    const writer = writerOfMerge(source, target, operation.values)
    if (writer !== undefined) target.writers.set(writer.id, writer.value)
    setAttributes(target, operation.values)
    this.#delete(source)
    this.#count(target)
    effects.changed.add(target).add(source)
  }

  #delete(segment: Segment): void {
    this.#byId.delete(segment.id)
    this.#byName.delete(segment.name)
    this.#countForOwners(segment, -1)
    markDeleted(segment)
    this.#count(segment)
  }

  /** A segment that is about to change. */
  #toChange(id: number): Segment {
    const segment = this.#byId.get(id)
    if (segment === undefined) throw new FormatError(`There is no segment ${id}`)
    this.#keepForCut(segment)
    return segment
  }
}

/** Gives up the bytes of a segment up to an offset. */
function release({ released }: Effects, segment: Segment, offset: number): void {
  released.push(...releasesOf(segment, segment.startOffset, offset))
}

function checkNext(segment: Segment, offset: number): void {
  if (offset === segment.length) return
  throw new FormatError(`Bytes for ${segment.name} at ${offset}, where ${segment.length} is next`)
}

function tableOf(segment: Segment, length: number): Table {
  const { table } = segment
  if (table === undefined || table.length !== length)
    throw new FormatError(`A change of table ${segment.name} at ${length}, where ${table?.length} is next`)
  return table
}
