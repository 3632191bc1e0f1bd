/**
 * Checks the spellings that our client sends with its calls. Under another spelling than its creator's, a name is missing, and
 * cannot be created. Pravega's clients send no spellings, and reach everything by its stored name.
 */
import { toArray } from '../../base/concurrency/queues.ts'
import { streamResource } from '../../protocol/access/resources.ts'
import { CALLS } from '../../protocol/controller/calls.ts'
import { DeleteReaderGroupStatus, ReaderGroupConfigResponse } from '../../protocol/controller/messages.ts'
import { ownerOfSubject } from '../../protocol/controller/registry.ts'
import { rejection } from '../../protocol/controller/rejection.ts'
import {
  callByName,
  ControllerError,
  type ControllerService,
  type RpcName,
  serviceOf,
  spellingsOf,
} from '../../protocol/controller/service.ts'
import {
  groupOfStream,
  groupStreamOf,
  isSpelledAs,
  scopedName,
  shownName,
  spellingConflict,
  spellingHint,
  type StreamName,
} from '../../protocol/names.ts'
import { type Call, type ResolverParts, streamsOf } from './resolver.ts'

/** The field of each call that has the name which it creates. */
const CREATES: { readonly [N in RpcName]?: string } = {
  createStream: 'streamInfo',
  createSet: 'set',
  pointAlias: 'alias',
  createReaderGroup: 'readerGroupName',
  createMirror: 'stream',
  restoreStream: 'stream',
  registerSchema: 'subject',
}

/** The calls that report a missing name without an error. */
const IF_MISSING: { readonly [N in RpcName]?: object } = {
  checkStreamExists: { exists: false },
  describeName: { kind: 'stream' },
  listAliases: { aliases: [] },
  deleteAlias: { wasDeleted: false },
  listMirrors: { mirrors: [] },
  getReaderGroupConfig: { status: ReaderGroupConfigResponse.RG_NOT_FOUND },
  deleteReaderGroup: { status: DeleteReaderGroupStatus.RG_NOT_FOUND },
}

/** `resolved` resolves aliases and sets, and passes its calls on to `guarded`. */
export function checkingSpellings(
  { resolved, guarded }: { readonly resolved: ControllerService; readonly guarded: ControllerService },
  parts: ResolverParts,
  read: <T>(call: Call, work: () => Promise<T>) => Promise<T>,
): ControllerService {
  /** Undefined for a missing name, and for a group or a set that has no spelling. */
  async function spellingOf({ scope, stream }: StreamName): Promise<string | undefined> {
    const open = await parts.scopes.open(scope)
    if (open === undefined) return undefined
    const group = groupOfStream(stream)
    if (group !== undefined) return (await parts.scopes.groups.record(open, group))?.spelling
    const record = await parts.streams.peek(open, stream)
    if (record === undefined) return (await parts.names.find(open, stream))?.spelling
    return record.state.kind === 'deleting' ? undefined : (record.settings.spelling ?? stream)
  }

  async function maySee({ context: { identity } }: Call, { scope, stream }: StreamName): Promise<boolean> {
    if (identity === undefined) return true
    const open = await parts.scopes.open(scope)
    if (open === undefined || identity.hasDenial?.(streamResource(scope, stream)!)) return false
    const isStream = (await parts.names.find(open, stream)) === undefined
    for (const one of [stream, ...(isStream ? [] : await toArray(streamsOf(parts, open, stream)))])
      if (identity.permissionOn(streamResource(scope, one)!, await spellingOf({ scope, stream: one })))
        return true
    return false
  }

  /** Undefined if all spellings are right. */
  async function answerIfMisspelled(call: Call): Promise<(() => object) | undefined> {
    const { rpc } = call
    for (const name of spellingsOf(call.context)) {
      const field = fieldWith(call, name)
      // The reader of an existing group may never name the stream through which it was opened.
      if (field === undefined && rpc !== 'getReaderGroupConfig') continue
      const own = await spellingOf(name)
      if (own === undefined || isSpelledAs(name.spelling, own)) continue
      const isVisible = await maySee(call, name)
      // The guard checks no right on these names, so an error would reveal them.
      if (
        !isVisible &&
        (field === undefined || field === 'ifTarget' || field === 'writesTo' || rpc === 'getSchema')
      )
        continue
      const asked = scopedName(name.scope, name.spelling)
      const shown = shownName(groupOfStream(name.stream) ?? name.stream, own)
      const hint = isVisible ? spellingHint(scopedName(name.scope, shown)) : ''
      return () => {
        if (field !== undefined && field === CREATES[rpc])
          throw rejection('conflict', spellingConflict(asked, hint))
        if (field !== undefined && IF_MISSING[rpc] !== undefined) return IF_MISSING[rpc]
        if (field === 'set' || field === 'alias')
          throw rejection('not-found', `There is no ${field} ${asked}${hint}`)
        throw new ControllerError('not-found', `Stream ${asked} does not exist${hint}`)
      }
    }
    return undefined
  }

  /** The guard still authorizes and audits the call, so a caller without the right learns nothing. */
  async function refusalOf(call: Call): Promise<object | undefined> {
    const misspelled = await read(call, () => answerIfMisspelled(call))
    return misspelled && callByName(guarded, { ...call, context: { ...call.context, misspelled } })
  }

  async function checked(call: Call): Promise<object> {
    const refusal = await refusalOf(call)
    if (refusal !== undefined) return refusal
    const response = await callByName(resolved, call)
    // A change that has been made must not be reported as refused.
    if (CALLS[call.rpc].retry !== 'safe' && CREATES[call.rpc] === undefined) return response
    // Another client may have created the name since the check.
    return (await refusalOf(call)) ?? response
  }

  async function described(call: Call): Promise<object> {
    const response = await callByName(resolved, call)
    return { ...response, spelling: await read(call, () => spellingOf(call.request as StreamName)) }
  }

  return serviceOf((rpc, request, context) => {
    const call = { rpc, request, context }
    if (rpc === 'describeName' && 'withSpelling' in request) return described(call)
    return spellingsOf(context).length === 0 ? callByName(resolved, call) : checked(call)
  })
}

