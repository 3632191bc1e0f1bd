/** Sites and mirrors, as the controller's calls, our client and HTTP describe them. */
import type { CallContext } from './controller/call-context.ts'
import type { MirrorSourceService } from './mirror-rounds.ts'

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
  /** Rises with each promotion. */
  readonly term?: number | undefined
  /** Whether the copy ends between two commits of the source. False until the first copy is done. */
  readonly isComplete?: boolean | undefined
  /** The bytes that the source had at the last contact, and that have not arrived. */
  readonly lagBytes?: number | undefined
  /** The time since the mirror last had everything that the source had. It grows while the source is unreachable. */
  readonly lagMs?: number | undefined
  /** The time since the source last answered. Absent if it has not answered since the controller started. */
  readonly lastContactAgoMs?: number | undefined
  /** The bytes that have arrived since the controller started. */
  readonly copiedBytes?: number | undefined
}

/** The result of promoting one stream. */
export interface Promotion {
  /** `scope/stream` */
  readonly name: string
  /** The stream's new term. */
  readonly term: number
  /** What has become of the old source. After a forced promotion it is `unchanged`, and needs `rejoin`. */
  readonly source: 'mirror' | 'read-only' | 'sealed' | 'unchanged'
  /** After a forced promotion: at least this many bytes had not arrived. Absent if unknown. */
  readonly missingBytes?: number | undefined
  /** After a forced promotion: what the source stored in this last period may be missing. Absent if unknown. */
  readonly missingMs?: number | undefined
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

/** A stream or a set. Without `stream`, the whole scope. */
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

/** A call on a set or a scope applies to each of its mirrored streams. Lists are sorted by name. */
/* biome-ignore format: one line an RPC */
export interface MirrorService extends MirrorSourceService {
  /** Lets a site recognize this store. */
  describeStore(request: object, call?: CallContext): Promise<{ readonly storeId: string }>
  /** Connects to the site first. Replaces the address and credentials of an existing site, if it is the same store. */
  addSite(request: { readonly site: string } & SiteSettings, call?: CallContext): Promise<SiteInfo>
  listSites(request: object, call?: CallContext): Promise<{ readonly sites: readonly SiteInfo[] }>
  /** Rejects with `conflict` while a mirror uses the site. */
  removeSite(request: { readonly site: string }, call?: CallContext): Promise<{ readonly wasRemoved: boolean }>
  /** `created` is false if the same mirror exists. */
  createMirror(request: MirrorRequest, call?: CallContext): Promise<{ readonly created: boolean }>
  /** Without `scope`, all mirrors. Holds only the streams that the caller may see. */
  listMirrors(request: { readonly scope?: string | undefined; readonly stream?: string | undefined }, call?: CallContext): Promise<{ readonly mirrors: readonly MirrorStatus[] }>
  promoteMirror(request: MirrorName & { readonly force?: boolean | undefined }, call?: CallContext): Promise<{ readonly streams: readonly Promotion[] }>
  rejoinMirror(request: MirrorName & { readonly from?: string | undefined }, call?: CallContext): Promise<{ readonly streams: readonly Rejoining[] }>
  /** Deletes the local copies, and takes in no later streams. Returns them as `scope/stream`. */
  deleteMirror(request: MirrorName, call?: CallContext): Promise<{ readonly streams: readonly string[] }>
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
