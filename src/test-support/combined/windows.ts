/** What `group.windows()` promises about its output. Like the model, this file shares no code with the product. */
import { fail } from 'node:assert/strict'
import { type Feed, metadataOf, type Written } from './model.ts'

export const SIZE_MS = 4000
const FUTURE_MS = 300_000
/** The longest that a write takes if nothing in the store delays it. */
const WRITE_MS = 500

/** An event of the output. All times are dates in milliseconds. */
export type Result =
  | { readonly kind: 'window'; readonly key: string; readonly end: number; readonly ids: readonly number[] }
  /** After a reset, the last window has these records too, so its new result replaces the earlier one. */
  | { readonly kind: 'gained'; readonly key: string; readonly end: number; readonly ids: readonly number[] }
  | { readonly kind: 'uncounted'; readonly id: number; readonly reason: string }
  /** The operator has reset the group, as the error of a promotion or a stream restore advises. */
  | { readonly kind: 'reset'; readonly lastId: number; readonly wasSealed: boolean }

/** A key of the windows is in all segments. */
export function keyOf(id: number): string {
  return String(id % 3)
}

/** The end of the last window. */
export function lastEndOf(results: readonly Result[]): number {
  return results.findLast((result) => result.kind === 'window')?.end ?? -Infinity
}

export interface Terms {
  readonly name: string
  readonly feeds: readonly Feed[]
  readonly site: () => string
  /** A mirror does not know what has delayed the writers at its source. */
  readonly readsMirror: boolean
  readonly graceMs: number
  /** The date at which the simulation began. */
  readonly startMs: number
  /** The time since then. */
  readonly nowMs: () => number
  /** How far a record's time is ahead of its sending. NaN if it has no time. */
  readonly skewOf: (id: number) => number
}

/** The time between two resets. */
interface WindowsRun {
  /** Whether the windows with this end may lack a deleted record. A run then gives them up for all keys. */
  mayGiveUp(end: number): boolean
}

export class WindowsAccount {
  /** Events were deleted before a reset, so the application has left out `resumeAt`. */
  mayBePartial = false
  readonly #terms: Terms
  /** A mirror may keep records that the group's former site has deleted before the group read them. */
  readonly #deletedAtFormerSites = new Set<number>()
  /** The run had started by this time. */
  #firstResultMs: number | undefined

  constructor(terms: Terms) {
    this.#terms = terms
  }

  /** Call before the group moves to another site. */
  leaveSite(): void {
    const { feeds, site } = this.#terms
    for (const feed of feeds) for (const id of feed.at(site()).released) this.#deletedAtFormerSites.add(id)
  }

  timeOf(id: number): number {
    const { startMs, skewOf } = this.#terms
    const record = this.recordOf(id)
    return record.isTombstone ? metadataOf(record).timeMs : Math.floor(startMs + record.sentMs + skewOf(id))
  }

  recordOf(id: number): Written {
    return this.#feedOf(id).records.get(id)!
  }

