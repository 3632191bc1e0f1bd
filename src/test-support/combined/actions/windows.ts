/** Workers of `windows()` run during all actions. Between the actions, a supervisor replaces them and follows the advice of errors. */
import { rejects } from 'node:assert/strict'
import { isMillraceError } from '../../../client/errors.ts'
import type { Group } from '../../../client/group-handle.ts'
import type { Store } from '../../../client/store.ts'
import type { Stream } from '../../../client/stream.ts'
import type { SimRandom } from '../../../testing/sim/sim-random.ts'
import type { SimNode } from '../../../testing/sim/world.ts'
import { interruptStep } from '../../harness/steps.ts'
import { valuesOf } from '../../harness/values.ts'
import type { Value } from '../../kafka/history.ts'
import { awaitMirror } from '../checks.ts'
import type { Copy, Feed } from '../model.ts'
import { type Actions, DAY_MS, type Run, SET } from '../run.ts'
import { idOf, scoped, type Site } from '../site.ts'
import { keyOf, lastEndOf, type Result, SIZE_MS, WindowsAccount } from '../windows.ts'
import { write } from './writes.ts'

const WORKERS_MAX = 3
const AHEAD_MS = 100_000
/** The errors of the writers' clocks. */
const SKEWS_MS = [...Array<number>(12).fill(0), -1500, -1500, -30_000, AHEAD_MS, 400 * DAY_MS, Number.NaN]
/** By then, the windows of all records have ended. */
const CLOSED_MS = 2 * AHEAD_MS
const RESET_BACK_MS = 300_000

/** The group that moves with the writers, and the one that reads a mirror. */
type Groups = Partial<Record<'moving' | 'mirrored', Totals>>

const GROUPS = new WeakMap<Run, Groups>()

export function totalsOf(run: Run): Groups {
  if (!GROUPS.has(run)) GROUPS.set(run, {})
  return GROUPS.get(run)!
}

export const WINDOWS: Actions = {
  'write for some windows': {
    needs: ['windows'],
    weight: 5,
    when: (_, feed) => !feed.isSealed,
    async play(run, feed, random) {
      const { primary, world } = run
      const isCut = run.isMirrored && run.has('outages') && random.fork('cut').chance(0.5)
      await write(run, feed, random.fork('first'), { rounds: 1 })
      if (isCut)
        await world.sleep(500).then(() => world.network.partition(primary.machines, run.secondary.machines))
      await run.withCrash(random, 4000, () => write(run, feed, random, { rounds: 8, pauseMs: 1200 }))
      if (!isCut) return
      world.network.heal()
      await awaitMirror(run, feed)
    },
  },

  'wait for the windows': {
    needs: ['windows'],
    weight: 2,
    async play(run) {
      await run.passTime(CLOSED_MS)
      await totalsOf(run).moving!.awaitResults()
    },
  },
}

/** Call after each action. */
export async function superviseWindows(run: Run, random: SimRandom): Promise<void> {
  const totals = totalsOf(run)
  if (totals.mirrored?.hasLostMirror) {
    totals.mirrored.killAll()
    delete totals.mirrored
  }
  totals.moving ??= await Totals.start(run, run.primary, random.fork('moving'))
  if (run.isMirrored) totals.mirrored ??= await Totals.start(run, run.secondary, random.fork('mirrored'))
  await totals.moving.followWriters()
  for (const [name, one] of Object.entries(totals)) await one.supervise(random.fork(`workers of ${name}`))
}

/** Call when the mirrors have caught up. */
export async function finishWindows(run: Run): Promise<void> {
  if (!run.has('windows')) return
  await superviseWindows(run, run.world.random.fork('last windows'))
  await run.passTime(CLOSED_MS)
  for (const one of Object.values(totalsOf(run))) {
    await one.awaitResults()
    one.killAll()
  }
}

interface Worker {
  readonly node: SimNode
  /** Set when its call has ended. */
  end?: { readonly error?: unknown }
}

/** One group, whose windows list the ids of their records. */
export class Totals {
  /** Has all results, in one segment. */
  readonly output: string
  readonly #run: Run
  readonly #name: string
  readonly #reads: string
  readonly #feeds: readonly Feed[]
  readonly #graceMs: number
  readonly #account: WindowsAccount
  readonly #copies: readonly Copy[]
  readonly #workers = new Set<Worker>()
  #site: Site
  #promotions: number
  #joined = 0
  #restoredStream: 'never' | 'now' | 'earlier' = 'never'
  #wasRolledBack = false

