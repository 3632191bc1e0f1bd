/**
 * Rebuilds a partition's state when its last snapshot, or entries after that, are in a hole. It replays what is readable, and
 * takes the rest from the stream's segments and from the bases. See docs/formats/kafka.md.
 */
import { headerOf } from '../../protocol/kafka/batch.ts'
import { BASE_ID_ATTRIBUTE } from '../../protocol/kafka/mirrors.ts'
import type { PartitionRange, Topic } from '../../protocol/kafka/topics.ts'
import { splitSegmentId } from '../../protocol/names.ts'
import type { Container } from '../../segment-store/container/container.ts'
import { eventsIn } from '../../segment-store/state/attributes.ts'
import type { BrokerEnv } from '../env.ts'
import { batchBytesOf, type EntryLog, firstEntry, Kind, type StoredEntry } from '../partition/entries.ts'
import type { LogState } from '../partition/log-state.ts'
import { type Base, decodeSnapshot } from '../partition/snapshot.ts'
import type { Source } from '../partition/source.ts'
import type { PartitionState } from '../partition/state.ts'

/** The search for an earlier snapshot goes back this far at a time. */
const WINDOW_BYTES = 8 * 1024 * 1024

/** See `OrderLog`. */
interface DamagedLog {
  readonly env: BrokerEnv
  readonly topic: Topic
  readonly index: number
  readonly range: PartitionRange
  readonly container: Container
  readonly entries: EntryLog
  readonly source: Source
  readonly isCopy: boolean
  readonly isTopic: boolean
  readonly snapshotAt: number | undefined
  findBase(slot: 0 | 1): EntryLog | undefined
}

/** Replays what is readable, which is all that an inbox needs. It writes nothing, so a crash only repeats it. */
export class Recovery<State extends LogState> {
  readonly state: State
  /** Where the entries end that `state` has. */
  position: number
  /** Whether it has ended a transaction that may still be open at its coordinator. */
  hasAborted = false
  /** The state knows all that has happened before this offset. */
  protected knownTo: number = Infinity
  readonly #log: Pick<DamagedLog, 'entries' | 'snapshotAt'>

  /** `state` is empty. */
  constructor(log: Pick<DamagedLog, 'entries' | 'snapshotAt'>, state: State) {
    this.#log = log
    this.state = state
    this.position = log.entries.segment.startOffset
  }

  async run(): Promise<void> {
    const { state } = this
    const { entries } = this.#log
    const [first] = await entries.read(this.position, 0)
    const snapshot = await this.#lastSnapshot()
    for (const { body } of snapshot) state.restore(body)
    if (snapshot.length > 0) this.position = snapshot.at(-1)!.end
    else if (this.position > 0) [state.end, this.knownTo] = [first!.offset, 0]
    for await (const page of entries.pages(this.position))
      for (const entry of page) {
        if (entry.kind === Kind.lost) this.skip(entry, await this.#inDoubtAfter(entry))
        else this.apply(entry)
        this.position = entry.end
      }
    await this.complete?.(first!, snapshot[0]?.position ?? -1)
  }

  /** Finds what the entries do not tell. `first` is the log's first entry, and the replay has begun at the snapshot at `restoredAt`. */
  protected complete?(first: StoredEntry, restoredAt: number): Promise<void>

  protected skip(hole: StoredEntry, inDoubt: ReadonlySet<number>): void {
    this.knownTo = Math.min(this.knownTo, this.state.end)
    this.state.skip(hole, inDoubt)
  }

  protected apply(entry: StoredEntry): void {
    // These are written only while nothing is held.
    if (entry.kind === Kind.whole) this.state.copiedTo = this.state.end
    this.state.apply(entry)
  }

  /** The parts of the last complete snapshot, if one is readable. */
  async #lastSnapshot(): Promise<StoredEntry[]> {
    const { entries, snapshotAt = 0 } = this.#log
    const { sparseIndex, startOffset } = entries.segment
    for (let [from, to] = [Math.max(snapshotAt, startOffset), snapshotAt + 1]; to > startOffset;) {
      let [complete, parts]: [StoredEntry[], StoredEntry[]] = [[], []]
      await firstEntry(entries, from, (entry) => {
        if (entry.kind !== Kind.snapshot || entry.part !== parts.length) parts = []
        if (entry.kind === Kind.snapshot && entry.part === parts.length) parts.push(entry)
        if (parts.length > 0 && parts.length === decodeSnapshot(parts[0]!.body).parts)
          [complete, parts] = [parts, []]
        return entry.end >= to && parts.length === 0
      })
      if (complete.length > 0) return complete
      const earlier = sparseIndex.at(from - WINDOW_BYTES)?.offset ?? 0
      ;[from, to] = [earlier < from ? Math.max(earlier, startOffset) : startOffset, from]
    }
    return []
  }

