/** What a broker needs from its server, and the helpers that all its parts share. */
import type { RelayedCaller } from '../access/caller.ts'
import type { BrokerBudget } from '../admission/budget.ts'
import type { Tenants } from '../admission/tenants.ts'
import type { Address, Clock, Connection, Host } from '../base/host.ts'
import { untilAborted, withDeadline } from '../base/concurrency/waiting.ts'
import type { Tasks } from '../base/concurrency/tasks.ts'
import type { Store } from '../client/store.ts'
import type { SegmentCalls } from '../client/wire/segment-calls.ts'
import type { Identity } from '../protocol/access/identity.ts'
import type { UserReference } from '../protocol/access/user-reference.ts'
import { ControllerError } from '../protocol/controller/service.ts'
import { Code, isKafkaError, KafkaError } from '../protocol/kafka/errors.ts'
import type { Delivery, TopicCall } from '../protocol/kafka/topics.ts'
import type { Problem } from '../protocol/admin/activity.ts'
import type { Validator } from '../protocol/admin/schemas.ts'
import type { Container } from '../segment-store/container/container.ts'
import type { SegmentStore } from '../segment-store/segment-store.ts'

/** Nothing here checks rights. */
export interface BrokerEnv {
  readonly host: Host
  /** In a cluster, a container of another node has the failure `moved`. */
  readonly store: SegmentStore
  /** Reaches the segments of all nodes. */
  readonly segments: SegmentCalls
  readonly topics: TopicCall
  /**
   * Resolves with the writer's last number in each segment, once that is durable. It stays lower if the segment is sealed.
   * Rejects with CORRUPT_MESSAGE if a container is corrupt. It settles only when all deliveries have ended.
   */
  readonly deliver: (deliveries: readonly Delivery[]) => Promise<number[]>
  /** Opens our own client, which reaches all nodes. */
  readonly connect: () => Store
  readonly tenants: Tenants
  readonly validator: Validator
  /** For work that continues on behalf of a user. */
  readonly users: {
    readonly requiresLogin: () => boolean
    /** With the rights that it has now. An OIDC user keeps the groups that it had. Undefined if it was removed, or has expired. */
    readonly findUser: (user: UserReference) => Identity | undefined
  }
  /** Undefined on a single server. */
  readonly cluster: Cluster | undefined
  /** Kafka's `transaction.max.timeout.ms`. */
  readonly transactionMsMax: number
  /** See `ServerOptions`. */
  readonly partitionIdleMs?: number | undefined
  readonly budget: BrokerBudget
  /** The memory for the keys of a compaction. One partition is compacted at a time. */
  readonly compactionBytes: number
  /** Whether Kafka's clients can reach this server. */
  readonly hasPort: boolean
  /** It has no ports, so its workers run only while it does. */
  readonly isEmbedded: boolean
  /** Nothing expires or is compacted. */
  readonly isRescue?: boolean | undefined
  /** The broker closes it. */
  readonly tasks: Tasks
  /** Reports work that failed through no fault of a client. */
  readonly onFailure: (failure: { rpc: string; error: unknown }) => void
  /** Logs what an operator must do, if the protocol has no way to tell the client. */
  readonly onProblem: (problem: Problem) => void
}

export interface KafkaSettings {
  /** The scope of clients whose user name does not name one. */
  readonly scope: string
  /** Whether a client's request for a missing topic creates it. */
  readonly createsTopics: boolean
  /** The partitions of a new topic, unless its creator chooses. */
  readonly partitions: number
}

export interface BrokerAddress extends Address {
  readonly id: number
}

export interface Cluster {
  /** The nodes that have this listener, with its address. See `Session.listener`. */
  brokers(listener: number, options?: { readonly onlyActive: boolean }): BrokerAddress[]
  /** Undefined while the container has no owner with this listener. */
  ownerOf(container: number, listener: number): BrokerAddress | undefined
  /** Equal for the containers of one node. */
  nodeOf(container: number): number
  /** This node, as `nodeOf` names it. Undefined while it joins or drains. */
  activeSelf(): number | undefined
  /** Opens a connection that the node serves like one to its Kafka port. Rejects with `NetworkError`. */
  relayTo(node: number, caller: RelayedCaller, signal: AbortSignal): Promise<Connection>
  /** See `ClusterController.isFailing`. */
  isControllerFailing(): boolean
  /** Calls `Broker.serve` on the container's owner. Rejects with `ControllerError` `unavailable` if the outcome is unknown. */
  forward(container: number, request: object, signal: AbortSignal | undefined): Promise<object>
}

/** Whether this node may answer for the container now. */
export function isServed(store: SegmentStore, container: Container): boolean {
  return container.failure === undefined && !store.isStalled && !store.moving.has(container.id)
}

/** Resolves when all that the container has accepted is durable. Rejects with `code` if it has failed or moved. */
export function untilDurable(container: Container, code: Code): Promise<void> {
  return new Promise((resolve, reject) =>
    container.whenDurable({
      settle: (failure) =>
        failure === undefined ? resolve() : reject(new KafkaError(code, failure.message)),
    }),
  )
}

/** Rejects with `code` after the time, or earlier if `signal` aborts. The signal that `work` gets aborts then. */
export function withTimeout<T>(
  clock: Clock,
  { ms, code, signal }: { readonly ms: number; readonly code: Code; readonly signal?: AbortSignal },
  work: (signal: AbortSignal) => Promise<T>,
): Promise<T> {
  return withDeadline(
    clock,
    { ms, signal, error: () => new KafkaError(code, `Not done after ${ms} ms. Retry`) },
    work,
  )
}

/** Whether the controller has said that the topic or its scope is gone. */
export function isGone(error: unknown): boolean {
  return error instanceof ControllerError && error.code === 'not-found'
}

/** Whether the error only means that a partition, a coordinator or the controller is moving. The cluster's status shows if that lasts. */
export function isMoving(error: unknown): boolean {
  if (error instanceof ControllerError) return error.code === 'unavailable'
  return [Code.NOT_LEADER_OR_FOLLOWER, Code.NOT_COORDINATOR].some((code) => isKafkaError(error, code))
}

/** For the `catch` of background work that is repeated. Returns false, which means "not done" to `Tasks`. */
export function unlessMoving(error: unknown): false {
  if (!isMoving(error)) throw error
  return false
}

/** A node that has been replaced answers from its old state until it notices. */
export function outOfDate(): KafkaError {
  return new KafkaError(Code.NOT_LEADER_OR_FOLLOWER, 'The controller and the segments disagree. Retry')
}

export function unknownTopic(name: string): KafkaError {
  return new KafkaError(Code.UNKNOWN_TOPIC_OR_PARTITION, `There is no such topic or partition: ${name}`)
}

export function unknownTopicId(id: string): KafkaError {
  return new KafkaError(Code.UNKNOWN_TOPIC_ID, `No topic has the id ${id}`)
}

/** Wakes those who wait for the next change of something. */
export class Changes {
  /** It is replaced, not cleared. V8 links a set's tables, so an old one would keep all later listeners until a full collection. */
  #listeners: Set<() => void> | undefined

  /** The listener is called once. Returns a function that removes it. */
  once(listener: () => void): () => void {
    this.#listeners ??= new Set()
    this.#listeners.add(listener)
    return () => void this.#listeners?.delete(listener)
  }

  next(...signals: readonly (AbortSignal | undefined)[]): Promise<void> {
    return untilAborted<void>((resolve) => this.once(() => resolve()), signals)
  }

  notify(): void {
    const listeners = this.#listeners
    if (listeners === undefined) return
    this.#listeners = undefined
    for (const listener of listeners) listener()
  }
}
