/**
 * The one gate for what an older release would misread or lose. A store keeps its format until the operator finishes the
 * upgrade, so that a rollback works. See "Change a stored format" in CONTRIBUTING.md.
 */
import { rejection } from './controller/rejection.ts'

/** Each addition with its first format, and its name in a refusal. */
const ADDITIONS = {
  mirroredMarks: [10, 'Marking a stream that has had a mirror'],
  eras: [10, 'Beginning a new era'],
  comparedSites: [10, 'Storing when the terms were compared with a site'],
  exactMembers: [10, 'A set with a list of members'],
  internalChunks: [10, 'Giving up lost bytes of a reader group or of watermarks'],
  largeQueues: [10, 'A queue with more than 100,000 jobs in a partition'],
  jobHistory: [10, 'The history of jobs'],
  runStarts: [10, 'Storing where process() began'],
  stepGuards: [10, 'Storing what process() has counted and written to'],
  groupOutputs: [10, 'Storing the outputs of process()'],
  promotionTimes: [10, 'Storing when a stream was promoted'],
  groupTerms: [10, 'Storing the term in which a group was created'],
  scheduledTimes: [10, "Storing a job's date"],
  orderedGrowth: [10, 'An ordered queue with jobs from before partitions were added'],
  keyChecks: [10, 'Checking the stored keys of several partitions for an ordered queue'],
  spellings: [10, 'Storing the spelling of a name'],
  queueUids: [10, 'Storing the identity of a queue'],
  jobTags: [10, 'The tag in the id of a job'],
  lateAcks: [10, 'Storing the expired leases of a job'],
  queueCopies: [10, 'Copying queues between sites'],
  queueGates: [10, 'Pausing a queue or limiting its rate'],
  hiddenEnvelopes: [10, "Refusing Pravega's readers on a stream with metadata"],
  relays: [10, "Relaying Kafka's requests between nodes"],
  aclOperations: [10, 'An ACL with this operation'],
  subjectUsers: [10, "A user that is named by a certificate's subject"],
  largeHeaders: [10, "A topic's record with more than 64 KiB of key and headers"],
  kafkaVersions: [10, "Offering Kafka's Fetch 13 and ListOffsets 8"],
  cancelledKeys: [10, 'Cancelling jobs by key'],
  taggedStates: [10, 'The tag of a shared state on a stream with metadata'],
  earlyWrites: [10, 'Writing to a stream before its record is active'],
  schemaEras: [10, 'Storing the era of the last schema id'],
  partitioners: [10, 'Storing the partitioner of a compacted topic'],
} as const

export type Addition = keyof typeof ADDITIONS

export class FormatGate {
  readonly #current: () => number

  /** The format of a cluster rises while its nodes run. It never falls. */
  constructor(current: () => number) {
    this.#current = current
  }

  /** For an addition without which the store works as the older release did. */
  allows(addition: Addition): boolean {
    return this.#current() >= ADDITIONS[addition][0]
  }

  /** For an addition that a user has asked for. Throws the rejection `unsupported`. */
  require(addition: Addition): void {
    if (this.allows(addition)) return
    const [format, what] = ADDITIONS[addition]
    throw rejection(
      'unsupported',
      `${what} needs format ${format}, but this store has format ${this.#current()}. Run \`millrace upgrade --finish\`. In a cluster, upgrade all nodes, and start them without --cluster-format`,
    )
  }
}
