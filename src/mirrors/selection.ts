/** Answers the admin calls on the name of a stream, an alias, a set or a scope, by applying them to each stream. */
import { mapInParallel } from '../base/concurrency/queues.ts'
import { scopeResource, streamResource } from '../protocol/access/resources.ts'
import { parseRejection, rejection } from '../protocol/controller/rejection.ts'
import { type CallContext, ControllerError } from '../protocol/controller/service.ts'
import { REMEDIES } from '../protocol/admin/mirror-health.ts'
import { mayBeOnlyCopy, remedyOf } from '../controller/stream/mirror.ts'
import type {
  MirrorName,
  MirrorService,
  MirrorStatus,
  Promotion,
  Rejoining,
  RejoinOptions,
} from '../protocol/admin/mirrors.ts'
import {
  hasPrefix,
  isInternalName,
  parseScopedName,
  scopedName,
  storedName,
  type StreamName,
  userNameProblem,
} from '../protocol/names.ts'
import { streamsBefore } from '../controller/names/chain.ts'
import { membersOf, setsOf } from '../controller/sets/members.ts'
import type { ScopeTable } from '../controller/stream/streams.ts'
import { type MirrorParts, STREAMS_AT_ONCE } from '../controller/mirroring.ts'
import { bareName, followsExpiry, reasonOf, type Rule, type Rules } from './rules.ts'
import type { Sites } from './sites.ts'

const GROUP_NAME = /^([A-Za-z0-9.-]{1,255}\/)?(?!_)[\w.-]{1,255}$/
const GROUPS_MAX = 100

/** The operations on one stream. */
interface SelectionParts extends MirrorParts {
  readonly sites: Sites
  readonly rules: Rules
  /** Sorted by name. */
  mirrors(): Promise<readonly MirrorStatus[]>
  create(rule: Rule, stream: string): Promise<'created' | 'exists'>
  promote(open: ScopeTable, stream: string, options: Promoting): Promise<Promoted[]>
  checkProgress(open: ScopeTable, stream: string): Promise<void>
  checkQueues(open: ScopeTable, stream: string, options: Promoting): Promise<void>
  /** Tries one round of a mirror, whose status shows a failure. */
  refresh(open: ScopeTable, stream: string): Promise<unknown>
  rejoin(open: ScopeTable, stream: string, options: RejoinOptions): Promise<Rejoining[]>
  rejoinOne(open: ScopeTable, stream: string, options: RejoinOptions): Promise<Rejoining>
  delete(open: ScopeTable, stream: string): Promise<unknown>
}

export interface Promoting {
  readonly force: boolean
  readonly withoutQueues?: boolean
  readonly call?: CallContext | undefined
}

export type Fencing = Pick<Promotion, 'isFenced' | 'unfencedReason' | 'missingBytes'>

/** `fencing` settles later, so that a site that is down does not delay the promotion of the next stream. */
export interface Promoted extends Promotion {
  readonly fencing?: Promise<Fencing> | undefined
}

type Calls = Pick<MirrorService, `${'create' | 'promote' | 'rejoin' | 'delete'}Mirror` | 'listMirrors'>