/** The field of the request that has the name. Only fields that the call declares count, because a caller can add any. */
function fieldWith({ rpc, request }: Call, { scope, stream }: StreamName): string | undefined {
  const entry = CALLS[rpc]
  const path: readonly string[] | null = rpc === 'createStream' ? ['streamInfo'] : entry.streamPath
  if (path !== null) {
    const info = path.reduce((part, field) => (part as Record<string, object>)[field]!, request) as StreamName
    return info.scope === scope && info.stream === stream ? (path[0] ?? 'stream') : undefined
  }
  const fields = request as Record<string, unknown>
  if (fields['scope'] !== scope) return undefined
  return FIELDS[rpc]?.find((field) => {
    const value = field === 'writesTo' ? (fields['settings'] as typeof fields | null)?.[field] : fields[field]
    if (typeof value !== 'string') return false
    if (field === 'subject') return ownerOfSubject(value)?.stream === stream
    return (field.startsWith('readerGroup') ? groupStreamOf(value) : value) === stream
  })
}

/** The names in the calls that have no `streamPath`. */
const FIELDS: { readonly [N in RpcName]?: readonly string[] } = {
  pointAlias: ['alias', 'target', 'ifTarget'],
  switchAlias: ['alias', 'target', 'ifTarget'],
  deleteAlias: ['alias'],
  listAliases: ['alias'],
  createSet: ['set', 'writesTo'],
  updateSet: ['set', 'writesTo'],
  deleteSet: ['set'],
  describeSet: ['set'],
  createReaderGroup: ['readerGroupName'],
  getReaderGroupConfig: ['readerGroup'],
  deleteReaderGroup: ['readerGroup'],
  createMirror: ['stream'],
  promoteMirror: ['stream'],
  rejoinMirror: ['stream'],
  deleteMirror: ['stream'],
  listMirrors: ['stream'],
  restoreStream: ['stream'],
  registerSchema: ['subject'],
  checkSchema: ['subject'],
  getSchema: ['subject'],
  listSchemas: ['subject'],
  getSchemaSettings: ['subject'],
  updateSchemaSettings: ['subject'],
  getStreamSchemas: ['stream'],
}
