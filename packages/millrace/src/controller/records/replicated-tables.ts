/**
 * Keeps some tables twice, in two containers: all streams of a scope, or of the store, need them, and damage to one container must not
 * stop streams that lie in others. Callers see one table.
 *
 * One of the twins leads: an entry is read and changed there, and then copied to the other one, before the call is answered. If a twin is
 * damaged, the other one goes on alone, and first raises its generation. So if both are whole at a later start, it is known which of
 * them lacks changes, and that one gets them before anything else is done. Until then it is a doubtful table, and does not go on alone. To know
 * that takes a third container, which is sound. If only the copy of a change finds no room, the leader goes on alone, too: a change that it has must
 * not be refused.
 */
import type { Random } from '../../base/host.ts'
import { LruCache } from '../../base/lru.ts'
import {
  isSegmentError,
  type SegmentCalls,
  type TableCondition,
  type TableEntry,
  type TablePage,
  unlessMissing,
} from '../../client/wire/segment-calls.ts'
import { containerOf } from '../../protocol/hash.ts'
import type { Long } from '../../protocol/wire/commands.ts'
import type { StaleTables } from './stale-tables.ts'
import { pagesOf, untilKnown } from './records.ts'
import { unlessCorrupt, withFallbacks } from './fallback-tables.ts'

interface Twins {
  readonly leader: string
  /** Undefined if it is damaged or lacks changes. */
  readonly follower: string | undefined
}

type Pair = Twins & { readonly follower: string }

/** Without a value, the entry is removed. */
interface Change {
  readonly key: Buffer
  readonly value?: Buffer | undefined
  readonly condition: TableCondition
}

/** Some 150 bytes each. */
const VERSIONS_MAX = 10_000

/** An attribute. The table with the higher one leads; the other one gets the same when it has all entries. */
const GENERATION = 'table generation'
const MISSING = -1
/** Of a table that lacks entries. It never leads. */
const INCOMPLETE = 0
/** Also that of a table from an earlier version, which had no twin. */
const FIRST = 1

interface Options {
  readonly random: Random
  readonly isReplicated: (table: string) => boolean
  readonly doubtful: StaleTables
  /** How many containers the store has. */
  readonly containers: number
}

/**
 * The same calls, which keep these tables twice. If a container fails during a change, that may be carried out twice: callers have to
 * recognize their own, as after an unknown outcome.
 */
export function withReplication(segments: SegmentCalls, options: Options): SegmentCalls {
  const tables = new ReplicatedTables(segments, options)
  /** The table that a listing has begun with. The other one has other versions. */
  const begun = new WeakMap<Buffer, string>()
  return {
    ...segments,
    createTable: (name, wait) => tables.create(name, (table) => segments.createTable(table, wait)),
    deleteTable: (name, how) => tables.delete(name, (table) => segments.deleteTable(table, how)),
    updateTable: (name, updates, wait) =>
      tables.change(name, updates, (table) => segments.updateTable(table, updates, wait)),
    removeFromTable: (name, keys, wait) =>
      tables.change(name, keys, (table) => segments.removeFromTable(table, keys, wait)),
    readTable: (name, keys, wait) =>
      tables.use(name, (twins) =>
        // A crash may have cut off a change before it was copied. That is made up for before anybody acts on it.
        isPair(twins) ? tables.copy(twins, keys) : segments.readTable(twins.leader, keys, wait),
      ),
    async listTable(name, page, wait) {
      const list = async (table: string): Promise<TablePage> => {
        const found = await segments.listTable(table, page, wait)
        if (found.continuationToken !== undefined) begun.set(found.continuationToken, table)
        return found
      }
      const table = page.continuationToken && begun.get(page.continuationToken)
      return table === undefined ? tables.use(name, ({ leader }) => list(leader)) : list(table)
    },
  }
}

class ReplicatedTables {
  readonly #segments: SegmentCalls
  readonly #options: Options
  /** By the name that callers use. */
  readonly #open = new Map<string, Promise<Twins>>()
  /** Of entries that were copied last. */
  readonly #versions = new LruCache<string, Long>(VERSIONS_MAX)

  constructor(segments: SegmentCalls, options: Options) {
    this.#segments = segments
    this.#options = options
  }

