/**
 * The definitions of queues. A stream's record has its subscriptions, so they end with the stream, and its rules can see them.
 * The queue's own record, in the scope's table, leads from the name to the streams. It lists a stream before the subscription
 * begins and until it has ended, so a crash leaves no subscription that cannot be found. A record without a subscription counts
 * as absent, unless it is standalone.
 */
import type { KeyedQueue } from '../../base/concurrency/queues.ts'
import { isDeepStrictEqual } from '../../base/equal.ts'
import type { Random } from '../../base/host.ts'
import type { SegmentCalls } from '../../client/wire/segment-calls.ts'
import type { UserReference } from '../../protocol/access/user-reference.ts'
import {
  allQueuesOf,
  type CatalogChange,
  DEFAULT_QUEUE_POLICY,
  type DormantQueue,
  QUEUE_LIMITS,
  type QueueCatalog,
  type QueueDefinition,
  type QueueFlags,
  type QueuePolicy,
  type Subscription,
} from '../../protocol/admin/queues.ts'
import { rejection } from '../../protocol/controller/rejection.ts'
import { ControllerError } from '../../protocol/controller/service.ts'
import { topicNameProblem, topicOfStream } from '../../protocol/kafka/topics.ts'
import { isInternalName, SYSTEM_SCOPE } from '../../protocol/names.ts'
import type { FormatGate } from '../../protocol/store-format.ts'
import type { Names } from '../names/names.ts'
import { plainCodec, type RecordCodec } from '../records/codec.ts'
import { idOf, type RecordKey, type Records } from '../records/records.ts'
import type { Scopes } from '../scopes.ts'
import { localMemberOf } from '../../protocol/admin/sets.ts'
import { firstNumber } from '../stream/history.ts'
import type { StreamChange, StreamRecord } from '../stream/lifecycle.ts'
import { nextQueuesVersion, subscriptionsOf, withSubscriptions } from '../stream/queues.ts'
import { refuse, type Refused, rejectionOf } from '../stream/refusal.ts'
import type { ScopeTable, Streams } from '../stream/streams.ts'
import { withLayout } from '../topics.ts'

const PREFIX = 'q/'

export interface QueueRecord extends QueueFlags {
  readonly policy: QueuePolicy
  readonly streams: readonly string[]
  readonly deadLetterSetBy?: UserReference
}

export const QUEUE_CODEC: RecordCodec<QueueRecord> = plainCodec('queue')

interface Parts {
  readonly scopes: Pick<Scopes, 'open'>
  readonly streams: Streams
  readonly names: Pick<Names, 'find'>
  readonly segments: SegmentCalls
  readonly records: Records<QueueRecord>
  readonly locks: KeyedQueue
  readonly containers: number
  readonly format: FormatGate
  readonly random: Random
}

type Addition = CatalogChange & { readonly stream: string; readonly policy: QueuePolicy }

export class Catalog {
  readonly #parts: Parts

  constructor(parts: Parts) {
    this.#parts = parts
  }

