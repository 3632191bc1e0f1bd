/** Reads the records of a home that compaction has moved into a base. They are not cached, so no reader gets a removed record. */
import { LruCache } from '../../base/collections/lru.ts'
import { envelopesOf, eventsOf } from '../../protocol/kafka/batch-events.ts'
import { segmentIdOfName, splitSegmentId } from '../../protocol/names.ts'
import { PAST_SEGMENT } from '../../protocol/position.ts'
import { Form } from '../../protocol/segment/segment-attributes.ts'
import { type Compaction, type ComputedRead, orderLogOf } from '../../segment-store/container/computed.ts'
import { LogError } from '../../segment-store/log/durable-log.ts'
import { formOf, type Segment } from '../../segment-store/state/segment.ts'
import type { BrokerEnv } from '../env.ts'
import {
  type Dropped,
  Kind,
  batchIn,
  ENTRY_HEADER_BYTES,
  gapsIn,
  type Hole,
  type Place,
  readPage,
  type StoredEntry,
  TruncatedError,
} from '../partition/entries.ts'
import type { BatchMemory } from '../partition/memory.ts'
import { type DecodedBatch, Piece } from './piece.ts'
import { isAfter, lostInHole, openStoredLog, search, type StoredLog } from './stored-log.ts'

const ENDS_MAX = 16 * 1024

interface OpenBase extends StoredLog {
  readonly id: number
}

/** A base's last entry. */
type End = Place & { readonly dropped: Dropped }

export class Bases {
  readonly #env: BrokerEnv
  readonly #memory: BatchMemory
  /** The last entry that was read for a home. It saves a sequential reader the search. */
  readonly #last = new WeakMap<Segment, Readonly<Record<'id' | 'from' | 'to' | 'position', number>>>()
  /** By order log: the last entry of the base that was read last. No place if damage hides it. */
  readonly #ends = new LruCache<string, { readonly id: number; readonly place: End | undefined }>(ENDS_MAX)

  constructor(env: BrokerEnv, memory: BatchMemory) {
    this.#env = env
    this.#memory = memory
  }

  /** Decodes about `bytes`. Throws `TruncatedError` if neither base covers the offset, or if one is replaced meanwhile. */
  async read(read: ComputedRead, names: readonly string[], bytes: number): Promise<Piece> {
    for (const base of await this.open(names)) {
      const piece = await this.#readIn(base, read, bytes).catch(unlessTruncated)
      if (piece === undefined) continue
      if (formOf(read.segment) !== Form.compacted) return piece
      const end = await this.#noteEnd(base, read.segment)
      piece.compaction = end && compactionOf(read.segment, end)
      return piece
    }
    throw new TruncatedError('neither the order log nor a base has them')
  }

