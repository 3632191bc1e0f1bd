/** Finds where a queue starts for a date. Like a reader, it goes by arrival at the server. */
import { orAborted } from '../../base/concurrency/waiting.ts'
import { EVENT_HEADER_BYTES } from '../../protocol/limits.ts'
import { acceptedLoss } from '../loss/holes.ts'
import { firstEntry, Kind, type StoredEntry } from '../partition/entries.ts'
import type { OrderLog } from '../partition/order-log.ts'
import type { Partition } from '../partition/partition.ts'
import { startOfPick } from '../partition/picks.ts'
import { REMOVED_MAX } from './delivery/removed.ts'
import type { Start } from './jobs.ts'

/** The events of a run may be on another node, whose store time can be slightly ahead. */
const SKEW_MS = 2000
/** The segments of a backlog take turns. So after this many entries without an older event, none follows. */
const TURN_ENTRIES_MAX = 2000

/** No event before `next` has arrived at this time or later. In a plain stream, older events can follow it. */
export async function startOfArrival(
  { log, follower, cleaner }: Partition,
  wallMs: number,
  signal: AbortSignal,
): Promise<Start> {
  // Steps may have begun to write since the partition was opened.
  await orAborted(follower.refresh.run(), signal)
  await follower.catchUp(signal)
  const { copiedTo } = log.state
  await log.durable()
  const tail = Math.min(copiedTo, log.visible.stable)
  const ms = Math.max(0, wallMs)
  const find = async (): Promise<Start> =>
    log.hasEnvelopes ? startAtBorders(log, ms) : { next: await firstSince(log, ms) }
  const { next, older } = await orAborted(cleaner.whileTrimmed(find), signal)
  return { next: Math.max(log.state.start, Math.min(next, tail)), older }
}

/** Begins each segment where a reader does. Its older events can have offsets after the newer ones of another segment. */
async function startAtBorders(log: OrderLog, wallMs: number): Promise<Start> {
  const { entries, source, container } = log
  const sinceMs = Math.floor(container.time.ofWall(wallMs))
  const borders = new Map<bigint, number>()
  const older: [number, number][] = []
  let next = Infinity
  let newerEntries = 0
  for await (const page of entries.pages(positionSince(log, sinceMs))) {
    for (const run of page) {
      const { kind, segment, offset, count } = run
      if (count === 0 || (kind !== Kind.run && arrivalOf(log, run) < sinceMs)) continue
      if (kind === Kind.run && !borders.has(segment))
        borders.set(segment, (await source.border(segment, wallMs, log.topic.hasSteps === true)) ?? Infinity)
      const before = kind === Kind.run ? await recordsBefore(log, run, borders.get(segment)!) : 0
      if (before > 0 && next < offset) {
        const last = older.at(-1)
        if (last?.[1] === offset) last[1] += before
        else older.push([offset, offset + before])
        newerEntries = 0
      } else if (next < offset) newerEntries++
      if (before < count) next = Math.min(next, offset + before)
    }
    if (newerEntries >= TURN_ENTRIES_MAX || older.length >= REMOVED_MAX) break
  }
  return { next, older: older.length === 0 ? undefined : older.slice(0, REMOVED_MAX) }
}

/** How many of a run's records lie before an offset of its segment. */
async function recordsBefore({ source }: OrderLog, run: StoredEntry, border: number): Promise<number> {
  if (border <= run.from) return 0
  if (border >= run.from + run.length) return run.count
  let count = 0
  if (run.body.length > 0) {
    while (count < run.count && startOfPick(run, count) < border) count++
    return count
  }
  const bytes = await source.read(run.segment, run.from, border).catch(acceptedLoss)
  if (!Buffer.isBuffer(bytes)) return 0
  for (let at = 0; at < bytes.length; at += EVENT_HEADER_BYTES + bytes.readUInt32BE(at + 4)) count++
  return count
}

/** A mirrored entry has the store time of its source, whereas the index has that of this store. */
function arrivalOf({ entries }: OrderLog, { atMs, position }: StoredEntry): number {
  return Math.max(atMs, entries.segment.sparseIndex.at(position)?.fromMs ?? 0)
}

/** An entry is never logged before its events arrive. */
function positionSince({ entries }: OrderLog, sinceMs: number): number {
  const { sparseIndex, startOffset, length } = entries.segment
  return Math.max(startOffset, sparseIndex.since(sinceMs - SKEW_MS)?.offset ?? length)
}

/** Infinity if all events are older. */
async function firstSince(log: OrderLog, wallMs: number): Promise<number> {
  const { entries, state, source, container } = log
  const { sparseIndex, startOffset } = entries.segment
  const sinceMs = Math.floor(container.time.ofWall(wallMs))
  // A base has no arrival times.
  if (state.base !== undefined && (sparseIndex.at(startOffset)?.fromMs ?? Infinity) >= sinceMs) return 0
  const starts = new Map<bigint, number>()
  const isLate = async (entry: StoredEntry): Promise<boolean> => {
    const { kind, segment } = entry
    if (kind !== Kind.run) return arrivalOf(log, entry) >= sinceMs
    if (!starts.has(segment))
      starts.set(segment, (await source.ask(segment, { about: 'since', value: sinceMs })) ?? Infinity)
    return entry.from + entry.length > starts.get(segment)!
  }
  let first = Infinity
  for await (const page of entries.pages(positionSince(log, sinceMs)))
    for (const entry of page) {
      const { kind, offset, count } = entry
      if ((count === 0 && entry.length === 0) || !(await isLate(entry))) continue
      first = Math.min(first, offset)
      // A transaction's events arrive at its commit, but have their offsets from before. Batches are copied in order.
      if (kind === Kind.copied) return Math.min(first, await startOfBatch(log, entry.copiedTo))
      if (state.heldTo === 0 || kind === Kind.whole) return first
    }
  return first
}

async function startOfBatch({ entries }: OrderLog, end: number): Promise<number> {
  const held = await firstEntry(
    entries,
    entries.positionOf(end - 1),
    ({ offset, count }) => offset + count >= end,
  )
  return held?.offset ?? 0
}
