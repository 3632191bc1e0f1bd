/**
 * What was written, what each site must have, and what it may have deleted. The rules come from the guide. This file imports
 * nothing from the product, so that it cannot share a mistake with it.
 */
import { fail } from 'node:assert/strict'
import { isDeepStrictEqual } from 'node:util'

/** What our readers get, or what Kafka's consumers get with `read_committed`. */
export type View = 'stream' | 'topic'

export type StreamKind = 'plain' | 'metadata' | 'topic'

/** What allows a site to delete a record. The `source` decides for the first copy of a mirror, and for that of a compacted topic. */
export type Deleter =
  | 'retention by age'
  | 'retention by size'
  | 'retention.bytes'
  | 'a maximum'
  | "a set's size"
  | 'truncation'
  | 'DeleteRecords'
  | 'source'

/** The records of a transaction share one outcome. An `unknown` one is `committed` once a reader has got a record. */
export interface Outcome {
  status: 'open' | 'unknown' | 'committed' | 'aborted'
  /** The records with higher ids were sent after the writer had learned of the commit. */
  confirmedAtId?: number
}

export interface Written {
  /** Rises through all records, in the order in which they are sent. */
  readonly id: number
  readonly key: string
  /** The records of a key that have the same sequence keep the order of their ids, also while several are in flight. */
  readonly sequence: string
  /** `Feed.partitions` when it was written. */
  readonly partitionCounts: readonly number[]
  readonly isTombstone: boolean
  /** A queue must not deliver it before this date. */
  readonly notBeforeMs?: number | undefined
  readonly protocol: 'client' | 'kafka'
  /** In a topic, the partition of its key. Either of two, if it was written while the topic grew. */
  readonly partitions: readonly number[] | undefined
  /** At least its stored size. */
  readonly bytes: number
  outcome: Outcome
  /** The stream that has it. Either of two, if it was written during a switch. */
  readonly streams: string[]
  /** It arrived between these times. */
  readonly sentMs: number
  settledMs: number
}

/** The rule on order: a write that began after another of its key was confirmed is read after it, whatever their protocols. */
export function precedes(one: Written, other: Written): boolean {
  if (one.key !== other.key || one.id >= other.id) return false
  return one.sequence === other.sequence || (one.outcome.confirmedAtId ?? Infinity) < other.id
}

/** A record as a reader got it. */
export interface Found {
  readonly id: number
  /** The key in a stream, or the partition in a topic. Records are ordered within a lane. */
  readonly lane: string
  /** The pointer, or the partition and offset. */
  readonly position: string
  readonly metadata: Metadata
}

export interface Metadata {
  readonly key: string | undefined
  readonly headers: Readonly<Record<string, string | null>>
  readonly timeMs: number | undefined
  readonly isTombstone: boolean
}

/** What a writer attaches to a record. A tombstone has its id only here. */
export function metadataOf({
  id,
  key,
  isTombstone,
  notBeforeMs,
}: Written): Metadata & { headers: Record<string, string>; timeMs: number } {
  const headers = {
    id: String(id),
    ...(notBeforeMs !== undefined && { 'millrace-not-before': String(notBeforeMs) }),
  }
  return { key, headers, timeMs: 1_000_000 + id, isTombstone }
}

export interface Retention {
  readonly ageMs?: number | undefined
  readonly ageMsMax?: number | undefined
  readonly bytes?: number | undefined
  readonly bytesMax?: number | undefined
  /** Kafka's `retention.bytes`, which also counts the framing, and both copies of a value that is stored twice. */
  readonly batchBytes?: number | undefined
}

export interface Compaction {
  /** `compact,delete` */
  readonly deletes: boolean
  /** `delete.retention.ms` */
  readonly tombstoneMs: number
}

/** A feed at one site. It is plain data, so a backup is a clone. The sets hold ids. */
export interface Copy {
  /** By stream. */
  readonly retention: Map<string, Retention>
  /** The site has acknowledged these, or has claimed to have copied them. */
  readonly owed: Set<number>
  /** A reader has got these here. */
  readonly seen: Record<View, Set<number>>
  /** This site's policy or a user's request allows these to be gone. */
  readonly released: Set<number>
  /** Why each of `released` may be gone. The ledger knows which of these must wait. */
  readonly deleters: Map<number, Set<Deleter>>
  /** These may be before Kafka's log start, which a mirror takes from its source. */
  readonly hidden: Set<number>
  /** By date, whether a read by time has put a record before it. */
  readonly borders: Map<number, Map<number, boolean>>
  /** The streams that a user has protected here. */
  readonly protected: Set<string>
}

