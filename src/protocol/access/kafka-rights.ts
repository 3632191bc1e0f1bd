/** The permissions of Kafka's APIs, and of the calls by which HTTP and the command line use topics. `broker/rights.ts` enforces them. */
import type { QueueService } from '../controller/queues.ts'
import type { ApiName } from '../kafka/codec.ts'
import type { TopicService } from '../kafka/service.ts'
import type { AclOperation, Permission } from './resources.ts'

/** The permission for each kind of thing that a request uses. A handler cannot check a kind that its entry lacks. */
export interface KafkaPermissions {
  /** On the topic's stream. For an alias, on each of its streams that the request uses. */
  readonly topic?: Permission
  /** On the reader group with the group's name. */
  readonly group?: Permission
  /** On the scope. The id must also be the caller's own, or be covered by the caller's ACLs. */
  readonly transactionalId?: Permission
  /** On the scope, if the request creates a topic. An ACL can allow or deny that by the topic's name. */
  readonly newTopic?: Permission
  readonly scope?: Permission
  /** On the root resource, to see other users, or to change any. */
  readonly otherUsers?: Permission
}

export interface KafkaRights extends KafkaPermissions {
  /** The operation that an ACL can allow in place of the permission on the topic or the group. */
  readonly orAcl?: Readonly<Partial<Record<'topic' | 'group', AclOperation>>>
  /** Any other request of a client that has not logged in closes its connection. */
  readonly beforeLogin?: true
  /**
   * The request may fix the partitions of a stream, if the caller has `read` or `write` on it. That decides their number
   * for good, so a request that only describes must not have it, and neither must an HTTP GET. A stream token never fixes them.
   */
  readonly fixesPartitions?: true
}

const ANY_USER: KafkaRights = {}
const ALTER_CONFIGS: KafkaRights = {
  topic: 'update',
  group: 'update',
  orAcl: { topic: 'ALTER_CONFIGS', group: 'ALTER_CONFIGS' },
}

export const API_RIGHTS: Readonly<Record<ApiName, KafkaRights>> = {
  ApiVersions: { beforeLogin: true },
  SaslHandshake: { beforeLogin: true },
  SaslAuthenticate: { beforeLogin: true },
  DescribeCluster: ANY_USER,
  FindCoordinator: ANY_USER,
  // Only of a stream that it names, and that scales automatically. Partitions can share its segments, so it still scales freely.
  Metadata: { topic: 'describe', newTopic: 'update', fixesPartitions: true },

  Produce: { topic: 'write', fixesPartitions: true },
  Fetch: { topic: 'view', fixesPartitions: true },
  // A consumer sends it before its first Fetch.
  ListOffsets: { topic: 'describe', fixesPartitions: true },

  CreateTopics: { newTopic: 'update' },
  CreatePartitions: { topic: 'update', orAcl: { topic: 'ALTER' }, fixesPartitions: true },
  DeleteTopics: { topic: 'update', orAcl: { topic: 'DELETE' } },
  DeleteRecords: { topic: 'update', orAcl: { topic: 'DELETE' }, fixesPartitions: true },
  DescribeConfigs: {
    topic: 'describe',
    group: 'describe',
    orAcl: { topic: 'DESCRIBE_CONFIGS', group: 'DESCRIBE_CONFIGS' },
  },
  AlterConfigs: ALTER_CONFIGS,
  IncrementalAlterConfigs: ALTER_CONFIGS,
  DescribeProducers: { topic: 'view' },
  DescribeLogDirs: { topic: 'describe' },
  DescribeAcls: { otherUsers: 'update' },
  CreateAcls: { otherUsers: 'update' },
  DeleteAcls: { otherUsers: 'update' },
  DescribeUserScramCredentials: { otherUsers: 'update' },
  AlterUserScramCredentials: { otherUsers: 'update' },
  // These answers are the same for everybody.
  DescribeClientQuotas: ANY_USER,
  ListPartitionReassignments: ANY_USER,

  JoinGroup: { group: 'read' },
  SyncGroup: { group: 'read' },
  Heartbeat: { group: 'read' },
  LeaveGroup: { group: 'read' },
  ConsumerGroupHeartbeat: { group: 'read', topic: 'read' },
  OffsetCommit: { group: 'read', topic: 'read' },
  OffsetFetch: { group: 'describe', topic: 'describe' },
  OffsetDelete: { group: 'update', topic: 'read', orAcl: { group: 'DELETE' } },
  ListGroups: { group: 'describe' },
  DescribeGroups: { group: 'describe' },
  ConsumerGroupDescribe: { group: 'describe', topic: 'describe' },
  DeleteGroups: { group: 'update', orAcl: { group: 'DELETE' } },

  ShareGroupHeartbeat: { group: 'read', topic: 'read', fixesPartitions: true },
  ShareFetch: { group: 'read', topic: 'read' },
  ShareAcknowledge: { group: 'read', topic: 'read' },
  ShareGroupDescribe: { group: 'describe', topic: 'describe' },
  DescribeShareGroupOffsets: { group: 'describe', topic: 'describe' },
  AlterShareGroupOffsets: { group: 'read', topic: 'read', fixesPartitions: true },
  DeleteShareGroupOffsets: { group: 'update', topic: 'read', orAcl: { group: 'DELETE' } },

  InitProducerId: { transactionalId: 'use' },
  AddPartitionsToTxn: { transactionalId: 'use', topic: 'write', fixesPartitions: true },
  AddOffsetsToTxn: { transactionalId: 'use', group: 'read' },
  TxnOffsetCommit: { group: 'read', topic: 'read' },
  EndTxn: { transactionalId: 'use' },
  ListTransactions: { transactionalId: 'describe' },
  DescribeTransactions: { transactionalId: 'describe' },
}

