/** A topic is a stream. These are the names that connect the two, and what a broker asks the controller about topics. */
import type { StreamKind } from '../admin/policy.ts'
import type { QueueCatalog, StreamQueues } from '../admin/queues.ts'
import type { KeyRange } from '../key-range.ts'
import { escaped, escapeProblem, type StreamName, unescaped, userStreamOf } from '../names.ts'

const TOPIC_NAME = /^(?!\.\.?$)[\w.-]{1,249}$/

/** Says why no topic can have the name. Undefined if one can. */
export function topicNameProblem(name: string): string | undefined {
  if (TOPIC_NAME.test(name)) return escapeProblem('topic', name)
  return `Invalid topic name '${name.slice(0, 250)}': use up to 249 letters, digits, '.', '_' and '-'`
}

/** Lag exporters ask for Kafka's internal topics. One that existed would be taken for the real one. */
export function newTopicProblem(name: string): string | undefined {
  if (!['__consumer_offsets', '__transaction_state', '__share_group_state'].includes(name))
    return topicNameProblem(name)
  return `${name} is an internal topic of Kafka, which Millrace does not have. Use another name, or describe groups and transactions with Kafka's admin client`
}

/** Unlike `storedName`, it also converts a leading `_`. */
export function streamOfTopic(name: string): string {
  return escaped(name)
}

export function topicOfStream(stream: string): string {
  return unescaped(stream)
}

/** A partition's segments besides those of the stream. Compaction alternates between the two bases. */
export type PartitionPart = 'log' | 'base0' | 'base1' | 'inbox'

/** The order log comes first. */
export function partitionPartsOf(kind: StreamKind | undefined): readonly PartitionPart[] {
  return kind === 'topic' ? ['log', 'base0', 'base1'] : ['log', 'inbox']
}

/** `home` is the number of the partition's first home, so the name hashes to the container of all its homes. */
export function partitionSegmentName(
  { scope, stream }: StreamName,
  home: number,
  which: PartitionPart | 'queues',
): string {
  return `${scope}/${stream}/${home}.#epoch.0#kafka.${which}`
}

/** Whether the name is reserved for a partition's own segments and the coordinators' tables. Clients cannot reach those. */
export function isBrokerSegment(name: string): boolean {
  return name.includes('#kafka.')
}

/** The inverse of `partitionSegmentName`. Undefined for any other segment. */
export function parsePartitionSegment(name: string): (StreamName & { readonly home: number }) | undefined {
  const [, scope, stream, home] = /^([^/]+)\/([^/]+)\/(\d+)\.#epoch\.0#kafka\.\w+$/.exec(name) ?? []
  return home === undefined ? undefined : { scope: scope!, stream: stream!, home: Number(home) }
}

/** Like `userStreamOf`, and also for an order log or a base. */
export function owningStreamOf(segment: string): string | undefined {
  return userStreamOf(segment.split('#kafka.', 1)[0]!)
}

/** A range of the stream's keys, from `low` up to the next higher `low`. */
export interface PartitionRange {
  readonly low: number
  /** Names its order log. In a topic, it is the number of the segment that began at `low` when the partition was made. */
  readonly home: number
  /** Segments of earlier epochs belong to the partition from which this one was split. */
  readonly sinceEpoch: number
  /** It gets the events without an envelope of all segments within these keys that are later than `epoch`. The stream was at `setIn` then. */
  readonly keepsBare?: KeyRange & { readonly epoch: number; readonly setIn: number }
}

/** Who came first in a compacted topic: a `native` writer, or a `foreign` producer that puts keys into other partitions. */
export type Partitioner = 'native' | 'foreign'