/** At most this much of a batch and its marker belongs to one record, besides the value. */
const FRAMING_BYTES = 200

/** One name that is written and read: a stream, or an alias with its streams. */
export class Feed {
  readonly name: string
  /** Oldest first. */
  readonly streams: string[]
  readonly kind: StreamKind
  readonly compaction: Compaction | undefined
  readonly records: Map<number, Written> = new Map()
  /** By site. */
  readonly copies: Map<string, Copy> = new Map()
  /** The site that takes the writes. */
  source: string
  isSealed = false
  /** A key may be in another partition than an ordered queue requires. */
  mayHaveMisplacedKeys = false
  /** Whether Kafka's clients have begun to use it. */
  isTopic = false
  /** The number of a topic's partitions. While it grows, the old one and the new one. */
  partitions: readonly number[] = []
  readonly #positions = { stream: new Map<number, string>(), topic: new Map<number, string>() }
  readonly #occupants = new Map<string, number>()

  constructor(
    name: string,
    source: string,
    options: { kind: StreamKind; stream?: string; compaction?: Compaction },
  ) {
    this.kind = options.kind
    this.name = name
    this.source = source
    this.streams = [options.stream ?? name]
    this.compaction = options.compaction
    this.addCopy(source)
  }

  /** The stream that takes the writes. */
  get target(): string {
    return this.streams.at(-1)!
  }

  get isAlias(): boolean {
    return this.target !== this.name
  }

  get views(): readonly View[] {
    return this.isTopic ? ['topic', 'stream'] : ['stream']
  }

  /** False for a topic that is only compacted. */
  get deletes(): boolean {
    return this.compaction?.deletes !== false
  }

  /** The mirror of a compacted topic takes over its source's base, head and retention, and deletes nothing by itself. */
  isReplicaAt(site: string): boolean {
    return this.compaction !== undefined && site !== this.source
  }

  at(site: string): Copy {
    return this.copies.get(site) ?? fail(`${this.name} is not at ${site}`)
  }

  addCopy(site: string): void {
    const seen = { stream: new Set<number>(), topic: new Set<number>() }
    this.copies.set(site, {
      retention: new Map(),
      owed: new Set(),
      seen,
      released: new Set(),
      deleters: new Map(),
      hidden: new Set(),
      borders: new Map(),
      protected: new Set(),
    })
  }

  /** Call before the request. */
  add(record: Written): void {
    this.records.set(record.id, record)
    this.at(this.source).owed.add(record.id)
  }

  /** The records that a stream may have. */
  in(stream: string): Written[] {
    return [...this.records.values()].filter(({ streams }) => streams.includes(stream))
  }

  /** Call before a user's request to delete these. */
  release(site: string, records: Iterable<{ readonly id: number }>, deleter: Deleter): void {
    const { released, deleters } = this.at(site)
    for (const { id } of records) {
      released.add(id)
      deleters.set(id, (deleters.get(id) ?? new Set<Deleter>()).add(deleter))
    }
  }

  /** Releases what the policies allow by now. Call it before a policy or the source changes. */
  expire(nowMs: number): void {
    for (const [site, { retention }] of this.copies)
      if (!this.isReplicaAt(site))
        for (const [stream, { ageMs, bytes, batchBytes, ageMsMax, bytesMax }] of retention) {
          const apply = (deleter: Deleter, limits: Retention): void =>
            this.release(site, beyond(limits, this.in(stream), nowMs), deleter)
          apply('retention by age', { ageMs })
          apply('retention by size', { bytes })
          apply('retention.bytes', { batchBytes })
          apply('a maximum', { ageMs: ageMsMax, bytes: bytesMax })
        }
    const source = this.at(this.source)
    for (const [site, copy] of this.copies) {
      // An alias has one log start, so a deletion in one of its streams hides the earlier streams.
      const last = this.streams.findLastIndex((stream) =>
        this.in(stream).some(({ id }) => copy.released.has(id)),
      )
      for (const { id, streams } of this.records.values())
        if (this.streams.indexOf(streams[0]!) < last) copy.hidden.add(id)
      if (this.isReplicaAt(site))
        this.release(
          site,
          Array.from(source.released, (id) => ({ id })),
          'source',
        )
    }
    for (const { hidden } of this.copies.values())
      for (const id of [...source.released, ...source.hidden]) hidden.add(id)
  }

