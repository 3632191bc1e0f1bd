/** Turns the entries of a partition back into record batches. */
import {
  decodeRecords,
  encodeBatch,
  headerOf,
  type KafkaRecord,
  withoutRecordsBefore,
} from '../../protocol/kafka/batch.ts'
import { batchBytesMaxOf, Events, writeBatch } from '../../protocol/kafka/envelopes.ts'
import { Code, KafkaError } from '../../protocol/kafka/errors.ts'
import { EVENT_HEADER_BYTES } from '../../protocol/limits.ts'
import type { LostRange } from '../../protocol/wire/coded-message.ts'
import { entriesOfGap } from '../loss/gaps.ts'
import { acceptedLoss, nextIntactEvent, readIntact } from '../loss/holes.ts'
import {
  batchBytesOf,
  batchIn,
  endOffsetOf,
  type Entry,
  type EntryLog,
  Kind,
  NO_BYTES,
  type StoredEntry,
  TruncatedError,
} from './entries.ts'
import type { Reads, Reserve } from './memory.ts'
import type { OrderLog } from './order-log.ts'
import { type Picked, pickedIn } from './picks.ts'
import { recordsAfter, startOfEvents } from './stream-batches.ts'

/** Pravega's large events may have a gigabyte, but Kafka's clients accept responses of about 100 MB. */
const EVENT_BYTES_MAX = 64 * 1024 * 1024
/** A read counts only the picks of its runs. But it passes at most this multiple of its limit, and beyond the limit only so many bytes. */
const PASSED = { factor: 8, bytesMax: 4 * 1024 * 1024 }
const ATTEMPTS_MAX = 3
const OMITTED = Buffer.from('millrace-omitted-bytes')

export interface Read {
  /** Consecutive. The first may begin before the offset that was asked for, or after lost events. */
  readonly entries: readonly StoredEntry[]
  /** One for each entry. Where events were truncated or lost, the batch has fewer records than offsets. */
  readonly batches: readonly Buffer[]
  readonly isTruncated: boolean
  readonly bytes: number
  /** The offset after the last batch. */
  readonly end: number
}

/** Where the events of consecutive records begin in a segment. The first has this offset. */
export interface RunEvents extends Pick<Entry, 'segment' | 'offset'> {
  readonly places: readonly number[]
}

/** The events of a run that become its records. `events` begin at `from` in the run's segment, and `starts` are positions in them. */
interface Part extends Picked {
  readonly run: Entry
  readonly events: Events
  readonly from: number
}

/** Neighbouring runs, which are read at once. */
interface Span {
  readonly segment: bigint
  readonly from: number
  to: number
  isShared: boolean
  events?: Events | undefined
  lost?: LostRange
}

type OnRun = ((run: RunEvents) => void) | undefined

/**
 * Reads whole batches from an offset up to `until`, which must be visible. With `atLeastOne`, the first batch may exceed
 * `bytesMax`. Throws OFFSET_OUT_OF_RANGE if the offset is before the log start. Only `isUncommitted` gets the records of a
 * transaction whose outcome is lost.
 */
export async function readBatches(
  log: OrderLog,
  range: {
    from: number
    until: number
    bytesMax: number
    atLeastOne: boolean
    isUncommitted?: boolean
    onRun?: OnRun
  },
  local?: Reads,
): Promise<Read> {
  for (let attempts = 1; ; attempts++)
    try {
      const stored = entriesAt(log, range.from)
      const { remoteReads } = log.memory
      const readIn = (reads: Reads) =>
        reads.run(async (reserve) => {
          const selected = await select(log, range, reserve)
          // Only the entries tell where their events are. The read then begins again, so that it holds nothing while it waits.
          return reads !== remoteReads && hasRemoteEvents(log, selected)
            ? undefined
            : batchesOf(log, selected, reserve, range.onRun)
        })
      const { entries, batches, isTruncated, isLost } =
        (await readIn(stored.readsAt(stored.positionOf(range.from), local))) ?? (await readIn(remoteReads))!
      const last = entries.at(-1)
      const end = last === undefined ? range.from : last.offset + last.count
      // Some clients move on only when they get a record.
      if (isLost && end < range.until) return readBatches(log, { ...range, from: end }, local)
      // Consumers skip the records before their offset, but must not get deleted ones.
      const { start } = log.state
      const isCut = log.isTopic && start <= range.from && (entries[0]?.offset ?? start) < start
      const shown = isCut ? batches.with(0, withoutRecordsBefore(batches[0]!, start)) : batches
      return {
        entries,
        batches: shown,
        isTruncated,
        end,
        bytes: shown.reduce((sum, { length }) => sum + length, 0),
      }
    } catch (error) {
      if (log.isOver) throw log.signal.reason
      // The cleaner has replaced or removed the entries meanwhile.
      if (!(error instanceof TruncatedError) || attempts === ATTEMPTS_MAX) throw error
    }
}

