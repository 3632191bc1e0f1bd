/**
 * Notes which segments get events, for retention: a stream can cross a limit of size only when it grows. An append costs one look into a map,
 * however many segments there are.
 */
import type { SegmentGrowth } from '../../protocol/segment-load.ts'
import type { Segment } from '../state/segment.ts'

export class GrownSegments {
  /**
   * Since the last `take`, by name: segments that are deleted meanwhile must not stay in memory. Undefined until the first: nobody wants to know.
   */
  #grown: Map<string, SegmentGrowth & { bytes: number }> | undefined
  readonly #known = new WeakSet<Segment>()
  #onGrown: (() => void) | undefined

  record(segment: Segment, bytes: number): void {
    if (this.#grown === undefined) return
    const growth = this.#grown.get(segment.name)
    if (growth !== undefined) {
      growth.bytes += bytes
      return
    }
    this.#grown.set(segment.name, { segment: segment.name, bytes, isFirst: !this.#known.has(segment) })
    this.#known.add(segment)
    const callback = this.#onGrown
    this.#onGrown = undefined
    callback?.()
  }

  /** The segments that have grown since the last time. */
  take(): readonly SegmentGrowth[] {
    const grown = [...(this.#grown?.values() ?? [])]
    this.#grown = new Map()
    return grown
  }

  /** Calls back once, when there is something to take. Replaces an earlier callback. */
  onceGrown(callback: () => void): void {
    this.#onGrown = undefined
    if (this.#grown !== undefined && this.#grown.size > 0) callback()
    else this.#onGrown = callback
  }
}
