/**
 * How far a group has read, from the changes of its state. Whoever reads in the group can write anything there, and a `GroupState` would keep all
 * of it. This keeps some numbers for each segment and no text but the names of its streams, and each update takes time only for its own bytes. It
 * checks nothing else: an impossible update spoils the lag of that group alone.
 */
import type { Progress } from '../../client/group/state/progress.ts'
import { collide } from '../../protocol/colliding-ids.ts'
import { javaHashCode } from '../../protocol/hash.ts'
import { SEGMENTS_MAX } from '../../protocol/limits.ts'
import {
  anyNameProblem,
  parseScopedName,
  parseSegmentName,
  segmentIdOf,
  segmentNameOfId,
  type StreamName,
} from '../../protocol/names.ts'
import { ProtocolError } from '../../protocol/protocol-error.ts'
import { decodeGroupChange } from '../../protocol/reader-group/group-changes.ts'
import { isSilentCheckpoint, type Offsets } from '../../protocol/reader-group/group-checkpoints.ts'
import type { CompactGroup, GroupInit, GroupUpdate } from '../../protocol/reader-group/group-updates.ts'

/** Segments, their ends and their readers. An entry takes up to 200 bytes. */
const ENTRIES_MAX = 3 * SEGMENTS_MAX
const ENTRIES_PER_STREAM = 10
const ENTRIES_OF_ALL_MAX = 300_000
/** A group may have so many whatever the others have. */
const ENTRIES_MIN = 1000

interface Reader {
  isOnline: boolean
}

interface Position {
  /** Where another reader would continue. */
  offset: number
  /** How far its reader has come meanwhile. */
  read: number
  reader: Reader | undefined
}

/** Segments are known by their ids, as texts. */
interface Stream {
  readonly name: StreamName
  readonly positions: Map<string, Position>
  readonly ends: Map<string, number>
  lastCompleted: string | undefined
}

export class GroupProgress {
  readonly #all: () => Iterable<GroupProgress>
  /** Undefined until a whole state has come. */
  #streams: Map<string, Stream> | undefined
  /** Those that have had segments, by a hash of their names. */
  readonly #readers = new Map<string, Reader>()
  #entries = 0
  /** How many it may have before those of the others are counted again. */
  #allowed = ENTRIES_MIN

  /** `all` returns those of all groups, which share a limit. */
  constructor(all: () => Iterable<GroupProgress>) {
    this.#all = all
  }

  /** Undefined if the state is not known, or has segments that must not become the keys of a map. */
  get streams(): readonly (readonly [StreamName, Progress])[] | undefined {
    if (this.#streams === undefined) return undefined
    const streams = [...this.#streams.values()]
    const lists = streams.flatMap(({ positions, ends }) => [positions, ends])
    if (lists.some((list) => collide([...list.keys()].map(BigInt)))) return undefined
    return streams.map((stream) => [stream.name, progressIn(stream)])
  }

  /** Nothing is known until the next whole state. */
  forget(): void {
    this.#streams = undefined
    this.#readers.clear()
    this.#entries = 0
    this.#allowed = ENTRIES_MIN
  }

  /** Applies an event of the group's stream. One that cannot be read, or makes the state larger than any real one, leaves it unknown. */
  apply(payload: Buffer): void {
    try {
      const change = decodeGroupChange(payload, 'skipped')
      for (const update of change.kind === 'init' ? [change.init] : change.updates) this.#apply(update)
    } catch (error) {
      if (!(error instanceof ProtocolError)) throw error
      this.forget()
    }
  }

  #apply(update: GroupUpdate): void {
    if (update.kind === 'start' || update.kind === 'compact') this.#load(update)
    else if (update.kind === 'acquire-segment') this.#assign(update.segment, update.reader)
    else if (update.kind === 'release-segment')
      this.#change(update.segment, { offset: update.offset, read: update.offset, reader: undefined })
    else if (update.kind === 'update-distance-to-tail')
      for (const [segment, { offset }] of update.lastRead) this.#change(segment, { read: offset })
    else if (update.kind === 'report-checkpoint' && !isSilentCheckpoint(update.checkpoint))
      this.#record(update.reader, update.positions)
    else if (update.kind === 'remove-reader') this.#remove(update.reader, update.owned)
    else if (update.kind === 'complete-segment') this.#complete(update.segment, update.successors.keys())
  }

  #load(init: GroupInit): void {
    this.forget()
    this.#streams = new Map()
    for (const text of init.config.startingStreamCuts.keys()) {
      const { scope, name: stream } = parseScopedName(text)
      if (anyNameProblem('scope', scope) ?? anyNameProblem('stream', stream)) throw invented()
      this.#count(ENTRIES_PER_STREAM)
      const name = { scope, stream }
      this.#streams.set(text, { name, positions: new Map(), ends: new Map(), lastCompleted: undefined })
    }
    for (const [segment, offset] of init.endSegments) {
      const { stream, id } = this.#find(segment)
      this.#count(1)
      stream?.ends.set(id, offset)
    }
    if (init.kind === 'start') for (const [segment, { offset }] of init.segments) this.#add(segment, offset)
    else this.#restore(init)
  }

