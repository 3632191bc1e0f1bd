/** `store.site()`, `store.mirror()`, their lists, and streams that are written at several sites. */
import { withWrittenMirror } from '../../protocol/admin/mirrors.ts'
import { parseRejection } from '../../protocol/controller/rejection.ts'
import type { ControllerService } from '../../protocol/controller/service.ts'
import {
  type MirrorName,
  type MirrorStatus,
  type PromoteOptions,
  type Promotion,
  type Rejoining,
  type RejoinOptions,
  type SiteInfo,
  siteNameProblem,
  type SiteSettings,
} from '../../protocol/admin/mirrors.ts'
import { scopedName, type StreamName, writtenName } from '../../protocol/names.ts'
import { called, invalidArgument, MillraceError } from '../errors.ts'
import { checkOptions } from '../options.ts'
import type { Wait } from '../wire/segment-calls.ts'
import { type Retention, retentionOf, type StreamPolicy } from './policy.ts'
import { parseStreamName } from './stream-name.ts'

/** Another store, from which this one can mirror streams. Only administrators may manage sites. */
export interface Site {
  /** This store's name for the site. */
  readonly name: string
  /**
   * Stores the site, once the server has connected to it. Call it again to replace the address or the credentials.
   *
   * @throws `unavailable` if the site does not answer, is not trusted, or refuses the credentials.
   * @throws `conflict` if it is this store, or if the name or the store is already known as another site.
   */
  add(settings: SiteSettings, options?: Wait): Promise<SiteInfo>
  /**
   * Retention here then no longer waits for the site's mirrors. Resolves with false if there was no such site.
   *
   * @throws `conflict` while a mirror uses the site.
   */
  remove(options?: Wait): Promise<boolean>
}

/**
 * The read-only copy of a stream, an alias, a set or a scope of another site. This handle manages it. To read it, pass its name to
 * {@link Store.stream}. For a name of several streams, each method applies to each stream.
 *
 * All methods but `status` need an administrator. All reject with `unsupported` on a Pravega server.
 */
export interface Mirror {
  /** `scope/stream`, `scope/set` or `scope/*` */
  readonly name: string
  /**
   * Starts to copy, and does not wait for the events. A set or a scope also takes in its later streams. Resolves with
   * false if the mirror exists.
   *
   * @throws `conflict` if a local stream has the name.
   * @throws `not-found` if the site is unknown, or does not have the name.
   * @throws `unavailable` if the site does not answer.
   */
  create(options: MirrorOptions): Promise<boolean>
  /** The state and lag of each mirrored stream, sorted by name. Empty if there is none. */
  status(options?: Wait): Promise<readonly MirrorStatus[]>
  /**
   * Makes the mirror writable. It first makes the source read-only and copies the rest, so nothing is lost. With
   * `force` it does not ask the source, and the events that have not arrived are missing.
   *
   * @throws `conflict` before the first copy is complete, or without `force` while the source has prepared transactions.
   * @throws `conflict` without `withoutQueues`, if the stream's queues cannot move with it. Nothing has changed then.
   * @throws `unavailable` without `force`, if the source does not answer.
   */
  promote(options?: Wait & PromoteOptions): Promise<readonly Promotion[]>
  /**
   * Makes the old source a mirror, after a forced promotion at another site. Events that only the old source has move
   * to the stream `NAME.unreplicated`, and the stream is then copied again.
   *
   * @throws `conflict` without `force`, if that would delete older events that the promoted site has truncated,
   * or if a compaction or a switch hides which events that site has.
   */
  rejoin(options?: Wait & RejoinOptions): Promise<readonly Rejoining[]>
  /**
   * Stops copying, and permanently deletes the local copies. The source is unchanged. Resolves with their names.
   *
   * @throws `not-found` if there is no such mirror.
   * @throws `conflict` without `force`, if a stopped mirror may have the only copy of events. Nothing is deleted then.
   */
  delete(options?: Wait & { readonly force?: boolean | undefined }): Promise<readonly string[]>
}

/** Options of {@link Mirror.create}. */
export interface MirrorOptions extends Wait {
  /** The name of a site. */
  readonly from: string
  /** Also copies the positions of all groups, or of those named as `group` or `scope/group`. Default: true. */
  readonly groups?: boolean | readonly string[] | undefined
}

function checkSite(name: string): string {
  const problem = siteNameProblem(typeof name === 'string' ? name : '')
  if (problem !== undefined) throw invalidArgument(problem)
  return name
}

export function siteHandle(controller: ControllerService, site: string): Site {
  return {
    name: checkSite(site),
    add: (settings, { signal } = {}) =>
      called(site, () => {
        checkOptions('a site', settings, { uri: true, ca: true, credentials: true })
        return controller.addSite({ ...settings, site }, { signal })
      }),
    remove: ({ signal } = {}) =>
      called(site, async () => (await controller.removeSite({ site }, { signal })).wasRemoved),
  }
}

export function listSites(controller: ControllerService, { signal }: Wait): Promise<readonly SiteInfo[]> {
  return called('any site', async () => (await controller.listSites({}, { signal })).sites)
}

export function listMirrors(
  controller: ControllerService,
  name: Partial<MirrorName> | { readonly scope: string | undefined },
  { signal }: Wait,
): Promise<readonly MirrorStatus[]> {
  return called(name.scope ?? 'any scope', async () =>
    (await controller.listMirrors(name, { signal })).mirrors.map(withWrittenMirror),
  )
}

