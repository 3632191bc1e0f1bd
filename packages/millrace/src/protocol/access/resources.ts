/** What access is granted to, under Pravega's names. */
import { anyNameProblem, groupOfStream, streamOfMarks, SYSTEM_SCOPE, tableOfStream } from '../names.ts'

/** What somebody may do. `update` includes `read`. */
export type Permission = 'read' | 'update'

export interface Right {
  readonly resource: string
  readonly permission: Permission
  /** The same permission for this resource is enough, too. */
  readonly or?: string | undefined
}

/** All scopes together. Whoever may update it is an administrator. */
export const EVERYTHING = 'prn::/'

/** What the server keeps for itself. No access list leads there. */
export const SYSTEM = ''

export function includes(has: Permission | undefined, needed: Permission): boolean {
  return has === 'update' || has === needed
}

/** `prn::/scope:shop`. Undefined for what is no name: it could look like the path of something else. */
export function scopeResource(scope: string): string | undefined {
  if (scope === SYSTEM_SCOPE) return SYSTEM
  return anyNameProblem('scope', scope) === undefined ? `${EVERYTHING}scope:${scope}` : undefined
}

/** `prn::/scope:shop/stream:orders`. The state of a reader group belongs to the group, and watermarks belong to their stream. */
export function streamResource(scope: string, stream: string): string | undefined {
  const group = groupOfStream(stream)
  if (group !== undefined) return groupResource(scope, group)
  const table = tableOfStream(stream)
  if (table !== undefined) return tableResource(scope, table)
  return within(scope, 'stream', streamOfMarks(stream) ?? stream)
}

export function groupResource(scope: string, group: string): string | undefined {
  return within(scope, 'reader-group', group)
}

/** Subscribers of a stream are reader groups, as `scope/group`. */
export function subscriberResource(subscriber: string): string | undefined {
  const [scope = '', group = '', ...more] = subscriber.split('/')
  return more.length === 0 ? groupResource(scope, group) : undefined
}

export function tableResource(scope: string, table: string): string | undefined {
  return within(scope, 'key-value-table', table)
}

function within(scope: string, kind: string, name: string): string | undefined {
  const parent = scopeResource(scope)
  if (parent === SYSTEM) return parent
  if (parent === undefined || anyNameProblem('stream', name) !== undefined) return undefined
  return `${parent}/${kind}:${name}`
}

/** What people write, and Pravega's names for it. */
export const KINDS: Readonly<Record<string, string>> = {
  stream: 'stream',
  group: 'reader-group',
  table: 'key-value-table',
}

/** Undefined for what people write as Pravega does. */
export function shorthandOf(pattern: string): string | undefined {
  if (pattern === 'prn::*') return '*'
  const [, scope, kind, name] =
    /^prn::\/scope:([\w.*-]+)(?:\/\*|\/(stream|reader-group|key-value-table):([\w.*-]+))?$/.exec(pattern) ??
    []
  if (scope === undefined || name === undefined) return scope
  const [short] = Object.entries(KINDS).find(([, long]) => long === kind) ?? []
  return short === 'stream' ? `${scope}/${name}` : `${scope}/${short}:${name}`
}
