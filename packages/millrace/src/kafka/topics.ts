/** A broker's view of topics. The controller has their records, and this keeps them briefly. */
import { LruCache } from '../base/lru.ts'
import { streamOfTopic, type Topic, topicNameProblem } from '../protocol/kafka/topics.ts'
import type { Site } from './site.ts'

/** A change that was made through another node or protocol takes effect within this time. */
export const FRESH_MS = 1000
/** Counted in partitions. */
const CACHED_MAX = 100_000

export class Topics {
  readonly #site: Site
  readonly #onLearned: (topic: Topic) => void
  readonly #byName = new LruCache<string, { readonly topic: Topic; readonly atMs: number }>(CACHED_MAX)

  constructor(site: Site, onLearned: (topic: Topic) => void) {
    this.#site = site
    this.#onLearned = onLearned
  }

  /** Asks the controller. Without `names` it describes all topics of the scope. The keys are the topics' exact names. */
  async describe(scope: string, names?: readonly string[]): Promise<Map<string, Topic>> {
    const streams = names?.filter((name) => topicNameProblem(name) === undefined).map(streamOfTopic)
    if (streams?.length === 0) return new Map()
    const { topics } = await this.#site.topics('describe', {
      scope,
      streams: streams && [...new Set(streams)],
    })
    for (const name of names ?? []) this.forget(scope, name)
    return new Map(topics.map((topic) => [topic.name, this.learn(topic)]))
  }

  /** May be up to `FRESH_MS` old, unless there is no such topic or it has no such partition. */
  async find(scope: string, name: string, partition = 0): Promise<Topic | undefined> {
    const { topic, atMs = -Infinity } = this.#byName.get(`${scope}/${name}`) ?? {}
    const isFresh = this.#site.host.clock.monotonicMs() - atMs < FRESH_MS
    return isFresh && partition < topic!.partitions.length
      ? topic
      : (await this.describe(scope, [name])).get(name)
  }

  /** Call with what the controller has returned for a change. */
  learn(topic: Topic): Topic {
    const atMs = this.#site.host.clock.monotonicMs()
    this.#byName.set(`${topic.scope}/${topic.name}`, { topic, atMs }, topic.partitions.length)
    this.#onLearned(topic)
    return topic
  }

  forget(scope: string, name: string): void {
    this.#byName.delete(`${scope}/${name}`)
  }
}
