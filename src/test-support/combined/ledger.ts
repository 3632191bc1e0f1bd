/**
 * What the application was promised: a group with `keeps` and a queue get every acknowledged record, or learn that they have not.
 * The ledger hears only what public calls return, and never forgets it. A restore is one more entry. Like the model, the ledger
 * shares no code with the product.
 */
import { fail } from 'node:assert/strict'
import { JobIds } from './job-ids.ts'
import type { Deleter, Feed, Written } from './model.ts'
import { Positions } from './positions.ts'

/** The deleters that wait for groups and queues, from "What deletes events" in the guide. All others report what they take. */
const WAITING: readonly Deleter[] = ['retention by age', 'retention by size', 'retention.bytes']

/** The promise to one group or queue, about one feed at one site. The sets hold ids. */
export class Account {
  readonly holder: 'group' | 'queue'
  readonly name: string
  readonly feed: Feed
  site: string
  readonly openedMs: number
  /** The application has sent an acknowledgement, or the record could be gone before the promise began. */
  readonly settled: Set<number>
  /** The application has cancelled their key after it wrote them. */
  readonly cancelled: Set<number> = new Set()
  /** Seen in the dead-letter stream, and when that was last. */
  readonly deadLetters: Map<number, number> = new Map()
  /** The dead letters at a forced promotion. Their jobs may run once as repeats, and once more after a redrive. */
  readonly repeatable: Set<number> = new Set()
  /** How many gaps the group's readers have reported, as errors or diagnostics. */
  reports = 0
  isClosed = false

  constructor(terms: Pick<Account, 'holder' | 'name' | 'feed' | 'site' | 'openedMs'>) {
    const { feed, site, holder, openedMs } = terms
    this.holder = holder
    this.name = terms.name
    this.feed = feed
    this.site = site
    this.openedMs = openedMs
    feed.expire(openedMs)
    const { released, hidden } = feed.at(site)
    this.settled = new Set(holder === 'queue' ? [...released, ...hidden] : released)
  }

  /** The acknowledged records that the holder has yet to get. A tombstone is not a job. */
  outstanding(): Written[] {
    const { feed } = this
    const { owed } = feed.at(this.site)
    return [...feed.records.values()].filter(
      (record) =>
        record.outcome.status === 'committed' &&
        owed.has(record.id) &&
        !this.settled.has(record.id) &&
        !this.cancelled.has(record.id) &&
        !this.deadLetters.has(record.id) &&
        !(this.holder === 'queue' ? record.isTombstone : feed.mayBeCompacted(record, Infinity)),
    )
  }

  /** Those of `outstanding` that no deleter may take. */
  needed(): Written[] {
    return this.outstanding().filter(({ id }) => this.#deletersOf(id).every((one) => WAITING.includes(one)))
  }

  /** Compares a whole read of the feed with the promise. `count` gets the cells of the guide's table that have applied. */
  problemWith(present: ReadonlySet<number>, count: (cell: string) => void): string | undefined {
    const { feed, holder } = this
    for (const { id } of this.outstanding())
      for (const deleter of this.#deletersOf(id))
        if (present.has(id) === WAITING.includes(deleter))
          count(`${deleter} ${present.has(id) ? 'waits for' : 'takes from'} a ${holder}`)
    const missing = this.needed().filter(({ id }) => !present.has(id))
    return missing.length === 0
      ? undefined
      : `deleted: ${this.name} at ${this.site} still needs ${feed.list(missing)}`
  }

  /**
   * The rule on jobs: each acknowledged job is finished, pending, cancelled, a dead letter or counted as lost. Call it after a read of the
   * dead letters that followed `counts`, because a job leaves the queue only once its letter is written.
   */
  problemWithJobs(counts: { pending: number; lost: number }): string | undefined {
    const [needed, outstanding] = [this.needed(), this.outstanding()]
    if (needed.length <= counts.pending && outstanding.length <= counts.pending + counts.lost)
      return undefined
    return `uncounted: ${this.name} owes ${this.feed.list(outstanding)}, and counts ${JSON.stringify(counts)}`
  }

  /** Takes a whole read of the dead-letter stream. Nobody has given that a retention. */
  noteDeadLetters(ids: ReadonlySet<number>, nowMs: number, rolledBackMs: number): void {
    for (const [id, seenMs] of this.deadLetters)
      if (!ids.has(id) && seenMs > rolledBackMs) fail(`deleted: the dead letter of ${this.feed.show(id)}`)
    for (const id of ids) this.deadLetters.set(id, nowMs)
  }

  /**
   * A promotion carries a queue's promise to the other site. The mirror's retention has had to wait for the queue, but only for
   * records from after the queue's start and the last restore. A planned promotion has checked all others.
   */
  moveTo(
    site: string,
    { isExact, nowMs, rolledBackMs }: { isExact: boolean; nowMs: number; rolledBackMs: number },
  ): void {
    const { feed } = this
    feed.expire(nowMs)
    const isTaken = (id: number): boolean => this.#deletersOf(id).some((one) => !WAITING.includes(one))
    for (const id of feed.records.keys()) if (isTaken(id)) this.settled.add(id)
    this.site = site
    for (const { id, sentMs } of isExact ? [] : feed.records.values())
      if (isTaken(id) || (feed.at(site).released.has(id) && sentMs <= Math.max(this.openedMs, rolledBackMs)))
        this.settled.add(id)
  }

  /** After a forced promotion, the queue owes each job again whose dead letter has not arrived. */
  keepDeadLetters(arrived: ReadonlySet<number>): void {
    for (const id of this.deadLetters.keys()) if (!arrived.has(id)) this.deadLetters.delete(id)
    for (const id of arrived) this.repeatable.add(id)
  }

  #deletersOf(id: number): Deleter[] {
    return [...(this.feed.at(this.site).deleters.get(id) ?? [])]
  }
}

/** A stream remembers a key for 24 hours. */
export const KEY_KEPT_MS: number = 23 * 3_600_000

/** The rule on idempotency keys: a repeated write is stored exactly if the stream lacks it. */
class Payments {
  /** When each was first sent. Its index is its id. */
  readonly #sentMs: number[] = []
  /** A forced promotion may have lost the keys of the ids below this, until they are repeated. */
  #doubtful = 0

