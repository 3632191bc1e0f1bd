/**
 * The inboxes of a stream get their batches from the same requests, and so deliver at the same time. Their deliveries to one segment
 * share one call and one append. Each inbox still is a writer of its own there, and repeats its deliveries alone.
 */
import { assert } from '../../base/assert.ts'
import { sleep } from '../../base/concurrency/waiting.ts'
import type { Clock } from '../../base/host.ts'
import { Code, KafkaError } from '../../protocol/kafka/errors.ts'
import type { Delivered, Delivery, SharedDelivery } from '../../protocol/kafka/topics.ts'
import type { Container } from '../../segment-store/container/container.ts'
import { attributeOf, isFenced, type Segment } from '../../segment-store/state/segment.ts'
import { scopeOf } from '../../segment-store/state/state-memory.ts'
import { type BrokerEnv, isServed, untilDurable } from '../env.ts'
import { ROUND_BYTES } from './records.ts'

/** Waits for the log's next file. */
const POLL_MS = 5

type Parts = Delivery['parts']

/** One call of `deliver`. */
class Sending {
  readonly result = Promise.withResolvers<number[]>()
  readonly #lasts: number[]
  #left: number
  #failed: { readonly error: unknown } | undefined

  constructor(deliveries: readonly Delivery[]) {
    this.#lasts = deliveries.map(() => 0)
    this.#left = deliveries.length
  }

  answer(nth: number, last: number): void {
    this.#lasts[nth] = last
    this.#end()
  }

  fail(error: unknown): void {
    this.#failed ??= { error }
    this.#end()
  }

