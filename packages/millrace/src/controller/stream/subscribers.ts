/**
 * The reader groups whose unread events retention must keep, and how far each of them has read. A cut can name thousands of segments,
 * so the subscribers of a stream have a table of their own. In the record of the stream they would leave no room for more segments.
 */
import { assert } from '../../base/assert.ts'
import type { Clock, Random } from '../../base/host.ts'
import { nextLoopIteration } from '../../base/waiting.ts'
import { LruCache } from '../../base/lru.ts'
import { isSegmentError, type SegmentCalls, unlessMissing } from '../../client/wire/segment-calls.ts'
import type { CutMap } from '../../protocol/controller/messages.ts'
import { type StreamName, SUBSCRIBERS_SUFFIX } from '../../protocol/names.ts'
import { plainCodec, type RecordCodec } from '../records/codec.ts'
import type { StaleTables } from '../records/stale-tables.ts'
import { type RecordKey, Records } from '../records/records.ts'
import { unlessCorrupt } from '../records/fallback-tables.ts'
import { cutOf, earlierOf, type Frontier, frontierOf, isBefore, withEndsOf, withFinished } from './cut.ts'
import { firstNumber, type History } from './history.ts'
import { refuse, type Refused } from './refusal.ts'

export interface Subscriber {
  /** `scope/group` */
  readonly name: string
  readonly groupId: string
  readonly generation: bigint
  /** How far the group has read; undefined until it reports that. */
  readonly cut: CutMap | undefined
}

/** For each key, how far all subscribers of a stream have read. One that has never reported it has read nothing. */
export type ReadByAll = Frontier | 'nothing' | 'no-subscribers'

/** Wider cuts take so long that others have a turn after each. */
const SEGMENTS_PER_TURN = 100
/** What a subscriber takes with a cut of so many segments was there when its group was created. */
const SEGMENTS_WITH_GROUP = 16

type NotedCut = Subscriber & { readonly cut: CutMap }

export const SUBSCRIBER_CODEC: RecordCodec<Subscriber> = plainCodec('subscriber')

export interface SubscribersOptions {
  readonly cacheBytesMax: number
  readonly doubtful: StaleTables
  /** Finds out from the records of all groups which of them subscribe to streams of this name. That may take long. */
  readonly findAll: (stream: StreamName) => Promise<readonly Subscriber[]>
}

/** The subscribers of all streams. */
export class Subscribers {
  readonly #segments: SegmentCalls
  readonly #records: Records<Subscriber>
  readonly #findAll: SubscribersOptions['findAll']
  readonly #known: KnownTables
  readonly #doubtful: StaleTables

  constructor(stored: { segments: SegmentCalls; random: Random }, options: SubscribersOptions) {
    const { cacheBytesMax, findAll } = options
    this.#segments = stored.segments
    this.#records = new Records(stored, { codec: SUBSCRIBER_CODEC, cacheBytesMax })
    this.#findAll = findAll
    this.#known = new KnownTables(cacheBytesMax)
    this.#doubtful = options.doubtful
  }

