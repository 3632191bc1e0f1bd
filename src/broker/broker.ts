/**
 * The Kafka broker of one node, without its port: the partitions that it leads, and the groups and transactions that it
 * coordinates. Nothing here checks rights.
 */
import { LruCache } from '../base/collections/lru.ts'
import { ByteBudget } from '../base/concurrency/byte-budget.ts'
import { mapInParallel } from '../base/concurrency/queues.ts'
import { FirstError } from '../base/concurrency/tasks.ts'
import { sleep, within } from '../base/concurrency/waiting.ts'
import { Code, isKafkaError, KafkaError } from '../protocol/kafka/errors.ts'
import { type Delivered, isBrokerSegment, type SharedDelivery, type Topic } from '../protocol/kafka/topics.ts'
import type { Problem } from '../protocol/admin/activity.ts'
import type { Obstacle } from '../protocol/admin/purge.ts'
import type { OpenTransaction } from '../protocol/admin/resource-views.ts'
import type { Container } from '../segment-store/container/container.ts'
import { Aliases, type SwitchCalls } from './aliases.ts'
import { GroupCoordinator, type GroupSummary } from './groups/coordinator.ts'
import { outOfRange, startsOf } from './groups/idle.ts'
import { refusalsOf } from './groups/kafka-streams.ts'
import { Lags, offsetAfterGaps } from './groups/lags.ts'
import type { MemberDescription } from './groups/membership.ts'
import type { Commit } from './groups/offsets.ts'
import { KeyRefusals } from './inbox/key-refusals.ts'
import { CLAIMED_KEYS, type KeyClaim } from './inbox/records.ts'
import { problemsOf } from './groups/problems.ts'
import { Rejoins } from './groups/rejoins.ts'
import { Subscriptions } from './groups/subscriptions.ts'
import { deliveryBytesMax, sharedDeliveries, storeDelivery } from './inbox/shared-deliveries.ts'
import { type LeaderCalls, PartitionLeaders } from './native/leaders.ts'
import { type MirrorCalls, Mirrors } from './mirrors.ts'
import { batchedCalls } from './partition/batched-calls.ts'
import { type Bounds, Looks } from './partition/looks.ts'
import type { Marker, Partition } from './partition/partition.ts'
import { type PartitionName, Partitions } from './partition/partitions.ts'
import { type RecordCalls, recordCalls } from './partition/records.ts'
import type { View, ViewName } from './partition/view.ts'
import { copyCalls, type CopyCalls } from './queues/copies/calls.ts'
import { eraseJobs } from './queues/erasure.ts'
import { type HoldCalls, QueueHolds } from './queues/holds.ts'
import { type QueueCalls, QueueLeader } from './queues/leader.ts'
import { DeadLetters } from './queues/operations/dead-letters.ts'
import { type OperationCalls, operationCalls } from './queues/operations/leader-calls.ts'
import type { OrderCalls } from './queues/order/calls.ts'
import { QueueOrder } from './queues/order/order.ts'
import { Queues } from './queues/queues.ts'
import { Shards } from './shards.ts'
import type { MemberConfigs } from './groups/share.ts'
import { ShareSessions } from './queues/share-sessions.ts'
import { isServed, type BrokerEnv, unlessMoving, withTimeout } from './env.ts'
import { FRESH_MS, REFRESH_MS, type Topics } from './topics.ts'
import { PortTraffic } from './traffic.ts'
import {
  type Participant,
  type ProducerId,
  type Transactional,
  TransactionCoordinator,
} from './transactions.ts'

