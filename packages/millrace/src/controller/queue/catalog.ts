/**
 * The definitions of queues. A stream's record has its subscriptions, so they end with the stream, and its rules can see them.
 * The queue's own record, in the scope's table, leads from the name to the streams. It lists a stream before the subscription
 * begins and until it has ended, so a crash leaves no subscription that cannot be found.
 */
import type { KeyedQueue } from '../../base/concurrency/queues.ts'
import { isDeepStrictEqual } from '../../base/equal.ts'
import {
  DEFAULT_QUEUE_POLICY,
  type QueueCatalog,
  type QueueDefinition,
  type QueuePolicy,
  type Subscription,
} from '../../protocol/admin/queues.ts'
import { rejection } from '../../protocol/controller/rejection.ts'
import { SYSTEM_SCOPE } from '../../protocol/names.ts'
import { plainCodec, type RecordCodec } from '../records/codec.ts'
import { idOf, type RecordKey, type Records } from '../records/records.ts'
import type { Scopes } from '../scopes.ts'
import type { StreamRecord } from '../stream/lifecycle.ts'
import type { ScopeTable, Streams } from '../stream/streams.ts'
import { withLayout } from '../topics.ts'

const PREFIX = 'q/'

interface QueueRecord {
  readonly policy: QueuePolicy
  readonly streams: readonly string[]
}

export const QUEUE_CODEC: RecordCodec<QueueRecord> = plainCodec('queue')

interface Parts {
  readonly scopes: Pick<Scopes, 'open'>
  readonly streams: Streams
  readonly records: Records<QueueRecord>
  readonly locks: KeyedQueue
  readonly containers: number
}

export function queueCatalog({ scopes, streams, records, locks, containers }: Parts): QueueCatalog {
  const openScope = async (scope: string): Promise<ScopeTable | undefined> =>
    scope === SYSTEM_SCOPE ? undefined : scopes.open(scope)

  async function definitionOf(
    open: ScopeTable,
    queue: string,
    record: QueueRecord,
  ): Promise<QueueDefinition> {
    const subscribed: string[] = []
    for (const stream of record.streams)
      if (subscriptionOf(await streams.read(open, stream), queue) !== undefined) subscribed.push(stream)
    return { scope: open.scope, queue, policy: record.policy, streams: subscribed }
  }

  async function change(
    open: ScopeTable,
    stream: string,
    to: (record: StreamRecord) => StreamRecord,
  ): Promise<void> {
    const outcome = await streams.apply(open, stream, {
      kind: 'change',
      as: 'progress',
      to: (record) => ({ record: to(record) }),
    })
    if (typeof outcome === 'object') throw rejection('conflict', outcome.refused.reason)
  }

  return {
    async putQueue({ scope, queue, stream, from = 'head', defaults = DEFAULT_QUEUE_POLICY, ...request }) {
      const open = await openScope(scope)
      if (open === undefined) throw rejection('not-found', `There is no scope ${scope}`)
      const key = keyOf(open, queue)
      return locks.run(idOf(key), async () => {
        const stored = await records.get(key)
        const before = stored && (await definitionOf(open, queue, stored.record))
        const known = before?.streams ?? []
        const isAdded = stream !== undefined && !known.includes(stream)
        if (isAdded && (await streams.read(open, stream)) === undefined)
          throw rejection('not-found', `There is no stream ${scope}/${stream}`)
        if (isAdded && known.length > 0 && request.mayAddStream !== true)
          throw rejection('conflict', `The queue ${scope}/${queue} reads another stream. Choose another name`)
        const policy = { ...(before?.policy ?? defaults), ...request.policy }
        if (known.length > 0 && policy.ordered !== before!.policy.ordered)
          throw rejection(
            'conflict',
            `The queue ${scope}/${queue} was created with ordered: ${!policy.ordered}, which cannot change`,
          )
        const record = { policy, streams: isAdded ? [...known, stream] : known }
        if (
          !isDeepStrictEqual(record, stored?.record) &&
          (await records.put(key, record, stored)) === undefined
        )
          throw rejection('unavailable', `The queue ${scope}/${queue} was changed meanwhile. Retry`)
        for (const one of record.streams)
          await change(open, one, (current) => {
            const present = subscriptionOf(current, queue)
            if (present !== undefined) return withSubscription(current, queue, { ...present, policy })
            if (one !== stream) return current
            const fixed = withLayout({ scope, stream }, current, containers)
            const partitions = fixed.topic.layout.partitions.length
            return withSubscription(fixed, queue, { queue, id: nextVersion(fixed), policy, from, partitions })
          })
        return { definition: { scope, queue, ...record }, created: before === undefined || isAdded }
      })
    },

    async listQueues({ scope, queue }) {
      const open = await openScope(scope)
      if (open === undefined) return { definitions: [] }
      if (queue !== undefined) {
        const stored = await records.get(keyOf(open, queue))
        return { definitions: stored === undefined ? [] : [await definitionOf(open, queue, stored.record)] }
      }
      const definitions: QueueDefinition[] = []
      for await (const page of records.list(open.table, PREFIX))
        for (const { key, record } of page)
          definitions.push(await definitionOf(open, key.slice(PREFIX.length), record))
      return { definitions }
    },

    async deleteQueue({ scope, queue, stream }) {
      const open = await openScope(scope)
      if (open === undefined) return { definition: undefined }
      const key = keyOf(open, queue)
      return locks.run(idOf(key), async () => {
        const stored = await records.get(key)
        const definition = stored && (await definitionOf(open, queue, stored.record))
        for (const one of definition?.streams ?? [])
          if (one === (stream ?? one))
            await change(open, one, (record) => withSubscription(record, queue, undefined))
        if (stream === undefined) await records.drop(key)
        return { definition }
      })
    },
  }
}

function keyOf({ table }: ScopeTable, queue: string): RecordKey {
  return { table, key: PREFIX + queue }
}

function subscriptionOf(record: StreamRecord | undefined, queue: string): Subscription | undefined {
  return record?.queues?.all.find((one) => one.queue === queue)
}

function nextVersion({ queues }: StreamRecord): number {
  return (queues?.version ?? 0) + 1
}

function withSubscription(
  record: StreamRecord,
  queue: string,
  subscription: Subscription | undefined,
): StreamRecord {
  if (isDeepStrictEqual(subscriptionOf(record, queue), subscription)) return record
  const others = record.queues?.all.filter((one) => one.queue !== queue) ?? []
  return {
    ...record,
    queues: { version: nextVersion(record), all: subscription ? [...others, subscription] : others },
  }
}