  #end(): void {
    if (--this.#left > 0) return
    if (this.#failed === undefined) this.result.resolve(this.#lasts)
    else this.result.reject(this.#failed.error)
  }
}

/** The `nth` delivery of a `Sending`. */
interface Waiter {
  readonly delivery: Delivery
  readonly sending: Sending
  readonly nth: number
}

/** A delivery takes one turn, and guaranteed writes queue behind it in the log. So it takes no more once it has this size. */
export function deliveryBytesMax({ tenants }: Pick<BrokerEnv, 'tenants'>): number {
  return Math.min(ROUND_BYTES, (tenants.capacity ?? Infinity) / 10)
}

/** Merges the deliveries to a segment that begin in one iteration of the event loop. */
export function sharedDeliveries(
  send: (delivery: SharedDelivery) => Promise<Delivered>,
  { clock, bytesMax }: { readonly clock: Pick<Clock, 'defer'>; readonly bytesMax: number },
): BrokerEnv['deliver'] {
  /** By segment. A flush is scheduled unless this is empty. */
  let waiting = new Map<string, { bytes: number; readonly waiters: Waiter[] }>()

  function flush(): void {
    const calls = waiting
    // A cleared map would keep its batches until a full collection. See `Changes`.
    waiting = new Map()
    for (const { waiters } of calls.values()) void answer(waiters)
  }

  async function answer(waiters: readonly Waiter[]): Promise<void> {
    const { segment, writerId, parts } = waiters[0]!.delivery
    const others = waiters.slice(1).map(({ delivery }) => delivery)
    const waitedMs = waiters.reduce((most, { delivery }) => Math.max(most, delivery.waitedMs ?? 0), 0)
    let delivered: Delivered
    try {
      delivered = await send({ segment, writerId, parts, waitedMs, others })
    } catch (error) {
      for (const { sending } of waiters) sending.fail(error)
      return
    }
    waiters.forEach((waiter, nth) => {
      const last = nth === 0 ? delivered.last : delivered.others?.[nth - 1]
      if (last === undefined) void answer([waiter])
      else waiter.sending.answer(waiter.nth, last)
    })
  }

  function add(waiter: Waiter): void {
    const { segment, parts } = waiter.delivery
    const bytes = bytesOf(parts)
    if (waiting.size === 0) clock.defer(flush)
    const call = waiting.get(segment)
    if (call === undefined || call.bytes + bytes > bytesMax) {
      waiting.set(segment, { bytes, waiters: [waiter] })
      if (call !== undefined) void answer(call.waiters)
      return
    }
    call.bytes += bytes
    call.waiters.push(waiter)
  }

  return (deliveries) => {
    assert(deliveries.length > 0, 'A round has deliveries')
    const sending = new Sending(deliveries)
    deliveries.forEach((delivery, nth) => add({ delivery, sending, nth }))
    return sending.result.promise
  }
}

/** Serves `deliver` on the node that has the segment. The inboxes have checked the quota, the rate and the schema. */
export async function storeDelivery(env: BrokerEnv, delivery: SharedDelivery): Promise<Delivered> {
  const { store, host, tenants, tasks } = env
  const { segment: name, waitedMs = 0, others = [] } = delivery
  const writers = [delivery, ...others]
  const bytes = writers.reduce((sum, { parts }) => sum + bytesOf(parts), 0)
  // The producers wait for these records before they send more.
  store.outages.noteWait(waitedMs, scopeOf(name))
  const turn =
    tenants.capacity === undefined ? undefined : await tenants.turn(name, bytes, tasks.signal, true)
  try {
    while (store.diskSpace(bytes) === 'wait') await sleep(host.clock, POLL_MS, tasks.signal)
    const container = store.containerOf(name)
    const [last, ...lastOfOthers] = append(env, container, name, writers)
    await untilDurable(container, Code.NOT_LEADER_OR_FOLLOWER)
    return { last: last!, others: lastOfOthers }
  } finally {
    turn?.end()
  }
}

function bytesOf(parts: Parts): number {
  let bytes = 0
  for (const { events } of parts) bytes += events.length
  return bytes
}

/** Returns each writer's last number in the segment. */
function append(
  { store }: BrokerEnv,
  container: Container,
  name: string,
  writers: readonly Pick<Delivery, 'writerId' | 'parts'>[],
): number[] {
  const { failure } = container
  if (failure?.code === 'damaged') throw new KafkaError(Code.CORRUPT_MESSAGE, failure.message)
  const segment = container.find(name)
  if (!isServed(store, container) || (segment !== undefined && isFenced(segment)))
    throw new KafkaError(Code.NOT_LEADER_OR_FOLLOWER, `${name} is moving, or may be expiring. Retry`)
  const added: Parts[number][] = []
  // A writer comes twice if its inbox was loaded again.
  const advanced = new Map<string, number>()
  const lasts = writers.map(({ writerId, parts }) => {
    const stored = segment ? attributeOf(segment, writerId) : container.lastInDeleted(name, writerId)
    const known = advanced.get(writerId) ?? Number(stored ?? 0)
    let last = known
    for (const part of segment?.sealed === false ? parts : []) {
      if (part.number <= known) continue
      assert(part.number >= last, 'The batches of a delivery ascend')
      last = part.number
      added.push(part)
    }
    if (last > known) advanced.set(writerId, last)
    return last
  })
  if (added.length > 0) {
    if (store.diskSpace(bytesOf(added)) !== 'open')
      throw new KafkaError(Code.KAFKA_STORAGE_ERROR, 'The disk is full. Truncate or delete streams')
    submit(container, segment!, added, advanced)
    for (const { keyless } of added) store.loads.appendedKeyless(segment!, ...keyless)
    container.expedite()
    // A node that has been replaced must not answer from its old state.
  } else if (store.isNode) container.touch()
  return lasts
}

/** The first writer appends all events. The others only note their numbers, in the same frame. */
function submit(container: Container, segment: Segment, parts: Parts, numbers: Map<string, number>): void {
  const refusal = container.inOneFrame(() => {
    let own = parts
    for (const [writerId, eventNumber] of numbers) {
      const outcome = container.submit({
        kind: 'append',
        segment,
        writerId,
        eventNumber,
        eventCount: own.reduce((sum, { count }) => sum + count, 0),
        expectedOffset: -1,
        data: own.map(({ events }) => events),
        length: bytesOf(own),
      })
      if ('refused' in outcome) {
        assert(own === parts || container.failure !== undefined, 'A segment takes the numbers of its events')
        return outcome.refused
      }
      own = []
    }
    return undefined
  })
  if (refusal !== undefined)
    throw new KafkaError(Code.KAFKA_STORAGE_ERROR, `${segment.name} has refused an append: ${refusal.code}`)
}