function hasRemoteEvents({ source }: OrderLog, entries: readonly Entry[]): boolean {
  const joined = entries.filter(({ kind }) => kind === Kind.run)
  return joined.some(
    ({ segment, from }, nth) => segment !== joined[nth - 1]?.segment && source.isRemote(segment, from),
  )
}

function entriesAt(log: OrderLog, offset: number): EntryLog {
  return log.base !== undefined && offset < log.state.base!.to ? log.base : log.entries
}

async function select(
  log: OrderLog,
  range: Parameters<typeof readBatches>[1],
  reserve: Reserve,
): Promise<StoredEntry[]> {
  const { from, until, bytesMax, atLeastOne } = range
  const { state } = log
  // Values that are not copied yet outlast the log start.
  if (from < Math.min(state.start, state.copiedTo))
    throw new KafkaError(Code.OFFSET_OUT_OF_RANGE, `${log.name} begins at offset ${state.start}`)
  const entries = entriesAt(log, from)
  const selected: StoredEntry[] = []
  const passedMax = Math.max(bytesMax, Math.min(PASSED.factor * bytesMax, PASSED.bytesMax))
  let [bytes, passed] = [0, 0]
  if (from >= until) return selected
  // With the headers of whole batches, so that one read is enough.
  const share = entries === log.base ? 1 : Math.min(1.5, entries.segment.length / state.size)
  reading: for await (const page of entries.pages(
    entries.positionOf(from),
    Math.ceil(share * Math.max(0, bytesMax)),
    reserve,
  ))
    for (const entry of withGaps(log, page, {
      ...range,
      from: selected.length > 0 ? endOffsetOf(selected.at(-1)!) : from,
    })) {
      if (entry.count === 0 || entry.offset + entry.count <= from) continue
      const hasPicks = entry.kind === Kind.run && entry.body.length > 0
      // The difference may include entries that are lost.
      const pickedBytes = hasPicks ? entry.size - (selected.at(-1)?.size ?? -Infinity) : Infinity
      bytes += Math.min(batchBytesOf(entry), pickedBytes + entry.body.length)
      passed += batchBytesOf(entry)
      const isFull = bytes > bytesMax || passed > passedMax
      if (entry.offset >= until || (isFull && (selected.length > 0 || !atLeastOne))) break reading
      selected.push(entry)
      if (entry.offset + entry.count >= until || bytes + (entry.nextBatchBytes ?? 1) > bytesMax) break reading
    }
  const last = selected.at(-1)
  if (last !== undefined) entries.remember(last.offset + last.count, last.end)
  else if (atLeastOne) throw new TruncatedError(`The order log of ${log.name} lacks offset ${from}`)
  const end = last === undefined ? until : last.offset + last.count
  if (end >= until || !(isEmpty(last!) || (entries === log.base && end === state.base!.to))) return selected
  // Some clients move on only when they get a record, so a read does not end in an empty batch.
  const filled = selected.findLastIndex((entry) => !isEmpty(entry)) + 1
  const rest = { ...range, from: end, bytesMax: bytesMax - bytes, atLeastOne: atLeastOne && filled === 0 }
  const later = await select(log, rest, reserve)
  return later.length > 0 ? [...selected, ...later] : selected.slice(0, filled)
}

function withGaps(
  log: OrderLog,
  page: StoredEntry[],
  range: Parameters<typeof readBatches>[1],
): Iterable<StoredEntry> {
  const { state } = log
  const first = page[0]!
  if (first.kind === Kind.lost) {
    // The state in memory still knows what a replay would miss.
    const isReplayed = entriesAt(log, range.from) === log.entries && first.end > (log.snapshotAt ?? 0)
    if (isReplayed && !log.isCopy && !log.env.store.isDiskFull) log.snapshot()
    return entriesOfGap(state, first, range)
  }
  if (range.isUncommitted === true || state.losses.length === 0) return page
  return page.map((entry) => (state.isInDoubt(entry) ? { ...entry, kind: Kind.lost, body: NO_BYTES } : entry))
}

function isEmpty({ kind, length, body }: Entry): boolean {
  if (kind === Kind.lost) return body.length === 0
  return kind === Kind.promoted || (kind === Kind.compacted && length === 0)
}

/** Whether the stream's head may have passed the entry. */
export function mayBeTruncated({ env, source, range }: OrderLog, { segment, from, length }: Entry): boolean {
  // An entry before a partition's first events names no home.
  const name = source.nameOf(from + length === 0 ? BigInt(range.home) : segment)
  return (env.store.containerOf(name).find(name)?.startOffset ?? Infinity) > from
}

