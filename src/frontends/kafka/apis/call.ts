/** What the handler of an API gets besides its request, and how it turns failures into Kafka's codes. */
import type { Caller } from '../../../access/caller.ts'
import type { RunningRequest } from '../../running-requests.ts'
import type { Flow } from '../../../admission/flow.ts'
import type { Direction } from '../../../admission/tenants.ts'
import type { Address } from '../../../base/host.ts'
import { mapInParallel } from '../../../base/concurrency/queues.ts'
import { nextLoopIteration, orAborted } from '../../../base/concurrency/waiting.ts'
import { SegmentError } from '../../../client/wire/segment-calls.ts'
import type { Backend } from '../../backend.ts'
import { withoutRights } from '../../../protocol/access/identity.ts'
import { API_RIGHTS } from '../../../protocol/access/kafka-rights.ts'
import { ONLY_EVENTS, STREAM_TOKEN_APIS } from '../../../protocol/access/stream-token-rights.ts'
import { parseRejection } from '../../../protocol/controller/rejection.ts'
import { ControllerError } from '../../../protocol/controller/service.ts'
import type { ApiName, Draft, RequestHeader, RequestOf, ResponseOf } from '../../../protocol/kafka/codec.ts'
import { Code, KafkaError } from '../../../protocol/kafka/errors.ts'
import { LogError } from '../../../segment-store/log/durable-log.ts'
import type { Broker } from '../../../broker/broker.ts'
import { TruncatedError } from '../../../broker/partition/entries.ts'
import type { Bounds } from '../../../broker/partition/looks.ts'
import type { View } from '../../../broker/partition/view.ts'
import {
  type BrokerAddress,
  type Changes,
  type KafkaSettings,
  unknownTopicId,
  withTimeout,
} from '../../../broker/env.ts'
import { Rights } from '../../../broker/rights.ts'
import type { Charges, WideRequests } from './charges.ts'
import type { FailedBatches } from './failed-batches.ts'
import { withWrittenNames } from '../../../protocol/names.ts'

/** The id of a server that is not a node of a cluster. */
const SINGLE_BROKER_ID = 1
/** See `Call.map`. */
export const ITEMS_AT_ONCE = 128

/** See `Login`. */
export interface Sasl {
  handshake(mechanism: string, version: number): Reply<'SaslHandshake'>
  authenticate(message: Buffer): Promise<Reply<'SaslAuthenticate'>>
  whileChangingUsers(change: () => Promise<unknown>): Promise<void>
}

/** What lasts as long as a connection. */
export interface Session {
  readonly broker: Broker
  readonly backend: Backend
  readonly settings: KafkaSettings
  readonly wideRequests: WideRequests
  readonly flow: Flow
  /** Aborts when the connection has closed. */
  readonly signal: AbortSignal
  /** The port that the client has connected to: 0 for `--kafka-port`, then each further port of `--kafka-listener`. */
  readonly listener: number
  /** Where that port's clients reach a single server. */
  readonly address: Address
  /** Sets `scope` and `caller`. */
  readonly sasl: () => Sasl
  /** Reads and handles no further request for this long. */
  mute(ms: number): void
  scope: string
  caller: Caller
  /** The name and the version of the client's software (KIP-511). Undefined for KafkaJS, which sends none. */
  software: string | undefined
  /** Set only if another node relays this connection's requests. A Fetch then stops waiting when the next request arrives. */
  readonly relayed: { hasNextRequest(): boolean; readonly nextRequest: Changes } | undefined
  readonly failedBatches: FailedBatches
}

/** A response that the next request of the connection does not wait for. Undefined sends none. */
export class Pipelined<T> {
  readonly response: Promise<T | undefined>

  constructor(response: Promise<T | undefined>) {
    this.response = response
  }
}

export type Reply<N extends ApiName> = Draft<ResponseOf<N>>
/** A handler that rejects closes the connection. */
export type Handler<N extends ApiName> = (
  request: RequestOf<N>,
  call: Call,
) => Promise<Reply<N> | Pipelined<Reply<N>>>
export type Handlers = { readonly [N in ApiName]?: Handler<N> }

export class Call extends Rights {
  readonly session: Session
  readonly broker: Broker
  readonly api: ApiName
  readonly version: number
  readonly clientId: string
  readonly charges: Charges
  /** Undefined without authentication. */
  readonly running: RunningRequest | undefined
  /** The items that `mapAll` has begun since it last yielded. */
  #begun = 0
  /** The items that all loops have begun. */
  #items = 0
  #iteration: Promise<void> | undefined
  #cachedNames: ReadonlyMap<string, string> | undefined

