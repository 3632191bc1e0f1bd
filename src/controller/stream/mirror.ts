/** The part of a stream's record that makes it a mirror. `mirrors/` does the copying. */
import type { UserReference } from '../../protocol/access/user-reference.ts'
import type { Continuation } from '../../protocol/admin/aliases.ts'
import type { MirrorStatus } from '../../protocol/admin/mirror-health.ts'
import type { Round, RoundEpoch, RoundSegment } from '../../protocol/admin/mirror-rounds.ts'
import type { Marks } from '../../protocol/era.ts'

/** Says why a mirror refuses a change. */
export function readOnlyReason({ site }: MirrorRecord, refused: string): string {
  return `The stream is a mirror of site ${site}, and ${refused}. Use the stream there, or \`millrace mirror promote\` or \`millrace mirror delete\``
}

/** Whether the stream that the mirror has copied no longer exists at its site. */
export function isSourceGone({ stop }: MirrorRecord): boolean {
  return stop?.code === 'deleted' || stop?.code === 'expired' || stop?.code === 'recreated'
}

/** See `MirrorStatus`. An expiry was the source's policy, a restore copies a backup, and a planned successor has got all events. */
export function mayBeOnlyCopy({ stop, isRestore, successor }: MirrorRecord): boolean {
  if (stop === undefined || stop.code === 'expired' || isRestore) return false
  return stop.code !== 'forked' || successor === undefined
}

/** See `MirrorStatus`. */
export function remedyOf({ stop, isComplete }: MirrorRecord): MirrorStatus['remedy'] {
  if (stop === undefined) return undefined
  if (stop.code === 'forked') return 'rejoin'
  // While the source takes writes, a forced promotion would fence it, or make a second writable one.
  const hasNoRival = stop.code === 'promoting' || stop.code === 'deleted' || stop.code === 'expired'
  return hasNoRival && isComplete ? 'promote' : 'copy'
}

export interface MirrorRecord {
  /** The name of the source's site. */
  readonly site: string
  /** Whether the positions of groups are copied, or of which groups. */
  readonly groups: boolean | readonly string[]
  /** Once `staged` is finished, the mirror ends at a cut between commits. False during the first copy. */
  readonly isComplete: boolean
  /** The source has truncated events that had not arrived. The next full round truncates the mirror likewise. */
  readonly hasGap?: boolean | undefined
  /** At this time, the mirror had everything that the source had. It is saved once a minute, for the next controller. */
  readonly caughtUpAtMs?: number | undefined
  /** See `Round`. It is that of the last full round. */
  readonly originId?: string | undefined
  /** Set when copying has ended for good. */
  readonly stop?: MirrorStop | undefined
  /** The id of the store that this stream has stepped down for, until that has taken over. */
  readonly successor?: string | undefined
  /** `restoreStream` has created the mirror, and only that call promotes it. */
  readonly isRestore?: true | undefined
  /** The source is sealed for a promotion, so the mirror stays open. */
  readonly isMigrating?: boolean | undefined
  /** The source was switched, and all its events have arrived. The mirror is sealed once the next stream has this epoch. */
  readonly continuesIn?: Continuation | undefined
  /** The source's tags at the last full round. The mirror repeats their changes, and keeps its own. */
  readonly tags?: readonly string[] | undefined
  /** The source's period at the last full round. The mirror repeats its changes. */
  readonly expireAfterMs?: number | undefined
  /** It was created by the name of its stream or alias, so it stays when its source expires. */
  readonly isKept?: true | undefined
  /** Who last asked for a promotion or a restore. It becomes `deadLetterSetBy` of the queues. */
  readonly promotedBy?: UserReference | undefined
  readonly rescue?: Rescue | undefined
  /** The fields with which the stream begins again once it is deleted. */
  readonly restart?: object | undefined
  readonly staged?: StagedRound | undefined
}

export interface MirrorStop {
  readonly code:
    | 'deleted'
    | 'expired'
    | 'recreated'
    | 'restored'
    | 'corrupt'
    | 'truncated'
    | 'compacted'
    | 'forgotten'
    | 'forked'
    | 'promoting'
  /** What happened at the source, as a sentence. */
  readonly reason: string
}

/** A range of a segment, which is named in full. */
export interface RoundPart {
  readonly segment: string
  readonly from: number
  readonly to: number
  /** See `RoundSegment`. */
  readonly eras?: Marks | undefined
  /** An order log or a base. */
  readonly isHidden?: boolean | undefined
  /** Set for the home of a topic, of which no bytes are copied: the number of events before `to`. */
  readonly eventsAtEnd?: number | undefined
  /** Lets a shorter order log or base skip to `from`: the offset of the entry there. */
  readonly firstOffset?: number | undefined
  /** The position of the order log's last snapshot. */
  readonly snapshot?: number | undefined
  /** The part is a whole base, which replaces the segment. */
  readonly baseId?: number | undefined
}

/** Bytes that must reach the mirror together or not at all. Each part is collected in a transaction segment. */
export interface StagedRound {
  /** The id of that transaction, in 32 hexadecimal digits. */
  readonly id: string
  readonly parts: readonly RoundPart[]
  /** Set once all parts have arrived. From then on the round must be finished, and before that it can be dropped. */
  readonly filled?: {
    /** The epochs that the round adds, and the segments that they create. */
    readonly epochs: readonly RoundEpoch[]
    readonly segments: readonly RoundSegment[]
    /** Only for a compacted topic: the source's head, and the names of the segments that it has deleted. */
    readonly head?: Round['head']
    readonly gone?: readonly string[]
  }
}

/** Events beyond a fork that are staged for the segment `target`. */
export interface Rescue {
  readonly target: string
  readonly events: number
}
