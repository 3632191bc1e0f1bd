/**
 * Decodes the state of a group for its lag. Whoever reads in the group can write anything there, so a change that would make it larger than any real
 * one is refused before it is applied. Checkpoints are left out: they say nothing of the lag, and each takes as much memory as all readers and segments.
 */
import { ProtocolError } from '../../protocol/protocol-error.ts'
import { decodeGroupChange, type GroupChange } from '../../protocol/reader-group/group-changes.ts'
import { GroupCheckpoints } from '../../protocol/reader-group/group-checkpoints.ts'
import { GroupReaders } from '../../protocol/reader-group/group-readers.ts'
import type { GroupUpdate, Predecessors } from '../../protocol/reader-group/group-updates.ts'

const CHANGE_BYTES_MAX = 4 * 1024 * 1024
/** An entry takes up to 300 bytes, and a segment has several. */
const ENTRIES_MAX = 100_000
const ENTRIES_OF_ALL_MAX = 300_000
/** A group may have so many whatever the others have. */
const ENTRIES_MIN = 1000

export class StateDecoder {
  readonly #readers = new GroupReaders()
  readonly #all: () => readonly StateDecoder[]
  #entries = 0

  /** `all` returns the decoders of all groups, which share a limit. */
  constructor(all: () => readonly StateDecoder[]) {
    this.#all = all
  }

  /** So many the state has at most: all that it has got since it was last written as a whole. */
  get entries(): number {
    return this.#entries
  }

  decode(payload: Buffer): GroupChange {
    if (payload.length > CHANGE_BYTES_MAX) throw tooLarge()
    this.#readers.apply(payload)
    const change = decodeGroupChange(payload)
    if (change.kind === 'init') {
      this.#count(entriesOf(change.init))
      return { ...change, init: withoutCheckpoints(change.init) }
    }
    const updates = change.updates.filter(({ kind }) => kind !== 'create-checkpoint')
    this.#count(this.#entries + sum(updates, entriesOf))
    return { ...change, updates: updates.map(withoutCheckpoints) }
  }

  #count(entries: number): void {
    if (entries > Math.max(this.#entries, ENTRIES_MIN)) {
      const ofOthers = sum(this.#all(), (one) => (one === this ? 0 : one.entries))
      if (entries > Math.min(ENTRIES_MAX, ENTRIES_OF_ALL_MAX - ofOthers)) throw tooLarge()
    }
    this.#entries = entries
  }
}

/** What an update can add to the state. Its readers are counted by `GroupReaders`. */
function entriesOf(update: GroupUpdate): number {
  if (update.kind === 'complete-segment') return entriesOfFuture(update.successors) + update.ranges.size
  if (update.kind !== 'start' && update.kind !== 'compact') return 0
  const { startingStreamCuts, endingStreamCuts } = update.config
  const cuts = [...startingStreamCuts.values(), ...endingStreamCuts.values()]
  const common = sum(cuts, (cut) => 1 + (cut?.positions.size ?? 0)) + update.endSegments.size
  if (update.kind === 'start') return common + update.segments.size
  const { assigned, unassigned, lastRead, ranges, distanceToTail, future } = update
  const maps = [...assigned.values(), unassigned, lastRead, ranges, distanceToTail]
  return common + sum(maps, ({ size }) => size) + entriesOfFuture(future)
}

function entriesOfFuture(future: Predecessors): number {
  return sum([...future.values()], ({ length }) => 1 + length)
}

function sum<T>(items: readonly T[], count: (item: T) => number): number {
  return items.reduce((total, item) => total + count(item), 0)
}

function withoutCheckpoints<U extends GroupUpdate>(update: U): U {
  return update.kind === 'compact' ? { ...update, checkpoints: new GroupCheckpoints().record() } : update
}

function tooLarge(): ProtocolError {
  return new ProtocolError('malformed', 'The state of the group is larger than any real one')
}
