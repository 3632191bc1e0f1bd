/**
 * Computes the events of a topic's homes from its order logs. The entries alone say which batch has which events, so this needs
 * no open partition and no controller. See docs/formats/kafka.md.
 */
import { LruCache } from '../../base/collections/lru.ts'
import { sleep } from '../../base/concurrency/waiting.ts'
import { envelopesOf, eventsOf } from '../../protocol/kafka/batch-events.ts'
import { KafkaError } from '../../protocol/kafka/errors.ts'
import { partitionSegmentName } from '../../protocol/kafka/topics.ts'
import { parseSegmentName, segmentIdOfName } from '../../protocol/names.ts'
import { Form, ORDER_LOG, READ_ONLY } from '../../protocol/segment/segment-attributes.ts'
import type { ComputedRead } from '../../segment-store/container/computed.ts'
import { LogError } from '../../segment-store/log/durable-log.ts'
import { formOf, type Segment } from '../../segment-store/state/segment.ts'
import type { BrokerEnv } from '../env.ts'
import {
  batchPositionOf,
  hasPlace,
  type Hole,
  Kind,
  type Place,
  readPage,
  type StoredEntry,
  TruncatedError,
} from '../partition/entries.ts'
import type { BatchMemory, Reads, Reserve } from '../partition/memory.ts'
import { heldSince } from './arrival.ts'
import { Bases, unlessTruncated } from './bases.ts'
import { borderOfHome } from './border.ts'
import { type DecodedBatch, Piece } from './piece.ts'
import { beginsAfter, isAfter, lostInHole, openStoredLog, search, type StoredLog } from './stored-log.ts'

const PIECE_BYTES = { min: 64 * 1024, max: 1024 * 1024 }
/** The part of the store's cache that decoded batches may take. */
const CACHE_SHARE = 1 / 4
/** Together at most about 5 MB. */
const CURSORS = { perHome: 32, max: 32 * 1024 }
/** Compaction and deletion change several segments, one after the other. Entries that stay missing are lost. */
const MISSING = { attempts: 5, pauseMs: 50 }
/** About a minute. A compacted mirror replaces a base in steps, and a restart of its controller may come between them. */
const MIRROR_ATTEMPTS = 50

/** Where the entries of a recent piece are. */
interface Cursor extends Pick<Piece, 'from' | 'to'>, Pick<StoredEntry, 'position' | 'end'> {
  /** Stored bytes per decoded byte. */
  readonly ratio: number
  /** Where its first batch is. */
  readonly batchAt: number
}

export class Decoder {
  readonly #env: BrokerEnv
  readonly #memory: BatchMemory
  readonly #bases: Bases
  /** Newest first. The key is not the name, which a later topic may have too. */
  readonly #cursors = new LruCache<Segment, readonly Cursor[]>(CURSORS.max)
  /** Least recently used first. */
  readonly #pieces = new Map<Cursor, Piece>()
  #cachedBytes = 0
  /** One append wakes all readers at the tail, and they share its decoding. */
  readonly #running = new Map<string, { readonly home: Segment; readonly piece: Promise<Piece> }>()

  constructor(env: BrokerEnv, memory: BatchMemory) {
    this.#env = env
    this.#memory = memory
    this.#bases = new Bases(env, memory)
  }