  private constructor(run: Run, site: Site, random: SimRandom) {
    const feed = random.pick(run.feeds)
    const readsSet = run.has('sets') && !feed.isAlias && random.chance(0.6)
    this.#run = run
    this.#site = site
    this.#promotions = run.promotions
    this.#name = `windows-${run.log.length}`
    this.output = `${this.#name}-out`
    this.#reads = readsSet ? SET : feed.name
    this.#feeds = readsSet ? run.feeds.filter(({ isAlias }) => !isAlias) : [feed]
    this.#copies = this.#feeds.map((one) => one.at(site.name))
    this.#graceMs = random.pick([1000, 1000, 8000])
    this.#account = new WindowsAccount({
      name: this.#name,
      feeds: this.#feeds,
      site: () => this.#site.name,
      readsMirror: site !== run.primary,
      graceMs: this.#graceMs,
      startMs: run.dateMs - run.world.nowMs,
      nowMs: () => run.world.nowMs,
      skewOf: (id) => random.fork(`skew ${id}`).pick(SKEWS_MS),
    })
  }

  static async start(run: Run, site: Site, random: SimRandom): Promise<Totals> {
    const totals = new Totals(run, site, random)
    run.note(`  ${totals.#name} reads ${totals.#reads} at ${site.name}, with ${totals.#graceMs} ms of grace`)
    await run.retry(() => site.stream(totals.output).create({ scaling: { segments: 1 }, retention: null }))
    await run.retry(() => totals.#groupIn(site.store).create())
    // A stream that was promoted before needs this.
    await run.retry(() => totals.#groupIn(site.store).reset('head'))
    await run.retry(() => totals.#count(site.store, 'tail'))
    return totals
  }

  /** For a group at a mirror: whether that was promoted, replaced or restored. */
  get hasLostMirror(): boolean {
    const isReplaced = this.#feeds.some((feed, nth) => feed.at(this.#site.name) !== this.#copies[nth])
    return isReplaced || this.#promotions !== this.#run.promotions
  }

  declareRestoreOf(feed: Feed): void {
    if (this.#feeds.includes(feed)) this.#restoredStream = 'now'
  }

  /** The workers stay connected, unless the restore may take back results that they skip. */
  beforeRollback(): void {
    this.#wasRolledBack = true
    if (this.#restoredStream !== 'never') this.killAll()
  }

  /** After a promotion or a stream restore, `windows()` must refuse, and say how to continue. */
  async followWriters(): Promise<void> {
    const run = this.#run
    const wasSealed = this.#restoredStream === 'now'
    if (!wasSealed && this.#promotions === run.promotions) return
    run.note(`  ${this.#name} is reset at ${run.primary.name}`)
    this.killAll()
    if (this.#site !== run.primary) this.#account.leaveSite()
    this.#site = run.primary
    this.#promotions = run.promotions
    if (wasSealed) this.#restoredStream = 'earlier'
    const { store } = this.#site
    const count = (): Promise<void> => run.retry(() => this.#count(store, 'tail'))
    await rejects(count(), { code: 'conflict', message: /five minutes before it/ })
    const start = lastEndOf(await this.#results(store)) - SIZE_MS
    await run.retry(() =>
      this.#groupIn(store).reset(start === -Infinity ? 'head' : new Date(start - RESET_BACK_MS)),
    )
    await this.#outputIn(store).write({ kind: 'reset', lastId: run.lastId, wasSealed })
    await count()
    run.count(`windows continue after a ${wasSealed ? 'stream restore' : 'promotion'}`)
  }

  /** The group may have no worker during the next action. */
  async supervise(random: SimRandom): Promise<void> {
    this.#removeEnded()
    if (random.chance(0.3)) this.#account.check(await this.#results(this.#site.store))
    if (random.chance(0.1)) return this.killAll()
    if (this.#workers.size > 0 && random.chance(0.15)) this.#kill(random.pick([...this.#workers]))
    if (this.#workers.size < random.between(1, WORKERS_MAX))
      this.#join(random.chance(0.4) ? random : undefined)
  }

  /** Call when all windows have ended. */
  async awaitResults(): Promise<void> {
    const [run, site] = [this.#run, this.#site]
    await run.eventually(async () => {
      this.#removeEnded()
      if (this.#workers.size === 0) this.#join(undefined)
      const found = await Promise.all(this.#feeds.map(({ name }) => site.read(name, 'stream')))
      const due = found.flat().map(({ id }) => id)
      const partial = async (): Promise<number> => (await this.#groupIn(site.store).lag()).uncounted!.partial
      return this.#account.problemWith(await this.#results(site.store), due, partial)
    })
    for (const result of await this.#results(site.store)) {
      if (result.kind === 'uncounted') run.count(`an event is uncounted as ${result.reason}`)
      if (result.kind !== 'window') continue
      if (site !== run.primary) run.count('windows count a mirror')
      if (this.#reads === SET) run.count('windows count a set')
      if (this.#feeds[0]!.streams.length > 1) run.count('windows count an alias')
      if (this.#wasRolledBack) run.count('windows continue after a restore')
      if (result.ids.some((id) => this.#account.recordOf(id).protocol === 'kafka'))
        run.count("windows count Kafka's records")
    }
  }

  killAll(): void {
    for (const worker of this.#workers) this.#kill(worker)
  }

  #kill(worker: Worker): void {
    this.#run.note(`  ${worker.node.name} is killed`)
    this.#workers.delete(worker)
    worker.node.crash()
  }

  #removeEnded(): void {
    for (const worker of this.#workers) {
      if (worker.end === undefined) continue
      const { error } = worker.end
      const expected = ['unavailable', ...(this.#run.has('quotas') ? ['quota-exceeded'] : [])]
      if (error !== undefined && !(isMillraceError(error) && expected.includes(error.code))) throw error
      this.#kill(worker)
    }
  }

  /** With `doom`, the worker dies at one of its first commit points. */
  #join(doom: SimRandom | undefined): void {
    const run = this.#run
    const worker: Worker = { node: run.world.node(`${this.#name}-${++this.#joined}`) }
    const store = this.#site.clientOn(worker.node.host)
    const dieAfter = (commits: number, when: 'before' | 'after'): void =>
      interruptStep(store, when, async () => {
        if (commits > 0) return dieAfter(commits - 1, when)
        this.#kill(worker)
        run.count('a worker of windows dies at a commit point')
        return new Promise(() => undefined)
      })
    run.note(`  ${worker.node.name} joins`)
    this.#workers.add(worker)
    if (doom !== undefined) dieAfter(doom.integer(8), doom.pick(['before', 'after'] as const))
    this.#count(store, undefined).then(
      () => {
        worker.end = {}
      },
      (error: unknown) => {
        run.note(`  ${worker.node.name} ends: ${String(error)}`)
        worker.end = { error }
      },
    )
  }

  async #count(store: Store, until: 'tail' | undefined): Promise<void> {
    try {
      await this.#countOnce(store, until)
    } catch (error) {
      if (!isMillraceError(error) || !error.message.includes('leave out resumeAt')) throw error
      this.#account.mayBePartial = true
      await this.#countOnce(store, until)
    }
  }

  async #countOnce(store: Store, until: 'tail' | undefined): Promise<void> {
    const output = this.#outputIn(store)
    const results = await this.#results(store)
    const earlier = results.slice(0, results.findLastIndex(({ kind }) => kind === 'reset') + 1)
    const isKnown = (key: string, end: number): boolean =>
      earlier.some((one) => one.kind === 'window' && (one.end > end || (one.end === end && one.key === key)))
    const counted = new Set(earlier.flatMap((one) => ('ids' in one ? one.ids : [])))
    const resumeMs = this.#account.mayBePartial ? -Infinity : lastEndOf(earlier) - SIZE_MS
    await this.#groupIn(store).windows<readonly number[]>({
      sizeMs: SIZE_MS,
      graceMs: this.#graceMs,
      resumeAt: resumeMs === -Infinity ? undefined : new Date(resumeMs),
      tombstones: true,
      onMissed: 'skip',
      key: (event) => keyOf(idOf(event)),
      initial: [],
      add: (ids, event) => [...ids, idOf(event)],
      onClose({ key, end, value: ids }, step) {
        if (!isKnown(key, +end)) return step.write(output, { kind: 'window', key, end: +end, ids })
        const gained = ids.filter((id) => !counted.has(id))
        if (+end === lastEndOf(earlier) && gained.length > 0)
          step.write(output, { kind: 'gained', key, end: +end, ids: gained })
      },
      onUncounted: (event, step, reason) =>
        step.write(output, { kind: 'uncounted', id: idOf(event), reason }),
      until,
    })
  }

  #results(store: Store): Promise<Result[]> {
    return valuesOf(this.#outputIn(store).read({ until: 'tail' }))
  }

  #outputIn(store: Store): Stream<Result> {
    return store.stream<Result>(scoped(this.output), { key: () => 'all', create: false })
  }

  #groupIn(store: Store): Group<Value> {
    const name = scoped(this.#reads)
    const time = ({ id }: Value): Date => new Date(this.#account.timeOf(id))
    const source =
      this.#reads === SET
        ? store.set<Value>(name, { time })
        : store.stream<Value>(name, { time, create: false })
    return source.group(this.#name)
  }
}
