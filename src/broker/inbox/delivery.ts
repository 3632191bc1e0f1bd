/**
 * Appends the events of an inbox to the segments of its stream, on any node. A segment skips the batches whose numbers it has, so
 * any leader can repeat any delivery.
 */
import { inParallel } from '../../base/concurrency/queues.ts'
import { sleep } from '../../base/concurrency/waiting.ts'
import { Code, KafkaError } from '../../protocol/kafka/errors.ts'
import type { Delivery, Routes } from '../../protocol/kafka/topics.ts'
import { byKey } from '../../protocol/key-range.ts'
import { splitSegmentId } from '../../protocol/names.ts'
import { attributeOf, isFenced } from '../../segment-store/state/segment.ts'
import { scopeOf } from '../../segment-store/state/state-memory.ts'
import { type BrokerEnv, isServed, outOfDate, untilDurable } from '../env.ts'
import type { OrderLog } from '../partition/order-log.ts'
import { divide, keylessIn, type Part } from './records.ts'

const CALLS_AT_ONCE = 256
/** Waits for the log's next file. */
const POLL_MS = 5

/** The stream was sealed before it had all events. */
export class SealedError extends Error {}

interface Sender {
  readonly writerId: string
  /** When the first batch became due, by the monotonic clock. */
  readonly sinceMs: number
}

export class Router {
  readonly #log: OrderLog
  /** The segments that were open in the epoch `since`, and all later ones. */
  #routes: (Routes & { readonly since: number }) | undefined

  constructor(log: OrderLog) {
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
  async send(
    parts: readonly Part[],
    { epoch, ...sender }: Sender & { readonly epoch: number },
  ): Promise<void> {
    const known = this.#routes
    let routes = known && known.since <= epoch && epoch <= known.epoch ? known : await this.#load(epoch)
    for (let [left, done] = [parts, epoch - 1]; left.length > 0;) {
      if (routes.epoch <= done) routes = await this.#load(epoch)
      if (routes.epoch <= done) throw routes.isSealed ? new SealedError() : outOfDate()
      const open = routes.segments.filter(({ sealedIn = Infinity }) => sealedIn > epoch)
      const byEpoch = Map.groupBy(open, ({ id }) => Math.max(epoch, splitSegmentId(id).epoch))
      for (const next of [...byEpoch.keys()].toSorted((a, b) => a - b))
        if (next > done && left.length > 0)
          left = await this.#sendTo(byEpoch.get(next)!.toSorted(byKey), left, sender)
      done = routes.epoch
    }
  }

  /** Resolves with the events that these segments have not taken. */
  async #sendTo(
    segments: Routes['segments'],
    parts: readonly Part[],
    { writerId, sinceMs }: Sender,
  ): Promise<Part[]> {
    const { env, source, signal } = this.#log
    const divided = parts.flatMap((part) => [...divide(part, segments)])
    const left: Part[] = []
    await inParallel([...Map.groupBy(divided, ([index]) => index)], CALLS_AT_ONCE, async ([index, own]) => {
      const id = segments[index]?.id
      const sent = own.map(([, part]) => {
        const { number, hashes, events } = part
        return { number, count: hashes.length, events, keyless: keylessIn(part, this.#log) }
      })
      const waitedMs = env.host.clock.monotonicMs() - sinceMs
      const { last } =
        id === undefined
          ? { last: 0 }
          : await env.deliver({ segment: source.nameOf(id), writerId, parts: sent, waitedMs }, signal)
      for (const [, part] of own) if (part.number > last) left.push(part)
    })
    return left.toSorted((a, b) => a.number - b.number)
  }

  async #load(since: number): Promise<Routes> {
    const { env, topic } = this.#log
    const { scope, stream, id } = topic
    const routes = await env.topics('routes', { scope, stream, id, since }).catch(this.#log.closeIfGone)
    if (routes.epoch < Math.max(since, this.epoch)) throw outOfDate()
    this.#routes = { ...routes, since }
    return routes
  }
}

/** Serves `deliver` on the node that has the segment. The inbox has checked the quota, the rate and the schema. */
export async function storeDelivery(env: BrokerEnv, delivery: Delivery): Promise<{ last: number }> {
  const { store, tenants, tasks } = env
  // The producers wait for these records before they send more.
  store.outages.noteWait(delivery.waitedMs ?? 0, scopeOf(delivery.segment))
  if (tenants.capacity === undefined) return append(env, delivery)
  const turn = await tenants.turn(delivery.segment, bytesOf(delivery.parts), tasks.signal, true)
  return append(env, delivery).finally(turn?.end)
}

function bytesOf(parts: Delivery['parts']): number {
  return parts.reduce((sum, { events }) => sum + events.length, 0)
}

async function append(
  { store, host, tasks }: BrokerEnv,
  { segment: name, writerId, parts }: Delivery,
): Promise<{ last: number }> {
  while (store.diskSpace(bytesOf(parts)) === 'wait') await sleep(host.clock, POLL_MS, tasks.signal)
  const container = store.containerOf(name)
  const { failure } = container
  if (failure?.code === 'damaged') throw new KafkaError(Code.CORRUPT_MESSAGE, failure.message)
  const segment = container.find(name)
  if (!isServed(store, container) || (segment !== undefined && isFenced(segment)))
    throw new KafkaError(Code.NOT_LEADER_OR_FOLLOWER, `${name} is moving, or may be expiring. Retry`)
  const stored = Number(
    (segment ? attributeOf(segment, writerId) : container.lastInDeleted(name, writerId)) ?? 0,
  )
  const added = segment?.sealed === false ? parts.filter(({ number }) => number > stored) : []
  const last = added.at(-1)?.number ?? stored
  if (added.length > 0) {
    const length = bytesOf(added)
    if (store.diskSpace(length) !== 'open')
      throw new KafkaError(Code.KAFKA_STORAGE_ERROR, 'The disk is full. Truncate or delete streams')
    const outcome = container.submit({
      kind: 'append',
      segment: segment!,
      writerId,
      eventNumber: last,
      eventCount: added.reduce((sum, { count }) => sum + count, 0),
      expectedOffset: -1,
      data: added.map(({ events }) => events),
      length,
    })
    if ('refused' in outcome)
      throw new KafkaError(Code.KAFKA_STORAGE_ERROR, `${name} has refused an append: ${outcome.refused.code}`)
    for (const { keyless } of added) store.loads.appendedKeyless(segment!, ...keyless)
    container.expedite()
    // A node that has been replaced must not answer from its old state.
  } else if (store.isNode) container.touch()
  await untilDurable(container, Code.NOT_LEADER_OR_FOLLOWER)
  return { last }
}