  /** The recent ids, and two new ones. */
  next(nowMs: number): number[] {
    this.#sentMs.push(nowMs, nowMs)
    return [...this.#sentMs.keys()].slice(-8)
  }

  declareOutage(): void {
    this.#doubtful = this.#sentMs.length
  }

  /** Takes whole reads from before and after the writes. */
  check(
    ids: readonly number[],
    { before, after, nowMs }: { before: number[]; after: number[]; nowMs: number },
  ): void {
    for (const id of ids) {
      if (!after.includes(id)) fail(`suppressed: payment ${id} was acknowledged, and is not stored`)
      const isRemembered =
        before.includes(id) && id >= this.#doubtful && nowMs - this.#sentMs[id]! < KEY_KEPT_MS
      if (isRemembered && after.includes(id, before.length)) fail(`duplicate: payment ${id} is stored again`)
    }
    this.#doubtful = 0
  }
}

/** A shared state is the list of its acknowledged changes. Only a declared loss takes some from its end. */
class StateChanges {
  #known: readonly number[] = []
  #atRisk = 0

  mayLose(count: number): void {
    this.#atRisk += count
  }

  /** A change is the time at which it was made. */
  mayLoseSince(ms: number): void {
    this.mayLose(this.#known.filter((change) => change >= Math.floor(ms)).length)
  }

  /** Takes the state after one more change. */
  check(state: readonly number[]): void {
    const kept = state.slice(0, -1)
    if (
      kept.length < this.#known.length - this.#atRisk ||
      kept.some((change, at) => change !== this.#known[at])
    )
      fail(`lost: the state was ${this.#known.join()}, and is ${kept.join()}`)
    this.#known = state
    this.#atRisk = 0
  }
}

/** A schedule may skip ticks only if it is later than this. */
const LATE_SECONDS_MAX = 10

/** The rules on `ingest()` and `schedule()`. The source of the rows is outside the store, so nothing rolls it back. */
class Relays {
  /** The source has the numbers below this. */
  rows = 0
  #mayConflict = false

  /** The output was promoted or deleted. */
  declareChange(): void {
    this.#mayConflict = true
  }

  noteConflict(): void {
    if (!this.#mayConflict) fail('refused: a relay has a conflict, but its output has not changed')
    this.#mayConflict = false
  }

  /** Takes a whole read after a relay has reached the end of the source. */
  checkRows(stored: readonly number[]): void {
    if (stored.length !== this.rows || stored.some((row, at) => row !== at))
      fail(`inexact: the source has ${this.rows} rows, and the stream has ${stored.join()}`)
    this.#mayConflict = false
  }

  /** Takes a whole read of a schedule for each second. It has run without a promotion since `fromSecond`. */
  checkTicks(
    ticks: readonly number[],
    { fromSecond, nowSecond }: { fromSecond: number; nowSecond: number },
  ): void {
    for (const [at, tick] of ticks.entries()) {
      const before = ticks[at - 1] ?? 0
      if (tick <= before) fail(`duplicate: tick ${tick} follows ${before}`)
      if (tick > nowSecond) fail(`early: tick ${tick} is stored at ${nowSecond}`)
      if (before >= fromSecond && tick > before + 1 && tick <= before + LATE_SECONDS_MAX)
        fail(`skipped: tick ${tick} follows ${before}`)
    }
  }
}

export class Ledger {
  readonly relays: Relays = new Relays()
  readonly payments: Payments = new Payments()
  readonly state: StateChanges = new StateChanges()
  /** The time of the last restore. */
  rolledBackMs = -1
  readonly positions: Positions = new Positions()
  readonly jobIds: JobIds = new JobIds()
  readonly #accounts: Account[] = []

  /** Call when the holder exists. Returns its account if that is open already. */
  open(terms: ConstructorParameters<typeof Account>[0]): Account {
    const known = this.of(terms.feed, terms.site).find(({ name }) => name === terms.name)
    if (known !== undefined) return known
    const account = new Account(terms)
    this.#accounts.push(account)
    return account
  }

  of(feed: Feed, site: string): Account[] {
    return this.#accounts.filter((one) => !one.isClosed && one.feed === feed && one.site === site)
  }

  /** For a promotion, and for the deletion of a holder or its stream. */
  close(isEnded: (account: Account) => boolean): void {
    for (const account of this.#accounts) account.isClosed ||= isEnded(account)
  }

  /** The operator has restored a backup, which lacks the later holders and dead letters. */
  declareRollback(site: string, { backupMs, nowMs }: { backupMs: number; nowMs: number }): void {
    this.rolledBackMs = nowMs
    this.jobIds.declareRollback(backupMs)
    this.state.mayLoseSince(backupMs)
    this.close((one) => one.site === site && one.openedMs >= backupMs)
  }
}