const TICK_MS = 1000
/** Kafka's `log.cleaner.backoff.ms`. */
const CLEAN_MS = 15_000
/** Kafka's `offsets.retention.check.interval.ms`. */
const CLEAN_GROUPS_MS = 10 * 60_000
/** Limits for the end offsets of a group's partitions. The first use of a long stream can take much longer. */
const END_OFFSETS = { waitMs: 2000, concurrency: 64 }
/** Limits for asking leaders about gaps. A consumer that starts may wait this long. */
const GAPS = { ms: 1000, code: Code.OFFSET_NOT_AVAILABLE, concurrency: 256 }
/** The limit for asking the coordinators about an alias. */
const REJOINS = { ms: 5000, code: Code.NOT_LEADER_OR_FOLLOWER }

export interface GroupOffset extends Pick<Commit, 'topic' | 'partition' | 'offset' | 'metadata'> {
  /** The offset of the partition's next record. Undefined, like the lags, if its leader has not answered in time or it has no offsets yet. */
  readonly endOffset: number | undefined
  readonly lag: number | undefined
  /** See `Lags`. */
  readonly lagMs: number | undefined
}

export interface GroupDescription extends GroupSummary {
  readonly members: readonly MemberDescription[]
  /** The committed offsets, ordered by topic and partition. */
  readonly offsets: readonly GroupOffset[]
  readonly problems: readonly Problem[]
}

interface GroupName {
  readonly scope: string
  readonly id: string
}

/** What brokers ask each other. A field may be added but never changed. */
export interface BrokerCalls
  extends RecordCalls,
    SwitchCalls,
    MirrorCalls,
    LeaderCalls,
    QueueCalls,
    OperationCalls,
    OrderCalls,
    CopyCalls,
    HoldCalls {
  deliver(delivery: SharedDelivery): Promise<Delivered>
  /** With `unreadFrom`, it also answers with the lag of a group that has committed this offset. `skipped` counts up to `until`. */
  endOffset(
    request: ViewName & { unreadFrom?: number; until?: number },
  ): Promise<{ offset: number; lagMs?: number; skipped?: number }>
  /** See `Broker.passGaps`. */
  passGaps(request: ViewName & { offset: number }): Promise<{ offset: number }>
  /** See `TransactionCoordinator.join`. */
  joinTransaction(
    request: Transactional &
      ProducerId & { scope: string; participants: readonly Participant[]; mayAdd: boolean },
  ): Promise<{ number: number }>
  claimKeys(request: KeyClaim & { scope: string }): Promise<object>
  endInPartition(request: PartitionName & { marker: Marker }): Promise<object>
  endInGroup(request: GroupName & { marker: Marker }): Promise<object>
  /** With `alias`, it answers `GroupCoordinator.hasStaleMembers` instead. A node of an earlier release ignores that field. */
  listGroups(request: {
    scope: string
    container: number
    alias?: string
  }): Promise<{ groups: GroupSummary[]; hasStaleMembers?: boolean }>
  describeGroup(request: GroupName): Promise<
    Omit<GroupDescription, 'offsets' | 'problems'> & {
      commits: Commit[]
      refusedInputs?: readonly string[] | undefined
    }
  >
  deleteGroup(request: GroupName): Promise<object>
  /** Rejects with UNKNOWN_MEMBER_ID if the group has members. */
  resetGroup(request: GroupName & { commits: readonly Commit[] }): Promise<object>
  /** See `GroupCoordinator.skip`. */
  skipRecord(request: GroupName & { from: number | undefined; commit: Commit }): Promise<{ isMoved: boolean }>
  /** With `changes`, it creates the share group. See `ShareGroup.configure`. */
  shareConfigs(
    request: GroupName & { changes: Readonly<Record<string, string | null>> | undefined },
  ): Promise<{ configs: MemberConfigs }>
  listTransactions(request: {
    scope: string
    container: number
  }): Promise<{ transactions: OpenTransaction[] }>
  /** See `TransactionCoordinator.abort`. */
  abortTransaction(request: GroupName & { topics: readonly string[] }): Promise<object>
}

type RequestOf<N extends keyof BrokerCalls> = Parameters<BrokerCalls[N]>[0]
type Served = { readonly response: object } | { readonly code: Code; readonly message: string }

