/** The entries of an order log, and a segment of them. See docs/formats/kafka.md. */
import { firstIndexWhere } from '../../base/collections/binary-search.ts'
import type { Spares } from '../../base/spares.ts'
import { countOfEntry, KINDS_WITHOUT_PLACE, offsetOfEntry } from '../../protocol/kafka/mirrors.ts'
import type { Container } from '../../segment-store/container/container.ts'
import type { ReadRequest } from '../../segment-store/container/reader.ts'
import { LogError } from '../../segment-store/log/durable-log.ts'
import type { AppendRequest } from '../../segment-store/state/requests.ts'
import type { Segment } from '../../segment-store/state/segment.ts'
import { eventsIn } from '../../segment-store/state/attributes.ts'
import { acceptedLoss, nextIntactEntry } from '../loss/holes.ts'
import { appendOf } from './appends.ts'
import type { BatchMemory, Reads, Reserve } from './memory.ts'

export const Kind = {
  /** The records are events of the stream, or those of them that the body lists (picks.ts). */
  run: 1,
  /** The body has producers, which an inbox has handed over or has inherited. */
  producers: 2,
  /** The body is a batch outside a transaction. In a topic, its values are the events. */
  whole: 3,
  /** The body is a batch or a marker. Its values are not in the stream yet. */
  held: 4,
  /** The events are the values of the held batches before the offset `copiedTo`. The body leads to their batch. */
  copied: 5,
  /** The segment is sealed, and all its events have offsets. */
  finished: 6,
  /** The segment's bytes before `from` were truncated. An entry that takes an offset stands for events that got none. */
  truncated: 7,
  /** The body is a part of a snapshot. */
  snapshot: 8,
  /** A switch has begun `epoch`. All events of earlier epochs have offsets, and none of the later ones. */
  switched: 9,
  /** The events are the values of a held batch of an earlier stream, which ends at the alias's offset `carriedTo`. They get no offsets here. The body is that batch. */
  carried: 10,
  /** The body is an `Inheritance`. */
  inherited: 11,
  /**
   * A promotion has begun `term`. After a forced one, it takes the offsets that lost records may have. With the term 0,
   * it only takes those offsets, after a rollback.
   */
  promoted: 12,
  /** Only in a base. The body is a batch, and then the gap in the home before each of its records. */
  compacted: 13,
  /** Never stored. It stands for a hole, and ends at the right offset, but may begin before the first lost one. */
  lost: 0,
} as const

type Is<Name extends keyof typeof Kind, Own = unknown> = Readonly<{ kind: (typeof Kind)[Name] } & Own>

/** An entry's kind, and the fields that only this kind has. */
type Details =
  /** `skipped` counts the offsets that a forced promotion has taken since the events were written. */
  | Is<'run', { skipped: number }>
  /** The number of its transaction, or 0. */
  | Is<'held', { transaction: number }>
  | Is<'copied', { copiedTo: number }>
  | Is<'snapshot', { part: number }>
  | Is<'switched', { epoch: number }>
  | Is<'carried', { carriedTo: number }>
  | Is<'promoted', { term: number }>
  /** When its tombstones were first compacted, or 0 without any. Only a base's last entry, which has no body, has `dropped`. */
  | Is<'compacted', { tombstoneMs: number; dropped?: Dropped }>
  /** Only a migration from format 4 leaves a transaction's batch in such an entry. */
  | Is<'whole', { transaction?: number }>
  | Is<'producers' | 'finished' | 'truncated' | 'inherited' | 'lost'>

/** Where the last tombstone that compaction has dropped has ended: its home's number, and the offset there. */
export type Dropped = Readonly<Record<'home' | 'to', number>>

/** By kind, the field that is stored in the header's last slot. */
const LAST_SLOT: Readonly<Record<number, string | undefined>> = {
  [Kind.run]: 'skipped',
  [Kind.whole]: 'transaction',
  [Kind.held]: 'transaction',
  [Kind.copied]: 'copiedTo',
  [Kind.snapshot]: 'part',
  [Kind.switched]: 'epoch',
  [Kind.carried]: 'carriedTo',
  [Kind.promoted]: 'term',
  [Kind.compacted]: 'tombstoneMs',
} satisfies { [One in Details as One['kind']]?: keyof One }

