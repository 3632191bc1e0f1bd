/**
 * The file of users. Each line is one of Pravega's password file, `NAME:HASH:ACCESS LIST`; lines that begin with `#` and empty ones mean nothing.
 * Tokens have lines of the same form, `OWNER/NAME:KEY:ACCESS LIST`, and so do groups of the company's login: `@GROUP:$group:ACCESS LIST`. Pravega takes them for
 * users, but no password fits their keys.
 */
import {
  type AccessList,
  parseAccessList,
  permissionOn,
  showAccessList,
} from '../protocol/access/access-list.ts'
import type { Identity, OidcUser } from './identity.ts'
import { type PasswordHash, parsePasswordHash } from './password-hash.ts'
import { parseTokenKey, showTokenKey, type TokenKey } from './tokens.ts'

export interface User {
  readonly name: string
  readonly password: PasswordHash
  readonly access: AccessList
}

export interface Token {
  /** That of its owner and its own: `alice/backup`. */
  readonly name: string
  readonly key: TokenKey
  readonly access: AccessList
}

/** Users of the company's login who have this group. */
export interface Group {
  /** Begins with `@`. */
  readonly name: string
  readonly access: AccessList
}

export type Entry = User | Token | Group

export interface Users {
  readonly byName: ReadonlyMap<string, User>
  /** By the digests of their keys. */
  readonly tokens: ReadonlyMap<string, Token>
  /** By their names with the `@`. */
  readonly groups: ReadonlyMap<string, Group>
}

export const NO_USERS: Users = { byName: new Map(), tokens: new Map(), groups: new Map() }
const GROUP_KEY = '$group'

/** The file of users cannot be used. The message names the file and the line, but shows nothing that could be part of a hash. */
export class UsersError extends Error {
  override readonly name = 'UsersError'
}

/** `path` is for messages. Throws `UsersError`. */
export function parseUsers(text: string, path: string): Users {
  const byName = new Map<string, User>()
  const tokens = new Map<string, Token>()
  const groups = new Map<string, Group>()
  const lines = new Map<string, number>()
  for (const [index, line] of text.split(/\r?\n/).entries()) {
    if (!hasEntry(line)) continue
    const entry = parseEntry(line, (problem) => {
      throw new UsersError(`${path}, line ${index + 1}: ${problem}`)
    })
    const before = lines.get(entry.name)
    if (before !== undefined)
      throw new UsersError(`${path}, line ${index + 1}: ${entry.name} has line ${before} already`)
    lines.set(entry.name, index + 1)
    if ('key' in entry) tokens.set(entry.key.digest, entry)
    else if ('password' in entry) byName.set(entry.name, entry)
    else groups.set(entry.name, entry)
  }
  return { byName, tokens, groups }
}

function hasEntry(line: string): boolean {
  return line.trim() !== '' && !line.startsWith('#')
}

function parseEntry(line: string, refuse: (problem: string) => never): Entry {
  const [name = '', stored, ...list] = line.split(':')
  if (stored === undefined) refuse('a line is name:hash:access list, and this one has no colon')
  const password = parsePasswordHash(stored)
  const key = parseTokenKey(stored)
  // The hash may be where the name should be, so no part is shown until this one is known to be it.
  if (password === undefined && key === undefined && stored !== GROUP_KEY)
    refuse('what is between the first two colons is no hash of a password')
  if (name.trim() === '') refuse('the name is missing')
  const access = parseList(list.join(':'), refuse)
  if (password !== undefined) return { name, password, access }
  if (key === undefined) return name.startsWith('@') ? { name, access } : refuse(`a group is @${name}`)
  if (ownerOf(name) === undefined) refuse(`a token is named after its owner, such as alice/${name}`)
  return { name, key, access }
}

function parseList(text: string, refuse: (problem: string) => never): AccessList {
  const entries = text.split(';')
  return entries.flatMap((entry, index) => {
    try {
      return parseAccessList(entry)
    } catch {
      // It may be the next line, with a hash, if somebody has deleted the end of this one.
      return refuse(
        `entry ${index + 1} of the access list is no resource with NONE, READ or READ_UPDATE, such as prn::/scope:shop,READ`,
      )
    }
  })
}

