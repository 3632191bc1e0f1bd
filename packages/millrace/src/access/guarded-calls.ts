/** Asks the table of rights before each call to the controller, and gives out tokens for the segment store. */
import type { Address, Clock } from '../base/host.ts'
import { nextLoopIteration } from '../base/waiting.ts'
import { showRight } from '../protocol/access/access-list.ts'
import type { AuditedRequest } from '../protocol/access/claims.ts'
import type { Identity } from '../protocol/access/identity.ts'
import {
  EVERYTHING,
  includes,
  type Right,
  scopeResource,
  streamResource,
  subscriberResource,
  tableResource,
} from '../protocol/access/resources.ts'
import { CALL_RIGHTS, isForAnybody, isTable, subjectOf } from '../protocol/access/rights.ts'
import { AccessOperation, type KeyValueTableInfo, type StreamInfo } from '../protocol/controller/messages.ts'
import {
  type Admit,
  callByName,
  ControllerError,
  type ControllerService,
  type RpcName,
  serviceOf,
} from '../protocol/controller/service.ts'
import type { DelegationTokens } from './delegation-tokens.ts'

export interface AuditEvent extends AuditedRequest {
  readonly from: Address | undefined
}

export interface GuardOptions {
  readonly clock: Pick<Clock, 'defer'>
  readonly service: ControllerService
  readonly tokens: DelegationTokens
  readonly onAudit: (event: AuditEvent) => void
}

/** All changes answer it if they were made. */
const SUCCESS = 0

/** Events and transactions are data. They come too often, and who may write them is known from what is here. */
const AUDITED = /^(create|update|truncate|seal|delete|scale)(?!Transaction|SubscriberStreamCut)/

/** Whoever has not said who they are may make only the calls for anybody. */
export function admitCallers({ tokens, onAudit }: Pick<GuardOptions, 'tokens' | 'onAudit'>): Admit {
  return (rpc, { identity, remoteAddress }) => {
    if (!tokens.areNeeded || isForAnybody(rpc)) return undefined
    if (identity !== undefined) return identity
    onAudit({ who: undefined, from: remoteAddress, call: rpc, resource: '', outcome: 'refused' })
    throw new ControllerError(
      'unauthenticated',
      'This server asks who you are: give `connect` your credentials, or use `millrace login` before other commands',
    )
  }
}

export function guardCalls({ clock, service, tokens, onAudit }: GuardOptions): ControllerService {
  const admit = admitCallers({ tokens, onAudit })
  return serviceOf(async (rpc, request, context) => {
    const call = (what = request): Promise<object> => callByName(service, { rpc, request: what, context })
    const identity = admit(rpc, context)
    const isAudited = AUDITED.test(rpc)
    if (identity === undefined && !isAudited) return call()
    const seq = tokens.nextSeq()
    const { remoteAddress } = context
    const needed = (CALL_RIGHTS[rpc] as (request: object) => readonly Right[])(request)
    const missing = identity && needed.find((right) => !may(identity, right))
    const audit = (outcome: AuditEvent['outcome']): void =>
      onAudit({
        who: identity?.name,
        ...(identity?.account === undefined ? {} : { account: identity.account }),
        from: remoteAddress,
        call: rpc,
        resource: missing?.or ?? missing?.resource ?? subjectOf(rpc, request),
        outcome,
      })
    if (identity !== undefined && missing !== undefined) {
      audit('refused')
      throw refusal(identity, missing)
    }
    try {
      const list = LISTS[rpc]
      const response = await (list === undefined || identity === undefined
        ? call()
        : visiblePart(list, { clock, request, call, identity }))
      if (isAudited) audit('status' in response && response.status !== SUCCESS ? 'failed' : 'done')
      if (identity === undefined || !('delegationToken' in response)) return response
      const holder = `${identity.name} ${remoteAddress?.host ?? ''}`
      const asked = ('streamInfo' in request ? request.streamInfo : request) as StreamInfo
      if (isTable(asked.stream)) await requireScope(service, asked.scope)
      const right = rightInToken(rpc, asked, identity)
      return {
        ...response,
        delegationToken: tokens.issue(right, {
          name: identity.name,
          account: identity.account,
          holder,
          untilMs: identity.untilMs,
          seq,
        }),
      }
    } catch (error) {
      // The work goes on when its caller no longer waits.
      if (isAudited) audit(context.signal?.aborted === true ? 'unknown' : 'failed')
      throw error
    }
  })
}