export interface Topic extends StreamName {
  /** As Kafka's clients know it. */
  readonly name: string
  /** Differs from that of every earlier stream of the name. */
  readonly id: string
  /** Unlike `id`, it is the same in a copy under another name. */
  readonly createdAtMs: number
  /** Absent for a plain stream. */
  readonly kind?: StreamKind
  /** False for a stream that nothing has used as a topic yet. */
  readonly isUsed: boolean
  /** False until a partition is first opened. */
  readonly isFixed: boolean
  /** Set once a stream that is not a topic has had a Kafka producer. Only then can its partitions have inboxes. */
  readonly hasInboxes?: true
  /** See `StreamRecord.hasSteps`. */
  readonly hasSteps?: true
  /** For these two, see `Layout`. */
  readonly reportsBare?: true
  readonly isOnlySeen?: true
  /** These two are those of the stream's policy. A controller of an earlier release sends neither. */
  readonly keysOnlyRoute?: boolean
  readonly allowKafkaStreams?: true
  /** Only from `describe`: the segments are cut at the borders of all partitions. */
  readonly isCut?: boolean
  /** Only from `describe`: the stream has metadata and scales automatically. */
  readonly isElastic?: true
  /** Only from `describe`: it changes when a truncation begins or ends, and at a switch to another stream. Absent before those. */
  readonly revision?: string
  /** By index. Until they are fixed, these are what Kafka's first use would give the stream. */
  readonly partitions: readonly PartitionRange[]
  /** The configs that differ from the defaults. `retention.ms` is the stream's retention policy. */
  readonly configs: Readonly<Record<string, string>>
  /** Set if `retention.ms` is not the topic's own, but the default that the server had when the topic got it. */
  readonly hasDefaultAge?: true
  /** `tagged` with `DEAD_LETTER_TAG`, or `limited` by a retention or an expiry that may not have been meant for dead letters. */
  readonly forDeadLetters?: 'tagged' | 'limited'
  /** Of the retention policy, if the stream has queues. */
  readonly ageMsMax?: number
  /** Part of a `truncate` is still waiting. */
  readonly hasPendingCut?: true
  readonly refusesCompaction?: true
  readonly continues?: Continuation
  readonly partitioner?: Partitioner
  /** Absent if the stream has never had a queue. */
  readonly queues?: StreamQueues
  /** The site from which the stream is mirrored. */
  readonly mirrorOf?: string
  /** The mirror has stopped, so what a partition lacks will not arrive. */
  readonly hasStopped?: true
  /** The stream's term, once it has been promoted, and the term that the last forced promotion began. */
  readonly term?: number
  readonly forcedTerm?: number
  /** With `forcedTerm`: the last epoch before that promotion. */
  readonly forkEpoch?: number | undefined
  /** Set if `name` and `id` are those of an alias. The other fields then are those of its current stream. */
  readonly alias?: {
    /** The name and the id of that stream's own topic. */
    readonly topic: string
    readonly id: string
    /** How many of `continues.earlier` the alias has named since it was last pointed. */
    readonly switches: number
    /** The name is a set's, and the stream takes its writes. Only producers can use the name. */
    readonly isSet?: true
  }
}

export function orderedQueuesOf({ queues }: Pick<Topic, 'queues'>): string[] {
  return queues?.all.filter(({ policy }) => policy.ordered).map(({ queue }) => queue) ?? []
}

/** How many partitions the topic had at first, and after each growth. */
export function partitionCounts({ partitions }: Topic): number[] {
  const counts = []
  for (let count = 1; count <= partitions.length; count++)
    if (partitions[count]?.sinceEpoch !== partitions[count - 1]!.sinceEpoch) counts.push(count)
  return counts
}

/** Says that a switch leads from another topic into this one. It is written before the switch, which may then still fail. */
export interface Continuation {
  /** The first epoch after the switch. */
  readonly epoch: number
  /** The topic before this one, the topic before that, and so on. */
  readonly earlier: readonly Pick<Topic, 'name' | 'stream' | 'id'>[]
}

/** Names one incarnation of a topic. */
export type TopicKey = Pick<Topic, 'scope' | 'stream' | 'id'>

export interface PartitionSegment extends KeyRange {
  readonly id: bigint
  /** The first epoch without it. Undefined for a current segment, also if the stream is sealed. */
  readonly sealedIn: number | undefined
  /** Where the stream's head is in it. */
  readonly startOffset: number
  /** The `low` of the partition whose `keepsBare` covers it. */
  readonly bareIn?: number
  /** The partition follows it only because of its `keepsBare`. */
  readonly isOnlyForBare?: true
}

/** The segments that were open in an epoch, and all later ones. The scales up to `epoch` are complete. */
export interface Routes {
  readonly epoch: number
  readonly isSealed: boolean
  readonly segments: readonly Omit<PartitionSegment, 'startOffset'>[]
}

/** The events of one batch for one segment. */
export interface DeliveredPart {
  readonly number: number
  readonly count: number
  readonly events: Buffer
  /** Those of them that have no key. */
  readonly keyless: readonly [count: number, bytes: number]
}

/** Events from an inbox for one segment. */
export interface Delivery {
  readonly segment: string
  readonly writerId: string
  /** One for each batch. Their numbers never fall. */
  readonly parts: readonly DeliveredPart[]
  /** How long the first has been due. An older node leaves it out. */
  readonly waitedMs?: number
}