/** What entries of all kinds have. */
interface Common {
  /** The first of the `count` offsets that it takes. */
  readonly offset: number
  readonly count: number
  /** The size of all batches up to this one, and their highest timestamp. */
  readonly size: number
  readonly timestampMax: number
  /** When its records arrived. */
  readonly atMs: number
  /** Its events are `length` bytes at `from` in this segment of the stream. See also `hasPlace`. */
  readonly segment: bigint
  readonly from: number
  readonly length: number
  readonly body: Buffer
}

/** An inbox gives its entries another meaning. See inbox/entries.ts. */
export type Entry = Common & Details

export type StoredEntry = Entry & {
  /** Where it begins and ends in its log. */
  readonly position: number
  readonly end: number
  /** Set on the last entry of a read that has ended inside a batch: the size of that batch. */
  nextBatchBytes?: number
}

/** Its log adds the offset and the totals. `bytes` and `timestamp` are those of its records. */
export type NewEntry = Details &
  Partial<Omit<Common, 'offset' | 'size' | 'timestampMax'> & Readonly<Record<'bytes' | 'timestamp', number>>>

/** An offset in one of a partition's homes. */
export type Place = Pick<Entry, 'segment' | 'from'>

/** The durable bytes of a segment of entries. */
export interface EntryBytes {
  readonly name: string
  readonly end: number
  read(from: number, to: number): Promise<Buffer>
  /** Replaces `entryAt` for an earlier format. */
  readonly decode?: typeof entryAt
}

/** It begins with an event's header, so that the archive ends its chunks between entries. */
export const ENTRY_HEADER_BYTES = 67
export const NO_BYTES: Buffer = Buffer.alloc(0)
const READ_BYTES = { first: 2 * 1024, max: 1024 * 1024 }
const GATHERED_BYTES_MIN = 1024
const CURSORS_MAX = 32

/** The bytes were truncated or deleted while they were needed. */
export class TruncatedError extends Error {}

/** About the size of the batch that a consumer gets for an entry with offsets. */
export function batchBytesOf({ kind, body, length }: Entry): number {
  return body.length + (kind === Kind.run ? length : 0)
}

/**
 * In a topic, an entry without events has the place at which the last events ended. So places ascend, and can be searched. Two
 * kinds use the fields for another purpose.
 */
export function hasPlace({ kind }: Pick<Entry, 'kind'>): boolean {
  return kind !== Kind.lost && !KINDS_WITHOUT_PLACE.includes(kind)
}

/** The body of a topic's `copied` entry with events. */
export function referenceTo(held: Pick<StoredEntry, 'position'>): Buffer {
  const body = Buffer.allocUnsafe(6)
  body.writeUIntBE(held.position, 0, 6)
  return body
}

export function heldPositionOf(copied: Entry): number {
  return copied.body.readUIntBE(0, 6)
}

/** Where the batch is that has the entry's events. Only for a topic. */
export function batchPositionOf(entry: StoredEntry): number {
  return entry.kind === Kind.copied ? heldPositionOf(entry) : entry.position
}

/** The offset after the records that the entry takes or copies. */
export function endOffsetOf(entry: Entry): number {
  return entry.kind === Kind.copied ? entry.copiedTo : entry.offset + entry.count
}

/** The number of the transaction of an entry's batch, or 0. */
export function transactionOf(entry: Entry): number {
  return 'transaction' in entry ? (entry.transaction ?? 0) : 0
}

/** For an entry whose body has a whole batch. */
export function batchIn({ kind, body }: Entry): Buffer {
  return kind === Kind.compacted ? body.subarray(0, 12 + body.readInt32BE(8)) : body
}

/** The bytes of the home that compaction has removed between each record of the batch and the one before it. */
export function gapsIn(entry: Entry): (nth: number) => number {
  const gaps = entry.body.subarray(batchIn(entry).length)
  return (nth) => (gaps.length === 0 ? 0 : gaps.readUInt32BE(4 * nth))
}

