/**
 * What remains of deleted streams. Clients keep positions, so a new stream of the same name must use other segment numbers: the
 * tombstone says where they begin (pravega.md 42).
 *
 * Tombstones are forgotten after two weeks. From then on all new streams, whatever their names, begin after the greatest number of
 * a forgotten one. So no position ever points into another stream, however old it is. The system's own streams, such as two for each
 * reader group, may come and go by the thousand, but need few numbers: their tombstones are forgotten as soon as there are many, and only the
 * system's own streams begin after them.
 *
 * Every new stream needs the table of the tombstones. While its container is damaged, a number in another table stands in for them: it
 * is greater than all of theirs.
 */
import { greatestOf } from '../../base/extremes.ts'
import { inParallel } from '../../base/queues.ts'
import type { Clock, Random } from '../../base/host.ts'
import { isSegmentError, type SegmentCalls } from '../../client/wire/segment-calls.ts'
import { isInternalName, parseScopedName, scopedName, type StreamName } from '../../protocol/names.ts'
import { CALL_CONCURRENCY } from '../limits.ts'
import { plainCodec, type RecordCodec } from '../records/codec.ts'
import { type RecordKey, Records, type StoredRecord } from '../records/records.ts'
import { unlessCorrupt } from '../records/fallback-tables.ts'

type Listed = StoredRecord<Tombstone> & { readonly key: string }

interface Tombstone {
  /** Number for the first segment of the next stream of this name. */
  readonly nextNumber: number
  /** Missing in tombstones of earlier versions, which are forgotten at once. */
  readonly deletedAtMs?: number
}

const CODEC: RecordCodec<Tombstone> = plainCodec('deleted stream')

export const TOMBSTONES_TABLE = '_system/_tables/deleted-streams'

/** Its `nextNumber` is for all new streams. No stream has this name, since it lacks a scope. */
const EVERY_STREAM: RecordKey = { table: TOMBSTONES_TABLE, key: 'every-stream' }

/** The same for the system's own streams only. */
const EVERY_INTERNAL: RecordKey = { table: TOMBSTONES_TABLE, key: 'every-internal' }
const FLOORS: ReadonlySet<string> = new Set([EVERY_STREAM.key, EVERY_INTERNAL.key])

export const HIGHEST_TABLE = '_system/_tables/highest-number'

/** At least the `nextNumber` of every tombstone. New streams begin there while the tombstones are damaged. */
const HIGHEST: RecordKey = { table: HIGHEST_TABLE, key: 'highest' }

/** Like `EVERY_STREAM`, for streams that were deleted while the tombstones were damaged. */
const MISSED: RecordKey = { table: HIGHEST_TABLE, key: 'every-stream' }

const DAY_MS = 24 * 3_600_000
const KEPT_MS = 14 * DAY_MS

/**
 * A stream that has used more numbers than this keeps its tombstone for ever. Otherwise one name that is used again and again could
 * use up the numbers of all streams.
 */
const FORGOTTEN_NUMBER_MAX = 2 ** 30

/**
 * Tombstones of the system's own streams that are forgotten together, whatever their age. Each time those that follow begin one
 * number higher: even with a hundred deletions in each second there are enough for centuries.
 */
const INTERNAL_MAX = 1000

/** The same for all others, which use more numbers. They take up to a kilobyte of memory each, and a client can delete millions of streams in two weeks. */
const OTHERS_MAX = 10_000

export class Tombstones {
  readonly #clock: Clock
  readonly #records: Records<Tombstone>
  /** When to look for old tombstones again. */
  #sweepAtMs = Number.NEGATIVE_INFINITY
  /** Tombstones of the system's own streams that have not been looked at. */
  #internal = 0
  /** All others that were not yet forgotten whatever their age. */
  #others = 0
  #compared: Promise<void> | undefined