export function selectionCalls(parts: SelectionParts): Calls {
  const { sites, rules, scopes, streams, names, aliases } = parts

  /** The local streams that a name stands for. */
  async function resolve(name: MirrorName): Promise<{ open: ScopeTable; kind: Rule['kind']; all: string[] }> {
    const { scope, stream } = checked(name)
    const open = await scopes.open(scope)
    if (open === undefined) throw rejection('not-found', `Scope ${scope} does not exist`)
    if (stream === undefined) {
      const all = (await Array.fromAsync(streams.everyName(open))).filter((one) => !isInternalName(one))
      return { open, kind: 'scope', all: all.sort() }
    }
    return streamsNamed(open, stream)
  }

  async function streamsNamed(open: ScopeTable, stream: string): ReturnType<typeof resolve> {
    // An alias arrives only with the first complete copy of its stream.
    const all = [
      ...((await aliases.list(open, stream))[0]?.streams ?? []),
      ...rules.streamsOfAlias({ ...open, stream }),
    ]
    if (all.length > 0) return { open, kind: 'alias', all: [...new Set(all)] }
    const set = (await setsOf(names, open)).get(stream)
    if (set === undefined) return { open, kind: 'stream', all: [stream] }
    return { open, kind: 'set', all: (await membersOf(streams, open, set)).map((one) => one.stream) }
  }

  async function mirrorsAmong(open: ScopeTable, all: readonly string[]): Promise<string[]> {
    const records = await mapInParallel(all, STREAMS_AT_ONCE, (stream) => streams.peek(open, stream))
    return all.filter((_, at) => records[at]?.mirror !== undefined)
  }

  /** The only site, or the only one that has fenced some of these streams. */
  async function promotedSite(open: ScopeTable, all: readonly string[]): Promise<string | undefined> {
    const records = await mapInParallel(all, STREAMS_AT_ONCE, (stream) => streams.peek(open, stream))
    const fencers = new Set(records.map((one) => one?.mirror?.stop?.code === 'forked' && one.mirror.site))
    const known = await sites.list()
    const found = known.filter(({ name }) => known.length === 1 || fencers.has(name))
    return found.length === 1 ? found[0]!.name : undefined
  }

  /** What the name stands for at the site. */
  async function kindAt(site: string, { scope, stream }: MirrorName): Promise<Rule['kind']> {
    if (stream === undefined) {
      const { exists } = await sites.ask(site, (at, signal) => at.checkScopeExists({ scope }, { signal }))
      if (exists) return 'scope'
      throw rejection('not-found', `Site ${site} has no scope ${scope}`)
    }
    if ((await sites.connect(site)).info.kind === 'pravega') return 'stream'
    return (await sites.ask(site, (at, signal) => at.describeName({ scope, stream }, { signal }))).kind
  }

  /** The streams that an alias reads before this one at the site, oldest first. Groups may still be in them. */
  async function earlierAt({ site, scope }: Rule, stream: string): Promise<string[]> {
    if ((await sites.connect(site)).info.kind === 'pravega') return []
    const chain: string[] = []
    for (let next: string | undefined = stream; next !== undefined;) {
      const request: StreamName = { scope, stream: next }
      const { round } = await sites.ask(site, (at, signal) => at.getMirrorRound(request, { signal }))
      if (round?.isStalled === true) break
      if (round !== undefined && next !== stream) chain.unshift(next)
      next = round?.aliases?.some(({ switches }) => switches > 0) ? round.continues?.stream : undefined
    }
    return chain
  }

  /** A planned promotion under a rule. Until the source steps down, it may expire and be created again. */
  async function promoteUnlessExpired(
    rule: Rule,
    open: ScopeTable,
    stream: string,
    options: Promoting,
  ): Promise<Promoted[]> {
    const before = await streams.peek(open, stream)
    try {
      if (before?.mirror?.isComplete === false) await parts.refresh(open, stream)
      return await parts.promote(open, stream, options)
    } catch (error) {
      if (parseRejection(error)?.code === 'unavailable') throw error
      await parts.refresh(open, stream)
      const now = await streams.peek(open, stream)
      const isSame = now !== undefined && now.createdAtMs === before?.createdAtMs
      if (isSame && now.mirror?.stop?.code !== 'expired') throw error
      const name = { scope: open.scope, stream }
      const { exists } = await sites.ask(rule.site, (at, signal) => at.checkStreamExists(name, { signal }))
      if (!exists) return []
      await parts.create(rule, stream)
      await parts.refresh(open, stream)
      return parts.promote(open, stream, options)
    }
  }

  const calls: Calls = {
    async createMirror({ from: site, groups, wait, ...name }) {
      const { scope, stream } = checked(name)
      await sites.connect(site)
      const kind = wait === true && stream !== undefined ? 'stream' : await kindAt(site, name)
      await scopes.create(scope)
      const rule = { ...(await scopes.open(scope))!, stream, kind, site, groups: storedGroups(groups) }
      if (kind === 'stream' && wait !== true) {
        if ((await streams.peek(rule, stream!)) === undefined)
          for (const earlier of await earlierAt(rule, stream!)) await parts.create(rule, earlier)
        return { created: (await parts.create(rule, stream!)) === 'created' }
      }
      const before = await rules.find(rule)
      if (before !== undefined && before.site !== site)
        throw rejection('conflict', `${show(name)} is already mirrored from site ${before.site}`)
      const selected = kind === 'stream' ? [stream!] : await rules.selected(rule)
      for (const one of selected) {
        const record = await streams.peek(rule, one)
        if (record !== undefined && record.mirror?.site !== site)
          throw rejection(
            'conflict',
            `Stream ${scope}/${one} exists here, and is no mirror of site ${site}. Delete it, or rejoin it`,
          )
        if (record !== undefined && kind === 'stream') return { created: false }
      }
      if (kind !== 'stream' && stream !== undefined && (await streams.peek(rule, stream)) !== undefined)
        throw rejection(
          'conflict',
          `${show(name)} is ${kind === 'set' ? 'a set' : 'an alias'} at site ${site}, but a stream here`,
        )
      // The rule retries and reports the streams that fail.
      if (kind !== 'stream') await rules.createMissing(rule, selected)
      await rules.put(rule, selected)
      return { created: before === undefined }
    },

    async listMirrors({ scope, stream }, call) {
      const open = scope === undefined || stream === undefined ? undefined : await scopes.open(scope)
      const set = open && (await setsOf(names, open)).get(stream!)
      const members = set?.members ?? (open && (await streamsNamed(open, stream!)).all)
      const mirrors = (await parts.mirrors()).filter((status) => {
        const { scope: within, name } = parseScopedName(status.name)
        // A member that does not exist yet has no tags.
        const isAwaited =
          status.state === 'waiting' && set?.prefix !== undefined && hasPrefix(name, set.prefix)
        const isNamed =
          stream === undefined || name === stream || members?.includes(name) === true || isAwaited
        const resource = streamResource(within, name) ?? scopeResource(within)!
        const isVisible = call?.identity === undefined || call.identity.permissionOn(resource) !== undefined
        return (scope ?? within) === within && isNamed && isVisible
      })
      return { mirrors }
    },

    async promoteMirror({ force, withoutQueues, ...name }, call) {
      const options = { force: force === true, withoutQueues: withoutQueues === true, call }
      const rule = await rules.find(checked(name))
      // A planned promotion must not leave behind a stream that the rule has not seen yet.
      const selected =
        rule && rule.kind !== 'stream' && force !== true ? await rules.selected(rule) : undefined
      if (rule && selected) {
        const [failed] = await rules.createMissing(rule, selected)
        if (failed !== undefined)
          throw rejection('conflict', `${rule.scope}/${failed[0]} has no mirror yet: ${failed[1]}`)
      }
      const { open, kind, all } = await resolve(name)
      // The source may have pointed the alias elsewhere a moment ago.
      const named = kind === 'alias' && selected?.length ? selected : all
      const mirrors = kind === 'stream' ? all : await mirrorsAmong(open, named)
      if (mirrors.length === 0 && rule === undefined) throw noMirror(name)
      if (mirrors.length > 1 && !options.withoutQueues)
        await mapInParallel(mirrors, STREAMS_AT_ONCE, (one) => parts.checkQueues(open, one, options))
      if (mirrors.length > 1 && force !== true)
        await mapInParallel(mirrors, STREAMS_AT_ONCE, (one) => parts.checkProgress(open, one))
      const promoted = await forEach(open, mirrors, (one) =>
        rule && followsExpiry(rule) && force !== true
          ? promoteUnlessExpired(rule, open, one, options)
          : parts.promote(open, one, options),
      )
      await rules.remove(name)
      // The streams of a switch promote each other. Only the call that did so knows `source`.
      const byName = Map.groupBy(promoted.flat(), (one) => one.name)
      const results = Array.from(byName.values(), (same) => same.find(({ source }) => source) ?? same[0]!)
      return { streams: await Promise.all(results.map(withFencing)) }
    },

    async rejoinMirror({ from: given, force, ...name }) {
      const { open, kind, all } = await resolve(name)
      if (kind === 'stream' || kind === 'alias')
        return { streams: await parts.rejoin(open, all.at(-1)!, { from: given, force }) }
      const from = given ?? (await promotedSite(open, all))
      if (typeof from !== 'string')
        throw new ControllerError(
          'invalid-argument',
          `To rejoin ${show(name)}, name the site that was promoted with \`from\` or --from`,
        )
      const rule = {
        ...open,
        stream: name.stream,
        kind,
        site: from,
        groups: (await rules.find(name))?.groups ?? true,
      }
      const selected = new Set(await rules.selected(rule))
      // The rule replaces the copy of an expired stream.
      for (const one of all)
        if ((await streams.peek(open, one))?.mirror?.stop?.code === 'expired') selected.delete(one)
      const rejoined = await forEach(
        open,
        all.filter((one) => selected.has(one)),
        (stream) => parts.rejoinOne(open, stream, { from, force }),
      )
      await rules.put(rule)
      return { streams: rejoined }
    },

    async deleteMirror({ force, ...name }) {
      const copying = rules.streamsOfAlias(checked(name))
      // A copy must refuse before any rule or other copy is deleted.
      const named = await resolve(name)
      for (const stream of await mirrorsAmong(named.open, [...named.all, ...copying])) {
        const { settings, mirror } = (await streams.peek(named.open, stream)) ?? {}
        if (settings?.isProtected) await streams.requireAllowed(named.open, stream, 'deleteMirror')
        if (force !== true && mirror !== undefined && mayBeOnlyCopy(mirror))
          throw rejection(
            'conflict',
            `Nothing was deleted: the mirror ${scopedName(name.scope, stream)} has stopped, and may have the only copy of some events. ${REMEDIES[remedyOf(mirror)!]} To give them up, delete it by force`,
          )
      }
      let hadRule = await rules.remove(name)
      // A member of a set that waits for its source has a rule of its own.
      for (const { name: member, state } of (await calls.listMirrors(name)).mirrors)
        if (state === 'waiting' && (await rules.remove({ ...name, stream: bareName(member) }))) hadRule = true
      const { open, kind, all } = await resolve(name)
      const mirrors = await mirrorsAmong(open, [...new Set([...all, ...copying])])
      if (mirrors.length === 0 && !hadRule) throw noMirror(name)
      if (kind === 'stream' && mirrors.length > 0) await aliases.requirePassed(open, all[0]!)
      await forEach(open, mirrors, async (stream) => {
        const earlier = (await streamsBefore(streams, open, stream)).filter((one) => mirrors.includes(one))
        for (const one of [...earlier.toReversed(), stream]) await parts.delete(open, one)
      })
      return { streams: mirrors.map((stream) => scopedName(open.scope, stream)) }
    },
  }
  return {
    ...calls,
    promoteMirror: (request, call) =>
      calls.promoteMirror(request, call).catch((error: unknown) => {
        if (request.force === true || parseRejection(error)?.code !== 'unavailable') throw error
        throw rejection(
          'unavailable',
          `${reasonOf(error)}. If the source is down and you cannot wait, --force or \`force\` promotes without the events that have not arrived`,
        )
      }),
  }
}