/** The entry that follows these totals of its log. What the log decides, in `given`, replaces the fields of `added`. */
export function nextEntry(
  { end, size, timestampMax }: Readonly<Record<'end' | 'size' | 'timestampMax', number>>,
  added: NewEntry,
  given: { readonly atMs: number } & {
    readonly [Field in 'segment' | 'from' | 'length']?: Common[Field] | undefined
  },
): Entry {
  const entry = {
    kind: added.kind,
    offset: end,
    count: added.count ?? 0,
    size: size + (added.bytes ?? 0),
    timestampMax: Math.max(timestampMax, added.timestamp ?? -1),
    atMs: given.atMs,
    segment: given.segment ?? added.segment ?? 0n,
    from: given.from ?? added.from ?? 0,
    length: given.length ?? added.length ?? 0,
    body: added.body ?? NO_BYTES,
  }
  return withLastSlot(entry, lastSlotOf(added))
}

/** `input` begins at `position` of its log. The body is cut short if `input` is. */
export function entryAt(input: Buffer, at: number, position: number): StoredEntry {
  const next = at + 8 + input.readInt32BE(at + 4)
  const entry = {
    kind: input[at + 8] as Entry['kind'],
    offset: offsetOfEntry(input, at),
    count: countOfEntry(input, at),
    size: input.readDoubleBE(at + 19),
    timestampMax: input.readDoubleBE(at + 27),
    atMs: input.readUIntBE(at + 35, 6),
    segment: input.readBigUInt64BE(at + 41),
    from: input.readDoubleBE(at + 49),
    length: input.readUInt32BE(at + 57),
    body: input.subarray(at + ENTRY_HEADER_BYTES, next),
    position: position + at,
    end: position + next,
  }
  const lastSlot = lastSlotAt(input, at)
  if (entry.kind !== Kind.compacted || next > at + ENTRY_HEADER_BYTES) return withLastSlot(entry, lastSlot)
  return { ...entry, kind: entry.kind, tombstoneMs: 0, dropped: { home: lastSlot, to: entry.size } }
}

/** Only for a decoder. */
export function lastSlotAt(input: Buffer, at: number): number {
  return input.readUIntBE(at + 61, 6)
}

/** Mutates the entry. The formats up to 10 had a flag in the kind's highest bit. */
function withLastSlot<T extends Pick<Entry, 'kind'>>(entry: T, value: number): T & Details {
  const field = LAST_SLOT[entry.kind & 0x7f]
  if (field !== undefined) (entry as Record<string, unknown>)[field] = value
  return entry as T & Details
}

function lastSlotOf(entry: Details): number {
  const field = LAST_SLOT[entry.kind]
  return field === undefined
    ? 0
    : (((entry as Partial<Record<string, unknown>>)[field] as number | undefined) ?? 0)
}

export function headOfEntry(entry: Entry, bodyBytes: number): Buffer {
  const head = Buffer.allocUnsafe(ENTRY_HEADER_BYTES)
  const dropped = entry.kind === Kind.compacted ? entry.dropped : undefined
  head.writeInt32BE(0, 0)
  head.writeInt32BE(ENTRY_HEADER_BYTES - 8 + bodyBytes, 4)
  head.writeUInt8(entry.kind, 8)
  head.writeUIntBE(entry.offset, 9, 6)
  head.writeUInt32BE(entry.count, 15)
  head.writeDoubleBE(dropped?.to ?? entry.size, 19)
  head.writeDoubleBE(entry.timestampMax, 27)
  head.writeUIntBE(Math.floor(entry.atMs), 35, 6)
  head.writeBigUInt64BE(entry.segment, 41)
  head.writeDoubleBE(entry.from, 49)
  head.writeUInt32BE(entry.length, 57)
  head.writeUIntBE(dropped?.home ?? lastSlotOf(entry), 61, 6)
  return head
}

/** The entries that about `bytes` hold, and at least one. */
export async function readEntries(
  log: EntryBytes,
  position: number,
  bytes: number,
  reserve: Reserve,
): Promise<StoredEntry[]> {
  const end = Math.min(log.end, position + Math.max(bytes, ENTRY_HEADER_BYTES))
  if (end <= position) throw new TruncatedError(`${log.name} ends before ${position}`)
  await reserve(end - position)
  let input = await log.read(position, end)
  const firstBytes = 8 + input.readInt32BE(4)
  if (firstBytes > input.length) {
    await reserve(firstBytes)
    input = await log.read(position, position + firstBytes)
  }
  const entries: StoredEntry[] = []
  for (let at = 0; at + ENTRY_HEADER_BYTES <= input.length;) {
    const entry = (log.decode ?? entryAt)(input, at, position)
    at = entry.end - position
    if (at <= input.length) entries.push(entry)
    else if (entry.count > 0) entries.at(-1)!.nextBatchBytes = entry.end - entry.position - ENTRY_HEADER_BYTES
  }
  return entries
}