  /** Does the work, again if a twin turns out to be damaged or has no room for a copy. */
  async use<T>(name: string, work: (twins: Twins) => Promise<T>): Promise<T> {
    if (!this.#options.isReplicated(name)) return work({ leader: name, follower: undefined })
    for (;;) {
      const opened = this.#open.get(name) ?? this.#keep(name, this.#start(name))
      const twins = await opened
      try {
        return await work(twins)
      } catch (error) {
        const { leader, follower } = twins
        const isBehind = isSegmentError(error, 'disk-full') && error.segment === follower
        if (follower === undefined || !(isBehind || isSegmentError(error, 'data-loss'))) throw error
        if (this.#open.get(name) !== opened) continue
        const [failed, sound] = error.segment === leader ? [leader, follower] : [follower, leader]
        // There may be room again by now: then the follower gets what it lacks.
        const next = isBehind
          ? this.#goOnAlone(sound).then(() => this.#start(name))
          : this.#goOnWithout(failed, sound)
        void this.#keep(name, next)
      }
    }
  }

  /** Entries without a value are removed. */
  change<T>(name: string, changes: readonly Change[], change: (table: string) => Promise<T>): Promise<T> {
    let made: { readonly table: string; readonly outcome: T } | undefined
    return this.use(name, async (twins) => {
      // Only its copy has failed. A full volume might refuse a second attempt, and the caller would think that nothing was changed.
      if (made?.table === twins.leader) {
        if (isPair(twins)) await this.copy(twins, keysOf(changes))
        return made.outcome
      }
      if (!isPair(twins)) return change(twins.leader)
      const present = this.#presentVersions(twins.follower, changes)
      let outcome: T
      try {
        outcome = await change(twins.leader)
      } catch (error) {
        // The change may have been made.
        await this.copy(twins, keysOf(changes))
        throw error
      }
      made = { table: twins.leader, outcome }
      const copied = (await present).map((condition, i) => ({ ...changes[i]!, condition }))
      if (!(await this.#replace(twins.follower, copied))) await this.copy(twins, keysOf(changes))
      return outcome
    })
  }

  /**
   * What the follower has for these keys, from memory or read while the leader is changed: each step waits for the disk. If it is wrong, the
   * follower refuses the change.
   */
  #presentVersions(table: string, changes: readonly Change[]): Promise<readonly TableCondition[]> {
    const known = changes.map(
      ({ key, condition }) =>
        this.#versions.peek(versionKey(table, key)) ?? (condition === 'absent' ? condition : undefined),
    )
    if (!known.includes(undefined)) return Promise.resolve(known as TableCondition[])
    const read = this.#segments.readTable(table, keysOf(changes))
    const versions = read.then((entries) => entries.map((entry) => entry?.version ?? 'absent'))
    // It is awaited later, or not at all.
    versions.catch(() => undefined)
    return versions
  }

  async create<T>(name: string, create: (table: string) => Promise<T>): Promise<T> {
    const outcome = await this.use(name, ({ leader }) => create(leader))
    if (outcome === 'created') this.#open.delete(name)
    // Creates the other one.
    await this.use(name, async () => undefined)
    return outcome
  }

  async delete<T>(name: string, remove: (table: string) => Promise<T>): Promise<T> {
    const outcome = await this.use(name, ({ leader }) => remove(leader))
    const twins = await this.#open.get(name)
    if (twins?.follower !== undefined) await unlessCorrupt(this.#segments.deleteTable(twins.follower))
    this.#open.delete(name)
    return outcome
  }

  #keep(name: string, opened: Promise<Twins>): Promise<Twins> {
    this.#open.set(name, opened)
    opened.catch(() => {
      if (this.#open.get(name) === opened) this.#open.delete(name)
    })
    return opened
  }

  async #start(name: string): Promise<Twins> {
    const second = secondCopyOf(name, this.#options.containers)
    // Undefined if it is damaged.
    const [own, other] = await Promise.all([
      unlessCorrupt(this.#generation(name, FIRST)),
      unlessCorrupt(this.#generation(second, INCOMPLETE)),
    ])
    if (own === undefined || other === undefined) {
      const [damaged, sound, generation] = own === undefined ? [name, second, other] : [second, name, own]
      // Without a whole table, calls are refused because of the damage.
      const isWhole = (generation ?? MISSING) >= FIRST && !(await this.#options.doubtful.has(sound))
      return isWhole ? this.#goOnWithout(damaged, sound) : { leader: damaged, follower: undefined }
    }
    const [leader, follower] = own >= other ? [name, second] : [second, name]
    if (Math.max(own, other) < FIRST) return { leader, follower: undefined } // There is no such table yet.
    const twins =
      own === other ? { leader, follower } : await this.#align({ leader, follower }, Math.max(own, other))
    if (isPair(twins)) for (const table of [leader, follower]) await this.#options.doubtful.remove(table)
    return twins
  }

  /** The generations tell which one lacks changes only while both can be read. */
  async #goOnWithout(damaged: string, sound: string): Promise<Twins> {
    await this.#options.doubtful.add(damaged)
    return this.#goOnAlone(sound)
  }

  async #goOnAlone(leader: string): Promise<Twins> {
    // Random, so that two tables that were alone one after the other are not taken for equal.
    const more = 1 + this.#options.random.bytes(4).readUInt32BE()
    await this.#setGeneration(leader, (await this.#generation(leader, FIRST)) + more)
    return { leader, follower: undefined }
  }

  /** Gives the follower what it lacks. If that fails, for example on a full volume, the next start does it. */
  async #align(twins: Pair, generation: number): Promise<Twins> {
    const { leader, follower } = twins
    try {
      await this.#segments.createTable(follower)
      await this.#setGeneration(follower, INCOMPLETE)
      for (const table of [leader, follower])
        for await (const entries of pagesOf(this.#segments, table)) await this.copy(twins, keysOf(entries))
      await this.#setGeneration(follower, generation)
      return twins
    } catch (error) {
      if (isSegmentError(error, 'closed')) throw error
      return { leader, follower: undefined }
    }
  }

  /** Copies what the leader has for these keys, and resolves with it. */
  async copy(
    { leader, follower }: Pair,
    keys: readonly Buffer[],
  ): Promise<readonly (TableEntry | undefined)[]> {
    for (;;) {
      // In this order: otherwise a concurrent call may have copied something newer in between.
      const old = await this.#segments.readTable(follower, keys)
      const now = await this.#segments.readTable(leader, keys)
      const changes = keys.map(
        (key, i): Change => ({
          key,
          value: now[i]?.value,
          condition: old[i]?.version ?? 'absent',
        }),
      )
      const others = changes.filter(
        ({ value }, i) => value === undefined || old[i]?.value.equals(value) !== true,
      )
      if (await this.#replace(follower, others)) return now
    }
  }

  /** Resolves with false if an entry has another version: then somebody else has changed it, and perhaps to something newer. */
  async #replace(table: string, changes: readonly Change[]): Promise<boolean> {
    const updates = changes.flatMap(({ key, value, condition }) =>
      value === undefined ? [] : [{ key, value, condition }],
    )
    const removals = changes.filter(({ value, condition }) => value === undefined && condition !== 'absent')
    for (const { key } of changes) this.#versions.delete(versionKey(table, key))
    try {
      const versions = updates.length > 0 ? await this.#segments.updateTable(table, updates) : []
      if (removals.length > 0) await this.#segments.removeFromTable(table, removals)
      for (const [i, { key }] of updates.entries()) this.#versions.set(versionKey(table, key), versions[i]!)
      return true
    } catch (error) {
      if (!AGAIN.some((code) => isSegmentError(error, code))) throw error
      return false
    }
  }

  async #generation(table: string, unset: number): Promise<number> {
    const found = this.#segments.attribute(table, GENERATION)
    return Number((await unlessMissing(found.then((value) => value ?? unset))) ?? MISSING)
  }

  async #setGeneration(table: string, value: number): Promise<void> {
    let isSet = false
    while (!isSet) {
      const expected = await this.#segments.attribute(table, GENERATION)
      const update = { attributeId: GENERATION, value, expected }
      isSet = expected === value || (await untilKnown(() => this.#segments.updateAttribute(table, update)))
    }
  }
}

/** The first of the spare tables that lies in another container. */
export function secondCopyOf(table: string, containers: number): string {
  const [, ...spares] = withFallbacks(table)
  const home = containerOf(table, containers)
  return spares.find((spare) => containerOf(spare, containers) !== home) ?? spares[0]!
}

const AGAIN = ['unknown-outcome', 'bad-key-version', 'no-such-key'] as const

function versionKey(table: string, key: Buffer): string {
  return `${table} ${key.toString('latin1')}`
}

function isPair(twins: Twins): twins is Pair {
  return twins.follower !== undefined
}

function keysOf(entries: readonly { readonly key: Buffer }[]): readonly Buffer[] {
  return entries.map(({ key }) => key)
}
