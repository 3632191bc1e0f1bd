/**
 * Computes the rights that a controller call needs. `controller/calls.ts` says which function applies to which call.
 *
 * Rights depend only on names, so a denial does not reveal whether a resource exists. Most calls need the same rights as in
 * Pravega, which has no `write`. docs/guide/pravega-reference.md lists the others.
 */
import type { AliasChange } from '../admin/aliases.ts'
import {
  AccessOperation,
  type CreateTxnRequest,
  type ReaderGroupConfiguration,
  type ScopeInfo,
  type StreamConfig,
  type StreamInfo,
} from '../controller/messages.ts'
import { ownerOfSubject } from '../controller/registry.ts'
import { isInternalName, isMarkStream, type StreamName } from '../names.ts'
import {
  groupResource,
  type Permission,
  type Right,
  scopeResource,
  streamResource,
  tableResource,
} from './resources.ts'
import { ADMINISTRATION, permissionToChange, right, rightOnSegment } from './rights.ts'
import type { DecideStepsRequest, ProcessingRequest, SkipInRunRequest } from '../steps.ts'

export const administration = (): readonly Right[] => [ADMINISTRATION]

export const authenticated = (): readonly Right[] => []

export const inScope =
  (permission: Permission) =>
  ({ scope }: ScopeInfo): readonly Right[] => [right(permission, scopeResource(scope))]

export const listIn = ({ scope }: { readonly scope: { readonly scope: string } }): readonly Right[] => [
  right('describe', scopeResource(scope.scope)),
]

/** Never guess the shape of a request from its fields: the caller of a JSON call can add any. */
export const stream =
  (permission: Permission) =>
  ({ scope, stream: name }: StreamInfo): readonly Right[] => [right(permission, streamResource(scope, name))]

/** Also covers the streams that do not exist yet. */
export const everyStream =
  (permission: Permission) =>
  ({ scope }: ScopeInfo): readonly Right[] => {
    const resource = scopeResource(scope)
    return [right(permission, resource && `${resource}/stream:*`)]
  }

export const inStream =
  (permission: Permission) =>
  ({ streamInfo }: { readonly streamInfo: StreamInfo }): readonly Right[] =>
    stream(permission)(streamInfo)

/** Calls of a stream's writers. Only the server's own streams have internal names, and `write` does not cover them. */
export function producer({ streamInfo }: { readonly streamInfo: StreamInfo }): readonly Right[] {
  return stream(isInternalName(streamInfo.stream) ? 'update' : 'write')(streamInfo)
}

/** The controller writes to the table that decides a transaction. */
export function newTransaction(request: CreateTxnRequest): readonly Right[] {
  const { decidedBy } = request
  return [...producer(request), ...(decidedBy ? [rightOnSegment(decidedBy.table, 'write')] : [])]
}

/** A group can hold up the windows of its outputs, so only a writer may announce one. */
export function processing(request: ProcessingRequest): readonly Right[] {
  const [scope = '', kvtName = ''] = request.table.split('/')
  const uses = request.table === '' ? [] : (['read', 'write'] as const)
  const outputs = (Array.isArray(request.outputs) ? request.outputs : []).flatMap((output: unknown) => {
    const [itsScope = '', name = ''] = typeof output === 'string' ? output.split('/') : []
    return producer({ streamInfo: { scope: itsScope, stream: name } })
  })
  return [...group('read')(request), ...uses.flatMap((use) => table(use)({ scope, kvtName })), ...outputs]
}

export function stepSkip(request: SkipInRunRequest): readonly Right[] {
  const input = rightOnSegment(request.input, 'read')
  return [...group('read')(request), input.permission === 'view' ? right('read', input.resource) : input]
}

export function stepDecision(request: DecideStepsRequest): readonly Right[] {
  return [rightOnSegment(request.table, request.endsRuns ? 'change' : 'write')]
}

export const table =
  (permission: Permission) =>
  ({ scope, kvtName }: { readonly scope: string; readonly kvtName: string }): readonly Right[] => [
    right(permission, tableResource(scope, kvtName)),
  ]

export const group =
  (permission: Permission) =>
  ({ scope, readerGroup }: { readonly scope: string; readonly readerGroup: string }): readonly Right[] => [
    right(permission, groupResource(scope, readerGroup)),
  ]

/**
 * The first reader creates its group, and any reader may finish an interrupted reset, so `read` on the group suffices.
 * Also requires `read` on the group's streams: the group reads them, and can hold back their retention.
 */
export function groupOfStreams(config: ReaderGroupConfiguration): readonly Right[] {
  const cuts = [...config.startingStreamCuts, ...config.endingStreamCuts]
  return [
    right('read', groupResource(config.scope, config.readerGroupName)),
    ...cuts.flatMap(inStream('read')),
  ]
}

/** Pravega requires an administrator. Millrace also accepts a principal that may create streams in the scope. */
export function emptyScope({ scope }: ScopeInfo): readonly Right[] {
  return [{ ...ADMINISTRATION, or: scopeResource(scope) }]
}

/** An expiry deletes the stream, so it needs that right too. */
export function newStream({ streamInfo, expireAfterMs }: StreamConfig): readonly Right[] {
  return [creation(streamInfo), ...(expireAfterMs ? stream('update')(streamInfo) : [])]
}

/** DeleteTopics makes this call for its client. An internal name has the resource of something else, which the ACL must not reach. */
export function deletion({ scope, stream: name }: StreamInfo): readonly Right[] {
  return [
    { ...right('update', streamResource(scope, name)), ...(!name.includes('_') && { orAcl: 'DELETE' }) },
  ]
}

/** An internal name has the resource of something else, so only the scope's right covers it. */
export function creation({ scope, stream: name }: StreamName): Right {
  const creates = name.includes('_') ? undefined : streamResource(scope, name)
  return { ...right('update', scopeResource(scope)), creates }
}

/** An alias takes a name in the scope, as a stream does, and keeps its target from being sealed or deleted. */
export function aliasChange({ scope, target }: AliasChange): readonly Right[] {
  return [right('update', scopeResource(scope)), ...stream('update')({ scope, stream: target })]
}

/** A set can delete the events of streams that do not exist yet, so it needs a right that covers every name. `Sets` checks the denials. */
export function setChange({ scope }: { readonly scope: string }): readonly Right[] {
  return [...inScope('update')({ scope }), ...everyStream('update')({ scope })]
}

/** The subjects `S-value` and `S-key` have the rights of the stream `S`. Others, and the registry itself, have the scope's. */
export function subjectResource(scope: string, subject: unknown): string | undefined {
  const owner = typeof subject === 'string' ? ownerOfSubject(subject) : undefined
  return owner === undefined ? scopeResource(scope) : streamResource(scope, owner.stream)
}

export const schemas =
  (permission: Permission) =>
  ({ scope, subject }: { readonly scope: string; readonly subject?: unknown }): readonly Right[] => [
    right(permission, subjectResource(scope, subject)),
  ]

/**
 * A token never exceeds the caller's permission, so this only refuses a writer early. Java requests a read token to get
 * a segment's length, and older clients state no operation.
 */
export function token(request: StreamInfo): readonly Right[] {
  const { WRITE, READ_WRITE } = AccessOperation
  // Java readers request write access to a stream's watermarks, although they only read them.
  const writes =
    !isMarkStream(request.stream) &&
    (request.accessOperation === WRITE || request.accessOperation === READ_WRITE)
  return stream(writes ? permissionToChange(request.stream, 'write') : 'describe')(request)
}
