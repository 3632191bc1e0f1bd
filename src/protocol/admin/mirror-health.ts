/** What the console, the metrics and the list of problems know of mirrors. It imports nothing, so a browser can use it. */

/** A site, without its credentials. */
export interface SiteInfo {
  /** This store's name for the site. */
  readonly name: string
  /** Its address. */
  readonly uri: string
  /** The software that answered when the site was added. */
  readonly kind: 'millrace' | 'pravega'
  /** The id of its store. Pravega has none. */
  readonly storeId?: string | undefined
  /** This store is a restored backup or a copy, and does not contact the site until it is added again. */
  readonly isSuspended?: boolean | undefined
}

/** The state of one mirrored stream. */
export interface MirrorStatus {
  /** `scope/stream` */
  readonly name: string
  /** The site that it is copied from. */
  readonly site: string
  /**
   * - `waiting`: the local stream does not exist yet. `reason` says why.
   * - `copying`: the first copy is not complete, or the controller has started and not caught up yet.
   * - `following`: new events are copied as they arrive.
   * - `failing`: the last attempt failed, and is repeated. `reason` says why.
   * - `stopped`: copying has ended, and needs an administrator. `reason` says why.
   */
  readonly state: 'waiting' | 'copying' | 'following' | 'failing' | 'stopped'
  /** Why the mirror is waiting, failing or stopped. */
  readonly reason?: string | undefined
  /**
   * For a stopped mirror, the step that keeps its events.
   * - `rejoin`: another site has taken over.
   * - `promote`: a promotion is unfinished, or the source no longer exists. It needs `force`.
   * - `copy`: the source goes on without some of them. Copy those that you need, and replace the mirror.
   */
  readonly remedy?: 'rejoin' | 'promote' | 'copy' | undefined
  /** Set if the mirror may have the only copy of events. Deleting it then needs `force`. */
  readonly mayBeOnlyCopy?: true | undefined
  /**
   * Names the outputs of `process()` that are not copied. For a name that several sites write to, says that they differ in
   * retention, kind or partitions. Up to 5 seconds old.
   */
  readonly warning?: string | undefined
  /** Rises with each promotion. */
  readonly term?: number | undefined
  /** Whether the copy ends between two commits of the source. False until the first copy is done. */
  readonly isComplete?: boolean | undefined
  /** The bytes that the source had at the last contact, and that have not arrived. */
  readonly lagBytes?: number | undefined
  /** The time since the mirror last had everything that the source had. It grows while the source is unreachable. */
  readonly lagMs?: number | undefined
  /**
   * How far the source itself was behind its writers, when this mirror last had everything. The source may be a mirror too, or events
   * may wait there for an outage, a Kafka transaction or a starting `process()`.
   */
  readonly upstreamLagMs?: number | undefined
  /** The time since the source last answered. Absent if it has not answered since the controller started. */
  readonly lastContactAgoMs?: number | undefined
  /** The bytes that have arrived since the controller started. */
  readonly copiedBytes?: number | undefined
}

/** The result of rejoining one stream. */
export interface Rejoining {
  /** `scope/stream` */
  readonly name: string
  /** The site that it is now copied from. */
  readonly site: string
  /** The stream that holds the events that only this site had, if there were any. */
  readonly unreplicated?: { readonly stream: string; readonly events: number } | undefined
}

/** The source of an idle mirror answers far more often. */
const SILENCE_MS_MAX = 15_000
const LAG_MS_MAX = 30_000

/**
 * Which problem a mirror has, if any. People see its `state`.
 * - `stopped`: copying has ended, and needs an administrator.
 * - `failing`: the mirror is failing or waiting, or has had no recent answer from its source.
 * - `lagging`: the source answers, but the mirror is more than 30 seconds behind.
 */
export type MirrorHealth = 'stopped' | 'failing' | 'lagging' | 'healthy'

export function healthOf({ state, lagMs = 0, lastContactAgoMs = Infinity }: MirrorStatus): MirrorHealth {
  if (state === 'stopped') return state
  // A request that hangs leaves the state as it was, so the state alone is not enough.
  if (state === 'waiting' || state === 'failing' || lastContactAgoMs > SILENCE_MS_MAX) return 'failing'
  return lagMs > LAG_MS_MAX ? 'lagging' : 'healthy'
}

/** The mirror has all events that are older than this. `Number.MAX_SAFE_INTEGER` if that is unknown, as during its first copy. */
export function behindOriginMs(status: MirrorStatus | undefined): number {
  const { isComplete, lagMs = Infinity, lastContactAgoMs = Infinity, upstreamLagMs = 0 } = status ?? {}
  const ms = isComplete === true ? Math.max(lagMs, lastContactAgoMs) + upstreamLagMs : Infinity
  return Math.min(ms, Number.MAX_SAFE_INTEGER)
}

/** Each fits the console, the command line and the library. */
export const REMEDIES: Readonly<Record<NonNullable<MirrorStatus['remedy']>, string>> = {
  rejoin:
    'Rejoin it to the site that has taken over, after you have added that site. This saves the events that only this site has.',
  promote: 'Promote it by force to keep its events and write to it here.',
  copy: 'Copy the events that you need to another stream. Then delete the mirror by force, and create it again.',
}
