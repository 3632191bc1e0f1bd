/** What a mirror asks its source. A round tells the mirror how far to copy. All of it is plain JSON. */
import type { Retention } from './policy.ts'
import type { StreamKind } from './policy.ts'
import type { CallContext } from '../controller/call-context.ts'
import type { Era, Marks } from '../era.ts'
import type { GroupOffsets, TopicRound } from '../kafka/mirrors.ts'
import type { KeyRange } from '../key-range.ts'
import type { StreamName } from '../names.ts'
import type { Continuation, Continues } from './aliases.ts'
import type { QueueListing, QueueRead, QueueState } from './queue-copies.ts'

/** A mirror compares this many of a segment's last bytes with its source. */
export const COMPARED_BYTES = 4096

/** Tells a stream from others of its name, and from its own forks and restored backups. See `Round` for the fields. */
export interface Incarnation {
  readonly createdAtMs: number
  readonly firstNumber: number
  readonly term: number
  readonly originId?: string | undefined
}

export interface RoundRequest {
  /** A format that the caller's release reads. Absent up to format 11. */
  readonly format?: number
  /** What the mirror has copied. With `holder`, it asks for `isExpired`. */
  readonly copied?: Incarnation | undefined
  /** See `HoldRequest`. */
  readonly holder?: string | undefined
  /** The mirror's current epoch. Absent before the mirror exists. */
  readonly sinceEpoch?: number | undefined
  /** The `digest` of an earlier round. The source then waits up to a second for a round that differs. */
  readonly unless?: string | undefined
  /** Also asks for `loss`, which costs requests to the source's archive. */
  readonly findsLoss?: boolean | undefined
  /** First makes the outputs of committed steps readable. A backup has no worker that would. */
  readonly finishesSteps?: boolean | undefined
}

/** The bytes of a segment, from `from` to before `to`. */
export interface SegmentRange {
  readonly segment: string
  readonly from: number
  readonly to: number
}

export interface RoundEpoch {
  readonly epoch: number
  readonly startedAtMs: number
  readonly cause: 'created' | 'manual' | 'load' | 'policy' | 'commit'
  readonly detail?: string | undefined
}

export interface RoundSegment extends KeyRange {
  readonly number: number
  /** The epoch that created it. It replaces the earlier segments that have some of its keys. */
  readonly epoch: number
  /** The offsets of the bytes that the source has. Absent if truncation has deleted the segment. */
  readonly bytes?: { readonly start: number; readonly end: number } | undefined
  /** Absent if no byte has an era. */
  readonly eras?: Marks | undefined
  /** Only for the home of a topic: the number of events before `bytes.end`. */
  readonly eventsAtEnd?: number | undefined
}

export interface RoundAlias {
  readonly name: string
  /** How many switches have led it to the stream since it was last pointed. */
  readonly switches: number
  /** Its streams from before that. Groups may still read them. */
  readonly former: readonly string[]
}

export interface Round {
  /** With `firstNumber`, tells the stream from others that have had its name. Absent if the source does not know it. */
  readonly createdAtMs?: number | undefined
  /** The lowest segment number that the stream has had. */
  readonly firstNumber: number
  /** As in the stream's record. */
  readonly dottedBelow?: number | undefined
  readonly term?: number | undefined
  /** The id of the store that takes the writes. Restoring a backup changes it. */
  readonly originId?: string | undefined
  readonly forks?: readonly Fork[] | undefined
  /** As in the stream's record. */
  readonly hasSteps?: true | undefined
  readonly isMirror?: boolean | undefined
  /** The source is itself a mirror, and is failing or stopped. */
  readonly isStalled?: boolean | undefined
  /** The age of the oldest event that may still be on its way to the source. See `behindOriginMs`. It is no part of the digest. */
  readonly behindMs?: number | undefined
  /** The id of the store that the source has stepped down for. */
  readonly successor?: string | undefined
  /** Consecutive, from `sinceEpoch`, or from the first one that the source still knows if that is later. */
  readonly epochs: readonly RoundEpoch[]
  /** The segments that were open in any of these epochs. */
  readonly segments: readonly RoundSegment[]
  /** Where the stream begins, as segment ids in decimal with their offsets. -1 is the end of a segment. */
  readonly head: readonly (readonly [id: string, offset: number])[]
  /** Only without a `sinceEpoch` above 0: the lengths of deleted segments, in the form of `head`. */
  readonly deletedLengths?: Round['head'] | undefined
  /** The stream's watermarks, if it has any. They are measured before `segments`, so a full round has their events. */
  readonly marks?: SegmentRange | undefined
  /** The last of `epochs` is sealed, and its lengths are final. */
  readonly isSealed: boolean
  /** Set if the switch of an alias has sealed the stream. */
  readonly continuedIn?: Continuation | undefined
  /** Set if a switch has led into the stream. */
  readonly continues?: Continues | undefined
  /** With `continues`: the streams from which switches lead into this one, newest first. */
  readonly earlier?: readonly string[] | undefined
  /** The aliases that read the stream. Absent if the source is Pravega. */
  readonly aliases?: readonly RoundAlias[] | undefined
  /** The round may end inside a transaction: later epochs did not fit, or the source is an incomplete mirror. */
  readonly isPartial?: boolean | undefined
  /** The source's era. The round's offsets mean nothing in another. */
  readonly era?: Era | undefined
  /** Changes when the source's controller does. A restore may have come in between. */
  readonly run?: string | undefined
  /** Changes with every commit of a transaction, and with `run`. Absent if the source cannot cut between commits. */
  readonly commits?: string | undefined
  /** The source answers the calls of `ProgressSourceService`. Pravega does not. */
  readonly tellsProgress?: true | undefined
  /** Changes with any other field. Without it, the mirror pauses between rounds that bring nothing. */
  readonly digest?: string | undefined
  /** Present if the stream has order logs, unless it is an incomplete mirror. Only a topic has it in a partial round. */
  readonly topic?: TopicRound | undefined
  /** The version and the number of the stream's queues. Pravega omits it. */
  readonly queues?: { readonly version: number; readonly count: number } | undefined
  /** The retention in force, or null for none. A mirror only compares it. Pravega omits it. */
  readonly retention?: Retention | null | undefined
  /** What a new mirror takes over. The scaling policy applies once it is promoted. */
  readonly settings: {
    readonly scalingPolicy: {
      readonly scaleType: number
      readonly targetRate: number
      readonly scaleFactor: number
      readonly minNumSegments: number
    }
    readonly tags: readonly string[]
    readonly validate?: 'id' | 'full' | undefined
    readonly kind?: StreamKind | undefined
    readonly hidesEnvelopes?: true | undefined
    readonly wasCompacted?: true | undefined
    readonly isProtected?: true | undefined
    /** In milliseconds, as a decimal number. */
    readonly timestampAggregationTimeout?: string | undefined
    readonly expireAfterMs?: number | undefined
    readonly idempotencyMs?: number | undefined
    /** Of the kind `topic`, whose homes cannot be created without them. */
    readonly partitions?: TopicRound['partitions'] | undefined
  }
}

