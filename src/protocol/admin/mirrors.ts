/** Sites and mirrors, as the controller's calls, our client and HTTP describe them. */
import type { ProgressSourceService } from './mirror-progress.ts'
import type { CallContext } from '../controller/call-context.ts'
import type { MirrorSourceService } from './mirror-rounds.ts'
import type { MirrorStatus, Rejoining, SiteInfo } from './mirror-health.ts'
import type { StreamPolicy } from './policy.ts'
import { withWrittenFields, withWrittenNames, writtenName } from '../stored-names.ts'

export type { MirrorStatus, Rejoining, SiteInfo } from './mirror-health.ts'

/** How this store connects to another one. */
export interface SiteSettings {
  /** The other store's address, as `connect()` takes it, but without credentials. */
  readonly uri: string
  /** The CA certificates for a `tls://` address, in PEM. Default: those that Node trusts. */
  readonly ca?: string | undefined
  /** Needed if the other store has users. No call returns them. */
  readonly credentials?:
    | { readonly token: string }
    | { readonly user: string; readonly password: string }
    | undefined
}

/** The result of promoting one stream. */
export interface Promotion {
  /** `scope/stream` */
  readonly name: string
  /** The stream's new term. */
  readonly term: number
  /**
   * What has become of the old source. After a forced promotion it is `read-only` or `unchanged`, and needs
   * `rejoin`. Absent if the stream had already been promoted.
   */
  readonly source?: 'mirror' | 'read-only' | 'sealed' | 'unchanged' | undefined
  /**
   * After a forced promotion: whether the old source has stopped accepting writes. If false, both sites may accept them. The
   * server then keeps trying to fence a Millrace site, and reports a problem until it has.
   */
  readonly isFenced?: boolean | undefined
  /** Says that the stream's retention differs from that of the old source, or may differ. */
  readonly warning?: string | undefined
  /** Why `isFenced` is false. */
  readonly unfencedReason?: string | undefined
  /** After a forced promotion: at least this many bytes had not arrived. Absent if unknown. */
  readonly missingBytes?: number | undefined
  /** After a forced promotion: what the source stored in this last period may be missing. Absent if unknown. */
  readonly missingMs?: number | undefined
  /**
   * After a forced promotion: the queues that wait for `resume()`, as `scope/queue`. Each continues at its oldest unfinished job.
   * At most `mayRepeat` of its jobs have already run at the old source. That number is absent if a partition has not answered.
   */
  readonly pausedQueues?:
    | readonly { readonly name: string; readonly mayRepeat?: number | undefined }[]
    | undefined
}

/** How a mirror is promoted. */
export interface PromoteOptions {
  /** Does not ask the source. The events that have not arrived are missing, and queues are paused. Default: false. */
  readonly force?: boolean | undefined
  /** Gives up the stream's queues and their progress at both sites. Default: false. */
  readonly withoutQueues?: boolean | undefined
}

/** How a stream rejoins a site that was promoted. */
export interface RejoinOptions {
  /** The promoted site. Default: the only site, or the one that has fenced the streams. */
  readonly from?: string | undefined
  /** Allows deleting the older events that only this site still retains, and saving some events that both sites have. Default: false. */
  readonly force?: boolean | undefined
}

/** A stream, an alias or a set. Without `stream`, the whole scope. */
export interface MirrorName {
  readonly scope: string
  readonly stream?: string | undefined
}

export interface MirrorRequest extends MirrorName {
  /** The name of a site. */
  readonly from: string
  /** Also copies the positions of all groups, or of those named as `group` or `scope/group`. Default: true. */
  readonly groups?: boolean | readonly string[] | undefined
  /** Accepts a source that is unreachable or has no such stream yet. The name must then be a stream's. */
  readonly wait?: boolean | undefined
}

/** How far the restore of a stream is. `unchanged` means that an earlier call has finished it. */
export type StreamRestore =
  | { readonly state: 'copying' }
  | {
      readonly state: 'restored' | 'unchanged'
      /** The reader groups that this call has moved to a valid position, as `scope/group`. */
      readonly movedGroups: readonly string[]
      /** The parts of the backup's policy that the stream lacks. */
      readonly omitted: Pick<StreamPolicy, 'retention' | 'tiering' | 'guarantee' | 'expireAfterMs'>
    }

/** A call on a set or a scope applies to each of its mirrored streams. Lists are sorted by name. */
/* biome-ignore format: one line an RPC */
export interface MirrorService extends ProgressSourceService, MirrorSourceService {
  /** Lets a site recognize this store. */
  describeStore(request: object, call?: CallContext): Promise<{ readonly storeId: string; readonly era?: number; readonly isRescue?: boolean | undefined; readonly format?: number }>
  /** Connects to the site first. Replaces the address and credentials of an existing site, if it is the same store or address. */
  addSite(request: { readonly site: string } & SiteSettings, call?: CallContext): Promise<SiteInfo>
  listSites(request: object, call?: CallContext): Promise<{ readonly sites: readonly SiteInfo[] }>
  /** Rejects with `conflict` while a mirror uses the site. */
  removeSite(request: { readonly site: string }, call?: CallContext): Promise<{ readonly wasRemoved: boolean }>
  /** `created` is false if the same mirror exists. */
  createMirror(request: MirrorRequest, call?: CallContext): Promise<{ readonly created: boolean }>
  /** Without `scope`, all mirrors. Holds only the streams that the caller may see. */
  listMirrors(request: { readonly scope?: string | undefined; readonly stream?: string | undefined }, call?: CallContext): Promise<{ readonly mirrors: readonly MirrorStatus[] }>
  promoteMirror(request: MirrorName & PromoteOptions, call?: CallContext): Promise<{ readonly streams: readonly Promotion[] }>
  rejoinMirror(request: MirrorName & RejoinOptions, call?: CallContext): Promise<{ readonly streams: readonly Rejoining[] }>
  /** Brings a deleted stream back from a site. After `copying`, repeat it once the mirror is complete. Rejects with `conflict` if the name is taken, or if a limit here or at the site would delete events. */
  restoreStream(request: { readonly scope: string; readonly stream: string; readonly from: string; readonly withoutQueues?: boolean | undefined }, call?: CallContext): Promise<StreamRestore>
  /** Deletes the local copies, and takes in no later streams. Returns them as `scope/stream`. */
  deleteMirror(request: MirrorName & { readonly force?: boolean | undefined }, call?: CallContext): Promise<{ readonly streams: readonly string[] }>
}

export type MirrorRpcName = keyof MirrorService

/** A site's name also ends the names of its streams in an active-active set, so it has no dot. */
export function siteNameProblem(name: string): string | undefined {
  return /^[A-Za-z0-9-]{1,63}$/.test(name)
    ? undefined
    : 'The name of a site has 1 to 63 ASCII letters, digits and hyphens'
}

/** Ends the name of the stream in which `rejoin` saves events. */
export const UNREPLICATED_SUFFIX = '.unreplicated'

/** Converts the stored names in a status, a promotion or a rejoin for users. */
export function withWrittenMirror<T extends MirrorStatus | Promotion | Rejoining>(mirror: T): T {
  const { name, reason, warning, unfencedReason, unreplicated } = mirror as MirrorStatus &
    Promotion &
    Rejoining
  return {
    ...mirror,
    name: writtenName(name),
    ...(reason && { reason: withWrittenNames(reason) }),
    ...(warning && { warning: withWrittenNames(warning) }),
    ...(unfencedReason && { unfencedReason: withWrittenNames(unfencedReason) }),
    ...(unreplicated && { unreplicated: withWrittenFields(unreplicated) }),
  }
}
