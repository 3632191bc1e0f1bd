/** Finds the events of a segment's next run. The followers of a shared segment read and hash them once, and each picks from that. */
import { HeapCache } from '../../base/collections/lru.ts'
import { routingKeyHashOfBytes } from '../../protocol/hash.ts'
import { Events } from '../../protocol/kafka/envelopes.ts'
import { EVENT_HEADER_BYTES } from '../../protocol/limits.ts'
import { acceptedLoss, nextIntactEvent } from '../loss/holes.ts'
import type { BatchMemory } from './memory.ts'
import type { OrderLog } from './order-log.ts'
import { NO_HASH } from './picks.ts'

/** A run becomes one batch. A larger event is a run of its own. */
export const RUN_BYTES_MAX: number = 256 * 1024
/** The heap of a scan, and of each of its events, with the spare capacity of arrays. */
const HEAP_BYTES = { scan: 1000, event: 36 }
/** Followers that are further apart scan for themselves. */
const KEPT_MS = 10_000

/** `length` bytes of a segment. They have no events if they were truncated meanwhile, or are lost. */
export interface Scan {
  readonly atMs: number
  length: number
  /** Of each event: its distance from the first, its record's time, and in a shared segment the hash of its key. */
  readonly starts: number[]
  readonly timestamps: number[]
  readonly hashes: number[]
  /** One of the events has no envelope. */
  hasBare: boolean
}

/** `end` is the segment's durable length. */
interface Range {
  readonly segment: bigint
  readonly from: number
  readonly end: number
  readonly isShared: boolean
}

type Recent = HeapCache<Promise<Scan | undefined>>

/** Of each broker that has scanned a shared segment lately. */
const recents = new WeakMap<BatchMemory, Recent>()

/** Undefined if no event is complete. The result may be from a time when the segment was shorter, so that followers which have met stay in step. */
export async function scanAt(log: OrderLog, range: Range): Promise<Scan | undefined> {
  if (!range.isShared) return scanOf(log, range)
  const { topic, env, memory } = log
  const recent = recents.getOrInsertComputed(memory, () => {
    env.host.clock.setTimer(KEPT_MS, () => recents.delete(memory), { weak: true })
    return new HeapCache(env.budget.scans)
  })
  const key = `${topic.id} ${topic.term ?? 0} ${range.segment} ${range.from}`
  const known = recent.get(key)
  // Another follower's scan also fails if its partition closes.
  const shared = known && (await known.catch(() => undefined))
  if (shared?.starts.length && range.from + shared.length <= range.end) return shared
  const running = scanOf(log, range)
  recent.set(key, running, HEAP_BYTES.scan)
  const scan = await running
  recent.set(key, running, HEAP_BYTES.scan + HEAP_BYTES.event * (scan?.starts.length ?? 0))
  return scan
}

async function scanOf(log: OrderLog, range: Range, bytesMax = RUN_BYTES_MAX): Promise<Scan | undefined> {
  const { source } = log
  const { segment, from, end } = range
  const atMs = Math.ceil((await source.ask(segment, { about: 'arrived', value: from })) ?? 0)
  // A run has one time of arrival, so it ends where later events begin.
  const later = (await source.ask(segment, { about: 'time', value: atMs + 1 })) ?? end
  const read = await source
    .borrow(segment, from, Math.min(later > from ? later : end, end, from + bytesMax), range)
    .catch(acceptedLoss)
  const scan: Scan = { atMs, length: 0, starts: [], timestamps: [], hashes: [], hasBare: false }
  if (read === undefined) return scan
  if (!('pieces' in read)) {
    if (read.from - from >= EVENT_HEADER_BYTES) return scanOf(log, range, read.from - from)
    return { ...scan, length: (await nextIntactEvent(source.readerOf(segment), from, end)) - from }
  }
  using bytes = read
  addEvents(scan, new Events(bytes.pieces, log.hasEnvelopes), range)
  return scan.starts.length > 0 ? scan : undefined
}

function addEvents(scan: Scan, events: Events, { from, end, isShared }: Range): void {
  for (;;) {
    const at = scan.length
    const bytes = events.bytesAt(at)
    const next = at + bytes
    if (bytes < 0 || next >= 2 ** 31 || from + next > end || (at > 0 && next > events.length)) return
    // The key and the time of a large event are in its first bytes.
    events.take(Math.min(bytes, events.length))
    scan.length = next
    scan.hasBare ||= events.isBare
    scan.starts.push(at)
    scan.timestamps.push(events.timestampOr(scan.atMs))
    if (isShared) scan.hashes.push(hashOf(events))
  }
}

function hashOf({ isBare, data, keyAt, keyLength }: Events): number {
  if (isBare) return NO_HASH.bare
  return keyLength < 0 ? NO_HASH.keyless : routingKeyHashOfBytes(data, keyAt, keyAt + keyLength)
}