  /** A transaction outlasts the hole only if its producer's next batch or marker is still part of it. */
  async #inDoubtAfter(hole: StoredEntry): Promise<Set<number>> {
    const { state } = this
    const count = hole.offset + hole.count - state.end
    const inDoubt = new Set(count > 0 ? state.open.keys() : [])
    const unseen = new Set(inDoubt)
    await firstEntry(this.#log.entries, hole.end, (entry) => {
      if (entry.kind === Kind.held) {
        const { producerId } = headerOf(entry.body)
        const continues =
          unseen.delete(producerId) && state.open.get(producerId)!.number === entry.transaction
        if (continues) inDoubt.delete(producerId)
      }
      return unseen.size === 0
    })
    this.hasAborted ||= unseen.size > 0
    return inDoubt
  }
}

export class PartitionRecovery extends Recovery<PartitionState> {
  readonly #log: DamagedLog
  /** The records whose events the lost entries may have named. That includes those that were held. */
  #lostOffsets = 0
  /** When the last lost entry was written, at the latest. */
  #lostMs = 0
  /** The segments whose cursor an entry after the last hole has set. */
  readonly #placed = new Set<bigint>()
  /** Held batches before this offset may have been copied in a hole. */
  #maybeCopiedTo = 0
  /** Whether the stream has events that no readable entry names. */
  #hasUnknownEvents = false

  constructor(log: DamagedLog, state: PartitionState) {
    super(log, state)
    this.#log = log
  }

  protected override async complete(first: StoredEntry, restoredAt: number): Promise<void> {
    const { state } = this
    const { isCopy, snapshotAt = -1 } = this.#log
    if (restoredAt < snapshotAt) await this.#findStart(first)
    if (!isCopy) await this.#moveCursors()
    const copiedTo = Math.max(state.copiedTo, first.offset, this.#hasUnknownEvents ? this.#maybeCopiedTo : 0)
    state.copiedTo = copiedTo >= state.heldTo ? state.end : copiedTo
  }

  protected override skip(hole: StoredEntry, inDoubt: ReadonlySet<number>): void {
    const { state } = this
    this.#lostOffsets += hole.offset + hole.count - state.copiedTo
    super.skip(hole, inDoubt)
    this.#lostMs = hole.atMs
    this.#maybeCopiedTo = state.stable
    this.#placed.clear()
  }

  protected override apply(entry: StoredEntry): void {
    const { kind, segment, from, length } = entry
    if (kind === Kind.carried || kind === Kind.inherited) this.#assumeSwitch()
    if (kind === Kind.copied) [this.#maybeCopiedTo, this.#hasUnknownEvents] = [0, false]
    if (length > 0) {
      this.#advance(segment, from)
      this.#placed.add(segment)
    }
    super.apply(entry)
  }

  #advance(segment: bigint, to: number): void {
    this.#hasUnknownEvents ||= to > this.state.cursorOf(segment).at
    this.state.advance(segment, to)
  }

  /** The earliest offset that the switch can have had gives the highest shift, so the alias reuses no offset. */
  #assumeSwitch(): void {
    const { state } = this
    const epoch = this.#log.topic.continues?.epoch ?? 0
    if (state.switched?.epoch !== epoch)
      state.switched = { epoch, offset: Math.min(this.knownTo, state.end), carriedTo: 0 }
  }