export class Broker {
  readonly env: BrokerEnv
  readonly topics: Topics
  readonly partitions: Partitions
  readonly aliases: Aliases = new Aliases(this)
  readonly looks: Looks = new Looks(this)
  readonly mirrors: Mirrors = new Mirrors(this)
  readonly leaders: PartitionLeaders = new PartitionLeaders(this)
  readonly keyRefusals: KeyRefusals = new KeyRefusals(this)
  readonly deadLetters: DeadLetters = new DeadLetters(this)
  readonly queueLeader: QueueLeader = new QueueLeader(this)
  readonly queueOrder: QueueOrder = new QueueOrder(this)
  readonly queues: Queues = new Queues(this)
  readonly shareSessions: ShareSessions = new ShareSessions()
  readonly groups: Shards<GroupCoordinator>
  readonly rejoins: Rejoins
  readonly subscriptions: Subscriptions
  readonly transactions: Shards<TransactionCoordinator>
  readonly traffic: PortTraffic = new PortTraffic()
  /** The containers whose segments this broker has looked through. */
  readonly #adopted = new WeakSet<Container>()
  readonly #holds = new QueueHolds(this)
  readonly lags: Lags = new Lags()

  constructor(given: Omit<BrokerEnv, 'deliver'>) {
    const { host, store, tasks } = given
    const env: BrokerEnv = {
      ...given,
      topics: batchedCalls(given.topics, host.clock),
      deliver: sharedDeliveries(
        (delivery) => this.call(store.containerOf(delivery.segment).id, 'deliver', delivery, tasks.signal),
        { clock: host.clock, bytesMax: deliveryBytesMax(given) },
      ),
    }
    this.env = env
    const onOpened = (opened: Partition): void => {
      const log = opened.batchLog
      this.looks.forget(opened)
      void this.mirrors.endInherited(opened)
      // Their commits would succeed without the records in this partition.
      if (log.hasAborted)
        this.abortTransactionsIn(log.topic.scope, log.topic.name).catch((error: unknown) =>
          log.report('aborting', error),
        )
    }
    this.partitions = new Partitions(env, tasks.signal, {
      onOpened,
      isBusy: (one) => this.aliases.isAnnouncing(one),
    })
    this.topics = this.partitions.topics
    const parts = {
      host,
      time: store.time,
      topics: this.topics,
      era: () => store.era,
      startsOf: async (topic: Topic) => {
        // Until then, another node may serve the alias's old stream at these offsets.
        if (env.cluster !== undefined) await sleep(host.clock, FRESH_MS, tasks.signal)
        return startsOf(this, topic)
      },
    }
    this.groups = new Shards(env, 'groups', (shard) => new GroupCoordinator(shard, parts))
    this.rejoins = new Rejoins(host.clock, (scope, alias) => this.#hasStaleMembers(scope, alias))
    this.subscriptions = new Subscriptions(this.topics, host.clock, env.budget.subscriptions)
    const send = this.#sendMarker.bind(this)
    const markers = new ByteBudget({ bytesMax: env.budget.markers })
    const keys = new LruCache<string, Map<number, number>>(CLAIMED_KEYS.all)
    this.transactions = new Shards(
      env,
      'transactions',
      (shard) =>
        new TransactionCoordinator(shard, {
          host,
          time: store.time,
          era: parts.era,
          timeoutMsMax: env.transactionMsMax,
          tasks,
          send,
          markers,
          keys,
        }),
    )
    this.#tick()
    // An embedded store has no sessions to expire, and should rarely wake its process.
    const tickMs = env.hasPort || store.isNode ? TICK_MS : CLEAN_MS
    tasks.every({ name: 'kafka-coordinator', part: 'tick' }, tickMs, () => this.#tick())
    if (env.cluster !== undefined)
      tasks.every({ name: 'kafka-coordinator', part: 'topics' }, REFRESH_MS, () => this.topics.refresh())
    tasks.every({ name: 'kafka-cleaner' }, CLEAN_MS, () =>
      this.partitions.clean(() => this.#holds.visitAll()),
    )
    if (env.isRescue) return
    tasks.every({ name: 'kafka-coordinator', part: 'offsets' }, CLEAN_GROUPS_MS, async () => {
      const errors = new FirstError()
      for (const coordinator of this.groups.all())
        await this.#cleanGroups(coordinator).catch(unlessMoving).catch(errors.keep)
      errors.throwIfAny()
    })
  }

  /** Calls the broker that has the container, once. Rejects with `KafkaError`, or with `ControllerError` if no node answers. */
  async call<N extends keyof BrokerCalls>(
    container: number,
    name: N,
    request: RequestOf<N>,
    signal?: AbortSignal,
  ): Promise<Awaited<ReturnType<BrokerCalls[N]>>> {
    const { cluster, store } = this.env
    const isHere = cluster === undefined || store.containers[container]!.failure === undefined
    const served = (await (isHere
      ? this.serve({ name, request }, signal)
      : cluster.forward(container, { name, request }, signal))) as Served
    if ('code' in served) throw new KafkaError(served.code, served.message)
    return served.response as Awaited<ReturnType<BrokerCalls[N]>>
  }

  /** Answers `call`. */
  async serve(call: object, signal?: AbortSignal): Promise<Served> {
    const { name, request } = call as { name: keyof BrokerCalls; request: never }
    try {
      return { response: await this.#calls[name](request, signal) }
    } catch (error) {
      if (error instanceof KafkaError) return { code: error.code, message: error.message }
      throw error
    }
  }

  /** `Partitions.erase`, with the queues of those partitions. */
  erase(logs: readonly string[], signal: AbortSignal): Promise<Obstacle[]> {
    return this.partitions.erase(logs, signal, (partition) => eraseJobs(this.queueLeader, partition, signal))
  }

  /** Resolves with the number of the producer's open transaction, once its coordinator has the participant. */
  async joinTransaction(request: RequestOf<'joinTransaction'>, signal?: AbortSignal): Promise<number> {
    const container = this.transactions.containerOf(request.scope, request.id)
    return (await this.call(container, 'joinTransaction', request, signal)).number
  }

  /** The scope's groups on all nodes, ordered by id. Rejects like `call`. */
  async listGroups(scope: string): Promise<GroupSummary[]> {
    const lists = await Promise.all(
      Array.from(this.groups.containersOf(scope), (container) =>
        this.call(container, 'listGroups', { scope, container }),
      ),
    )
    return lists.flatMap(({ groups }) => groups).toSorted((a, b) => (a.id < b.id ? -1 : 1))
  }

  /** The groups of all scopes that this node coordinates. It only reads memory. */
  localGroups(): (GroupSummary & { readonly scope: string })[] {
    return this.groups
      .all()
      .flatMap((own) => own.summaries().map((group) => ({ ...group, scope: own.scope })))
  }

  /** Rejects with GROUP_ID_NOT_FOUND, or like `call`. */
  async describeGroup(scope: string, id: string): Promise<GroupDescription> {
    const {
      commits,
      refusedInputs = [],
      ...group
    } = await this.call(this.groups.containerOf(scope, id), 'describeGroup', {
      scope,
      id,
    })
    const ordered = commits.toSorted((a, b) =>
      a.topic === b.topic ? a.partition - b.partition : a.topic < b.topic ? -1 : 1,
    )
    const offsets = await mapInParallel(
      ordered,
      END_OFFSETS.concurrency,
      async ({ topic, partition, offset, metadata }) => {
        const end = await this.callLeader('endOffset', {
          scope,
          topic,
          partition,
          ifFixed: true,
          unreadFrom: offset,
        }).catch(() => undefined)
        return {
          topic,
          partition,
          offset,
          metadata,
          endOffset: end?.offset,
          lag: end && Math.max(0, end.offset - offset - (end.skipped ?? 0)),
          lagMs: end?.lagMs,
        }
      },
    )
    const members = group.state === 'Stable' ? group.members : []
    return {
      ...group,
      offsets,
      problems: [
        ...(await refusalsOf(this.topics, { scope, id }, refusedInputs)),
        ...(await Array.fromAsync(problemsOf(this.topics, scope, members, commits))),
      ],
    }
  }

  /**
   * The offsets for OffsetFetch. Kafka's tools would count a gap as lag, so an offset moves past the gaps before its next record.
   * The result is not stored, because a consumer may commit its own offset again. It lacks the commits whose leaders are slow or down.
   */
  async passGaps(scope: string, commits: readonly Commit[]): Promise<Map<Commit, number>> {
    const { host, store } = this.env
    const offsets = new Map<Commit, number>()
    const asked = commits.filter(
      ({ topic }) => store.mayHaveLostWrites || this.topics.wasForced(scope, topic),
    )
    if (asked.length === 0) return offsets
    await within(host.clock, GAPS.ms, (over) =>
      mapInParallel(asked, GAPS.concurrency, async (commit) => {
        over.throwIfAborted()
        const { topic, topicId: id, partition, offset } = commit
        const request = { scope, topic, id, partition, offset, ifFixed: true }
        const passed = await this.callLeader('passGaps', request, over).catch(() => undefined)
        if (passed !== undefined) offsets.set(commit, passed.offset)
      }),
    )
    return offsets
  }

  /** Deletes its offsets too. Rejects with GROUP_ID_NOT_FOUND or NON_EMPTY_GROUP, or like `call`. */
  async deleteGroup(scope: string, id: string): Promise<void> {
    await this.call(this.groups.containerOf(scope, id), 'deleteGroup', { scope, id })
  }

  /** Aborts the open transactions that include the topic. A partition knows only the ids of producers, so all coordinators are asked. */
  async abortTransactionsIn(scope: string, topic: string): Promise<void> {
    const failures: unknown[] = []
    for (const container of this.transactions.containersOf(scope)) {
      // A corrupt coordinator must not keep the transactions of the others open.
      const listed = await this.call(container, 'listTransactions', { scope, container }).catch(
        (error: unknown) => void failures.push(error),
      )
      for (const { id, status, topics = [] } of listed?.transactions ?? [])
        if (status === 'open' && topics.includes(topic))
          // It fails if the transaction has just ended.
          await this.call(container, 'abortTransaction', { scope, id, topics }).catch(() => undefined)
    }
    if (failures.length > 0) throw failures[0]
  }

  close(): void {
    // Not awaited: on a full disk, the cleaner ends only when the store closes.
    void this.env.tasks.close(new KafkaError(Code.NOT_LEADER_OR_FOLLOWER, 'The server is stopping'))
    this.groups.close()
    this.transactions.close()
  }

  readonly #calls: BrokerCalls = {
    ...recordCalls(this),
    ...operationCalls(this),
    ...copyCalls(this),
    ...this.aliases.calls,
    ...this.mirrors.calls,
    ...this.leaders.calls,
    ...this.#holds.calls,
    ...this.queueLeader.calls,
    ...this.queueOrder.calls,

    deliver: (delivery) => storeDelivery(this.env, delivery),

    joinTransaction: async (request) => ({
      number: await this.transactions.of(request.scope, request.id).join(request, request),
    }),

    claimKeys: async (claim) => {
      this.transactions.of(claim.scope, claim.id).claimKeys(claim)
      return {}
    },

    endInPartition: async ({ marker, ...name }) => {
      try {
        using visit = this.partitions.visit()
        await (await this.partitions.open(name, undefined, visit)).end(marker)
      } catch (error) {
        if (!isKafkaError(error, Code.UNKNOWN_TOPIC_OR_PARTITION)) throw error
      }
      return {}
    },

    endInGroup: async ({ scope, id, marker }) => {
      await this.groups.of(scope, id).endTransaction(id, marker)
      return {}
    },

    endOffset: ({ unreadFrom, until = Number.MAX_SAFE_INTEGER, ...name }) =>
      withTimeout(
        this.env.host.clock,
        { ms: END_OFFSETS.waitMs, code: Code.OFFSET_NOT_AVAILABLE },
        async (signal) => {
          const endOf = async (view: View): Promise<number> => {
            await view.partition.follower.catchUp(signal)
            await view.partition.log.durable()
            return view.end
          }
          if (unreadFrom === undefined) {
            // A mirror asks in each round, and a switch must not fail for a lack of memory.
            using visit = this.partitions.visit()
            const view = await this.aliases.open(name, signal, { visit })
            this.partitions.keep(view.partition)
            return { offset: await endOf(view) }
          }
          const withoutLag = ({ end }: Bounds) =>
            unreadFrom >= end ? { offset: end, skipped: 0, lagMs: 0 } : undefined
          return this.looks.ask(name, signal, withoutLag, async (view) => {
            const offset = await endOf(view)
            const { first, shift, earlier } = view
            const from = Math.max(unreadFrom, first) - shift
            const own = await this.lags.ageFrom(view.partition.log, from)
            // Unlike `passGaps`, this also covers the gaps that follow unread records.
            const skipped = view.partition.log.state.skippedBetween(from, until - shift)
            if (earlier === undefined || unreadFrom >= first) return { offset, skipped, lagMs: own }
            const before = await this.callLeader(
              'endOffset',
              { ...earlier, unreadFrom, until: first },
              signal,
            )
            return {
              offset,
              skipped: skipped + (before?.skipped ?? 0),
              lagMs: Math.max(own, before?.lagMs ?? 0),
            }
          })
        },
      ),

    passGaps: ({ offset, ...name }) =>
      withTimeout(this.env.host.clock, GAPS, (signal) => {
        const atEnd = ({ shownEnd }: Bounds) => (offset === shownEnd ? { offset } : undefined)
        return this.looks.ask(name, signal, atEnd, async (view) => {
          const { partition, first, shift, earlier } = view
          if (offset < first) {
            const before = earlier && (await this.callLeader('passGaps', { ...earlier, offset }, signal))
            if (before === undefined || before.offset < first) return before ?? { offset }
          }
          const passed = shift + (await offsetAfterGaps(partition.log, Math.max(offset, first) - shift))
          if (passed !== view.end || passed === view.shownEnd || name.left !== undefined)
            return { offset: passed }
          // It must not be after the end that ListOffsets reports.
          await partition.follower.catchUp(signal)
          await partition.log.durable()
          return { offset: Math.min(passed, view.shownEnd) }
        })
      }),

    listGroups: async ({ scope, container, alias }) => {
      const coordinators = this.groups.within(scope, container)
      if (alias === undefined)
        return { groups: (await Promise.all(coordinators.map((own) => own.list()))).flat() }
      const answers = await Promise.all(coordinators.map((own) => own.hasStaleMembers(alias)))
      return { groups: [], hasStaleMembers: answers.includes(true) }
    },

    describeGroup: async ({ scope, id }) => {
      const coordinator = this.groups.of(scope, id)
      const group = await coordinator.inspect(id, (one) => ({
        id,
        ...one.summary(),
        members: one.describeMembers(),
      }))
      if (group.type === 'share')
        throw new KafkaError(Code.GROUP_ID_NOT_FOUND, `${id} is a share group. See the queue ${scope}/${id}`)
      return {
        ...group,
        refusedInputs: coordinator.refusedInputsOf(id),
        commits: (await coordinator.offsets(id)).filter(({ transaction }) => transaction === undefined),
      }
    },

    deleteGroup: async ({ scope, id }) => {
      await this.groups.of(scope, id).delete(id)
      return {}
    },

    resetGroup: async ({ scope, id, commits }) => {
      await this.groups.of(scope, id).commit(id, { generation: -1, memberId: '', instanceId: null }, commits)
      return {}
    },

    skipRecord: async ({ scope, id, from, commit }) => ({
      isMoved: await this.groups.of(scope, id).skip(id, from, commit),
    }),

    shareConfigs: async ({ scope, id, changes }) => {
      const coordinator = this.groups.of(scope, id)
      if (changes !== undefined) await coordinator.changeShareGroup(id, (group) => group.configure(changes))
      return { configs: coordinator.isConsumerGroup(id) ? {} : { ...coordinator.shareGroup(id)?.configs } }
    },

    listTransactions: async ({ scope, container }) => ({
      transactions: (
        await Promise.all(this.transactions.within(scope, container).map((own) => own.unfinished()))
      ).flat(),
    }),

    abortTransaction: async ({ scope, id, topics }) => {
      await this.transactions.of(scope, id).abort(id, topics)
      return {}
    },
  }

  /** Like `call`, to the partition's leader. Resolves with undefined if there is no such partition. */
  async callLeader<N extends keyof BrokerCalls>(
    name: N,
    request: RequestOf<N> & ViewName,
    signal?: AbortSignal,
  ): Promise<Awaited<ReturnType<BrokerCalls[N]>> | undefined> {
    const { scope, partition } = request
    let topic = await this.topics.find(scope, request.topic, partition)
    // Only the controller can say that a topic is gone.
    if (topic !== undefined && (request.left?.id ?? topic.id) !== topic.id)
      topic = await this.topics.current(scope, request.topic)
    if (topic?.partitions[partition] === undefined || (request.left?.id ?? topic.id) !== topic.id)
      return undefined
    return this.call(this.partitions.containerOf(topic, partition).id, name, request, signal)
  }

  #hasStaleMembers(scope: string, alias: string): Promise<boolean> {
    return withTimeout(this.env.host.clock, REJOINS, async (signal) => {
      const answers = await Promise.all(
        Array.from(this.groups.containersOf(scope), (container) =>
          this.call(container, 'listGroups', { scope, container, alias }, signal),
        ),
      )
      return answers.some(({ hasStaleMembers }) => hasStaleMembers)
    })
  }

  async #cleanGroups(coordinator: GroupCoordinator): Promise<void> {
    const { scope } = coordinator
    const hasShares = coordinator.summaries({ withShares: true }).some(({ type }) => type === 'share')
    const definitions = hasShares ? (await this.env.topics('listQueues', { scope })).definitions : []
    await coordinator.clean({
      queues: new Set(definitions.map(({ queue }) => queue)),
      outOfRange: (records) => outOfRange(this, scope, records),
    })
  }

  async #sendMarker(
    scope: string,
    participant: Participant,
    marker: Marker,
    signal: AbortSignal,
  ): Promise<void> {
    if ('group' in participant) {
      const id = participant.group
      await this.call(this.groups.containerOf(scope, id), 'endInGroup', { scope, id, marker }, signal)
    } else await this.callLeader('endInPartition', { scope, ...participant, marker }, signal)
  }

  #tick(): void {
    const { store } = this.env
    for (const container of store.containers) {
      if (this.#adopted.has(container) || !isServed(store, container)) continue
      this.#adopted.add(container)
      for (const { name } of container.segments) {
        if (!isBrokerSegment(name)) continue
        this.partitions.adopt(name)
        this.groups.adopt(name)
        this.transactions.adopt(name)
      }
    }
    this.aliases.announceSwitches()
    this.groups.dropEnded()
    for (const coordinator of this.groups.all()) coordinator.expireMembers()
    this.transactions.dropEnded()
    for (const coordinator of this.transactions.all()) coordinator.expire()
  }
}