/** A failure does not keep the other streams from their turn. The error says how many succeeded. */
async function forEach<T>(
  { scope }: ScopeTable,
  all: readonly string[],
  work: (stream: string) => Promise<T>,
): Promise<T[]> {
  const failures: { stream: string; error: unknown }[] = []
  const results = await mapInParallel(all, STREAMS_AT_ONCE, (stream) =>
    work(stream).then(
      (result) => [result],
      (error: unknown) => {
        failures.push({ stream, error })
        return []
      },
    ),
  )
  const [first] = failures
  if (first === undefined) return results.flat() as T[]
  const rejected = parseRejection(first.error)
  if (all.length === 1 || rejected === undefined) throw first.error
  throw rejection(
    rejected.code,
    `${failures.length} of ${all.length} streams failed${failures.length < all.length ? ', and the others are done' : ''}. ${scope}/${first.stream}: ${reasonOf(first.error)}`,
  )
}

/** The requests are untyped JSON. */
export function checked(name: MirrorName): MirrorName {
  const { scope, stream = 'any' } = name
  const problem =
    typeof stream === 'string'
      ? (userNameProblem('scope', scope) ?? userNameProblem('stream', stream))
      : 'stream must be a string'
  if (problem !== undefined) throw new ControllerError('invalid-argument', problem)
  return name
}

function show({ scope, stream = '*' }: MirrorName): string {
  return scopedName(scope, stream)
}

function noMirror(name: MirrorName): Error {
  return rejection('not-found', `There is no mirror ${show(name)}`)
}

/** A user has written these names. Rules and other sites have stored ones. */
function storedGroups(given: unknown): boolean | readonly string[] {
  const groups = checkGroups(given)
  return typeof groups === 'boolean' ? groups : groups.map(storedName)
}

export function checkGroups(groups: unknown = true): boolean | readonly string[] {
  if (typeof groups === 'boolean') return groups
  const isName = (name: unknown): name is string => typeof name === 'string' && GROUP_NAME.test(name)
  if (Array.isArray(groups) && groups.length <= GROUPS_MAX && groups.every(isName)) return groups
  throw new ControllerError(
    'invalid-argument',
    `\`groups\` is true, false, or up to ${GROUPS_MAX} names as group or scope/group`,
  )
}

async function withFencing({ fencing, ...promotion }: Promoted): Promise<Promotion> {
  const outcome = await fencing
  return { ...promotion, ...outcome, ...(outcome?.isFenced && promotion.source && { source: 'read-only' }) }
}