/** The deliveries of several inboxes to one segment. */
export interface SharedDelivery extends Delivery {
  readonly others?: readonly Pick<Delivery, 'writerId' | 'parts'>[]
}

/** Each writer's last number in the segment. */
export interface Delivered {
  readonly last: number
  /** An older node ignores the `others` of a delivery, and leaves this out. */
  readonly others?: readonly number[]
}

interface SegmentsQuery {
  readonly partition: number
  readonly afterEpoch: number
}

export interface ConfigChange {
  /** Null removes a config. */
  readonly changes: Readonly<Record<string, string | null>>
  /** Also removes the other configs that Kafka's clients have set. */
  readonly replaces: boolean
}

/**
 * The calls check no rights. They reject with `ControllerError`: `not-found` if there is no such scope or topic, and
 * `failed-precondition` if the stream refuses a change.
 */
export interface TopicCalls extends QueueCatalog {
  /**
   * Leaves out the streams that do not exist. Without `streams`, it describes all that are not internal, and all aliases.
   * `withSets` adds the sets that take writes.
   * `ids` limits a listing to those topics, so it works in a scope of any size.
   */
  describe(request: {
    scope: string
    streams?: readonly string[] | undefined
    ids?: readonly string[] | undefined
    withSets?: boolean
  }): Promise<{ topics: Topic[] }>
  /** Creates a stream with one fixed segment for each partition. `topic` is undefined if the stream exists. */
  create(request: {
    scope: string
    name: string
    partitions: number
    configs: Topic['configs']
  }): Promise<{ topic: Topic | undefined }>
  /** Gives the topic this partitioner, unless it has one or is a mirror. */
  claimKeys(request: TopicKey & { partitioner: Partitioner }): Promise<{ topic: Topic }>
  /** The `retention.ms` of a new topic. In a cluster, only the options of the controller's node count. */
  defaults(request: object): Promise<{ retentionMs: string }>
  /** Changes nothing unless the topic's configs are `ifConfigs`, which the caller has checked the change against. */
  configure(
    request: TopicKey & { change: ConfigChange; ifConfigs: Topic['configs'] },
  ): Promise<{ topic: Topic; isApplied: boolean }>
  /** Halves the widest partitions until there are `count`. */
  addPartitions(request: TopicKey & { count: number }): Promise<{ topic: Topic }>
  /** Fixes the partitions of a stream that is no mirror. With `isLook`, that does not count as a use: see `Layout.isOnlySeen`. */
  fix(request: TopicKey & { isLook: boolean }): Promise<{ topic: Topic }>
  /**
   * Fixes the topic's partitions like `fix`, and creates the order logs of this one and of `others`. `opened` has at least one of them.
   * Ask again for the rest. With `isForQueue`, a stream gets the partitions that a queue would give it.
   * With `isForWrite`, it first leaves the segments of a lost history, which needs its lock.
   */
  open(
    request: TopicKey & {
      partition: number
      others?: readonly number[]
      isForQueue?: boolean
      isForWrite?: boolean
      isLook?: boolean
    },
  ): Promise<{ topic: Topic; opened: readonly number[] }>
  /** Sets `hasInboxes` unless the stream is sealed or a mirror, and cuts its segments at the partitions' borders if it may. */
  allowInboxes(request: TopicKey): Promise<object>
  /**
   * Call before passing an event without an envelope, in a shared segment or with `reportsBare`. It sets `keepsBare` in the
   * segment's first partition, unless another has those events, or that could repeat one.
   */
  keepBare(request: TopicKey & { segment: bigint }): Promise<object>
  /** It also lists segments that are truncated away. */
  routes(request: TopicKey & { since: number }): Promise<Routes>
  /** Resolves when the changes that have begun are complete. It waits for the stream's lock. */
  settle(request: TopicKey): Promise<object>
  /** The partition's segments that are not truncated away and were not sealed by `afterEpoch`, oldest first. */
  segments(request: TopicKey & SegmentsQuery & { others?: readonly SegmentsQuery[] }): Promise<{
    topic: Topic
    epoch: number
    isSealed: boolean
    /** The stream to which a switch has led from this one. */
    continuedIn?: string | undefined
    segments: PartitionSegment[]
    /** The segments for each of the request's `others`. */
    others: PartitionSegment[][]
  }>
  /**
   * Moves the stream's head in these segments. -1 is a segment's end. Behind a predecessor that still has events, it truncates
   * only the segment. What a mirror holds is hidden instead. The stream's record then keeps the
   * request, and `isDone` is false. Each later call continues it, also one without offsets.
   *
   * `excess` instead has what is beyond a `retention.bytes` of `bytes`. That waits for groups and queues too, and is not kept.
   */
  truncate(
    request: TopicKey & { offsets: ReadonlyMap<bigint, number>; excess?: Excess },
  ): Promise<{ isDone: boolean; excess?: { isGone: boolean; heldBy: string | undefined } }>
  /** Whether the head is before an event that was written when the topic had fewer partitions. It may have been compacted. */
  earlierLayout(request: TopicKey): Promise<{ isRetained: boolean }>
  /** Whether a mirror has a hold on the stream, even one that is unreachable. */
  mirrors(request: TopicKey): Promise<{ hasHold: boolean }>
  /** Waits for a deletion that has begun. Retention and expiry then act on no earlier answer to `TopicLeaders.queueHold`. */
  fenceHolds(request: TopicKey): Promise<object>
  /** For a purge. Finishes interrupted deletions, and applies the retention that is due in all scopes. */
  deleteDue(request: object): Promise<object>
}

