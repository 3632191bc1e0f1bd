/** What a pipeline promises to its writers. Like the model, this file shares no code with the product. */
import { fail } from 'node:assert/strict'

/** A writer that was away needs this long to notice that it is back, and to send what has piled up. */
const RETURN_MS = 1500

/** An event of any stream in the pipeline. It stands for the readings with these ids. */
export interface Item {
  readonly key: string
  readonly atMs: number
  readonly ids: readonly number[]
}

/** An event in the log of a stage that runs `windows()`. */
export type Entry =
  | {
      readonly kind: 'total'
      readonly key: string
      readonly startMs: number
      readonly ids: readonly number[]
    }
  | { readonly kind: 'uncounted'; readonly reason: string; readonly ids: readonly number[] }

/** One event of a writer. All times are true dates. */
export interface Reading {
  readonly id: number
  readonly writer: string
  /** Its event time, which is when the writer began to write it. */
  readonly atMs: number
  /** When the writer got the answer to its last attempt. A transaction may commit later. */
  answeredMs: number
  status: 'open' | 'unknown' | 'acknowledged' | 'aborted'
}

/** What the ledger must know of a stage. */
export interface Terms {
  readonly name: string
  readonly sizeMs: number
  /** Undefined if no event may be late, whatever its writer did. */
  readonly graceMs: number | undefined
  readonly keyOf: (id: number) => string
}

export class PipelineLedger {
  readonly readings: Map<number, Reading> = new Map()
  readonly #absences: { readonly writer: string; readonly fromMs: number; readonly toMs: number }[] = []
  readonly #startMs: number

  /** `startMs` is the date at which the simulation began. */
  constructor(startMs: number) {
    this.#startMs = startMs
  }

  get acknowledged(): Reading[] {
    return [...this.readings.values()].filter(({ status }) => status === 'acknowledged')
  }

  stamp(writer: string, atMs: number): Reading {
    const reading: Reading = { id: this.readings.size, writer, atMs, answeredMs: Infinity, status: 'open' }
    this.readings.set(reading.id, reading)
    return reading
  }

  /** The writer is cut off from a store that is up, or delays its own commit. No outage or refusal excuses a late event. */
  declareAbsence(writer: string, fromMs: number, toMs: number): void {
    this.#absences.push({ writer, fromMs, toMs: toMs + RETURN_MS })
  }

  /** Takes a whole read of a stage's log. Returns the ids that it has, in totals or not. */
  check(terms: Terms, log: readonly Entry[]): Set<number> {
    const { name, sizeMs, graceMs, keyOf } = terms
    const taken = new Set<number>()
    const closed = new Set<string>()
    let lastStartMs = -Infinity
    for (const entry of log) {
      for (const id of entry.ids) {
        const { status } = this.readings.get(id) ?? fail(`phantom: ${name} got reading ${id}`)
        if (status === 'aborted') fail(`uncommitted: ${name} got ${this.show(id)}`)
        if (taken.has(id)) fail(`duplicate: ${name} got ${this.show(id)} twice`)
        taken.add(id)
      }
      if (entry.kind === 'uncounted') {
        const id = entry.ids[0]!
        if (entry.reason !== 'late') fail(`misjudged: ${name} calls ${this.show(id)} ${entry.reason}`)
        if (graceMs === undefined || this.#isPunctual(id, graceMs))
          fail(`late: ${name} has not counted ${this.show(id)}`)
        continue
      }
      const { key, startMs, ids } = entry
      const window = `the window of ${key} from ${this.#showTime(startMs)}`
      if (closed.has(`${key} ${startMs}`)) fail(`duplicate: ${name} has closed ${window} twice`)
      if (startMs < lastStartMs) fail(`disorder: ${name} has closed ${window} after a later one`)
      closed.add(`${key} ${startMs}`)
      lastStartMs = startMs
      for (const id of ids) {
        const { atMs } = this.readings.get(id)!
        if (keyOf(id) !== key || atMs < startMs || atMs >= startMs + sizeMs)
          fail(`misplaced: ${name} has ${this.show(id)} in ${window}`)
      }
    }
    return taken
  }

  /** Takes a whole read of a stage's log, and the ids that have gone into the stage. */
  problemWith(terms: Terms, log: readonly Entry[], due: readonly number[]): string | undefined {
    const taken = this.check(terms, log)
    const missing = due.filter((id) => !taken.has(id))
    if (missing.length === 0) return undefined
    return `unclosed: ${terms.name} has no result for ${missing.length} readings, from ${this.show(missing[0]!)}`
  }

  show(id: number): string {
    const { writer, atMs, answeredMs, status } = this.readings.get(id)!
    return `reading ${id} (${writer}, ${status}, stamped at ${this.#showTime(atMs)}, answered at ${this.#showTime(answeredMs)})`
  }

  /** Whether its writer's own absences have delayed it by less than the grace. */
  #isPunctual(id: number, graceMs: number): boolean {
    const { writer, atMs, answeredMs } = this.readings.get(id)!
    const delaysMs = this.#absences
      .filter((absence) => absence.writer === writer && absence.fromMs <= answeredMs)
      .map(({ fromMs, toMs }) => Math.max(0, toMs - Math.max(fromMs, atMs)))
    return delaysMs.reduce((sum, ms) => sum + ms, 0) < graceMs
  }

  #showTime(dateMs: number): string {
    return `${((dateMs - this.#startMs) / 1000).toFixed(1)} s`
  }
}

/** The ids in the totals of a log. */
export function countedIn(log: readonly Entry[]): number[] {
  return log.flatMap(({ kind, ids }) => (kind === 'total' ? ids : []))
}