  readonly calls: QueueCatalog = {
    putQueue: async (request) => {
      const open = await this.#open(request.scope)
      if (open === undefined) throw rejection('not-found', `There is no scope ${request.scope}`)
      return this.#parts.locks.run(idOf(keyOf(open, request.queue)), () => this.#put(open, request))
    },

    listQueues: async ({ scope, queue }) => {
      const { records } = this.#parts
      const open = await this.#open(scope)
      const found: (QueueDefinition | undefined)[] = []
      if (open === undefined) return { definitions: [] }
      if (queue !== undefined) {
        const record = (await records.get(keyOf(open, queue)))?.record
        const definition = await this.#definitionOf(open, queue, record)
        return { definitions: definition ? [definition] : [], deadLetterSetBy: record?.deadLetterSetBy }
      }
      for await (const page of records.list(open.table, PREFIX))
        for (const { key, record } of page)
          found.push(await this.#definitionOf(open, key.slice(PREFIX.length), record))
      return { definitions: found.filter((one) => one !== undefined) }
    },

    deleteQueue: async ({ scope, queue, stream }) => {
      const { records, locks } = this.#parts
      const open = await this.#open(scope)
      if (open === undefined) return { definition: undefined }
      const key = keyOf(open, queue)
      return locks.run(idOf(key), async () => {
        const definition = await this.#definitionOf(open, queue, (await records.get(key))?.record)
        for (const one of definition?.streams ?? [])
          if (one === (stream ?? one)) await this.#update(open, one, queue, () => undefined)
        await (stream === undefined ? records.drop(key) : this.#unlist(key, stream))
        return { definition }
      })
    },
  }

  async flagsOf(open: ScopeTable, queue: string): Promise<QueueFlags> {
    const { isStandalone, isKeepFailedSet } =
      (await this.#parts.records.get(keyOf(open, queue)))?.record ?? {}
    return { ...(isStandalone && { isStandalone }), ...(isKeepFailedSet && { isKeepFailedSet }) }
  }

  /** A stream of an unrelated queue that has the name of this copy. The streams of one share group arrive one by one. */
  async rivalOf(
    open: ScopeTable,
    { queue, policy, isShareGroup }: Subscription,
  ): Promise<string | undefined> {
    const { records, streams } = this.#parts
    for (const stream of (await records.get(keyOf(open, queue)))?.record.streams ?? []) {
      const record = await streams.read(open, stream)
      const own = subscriptionOf(record, queue)
      if (own === undefined) continue
      const isAlike = isDeepStrictEqual({ ...own.policy, paused: false }, { ...policy, paused: false })
      if (!isAlike || !(isShareGroup || own.isShareGroup || record!.term !== undefined)) return stream
    }
    return undefined
  }

  /** Defines the dormant queues of a mirror. `subscribe` then promotes it, while no other change can unlist its stream. */
  adopt(
    at: ScopeTable & { readonly stream: string },
    queues: readonly DormantQueue[],
    setBy: UserReference | undefined,
    subscribe: (all: readonly Subscription[]) => Promise<void>,
  ): Promise<void> {
    // Promotions take the locks in the same order.
    const sorted = queues.toSorted((a, b) => (a.queue < b.queue ? -1 : 1))
    const next = (all: readonly Subscription[]): Promise<void> => {
      const one = sorted[all.length]
      if (one === undefined) return subscribe(all)
      return this.#parts.locks.run(idOf(keyOf(at, one.queue)), async () =>
        next([...all, await this.#adopt(at, one, setBy)]),
      )
    }
    return next([])
  }

  /** A step of deleting a stream. It runs under the stream's lock, so it cannot take a queue's. */
  async removeStream(open: ScopeTable, stream: string, record: StreamRecord): Promise<void> {
    for (const { queue } of allQueuesOf(record.queues)) await this.#unlist(keyOf(open, queue), stream)
  }

  /** A step of deleting a scope. It removes the records without a subscription, and resolves with whether there was one. */
  async removeUnused(open: ScopeTable): Promise<boolean> {
    let hasRemoved = false
    const { records } = this.#parts
    for await (const page of records.list(open.table, PREFIX))
      for (const { key, ...stored } of page) {
        const definition = await this.#definitionOf(open, key.slice(PREFIX.length), stored.record)
        if (!definition?.streams.length && (await records.remove({ table: open.table, key }, stored)))
          hasRemoved = true
      }
    return hasRemoved
  }

  async #adopt(
    at: ScopeTable & { readonly stream: string },
    { flags, ...subscription }: DormantQueue,
    setBy: UserReference | undefined,
  ): Promise<Subscription> {
    const { records } = this.#parts
    const { queue } = subscription
    const key = keyOf(at, queue)
    const stored = await records.get(key)
    const others = (await this.#definitionOf(at, queue, stored?.record))?.streams ?? []
    const policy = {
      ...subscription.policy,
      ...(others.length > 0 && stored!.record.policy.paused && { paused: true }),
    }
    const record = {
      ...(flags ?? (await this.flagsOf(at, queue))),
      policy,
      streams: [...others, at.stream],
      ...(policy.deadLetter !== null && setBy && { deadLetterSetBy: setBy }),
    }
    if (
      (await this.rivalOf(at, subscription)) !== undefined ||
      (await records.put(key, record, stored)) === undefined
    )
      throw rejection('unavailable', `The queue ${at.scope}/${queue} was changed meanwhile. Retry`)
    for (const one of others) await this.#update(at, one, queue, (present) => ({ ...present, policy }))
    return { ...subscription, policy }
  }

  async #put(open: ScopeTable, request: CatalogChange): ReturnType<QueueCatalog['putQueue']> {
    const { records, streams } = this.#parts
    const { scope, queue, stream, mayAddStream = false } = request
    const key = keyOf(open, queue)
    const stored = await records.get(key)
    const before = await this.#definitionOf(open, queue, stored?.record)
    const known = before?.streams ?? []
    const subscriptions = await Promise.all(
      known.map(async (one) => subscriptionOf(await streams.read(open, one), queue)),
    )
    const record = recordAfter(before && { ...stored!.record, streams: known }, subscriptions, request)
    const { policy } = record
    const added = stream === undefined || known.includes(stream) ? undefined : { ...request, stream, policy }
    if (added && request.mustExist)
      throw rejection('not-found', `The stream ${scope}/${stream} has no queue ${queue}`)
    if (before === undefined && request.mustExist)
      throw rejection('not-found', `There is no queue ${scope}/${queue}`)
    if (added && known.length > 0 && !mayAddStream)
      throw rejection(
        'conflict',
        `The queue ${scope}/${queue} already reads ${scope}/${known[0]}. Choose another name for the queue of ${scope}/${stream}`,
      )
    if (known.length > 0 && policy.ordered !== before!.policy.ordered)
      throw rejection(
        'conflict',
        `The queue ${scope}/${queue} was created with ordered: ${!policy.ordered}, which cannot change. Keep that value. To switch, stop the writers, let this queue finish its jobs, and delete it. Then create it with from: 'tail', because it would otherwise repeat the finished jobs, and restart the writers`,
      )
    const subscribe = added && (await this.#prepare(open, added))
    const created = before === undefined || added !== undefined
    const result = { definition: { scope, queue, policy, streams: record.streams }, created }
    if (request.isDryRun) return result
    const changed = (): Error =>
      rejection('unavailable', `The queue ${scope}/${queue} was changed meanwhile. Retry`)
    if (!isApproved(before, record, request)) throw changed()
    if (created || !isDeepStrictEqual(record, stored?.record))
      await streams.reserveWhile({ ...key, scope }, async (reserve) => {
        if (created) reserve(1)
        if ((await records.put(key, record, stored)) === undefined) throw changed()
      })
    await subscribe?.()
    for (const one of known)
      await this.#update(open, one, queue, ({ isShareGroup, ...present }) => ({
        ...present,
        policy,
        ...(isShareGroup && (mayAddStream || one !== stream) && { isShareGroup }),
      }))
    return result
  }

  /** Checks a new subscription before anything is written. Resolves with the step that begins it. */
  async #prepare(open: ScopeTable, added: Addition): Promise<() => Promise<void>> {
    const { streams, containers, format, random } = this.#parts
    const { scope, stream, queue, policy, from = 'head', mayAddStream } = added
    const name = `${scope}/${stream}`
    const checked = await this.#streamToRead(open, stream)
    await streams.requireAllowed(open, stream, 'addQueue')
    const refused = refusalOf(checked, added)
    if (refused !== undefined) throw rejectionOf(refused)
    const changed = (): Error => rejection('unavailable', `The stream ${name} was changed meanwhile. Retry`)
    const grownIn = ({ topic }: StreamRecord): number => topic?.layout?.partitions.at(-1)!.sinceEpoch ?? 0
    const to = (current: StreamRecord): StreamChange => {
      const late = refusalOf(current, added)
      if (late !== undefined) return late
      if (subscriptionOf(current, queue) || (policy.ordered && grownIn(current) !== grownIn(checked)))
        throw changed()
      // A share group's consumers have already seen the partitions that Kafka's clients get.
      const fixed = withLayout({ scope, stream }, current, {
        containers,
        format,
        isForKafka: mayAddStream === true,
      })
      const partitions = fixed.topic.layout.partitions.length
      if (policy.ordered && current.topic?.layout && partitions !== (added.orderedFor ?? partitions))
        throw changed()
      const id = nextQueuesVersion(fixed)
      const subscription = {
        queue,
        id,
        uid: random.bytes(8).toString('hex'),
        policy,
        from,
        partitions,
        ...(mayAddStream && { isShareGroup: mayAddStream }),
      }
      return { record: withSubscriptions(fixed, [...subscriptionsOf(fixed), subscription]) }
    }
    return async () => {
      const outcome = await streams.apply(open, stream, {
        kind: 'change',
        as: 'addQueue',
        segmentNumber: firstNumber(checked),
        to,
      })
      if (outcome === 'done') return
      await this.#unlist(keyOf(open, queue), stream)
      throw outcome === 'missing' ? changed() : rejectionOf(outcome)
    }
  }

