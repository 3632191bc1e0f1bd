/** The stored form of an order log's state. A name or the order of the fields is part of the format. See docs/formats/kafka.md. */
import { messageOfText, textOfMessage } from '../../protocol/controller/local-messages.ts'
import type { Place } from './entries.ts'

const ITEMS_PER_PART = 5000

/** The states explain the fields. */
export interface Snapshot {
  readonly start: number
  readonly end: number
  readonly size: number
  readonly timestampMax: number
  readonly copiedTo: number
  readonly heldTo: number
  readonly tail: Place
  readonly producers: readonly (readonly [id: number, producer: Producer])[]
  readonly open: Map<number, OpenTransaction>
  readonly aborted: readonly Aborted[]
  readonly cursors: Map<bigint, Cursor>
  readonly finished: Map<bigint, true>
  readonly epoch: number
  readonly switched?: Switched | undefined
  readonly promoted: Readonly<Record<'term' | 'offset', number>>
  readonly gaps: (readonly [from: number, to: number])[]
  readonly losses: Loss[]
  readonly homeEnds?: (readonly [epoch: number, offset: number])[] | undefined
  readonly batchEnvelopes?: true | undefined
  readonly base?: Base | undefined
  readonly hasForeignStart?: true | undefined
  readonly deletedTo?: number | undefined
  readonly purgeTo?: number | undefined
}

/** It has every field, and so fixes their order. */
const EMPTY: Required<Snapshot> = {
  start: 0,
  end: 0,
  size: 0,
  timestampMax: -1,
  copiedTo: 0,
  heldTo: 0,
  tail: { segment: 0n, from: 0 },
  producers: [],
  open: new Map(),
  aborted: [],
  cursors: new Map(),
  finished: new Map(),
  epoch: 0,
  switched: undefined,
  promoted: { term: 0, offset: 0 },
  gaps: [],
  losses: [],
  homeEnds: undefined,
  batchEnvelopes: undefined,
  base: undefined,
  hasForeignStart: undefined,
  deletedTo: undefined,
  purgeTo: undefined,
}

export interface Producer {
  epoch: number
  atMs: number
  /** The last ones, oldest first. */
  batches: StoredBatch[]
  /** The number of its last transaction that has committed here. */
  committed?: number
  /** Its last batches may be in a hole or in a former source's inbox, so the next one may have any sequence. */
  mayHaveGap?: true
}

/** Only an inbox has a digest, because it keeps no batch to compare a duplicate with. */
type StoredBatch = readonly [
  sequence: number,
  count: number,
  offset: number,
  timestamp: number,
  digest?: number,
]

export interface OpenTransaction {
  readonly firstOffset: number
  /** Given by its coordinator. Only a marker with the same number ends it. */
  readonly number: number
}

/** `stableAfter` is the last stable offset after its marker, which ends a search. */
export type Aborted = readonly [producerId: number, firstOffset: number, marker: number, stableAfter: number]

/** Offsets whose entries the state has never seen, and the transactions that may have ended there. */
export interface Loss {
  readonly from: number
  readonly to: number
  readonly transactions: readonly (readonly [producerId: number, firstOffset: number])[]
}

/** How far a segment's events have offsets. */
export interface Cursor {
  at: number
}

/** The compacted records before the offset `to`. */
export interface Base {
  readonly slot: 0 | 1
  /** See `BASE_ID_ATTRIBUTE`. */
  readonly id: number
  readonly to: number
  /** Where the batch at `to` is in the order log. */
  readonly position: number
  /** The keys of the records before this offset have been applied. It may be after `to`. */
  readonly cleanTo: number
  /** The order log's `size` at `to`. */
  readonly size: number
  /** When its oldest tombstone was first compacted. */
  readonly tombstoneMs: number | undefined
}

/** Where a switch has led into the partition. */
export interface Switched {
  readonly epoch: number
  readonly offset: number
  /** The alias's offset up to which the held batches of earlier streams were carried over. */
  carriedTo: number
  /** See `Inheritance`. Absent until the partition has taken over. */
  shifts?: readonly number[]
}

/** In parts, because an entry has a limit. A field that `state` lacks is stored as in an empty log. */
export function encodeSnapshot(state: Partial<Snapshot>): Buffer[] {
  const later: Partial<Snapshot>[] = []
  for (const name of ['producers', 'aborted'] as const) {
    const all = state[name] ?? []
    for (let at = 0; at < all.length; at += ITEMS_PER_PART)
      later.push({ [name]: all.slice(at, at + ITEMS_PER_PART) })
  }
  const first = { ...EMPTY, ...state, producers: [], aborted: [], parts: 1 + later.length }
  return [first, ...later].map((part) => Buffer.from(textOfMessage(part)))
}

/** A later part has only `producers` or `aborted`, and an earlier release has stored fewer fields. */
export function decodeSnapshot(part: Buffer): Partial<Snapshot> & { readonly parts?: number } {
  return messageOfText(part.toString()) as Partial<Snapshot>
}
