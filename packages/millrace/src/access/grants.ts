/**
 * What people grant and take away: `read shop/orders`. A place is `*` for everything, `shop` for a scope and all in it, `shop/orders` for a
 * stream, `shop/group:billing` for a reader group, or `shop/table:prices` for a table; names may have `*`. A resource of Pravega, `prn::...`, stands for itself.
 */
import {
  type AccessEntry,
  type AccessList,
  mayOverlap,
  permissionOn,
  showPermission,
} from '../protocol/access/access-list.ts'
import { includes, KINDS, type Permission, shorthandOf } from '../protocol/access/resources.ts'
import { ProtocolError } from '../protocol/protocol-error.ts'

/** Throws a `malformed` `ProtocolError` if the text is no place. */
export function entriesFor(place: string, permission: Permission): AccessList {
  if (place === '*') return [{ pattern: 'prn::*', permission }]
  if (/^prn::[^,;]+$/.test(place)) return [{ pattern: place, permission }]
  const [, scope, kind = 'stream', name] =
    /^([\w.*-]+)(?:\/(?:(group|table):)?([\w.*-]+))?$/.exec(place) ?? []
  if (scope === undefined)
    throw new ProtocolError(
      'malformed',
      `'${place}' is no place: use scope/stream, scope/group:name, scope for all in it, or '*'`,
    )
  const problem = problemOfStars(place)
  if (problem !== undefined) throw new ProtocolError('malformed', `'${place}' cannot be granted: ${problem}`)
  const within = `prn::/scope:${scope}`
  if (name === undefined) return [within, `${within}/*`].map((pattern) => ({ pattern, permission }))
  const entries: AccessList = [{ pattern: `${within}/${KINDS[kind]}:${name}`, permission }]
  // To see the scope. A * at its end would fit all that is in it, too.
  return scope.includes('*') ? entries : [...entries, { pattern: within, permission: 'read' }]
}

/** In an access list a `*` fits any characters, also those of the names within a scope. */
function problemOfStars(place: string): string | undefined {
  if (place.includes('.*')) return "access lists take '.*' for '*'"
  if (place.includes('/') || !/\*[^*]/.test(place)) return undefined
  return `it would also fit streams of such names in other scopes. '${place}/*' stands for the streams of these scopes`
}

/**
 * The first entry that fits decides. So what forbids something comes first, and greater rights come before lesser ones. Nothing but an entry that
 * forbids takes rights away.
 */
export function grant(list: AccessList, more: AccessList): AccessList {
  let result = list
  for (const entry of more) {
    const { permission } = entry
    const before = result.find(({ pattern }) => pattern === entry.pattern)
    if (permission !== undefined && includes(before?.permission, permission)) continue
    const others = result.filter((other) => other !== before)
    // Lists of Pravega may forbid something at any place. What comes behind the entry that is raised has not mattered for it.
    const earlier = before?.permission === undefined ? others : result.slice(0, result.indexOf(before))
    const forbids = earlier.findLastIndex(
      (other) => other.permission === undefined && mayOverlap(other.pattern, entry.pattern),
    )
    const reads = earlier.findIndex((other, index) => index > forbids && other.permission === 'read')
    const ofUpdate = reads < 0 ? earlier.length : reads
    const at = permission === undefined ? 0 : permission === 'read' ? others.length : ofUpdate
    result = others.toSpliced(at, 0, entry)
  }
  return result
}

/** Takes away what was granted for this place, but not what other places need, too. No entry gets a greater permission or an earlier place. */
export function revoke(list: AccessList, place: string): AccessList {
  const entries = entriesFor(place, 'read')
  if (!list.some(({ pattern }) => pattern === entries[0]?.pattern)) return list
  // What is forbidden stays so, unless it is named.
  const taken = list.filter(({ pattern, permission }) =>
    entries.some((entry, index) => entry.pattern === pattern && (index === 0 || permission !== undefined)),
  )
  const others = list.filter((entry) => !taken.includes(entry))
  // A resource of Pravega stands for itself.
  const needed = (place.startsWith('prn::') ? [] : others.flatMap(entriesWith)).filter((entry) =>
    includes(permissionIn(taken, entry), 'read'),
  )
  const stays = ({ pattern, permission = 'read' }: AccessEntry): boolean =>
    needed.some((entry) => entry.pattern === pattern && includes(entry.permission, permission))
  return grant(
    list.filter((entry) => others.includes(entry) || stays(entry)),
    needed.map(({ pattern }) => ({ pattern, permission: 'read' })),
  )
}

/** The entries that an earlier one makes void. */
export function shadowedEntries(list: AccessList, entries: AccessList): AccessList {
  return entries.filter(
    ({ pattern, permission }) =>
      permission !== undefined && !includes(permissionOn(list, pattern), permission),
  )
}

/** As people write it, where they could have. */
export function showGrants(list: AccessList): readonly string[] {
  const shown = new Set<AccessEntry>()
  const texts = list.flatMap((entry) => {
    const entries = entriesWith(entry)
    if (entries.length === 0 || !entries.every((one) => includes(permissionIn(list, one), one.permission!)))
      return []
    for (const one of list)
      if (entries.some(({ pattern, permission }) => pattern === one.pattern && permission === one.permission))
        shown.add(one)
    return [`${entry.permission} ${shorthandOf(entry.pattern)}`]
  })
  const others = list.filter((entry) => !shown.has(entry))
  return [
    ...new Set(texts),
    ...others.map(({ pattern, permission }) => `${pattern},${showPermission(permission)}`),
  ]
}

function permissionIn(list: AccessList, entry: AccessEntry | undefined): Permission | undefined {
  return list.find(({ pattern }) => pattern === entry?.pattern)?.permission
}

/** All entries of the grant that this one may come from. */
function entriesWith({ pattern, permission }: AccessEntry): AccessList {
  const place = shorthandOf(pattern)
  if (place === undefined || problemOfStars(place) !== undefined) return []
  return permission === undefined ? [] : entriesFor(place, permission)
}
