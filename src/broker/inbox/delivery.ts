/**
 * Appends the events of an inbox to the segments of its stream, on any node. A segment skips the batches whose numbers it has, so
 * any leader can repeat any delivery.
 */
import type { Delivery, Routes } from '../../protocol/kafka/topics.ts'
import { byKey } from '../../protocol/key-range.ts'
import { splitSegmentId } from '../../protocol/names.ts'
import { outOfDate } from '../env.ts'
import type { BatchLog } from '../partition/order-log.ts'
import type { Part } from './parts.ts'

const CALLS_AT_ONCE = 256

/** The stream was sealed before it had all events. */
export class SealedError extends Error {}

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

  /** The open segments as far as it knows them, sorted by key. */
  get segments(): readonly Target[] {
    return (this.#routes && this.#stepsFrom(this.#routes, this.#routes.epoch)[0]?.targets) ?? []
  }

  /**
   * Every attempt must begin in the same `epoch`, because an earlier one may have stored events there. It goes epoch by epoch, so
   * that a merged segment gets what all its predecessors have refused in one append.
   */
  async send(parts: readonly Part[], epoch: number, sender: Sender): Promise<void> {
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
    const open = routes.segments
      .filter(({ sealedIn = Infinity }) => sealedIn > epoch)
      .map((segment) => ({ ...segment, name: this.#log.source.nameOf(segment.id) }))
      .toSorted(byKey)
    const byEpoch = Map.groupBy(open, ({ id }) => Math.max(epoch, splitSegmentId(id).epoch))
    const steps = Array.from(byEpoch, ([first, targets]) => ({ epoch: first, targets }))
    this.#plan = { routes, epoch, steps: steps.toSorted((a, b) => a.epoch - b.epoch) }
    return this.#plan.steps
  }

  /** Resolves with the events that these segments have not taken. */
  async #sendTo(
    targets: readonly Target[],
    parts: readonly Part[],
    { writerId, sinceMs }: Sender,
  ): Promise<Part[]> {
    const { env, signal } = this.#log
    const byIndex: (Part[] | undefined)[] = []
    const deliveries: Delivery[] = []
    const left: Part[] = []
    const waitedMs = env.host.clock.monotonicMs() - sinceMs
    const add = (part: Part, index: number): void => {
      let own = index < 0 ? left : byIndex[index]
      if (own === undefined) {
        own = []
        byIndex[index] = own
        deliveries.push({ segment: targets[index]!.name, writerId, parts: own, waitedMs })
      }
      own.push(part)
    }
    for (const part of parts) {
      const index = part.indexIn(targets)
      if (index >= 0) add(part, index)
      else for (const smaller of part.divide(targets)) add(smaller, smaller.indexIn(targets))
    }
    for (let at = 0; at < deliveries.length; at += CALLS_AT_ONCE) {
      signal.throwIfAborted()
      const sent = deliveries.slice(at, at + CALLS_AT_ONCE)
      const lasts = await env.deliver(sent)
      sent.forEach(({ parts: own }, nth) => {
        for (const part of own) if (part.number > lasts[nth]!) left.push(part as Part)
      })
    }
    return left.toSorted((a, b) => a.number - b.number)
  }

  async #load(since: number): Promise<Routes> {
    const { env, topic } = this.#log
    const { scope, stream, id } = topic
    const routes = await env.topics('routes', { scope, stream, id, since }).catch(this.#log.closeIfGone)
    if (routes.epoch < Math.max(since, this.epoch)) throw outOfDate()
    this.#routes = { ...routes, since }
    return this.#routes
  }
}