  /**
   * `stream` must not end while its subscribers are in use. If it is undefined, these are the groups that wait for the next stream of this
   * name, since theirs was deleted.
   */
  of(key: RecordKey & StreamName, stream: History | undefined): StreamSubscribers {
    const parts = {
      segments: this.#segments,
      records: this.#records,
      known: this.#known,
      doubtful: this.#doubtful,
    }
    return new StreamSubscribers({ ...parts, key, stream, findAll: () => this.#findAll(key) })
  }

  /**
   * The first number from this one on with which a new stream has a sound table for its subscribers. In a damaged one, its groups could
   * never say what they have read.
   */
  async soundNumber(key: RecordKey, number: number): Promise<number> {
    for (let tried = number; tried < number + NUMBERS_TRIED; tried++)
      if (await unlessCorrupt(requireHealthy(this.#segments, tableOf(key, tried)).then(() => true)))
        return tried
    return number
  }
}

/** Attempts to find a table that is not in a damaged container. */
const NUMBERS_TRIED = 8

/** Which tables have no subscribers, as most: retention asks for those of each stream again and again. */
class KnownTables {
  readonly #isEmpty: LruCache<string, boolean>
  #changes = 0

  constructor(bytesMax: number) {
    this.#isEmpty = new LruCache(bytesMax)
  }

  isEmpty(table: string): boolean | undefined {
    return this.#isEmpty.get(table)
  }

  /** Returns what `add` needs to know whether any table has changed meanwhile. */
  look(): number {
    return this.#changes
  }

  add(table: string, isEmpty: boolean, look: number): void {
    if (look === this.#changes) this.#isEmpty.set(table, isEmpty, 2 * table.length)
  }

  async whileChanged<T>(table: string, change: Promise<T>): Promise<T> {
    this.#forget(table)
    return change.finally(() => this.#forget(table))
  }

  #forget(table: string): void {
    this.#changes++
    this.#isEmpty.delete(table)
  }
}

export class StreamSubscribers {
  readonly #segments: SegmentCalls
  readonly #records: Records<Subscriber>
  readonly #known: KnownTables
  readonly #doubtful: StaleTables
  readonly #findAll: () => Promise<readonly Subscriber[]>
  readonly #stream: History | undefined
  readonly #table: string

  constructor(parts: {
    segments: SegmentCalls
    records: Records<Subscriber>
    known: KnownTables
    doubtful: StaleTables
    findAll: () => Promise<readonly Subscriber[]>
    key: RecordKey
    stream: History | undefined
  }) {
    const { key, stream } = parts
    this.#segments = parts.segments
    this.#records = parts.records
    this.#known = parts.known
    this.#doubtful = parts.doubtful
    this.#findAll = parts.findAll
    this.#stream = stream
    // A stream that is deleted and created again has other numbers.
    this.#table = tableOf(key, stream === undefined ? 'next' : firstNumber(stream))
  }

  /** One after the other: the cuts of all of them may take more memory than there is. */
  async *#each(): AsyncGenerator<Subscriber> {
    if (this.#known.isEmpty(this.#table) === true) return
    const look = this.#known.look()
    let isEmpty = true
    for await (const page of this.#records.list(this.#table, '')) {
      isEmpty = false
      for (const { record } of page) yield record
    }
    if (isEmpty && !(await this.#doubtful.has(this.#table))) this.#known.add(this.#table, true, look)
  }

  async #withoutCuts(): Promise<readonly Subscriber[]> {
    const all: Subscriber[] = []
    for await (const subscriber of this.#each()) all.push({ ...subscriber, cut: undefined })
    return all
  }

  /** Without their table, any subscriber may have read nothing. Retention has to go on even so, or the stream fills the volume. */
  async readByAll(clock: Pick<Clock, 'defer'>): Promise<ReadByAll> {
    const read = await this.#ifReliable(() => this.#earliest(clock))
    return read ?? ((await this.#hasNoGroups()) ? 'no-subscribers' : 'nothing')
  }

  /** Undefined if the table is damaged, or has missed a change while it was. */
  async #ifReliable<T>(read: () => Promise<T>): Promise<T | undefined> {
    return (await this.#doubtful.has(this.#table)) ? undefined : unlessCorrupt(read())
  }

  async #hasNoGroups(): Promise<boolean> {
    const look = this.#known.look()
    const isEmpty = this.#known.isEmpty(this.#table) ?? (await unlessCorrupt(this.#findAll()))?.length === 0
    this.#known.add(this.#table, isEmpty, look)
    return isEmpty
  }

  async #earliest(clock: Pick<Clock, 'defer'>): Promise<ReadByAll> {
    let earliest: Frontier | undefined
    for await (const { cut } of this.#each()) {
      const read = this.#frontierOf(cut)
      if (read === undefined) return 'nothing'
      earliest = earliest === undefined ? read : earlierOf(earliest, read)
      if (earliest.length > SEGMENTS_PER_TURN) await nextLoopIteration(clock)
    }
    return earliest ?? 'no-subscribers'
  }

  /** Rejects if their table is damaged. */
  requireHealthy(): Promise<void> {
    return requireHealthy(this.#segments, this.#table)
  }

  async names(): Promise<readonly string[]> {
    return (await this.#withoutCuts()).map(({ name }) => name).toSorted()
  }

  /**
   * `cut` is where the group starts. It starts there again with each new generation. If it `releases` events only by saying so, that gives up none
   * which were kept for it.
   */
  add(
    { cut, ...group }: Subscriber,
    { releases = false }: { readonly releases?: boolean } = {},
  ): Promise<void> {
    const start = this.#frontierOf(cut)
    return this.#update(group.name, (known) => {
      const isSame = known?.groupId === group.groupId
      if (isSame && known.generation >= group.generation) return known
      if (start === undefined) return { ...group, cut: undefined }
      if (!isSame || !releases) return { ...group, cut: cutOf(start) }
      const released = this.#frontierOf(known.cut)
      if (released === undefined) return { ...group, cut: undefined }
      return { ...group, cut: cutOf(withFinished(this.#stream!, earlierOf(released, start))) }
    })
  }

  /** Undefined where nothing but the head of the stream is known. */
  #frontierOf(cut: CutMap | undefined): Frontier | undefined {
    const found = cut === undefined || this.#stream === undefined ? undefined : frontierOf(this.#stream, cut)
    return found === undefined || 'refused' in found ? undefined : found
  }

  async remove(name: string): Promise<void> {
    const dropped = this.#known.whileChanged(this.#table, this.#records.drop(this.#keyOf(name)))
    if (this.#stream !== undefined) return dropped
    await this.#orDoubt(dropped)
    // There may never be another stream of this name.
    await this.#clear({ mustBeEmpty: true })
  }

  /**
   * Adds all of them to another stream of this name, which they begin at its head, and removes them here. A damaged table must not keep streams from
   * being deleted or created.
   */
  async moveTo(to: StreamSubscribers): Promise<void> {
    // One call, where there are none, as for most streams: a table without entries is deleted, and there is nothing to move.
    if (await this.#ifReliable(() => this.#clear({ mustBeEmpty: true }))) return
    const known = await this.#ifReliable(() => this.#withoutCuts())
    const subscribers = known ?? (await unlessCorrupt(this.#findAll()))
    if (subscribers === undefined) await this.#doubtful.add(to.#table)
    for (const subscriber of subscribers ?? []) {
      await to.#orDoubt(to.add(subscriber))
      if (known !== undefined) await this.remove(subscriber.name)
    }
    // They were not removed one by one.
    if (known === undefined) this.#records.forgetTable(this.#table)
    if (await this.#clear()) await this.#doubtful.remove(this.#table)
    // Only the table of those that wait is used again.
    else if (this.#stream === undefined) await this.#doubtful.add(this.#table)
  }

  async #orDoubt(change: Promise<void>): Promise<void> {
    if ((await unlessCorrupt(change.then(() => true))) === undefined) await this.#doubtful.add(this.#table)
  }

  /** Refuses a cut that is before the previous one. One that is no larger needs no room, so that retention can go on to free some. */
  async recordCut(noted: NotedCut, requireRoom: () => void): Promise<'done' | Refused> {
    const stream = this.#stream
    assert(stream !== undefined, 'Nobody has read a stream that does not exist')
    let outcome: 'done' | Refused = 'done'
    await this.#update(noted.name, (known) => {
      const next = withCut(stream, known, noted)
      outcome = 'refused' in next ? next : 'done'
      if (outcome === 'done' && noted.cut.size > Math.max(known?.cut?.size ?? 0, SEGMENTS_WITH_GROUP))
        requireRoom()
      return 'refused' in next ? undefined : next
    })
    return outcome
  }

  /** Adds a subscriber that an earlier version stored in the record of the stream. */
  async adopt(subscriber: Subscriber): Promise<void> {
    await this.#update(subscriber.name, (known) => known ?? subscriber)
  }

  /** Removes all of them; with `mustBeEmpty`, only their table if there are none. False if the table stays. */
  async #clear(options: { mustBeEmpty?: boolean } = {}): Promise<boolean> {
    try {
      await this.#segments.deleteTable(this.#table, options)
      return true
    } catch (error) {
      if (!isSegmentError(error, 'data-loss') && !isSegmentError(error, 'not-empty')) throw error
      return false
    }
  }

  #update(name: string, change: (known: Subscriber | undefined) => Subscriber | undefined): Promise<void> {
    return this.#known.whileChanged(this.#table, this.#records.update(this.#keyOf(name), change))
  }

  #keyOf(name: string): RecordKey {
    return { table: this.#table, key: name }
  }
}

function tableOf({ table, key }: RecordKey, number: number | 'next'): string {
  return `${table}/${key}/${number}${SUBSCRIBERS_SUFFIX}`
}

async function requireHealthy(segments: SegmentCalls, table: string): Promise<void> {
  await unlessMissing(segments.readTable(table, []))
}

function withCut(stream: History, known: Subscriber | undefined, noted: NotedCut): Subscriber | Refused {
  const { name, groupId, generation, cut } = noted
  if (known === undefined || !isSameId(known.groupId, groupId))
    return refuse('no-such-subscriber', `${name} does not subscribe to the stream`)
  if (known.generation !== generation)
    return refuse('other-generation', `${name} has generation ${known.generation}, not ${generation}`)
  const now = frontierOf(stream, withEndsOf(known.cut, cut))
  if ('refused' in now) return now
  const before = known.cut === undefined ? undefined : frontierOf(stream, known.cut)
  // One that an earlier version has stored may be invalid, and must not stay for ever.
  if (before !== undefined && !('refused' in before) && isBefore(now, before))
    return refuse('backwards-cut', 'The subscriber has already reported a later cut')
  return { ...known, cut: cutOf(now) }
}

/** UUIDs are compared regardless of case. */
export function isSameId(a: string, b: string): boolean {
  return a.toLowerCase() === b.toLowerCase()
}
