/** Finds the topics that a subscription of KIP-848 stands for. */
import type { Clock } from '../../base/host.ts'
import { LruCache } from '../../base/collections/lru.ts'
import { Code, KafkaError } from '../../protocol/kafka/errors.ts'
import type { Topic } from '../../protocol/kafka/topics.ts'
import { FRESH_MS, type Topics } from '../topics.ts'
import type { SubscribedTopic, Subscription } from './consumer.ts'

const REGEX_LENGTH_MAX = 10_000
const NAMES_MAX = 10_000
const CACHED_MAX = 100

interface Pattern {
  matches(name: string): boolean
}

export class Subscriptions {
  readonly #topics: Topics
  readonly #clock: Clock
  readonly #patterns = new LruCache<string, Pattern>(CACHED_MAX)
  /** By scope. All members with a regular expression share one listing. */
  readonly #listings = new LruCache<string, { atMs: number; topics: Promise<Map<string, Topic>> }>(CACHED_MAX)

  constructor(topics: Topics, clock: Clock) {
    this.#topics = topics
    this.#clock = clock
  }

  /** The result is ordered by name, and up to `FRESH_MS` old. Rejects with INVALID_REGULAR_EXPRESSION. */
  async resolve(
    scope: string,
    { names, regex }: Subscription,
    mayRead: (name: string) => boolean,
  ): Promise<SubscribedTopic[]> {
    if (names.length > NAMES_MAX)
      throw new KafkaError(Code.INVALID_REQUEST, `A member subscribes to at most ${NAMES_MAX} topics`)
    const found = new Map<string, Topic | undefined>()
    if (regex !== '') {
      const pattern = this.#patterns.get(regex) ?? (await compile(regex))
      this.#patterns.set(regex, pattern)
      for (const [name, topic] of await this.#list(scope)) if (pattern.matches(name)) found.set(name, topic)
    }
    for (const name of names) found.set(name, await this.#topics.find(scope, name))
    return [...found.keys()].toSorted().flatMap((name) => {
      const topic = found.get(name)
      return topic !== undefined && mayRead(name)
        ? [{ id: topic.id, name, partitions: topic.partitions.length }]
        : []
    })
  }

  #list(scope: string): Promise<Map<string, Topic>> {
    const atMs = this.#clock.monotonicMs()
    const known = this.#listings.get(scope)
    if (known !== undefined && atMs - known.atMs < FRESH_MS) return known.topics
    const topics = this.#topics.describe(scope)
    this.#listings.set(scope, { atMs, topics })
    return topics
  }
}

/** RE2 is the syntax that KIP-848 prescribes. Unlike `RegExp`, it matches in linear time. */
async function compile(regex: string): Promise<Pattern> {
  const { RE2JS } = await import('re2js')
  try {
    if (regex.length > REGEX_LENGTH_MAX) throw new Error(`It has more than ${REGEX_LENGTH_MAX} characters`)
    return RE2JS.compile(regex)
  } catch (cause) {
    const problem = (cause as Error).message.slice(0, 500)
    throw new KafkaError(
      Code.INVALID_REGULAR_EXPRESSION,
      `The subscription is not valid in RE2: ${problem}`,
      { cause },
    )
  }
}