export interface HoldRequest extends StreamName {
  /** The id of the mirror's store. */
  readonly holder: string
  readonly cut: Round['head'] | 'head' | 'none'
}

export interface StepDownResponse {
  readonly refusal?: string
  /** With a refusal: prepared transactions are the cause, and it is a complete message. */
  readonly hasPrepared?: boolean
  /** With a refusal: the stream goes on accepting writes. */
  readonly isWritable?: boolean
  /** With a refusal: the name now belongs to another stream, which is no mirror. */
  readonly isReplaced?: boolean
  /** False if the successor is none of the source's sites. */
  readonly isReversed?: boolean
}

/* biome-ignore format: one line an RPC */
export interface MirrorSourceService {
  /** Takes a cut between commits. Without `round`, there is no such stream. `loss` is one of its accepted losses. `isExpired` is about `copied`. */
  getMirrorRound(request: StreamName & RoundRequest, call?: CallContext): Promise<{ readonly round?: Round; readonly loss?: SegmentRange; readonly isExpired?: true }>
  /** Makes the source a mirror of its successor. Idempotent. */
  stepDown(request: StepDownRequest, call?: CallContext): Promise<StepDownResponse>
  /** Opens the stream as a Kafka topic, as a consumer would. Lists the groups that the caller may read, also those of its aliases. `topicIds` has the id of each of those names. */
  getTopicOffsets(request: StreamName, call?: CallContext): Promise<{ readonly groups: readonly GroupOffsets[]; readonly topicIds?: readonly string[] }>
  listSourceQueues(request: StreamName, call?: CallContext): Promise<QueueListing>
  /** Rejects with `not-found` also if the caller may not read the queue. */
  readSourceQueue(request: StreamName & Omit<QueueRead, 'id'> & { readonly uid: string }, call?: CallContext): Promise<QueueState>
  /** Subscribes a mirror to the stream, moves its position, or removes it. */
  holdForMirror(request: HoldRequest, call?: CallContext): Promise<object>
  /** While a scope is held, its streams do not expire before the holder has copied them. */
  holdScopeForMirror(request: { readonly scope: string; readonly holder: string; readonly isHeld: boolean }, call?: CallContext): Promise<object>
}

/** Where a forced promotion left the old source: the last shared epoch, and its segment ids with their lengths. */
export interface Fork {
  readonly id: string
  readonly epoch: number
  readonly lengths: Round['head']
  /** Only for a topic: the lengths of its order logs, by the `home` in their names. */
  readonly logs?: readonly (readonly [home: number, length: number])[]
}

export interface StepDownRequest extends StreamName, Pick<RoundRequest, 'format'> {
  /** The id of the store that takes over. */
  readonly successor: string
  /** One more than the source's. */
  readonly term: number
  readonly groups: boolean | readonly string[]
  /** The successor has already taken over the stream that was created then. `term` may be any higher one. */
  readonly forced?:
    | {
        readonly createdAtMs: number
        /** Where the stream continues at the successor. */
        readonly continuedIn?: Continuation | undefined
      }
    | undefined
  /** Without `forced`: the version of the queues that the successor can take over. Absent if it has seen none. */
  readonly queues?: number | 'delete' | undefined
  /** Without `forced`: changes nothing, and only waits for prepared transactions. */
  readonly dryRun?: boolean | undefined
}
