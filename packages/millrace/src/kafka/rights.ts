/** Checks one request against its entry in the table of rights. Only this module turns names into the resources whose rights count. */
import { assert } from '../base/assert.ts'
import type { Backend, Caller } from '../frontends/backend.ts'
import type { KafkaPermissions, KafkaRights } from '../protocol/access/kafka-rights.ts'
import {
  EVERYTHING,
  includes,
  type Permission,
  scopeResource,
  streamResource,
} from '../protocol/access/resources.ts'
import { ControllerError } from '../protocol/controller/service.ts'
import { Code, KafkaError } from '../protocol/kafka/errors.ts'
import { streamOfTopic, topicNameProblem } from '../protocol/kafka/topics.ts'
import { unknownTopic } from './env.ts'
import { groupResource } from './groups/names.ts'
import type { Topics } from './topics.ts'

type Kind = keyof KafkaPermissions

const CODES: Readonly<Record<Kind, Code>> = {
  topic: Code.TOPIC_AUTHORIZATION_FAILED,
  newTopic: Code.TOPIC_AUTHORIZATION_FAILED,
  group: Code.GROUP_AUTHORIZATION_FAILED,
  transactionalId: Code.TRANSACTIONAL_ID_AUTHORIZATION_FAILED,
  scope: Code.CLUSTER_AUTHORIZATION_FAILED,
  otherUsers: Code.CLUSTER_AUTHORIZATION_FAILED,
}

interface Client {
  readonly backend: Pick<Backend, 'authorize' | 'audit' | 'requiresLogin'>
  readonly caller: Caller
  readonly scope: string
}

/** Its `cause` is the error for the other protocols. */
export class DeniedError extends KafkaError {}

/** The methods that begin with `require` audit a refusal, and throw `DeniedError`. */
export class Rights {
  readonly scope: string
  readonly #topics: Topics
  readonly #client: Client
  readonly #call: string
  readonly #entry: KafkaRights

  /** `call` is the request's name in the audit log. */
  constructor(topics: Topics, client: Client, call: string, entry: KafkaRights) {
    this.scope = client.scope
    this.#topics = topics
    this.#client = client
    this.#call = call
    this.#entry = entry
  }

  /**
   * For listings, which leave out what the caller may not see. It does not audit. With `entry`, it answers for another API. An
   * alias must have been resolved.
   */
  may(kind: Kind, name = '', entry: KafkaRights = this.#entry): boolean {
    return this.#isOpen || this.#has(this.#needed(kind, entry), this.#resourceOf(kind, name))
  }

  require(kind: Exclude<Kind, 'topic'>, name = ''): void {
    if (!this.may(kind, name)) this.#authorize(kind, this.#resourceOf(kind, name))
  }

  /** Prepares `may` for names that may be aliases. */
  async resolve(names: readonly string[]): Promise<void> {
    if (!this.#isOpen) await Promise.all(names.map((name) => this.#topics.resolve(this.scope, name)))
  }

  /** Rejects with UNKNOWN_TOPIC_OR_PARTITION for a name that no topic can have. */
  async requireOnTopic(name: string): Promise<void> {
    if (topicNameProblem(name) !== undefined) throw unknownTopic(name)
    if (this.#isOpen) return
    await this.#topics.resolve(this.scope, name)
    this.requireOnStream(name, this.#topics.streamOf(this.scope, name))
  }

  /**
   * Call it with each stream that a request for the topic `name` really uses, because an alias may have changed since
   * `requireOnTopic`. A refusal mentions only `name`.
   */
  requireOnStream(name: string, stream: string = streamOfTopic(name)): void {
    if (this.#isOpen) return
    const [permission, resource] = [this.#needed('topic'), streamResource(this.scope, stream)]
    if (this.#has(permission, resource)) return
    // Without the permission on the name itself, an alias looks like any other name.
    this.#authorize('topic', name === stream ? resource : streamResource(this.scope, streamOfTopic(name)))
    const { backend, caller } = this.#client
    backend.audit(caller, { call: this.#call, resource: resource ?? '', outcome: 'refused' })
    const needs = `${permission === 'describe' ? 'read or write' : permission} on the streams of the alias ${this.scope}/${name}`
    const cause = new ControllerError(
      'permission-denied',
      `Permission denied: user "${caller.identity?.name}" needs ${needs}`,
    )
    throw new DeniedError(CODES.topic, cause.message, { cause })
  }

  /** See `KafkaRights.fixesPartitions`. An alias must have been resolved. */
  mayFixPartitions(topic: string): boolean {
    return this.#entry.fixesPartitions === true && this.mayReadOrWrite(topic)
  }

  mayReadOrWrite(topic: string): boolean {
    const resource = this.#resourceOf('topic', topic)
    return this.#isOpen || this.#has('read', resource) || this.#has('write', resource)
  }

  /** Records the outcome of an administrative change in the audit log. */
  audit(
    kind: 'topic' | 'group',
    name: string,
    outcome: 'done' | 'failed' | 'unknown',
    call: string = this.#call,
  ): void {
    const { backend, caller } = this.#client
    backend.audit(caller, { call, resource: this.#resourceOf(kind, name) ?? '', outcome })
  }

  get #isOpen(): boolean {
    return !this.#client.backend.requiresLogin()
  }

  #needed(kind: Kind, entry = this.#entry): Permission {
    const permission = entry[kind]
    assert(permission !== undefined, 'a request uses only what its entry in the table of rights declares')
    return permission
  }

  /** Undefined for a name that nothing can have. */
  #resourceOf(kind: Kind, name: string): string | undefined {
    const { scope } = this
    if (kind === 'group') return groupResource(scope, name)
    if (kind !== 'topic') return kind === 'otherUsers' ? EVERYTHING : scopeResource(scope)
    return topicNameProblem(name) === undefined
      ? streamResource(scope, this.#topics.streamOf(scope, name))
      : undefined
  }

  #has(permission: Permission, resource: string | undefined): boolean {
    return (
      resource !== undefined && includes(this.#client.caller.identity?.permissionOn(resource), permission)
    )
  }

  #authorize(kind: Kind, resource = ''): void {
    const { backend, caller } = this.#client
    try {
      backend.authorize(caller, this.#call, { permission: this.#needed(kind), resource })
    } catch (cause) {
      throw new DeniedError(CODES[kind], (cause as Error).message, { cause })
    }
  }
}
