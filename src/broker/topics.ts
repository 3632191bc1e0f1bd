/**
 * A broker's view of topics. The controller has their records, and this caches them.
 *
 * While a cluster's controller does not answer, the cache stands in for it. That is safe because containers enforce ownership,
 * seals and deletion, and because a committed offset carries its topic's id. The cache never says that a topic is missing.
 * Code that deletes data or opens a partition must use `describe` or `current`.
 */
import type { Caller, CallerBackend } from '../access/caller.ts'
import { HeapCache, RecentCalls } from '../base/collections/lru.ts'
import { KeyedQueue } from '../base/concurrency/queues.ts'
import { within } from '../base/concurrency/waiting.ts'
import { ControllerError } from '../protocol/controller/service.ts'
import { streamOfTopic, type Topic, topicNameProblem, topicOfStream } from '../protocol/kafka/topics.ts'
import { isGone, isMoving, type BrokerEnv } from './env.ts'

/** A change that was made through another node or protocol takes effect within this time. */
export const FRESH_MS = 1000
/** Bounds how old the cache is when the controller fails. */
export const REFRESH_MS = 5000
/** The parts of `BrokerBudget.topics`: for descriptions, for the ids that clients use, and for those that they have just looked up. */
const SHARES = { byName: 27 / 32, ids: 4 / 32, idLookups: 1 / 32 }
/** Twice the clients' `metadata.max.age.ms`. */
const UNUSED_MS = 10 * 60_000
/** How long a request waits for the controller, and for how long later requests then do not. */
const CONTROLLER_MS = { wait: 500, skip: 1000 }

interface Cached {
  readonly topic: Topic
  readonly atMs: number
  usedMs: number
}

interface Creator {
  readonly backend: Pick<CallerBackend, 'controller'>
  readonly caller: Caller
}

export class Topics {
  readonly #env: BrokerEnv
  readonly #onLearned: (topic: Topic) => void
  readonly #byName: HeapCache<Cached>
  /** By scope: the call to the controller that is about to begin. */
  readonly #describing = new Map<string, { names: Set<string>; found: Promise<Map<string, Topic>> }>()
  /** The calls of `current` and `lookUpId` that have not ended, with their scopes. */
  readonly #lookups = new Map<Promise<unknown>, string>()
  /** By `scope/id`, the names of topics that clients have asked for by id. A listing does not fill it, so it evicts none of them. */
  readonly #namesById: HeapCache<string>
  readonly #idLookups: RecentCalls
  /** A scope has one scan for ids in flight. All lookups that arrive meanwhile share the next one. */
  readonly #scans = new KeyedQueue()
  readonly #nextScan = new Map<string, { ids: Set<string>; names: Promise<Map<string, string>> }>()
  /** The ids of the topics for which `noteUse` is waiting. */
  readonly #noting = new Set<string>()
  #skipsUntilMs = -Infinity

  constructor(env: BrokerEnv, onLearned: (topic: Topic) => void) {
    this.#env = env
    this.#byName = new HeapCache(SHARES.byName * env.budget.topics)
    this.#namesById = new HeapCache(SHARES.ids * env.budget.topics)
    this.#idLookups = new RecentCalls({ bytesMax: SHARES.idLookups * env.budget.topics, freshMs: FRESH_MS })
    this.#onLearned = onLearned
  }