  async #streamToRead(open: ScopeTable, stream: string): Promise<StreamRecord> {
    const { streams, names } = this.#parts
    const name = `${open.scope}/${stream}`
    const problem = isInternalName(stream) ? 'It is internal' : topicNameProblem(topicOfStream(stream))
    if (problem !== undefined)
      throw new ControllerError('invalid-argument', `A queue cannot read this stream. ${problem}`)
    const record = await streams.read(open, stream)
    if (record !== undefined) return record
    const named = await names.find(open, stream)
    const local = named?.kind === 'set' ? localMemberOf(stream, named.settings) : undefined
    if (local !== undefined) {
      throw rejection(
        'conflict',
        `A queue cannot read ${name}, which is written at several sites. Each site runs its own jobs, so create the queue on ${open.scope}/${local}`,
      )
    }
    throw named === undefined
      ? rejection('not-found', `There is no stream ${name}`)
      : rejection(
          'conflict',
          `A queue cannot read ${name}, which is an alias or a set. Name a stream, or use group.consume()`,
        )
  }

  /** Changes a subscription if it exists. Undefined ends it. */
  async #update(
    open: ScopeTable,
    stream: string,
    queue: string,
    change: (present: Subscription) => Subscription | undefined,
  ): Promise<void> {
    const to = (record: StreamRecord): { record: StreamRecord } => {
      const all = subscriptionsOf(record).flatMap((one) => (one.queue === queue ? (change(one) ?? []) : one))
      return {
        record: isDeepStrictEqual(all, subscriptionsOf(record)) ? record : withSubscriptions(record, all),
      }
    }
    const outcome = await this.#parts.streams.apply(open, stream, { kind: 'change', as: 'progress', to })
    if (typeof outcome === 'object') throw rejectionOf(outcome)
  }

  async #unlist(key: RecordKey, stream: string): Promise<void> {
    const { records } = this.#parts
    for (;;) {
      const stored = await records.get(key)
      if (!stored?.record.streams.includes(stream)) return
      const { record } = stored
      const streams = record.streams.filter((one) => one !== stream)
      if (streams.length > 0 || record.isStandalone) await records.put(key, { ...record, streams }, stored)
      else await records.remove(key, stored)
    }
  }

  async #definitionOf(
    open: ScopeTable,
    queue: string,
    record: QueueRecord | undefined,
  ): Promise<QueueDefinition | undefined> {
    if (record === undefined) return undefined
    const streams: string[] = []
    for (const stream of record.streams)
      if (subscriptionOf(await this.#parts.streams.read(open, stream), queue)) streams.push(stream)
    return streams.length > 0 || record.isStandalone
      ? { scope: open.scope, queue, policy: record.policy, streams }
      : undefined
  }

  async #open(scope: string): Promise<ScopeTable | undefined> {
    return scope === SYSTEM_SCOPE ? undefined : this.#parts.scopes.open(scope)
  }
}