/** Consecutive entries whose loss was accepted. */
export interface Hole {
  /** Where the next readable entry begins, or the log ends. */
  readonly end: number
  readonly cause: Error
}

/** Like `readEntries`, but stops before damaged entries. If the first one is in a hole, it returns that. */
export async function readPage(
  log: EntryBytes,
  position: number,
  bytes: number,
  reserve: Reserve,
): Promise<StoredEntry[] | Hole> {
  try {
    return await readEntries(log, position, bytes, reserve)
  } catch (cause) {
    if (!(cause instanceof LogError) || cause.code !== 'damaged') throw cause
    const intact = (cause.lost?.from ?? Infinity) - position
    if (bytes > 0 && intact > 0) return readPage(log, position, intact < bytes ? intact : 0, reserve)
    acceptedLoss(cause)
    const end = await nextIntactEntry((from, to) => log.read(from, to), position, log.end)
    // The chunk may just have been put back.
    return end > position ? { end, cause } : readEntries(log, position, 0, reserve)
  }
}

/** Copies durable bytes. Throws `TruncatedError`, or `LogError`. */
export async function readLocal(
  container: Container,
  segment: Segment,
  from: number,
  to: number,
  spares?: Spares,
): Promise<Buffer> {
  const bytes = spares?.allocate(to - from) ?? Buffer.allocUnsafe(to - from)
  const truncated = (at: number): Error => new TruncatedError(`${segment.name} has no bytes at ${at}`)
  for (let at = 0; at < bytes.length;) {
    // Producers leave a small block per batch. Gathering reads those of many partitions in one pass.
    if (bytes.length - at >= GATHERED_BYTES_MIN && container.isOnlyInLog(segment, from + at)) {
      await container
        .gather(segment, { from: from + at, to }, (piece, offset) => bytes.set(piece, offset - from))
        .catch((error: unknown) => {
          throw segment.deleted || from < segment.startOffset ? truncated(from) : error
        })
      break
    }
    const capacity = (): number => bytes.length - at
    const read = await container.read({
      segment,
      offset: from + at,
      capacity,
      capacityGrown: async () => undefined,
    })
    if ('refused' in read || read.length === 0) throw truncated(from + at)
    for (const slice of read.slices) at += slice.copy(bytes, at)
    read.release()
  }
  return bytes
}

/** Resolves once the segment has a durable byte at `offset()`, or will never have one, or the signal aborts. */
export async function untilLocalByte(
  container: Container,
  segment: Segment,
  offset: () => number,
  signal: AbortSignal,
): Promise<void> {
  const request: ReadRequest = {
    segment,
    // A producer's append to a topic moves the offset, and so does not end the wait.
    get offset() {
      return offset()
    },
    onlyWaits: true,
    isCancelled: () => signal.aborted,
    capacity: () => 1,
    capacityGrown: async () => undefined,
  }
  const wake = (): void => request.wake?.()
  signal.addEventListener('abort', wake)
  try {
    while (segment.durableLength <= offset() && !segment.durablySealed && !signal.aborted) {
      const read = await container.read(request)
      if ('refused' in read) return
      read.release()
    }
  } finally {
    signal.removeEventListener('abort', wake)
  }
}

/** The event count of each append is the number of its offsets, so the segment's own index finds an offset. */
export class EntryLog {
  readonly segment: Segment
  readonly #container: Container
  readonly #memory: BatchMemory
  /** Where recent reads have ended, by the next offset. */
  readonly #cursors = new Map<number, number>()

  constructor(container: Container, segment: Segment, memory: BatchMemory) {
    this.#memory = memory
    this.#container = container
    this.segment = segment
  }

  requestFor(entry: Entry): AppendRequest {
    const head = headOfEntry(entry, entry.body.length)
    return appendOf(this.segment, entry.body.length === 0 ? [head] : [head, entry.body], entry.count)
  }

