/**
 * Opens partitions by the name of a topic or an alias. After a switch, each partition of the new stream takes over from its
 * predecessor before the alias uses it. That can be repeated after a crash, because the predecessor is sealed.
 */
import { orAborted, sleep } from '../base/concurrency/waiting.ts'
import { headerOf } from '../protocol/kafka/batch.ts'
import { Code, KafkaError } from '../protocol/kafka/errors.ts'
import type { Segment } from '../segment-store/state/segment.ts'
import { Kind } from './partition/entries.ts'
import type { Partition } from './partition/partition.ts'
import type { PartitionName, Partitions, Visit } from './partition/partitions.ts'
import { readBatches } from './partition/reader.ts'
import { PRODUCERS_PER_ENTRY } from './partition/log-state.ts'
import type { Inheritance } from './partition/state.ts'
import { type LeaderCall, View, type ViewName } from './partition/view.ts'
import { type BrokerEnv, unknownTopic, unknownTopicId, withTimeout, unlessMoving } from './env.ts'
import type { Topics } from './topics.ts'

const READY = { ms: 10_000, code: Code.NOT_LEADER_OR_FOLLOWER }
const POLL_MS = 100
const CARRIED_BYTES = 1024 * 1024
/** Above the offsets of any stream. If the old end is unknown, consumers must get OFFSET_OUT_OF_RANGE, not the wrong records. */
const UNKNOWN_END = 2 ** 40

export interface SwitchCalls {
  /** To the new leader. Resolves when its partition has taken over, if it has a predecessor. */
  takeOver(request: PartitionName): Promise<object>
  /**
   * To the old leader. `held` has committed batches, from the offset `from` on, whose values a seal has kept out of the old
   * streams. `ends` has the partition's end under an alias with 0, 1, ... earlier switches. It comes once no batch is left.
   */
  handOver(
    request: ViewName & { from: number },
  ): Promise<
    | { held: { batch: string; end: number }[]; next: number }
    | (Pick<Inheritance, 'producers'> & { ends: number[] })
  >
}

interface Parts {
  readonly env: BrokerEnv
  readonly topics: Topics
  readonly partitions: Partitions
  readonly callLeader: LeaderCall<SwitchCalls>
  abortTransactionsIn(scope: string, topic: string): Promise<void>
}

export class Aliases {
  readonly #parts: Parts
  readonly #takingOver = new WeakMap<Partition, Promise<void>>()
  /** By order log, the partitions whose successors are being told to take over, and whether they have. */
  readonly #announced = new WeakMap<Segment, boolean>()

  constructor(parts: Parts) {
    this.#parts = parts
  }

  /** The fast path of `open`, for a topic's own name. */
  find(name: ViewName): View | undefined {
    const partition = this.#parts.partitions.find(name)
    if (partition === undefined || (name.id !== undefined && name.id !== partition.log.topic.id))
      return undefined
    return new View(partition)
  }

  /**
   * Rejects like `Partitions.open`, or with UNKNOWN_TOPIC_ID. A set opens only for a write, because reading one member would hide
   * the others.
   */
  async open(
    name: ViewName,
    signal: AbortSignal,
    { isWrite, visit }: { readonly isWrite?: boolean; readonly visit?: Visit } = {},
  ): Promise<View> {
    const { partitions, topics } = this.#parts
    const { scope, id, left } = name
    if (left !== undefined) {
      const partition = await partitions.open(name, signal, visit)
      if (partition.log.topic.id !== left.id) throw unknownTopic(name.topic)
      return this.#viewOf(partition, left.switches, signal)
    }
    // An open partition has its topic's own name, and needs no controller.
    const own = partitions.isOpen(name) ? await partitions.open(name, signal, visit) : undefined
    if (own !== undefined && (id ?? own.log.topic.id) === own.log.topic.id) return new View(own)
    for (let topic = await orAborted(topics.find(scope, name.topic, name.partition), signal); ;) {
      if (id !== undefined && topic?.id !== id) throw unknownTopicId(id)
      if (topic === undefined) throw unknownTopic(`${name.topic}-${name.partition}`)
      const { alias } = topic
      if (alias?.isSet && !isWrite) throw unreadableSet(name.topic)
      const partition = await partitions.open({ ...name, topic: alias?.topic ?? name.topic }, signal, visit)
      // The cached topic may have been deleted and created again.
      if (id !== undefined && partition.log.topic.id !== (alias ?? topic).id) throw unknownTopicId(id)
      if (alias === undefined || partition.follower.continuedIn === undefined)
        return this.#viewOf(partition, alias?.switches ?? 0, signal)
      topic = await orAborted(topics.current(scope, name.topic), signal)
      if (topic?.alias?.topic === alias.topic) throw notYet()
    }
  }

  /** Repeats a write in the new stream if a switch has made it fail. An error would let the producer's next batch overtake. */
  async following<T>(name: ViewName, signal: AbortSignal, work: (view: View) => Promise<T>): Promise<T> {
    for (;;) {
      const view = this.find(name) ?? (await this.open(name, signal, { isWrite: true }))
      try {
        return await work(view)
      } catch (error) {
        if (signal.aborted || !isSwitchedAway(view, name.topic)) throw error
      }
    }
  }

  /** Call every second. The old stream may be deleted before any client uses the new one, so its leaders do not wait for that. */
  announceSwitches(): void {
    for (const partition of this.#parts.partitions.all()) {
      const { log, follower } = partition
      if (
        follower.continuedIn === undefined ||
        this.#announced.has(log.entries.segment) ||
        log.isOver ||
        log.isCopy
      )
        continue
      this.#announced.set(log.entries.segment, false)
      const next = follower.continuedIn
      const announce = (): Promise<unknown> => this.#announce(partition, next).catch(unlessMoving)
      void log.env.tasks
        .run(log.task('switch'), announce)
        .then((isDone) =>
          isDone
            ? this.#announced.set(log.entries.segment, true)
            : this.#announced.delete(log.entries.segment),
        )
    }
  }

