/**
 * The rights that each segment store request needs. They depend only on names, so a denial does not reveal whether a
 * resource exists.
 */
import {
  groupOfSegment,
  groupOfStream,
  isMarkStream,
  segmentNameOfId,
  tableOfStream,
  userStreamOf,
} from '../names.ts'
import type { AnyMessage, CommandKind, Message } from '../wire/commands.ts'
import { EVERYTHING, type Permission, type Right, streamResource } from './resources.ts'

/** An invalid name requires administrator rights. */
export function right(permission: Permission, resource: string | undefined): Right {
  return resource === undefined ? ADMINISTRATION : { resource, permission }
}

export const ADMINISTRATION: Right = { resource: EVERYTHING, permission: 'update' }

/**
 * What a request does with each segment that it names. `create` is for administrators: a segment that the controller
 * does not know of would never be deleted. `annotate` is not writing, because attributes hold the segment's policy and
 * the progress of other writers.
 */
type Use =
  | 'describe'
  | 'read'
  | 'write'
  | 'write-large'
  | 'annotate'
  | 'truncate'
  | 'change'
  | 'create-table'
  | 'create'

type KindWithToken = {
  [K in CommandKind]: 'delegationToken' extends keyof Message<K> ? K : never
}[CommandKind]

/** Appends carry no token. They are authorized by their `setup-append`. */
export type RequestWithToken = Message<KindWithToken>

const USES: Readonly<Record<KindWithToken, Use>> = {
  'read-segment': 'read',
  'read-records': 'read',
  'read-arrivals': 'read',
  // The segment store refuses it even to an administrator.
  'copy-segment': 'create',
  'get-stream-segment-info': 'describe',
  'get-segment-attribute': 'describe',
  'get-table-segment-info': 'describe',
  'read-table': 'read',
  'read-table-keys': 'read',
  'read-table-entries': 'read',
  'read-table-entries-delta': 'read',
  'setup-append': 'write',
  'keyed-append': 'write',
  'create-transient-segment': 'write-large',
  'update-segment-attribute': 'annotate',
  'update-table-entries': 'write',
  'change-table': 'write',
  'remove-table-keys': 'write',
  'truncate-segment': 'truncate',
  'create-segment': 'create',
  'seal-segment': 'change',
  'delete-segment': 'change',
  'update-segment-policy': 'change',
  'merge-segments': 'change',
  'merge-segments-batch': 'change',
  'create-table-segment': 'create-table',
  'delete-table-segment': 'change',
  'flush-to-storage': 'change',
  'list-storage-chunks': 'change',
}

/** Java finishes a large event by merging its parts into their parent. Any other merge removes events from its source. */
function useOf(message: RequestWithToken): Use {
  if (message.kind !== 'merge-segments') return USES[message.kind]
  const isLargeEvent = message.source.startsWith(`${message.target}#transient.`)
  // The head of a large request is checked before its updates are decoded.
  return isLargeEvent && message.attributeUpdates?.length === 0 ? 'write-large' : 'change'
}

export function needsToken(message: AnyMessage): message is RequestWithToken {
  return Object.hasOwn(USES, message.kind)
}

/**
 * The rights that a segment store request needs. A request that names no segment requires an administrator. Lazy,
 * because a request may name thousands of segments and the first denial ends the check.
 */
export function* rightsOfRequest(message: RequestWithToken): Generator<Right, void> {
  const use = useOf(message)
  const segments = segmentsOf(message)
  if (segments.length === 0 || use === 'create') return yield ADMINISTRATION
  for (const segment of segments) yield rightOnSegment(segment, use)
}

/**
 * Whether a request changes a stream directly, bypassing the controller, as Java's byte streams do. Operations on
 * transaction and large-event segments count as writing. Truncating a group's state counts as reading.
 */
export function changesStream(message: RequestWithToken): boolean {
  const use = useOf(message)
  if (['describe', 'read', 'write', 'write-large', 'annotate'].includes(use)) return false
  if (message.kind === 'delete-table-segment') return true
  // The target of a merge only gains events. Its sources are deleted.
  const changed = segmentsOf(message).slice('target' in message ? 1 : 0)
  const endsGroup = (segment: string): boolean => use === 'change' && groupOfSegment(segment) !== undefined
  return changed.some((segment) => userStreamOf(segment) !== undefined || endsGroup(segment))
}

/** The segments that a message names. The first one determines the container. */
export function segmentsOf(message: AnyMessage): readonly string[] {
  if ('segment' in message) return [message.segment]
  if ('parentSegment' in message) return [message.parentSegment]
  if ('sources' in message) return [message.target, ...message.sources]
  return 'source' in message && 'target' in message ? [message.target, message.source] : []
}

/** Transaction and large-event segments have the rights of the segment that they will be merged into, and order logs those of their stream. */
const SEGMENT =
  /^([^/]+)\/([^/]+)\/[^/#]+(?:#epoch\.\d+)?(?:#kafka\.\w+)?(?:#transaction\.[0-9a-f]{32})?(?:#transient\.[0-9a-f]{32}\.[0-9a-f]{32})?$/

/**
 * Pravega's schema registry creates these with a token for the stream that their name suggests. Its other tables have
 * names that are invalid for a stream, so it gets an administrator's token for them.
 */
const REGISTRY_TABLES: ReadonlySet<string> = new Set([
  '_schemaregistry/groups/0',
  '_schemaregistry/schemas/0',
])

export function rightOnSegment(segment: string, use: Exclude<Use, 'create'>): Right {
  const [, scope, name] = SEGMENT.exec(segment) ?? []
  if (scope === undefined || name === undefined) return ADMINISTRATION
  // Under any other name, a table would outlive its stream or take the name of a future segment.
  if (
    use === 'create-table' &&
    !(isTable(name) && segment === segmentNameOfId(scope, name, 0n)) &&
    !REGISTRY_TABLES.has(segment)
  )
    return ADMINISTRATION
  const resource = streamResource(scope, name)
  if (use === 'describe') return right(use, resource)
  return right(use === 'read' ? 'view' : permissionToChange(name, use), resource)
}

/** Whether this stream is authorized as a table. The Rust and Python clients create its only segment themselves. */
export function isTable(stream: string): boolean {
  return tableOfStream(stream) !== undefined && groupOfStream(stream) === undefined
}

/**
 * Readers append to, mark and truncate their group's state, so those need only `read`. A stream's watermarks are the
 * controller's to write.
 */
export function permissionToChange(
  name: string,
  use: Exclude<Use, 'describe' | 'read' | 'create'>,
): Permission {
  if (groupOfStream(name) !== undefined)
    return use === 'write' || use === 'annotate' || use === 'truncate' ? 'read' : 'update'
  return (use === 'write' || use === 'write-large') && !isMarkStream(name) ? 'write' : 'update'
}