function may(identity: Identity, { resource, or, permission }: Right): boolean {
  const has = (one: string): boolean => includes(identity.permissionOn(one), permission)
  return has(resource) || (or !== undefined && has(or))
}

function refusal(identity: Identity, missing: Right): ControllerError {
  const right = showRight({ ...missing, resource: missing.or ?? missing.resource })
  const hint = identity.hint === undefined ? '' : `: ${identity.hint}`
  return new ControllerError(
    'permission-denied',
    `${identity.name} does not have the right to ${right}${hint}`,
  )
}

/** Each scope has its share of memory, so tables in invented ones could take all of it, where nobody would find them. */
async function requireScope(service: ControllerService, scope: string): Promise<void> {
  if (!(await service.checkScopeExists({ scope })).exists)
    throw new ControllerError('not-found', `There is no scope ${scope}: create it before its tables`)
}

/** What the caller may do with the stream. A token to read is enough for whoever asks for one. */
function rightInToken(rpc: RpcName, asked: StreamInfo, identity: Identity): Right {
  const resource = streamResource(asked.scope, asked.stream) ?? EVERYTHING
  const onlyReads = rpc === 'getDelegationToken' && asked.accessOperation === AccessOperation.READ
  const permission = onlyReads ? 'read' : (identity.permissionOn(resource) ?? 'read')
  return { resource, permission }
}

interface List {
  /** The field of the response that has the items. */
  readonly items: string
  resourceOf(item: never): string | undefined
  /** What stands for an item in the token for the next page. */
  nameOf(item: never): string
}

const STREAMS: List = {
  items: 'streams',
  resourceOf: ({ scope, stream }: StreamInfo) => streamResource(scope, stream),
  nameOf: ({ stream }: StreamInfo) => stream,
}

/** Lists, of which callers get what they may read. */
const LISTS: { readonly [N in RpcName]?: List } = {
  listScopes: { items: 'scopes', resourceOf: (scope: string) => scopeResource(scope), nameOf: String },
  listStreamsInScope: STREAMS,
  listStreamsInScopeForTag: STREAMS,
  listKeyValueTablesInScope: {
    items: 'kvtables',
    resourceOf: ({ scope, kvtName }: KeyValueTableInfo) => tableResource(scope, kvtName),
    nameOf: ({ kvtName }: KeyValueTableInfo) => kvtName,
  },
  listSubscribers: { items: 'subscribers', resourceOf: subscriberResource, nameOf: String },
}

/**
 * Only an empty page is the last one (pravega.md 40), so pages of which the caller may see nothing are passed over. The token for the next page would
 * name the last item, which may be a hidden one.
 */
async function visiblePart(
  { items, resourceOf, nameOf }: List,
  {
    clock,
    request,
    call,
    identity,
  }: {
    clock: GuardOptions['clock']
    request: object
    call: (request: object) => Promise<object>
    identity: Identity
  },
): Promise<object> {
  for (let page = request; ; ) {
    const response = (await call(page)) as Record<string, unknown>
    const all = response[items] as readonly never[]
    const visible = all.filter((item) => {
      const resource = resourceOf(item)
      return resource !== undefined && may(identity, { resource, permission: 'read' })
    })
    const { continuationToken } = response
    if (continuationToken === undefined) return { ...response, [items]: visible }
    if (visible.length > 0 || all.length === 0) {
      const [last] = visible.slice(-1)
      const before = 'continuationToken' in request ? request.continuationToken : undefined
      const next = last === undefined ? (before ?? { token: '' }) : { token: nameOf(last) }
      return { ...response, [items]: visible, continuationToken: next }
    }
    page = { ...request, continuationToken }
    // There may be hundreds of such pages in memory, and others must not wait for all of them.
    await nextLoopIteration(clock)
  }
}
