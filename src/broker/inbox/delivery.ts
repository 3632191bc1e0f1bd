/**
 * Appends the events of an inbox to the segments of its stream, on any node. A segment skips the batches whose numbers it has, so
 * any leader can repeat any delivery.
 */
import { inParallel } from '../../base/concurrency/queues.ts'
import type { Routes } from '../../protocol/kafka/topics.ts'
import { byKey } from '../../protocol/key-range.ts'
import { splitSegmentId } from '../../protocol/names.ts'
import { outOfDate } from '../env.ts'
import type { BatchLog } from '../partition/order-log.ts'
import { divide, indexOf, keylessIn, type Part } from './parts.ts'

const CALLS_AT_ONCE = 256

/** The stream was sealed before it had all events. */
export class SealedError extends Error {}

/** `number` is that of the part's batch, which is its event number in every segment. */
export interface NumberedPart {
  readonly number: number
  readonly part: Part
}

interface Sender {
  readonly writerId: string
  /** When the first batch became due, by the monotonic clock. */
  readonly sinceMs: number
}

/** A segment, with its name. */
type Target = Routes['segments'][number] & { readonly name: string }

/** The segments that begin in one epoch, sorted by key. */
interface Step {
  readonly epoch: number
  readonly targets: readonly Target[]
}

export class Router {
  /** The open segments as far as it knows them, sorted by key. */
  segments: readonly Target[] = []
  readonly #log: BatchLog
  /** The segments that were open in the epoch `since`, and all later ones. */
  #routes: (Routes & { readonly since: number }) | undefined
  /** The last result of `#stepsFrom`. */
  #plan: { readonly routes: Routes; readonly epoch: number; readonly steps: readonly Step[] } | undefined

  constructor(log: BatchLog) {
    this.#log = log
  }

  /** The latest epoch that it knows. */
  get epoch(): number {
    return this.#routes?.epoch ?? 0
  }

  /**
   * Every attempt must begin in the same `epoch`, because an earlier one may have stored events there. It goes epoch by epoch, so
   * that a merged segment gets what all its predecessors have refused in one append.
   */
  async send(parts: readonly NumberedPart[], epoch: number, sender: Sender): Promise<void> {
    const known = this.#routes
    let routes = known && known.since <= epoch && epoch <= known.epoch ? known : await this.#load(epoch)
    for (let [left, done] = [parts, epoch - 1]; left.length > 0;) {
      if (routes.epoch <= done) routes = await this.#load(epoch)
      if (routes.epoch <= done) throw routes.isSealed ? new SealedError() : outOfDate()
      for (const step of this.#stepsFrom(routes, epoch))
        if (step.epoch > done && left.length > 0) left = await this.#sendTo(step.targets, left, sender)
      done = routes.epoch
    }
  }

  /** The first step has all segments that were open in the epoch. */
  #stepsFrom(routes: Routes, epoch: number): readonly Step[] {
    if (this.#plan?.routes === routes && this.#plan.epoch === epoch) return this.#plan.steps
    const open = this.#targetsOf(routes.segments.filter(({ sealedIn = Infinity }) => sealedIn > epoch))
    const byEpoch = Map.groupBy(open, ({ id }) => Math.max(epoch, splitSegmentId(id).epoch))
    const steps = Array.from(byEpoch, ([first, targets]) => ({ epoch: first, targets }))
    this.#plan = { routes, epoch, steps: steps.toSorted((a, b) => a.epoch - b.epoch) }
    return this.#plan.steps
  }

  #targetsOf(segments: Routes['segments']): Target[] {
    return segments
      .map((segment) => ({ ...segment, name: this.#log.source.nameOf(segment.id) }))
      .toSorted(byKey)
  }

  /** Resolves with the events that these segments have not taken. */
  async #sendTo(
    targets: readonly Target[],
    parts: readonly NumberedPart[],
    { writerId, sinceMs }: Sender,
  ): Promise<NumberedPart[]> {
    const { env, range, signal } = this.#log
    const byTarget = new Map<Target, NumberedPart[]>()
    const left: NumberedPart[] = []
    for (const { number, part: whole } of parts)
      for (const part of divide(whole, targets)) {
        const target = targets[indexOf(targets, part.lowest)]
        const own = target === undefined ? left : byTarget.getOrInsert(target, [])
        own.push({ number, part })
      }
    signal.throwIfAborted()
    const waitedMs = env.host.clock.monotonicMs() - sinceMs
    await inParallel([...byTarget], CALLS_AT_ONCE, async ([{ name: segment }, own]) => {
      const sent = own.map(({ number, part }) => ({
        number,
        count: part.hashes.length,
        events: part.events,
        keyless: keylessIn(part, range.low),
      }))
      const { last } = await env.deliver({ segment, writerId, parts: sent, waitedMs })
      for (const one of own) if (one.number > last) left.push(one)
    })
    return left.toSorted((a, b) => a.number - b.number)
  }

  async #load(since: number): Promise<Routes> {
    const { env, topic } = this.#log
    const { scope, stream, id } = topic
    const routes = await env.topics('routes', { scope, stream, id, since }).catch(this.#log.closeIfGone)
    if (routes.epoch < Math.max(since, this.epoch)) throw outOfDate()
    this.#routes = { ...routes, since }
    this.segments = this.#targetsOf(routes.segments.filter(({ sealedIn }) => sealedIn === undefined))
    return this.#routes
  }
}