  constructor(session: Session, { name, version, clientId }: RequestHeader, charges: Charges) {
    const { backend, caller } = session
    const running = caller.identity && backend.requests.track(caller, `kafka ${name}`)
    const isClosed = caller.identity?.isStreamToken === true && !STREAM_TOKEN_APIS.has(name)
    // Without rights, each handler answers with the refusal that its clients expect.
    const client = isClosed
      ? { ...session, caller: { ...caller, identity: withoutRights(caller.identity!, ONLY_EVENTS) } }
      : session
    super(session.broker.topics, client, `kafka ${name}`, API_RIGHTS[name], running)
    this.running = running
    this.charges = charges
    this.session = session
    this.broker = session.broker
    this.api = name
    this.version = version
    this.clientId = clientId
  }

  /** Whether the caller has lost a right that this request has required. `running.signal` has then aborted. */
  get isRevoked(): boolean {
    return this.running?.refusal !== undefined
  }

  /** Records the outcome of an administrative change in the audit log. Check the right first. */
  async audited<T>(kind: 'topic' | 'group', name: string, change: () => Promise<T>): Promise<T> {
    try {
      const result = await change()
      this.audit(kind, name, 'done')
      return result
    } catch (error) {
      // The change may still complete on a node that has not answered.
      const isUnknown = error instanceof ControllerError && error.code === 'unavailable'
      this.audit(kind, name, isUnknown ? 'unknown' : 'failed')
      throw error
    }
  }

  /**
   * Works on the items of a request concurrently, so that they share durable writes and lookups. At most `ITEMS_AT_ONCE` are in
   * flight, or begin in one iteration of the event loop. The results have the order of the items.
   *
   * Once the connection has closed, it rejects instead of beginning an item. A request's first `ITEMS_AT_ONCE` are exempt, because
   * a client may commit or leave its group, and close without waiting for the response.
   */
  map<T, R>(items: readonly T[], work: (item: T) => Promise<R>): Promise<R[]> {
    let begun = 0
    const begin = (item: T): Promise<R> => {
      this.#countItem()
      return work(item)
    }
    return mapInParallel(items, ITEMS_AT_ONCE, (item) =>
      ++begun <= ITEMS_AT_ONCE ? begin(item) : this.#nextIteration().then(() => begin(item)),
    )
  }