  /** Takes a whole read of the output. Returns the ids that it has. */
  check(results: readonly Result[]): Set<number> {
    const { name } = this.#terms
    const [taken, counted, closed] = [new Set<number>(), new Set<number>(), new Set<string>()]
    // A reset repeats the calls of `onUncounted`.
    const sinceReset = new Set<number>()
    const lastReset = results.findLastIndex(({ kind }) => kind === 'reset')
    if (results.length > 0) this.#firstResultMs ??= this.#terms.nowMs()
    const runs = this.#runsOf(results)
    let run = runs.shift()!
    let lastEnd = -Infinity
    // The records after this id were written at the group's site, while its run lasted.
    let formerId = this.#terms.readsMirror ? Infinity : 0
    for (const [at, result] of results.entries()) {
      if (result.kind === 'reset') {
        sinceReset.clear()
        formerId = result.lastId
        run = runs.shift()!
        continue
      }
      for (const id of result.kind === 'uncounted' ? [result.id] : result.ids) {
        const { status } = this.recordOf(id).outcome
        // A forced promotion may lose the input of an earlier result.
        if (at > lastReset && (status === 'open' || status === 'aborted'))
          fail(`uncommitted: ${name} got ${this.#show(id)}`)
        if (sinceReset.has(id)) fail(`duplicate: ${name} got ${this.#show(id)} twice`)
        sinceReset.add(id)
        taken.add(id)
      }
      if (result.kind === 'uncounted') {
        const { id, reason } = result
        const due = Number.isNaN(this.timeOf(id)) ? 'no-time' : this.#isFuture(id) ? 'future' : 'late'
        if (reason !== due) fail(`misjudged: ${name} calls ${this.#show(id)} ${reason}`)
        const dueMs = id > formerId ? this.recordOf(id).sentMs + WRITE_MS : Infinity
        if (this.#isInTime(id, dueMs) && !run.mayGiveUp(this.#endOf(id)))
          fail(`late: ${name} has not counted ${this.#show(id)}`)
        continue
      }
      const { key, end, ids } = result
      if (result.kind === 'window' && closed.has(`${key} ${end}`))
        fail(`duplicate: ${name} has closed ${key} at ${end} twice`)
      if (end < lastEnd) fail(`disorder: ${name} has closed ${end} after ${lastEnd}`)
      closed.add(`${key} ${end}`)
      lastEnd = end
      for (const id of ids) {
        if (keyOf(id) !== key || this.#endOf(id) !== end || this.#isFuture(id) || counted.has(id))
          fail(`misplaced: ${name} has ${this.#show(id)} in the window of ${key} at ${end}`)
        counted.add(id)
      }
    }
    return taken
  }

  /**
   * Takes a whole read of the output, and the records of the input whose windows have ended. `partial` asks the group how many
   * windows it has discarded since its last reset.
   */
  async problemWith(
    results: readonly Result[],
    due: readonly number[],
    partial: () => Promise<number>,
  ): Promise<string | undefined> {
    const { name } = this.#terms
    const taken = this.check(results)
    const resets = results.flatMap((result, at) =>
      result.kind === 'reset' ? [{ ...result, lastEnd: lastEndOf(results.slice(0, at)) }] : [],
    )
    // After a reset, the application skips the windows up to its last result. Only a seal closes those before their grace.
    const isSkipped = (id: number): boolean =>
      resets.some(({ lastEnd, lastId, wasSealed }) => {
        const wasDeleted = this.#deletedAtFormerSites.has(id)
        const hasWindow = !Number.isNaN(this.timeOf(id)) && !this.#isFuture(id)
        if (!hasWindow) return wasDeleted && this.#terms.startMs + this.recordOf(id).sentMs < lastEnd
        if (this.#endOf(id) > lastEnd) return false
        return wasDeleted || (this.mayBePartial && !this.#isInTime(id)) || (wasSealed && id > lastId)
      })
    const runs = this.#runsOf(results)
    // A later run does not return to the windows before the last result.
    const wasGivenUp = (end: number): boolean =>
      resets.some(({ lastEnd }, nth) => end < lastEnd && runs[nth]!.mayGiveUp(end))
    const absent = due.filter((id) => !taken.has(id) && !isSkipped(id) && !wasGivenUp(this.#endOf(id)))
    if (absent.length === 0) return undefined
    const missing = absent.filter((id) => !runs.at(-1)!.mayGiveUp(this.#endOf(id)))
    if (missing.length > 0)
      return `unclosed: ${name} has no result for ${missing.length} records, from ${this.#show(missing[0]!)}`
    const discarded = new Set(absent.map((id) => `${keyOf(id)} ${this.#endOf(id)}`)).size
    const reported = await partial()
    return reported >= discarded
      ? undefined
      : `unreported: ${name} counts ${reported} of ${discarded} discarded windows, from ${this.#show(absent[0]!)}`
  }

  /** Splits the results at the resets. */
  #runsOf(results: readonly Result[]): WindowsRun[] {
    const runs: { readonly end: number; readonly ids: readonly number[] }[][] = [[]]
    for (const result of results) {
      if (result.kind === 'reset') runs.push([])
      else if (result.kind !== 'uncounted') runs.at(-1)!.push(result)
    }
    return runs.map((windows) => {
      const partialEnd = this.#partialEnd(new Set(windows.flatMap(({ ids }) => ids)))
      const closed = new Set(windows.map(({ end }) => end))
      return { mayGiveUp: (end) => end <= partialEnd && !closed.has(end) }
    })
  }

  /** The end of the last window that a deleted record may belong to, if a run has not counted it. */
  #partialEnd(counted: ReadonlySet<number>): number {
    const { feeds, site, startMs, nowMs, readsMirror } = this.#terms
    const deleted = [...this.#deletedAtFormerSites, ...feeds.flatMap((feed) => [...feed.at(site()).released])]
    // A mirror does not know when the records arrived that it never had. It only knows that they are older than the run's start.
    const startedMs = readsMirror ? (this.#firstResultMs ?? nowMs()) : -Infinity
    const arrivalsMs = deleted
      .filter((id) => !counted.has(id))
      .map((id) => Math.max(Math.min(this.recordOf(id).settledMs, nowMs()), startedMs))
      // A store knows arrival times to a second, or 1% of their age.
      .map((ms) => ms + 2 * Math.max(1000, (nowMs() - ms) / 100))
    return startMs + Math.max(...arrivalsMs) + FUTURE_MS + SIZE_MS
  }

  /**
   * Whether the record is known to have arrived within the grace, or would have at `dueMs` but for an outage or a transaction.
   * A deletion also takes its time of arrival.
   */
  #isInTime(id: number, dueMs = Infinity): boolean {
    const { startMs, graceMs, site } = this.#terms
    const { settledMs, outcome } = this.recordOf(id)
    if (outcome.confirmedAtId === undefined || this.#feedOf(id).at(site()).released.has(id)) return false
    return !this.#isFuture(id) && startMs + Math.min(settledMs, dueMs) < this.#endOf(id) + graceMs
  }

  #isFuture(id: number): boolean {
    return this.timeOf(id) > this.#terms.startMs + this.recordOf(id).sentMs + FUTURE_MS
  }

  #endOf(id: number): number {
    return (Math.floor(this.timeOf(id) / SIZE_MS) + 1) * SIZE_MS
  }

  #feedOf(id: number): Feed {
    const { name, feeds } = this.#terms
    return feeds.find(({ records }) => records.has(id)) ?? fail(`phantom: ${name} got record ${id}`)
  }

  #show(id: number): string {
    const endMs = this.#endOf(id) - this.#terms.startMs
    return `${this.#feedOf(id).show(id)}, whose window ends at ${(endMs / 1000).toFixed(1)} s`
  }
}