  /** The mirror claims to have everything that its source has. */
  caughtUp(site: string): void {
    for (const id of this.at(this.source).owed) this.at(site).owed.add(id)
    if (this.isReplicaAt(site))
      this.at(site).retention.set(this.target, { ...this.at(this.source).retention.get(this.target) })
  }

  promote(site: string, nowMs: number): void {
    this.expire(nowMs)
    this.caughtUp(site)
    this.source = site
    // Only a topic has had offsets for all its records from their start.
    if (this.kind === 'topic' && this.compaction === undefined && !this.isAlias) this.at(site).hidden.clear()
  }

  /** A forced promotion may lose the records that the site is not known to have. Returns those that were committed. */
  fork(site: string, nowMs: number): Written[] {
    const { owed, seen } = this.at(site)
    const all = [...this.records.values()]
    // A stream may keep part of a Kafka transaction.
    for (const record of this.kind === 'topic' ? [] : all)
      if (record.protocol === 'kafka') record.outcome = { ...record.outcome }
    const safe = new Set(all.filter(({ id }) => owed.has(id)).map(({ outcome }) => outcome))
    const atRisk = all.filter(({ outcome }) => outcome.status === 'committed' && !safe.has(outcome))
    for (const { outcome } of atRisk) outcome.status = 'unknown'
    // An event may have arrived without its offset, or a batch without its events. They then get a position that was never used.
    for (const view of this.views)
      for (const { id } of all) if (!seen[view].has(id)) this.#positions[view].delete(id)
    this.promote(site, nowMs)
    return atRisk
  }