  /** Whether `announceSwitches` still needs the partition. */
  isAnnouncing(partition: Partition): boolean {
    const { log, follower } = partition
    return (
      follower.continuedIn !== undefined && !log.isCopy && this.#announced.get(log.entries.segment) !== true
    )
  }

  readonly calls: SwitchCalls = {
    takeOver: (name) =>
      withTimeout(this.#parts.env.host.clock, READY, async (signal) => {
        await this.#viewOf(await this.#parts.partitions.open(name, signal), Infinity, signal)
        return {}
      }),

    handOver: (request) =>
      withTimeout(this.#parts.env.host.clock, READY, async (signal) => {
        const view = await this.open(request, signal)
        const { log, follower } = view.partition
        const { state } = log
        await follower.catchUp(signal)
        if (log.isCopy ? state.cursors.size + state.open.size > 0 : !follower.isSealed) throw notYet()
        while (state.open.size > 0) {
          await this.#parts.abortTransactionsIn(log.topic.scope, log.topic.name)
          if (state.open.size > 0) await sleep(log.env.host.clock, POLL_MS, signal)
        }
        await log.confirm()
        const { earlier, shift } = view
        // This stream may have been sealed before it had carried everything over.
        if (earlier !== undefined && request.from < view.first) {
          const from = Math.max(request.from, state.switched!.carriedTo)
          const handed = await this.#parts.callLeader('handOver', { ...earlier, from }, signal)
          if (handed !== undefined && 'held' in handed) return handed
        }
        const from = Math.max(request.from - shift, state.copiedTo)
        if (from >= state.heldTo) {
          const ends = [0, ...(state.switched?.shifts ?? [])].map((by) => state.end + by)
          return { ends, producers: [...state.producers].slice(-PRODUCERS_PER_ENTRY) }
        }
        const range = { from, until: state.heldTo, bytesMax: CARRIED_BYTES, atLeastOne: true }
        const { entries, batches, end } = await readBatches(log, range)
        const held = entries.flatMap(({ kind, offset, count }, nth) =>
          kind === Kind.held && state.isCommitted(headerOf(batches[nth]!))
            ? { batch: batches[nth]!.toString('base64'), end: offset + count + shift }
            : [],
        )
        return { held, next: end + shift }
      }),
  }

  async #viewOf(partition: Partition, switches: number, signal: AbortSignal): Promise<View> {
    if (switches === 0) return new View(partition)
    if (!this.#takingOver.has(partition)) {
      const takingOver = this.#takeOver(partition)
      this.#takingOver.set(partition, takingOver)
      takingOver.catch(() => this.#takingOver.delete(partition))
    }
    await orAborted(this.#takingOver.get(partition)!, signal)
    return new View(partition, switches)
  }

  async #takeOver(partition: Partition): Promise<void> {
    const { log, follower } = partition
    const { state, signal } = log
    await follower.refresh.run()
    const { continues } = follower
    if (continues === undefined) return
    if (log.isCopy || state.switched?.epoch !== continues.epoch) await follower.catchUp()
    const { switched } = state
    if (switched?.epoch !== continues.epoch) throw notYet()
    // A mirror gets the result from its source.
    if (log.isCopy && switched.shifts === undefined) throw notYet()
    const { name: topic, id } = continues.earlier[0]!
    const old = {
      scope: log.topic.scope,
      topic,
      partition: log.index,
      left: { id, switches: continues.earlier.length - 1 },
    }
    for (let from = switched.carriedTo; switched.shifts === undefined;) {
      const handed = (await this.#parts.callLeader('handOver', { ...old, from }, signal)) ?? {
        ends: [continues.earlier.length * UNKNOWN_END],
        producers: [],
      }
      if ('held' in handed) {
        for (const { batch, end } of handed.held) await partition.carry(Buffer.from(batch, 'base64'), end)
        from = handed.next
      } else {
        const shifts = handed.ends.map((end) => end - switched.offset)
        const producers = withOffsetsMoved(handed.producers, -shifts[0]!)
        const inheritance: Inheritance = { shifts, producers }
        log.append({ kind: Kind.inherited, body: Buffer.from(JSON.stringify(inheritance)) })
      }
    }
    await log.durable()
  }

  async #announce({ log }: Partition, stream: string): Promise<void> {
    const { scope } = log.topic
    const [next] = (await log.env.topics('describe', { scope, streams: [stream] })).topics
    if (next?.continues?.earlier[0]!.id === log.topic.id)
      await this.#parts.callLeader('takeOver', { scope, topic: next.name, partition: log.index }, log.signal)
  }
}

/** Whether the view was opened through an alias that now names a later stream. */
export function isSwitchedAway({ partition: { log, follower } }: View, name: string): boolean {
  return follower.continuedIn !== undefined && log.topic.name !== name
}

function withOffsetsMoved(producers: Inheritance['producers'], by: number): Inheritance['producers'] {
  return producers.map(([id, { batches, ...producer }]) => [
    id,
    {
      ...producer,
      batches: batches.map(([sequence, count, offset, ...rest]) => [sequence, count, offset + by, ...rest]),
    },
  ])
}

export function unreadableSet(name: string): KafkaError {
  return new KafkaError(
    Code.INVALID_TOPIC_EXCEPTION,
    `${name} is a set, which as a topic only takes writes. Name its members instead`,
  )
}

function notYet(): KafkaError {
  return new KafkaError(Code.NOT_LEADER_OR_FOLLOWER, 'The alias is being switched. Retry')
}