  /** A position at or before the entry with this offset. */
  positionOf(offset: number): number {
    const { sparseIndex, startOffset } = this.segment
    return Math.max(startOffset, this.#cursors.get(offset) ?? sparseIndex.ofEvent(offset)?.offset ?? 0)
  }

  /** No entry before the position has this offset or a later one. */
  remember(offset: number, position: number): void {
    if (this.#cursors.size >= CURSORS_MAX) this.#cursors.delete(this.#cursors.keys().next().value!)
    this.#cursors.set(offset, position)
  }

  /** A position at or before the first entry that is late. All entries after a late one must be late too. */
  async positionBefore(test: (entry: StoredEntry) => boolean): Promise<number> {
    const { sparseIndex, startOffset, durableLength } = this.segment
    const positions = sparseIndex.numbers.filter(
      (at, nth) => nth % 4 === 0 && at > startOffset && at < durableLength,
    )
    const isLate = new Map<number, boolean>()
    // The search is repeated until it has read every entry that it looks at.
    for (;;) {
      let unread: number | undefined
      const first = firstIndexWhere(positions.length, (nth) => {
        if (!isLate.has(nth)) unread ??= nth
        return isLate.get(nth) ?? true
      })
      if (unread === undefined) return positions[first - 1] ?? startOffset
      const [entry] = await this.read(positions[unread]!, 0)
      // A hole takes its numbers from the next entry. Without one, it is harmless to start too early.
      isLate.set(unread, (entry!.kind === Kind.lost && entry!.end >= durableLength) || test(entry!))
    }
  }

  readsAt(position: number, local: Reads = this.#memory.localReads): Reads {
    return position < this.segment.localFrom ? this.#memory.remoteReads : local
  }

  /** The entries that about `bytes` hold, and at least one. The position must be below the durable length. A hole is one entry of the kind `lost`. */
  async read(position: number, bytes: number, reserve?: Reserve): Promise<StoredEntry[]> {
    if (reserve === undefined) return this.readsAt(position).run((own) => this.read(position, bytes, own))
    const { name, durableLength: end } = this.segment
    const read = (from: number, to: number): Promise<Buffer> =>
      readLocal(this.#container, this.segment, from, to, this.#memory.spares)
    const page = await readPage({ name, end, read }, position, bytes, reserve)
    return Array.isArray(page) ? page : [await this.#entryOf(position, page, reserve)]
  }

  /** The next entry tells at which offset a hole ends. Without one, the segment's event count does. */
  async #entryOf(position: number, { end }: Hole, reserve: Reserve): Promise<StoredEntry> {
    const { length, durableLength, attributes, sparseIndex, deleted, name } = this.segment
    if (deleted) throw new TruncatedError(`${name} was deleted`)
    if (durableLength <= end && end < length)
      await new Promise((settle) => this.#container.whenDurable({ settle }))
    const [next] = end < length ? await this.read(end, 0, reserve) : []
    const offset = sparseIndex.at(position)!.events
    return {
      kind: Kind.lost,
      offset,
      count: (next?.offset ?? eventsIn(attributes)) - offset,
      size: next === undefined ? 0 : next.size - (next.count > 0 ? batchBytesOf(next) : 0),
      timestampMax: next?.timestampMax ?? -1,
      atMs: sparseIndex.at(end - 1)!.untilMs,
      segment: 0n,
      from: 0,
      length: 0,
      body: NO_BYTES,
      position,
      end,
    }
  }

  /** Yields the durable entries from a position on, in pages that grow. The first also has the bytes that the caller expects to need. */
  async *pages(from: number, expectedBytes = 0, reserve?: Reserve): AsyncGenerator<StoredEntry[]> {
    for (let [position, bytes] = [from, READ_BYTES.first]; position < this.segment.durableLength;) {
      const entries = await this.read(position, bytes + (position === from ? expectedBytes : 0), reserve)
      position = entries.at(-1)!.end
      bytes = Math.min(4 * bytes, READ_BYTES.max)
      yield entries
    }
  }
}

export async function firstEntry(
  entries: EntryLog,
  position: number,
  test: (entry: StoredEntry) => boolean,
): Promise<StoredEntry | undefined> {
  for await (const page of entries.pages(position)) {
    const found = page.find(test)
    if (found !== undefined) return found
  }
  return undefined
}
