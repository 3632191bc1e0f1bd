/** The state of one run, which all actions share. */
import { fail } from 'node:assert/strict'
import { isMillraceError } from '../../client/errors.ts'
import type { SimRandom } from '../../testing/sim/sim-random.ts'
import type { World } from '../../testing/sim/world.ts'
import type { Standby } from '../mirrors/sim-sites.ts'
import type { Feature } from './features.ts'
import { Ledger } from './ledger.ts'
import type { Copy, Feed, Progress, View, Written } from './model.ts'
import { Site } from './site.ts'

export const HOUR_MS = 3_600_000
export const DAY_MS: number = 24 * HOUR_MS
/** The longest `notBefore`. It is beyond some maximums of retention. */
export const DELAY_MS_MAX: number = 2 * HOUR_MS
/** Long enough for one round of retention and compaction. */
export const CLEANING_MS = 16_000
/** The set of all feeds that are not aliases. */
export const SET = 'all'
export const SET_TAGS: Readonly<Record<string, string>> = { set: SET }
/** Whatever the product does by itself, it does within this time. */
const PATIENCE_MS = 120_000

/** One thing that a user or a failure does. It keeps the model up to date. */
export interface Action {
  readonly needs: readonly Feature[]
  /** How often it is chosen, relative to the others. */
  readonly weight: number
  /** Whether it is possible now. Default: always. */
  when?(run: Run, feed: Feed): boolean
  /** Takes all its choices from `random`, so that they do not depend on the product's timing. */
  play(run: Run, feed: Feed, random: SimRandom): Promise<void>
}

export type Actions = Readonly<Record<string, Action>>

export interface Group {
  readonly name: string
  readonly view: View
  /** A stream, an alias or a set. */
  readonly reads: string
  readonly feeds: readonly Feed[]
  /** The site at which it stays through promotions. Without one, it moves with the writers. */
  readonly home: Site | undefined
  readonly keeps: 'unread' | undefined
  progress: Progress
}

/** A queue, or a group that runs `process()`. */
export interface Work {
  readonly kind: 'queues' | 'process'
  readonly name: string
  readonly feed: Feed
  /** `Run.promotions` at its start. */
  readonly promotions: number
  readonly ordered: boolean
  readonly attempts: number
  readonly leaseMs: number
  /** The jobs that may have failed. As dead letters, they leave their key's order. */
  readonly failed: Set<number>
  readonly progress: Progress
  /** How many outputs of `process()` came from another site, and how many there were at the last visit. */
  outputs: { readonly inherited: number; readonly seen: number }
}

/** A write with an idempotency key, which the application may repeat. */
export interface KeyedWrite {
  readonly feed: Feed
  readonly record: Written
  /** Where it was sent first. */
  readonly site: Site
  readonly send: (site: Site) => Promise<void>
}

export type Shape = Pick<Feed, 'streams' | 'partitions' | 'isSealed'>

/** The model's part of a backup, or of a standby that has fallen behind. */
export interface Backup {
  readonly standby?: Standby
  /** A stream that moves to the other site before the first restore. */
  readonly oldSource: string | undefined
  readonly site: Site
  readonly wasPrimary: boolean
  /** Those of `Run`, at the backup. */
  readonly promotions: number
  readonly mirrorsCreated: number
  /** How often it was restored. */
  restores: number
  readonly shapes: ReadonlyMap<Feed, Shape>
  readonly atMs: number
  readonly users: Site['users']
  readonly copies: ReadonlyMap<Feed, Copy>
  readonly groups: ReadonlyMap<Group, Progress>
  readonly work: readonly Work[]
}

export class Run {
  readonly world: World
  readonly features: ReadonlySet<Feature>
  readonly sites: readonly Site[]
  readonly feeds: Feed[] = []
  /** How often each action and each effect has happened. */
  readonly counts: Map<string, number> = new Map()
  readonly log: string[] = []
  /** What the end of the run checks once more. */
  readonly laterChecks: (() => Promise<void>)[] = []
  readonly ledger: Ledger = new Ledger()
  /** The feeds whose source may have deleted something since their mirror last caught up. */
  readonly mayHaveGap: Set<Feed> = new Set()
  /** A site was restored from before it added the other, so no store continues its holds there. */
  hasAbandonedHolds = false
  groups: Group[] = []
  keyedWrites: KeyedWrite[] = []
  work: Map<Work['kind'], Work> = new Map()
  /** How often the writers have moved to the other site. */
  promotions = 0
  mirrorsCreated = 0
  /** How often processes were stopped. */
  suspensions = 0
  /** The site that takes the writes. */
  primary: Site
  /** The newest backup. */
  backup: Backup | undefined
  #lastId = 0