  /** A restore of the source drops the later records, and frees their positions. */
  rollBack(): void {
    const { owed, seen } = this.at(this.source)
    for (const { id, outcome } of this.records.values()) {
      if (!owed.has(id)) outcome.status = 'aborted'
      for (const view of this.views) if (!seen[view].has(id)) this.#positions[view].delete(id)
    }
    this.#occupants.clear()
    for (const view of this.views)
      for (const [id, position] of this.#positions[view]) this.#occupants.set(position, id)
  }

  /** A record has one position, at every site and for good. */
  place(view: View, { id, position }: Pick<Found, 'id' | 'position'>): void {
    const [before, occupant] = [
      this.#positions[view].get(id) ?? position,
      this.#occupants.get(position) ?? id,
    ]
    if (before !== position) fail(`moved: ${this.show(id)} was at ${before}, and is at ${position}`)
    if (occupant !== id) fail(`moved: ${position} had ${this.show(occupant)}, and has ${this.show(id)}`)
    this.#positions[view].set(id, position)
    this.#occupants.set(position, id)
  }

  /** Checks a read from the head to the tail. Returns the records that the site owes and has yet to show. */
  check(site: string, view: View, found: readonly Found[], nowMs: number): Written[] {
    const { owed, seen } = this.at(site)
    const where = `the ${view} ${this.name} at ${site}`
    const present = new Set<number>()
    const earlier = new Map<string, Written[]>()
    const lanes = new Map<string, string>()
    for (const one of found) {
      const record = this.records.get(one.id) ?? fail(`phantom: ${where} has record ${one.id}`)
      const { id, key, outcome } = record
      if (outcome.status === 'unknown') outcome.status = 'committed'
      if (outcome.status !== 'committed') fail(`uncommitted: ${where} has ${this.show(id)}`)
      if (present.has(id)) fail(`duplicate: ${where} has ${this.show(id)} twice`)
      const before = earlier.get(`${one.lane} ${key}`) ?? []
      const later = before.find((other) => precedes(record, other))
      if (later !== undefined) fail(`disorder: ${where} has ${this.show(id)} after ${this.show(later.id)}`)
      earlier.set(`${one.lane} ${key}`, [...before, record])
      // In a stream, the server places the keys.
      if (this.kind !== 'topic' && !this.mayHaveMisplacedKeys && (lanes.get(key) ?? one.lane) !== one.lane)
        fail(`misrouted: ${where} has ${key} in the partitions ${lanes.get(key)} and ${one.lane}`)
      lanes.set(key, one.lane)
      this.place(view, one)
      this.checkMetadata(where, view, one)
      for (const set of [present, seen[view]]) set.add(id)
      // A mirror can have a transaction's batches before their events, which its source may then delete.
      if (view === 'stream' || site === this.source || !this.at(this.source).released.has(id)) owed.add(id)
    }
    const missing = this.kept(site, view, nowMs).filter(({ id }) => owed.has(id) && !present.has(id))
    const lost = missing.filter(({ id }) => seen[view].has(id))
    if (lost.length > 0) fail(`lost: ${where} no longer has ${this.list(lost)}`)
    if (this.compaction !== undefined) {
      const latest = new Map(found.map(({ id }) => [this.records.get(id)!.key, id]))
      for (const { id, key, isTombstone, outcome } of this.records.values())
        if (isTombstone && outcome.status === 'committed' && owed.has(id) && (latest.get(key) ?? id) < id) {
          if (seen[view].has(id)) fail(`resurrected: ${where} has an older value instead of ${this.show(id)}`)
          missing.push(this.records.get(id)!)
        }
    }
    return missing
  }

  /** A plain stream stores only values. */
  checkMetadata(where: string, view: View, { id, lane, metadata }: Found): void {
    const record = this.records.get(id)!
    if (view === 'topic' && record.partitions?.includes(Number(lane)) === false)
      fail(`misrouted: ${where} has ${this.show(id)} in partition ${lane}`)
    if (this.kind === 'plain') return
    if (!isDeepStrictEqual(metadata, metadataOf(record)))
      fail(`altered: ${where} has ${this.show(id)} with ${JSON.stringify(metadata)}`)
  }

  /** The committed records that nothing allows the site to drop from this view. */
  kept(site: string, view: View, nowMs: number): Written[] {
    this.expire(nowMs)
    const { released, hidden } = this.at(site)
    const { compaction } = this
    const replaced = new Set<string>()
    const isKept = (record: Written): boolean => {
      const { id, key, isTombstone, sentMs } = record
      const { status } = record.outcome
      const isAged = compaction !== undefined && nowMs - sentMs >= compaction.tombstoneMs
      const mayBeGone =
        released.has(id) ||
        (view === 'topic' && hidden.has(id)) ||
        replaced.has(key) ||
        (isTombstone && isAged)
      if (compaction !== undefined && (status === 'committed' || (status === 'unknown' && mayBeGone)))
        replaced.add(key)
      return status === 'committed' && !mayBeGone
    }
    return [...this.records.values()].toReversed().filter(isKept).toReversed()
  }

  /** Like `kept` for one event, whatever has become of the later ones. */
  mayLackEvent(site: string, record: Written, nowMs: number): boolean {
    return this.at(site).released.has(record.id) || this.mayBeCompacted(record, nowMs)
  }

  mayBeCompacted({ id, key, isTombstone, sentMs }: Written, nowMs: number): boolean {
    if (this.compaction === undefined) return false
    const isReplaced = [...this.records.values()].some((other) => other.key === key && other.id > id)
    return isReplaced || (isTombstone && nowMs - sentMs >= this.compaction.tombstoneMs)
  }

  /** The records that retention by age must have deleted by now. */
  overdue(site: string, found: readonly Found[], nowMs: number): Written[] {
    const limitOf = (stream: string): number => this.at(site).retention.get(stream)?.ageMs ?? Infinity
    return found
      .map(({ id }) => this.records.get(id)!)
      .filter(
        ({ streams, settledMs }) => nowMs - settledMs > 1.02 * Math.max(...streams.map(limitOf)) + 600_000,
      )
  }

  show(id: number): string {
    const { key, protocol, isTombstone, outcome, sentMs } = this.records.get(id)!
    return `${isTombstone ? 'tombstone' : 'record'} ${id} (${key}, ${protocol}, ${outcome.status}, sent at ${(sentMs / 1000).toFixed(1)} s)`
  }

  list(records: readonly { readonly id: number }[]): string {
    const first = this.show(records[0]!.id)
    return records.length === 1
      ? first
      : `${records.length} records, from ${first} to ${this.show(records.at(-1)!.id)}`
  }
}

/** The records that are beyond a limit, if all of them count towards it. */
export function beyond(limits: Retention, records: readonly Written[], nowMs: number): Written[] {
  const { ageMs = Infinity, bytes = Infinity, batchBytes = Infinity } = limits
  return records.filter(({ sentMs }) => {
    if (nowMs - sentMs >= ageMs) return true
    if (bytes === Infinity && batchBytes === Infinity) return false
    // A store knows arrival times to a second, or 1% of their age.
    const sinceMs = sentMs - 2 * Math.max(1000, (nowMs - sentMs) / 100)
    const newer = records.filter(({ settledMs }) => settledMs >= sinceMs)
    const total = newer.reduce((sum, one) => sum + one.bytes, 0)
    return total > bytes || 2 * total + newer.length * FRAMING_BYTES > batchBytes
  })
}

/** How far a group is. It is plain data, so a backup is a clone. */
export interface Progress {
  /** The group has got these, and must not get them again. */
  readonly delivered: Set<number>
  /** The group may get these or not: they were deleted before it came, or it got them before it was rewound. */
  readonly optional: Set<number>
  /** These were gone, and the group is past them. They are no reason for `not-retained`. */
  passed?: ReadonlySet<number> | undefined
  /** The group may have passed these without an error. Undefined until its position is known. */
  waived?: Set<number> | undefined
  /** It has followed the advice of a `not-retained` error. */
  wasContinued?: true
}

/** After a forced promotion, a group is at an earlier position, or starts again. */
export function forgetGaps(progress: Progress): void {
  progress.passed = undefined
  progress.waived = undefined
}

/** A forced promotion may repeat records. */
export function allowRepeats(progress: Progress): void {
  const { delivered, optional } = progress
  for (const id of delivered) optional.add(id)
  delivered.clear()
  forgetGaps(progress)
}

/** One visit of a group to a feed. */
export interface Visit {
  readonly got: readonly number[]
  /** What the site had afterwards. */
  readonly present: readonly Found[]
  /** What the site had before, if the group has read to the tail. */
  readonly due: readonly Found[]
  /** What the site may not have deleted. */
  readonly kept: readonly Written[]
}

export function checkVisit(group: string, { delivered, optional }: Progress, feed: Feed, visit: Visit): void {
  const lanes = new Map(visit.present.map(({ id, lane }, index) => [id, { lane, index }]))
  const reached = new Map<string, number>()
  for (const id of visit.got) {
    if (delivered.has(id)) fail(`rewound: ${group} got ${feed.show(id)} again`)
    delivered.add(id)
    const { status } = feed.records.get(id)!.outcome
    if (status === 'open' || status === 'aborted') fail(`uncommitted: ${group} got ${feed.show(id)}`)
    const at = lanes.get(id)
    if (at === undefined) continue
    if (at.index < (reached.get(at.lane) ?? 0)) fail(`disorder: ${group} got ${feed.show(id)} too late`)
    reached.set(at.lane, at.index)
  }
  const [due, kept] = [idsOf(visit.due), idsOf(visit.kept)]
  const skipped = visit.present.filter(
    ({ id, lane }, index) =>
      (due.has(id) || index < (reached.get(lane) ?? 0)) && !delivered.has(id) && !optional.has(id),
  )
  if (skipped.length > 0) fail(`skipped: ${group} did not get ${feed.list(skipped)} of ${feed.name}`)
  for (const id of feed.records.keys()) if (!lanes.has(id) && !kept.has(id)) optional.add(id)
}

export function idsOf(records: readonly { readonly id: number }[]): Set<number> {
  return new Set(records.map(({ id }) => id))
}

export function without(ids: ReadonlySet<number>, others: ReadonlySet<number>): Set<number> {
  return new Set([...ids].filter((id) => !others.has(id)))
}