  /** Only the lost snapshot has recorded what the cleaner had done. */
  async #findStart(first: StoredEntry): Promise<void> {
    const { state } = this
    const found = (await Promise.all([this.#baseIn(0), this.#baseIn(1)])).filter((one) => one !== undefined)
    const [best] = found.toSorted((a, b) => b.base.to - a.base.to || b.base.id - a.base.id)
    if (best?.base.id !== state.base?.id) state.base = best?.base
    const hasRecords = best !== undefined && best.start < best.base.to
    state.start = Math.max(state.start, hasRecords ? best.start : first.offset)
  }

  /** Undefined unless a compaction has finished it. */
  async #baseIn(slot: 0 | 1): Promise<{ base: Base; start: number } | undefined> {
    const { entries } = this.#log
    const stored = this.#log.findBase(slot)
    if (stored === undefined) return undefined
    const { attributes, startOffset, length } = stored.segment
    const to = eventsIn(attributes)
    const last = await firstEntry(stored, stored.positionOf(to), ({ end }) => end === length)
    const next = await firstEntry(entries, entries.positionOf(to), ({ offset, count }) => offset + count > to)
    if (last === undefined || last.body.length > 0 || next === undefined) return undefined
    const [id, size] = [Number(attributes.get(BASE_ID_ATTRIBUTE)), next.size - batchBytesOf(next)]
    return {
      base: { slot, id, to, position: next.position, cleanTo: to, size, tombstoneMs: undefined },
      start: (await stored.read(startOffset, 0))[0]!.offset,
    }
  }

  /** Events whose entries are lost must not get offsets again. */
  async #moveCursors(): Promise<void> {
    const { state } = this
    const { env, topic, index: partition, source, isTopic, range } = this.#log
    const { scope, stream, id, continues } = topic
    const { segments } = await env.topics('segments', {
      scope,
      stream,
      id,
      partition,
      afterEpoch: state.epoch,
    })
    const listed = new Set(segments.map((one) => one.id))
    for (const known of state.cursors.keys()) if (!listed.has(known)) state.cursors.delete(known)
    for (const segment of listed) {
      const stored = await source.state(segment)
      if (stored === undefined || state.finished.has(segment) || this.#placed.has(segment)) continue
      this.#advance(segment, stored.startOffset)
      this.#advance(segment, isTopic ? stored.writeOffset : await this.#numberedTo(segment))
      if (isTopic && stored.writeOffset > 0 && segment >= state.tail.segment)
        state.tail = { segment, from: stored.writeOffset }
    }
    if (continues === undefined || range.sinceEpoch >= continues.epoch) return
    const used = [
      ...state.finished.keys(),
      ...[...state.cursors].flatMap(([one, { at }]) => (at > 0 ? one : [])),
    ]
    if (used.every((one) => splitSegmentId(one).epoch < continues.epoch)) return
    this.#assumeSwitch()
    // Carrying the predecessor's batches over again would duplicate them.
    if (state.switched!.shifts === undefined) state.switched!.carriedTo = Number.MAX_SAFE_INTEGER
  }

  /**
   * Events that arrived before the end of the hole have had their offsets in it. If they are too many for that, the follower
   * was behind. They all get offsets then, because a duplicate is better than a loss.
   */
  async #numberedTo(segment: bigint): Promise<number> {
    const { source, container } = this.#log
    const { at } = this.state.cursorOf(segment)
    const ask = async (about: 'time' | 'arrived' | 'offset', value: number): Promise<number> =>
      (await source.ask(segment, { about, value })) ?? 0
    const to = await ask('time', container.time.toWall(this.#lostMs) + 1)
    if (to <= at) return at
    // The index counts exactly only from the start of a range.
    const counted = await ask('time', (await ask('arrived', at)) + 1)
    const events = Math.max(0, (await ask('offset', to)) - (await ask('offset', counted)))
    if (events > this.#lostOffsets) return at
    this.#lostOffsets -= events
    return to
  }
}