  /** The older one comes first. At a mirror, the newer one may lack a record whose replacement has not arrived. */
  async open(names: readonly string[]): Promise<OpenBase[]> {
    const bases = await Promise.all(names.map((name) => this.#open(name).catch(unlessTruncated)))
    return bases.filter((one) => one !== undefined).toSorted((a, b) => a.id - b.id)
  }

  /** See `CompactionQuery`. */
  compactedTo(home: Segment): number | undefined {
    const { place } = this.#ends.get(orderLogOf(home)) ?? {}
    const segment = segmentIdOfName(home.name)
    if (place === undefined || place.segment === segment) return place?.from
    return place.segment > segment ? Number.MAX_SAFE_INTEGER : -1
  }

  /** The last entry of a base has no body. It names the first batch that stays in the order log. */
  async #noteEnd(base: OpenBase, home: Segment): Promise<End | undefined> {
    const known = this.#ends.peek(orderLogOf(home))
    // A base that ends before this home is of an earlier topic with the same name.
    if (known?.id === base.id && this.compactedTo(home) !== -1) return known.place
    const page = await this.#memory[base.end > base.localFrom ? 'localReads' : 'remoteReads']
      .run((reserve) => readPage(base, base.end - ENTRY_HEADER_BYTES, ENTRY_HEADER_BYTES, reserve))
      .catch((error: unknown) => {
        if (!(error instanceof LogError) || error.code !== 'damaged') throw error
      })
    const [last] = Array.isArray(page) ? page : []
    const dropped = last?.kind === Kind.compacted ? last.dropped : undefined
    const place = dropped && { segment: last!.segment, from: last!.from, dropped }
    this.#ends.set(orderLogOf(home), { id: base.id, place })
    return place
  }

  /** Undefined while a mirror is still copying it. */
  async #open(name: string): Promise<OpenBase | undefined> {
    const id = await (await openStoredLog(this.#env, name)).baseId()
    if (id === undefined) return undefined
    const base = await openStoredLog(this.#env, name)
    // Another node knows it only by its name, which a later base has too.
    const read = async (from: number, to: number): Promise<Buffer> => {
      const found = await base.read(from, to)
      if ((await base.baseId()) !== id) throw new TruncatedError(`${name} was replaced`)
      return found
    }
    return { ...base, id: Number(id), read }
  }

  async #readIn(base: OpenBase, read: ComputedRead, bytes: number): Promise<Piece> {
    const { segment: home, offset } = read
    const place = { segment: segmentIdOfName(home.name), from: offset }
    const last = this.#last.get(home)
    const isNear = last?.id === base.id && last.from <= offset && offset <= last.to
    let position = isNear ? Math.max(base.start, last.position) : await search(base, place)
    let hole: Hole | undefined
    for (;;) {
      const reads = position < base.localFrom ? this.#memory.remoteReads : this.#memory.localReads
      const piece = await reads.run(async (reserve) => {
        const page = await readPage(base, position, bytes, reserve)
        if (!Array.isArray(page)) {
          if (page.end >= base.end) throw lostInHole(read, page)
          ;[hole, position] = [page, page.end]
          return undefined
        }
        if (hole !== undefined && isAfter(page[0]!, place)) throw lostInHole(read, hole, page[0])
        hole = undefined
        position = page.at(-1)!.end
        const entries = page.filter(({ segment, from, length }) =>
          isAfter({ segment, from: from + length }, place),
        )
        if (entries.length === 0) return undefined
        await reserve(bytes)
        return this.#decode(base, read, entries, bytes)
      })
      if (piece !== undefined) return piece
    }
  }

  #decode({ id }: OpenBase, read: ComputedRead, entries: readonly StoredEntry[], bytesMax: number): Piece {
    const { segment: home, offset, asRecords = false } = read
    const { clock } = this.#env.host
    const [segment, startMs] = [segmentIdOfName(home.name), clock.monotonicMs()]
    const batches: DecodedBatch[] = []
    let [to, decoded] = [offset, 0]
    if (formOf(home) !== Form.compacted && isAfter(entries[0]!, { segment, from: offset }))
      throw new TruncatedError('the base begins after them')
    for (const entry of entries) {
      const { from, length, position } = entry
      // An entry of a later home shows that the rest of this one was removed.
      to = entry.segment === segment ? from + length : Infinity
      if (to === Infinity) break
      if (length === 0) continue
      const { bytes } = asRecords ? envelopesOf(batchIn(entry), gapsIn(entry)) : eventsOf(batchIn(entry))
      batches.push({ from, to, bytes })
      this.#last.set(home, { id, from, to, position })
      decoded += bytes.length
      if (decoded >= bytesMax) break
    }
    read.spend?.(clock.monotonicMs() - startMs)
    return new Piece(batches, { from: offset, to, asRecords })
  }
}

function compactionOf(home: Segment, { segment, from, dropped }: End): Compaction {
  const id = segmentIdOfName(home.name)
  const { number } = splitSegmentId(id)
  return {
    baseTo: segment === id ? from : PAST_SEGMENT,
    droppedTo: dropped.home === number ? dropped.to : dropped.home > number ? PAST_SEGMENT : 0,
    end: [Number(segment), from],
  }
}

export function unlessTruncated(error: unknown): undefined {
  if (!(error instanceof TruncatedError)) throw error
}