function recordAfter(
  before: QueueRecord | undefined,
  subscriptions: readonly (Subscription | undefined)[],
  change: CatalogChange,
): QueueRecord {
  const { stream, defaults = DEFAULT_QUEUE_POLICY, mayAddStream = false, approval } = change
  const known = before?.streams ?? []
  const policy = { ...(before?.policy ?? defaults), ...change.policy }
  // The defaults are not stored, so that equal policies compare as equal.
  if (policy.paused === false) delete policy.paused
  if (policy.jobsPerSecond === null) delete policy.jobsPerSecond
  const isNative =
    (stream !== undefined && !mayAddStream) || subscriptions.some((one) => one && !one.isShareGroup)
  const isKeepFailedSet =
    change.policy?.keepFailed === undefined ? before?.isKeepFailedSet : !change.resetsKeepFailed
  if (isNative && !isKeepFailedSet) policy.keepFailed = true
  const isStandalone = before?.isStandalone ?? (stream === undefined && (mayAddStream || !isNative))
  const deadLetterSetBy = approval ? approval.setBy : before?.deadLetterSetBy
  return {
    policy,
    streams: stream === undefined || known.includes(stream) ? known : [...known, stream],
    ...(isStandalone && { isStandalone }),
    ...(isKeepFailedSet && { isKeepFailedSet }),
    ...(policy.deadLetter !== null && deadLetterSetBy && { deadLetterSetBy }),
  }
}