  /** See `TopicHooks`. */
  async decode(read: ComputedRead): Promise<Piece> {
    const { segment: home, offset, asRecords = false } = read
    // A piece from before a compaction could bring back a key whose tombstone has expired.
    const log =
      formOf(home) === Form.compacted
        ? await openStoredLog(this.#env, nameBeside(home, 'log')).catch(unlessTruncated)
        : undefined
    for (const cursor of this.#cursors.get(home) ?? []) {
      if (cursor.batchAt < (log?.start ?? 0)) this.#forget(cursor)
      const piece = cursor.from <= offset && offset < cursor.to ? this.#pieces.get(cursor) : undefined
      if (piece?.asRecords !== asRecords) continue
      this.#pieces.delete(cursor)
      this.#pieces.set(cursor, piece)
      return piece
    }
    const key = `${home.name} ${offset} ${asRecords}`
    const running = this.#running.get(key)
    if (running?.home === home) return running.piece
    const piece = this.#load(read).finally(() => this.#running.delete(key))
    this.#running.set(key, { home, piece })
    return piece
  }

  /** See `CompactionQuery`. */
  compactedTo(home: Segment): number | undefined {
    return this.#bases.compactedTo(home)
  }

  /** See `TopicHooks`. Undefined if the entries are lost. */
  async border(home: Segment, ms: number): Promise<number | undefined> {
    for (let attempts = 1; attempts <= MISSING.attempts; attempts++)
      try {
        const log = await openStoredLog(this.#env, nameBeside(home, 'log'))
        const [base] = formOf(home) === Form.records ? await this.#bases.open(baseNamesOf(home)) : []
        const from = base && (await borderOfHome({ home, log: base, memory: this.#memory }, ms))
        return await borderOfHome({ home, log, memory: this.#memory }, ms, from)
      } catch (error) {
        unlessTruncated(error)
      }
    return undefined
  }

  /** See `TopicHooks`. Only for an offset that is durable. Undefined if its entries are compacted or deleted. */
  async heldSince(home: Segment, offset: number): Promise<number | undefined> {
    const log = await openStoredLog(this.#env, nameBeside(home, 'log')).catch(unlessTruncated)
    return log && heldSince({ home, log, memory: this.#memory }, offset).catch(unlessTruncated)
  }

  async #load(read: ComputedRead): Promise<Piece> {
    const { segment: home, offset } = read
    for (let attempts = 1; ; attempts++) {
      if (home.deleted || offset < home.startOffset)
        throw new LogError('not-found', `${home.name} was truncated`)
      try {
        // The log has the entries for all of these events, and maybe not for later ones.
        const homeEnd = home.durableLength
        const log = { ...(await openStoredLog(this.#env, nameBeside(home, 'log'))), homeEnd }
        const fromBase = (): Promise<Piece> => this.#bases.read(read, baseNamesOf(home), pieceBytesOf(read))
        // Without compaction, a base has only the rest of a batch that was partly deleted.
        if (formOf(home) !== Form.compacted)
          return (await this.#fromLog(read, log).catch(unlessTruncated)) ?? (await fromBase())
        if (read.asRecords !== true) return await this.#fromLog(read, log)
        // If the start of the log is archived, looking at it would make every read depend on the archive.
        const isInBase =
          log.start >= log.localFrom &&
          (await beginsAfter(log, log.start, { segment: segmentIdOfName(home.name), from: offset }))
        // Damage at the start of the log hides whether the events are in a base.
        let damage: LogError | undefined
        const piece = isInBase
          ? undefined
          : await this.#fromLog(read, log).catch((error: unknown) => {
              if (error instanceof LogError && error.code === 'damaged') damage = error
              else unlessTruncated(error)
            })
        return (
          piece ??
          (await fromBase().catch((error: unknown) => {
            // The first attempt may have met a compaction.
            throw error instanceof TruncatedError && attempts > 1 ? (damage ?? error) : error
          }))
        )
      } catch (error) {
        if (error instanceof KafkaError) throw lost(read, error.message)
        if (!(error instanceof TruncatedError)) throw error
        const isReplica = formOf(home) === Form.compacted && home.attributes.has(READ_ONLY)
        if (attempts >= (isReplica ? MIRROR_ATTEMPTS : MISSING.attempts)) throw lost(read, error.message)
        this.#cursors.delete(home)
        await sleep(this.#env.host.clock, MISSING.pauseMs * (attempts - 1))
      }
    }
  }

  /** Throws `TruncatedError` if the order log does not have the event's batch. */
  async #fromLog(read: ComputedRead, log: StoredLog & { homeEnd: number }): Promise<Piece> {
    const { segment: home, offset } = read
    const place: Place = { segment: segmentIdOfName(home.name), from: offset }
    const near = this.#cursors.peek(home)?.find(({ from, to }) => from <= offset && offset <= to)
    const pageBytes = Math.ceil(pieceBytesOf(read) * Math.min(1, near?.ratio ?? 1))
    let position =
      near === undefined
        ? await search(log, place)
        : Math.max(log.start, offset === near.to ? near.end : near.position)
    let hasSearched = near === undefined
    let hole: Hole | undefined
    const readIn = (reads: Reads, bytes: number): Promise<Piece | 'remote' | undefined> =>
      reads.run(async (reserve) => {
        if (hole !== undefined && position >= log.end)
          throw lostInHole(read, hole, { ...place, from: log.homeEnd })
        const page = await readPage(log, position, bytes, reserve)
        if (!Array.isArray(page)) {
          ;[hole, position] = [page, page.end]
          return undefined
        }
        const first = page.findIndex(
          (entry) =>
            hasPlace(entry) && isAfter({ segment: entry.segment, from: entry.from + entry.length }, place),
        )
        position = page[first]?.position ?? page.at(-1)!.end
        if (first < 0) return undefined
        if (isAfter(page[first]!, place))
          throw hole
            ? lostInHole(read, hole, page[first])
            : new TruncatedError(`${log.name} has no entry for them`)
        const entries = page
          .slice(first)
          .filter(({ segment, length }) => segment === place.segment && length > 0)
        const isRemote = (entry: StoredEntry): boolean => batchPositionOf(entry) < log.localFrom
        if (reads !== this.#memory.remoteReads && entries.some(isRemote)) return 'remote'
        return this.#decodeAll(read, entries, { log, pageBytes, reserve })
      })
    for (let bytes = pageBytes; ; bytes = Math.min(2 * bytes, PIECE_BYTES.max)) {
      const { localReads, remoteReads } = this.#memory
      let found = position < log.localFrom ? 'remote' : await readIn(localReads, bytes)
      if (found === 'remote') found = await readIn(remoteReads, bytes)
      if (found instanceof Piece) return found
      // A long transaction leaves many entries without events.
      if (!hasSearched) position = await search(log, place, position)
      hasSearched = true
    }
  }

  /** Decodes the first entry, and more while the reader wants them. */
  async #decodeAll(
    read: ComputedRead,
    entries: readonly StoredEntry[],
    { log, pageBytes, reserve }: { log: StoredLog; pageBytes: number; reserve: Reserve },
  ): Promise<Piece> {
    const { asRecords = false } = read
    const { clock } = this.#env.host
    const batches: DecodedBatch[] = []
    let held = new Map<number, StoredEntry>()
    let [storedBytes, decodedBytes] = [0, 0]
    await reserve(entries[0]!.length)
    for (const entry of entries) {
      const { from, length } = entry
      const last = batches.at(-1)
      if (last !== undefined && decodedBytes + Math.max(length, last.bytes.length) > pieceBytesOf(read)) break
      if (last !== undefined && last.to !== from) break
      const position = batchPositionOf(entry)
      if (entry.kind === Kind.copied && !held.has(position)) {
        if (held.size > 0) break
        const page = await readPage(log, position, Math.min(pageBytes, entry.position - position), reserve)
        if (!Array.isArray(page)) {
          if (last !== undefined) break
          const lastLost = entries.findLast((one) => batchPositionOf(one) < page.end)!
          throw lostInHole(read, page, { segment: entry.segment, from: lastLost.from + lastLost.length })
        }
        held = new Map(page.map((one) => [one.position, one]))
      }
      const stored = held.get(position) ?? entry
      const startMs = clock.monotonicMs()
      const { bytes, eventBytes } = asRecords ? envelopesOf(stored.body) : eventsOf(stored.body)
      read.spend?.(clock.monotonicMs() - startMs)
      if (eventBytes !== length)
        throw lost(
          read,
          `the batch at ${position} of ${log.name} has ${eventBytes} bytes of events, not ${length}`,
        )
      batches.push({ from, to: from + length, bytes })
      storedBytes += stored.end - stored.position
      decodedBytes += bytes.length
    }
    const range = { from: batches[0]!.from, to: batches.at(-1)!.to }
    const piece = new Piece(batches, { ...range, asRecords })
    const [{ position }, { end }] = [entries[0]!, entries[batches.length - 1]!]
    this.#remember(
      read.segment,
      { ...range, position, end, batchAt: batchPositionOf(entries[0]!), ratio: storedBytes / decodedBytes },
      piece,
    )
    return piece
  }

  #remember(home: Segment, cursor: Cursor, piece: Piece): void {
    const { cache } = this.#env.store
    const cursors = [cursor, ...(this.#cursors.peek(home) ?? [])]
    for (const old of cursors.splice(CURSORS.perHome)) this.#forget(old)
    this.#cursors.set(home, cursors, cursors.length)
    // The new piece stays even if it is too large. Otherwise each short read of a large batch would decode all of it.
    for (const old of this.#pieces.keys()) {
      if (this.#cachedBytes + piece.memoryBytes <= CACHE_SHARE * cache.bytesMax) break
      this.#forget(old)
    }
    this.#pieces.set(cursor, piece)
    this.#cachedBytes += piece.memoryBytes
    cache.setDecodedBytes(this.#cachedBytes)
  }

  #forget(cursor: Cursor): void {
    this.#cachedBytes -= this.#pieces.get(cursor)?.memoryBytes ?? 0
    this.#pieces.delete(cursor)
  }
}

/** The name of a home's order log, or of one of its bases. */
function nameBeside(
  { name, attributes }: Segment,
  which: Parameters<typeof partitionSegmentName>[2],
): string {
  return partitionSegmentName(parseSegmentName(name), Number(attributes.get(ORDER_LOG)), which)
}

function baseNamesOf(home: Segment): string[] {
  return [nameBeside(home, 'base0'), nameBeside(home, 'base1')]
}

function pieceBytesOf({ suggested = Infinity }: ComputedRead): number {
  return Math.min(Math.max(suggested, PIECE_BYTES.min), PIECE_BYTES.max)
}

function lost({ segment, offset }: ComputedRead, reason: string): LogError {
  return new LogError('damaged', `The events of ${segment.name} at ${offset} are lost: ${reason}`)
}