export interface Excess {
  readonly bytes: number
  readonly offsets: ReadonlyMap<bigint, number>
}

export type TopicCall = <N extends keyof TopicCalls>(
  name: N,
  request: Parameters<TopicCalls[N]>[0],
) => ReturnType<TopicCalls[N]>

/** The offsets of a partition whose records are stored, but not yet in its home. For an inbox, it counts batches. Empty if `from >= to`. */
export interface HeldRange {
  readonly from: number
  readonly to: number
}

/** The events of one partition that are to be deleted: a segment's id in decimal, and the offset at which they end. */
export type Deletion = readonly (readonly [segment: string, offset: number])[]

export interface PartitionHold {
  /** The queue with the oldest unfinished or failed job. */
  readonly queue: string
  /** Lower offsets for some segments of the deletion. They can be before the head. */
  readonly limits: Deletion
}

/** How long a topic's growth waits for native transactions to end by themselves, and then for Kafka's. */
export const GROWTH_WAIT_MS = 2000

export interface Truncation {
  readonly deletesSegments: boolean
}

/** What the controller asks the leaders of a topic, on all nodes. The calls reject with `ControllerError`. */
export interface TopicLeaders {
  /** By partition. */
  held(topic: Topic): Promise<HeldRange[]>
  /** Undefined if no queue needs one of these events. It may need the stream's lock. */
  queueHold(topic: Topic, partition: number, deletion: Deletion): Promise<PartitionHold | undefined>
  /**
   * Call before a truncation, without the stream's lock. The leaders start their queues and give offsets to all events, so
   * that the queues can count the jobs that they lose. Without queues, they only make sure that they can tell a loss from none.
   * It never rejects, because no leader may keep a limit from freeing space.
   */
  countJobs(topic: Topic, truncation: Truncation): Promise<void>
  /** Waits until the stored events have offsets, except in a partition that has failed. Call it without the stream's lock. */
  catchUp(topic: Topic): Promise<void>
  /** Why more partitions would stop an ordered queue for a long time. Call it without the stream's lock. */
  growthProblem(topic: Topic): Promise<string | undefined>
  /**
   * Waits for some seconds until nothing is held, and resolves with whether that is so. With `aborts`, it aborts Kafka's open
   * transactions. Call it under the stream's lock: no such transaction begins, and no inbox takes a batch, until that is released.
   */
  drain(topic: Topic, how: { readonly aborts: boolean }): Promise<boolean>
}

/** The refusal of a change to a mirror. */
export function mirrorProblem(topic: string, site: string): string {
  return `${topic} is a read-only mirror. Use its source, the site ${site}, or promote the mirror`
}

export function isCompacted(configs: Topic['configs']): boolean {
  return configs['cleanup.policy']?.includes('compact') === true
}

/** Whether retention by time and size applies. */
export function isDeleting(configs: Topic['configs']): boolean {
  return configs['cleanup.policy']?.includes('delete') ?? true
}

/** Confluent's topic config. It is true unless the stream's `validate` is `off`, and setting it turns `off` into `id`. */
export const VALIDATION_CONFIG = 'confluent.value.schema.validation'

/** The stream's `protected`. */
export const PROTECTION_CONFIG = 'millrace.protected'

/** The opposite of the stream's `keysOnlyRoute`. */
export const REFUSE_KEYS_CONFIG = 'millrace.refuse.keys'

export const RETENTION_CONFIG = 'retention.ms'

/** The configs that each site sets for itself. A mirror copies all others from its source. */
export const OWN_CONFIGS: ReadonlySet<string> = new Set(['retention.ms', 'retention.bytes'])