  /**
   * Asks the controller. Without `names` it describes all topics of the scope, by default without sets, which no pattern may match.
   * The keys are the topics' exact names.
   */
  async describe(
    scope: string,
    names?: readonly string[],
    { withSets = names !== undefined }: { readonly withSets?: boolean } = {},
  ): Promise<Map<string, Topic>> {
    const streams = names?.filter((name) => topicNameProblem(name) === undefined).map(streamOfTopic)
    if (streams?.length === 0) return new Map()
    const { topics } = await this.#env.topics('describe', {
      scope,
      streams: streams && [...new Set(streams)],
      withSets,
    })
    this.#skipsUntilMs = -Infinity
    for (const name of names ?? []) this.forget(scope, name)
    return new Map(topics.map((topic) => [topic.name, this.learn(topic)]))
  }

  /** Like `describe`, for stored names. */
  async describeStreams(scope: string, streams: readonly string[]): Promise<Topic[]> {
    return [...(await this.describe(scope, streams.map(topicOfStream))).values()]
  }

  /** Up to `FRESH_MS` old while the controller answers. It waits for the controller unless `cached` has the partition. */
  async find(scope: string, name: string, partition = 0): Promise<Topic | undefined> {
    const entry = this.#use(scope, name)
    const ask = (): Promise<Topic | undefined> => this.current(scope, name)
    if (entry === undefined || partition >= entry.topic.partitions.length) return ask()
    if (entry.usedMs - entry.atMs < FRESH_MS) return entry.topic
    return entry.topic.alias === undefined ? this.promptly(ask, entry.topic) : ask()
  }

  /** Like `find`, but rejects with `unavailable` instead of waiting for a failing controller. */
  findPromptly(scope: string, name: string, partition = 0): Promise<Topic | undefined> {
    const find = (): Promise<Topic | undefined> => this.find(scope, name, partition)
    return partition < (this.cached(scope, name)?.partitions.length ?? 0) ? find() : this.promptly(find)
  }

  /** What may stand in for the controller's answer. An alias may not: `point` seals nothing, so its old stream still accepts writes. */
  cached(scope: string, name: string): Topic | undefined {
    const topic = this.#use(scope, name)?.topic
    return topic?.alias === undefined ? topic : undefined
  }

  /** Whether a forced promotion has skipped offsets of the topic or alias, as far as the cache knows. */
  wasForced(scope: string, name: string): boolean {
    return this.#byName.peek(`${scope}/${name}`)?.topic.forcedTerm !== undefined
  }

  /** By id, the names that the scope's cached topics had. A name may belong to another topic by now. */
  cachedNames(scope: string): Map<string, string> {
    const names = new Map<string, string>()
    for (const { topic } of this.#byName.values()) if (topic.scope === scope) names.set(topic.id, topic.name)
    return names
  }

  /** The name that a topic with this id had, if `rememberId` was told. The name may belong to another topic by now. */
  nameOfId(scope: string, id: string): string | undefined {
    return this.#namesById.get(`${scope}/${id}`)
  }

  rememberId(scope: string, id: string, name: string): void {
    this.#namesById.set(`${scope}/${id}`, name)
  }

  /**
   * Asks the controller, which scans the scope. That begins after the first call for the id, so it finds a topic that another
   * node has just created. Calls for the same id share the answer for `FRESH_MS`.
   */
  lookUpId(scope: string, id: string): Promise<string | undefined> {
    return this.#idLookups.run(this.#env.host.clock, `${scope}/${id}`, async () => {
      if (!this.#nextScan.has(scope)) {
        const ids = new Set<string>()
        const names = this.#scans.run(scope, async () => {
          this.#nextScan.delete(scope)
          const { topics } = await this.#env.topics('describe', { scope, ids: [...ids] })
          return new Map(topics.map((topic) => [topic.id, this.learn(topic).name]))
        })
        this.#nextScan.set(scope, { ids, names })
        this.#track(scope, names)
      }
      const { ids, names } = this.#nextScan.get(scope)!
      ids.add(id)
      return (await names).get(id)
    })
  }

  /**
   * Runs `ask`, which needs the controller. Resolves with `fallback` if the controller is slow or failing. Without a fallback, it
   * waits for a slow controller, and rejects with `unavailable` for a failing one. A single server always waits.
   */
  async promptly<T>(ask: () => Promise<T>, fallback?: T): Promise<T> {
    const { cluster, host } = this.#env
    if (cluster === undefined) return ask()
    const { clock } = host
    let asking: Promise<T> | undefined
    let isSettled = false
    while (!cluster.isControllerFailing()) {
      if (fallback !== undefined && clock.monotonicMs() < this.#skipsUntilMs) break
      asking ??= ask().finally(() => {
        isSettled = true
      })
      const answer = asking
      await within(clock, CONTROLLER_MS.wait, () => answer)
      if (isSettled)
        return answer.catch((error: unknown) => {
          if (fallback === undefined || !isMoving(error)) throw error
          return fallback
        })
      if (fallback !== undefined) this.#skipsUntilMs = clock.monotonicMs() + CONTROLLER_MS.skip
    }
    if (fallback !== undefined) return fallback
    throw noController()
  }

  /** In a cluster, call every `REFRESH_MS`. An old entry could show clients fewer partitions than they already use. Never rejects. */
  async refresh(): Promise<void> {
    const nowMs = this.#env.host.clock.monotonicMs()
    const due = []
    for (const entry of this.#byName.values()) {
      const { topic, atMs, usedMs } = entry
      if (topic.alias !== undefined) continue
      if (nowMs - usedMs > UNUSED_MS) this.forget(topic.scope, topic.name)
      else if (nowMs - atMs >= FRESH_MS) due.push(entry)
    }
    for (const [scope, entries] of Map.groupBy(due, ({ topic }) => topic.scope)) {
      const names = entries.map(({ topic }) => topic.name)
      try {
        await this.describe(scope, names)
        // A refresh does not count as a use.
        for (const { topic, usedMs } of entries) {
          const entry = this.#byName.peek(`${scope}/${topic.name}`)
          if (entry !== undefined) entry.usedMs = usedMs
        }
      } catch (error) {
        if (!isMoving(error)) for (const name of names) this.forget(scope, name)
      }
    }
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
      this.#track(scope, found)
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

  /** Call when a consumer fetches. The next call repeats it if it fails, because the partitions also work while they share segments. */
  noteUse({ scope, stream, id, isOnlySeen, mirrorOf }: Topic): void {
    if (!isOnlySeen || mirrorOf !== undefined || this.#noting.has(id)) return
    this.#noting.add(id)
    void this.#env
      .topics('fix', { scope, stream, id, isLook: false })
      .then(({ topic }) => this.learn(topic))
      .catch(() => this.#env.tasks.pause(FRESH_MS))
      .finally(() => this.#noting.delete(id))
  }

  /** Call with what the controller has returned for a change. */
  learn(topic: Topic): Topic {
    const atMs = this.#env.host.clock.monotonicMs()
    this.#byName.set(`${topic.scope}/${topic.name}`, { topic, atMs, usedMs: atMs })
    this.#onLearned(topic)
    return topic
  }

  forget(scope: string, name: string): void {
    this.#byName.delete(`${scope}/${name}`)
  }

  #track(scope: string, lookup: Promise<unknown>): void {
    const forget = (): boolean => this.#lookups.delete(lookup)
    this.#lookups.set(lookup, scope)
    lookup.then(forget, forget)
  }

  #use(scope: string, name: string): Cached | undefined {
    const entry = this.#byName.get(`${scope}/${name}`)
    if (entry !== undefined) entry.usedMs = this.#env.host.clock.monotonicMs()
    return entry
  }
}

export function noController(): ControllerError {
  return new ControllerError('unavailable', "The cluster's controller does not answer. Retry")
}