  /** Like `map`, but no item waits for another to end, so their timeouts do not add up. `work` must not reject. */
  async mapAll<T, R>(items: readonly T[], work: (item: T) => Promise<R>): Promise<R[]> {
    const results = []
    for (const item of items) {
      while (this.#begun >= ITEMS_AT_ONCE) await this.#nextIteration()
      this.#begun++
      this.#countItem()
      results.push(work(item))
    }
    return Promise.all(results)
  }

  /** Works on one item after the other. Once the connection has closed, it rejects instead of beginning the next. */
  async mapInTurn<T, R>(items: readonly T[], work: (item: T) => Promise<R>): Promise<R[]> {
    const results = []
    for (const item of items) {
      if (results.length > 0) this.session.signal.throwIfAborted()
      results.push(await work(item))
    }
    return results
  }

  /** For an item that waits for its partition. It also rejects, and aborts the signal of `work`, when the connection closes. */
  withTimeout<T>(
    { ms, code }: { readonly ms: number; readonly code: Code },
    work: (signal: AbortSignal) => Promise<T>,
  ): Promise<T> {
    return withTimeout(this.broker.env.host.clock, { ms, code, signal: this.session.signal }, work)
  }

  #countItem(): void {
    if (++this.#items > ITEMS_AT_ONCE) this.session.signal.throwIfAborted()
  }

  #nextIteration(): Promise<void> {
    this.#iteration ??= nextLoopIteration(this.broker.env.host.clock).then(() => {
      this.#iteration = undefined
      this.#begun = 0
    })
    return this.#iteration
  }

  /** The fast path of `nameOf`, which needs no controller. */
  knownNameOf(id: string): string | undefined {
    const { scope, broker } = this
    const remembered = broker.topics.nameOfId(scope, id)
    if (remembered === undefined) this.#cachedNames ??= broker.topics.cachedNames(scope)
    const name = remembered ?? this.#cachedNames?.get(id)
    if (name === undefined || !this.may('topic', name, API_RIGHTS.Metadata)) return undefined
    if (remembered === undefined) broker.topics.rememberId(scope, id, name)
    return name
  }

  /**
   * The name that the topic or alias with this id has or had, so compare the id with what the name opens. Rejects with
   * UNKNOWN_TOPIC_ID. An id that the caller may not see takes the same path as one that does not exist.
   */
  async nameOf(id: string): Promise<string> {
    const { scope, broker } = this
    const known = this.knownNameOf(id)
    if (known !== undefined) return known
    const name = await broker.topics.lookUpId(scope, id)
    if (name === undefined) throw unknownTopicId(id)
    if (!this.may('topic', name, API_RIGHTS.Metadata)) {
      this.audit('topic', name, 'refused')
      throw unknownTopicId(id)
    }
    broker.topics.rememberId(scope, id, name)
    return name
  }

  /** Opens a partition of a topic or an alias, if the caller has the permission. Rejects like `Aliases.open`. */
  async open(topic: string, partition: number, signal: AbortSignal, id?: string): Promise<View> {
    await orAborted(this.requireOnTopic(topic), signal)
    const name = { scope: this.scope, topic, id, partition, ifFixed: !this.mayFixPartitions(topic) }
    const view = await this.broker.aliases.open(name, signal)
    this.requireOnStream(topic, view.partition.log.topic.stream)
    return view
  }

  /** Like `open`, for a question that leaves no partition open. `work` runs unless `fromBounds` has the answer. See `Looks`. */
  async look<T>(
    { topic, partition, signal }: { topic: string; partition: number; signal: AbortSignal },
    fromBounds: (bounds: Bounds) => T | undefined,
    work: (view: View) => Promise<T>,
  ): Promise<T> {
    await orAborted(this.requireOnTopic(topic), signal)
    const name = { scope: this.scope, topic, partition, ifFixed: !this.mayFixPartitions(topic) }
    const allowed = <R>(stream: string, answer: () => R): R => {
      this.requireOnStream(topic, stream)
      return answer()
    }
    return this.broker.looks.ask(
      name,
      signal,
      (bounds) => allowed(bounds.stream, () => fromBounds(bounds)),
      (view) => allowed(view.partition.log.topic.stream, () => work(view)),
    )
  }

  /** Returns `throttle_time_ms`. The response goes out at once, and the connection waits afterwards (KIP-219). */
  throttle(direction: Direction): number {
    const { tenants } = this.broker.env
    const ms = tenants.isActive ? tenants.delayMs(this.scope, direction) : 0
    if (ms === 0) return 0
    tenants.countDelay(this.scope, direction, ms)
    this.session.mute(ms)
    return ms
  }

  brokers(): BrokerAddress[] {
    return (
      this.broker.env.cluster?.brokers(this.session.listener) ?? [
        { id: SINGLE_BROKER_ID, ...this.session.address },
      ]
    )
  }

  /** Undefined while no node with the client's listener has the container. */
  ownerOf(container: number): BrokerAddress | undefined {
    const { cluster } = this.broker.env
    return cluster === undefined ? this.brokers()[0] : cluster.ownerOf(container, this.session.listener)
  }

  /** `retriable` is the code for trouble of the server's own. It must make this API's clients try again. */
  failure(error: unknown, retriable: Code): { errorCode: Code; errorMessage: string } {
    const errorMessage = withWrittenNames(error instanceof Error ? error.message : String(error))
    if (error instanceof KafkaError) return { errorCode: error.code, errorMessage }
    const rejected = parseRejection(error)
    if (rejected !== undefined && rejected.code !== 'not-found')
      return { errorCode: Code.POLICY_VIOLATION, errorMessage: withWrittenNames(rejected.text) }
    const isDamage = error instanceof LogError && error.code === 'damaged'
    if (isDamage && retriable === Code.NOT_LEADER_OR_FOLLOWER)
      return { errorCode: Code.KAFKA_STORAGE_ERROR, errorMessage }
    const isExpected =
      error instanceof TruncatedError ||
      this.session.signal.aborted ||
      [ControllerError, SegmentError, LogError].some((kind) => error instanceof kind)
    if (!isExpected) this.broker.env.onFailure({ rpc: `kafka ${this.api}`, error })
    return { errorCode: retriable, errorMessage }
  }
}
