/** Replays a partition of format 4, to learn its state and how its events can become those of a topic. */
import { assert } from '../../../../base/assert.ts'
import { type Entry, Kind, NO_BYTES } from '../../../../broker/partition/entries.ts'
import type { Cursor } from '../../../../broker/partition/snapshot.ts'
import { PartitionState } from '../../../../broker/partition/state.ts'
import { messageOfText, textOfMessage } from '../../../../protocol/controller/local-messages.ts'
import { SNAPSHOT_ATTRIBUTE } from '../../../../protocol/kafka/mirrors.ts'
import { splitSegmentId } from '../../../../protocol/names.ts'
import { hasBatch, SPLIT } from '../../order-logs/old-entries.ts'
import { entriesIn, type OldEntry, type OldPartition, runsIn } from './old-partition.ts'

type Range = [from: number, to: number]

/** The fields of a snapshot's first part that today's state lacks. */
interface OldSnapshot {
  readonly cursors?: ReadonlyMap<bigint, Cursor & { readonly own: Range[] }>
  /** How far the stream's segments were about to be truncated. */
  readonly removed?: ReadonlyMap<bigint, number>
  readonly aging?: { readonly removed: ReadonlyMap<bigint, number> }
}

export class Survey {
  /** After the last stored entry. Its cursors are not valid. */
  readonly state: PartitionState = new PartitionState({ isTopic: false })
  /** The kinds of the stored entries. */
  readonly kinds: Set<Entry['kind']> = new Set()
  /** Whether the entries name each home's events in their order and without a gap, as those of a topic do. */
  isDense = true
  /** The deletion that the log start has demanded, and that the stream has not followed yet. */
  pendingCut: ReadonlyMap<bigint, number> = new Map()
  readonly #partition: OldPartition
  /** By home: the events before `at` have offsets, and so do the ranges `own`. */
  readonly #cursors = new Map<bigint, { at: number; own: Range[] }>()
  /** By home: the range from the first to the last event that a stored entry names. */
  readonly #named = new Map<bigint, Range>()
  #lastHome = 0n

  private constructor(partition: OldPartition) {
    this.#partition = partition
  }

  static async of(partition: OldPartition): Promise<Survey> {
    const survey = new Survey(partition)
    if (partition.log === undefined) return survey
    const snapshotAt = Number(partition.log.segment.attributes.get(SNAPSHOT_ATTRIBUTE) ?? -1)
    const { state } = survey
    let nextPart = -1
    for await (const entry of entriesIn(partition.log)) {
      const { kind, position, offset } = entry
      // A mirror may lack both its first entries and a snapshot.
      if (survey.kinds.size === 0) Object.assign(state, { start: offset, end: offset, copiedTo: offset })
      survey.kinds.add(kind)
      if (entry.length > 0) survey.#noteEvents(entry)
      if (position < snapshotAt) continue
      if (position === snapshotAt) nextPart = 0
      // A later snapshot was not complete when the log was last written.
      nextPart = kind === Kind.snapshot && entry.part === nextPart ? nextPart + 1 : -1
      if (nextPart > 0) survey.#restore(entry.body)
      else {
        state.apply(kind === SPLIT ? { ...entry, kind: Kind.whole } : entry)
        survey.#advance(entry)
      }
    }
    return survey
  }

  get hasProducers(): boolean {
    const { producers, base } = this.state
    return producers.size > 0 || base !== undefined || [...this.kinds].some((kind) => hasBatch({ kind }))
  }

  /** Entries of the kind carried for the events whose entries were removed before the stream's head followed. */
  async orphans(): Promise<OldEntry[]> {
    const entries: OldEntry[] = []
    for (const [id, home] of this.#partition.homes) {
      const to =
        this.#named.get(id)?.[0] ?? (this.#isFinished(id) ? home.segment.length : this.#cursorOf(id).at)
      for await (const run of runsIn(home, { from: 0, to }))
        entries.push({ ...BARE, ...run, kind: Kind.carried, segment: id, count: 0, carriedTo: 0 })
    }
    return entries
  }

  /** The entries that the follower would have added next. `switchEpoch` is the epoch with which a switch leads here. */
  async backlog(switchEpoch: number | undefined): Promise<OldEntry[]> {
    const entries: OldEntry[] = []
    const { homes } = this.#partition
    const lastId = [...homes.keys()].at(-1)
    let offset = this.state.end
    let pendingSwitch = this.state.switched?.epoch === switchEpoch ? undefined : switchEpoch
    for (const [id, home] of homes) {
      if (this.#isFinished(id)) continue
      const { length, sealed, lastModifiedMs: atMs } = home.segment
      if (pendingSwitch !== undefined && splitSegmentId(id).epoch >= pendingSwitch && length > 0) {
        entries.push({ ...BARE, kind: Kind.switched, offset, atMs, epoch: pendingSwitch })
        pendingSwitch = undefined
      }
      const { at, own } = this.#cursorOf(id)
      let from = at
      for (const [to, next] of [...own, [length, length] as const]) {
        for await (const run of runsIn(home, { from, to })) {
          entries.push({ ...BARE, ...run, kind: Kind.run, segment: id, offset, skipped: 0 })
          offset += run.count
        }
        from = next
      }
      if (sealed && id !== lastId) entries.push({ ...BARE, kind: Kind.finished, segment: id, offset, atMs })
    }
    return entries
  }

  /** A snapshot forgets the finished segments that were sealed by its `epoch`. */
  #isFinished(id: bigint): boolean {
    const { finished, epoch } = this.state
    const isSuperseded = (later: bigint): boolean => later > id && splitSegmentId(later).epoch <= epoch
    return finished.has(id) || this.#partition.homes.keys().some(isSuperseded)
  }

  #cursorOf(id: bigint): { at: number; own: Range[] } {
    return this.#cursors.getOrInsertComputed(id, () => ({ at: 0, own: [] }))
  }

  #restore(part: Buffer): void {
    const { cursors = [], removed, aging, ...fields } = messageOfText(part.toString()) as OldSnapshot
    this.state.restore(Buffer.from(textOfMessage(fields)))
    for (const [id, cursor] of cursors) this.#cursors.set(id, cursor)
    if (removed !== undefined) this.pendingCut = new Map([...(aging?.removed ?? []), ...removed])
    if (this.#cursors.values().some(({ own }) => own.length > 0)) this.isDense = false
  }

  #noteEvents({ segment, from, length, isAhead }: OldEntry & { readonly isAhead: boolean }): void {
    assert(length > 0, 'The entry has events')
    const named = this.#named.getOrInsert(segment, [from, from])
    const head = this.#partition.homes.get(segment)?.segment.startOffset ?? Infinity
    const hasGap = from !== named[1] && from > head
    if (isAhead || hasGap || segment < this.#lastHome) this.isDense = false
    named[1] = from + length
    this.#lastHome = segment
  }

  #advance({ kind, count, segment, from, length }: OldEntry): void {
    const isFollower = kind === Kind.run || (kind === Kind.truncated && count === 0)
    if (!isFollower && length === 0) return
    const cursor = this.#cursorOf(segment)
    if (isFollower || cursor.at === from) cursor.at = Math.max(cursor.at, from + length)
    else cursor.own.push([from, from + length])
    while (cursor.own[0] !== undefined && cursor.own[0][0] <= cursor.at)
      cursor.at = Math.max(cursor.at, cursor.own.shift()![1])
  }
}

const BARE = {
  offset: 0,
  count: 0,
  size: 0,
  timestampMax: -1,
  segment: 0n,
  from: 0,
  length: 0,
  body: NO_BYTES,
} as const
