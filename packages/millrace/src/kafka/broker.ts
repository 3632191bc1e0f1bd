/**
 * The Kafka broker of one node, without its port: the partitions that it leads, and the groups and transactions that it
 * coordinates. Nothing here checks rights.
 */
import { pause } from '../base/waiting.ts'
import { Code, isKafkaError, KafkaError } from '../protocol/kafka/errors.ts'
import { isBrokerSegment } from '../protocol/kafka/topics.ts'
import type { Container } from '../segment-store/container/container.ts'
import type { Marker } from './partition/partition.ts'
import { type PartitionName, Partitions } from './partition/partitions.ts'
import { type RecordCalls, recordCalls } from './partition/records.ts'
import { Shards } from './shards.ts'
import { isServed, type Site } from './site.ts'
import type { Topics } from './topics.ts'
import { PortTraffic } from './traffic.ts'
import {
  type Participant,
  type ProducerId,
  type Transactional,
  TransactionCoordinator,
} from './transactions.ts'

const TICK_MS = 1000
/** Kafka's `log.cleaner.backoff.ms`. */
const CLEAN_MS = 15_000

/** What brokers ask each other. A field may be added but never changed, and no field can hold bytes. */
export interface BrokerCalls extends RecordCalls {
  /** See `TransactionCoordinator.join`. */
  joinTransaction(
    request: Transactional &
      ProducerId & { scope: string; participants: readonly Participant[]; mayAdd: boolean },
  ): Promise<{ number: number }>
  endInPartition(request: PartitionName & { marker: Marker }): Promise<object>
}

type RequestOf<N extends keyof BrokerCalls> = Parameters<BrokerCalls[N]>[0]
type Served = { readonly response: object } | { readonly code: Code; readonly message: string }

export class Broker {
  readonly site: Site
  readonly topics: Topics
  readonly partitions: Partitions
  readonly transactions: Shards<TransactionCoordinator>
  readonly traffic: PortTraffic = new PortTraffic()
  readonly #closing = new AbortController()
  /** The containers whose segments this broker has looked through. */
  readonly #adopted = new WeakSet<Container>()

  constructor(site: Site) {
    const { host, store } = site
    this.site = site
    this.partitions = new Partitions(site, this.#closing.signal)
    this.topics = this.partitions.topics
    const send = this.#sendMarker.bind(this)
    this.transactions = new Shards(
      site,
      'transactions',
      (shard) => new TransactionCoordinator(shard, { host, time: store.time, send }),
    )
    this.#tick()
    void this.#every(TICK_MS, async () => this.#tick())
    void this.#every(CLEAN_MS, () => this.partitions.clean())
  }

  /** Calls the broker that has the container, once. Rejects with `KafkaError`, or with `ControllerError` if no node answers. */
  async call<N extends keyof BrokerCalls>(
    container: number,
    name: N,
    request: RequestOf<N>,
    signal?: AbortSignal,
  ): Promise<Awaited<ReturnType<BrokerCalls[N]>>> {
    const { cluster, store } = this.site
    const isHere = cluster === undefined || store.containers[container]!.failure === undefined
    const served = (await (isHere
      ? this.serve({ name, request })
      : cluster.forward(container, { name, request }, signal))) as Served
    if ('code' in served) throw new KafkaError(served.code, served.message)
    return served.response as Awaited<ReturnType<BrokerCalls[N]>>
  }

  /** Answers `call`. */
  async serve(call: object): Promise<Served> {
    const { name, request } = call as { name: keyof BrokerCalls; request: never }
    try {
      return { response: await this.#calls[name](request) }
    } catch (error) {
      if (error instanceof KafkaError) return { code: error.code, message: error.message }
      throw error
    }
  }

  /** Resolves with the number of the producer's open transaction, once its coordinator has the participant. */
  async joinTransaction(request: RequestOf<'joinTransaction'>, signal?: AbortSignal): Promise<number> {
    const container = this.transactions.containerOf(request.scope, request.id)
    return (await this.call(container, 'joinTransaction', request, signal)).number
  }

  close(): void {
    this.#closing.abort(new KafkaError(Code.NOT_LEADER_OR_FOLLOWER, 'The server is stopping'))
    this.transactions.close()
  }

  readonly #calls: BrokerCalls = {
    ...recordCalls(() => this),

    joinTransaction: async (request) => ({
      number: await this.transactions.of(request.scope, request.id).join(request, request),
    }),

    endInPartition: async ({ marker, ...name }) => {
      try {
        await (await this.partitions.open(name)).end(marker)
      } catch (error) {
        if (!isKafkaError(error, Code.UNKNOWN_TOPIC_OR_PARTITION)) throw error
      }
      return {}
    },
  }

  async #sendMarker(
    scope: string,
    participant: Participant,
    marker: Marker,
    signal: AbortSignal,
  ): Promise<void> {
    if ('group' in participant) return
    const { topic: name, partition } = participant
    const topic = await this.topics.find(scope, name, partition)
    if (topic?.partitions[partition] === undefined) return
    const { id } = this.partitions.containerOf(topic, partition)
    await this.call(id, 'endInPartition', { scope, ...participant, marker }, signal)
  }

  #tick(): void {
    const { store } = this.site
    for (const container of store.containers) {
      if (this.#adopted.has(container) || !isServed(store, container)) continue
      this.#adopted.add(container)
      for (const { name } of container.segments) {
        if (!isBrokerSegment(name)) continue
        this.partitions.adopt(name)
        this.transactions.adopt(name)
      }
    }
    this.transactions.dropEnded()
    for (const coordinator of this.transactions.all()) coordinator.expire()
  }

  async #every(ms: number, work: () => Promise<void>): Promise<void> {
    const { signal } = this.#closing
    for (;;) {
      await pause(this.site.host.clock, ms, signal, { weak: true })
      if (signal.aborted) return
      await work().catch((error: unknown) => this.site.onFailure({ rpc: 'kafka', error }))
    }
  }
}