/** The broker checks rights outside the queue's lock, so another request may have changed the streams or `deadLetter` since. */
function isApproved(
  before: QueueDefinition | undefined,
  { policy: { deadLetter }, streams }: QueueRecord,
  { approval }: CatalogChange,
): boolean {
  const approved = approval ?? { deadLetter: before?.policy.deadLetter, streams: before?.streams ?? [] }
  return (
    deadLetter === null ||
    (deadLetter === approved.deadLetter && streams.every((one) => approved.streams.includes(one)))
  )
}

/** The refusals that depend on the request. The others are in stream/rules.ts. */
function refusalOf(
  record: StreamRecord,
  { scope, stream, queue, policy, from, term }: Addition,
): Refused | undefined {
  const refusal = (why: string): Refused =>
    refuse('conflict', `Cannot add the queue ${queue} to stream ${scope}/${stream}: ${why}`)
  if (subscriptionsOf(record).length >= QUEUE_LIMITS.perStream)
    return refusal(
      `it has reached the limit of ${QUEUE_LIMITS.perStream} queues. Delete those that are unused`,
    )
  if (policy.ordered && record.settings.kind === undefined)
    return refusal(
      'a plain stream stores no keys, so the queue cannot be ordered. Use a stream that was created with metadata: true',
    )
  // A `from` alone may have been in a worker's code since before the promotion.
  if (record.term !== undefined && (from === undefined || term !== record.term))
    return refusal(
      `it was ${record.restoredFrom === undefined ? 'promoted from a mirror' : 'restored from a backup'} without this queue, so some jobs may be finished or cancelled. Choose a \`from\` and confirm it, with \`millrace queue create --from POSITION --term ${record.term}\` or queue.create({ term: ${record.term} }). 'head' skips no job but repeats finished ones, and a time before the oldest unfinished job repeats fewer`,
    )
  return undefined
}

function keyOf({ table }: ScopeTable, queue: string): RecordKey {
  return { table, key: PREFIX + queue }
}

function subscriptionOf(record: StreamRecord | undefined, queue: string): Subscription | undefined {
  return subscriptionsOf(record).find((one) => one.queue === queue)
}