async function batchesOf(
  log: OrderLog,
  entries: readonly StoredEntry[],
  reserve: Reserve,
  onRun: OnRun,
): Promise<Pick<Read, 'entries' | 'batches' | 'isTruncated'> & { isLost: boolean }> {
  const spans: Span[] = []
  const lastSpans = new Map<bigint, Span>()
  const spanOf = entries.map(({ kind, segment, from, length, body }) => {
    if (kind !== Kind.run || length > EVENT_BYTES_MAX) return undefined
    let span = lastSpans.get(segment)
    if (span?.to !== from) {
      span = { segment, from, to: from, isShared: false }
      spans.push(span)
      lastSpans.set(segment, span)
    }
    span.to += length
    span.isShared ||= body.length > 0
    return span
  })
  // The events, and the batches that are made of them. The size of picks is known only later.
  const batchBytes = spans.reduce((sum, { from, to, isShared }) => sum + (isShared ? 0 : to - from), 0)
  await reserve(spans.reduce((sum, { from, to }) => sum + to - from, batchBytes))
  using borrowed = new DisposableStack()
  // All must have ended before their bytes are given back.
  const reads = await Promise.allSettled(
    spans.map(async (span) => {
      const bytes = await log.source
        .borrow(span.segment, span.from, span.to, span)
        .catch((error: unknown) => {
          span.lost = acceptedLoss(error)
          return undefined
        })
      span.events = bytes && new Events(borrowed.use(bytes).pieces, log.hasEnvelopes)
    }),
  )
  for (const read of reads) if (read.status === 'rejected') throw read.reason
  const parts = entries.map((entry, nth) => {
    const span = spanOf[nth]
    return span?.events && partOf(entry, span.events, span.from)
  })
  const bytesMax = parts.reduce((sum, part) => sum + (part === undefined ? 0 : bytesMaxOf(part)), 0)
  await reserve(Math.max(0, bytesMax - batchBytes))
  // One buffer, which a Fetch frees when it is sent.
  let room = log.memory.spares.allocate(bytesMax)
  const batches: Buffer[] = []
  const heads = new Map<bigint, number>()
  let lostEntries = 0
  let isTruncated = entries.some(({ kind }) => kind === Kind.truncated)
  isTruncated ||= log.isTopic && entries.length > 0 && mayBeTruncated(log, entries[0]!)
  for (const [nth, entry] of entries.entries()) {
    const span = spanOf[nth]
    const part = parts[nth]
    const start = startOfEvents(log, entry)
    if (start !== undefined && !heads.has(entry.segment))
      heads.set(entry.segment, (await log.source.state(entry.segment))?.startOffset ?? Infinity)
    if (start !== undefined && start < heads.get(entry.segment)!) {
      isTruncated = true
      const kept = recordsAfter(entry.body, heads.get(entry.segment)! - start, log.state.batchEnvelopes)
      batches.push(encodeBatch(kept, headerOf(entry.body)))
    } else if (part !== undefined) {
      batches.push(batchOfPart(part, onRun, room))
      room = room.subarray(batches.at(-1)!.length)
    } else if (span?.lost !== undefined) {
      const { segment, from, length, offset: baseOffset, count } = entry
      const isInside = span.lost.from <= from && from + length <= span.lost.to
      const { bytes, lost } = isInside
        ? { bytes: NO_BYTES, lost: span.lost }
        : await readIntact(log.source.readerOf(segment), from, from + length)
      if (lost === undefined) {
        batches.push(batchOfPart(partOf(entry, new Events(bytes, log.hasEnvelopes), from), onRun))
        continue
      }
      span.lost = lost
      const records = isInside ? [] : await intactRecords(log, entry, onRun)
      if (records.length === 0) lostEntries++
      batches.push(encodeBatch(records, { baseOffset, count }))
    } else if (span !== undefined) {
      isTruncated = true
      batches.push(
        encodeBatch(await retainedRecords(log, entry, onRun), {
          baseOffset: entry.offset,
          count: entry.count,
        }),
      )
    } else batches.push(entry.body.length > 0 ? batchIn(entry) : placeholderOf(entry))
  }
  const isLost = lostEntries > 0 && lostEntries + entries.filter(isEmpty).length === entries.length
  return { entries, batches, isTruncated, isLost }
}

/** The records of a run before its first lost event and after its last one. The offsets of any between them are unknown, unless it has picks. */
async function intactRecords(log: OrderLog, entry: Entry, onRun: OnRun): Promise<KafkaRecord[]> {
  const [read, end] = [log.source.readerOf(entry.segment), entry.from + entry.length]
  const records: KafkaRecord[][] = []
  for (let from = entry.from; from < end;) {
    const { bytes } = await readIntact(read, from, end)
    const { count, length } = wholeEventsIn(bytes)
    if (from === entry.from || from + length === end || entry.body.length > 0)
      records.push(recordsIn(log, entry, bytes, { from, count, onRun }))
    from = Math.max(from + 1, await nextIntactEvent(read, from + length, end))
  }
  return records.flat()
}

