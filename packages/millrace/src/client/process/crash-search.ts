/**
 * Finds an event that kills the process. It is in the step that was running, so after each crash the next worker repeats that
 * many events of the segment in smaller steps. If it survives them, the crashes had another cause, and are forgotten.
 */
import type { Stalls } from '../group/reader/stalls.ts'

export const EVENTS_MAX = 32_768
/** The most events in a step, by the number of crashes. */
const SIZES = [EVENTS_MAX, 1024, 32, 1]

type Events = readonly { readonly segment: string }[]

const sizeAfter = (crashes: number): number => SIZES[crashes] ?? 1

export class CrashSearch {
  readonly #stalls: Stalls
  /** The events that this worker has committed in each segment since its last crash. */
  readonly #survived = new Map<string, { readonly crashes: number; readonly count: number }>()

  constructor(stalls: Stalls) {
    this.#stalls = stalls
    stalls.mayIsolate = false
  }

  /** The most events in a step that includes this segment. */
  sizeIn(segment: string): number {
    return sizeAfter(this.#stalls.crashesIn(segment))
  }

  /** Returns how many of the events the step may take. If a crash would identify its event, it tells the group first. */
  async beforeStep(events: Events): Promise<number> {
    const first = events[0]!.segment
    const size = this.sizeIn(first)
    if (size === 1) await this.#stalls.note('started', first)
    const end = events.findIndex(
      ({ segment }, index) =>
        index > 0 && segment !== events[index - 1]!.segment && this.sizeIn(segment) < size,
    )
    return end < 0 ? events.length : end
  }

  async afterCommit(events: Events): Promise<void> {
    if (this.sizeIn(events[0]!.segment) === EVENTS_MAX) return
    for (const segment of this.#survived.keys())
      if (this.#stalls.crashesIn(segment) === 0) this.#survived.delete(segment)
    for (const [segment, { length }] of Map.groupBy(events, (event) => event.segment)) {
      const crashes = this.#stalls.crashesIn(segment)
      if (crashes === 0) continue
      const known = this.#survived.get(segment)
      const count = length + (known?.crashes === crashes ? known.count : 0)
      if (count < sizeAfter(crashes - 1)) this.#survived.set(segment, { crashes, count })
      else {
        this.#survived.delete(segment)
        await this.#stalls.note('survived', segment)
      }
    }
  }
}
