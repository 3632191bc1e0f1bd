/**
 * Answers questions about partitions, and leaves none open. A partition that closes again leaves its bounds behind, with a mark of
 * the segments that they depend on. Until one of those changes, the next question needs neither the order log nor the controller.
 */
import { ByteBudget } from '../../base/concurrency/byte-budget.ts'
import { within } from '../../base/concurrency/waiting.ts'
import type { SegmentState } from '../../client/wire/segment-calls.ts'
import type { Topic } from '../../protocol/kafka/topics.ts'
import type { Segment } from '../../segment-store/state/segment.ts'
import type { Aliases } from '../aliases.ts'
import type { BrokerEnv } from '../env.ts'
import type { Partition } from './partition.ts'
import type { Partitions } from './partitions.ts'
import type { Source } from './source.ts'
import { View, type ViewName } from './view.ts'

/** Bounds the memory of a request that names thousands of closed partitions. */
const OPENED_AT_ONCE = 256
/** The answer does not wait longer for reads that only save later ones. */
const REMEMBER_MS = 500

/** Of a partition without an open transaction, in which all events have offsets. See `View` and `Cleaner.size`. */
export interface Bounds {
  /** The one whose rights apply. */
  readonly stream: string
  readonly start: number
  readonly end: number
  readonly shownEnd: number
  readonly size: number
  readonly hasProducers: boolean
}

interface Remembered extends Bounds {
  readonly segments: readonly bigint[]
  readonly mark: number
}

interface Parts {
  readonly env: BrokerEnv
  readonly partitions: Partitions
  readonly aliases: Aliases
}

export class Looks {
  readonly #parts: Parts
  /** By order log. */
  readonly #remembered = new WeakMap<Segment, Remembered>()
  readonly #opened = new ByteBudget({ bytesMax: OPENED_AT_ONCE })

  constructor(parts: Parts) {
    this.#parts = parts
  }

  /** Unless `fromBounds` has the answer, it opens the partition while `work` runs. Rejects like `Aliases.open`. */
  async ask<T>(
    name: ViewName,
    signal: AbortSignal,
    fromBounds: (bounds: Bounds) => T | undefined,
    work: (view: View) => Promise<T>,
  ): Promise<T> {
    const bounds = await this.#bounds(name, signal)
    return (bounds && fromBounds(bounds)) ?? this.#visit(name, signal, work)
  }

  /** Call when a partition opens. */
  forget({ log }: Partition): void {
    this.#remembered.delete(log.entries.segment)
  }

  async #bounds(name: ViewName, signal: AbortSignal): Promise<Bounds | undefined> {
    const { partitions } = this.#parts
    if (name.left !== undefined || partitions.isOpen(name)) return undefined
    const topic = await partitions.topics.find(name.scope, name.topic, name.partition)
    if (topic?.partitions[name.partition] === undefined || (name.id ?? topic.id) !== topic.id)
      return undefined
    if (topic.alias?.switches || topic.alias?.isSet || !partitions.leads(topic, name.partition))
      return undefined
    const source = partitions.sourceOf(topic, signal)
    const log = partitions.logOf(topic, name.partition)
    if (log === undefined) return this.#boundsIfEmpty(topic, name, source).catch(() => undefined)
    const known = this.#remembered.get(log)
    const states = known && (await statesOf(source, known.segments).catch(() => undefined))
    return states && markOf(log, topic, states) === known.mark ? known : undefined
  }

  async #visit<T>(name: ViewName, signal: AbortSignal, work: (view: View) => Promise<T>): Promise<T> {
    const { env, partitions, aliases } = this.#parts
    // A look at an earlier stream of an alias is part of another one.
    const turns = name.left !== undefined || partitions.isOpen(name) ? 0 : 1
    if (turns > 0) await this.#opened.acquire(turns, { signal })
    using visit = partitions.visit({ isLook: true })
    try {
      const view = await aliases.open(name, signal, { visit })
      const { partition } = view
      // The next attempt continues where a long numbering has got to.
      using _ = { [Symbol.dispose]: () => signal.aborted && partitions.keep(partition) }
      const result = await work(view)
      if (partition.usedMs === undefined)
        await within(env.host.clock, REMEMBER_MS, () => this.#remember(partition))
      return result
    } finally {
      this.#opened.release(turns)
    }
  }

  /** A stream that has never had an event needs no order logs. */
  async #boundsIfEmpty(topic: Topic, name: ViewName, source: Source): Promise<Bounds | undefined> {
    const { env } = this.#parts
    const { scope, stream, isFixed, mirrorOf } = topic
    if (mirrorOf !== undefined || (name.ifFixed && !isFixed)) return undefined
    const key = { scope, stream, id: (topic.alias ?? topic).id }
    if (!isFixed) await env.topics('fix', { ...key, isLook: true })
    const listing = await env.topics('segments', { ...key, partition: name.partition, afterEpoch: 0 })
    if (listing.epoch > 0 || listing.continuedIn !== undefined) return undefined
    const ids = listing.segments.map(({ id }) => id)
    const isEmpty = (await statesOf(source, ids)).every((state) => state?.writeOffset === 0)
    return isEmpty ? { stream, start: 0, end: 0, shownEnd: 0, size: 0, hasProducers: false } : undefined
  }

  async #remember(partition: Partition): Promise<void> {
    const { log, follower, cleaner } = partition
    await cleaner.trim()
    const size = await cleaner.size()
    const { unfinished } = follower
    const { first } = cleaner
    const { end } = log.state
    const segments =
      first === undefined || unfinished.includes(first.segment)
        ? unfinished.slice()
        : unfinished.concat(first.segment)
    const states = await statesOf(log.source, segments)
    const isLevel = segments.every((id, nth) => {
      const state = states[nth]
      if (state === undefined || (id === first?.segment && state.startOffset > first.from)) return false
      if (!unfinished.includes(id)) return true
      // A sealed segment may have successors that the follower has yet to learn of.
      return !state.sealed && state.writeOffset <= (log.state.cursors.get(id)?.at ?? 0)
    })
    const isSame = log.visible.end === end && log.state.end === end && cleaner.first === first
    if (!isLevel || !isSame || log.isOver || partition.isBusy || partition.usedMs !== undefined) return
    log.snapshotBeforeRest()
    const view = new View(partition)
    this.#remembered.set(log.entries.segment, {
      stream: log.topic.stream,
      start: view.start,
      end,
      shownEnd: view.shownEnd,
      size,
      hasProducers: partition.batchLog.state.producers.size > 0,
      segments,
      mark: markOf(log.entries.segment, log.topic, states),
    })
  }
}

function statesOf(source: Source, ids: readonly bigint[]): Promise<(SegmentState | undefined)[]> {
  return Promise.all(ids.map((id) => source.state(id)))
}

/** No term of the sum ever falls. It is NaN if a segment is deleted. */
function markOf(log: Segment, { term = 0 }: Topic, states: readonly (SegmentState | undefined)[]): number {
  return states.reduce(
    (sum, state) => sum + (state ? state.startOffset + state.writeOffset + Number(state.sealed) : NaN),
    log.length + log.startOffset + term,
  )
}