function wholeEventsIn(bytes: Buffer): { count: number; length: number } {
  const events = new Events(bytes, false)
  let count = 0
  while (events.next()) count++
  return { count, length: events.end }
}

/** `data` has `count` whole events of the run at `from`. Without picks, those must be its first or last ones. */
function recordsIn(
  log: OrderLog,
  run: Entry,
  data: Buffer,
  { from, count, onRun }: { from: number; count: number; onRun: OnRun },
): KafkaRecord[] {
  const skipped = from === run.from ? 0 : run.count - count
  const rest = { ...run, offset: run.offset + skipped, count, from, length: data.length }
  const part = partOf(run.body.length > 0 ? run : rest, new Events(data, log.hasEnvelopes), from)
  return decodeRecords(batchOfPart(part, onRun))
}

function partOf(run: Entry, events: Events, from: number): Part {
  const { offset, starts, bytes } = pickedIn(run, events, from)
  return { run, events, from, offset, starts, bytes }
}

function bytesMaxOf({ bytes, starts }: Part): number {
  return batchBytesMaxOf(bytes, starts.length)
}

function batchOfPart(
  part: Part,
  onRun: OnRun,
  target: Buffer = Buffer.allocUnsafe(bytesMaxOf(part)),
): Buffer {
  const { run, events, from, offset, starts } = part
  onRun?.({ segment: run.segment, offset, places: starts.map((start) => from + start) })
  return writeBatch(target, events, { baseOffset: offset, count: starts.length, arrivalMs: run.atMs }, starts)
    .batch
}

function placeholderOf({ kind, offset, count, atMs, length }: Entry): Buffer {
  const headers = [{ key: OMITTED, value: Buffer.from(String(length - EVENT_HEADER_BYTES)) }]
  const records = kind === Kind.run ? [{ offset, timestamp: atMs, key: null, value: null, headers }] : []
  return encodeBatch(records, { baseOffset: offset, count })
}

/** The records of a run whose events are after the stream's head. */
export async function retainedRecords(log: OrderLog, entry: Entry, onRun?: OnRun): Promise<KafkaRecord[]> {
  const { segment, from, length } = entry
  const start = Math.max(from, (await log.source.state(segment))?.startOffset ?? Infinity)
  const events =
    start < from + length &&
    length <= EVENT_BYTES_MAX &&
    (await log.source.read(segment, start, from + length).catch(acceptedLoss))
  if (!Buffer.isBuffer(events)) return []
  const { count, length: wholeBytes } = wholeEventsIn(events)
  // A cut inside an event leaves nothing that can be read.
  if (wholeBytes !== events.length || (count > entry.count && entry.body.length === 0)) return []
  return recordsIn(log, entry, events, { from: start, count, onRun })
}

/** A whole record would keep its decompressed batch in memory. */
export type Found = Pick<KafkaRecord, 'offset' | 'timestamp'>

/** The first record in the range with this timestamp or a later one. */
export async function findByTime(
  log: OrderLog,
  timestamp: number,
  { from: first, until }: { readonly from: number; readonly until: number },
): Promise<Found | undefined> {
  const { state } = log
  if (timestamp > state.timestampMax) return undefined
  let from = Math.max(first, state.start)
  let isReached = false
  for (const entries of [log.base, log.entries])
    if (!isReached && entries !== undefined && entries.segment.durableLength > entries.segment.startOffset) {
      const position = await entries.positionBefore(({ timestampMax }) => timestampMax >= timestamp)
      for await (const page of entries.pages(position)) {
        const reached = page.find(({ timestampMax }) => timestampMax >= timestamp)
        from = Math.max(from, reached?.offset ?? page.at(-1)!.offset)
        isReached = reached !== undefined
        if (isReached) break
      }
    }
  return isReached ? scanByTime(log, timestamp, { from, until }) : undefined
}

async function scanByTime(
  log: OrderLog,
  timestamp: number,
  range: { from: number; until: number },
): Promise<Found | undefined> {
  for (let [from, bytesMax] = [range.from, 0]; from < range.until; bytesMax = 1024 * 1024) {
    const { batches, end } = await readBatches(log, { from, until: range.until, bytesMax, atLeastOne: true })
    for (const batch of batches.filter((one) => !headerOf(one).isControl)) {
      const found = decodeRecords(batch).find(
        (record) => record.offset >= range.from && record.timestamp >= timestamp,
      )
      if (found !== undefined) return { offset: found.offset, timestamp: found.timestamp }
    }
    from = end
  }
  return undefined
}