  constructor(world: World, features: ReadonlySet<Feature>) {
    this.world = world
    this.features = features
    const random = world.random.fork('sites')
    const names = this.has('mirrors') ? ['eu', 'us'] : ['eu']
    const cluster = random.pick(names)
    this.sites = names.map((name) => {
      const isCluster = this.has('cluster') && name === cluster
      return new Site(world, name, {
        isCluster,
        database: isCluster && this.has('database') ? `postgres://${name}/app` : undefined,
        hasBucket: isCluster && this.has('a bucket beside the database'),
        keepsClient: this.has('connected clients') || (isCluster && this.has('rollbacks')),
        defaultKind: this.has('a plain default') ? 'plain' : 'metadata',
        capacity: this.has('forbidden cuts') ? 100e6 : undefined,
        hasArchive: this.has('archive'),
        hasUsers: isCluster && this.has('users'),
        containers: random.between(2, 3),
      })
    })
    this.primary = this.sites[0]!
  }

  get secondary(): Site {
    return this.sites.find((site) => site !== this.primary) ?? fail('There is only one site')
  }

  get isMirrored(): boolean {
    return this.feeds.every(({ copies }) => copies.size > 1)
  }

  /** The true date. */
  get dateMs(): number {
    return this.world.node('watchdog').host.clock.now()
  }

  hasOrderedQueue(feed: Feed): boolean {
    const queue = this.work.get('queues')
    return queue?.feed === feed && queue.ordered && queue.promotions === this.promotions
  }

  has(feature: Feature): boolean {
    return this.features.has(feature)
  }

  sitesOf(feed: Feed): Site[] {
    return this.sites.filter(({ name }) => feed.copies.has(name))
  }

  get lastId(): number {
    return this.#lastId
  }

  nextId(): number {
    return ++this.#lastId
  }

  count(what: string): void {
    this.counts.set(what, (this.counts.get(what) ?? 0) + 1)
  }

  /** Adds a line to what a failure prints. */
  note(text: string): void {
    this.log.push(`${(this.world.nowMs / 1000).toFixed(1).padStart(9)} s  ${text}`)
  }

  /** The processes run for only a few seconds of it, so a day is cheap. That gives them two rounds of cleaning. */
  async passTime(ms: number): Promise<void> {
    if (ms > CLEANING_MS) this.note(`  ${ms / HOUR_MS} hours pass`)
    for (const suspendedMs of [ms, CLEANING_MS]) {
      await this.suspend(suspendedMs)
      await this.world.sleep(1500)
    }
  }

  /** Stops every process, while the clocks run on. */
  async suspend(ms: number): Promise<void> {
    const { world } = this
    this.suspensions++
    // A value behind an open transaction arrives only afterwards.
    for (const { records } of this.feeds)
      for (const record of records.values()) if (record.settledMs > world.nowMs) record.settledMs += ms
    for (const node of world.nodes) node.pause()
    await world.sleep(ms)
    for (const node of world.nodes) node.resume()
  }

  /** Polls until there is no problem any more. Fails with the last one, unless `progressOf` has grown meanwhile. */
  async eventually(
    problemOf: () => Promise<string | undefined>,
    progressOf = (): number => 0,
  ): Promise<void> {
    const endMs = this.world.nowMs + PATIENCE_MS
    const progress = progressOf()
    for (let pauseMs = 100; ; pauseMs *= 1.5) {
      const problem = await problemOf()
      if (problem === undefined) return
      if (this.world.nowMs > endMs)
        return progressOf() > progress ? this.eventually(problemOf, progressOf) : fail(problem)
      await this.world.sleep(pauseMs)
    }
  }

  /** Repeats a command that a crash has interrupted, as an operator does. */
  async retry<T>(command: () => Promise<T>): Promise<T> {
    let result!: T
    await this.eventually(async () => {
      try {
        result = await command()
        return undefined
      } catch (error) {
        if (!isMillraceError(error) || !['unavailable', 'unknown-outcome'].includes(error.code)) throw error
        return `stuck: ${error.message}`
      }
    })
    return result
  }

  /** With `crashes`, a server sometimes crashes during the work, about `meanMs` after its start. */
  async withCrash<T>(random: SimRandom, meanMs: number, work: () => Promise<T>): Promise<T> {
    const own = random.fork('crash')
    const crash = async (site: Site): Promise<void> => {
      await this.world.sleep(own.exponential(meanMs))
      this.note(`  ${site.name} crashes`)
      await site.crash(own.integer(3000))
      this.count('crash during an action')
    }
    const crashing = this.has('crashes') && own.chance(0.25) ? crash(own.pick(this.sites)) : undefined
    return (await Promise.all([work(), crashing]))[0]
  }
}