/** The user whose token this is, by its name. Undefined if only a user can have this name. */
export function ownerOf(token: string): string | undefined {
  const slash = token.lastIndexOf('/')
  return slash < 1 || slash === token.length - 1 ? undefined : token.slice(0, slash)
}

export function identityOf({ name, access }: User): Identity {
  return { name, permissionOn: (resource) => permissionOn(access, resource) }
}

/** What both the token and its owner may do. */
export function identityOfToken({ name, key, access }: Token, owner: User): Identity {
  return {
    name,
    account: owner.name,
    untilMs: key.untilMs,
    permissionOn: (resource) => {
      const [own, most] = [permissionOn(access, resource), permissionOn(owner.access, resource)]
      if (own === undefined || most === undefined) return undefined
      return own === most ? own : 'read'
    },
  }
}

const NO_GROUP_KNOWN = 'none of the groups in the token was granted anything here'
const NO_GROUPS = 'the token has no groups in the claim that --oidc-groups names'

/** Whoever has several groups may do what any of them may. */
export function identityOfOidcUser({ name, subject, groups, untilMs }: OidcUser, users: Users): Identity {
  const lists = groups.flatMap((group) => {
    const known = users.groups.get(`@${group}`)
    return known === undefined ? [] : [known.access]
  })
  return {
    name: `${PEOPLE}:${name}`,
    account: `${PEOPLE}:${subject}`,
    untilMs,
    hint: lists.length > 0 ? undefined : groups.length > 0 ? NO_GROUP_KNOWN : NO_GROUPS,
    permissionOn: (resource) => {
      const permissions = lists.map((access) => permissionOn(access, resource))
      return permissions.find((one) => one === 'update') ?? permissions.find((one) => one !== undefined)
    },
  }
}

/** The first part of the names of people whom the company's login knows. No user has a colon in their name. */
const PEOPLE = 'oidc'

/** Whose rights may be others. A group has nobody by name, so it stands for all people of the company's login. */
export function changedBetween(before: Users, after: Users): readonly string[] {
  const [old, now] = [before, after].map(linesByName) as [Map<string, string>, Map<string, string>]
  const names = [...new Set([...old.keys(), ...now.keys()])].filter((name) => old.get(name) !== now.get(name))
  return names.map((name) => (name.startsWith('@') ? PEOPLE : name))
}

function linesByName({ byName, tokens, groups }: Users): Map<string, string> {
  const entries: readonly Entry[] = [...byName.values(), ...tokens.values(), ...groups.values()]
  return new Map(entries.map((entry) => [entry.name, lineOf(entry)]))
}

function lineOf(entry: Entry): string {
  const stored =
    'key' in entry ? showTokenKey(entry.key) : 'password' in entry ? entry.password.text : GROUP_KEY
  return `${entry.name}:${stored}:${showAccessList(entry.access)}`
}

/** The text of a file with this entry in place of the one that had its name. Every other line stays as it is. */
export function withEntry(text: string, entry: Entry): string {
  const line = lineOf(entry)
  const lines = linesOf(text)
  const at = lines.findIndex((other) => nameIn(other) === entry.name)
  return [...(at < 0 ? [...lines, line] : lines.with(at, line)), ''].join('\n')
}

/** The text of a file without this user and the tokens of this user, or without this token. */
export function withoutEntry(text: string, name: string): string {
  const rest = linesOf(text).filter((line) => {
    const other = nameIn(line)
    const isToken = parseTokenKey(line.split(':')[1] ?? '') !== undefined
    return other === undefined || (other !== name && !(isToken && ownerOf(other) === name))
  })
  return [...rest, ''].join('\n')
}

function linesOf(text: string): readonly string[] {
  return text === '' ? [] : text.replace(/\n$/, '').split('\n')
}

function nameIn(line: string): string | undefined {
  return hasEntry(line) ? line.split(':')[0] : undefined
}