  constructor(
    dependencies: { segments: SegmentCalls; random: Random; clock: Clock },
    options: { cacheBytesMax: number },
  ) {
    this.#clock = dependencies.clock
    this.#records = new Records(dependencies, {
      codec: CODEC,
      cachesAbsence: ({ key }) => FLOORS.has(key),
      ...options,
    })
  }

  /** The number for the first segment of a new stream. */
  async firstNumber(stream: StreamName): Promise<number> {
    await this.#compare()
    try {
      // In this order: the number of all streams is raised before a tombstone is removed.
      const own = await this.#records.get(keyOf(stream))
      const floor = await this.#floorOf(stream)
      const missed = await unlessCorrupt(this.#records.get(MISSED))
      return Math.max(floor, ...[own, missed].map((found) => found?.record.nextNumber ?? 0))
    } catch (error) {
      const highest = isSegmentError(error, 'data-loss') ? await this.#records.get(HIGHEST) : undefined
      if (highest === undefined) throw error
      return highest.record.nextNumber
    }
  }

  async put(stream: StreamName, nextNumber: number): Promise<void> {
    await this.#compare()
    await unlessCorrupt(
      // Without this entry it is not known which tombstones there are.
      this.#records.update(HIGHEST, (known) => known && raised(known, nextNumber, this.#clock.now())),
    )
    try {
      if ((await this.#floorOf(stream)) >= nextNumber) return
      await this.#raise(keyOf(stream), nextNumber)
    } catch (error) {
      if (!isSegmentError(error, 'data-loss')) throw error
      return this.#raise(MISSED, nextNumber)
    }
    if (isInternalName(stream.stream)) this.#internal++
    else this.#others++
    const nowMs = this.#clock.monotonicMs()
    const areMany = this.#others >= OTHERS_MAX
    if (nowMs < this.#sweepAtMs && this.#internal < INTERNAL_MAX && !areMany) return
    this.#sweepAtMs = nowMs + DAY_MS
    this.#internal = 0
    if (areMany) this.#others = 0
    // After a failure the next sweep does the same.
    this.#sweep(areMany ? Infinity : this.#clock.now() - KEPT_MS).catch(() => undefined)
  }

  /** Where streams begin that have no tombstone. */
  async #floorOf({ stream }: StreamName): Promise<number> {
    const every = await this.#records.get(EVERY_STREAM)
    const internal = isInternalName(stream) ? await this.#records.get(EVERY_INTERNAL) : undefined
    return Math.max(every?.record.nextNumber ?? 0, internal?.record.nextNumber ?? 0)
  }

  /** Raises the highest number once, since its table may be new, or may have been damaged when streams were deleted. */
  #compare(): Promise<void> {
    this.#compared ??= unlessCorrupt(this.#raiseHighest()).catch((error: unknown) => {
      this.#compared = undefined
      throw error
    })
    return this.#compared
  }

  async #raiseHighest(): Promise<void> {
    let highest = (await this.#records.get(MISSED))?.record.nextNumber ?? 0
    let internal = 0
    let others = 0
    for await (const page of this.#records.list(TOMBSTONES_TABLE, ''))
      for (const { key, record } of page) {
        highest = Math.max(highest, record.nextNumber)
        if (FLOORS.has(key)) continue
        if (isInternal(key)) internal++
        else others++
      }
    await this.#raise(HIGHEST, highest)
    this.#internal = internal
    this.#others = others
  }

  /** Forgets the tombstones of streams that were deleted by then, and all of the system's own. */
  async #sweep(forgottenMs: number): Promise<void> {
    for await (const page of this.#records.list(TOMBSTONES_TABLE, '')) {
      const tombstones = page.filter(
        ({ key, record }) => !FLOORS.has(key) && record.nextNumber <= FORGOTTEN_NUMBER_MAX,
      )
      await this.#forget(
        EVERY_INTERNAL,
        tombstones.filter(({ key }) => isInternal(key)),
      )
      const old = tombstones.filter(({ record: { deletedAtMs = 0 } }) => deletedAtMs <= forgottenMs)
      await this.#forget(
        EVERY_STREAM,
        old.filter(({ key }) => !isInternal(key)),
      )
    }
  }

  async #forget(floor: RecordKey, tombstones: readonly Listed[]): Promise<void> {
    if (tombstones.length === 0) return
    await this.#raise(floor, greatestOf(tombstones.map(({ record }) => record.nextNumber)))
    await inParallel(tombstones, CALL_CONCURRENCY, async ({ key, ...stored }) => {
      await this.#records.remove({ table: TOMBSTONES_TABLE, key }, stored)
    })
  }

  async #raise(key: RecordKey, nextNumber: number): Promise<void> {
    const nowMs = this.#clock.now()
    await this.#records.update(key, (known) => raised(known, nextNumber, nowMs))
  }
}

function raised(known: Tombstone | undefined, nextNumber: number, deletedAtMs: number): Tombstone {
  return known !== undefined && known.nextNumber >= nextNumber ? known : { nextNumber, deletedAtMs }
}

function isInternal(key: string): boolean {
  return isInternalName(parseScopedName(key).name)
}

function keyOf({ scope, stream }: StreamName): RecordKey {
  return { table: TOMBSTONES_TABLE, key: scopedName(scope, stream) }
}
