/**
 * An access list in Pravega's form: `prn::/scope:shop,READ;prn::/scope:shop/*,READ_UPDATE`. `*` stands for any characters, also none. The first
 * entry that fits a resource decides.
 */
import { ProtocolError } from '../protocol-error.ts'
import { EVERYTHING, type Permission, shorthandOf, type Right, SYSTEM } from './resources.ts'

export interface AccessEntry {
  readonly pattern: string
  /** Undefined: nothing. */
  readonly permission: Permission | undefined
}

export type AccessList = readonly AccessEntry[]

const PERMISSIONS = { NONE: undefined, READ: 'read', READ_UPDATE: 'update' } as const

/** Throws a `malformed` `ProtocolError` that shows the wrong entry. Pravega's lists may have entries without a permission, which mean nothing. */
export function parseAccessList(text: string): AccessList {
  return text
    .split(';')
    .map((entry) => entry.trim())
    .filter((entry) => entry !== '' && !/^prn::[^,]*$/.test(entry))
    .map(parseEntry)
}

function parseEntry(entry: string): AccessEntry {
  const [pattern = '', name = '', ...more] = entry.split(',').map((part) => part.trim())
  if (!pattern.startsWith('prn::') || !Object.hasOwn(PERMISSIONS, name) || more.length > 0)
    throw new ProtocolError(
      'malformed',
      `An entry of an access list is a resource and NONE, READ or READ_UPDATE, such as prn::/scope:shop,READ, not '${entry}'`,
    )
  return { pattern, permission: PERMISSIONS[name as keyof typeof PERMISSIONS] }
}

export function showAccessList(list: AccessList): string {
  return list.map(({ pattern, permission }) => `${pattern},${showPermission(permission)}`).join(';')
}

export function showPermission(permission: Permission | undefined): string {
  if (permission === undefined) return 'NONE'
  return permission === 'read' ? 'READ' : 'READ_UPDATE'
}

export function permissionOn(list: AccessList, resource: string): Permission | undefined {
  if (resource === SYSTEM) return undefined
  return list.find(({ pattern }) => fits(pattern, resource))?.permission
}

export const FULL_ACCESS: AccessList = [{ pattern: 'prn::*', permission: 'update' }]

/** Pravega's lists may also have `.*` for `*`. Needs no more than the product of both lengths, whatever the pattern. */
function fits(pattern: string, resource: string): boolean {
  const [first = '', ...parts] = pattern.replaceAll('.*', '*').split('*')
  if (parts.length === 0) return first === resource
  if (!resource.startsWith(first)) return false
  const last = parts.pop() ?? ''
  let at = first.length
  for (const part of parts) {
    const found = resource.indexOf(part, at)
    if (found < 0) return false
    at = found + part.length
  }
  return resource.length - last.length >= at && resource.endsWith(last)
}

/** False only if no resource fits both. */
export function mayOverlap(one: string, other: string): boolean {
  if (!one.includes('*')) return fits(other, one)
  if (!other.includes('*')) return fits(one, other)
  const [start = '', otherStart = ''] = [one, other].map((pattern) => pattern.split(/\.?\*/)[0])
  return start.startsWith(otherStart) || otherStart.startsWith(start)
}

/** As `millrace user grant` takes it, and as it stands in Pravega's access lists. */
export function showRight({ permission, resource }: Right): string {
  const place = resource === EVERYTHING ? '*' : shorthandOf(resource)
  const entry = `${showPermission(permission)} on ${resource}`
  return place === undefined ? entry : `${permission} ${place} (${entry})`
}
