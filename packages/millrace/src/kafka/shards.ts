/**
 * Groups and transactional ids are kept in tables, as Kafka keeps them in internal topics. An id hashes to one of its scope's
 * tables, and the owner of that table's container is its coordinator.
 */
import { javaHashCode } from '../protocol/hash.ts'
import { Code, KafkaError } from '../protocol/kafka/errors.ts'
import { LONG_MIN } from '../protocol/wire/commands.ts'
import type { Container } from '../segment-store/container/container.ts'
import { APPEND_BYTES_MAX } from '../segment-store/limits.ts'
import type { Segment } from '../segment-store/state/segment.ts'
import { isServed, type BrokerEnv, untilDurable } from './env.ts'

/** Part of the stored format. */
const SHARDS = 16

/**
 * One table in a container of this node. A coordinator decides in memory, calls `write`, and answers after `durable`. It must
 * also wait for `durable` before it answers a request that has only read.
 */
export class Shard {
  readonly scope: string
  readonly #env: BrokerEnv
  readonly #container: Container
  readonly #name: string
  readonly #closing = new AbortController()
  #table: Segment | undefined

  constructor(env: BrokerEnv, name: string) {
    this.scope = name.slice(0, name.indexOf('/'))
    this.#env = env
    this.#name = name
    this.#container = env.store.containerOf(name)
    this.#table = this.#container.find(name)
  }

  /** Aborts with NOT_COORDINATOR soon after the container has left, the scope is deleted, or the server stops. */
  get signal(): AbortSignal {
    return this.#closing.signal
  }

  get isOver(): boolean {
    return this.#container.failure !== undefined || this.#table?.deleted === true
  }

  *entries(): Generator<[key: string, value: string]> {
    for (const { key, value } of this.#table?.table?.from(0) ?? []) yield [key.toString(), value.toString()]
  }

  /** Call before a change that a client has asked for. Throws COORDINATOR_NOT_AVAILABLE if disk or memory is exhausted. */
  requireCapacity({ grows }: { readonly grows: boolean }): void {
    const { store } = this.#env
    const shortage = grows ? store.stateMemory.shortage(this.#name) : undefined
    if (shortage !== undefined || !store.takesSmallChanges)
      throw new KafkaError(Code.COORDINATOR_NOT_AVAILABLE, shortage ?? 'The disk is full')
  }

  /** Stores all changes or none, which may have 16 MiB together. Undefined removes a key. It never throws: `durable` does. */
  write(changes: Iterable<readonly [key: string, value: string | undefined]>): void {
    if (this.isOver || this.signal.aborted) return
    const [container, name] = [this.#container, this.#name]
    if (this.#table === undefined) container.submit({ kind: 'create', name, type: 'table', attributes: [] })
    this.#table = container.find(name)
    const all = Array.from(new Map(changes), ([key, value]) => ({
      key: Buffer.from(key),
      value,
      version: LONG_MIN,
    }))
    const keys = all.filter(({ value }) => value === undefined)
    const entries = all.flatMap((one) =>
      one.value === undefined ? [] : [{ ...one, value: Buffer.from(one.value) }],
    )
    const bytes =
      all.reduce((sum, { key }) => sum + key.length, 0) +
      entries.reduce((sum, { value }) => sum + value.length, 0)
    if (bytes > APPEND_BYTES_MAX) return this.close()
    const refusal = container.submitTogether([
      ...(keys.length > 0 ? [{ kind: 'table-remove', name, keys, tableOffset: -1 } as const] : []),
      ...(entries.length > 0 ? [{ kind: 'table-put', name, entries, tableOffset: -1 } as const] : []),
    ])
    // The coordinator's memory is now ahead of the table, so the next request must load it again.
    if (refusal !== undefined) this.close()
  }

  /**
   * Makes the next `durable` prove that this node still is the coordinator. A node learns only from a write that it was
   * replaced. Call it if an answer writes nothing, and would do harm if it were out of date.
   */
  confirm(): void {
    if (this.#env.store.isNode) this.#container.touch()
  }

  /** Rejects with NOT_COORDINATOR. */
  async durable(): Promise<void> {
    await untilDurable(this.#container, Code.NOT_COORDINATOR)
    if (this.isOver) this.close()
    this.signal.throwIfAborted()
  }

  close(): void {
    this.#closing.abort(notCoordinator())
  }
}

/** The coordinators of one kind on this node. Each is made from its table when it is first needed. */
export class Shards<Coordinator> {
  readonly #env: BrokerEnv
  readonly #infix: string
  readonly #load: (shard: Shard) => Coordinator
  readonly #loaded = new Map<string, { readonly shard: Shard; readonly coordinator: Coordinator }>()
  #isClosed = false

  constructor(env: BrokerEnv, kind: 'groups' | 'transactions', load: (shard: Shard) => Coordinator) {
    this.#env = env
    this.#infix = `/#kafka.${kind}.`
    this.#load = load
  }

  containerOf(scope: string, id: string): number {
    return this.#env.store.containerOf(this.#tableOf(scope, id)).id
  }

  /** Throws NOT_COORDINATOR unless this node coordinates the id. */
  of(scope: string, id: string): Coordinator {
    return this.#open(this.#tableOf(scope, id))
  }

  /** The coordinators on this node that have stored something in the scope, or in any. */
  all(scope?: string): Coordinator[] {
    const { store } = this.#env
    const names = scope === undefined ? [...this.#loaded.keys()] : this.#tablesOf(scope)
    return names.flatMap((name) => {
      const container = store.containerOf(name)
      return isServed(store, container) && container.find(name) !== undefined ? [this.#open(name)] : []
    })
  }

  /** The containers of the scope's tables, on all nodes. */
  containersOf(scope: string): Set<number> {
    return new Set(this.#tablesOf(scope).map((name) => this.#env.store.containerOf(name).id))
  }

  /** The scope's coordinators in one container. Throws NOT_COORDINATOR unless this node has it. */
  within(scope: string, container: number): Coordinator[] {
    const names = this.#tablesOf(scope).filter((name) => this.#env.store.containerOf(name).id === container)
    return names.map((name) => this.#open(name))
  }

  /** Call for each segment of a container that has arrived, so that timeouts run without a request. */
  adopt(segment: string): void {
    if (segment.includes(this.#infix) && /^[^/]+\/#kafka\.\w+\.\d+$/.test(segment)) this.#open(segment)
  }

  /** Call every second. */
  dropEnded(): void {
    for (const [name, { shard }] of this.#loaded)
      if (shard.isOver || shard.signal.aborted || this.#isClosed) {
        shard.close()
        this.#loaded.delete(name)
      }
  }

  close(): void {
    this.#isClosed = true
    this.dropEnded()
  }

  #open(name: string): Coordinator {
    const { store } = this.#env
    if (this.#isClosed || !isServed(store, store.containerOf(name))) throw notCoordinator()
    const known = this.#loaded.get(name)
    if (known !== undefined && !known.shard.isOver && !known.shard.signal.aborted) return known.coordinator
    known?.shard.close()
    const shard = new Shard(this.#env, name)
    const coordinator = this.#load(shard)
    this.#loaded.set(name, { shard, coordinator })
    return coordinator
  }

  #tablesOf(scope: string): string[] {
    return Array.from({ length: SHARDS }, (_, nth) => scope + this.#infix + nth)
  }

  #tableOf(scope: string, id: string): string {
    return scope + this.#infix + ((javaHashCode(id) >>> 0) % SHARDS)
  }
}

function notCoordinator(): KafkaError {
  return new KafkaError(Code.NOT_COORDINATOR, 'This node is not the coordinator')
}