/** `call` is the name in the audit log. */
export const TOPIC_SERVICE_RIGHTS: Readonly<
  Record<keyof TopicService, KafkaRights & { readonly call: string }>
> = {
  topicOfStream: { call: 'describeTopic', topic: 'describe' },
  describeTopic: { call: 'describeTopic', topic: 'describe' },
  append: { call: 'writeRecords', topic: 'write', newTopic: 'update', fixesPartitions: true },
  read: { call: 'readRecords', topic: 'view' },
  listGroups: { call: 'listKafkaGroups', scope: 'describe', group: 'describe' },
  describeGroup: { call: 'describeKafkaGroup', group: 'describe', topic: 'describe' },
  deleteGroup: { call: 'deleteKafkaGroup', group: 'update' },
  // Kafka's consumers and tools do these two with OffsetCommit.
  createGroup: { call: 'createKafkaGroup', ...API_RIGHTS.OffsetCommit, fixesPartitions: true },
  resetGroup: { call: 'resetKafkaGroup', ...API_RIGHTS.OffsetCommit, fixesPartitions: true },
  skipRecord: { call: 'skipKafkaRecord', ...API_RIGHTS.OffsetCommit },
  listTransactions: { call: 'listTransactions', topic: 'describe' },
  abortTransaction: { call: 'abortKafkaTransaction', topic: 'update' },
}

/** A queue has the rights of the group with its name. */
export const QUEUE_SERVICE_RIGHTS: Readonly<Record<keyof QueueService, KafkaRights>> = {
  putQueue: { ...API_RIGHTS.OffsetCommit, fixesPartitions: true },
  listQueues: { scope: 'describe', group: 'describe' },
  describeQueue: { group: 'describe', topic: 'describe' },
  deleteQueue: { group: 'update' },
  receiveJobs: API_RIGHTS.OffsetCommit,
  cancelReceives: API_RIGHTS.OffsetCommit,
  settleJobs: API_RIGHTS.OffsetCommit,
  describeJob: { group: 'describe', topic: 'describe' },
  listCompletedJobs: { group: 'describe', topic: 'describe' },
  listJobs: { group: 'describe', topic: 'describe' },
  skipJob: API_RIGHTS.OffsetCommit,
  cancelJobs: { ...API_RIGHTS.OffsetCommit, fixesPartitions: true },
  pauseQueue: API_RIGHTS.OffsetCommit,
  retryJobs: API_RIGHTS.OffsetCommit,
  redriveJobs: API_RIGHTS.OffsetCommit,
  resetQueue: API_RIGHTS.OffsetCommit,
}

/** For creating an ordered queue, which restricts the stream's producers. It also allows deleting any queue of the stream. */
export const STREAM_OWNER_RIGHTS: KafkaRights = { topic: 'update', fixesPartitions: true }

/** On the two streams between which a queue copies events: for setting `deadLetter`, and for a redrive. */
export const DEAD_LETTER_RIGHTS: Readonly<Record<'read' | 'write', KafkaRights>> = {
  read: { topic: 'read', fixesPartitions: true },
  write: { topic: 'write', newTopic: 'update' },
}