  #restore({ unassigned, assigned, future, lastRead }: CompactGroup): void {
    for (const [segment, offset] of unassigned) this.#add(segment, offset)
    for (const [name, segments] of assigned) {
      const reader = this.#readerOf(name)
      for (const [segment, offset] of segments) this.#add(segment, offset, reader)
    }
    for (const segment of future.keys()) this.#add(segment, 0)
    for (const [segment, read] of lastRead) this.#change(segment, { read })
  }

  #assign(segment: string, reader: string): void {
    if (this.#streams !== undefined) this.#change(segment, { reader: this.#readerOf(reader) })
  }

  #readerOf(name: string): Reader {
    const known = this.#readers.get(keyOf(name))
    if (known !== undefined) return known
    const reader = { isOnline: true }
    this.#count(1)
    this.#readers.set(keyOf(name), reader)
    return reader
  }

  /** Only in the segments of this reader. */
  #record(name: string, offsets: Offsets): void {
    const reader = this.#readers.get(keyOf(name))
    for (const [segment, offset] of reader === undefined ? [] : offsets) {
      const position = this.#positionIn(segment)
      if (position !== undefined && position.reader === reader) position.offset = offset
    }
  }

  #remove(name: string, owned: Offsets): void {
    const reader = this.#readers.get(keyOf(name))
    if (reader === undefined) return
    this.#record(name, owned)
    reader.isOnline = false
    this.#readers.delete(keyOf(name))
    this.#entries--
  }

  /** Successors count at once, though they may wait for others: they are unread either way. */
  #complete(segment: string, successors: Iterable<string>): void {
    const { stream, id } = this.#find(segment)
    if (stream?.positions.delete(id) !== true) return
    this.#entries--
    stream.lastCompleted = id
    for (const successor of successors) this.#add(successor, 0)
  }

  #add(segment: string, offset: number, reader?: Reader): void {
    const { stream, id } = this.#find(segment)
    if (stream === undefined || stream.positions.has(id)) return
    this.#count(1)
    stream.positions.set(id, { offset, read: offset, reader })
  }

  #change(segment: string, changed: Partial<Position>): void {
    Object.assign(this.#positionIn(segment) ?? {}, changed)
  }

  #positionIn(segment: string): Position | undefined {
    const { stream, id } = this.#find(segment)
    return stream?.positions.get(id)
  }

  #find(segment: string): { stream: Stream | undefined; id: string } {
    const parsed = parseSegmentName(segment)
    return { stream: this.#streams?.get(`${parsed.scope}/${parsed.stream}`), id: String(segmentIdOf(parsed)) }
  }

  #count(added: number): void {
    this.#entries += added
    if (this.#entries <= this.#allowed) return
    let ofAll = 0
    for (const one of this.#all()) ofAll += one.#entries
    if (this.#entries > ENTRIES_MAX || ofAll > ENTRIES_OF_ALL_MAX) throw invented()
    this.#allowed = this.#entries + ENTRIES_MIN
  }
}

function progressIn({ name, positions, ends, lastCompleted }: Stream): Progress {
  const nameOf = (id: string): string => segmentNameOfId(name.scope, name.stream, BigInt(id))
  const offsetOf = ({ offset, read, reader }: Position): number =>
    reader?.isOnline === true && offset >= 0 ? Math.max(offset, read) : offset
  return {
    positions: new Map([...positions].map(([id, position]) => [nameOf(id), offsetOf(position)])),
    endSegments: new Map([...ends].map(([id, offset]) => [nameOf(id), offset])),
    lastCompleted: lastCompleted === undefined ? undefined : nameOf(lastCompleted),
  }
}

function keyOf(reader: string): string {
  return String(javaHashCode(reader))
}

function invented(): ProtocolError {
  return new ProtocolError('malformed', 'The state of the group is unlike any real one')
}
