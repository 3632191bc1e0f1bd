/** A broker's view of topics. The controller has their records, and this keeps them briefly. */
import { HeapCache } from '../base/collections/lru.ts'
import type { Backend, Caller } from '../frontends/backend.ts'
import { streamOfTopic, type Topic, topicNameProblem } from '../protocol/kafka/topics.ts'
import { isGone, type BrokerEnv } from './env.ts'

/** A change that was made through another node or protocol takes effect within this time. */
export const FRESH_MS = 1000
const CACHE_BYTES = 32 * 1024 * 1024

interface Creator {
  readonly backend: Pick<Backend, 'controller'>
  readonly caller: Caller
}

export class Topics {
  readonly #env: BrokerEnv
  readonly #onLearned: (topic: Topic) => void
  readonly #byName = new HeapCache<{ readonly topic: Topic; readonly atMs: number }>(CACHE_BYTES)
  /** By scope: the call to the controller that is about to begin. */
  readonly #describing = new Map<string, { names: Set<string>; found: Promise<Map<string, Topic>> }>()
  /** The calls of `current` that have not ended, with their scopes. */
  readonly #lookups = new Map<Promise<unknown>, string>()

  constructor(env: BrokerEnv, onLearned: (topic: Topic) => void) {
    this.#env = env
    this.#onLearned = onLearned
  }

  /** Asks the controller. Without `names` it describes all topics of the scope. The keys are the topics' exact names. */
  async describe(scope: string, names?: readonly string[]): Promise<Map<string, Topic>> {
    const streams = names?.filter((name) => topicNameProblem(name) === undefined).map(streamOfTopic)
    if (streams?.length === 0) return new Map()
    const { topics } = await this.#env.topics('describe', {
      scope,
      streams: streams && [...new Set(streams)],
    })
    for (const name of names ?? []) this.forget(scope, name)
    return new Map(topics.map((topic) => [topic.name, this.learn(topic)]))
  }

  /** May be up to `FRESH_MS` old, unless there is no such topic or it has no such partition. */
  async find(scope: string, name: string, partition = 0): Promise<Topic | undefined> {
    const { topic, atMs = -Infinity } = this.#byName.get(`${scope}/${name}`) ?? {}
    const isFresh = this.#env.host.clock.monotonicMs() - atMs < FRESH_MS
    return isFresh && partition < topic!.partitions.length ? topic : this.current(scope, name)
  }

  /** Asks the controller. One request may open thousands of partitions, and they share one call. */
  async current(scope: string, name: string): Promise<Topic | undefined> {
    if (!this.#describing.has(scope)) {
      const names = new Set<string>()
      const found = Promise.resolve().then(() => {
        this.#describing.delete(scope)
        return this.describe(scope, [...names])
      })
      this.#describing.set(scope, { names, found })
      const forget = (): boolean => this.#lookups.delete(found)
      this.#lookups.set(found, scope)
      found.then(forget, forget)
    }
    const { names, found } = this.#describing.get(scope)!
    names.add(name)
    return (await found).get(name)
  }

  lookupsIn(scope: string): Promise<unknown>[] {
    return [...this.#lookups].flatMap(([lookup, own]) => (own === scope ? [lookup] : []))
  }

  /** The stream whose rights apply to a name. For an alias, that is right only after `resolve`, `find` or `describe`. */
  streamOf(scope: string, name: string): string {
    return this.#byName.get(`${scope}/${name}`)?.topic.stream ?? streamOfTopic(name)
  }

  /** Prepares `streamOf`. A name that is known as a topic's own needs no controller. */
  async resolve(scope: string, name: string): Promise<void> {
    const known = this.#byName.get(`${scope}/${name}`)?.topic
    if (known === undefined || known.alias !== undefined) await this.find(scope, name)
  }

  /** Creates the scope too. Resolves with undefined if the stream exists. The caller has checked the rights and the request. */
  async create(
    request: Pick<Topic, 'scope' | 'name' | 'configs'> & { readonly partitions: number },
    { backend, caller }: Creator,
  ): Promise<Topic | undefined> {
    const { topic } = await this.#env.topics('create', request).catch(async (error: unknown) => {
      if (!isGone(error)) throw error
      await backend.controller.createScope({ scope: request.scope }, caller)
      return this.#env.topics('create', request)
    })
    return topic && this.learn(topic)
  }

  /** Undefined if another client has chosen another spelling first. The caller has checked the rights. */
  async spell({ scope, stream, id }: Topic, name: string): Promise<Topic | undefined> {
    const { topic } = await this.#env.topics('spell', { scope, stream, id, name })
    this.forget(scope, stream)
    return this.learn(topic).name === name ? topic : undefined
  }

  /** Call with what the controller has returned for a change. */
  learn(topic: Topic): Topic {
    const atMs = this.#env.host.clock.monotonicMs()
    this.#byName.set(`${topic.scope}/${topic.name}`, { topic, atMs })
    this.#onLearned(topic)
    return topic
  }

  forget(scope: string, name: string): void {
    this.#byName.delete(`${scope}/${name}`)
  }
}