export function mirrorHandle(controller: ControllerService, text: string): Mirror {
  const isScope = typeof text === 'string' && text.endsWith('/*')
  const parsed = parseStreamName(isScope ? text.replace(/\*$/, 'all') : text)
  const target: MirrorName = isScope ? { scope: parsed.scope } : parsed
  const name = scopedName(target.scope, isScope ? '*' : writtenName(parsed.stream))
  return {
    name,
    create: (options) =>
      called(name, async () => {
        checkOptions('create()', options, { from: true, groups: true, signal: true })
        const { from, groups, signal } = options
        return (await controller.createMirror({ ...target, from: checkSite(from), groups }, { signal }))
          .created
      }),
    status: (options = {}) => listMirrors(controller, target, options),
    promote: (options = {}) =>
      called(name, async () => {
        checkOptions('promote()', options, { force: true, withoutQueues: true, signal: true })
        const { force, withoutQueues, signal } = options
        const { streams } = await controller.promoteMirror({ ...target, force, withoutQueues }, { signal })
        return streams.map(withWrittenMirror)
      }),
    rejoin: (options = {}) =>
      called(name, async () => {
        checkOptions('rejoin()', options, { from: true, force: true, signal: true })
        const { from, force, signal } = options
        const { streams } = await controller.rejoinMirror({ ...target, from, force }, { signal })
        return streams.map(withWrittenMirror)
      }),
    delete: ({ force, signal } = {}) =>
      called(name, async () =>
        (await controller.deleteMirror({ ...target, force }, { signal })).streams.map(writtenName),
      ),
  }
}

/**
 * Creates this site's stream `NAME.SITE`, the set `NAME` that writes to it, and a mirror for each other site. No step
 * needs another site, and each can be repeated. Resolves with false if nothing has changed.
 */
export async function createAtSites(
  controller: ControllerService,
  { scope, stream: set }: StreamName,
  { sites, retention, compact, expireAfterMs }: StreamPolicy & { readonly sites: readonly string[] },
  createStream: (name: StreamName) => Promise<boolean>,
): Promise<boolean> {
  if (!Array.isArray(sites) || sites.length < 2 || new Set(sites.map(checkSite)).size < sites.length)
    throw invalidArgument('`sites` must list two or more different sites, including this one')
  if (compact)
    throw invalidArgument(
      '`sites` excludes `compact`, because each site would keep its own last value of a key. Omit one of them',
    )
  if (expireAfterMs)
    throw invalidArgument(
      '`sites` excludes `expireAfterMs`, because one site may be idle while others write. Use a retention instead',
    )
  const known = new Set((await listSites(controller, {})).map(({ name }) => name))
  const unknown = sites.filter((site) => !known.has(site))
  if (unknown.length !== 1)
    throw invalidArgument(
      unknown.length === 0
        ? `${sites.join(', ')} are all other sites. Also list the name that they use for this one`
        : `${unknown.join(', ')} are unknown sites, but only one can be this site. Add the others with \`millrace site add\``,
    )
  const prefix = `${set}.`
  const own = parseStreamName(scopedName(scope, `${writtenName(set)}.${unknown[0]}`))
  const isSet = (await controller.describeName({ scope, stream: set })).kind === 'set'
  const existing = isSet ? await controller.describeSet({ scope, set }) : undefined
  const isTaken = existing
    ? existing.members === undefined || existing.writesTo !== own.stream
    : (await controller.checkStreamExists({ scope, stream: set })).exists
  if (isTaken)
    throw new MillraceError(
      'conflict',
      `${scope}/${set} exists, and is not a set that writes to ${own.stream}. Delete it, or choose another name`,
    )
  const listed = sites.map((site) => prefix + site)
  const created = [await createStream(own)]
  // The mirrors come before the set, whose retention must not reach an unrelated stream that has a mirror's name.
  for (const from of sites.filter((site) => known.has(site))) {
    // Each site's groups read all members, so the positions of another site's groups do not apply.
    const request = { scope, stream: prefix + from, from, groups: false, wait: true }
    created.push((await controller.createMirror(request)).created)
  }

  const before = existing?.members ?? []
  const members = [...new Set([...listed, ...before])].sort()
  if (existing?.members?.length === members.length) return created.includes(true)
  // Like any repeated `create`, this one keeps the policy.
  const policy = existing
    ? undefined
    : { retention: retention === undefined ? await presentRetention(controller, own) : retention }
  const settings = { members, policy, writesTo: own.stream }
  const call = existing ? 'updateSet' : 'createSet'
  await controller[call]({ scope, set, settings }).catch(async (error: unknown) => {
    if (policy === undefined || parseRejection(error)?.code !== 'conflict') throw error
    // Another set governs the members. Without this set, a write to the name would create a stream that no other site gets.
    await controller[call]({ scope, set, settings: { ...settings, policy: undefined } })
    if (retention !== undefined) throw error
  })
  return true
}

/** The retention of this site's member, which may be the server's default. */
async function presentRetention(
  controller: ControllerService,
  { scope, stream }: StreamName,
): Promise<Retention | null> {
  const { retentionPolicy } = await controller.getStreamConfiguration({ scope, stream })
  return retentionOf(retentionPolicy) ?? null
}
