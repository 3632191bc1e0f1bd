/** Shows Millrace's rights as Kafka's ACLs and authorized operations (KIP-430). Only the users file grants rights. */
import { permissionOn } from '../../../protocol/access/access-list.ts'
import type { Identity } from '../../../protocol/access/identity.ts'
import { API_RIGHTS } from '../../../protocol/access/kafka-rights.ts'
import { includes, scopeResource } from '../../../protocol/access/resources.ts'
import type { ApiName, RequestOf } from '../../../protocol/kafka/codec.ts'
import { Code } from '../../../protocol/kafka/errors.ts'
import { streamOfTopic } from '../../../protocol/kafka/topics.ts'
import type { Call, Handlers } from '../call.ts'
import { storedName } from '../../../protocol/names.ts'

/** In a filter, for each of the following. */
const ANY = 1
const RESOURCE = { topic: 2, group: 3, cluster: 4 }
const PATTERN = { match: 2, literal: 3, prefixed: 4 }
const PERMISSION = { deny: 2, allow: 3 }
const OP = {
  all: 2,
  read: 3,
  write: 4,
  create: 5,
  delete: 6,
  alter: 7,
  describe: 8,
  describeConfigs: 10,
  alterConfigs: 11,
  idempotentWrite: 12,
}

const KINDS = [
  [RESOURCE.topic, 'stream'],
  [RESOURCE.group, 'reader-group'],
] as const

/** The operations on a topic, by an API that does them. */
const TOPIC_OPERATIONS: readonly (readonly [ApiName, ...number[]])[] = [
  ['Metadata', OP.describe, OP.describeConfigs],
  ['Fetch', OP.read],
  ['Produce', OP.write],
  ['DeleteTopics', OP.delete, OP.alter, OP.alterConfigs],
]

interface Acl {
  readonly resourceType: number
  readonly resourceName: string
  readonly patternType: number
  readonly principal: string
  readonly host: string
  readonly operation: number
  readonly permissionType: number
}

export const ACL_APIS: Handlers = {
  /** An administrator sees the rights of all users in the connection's scope, and anybody else their own. */
  async DescribeAcls(filter, call) {
    const { backend, caller } = call.session
    if (!backend.requiresLogin()) return refusal(call)
    const identities = call.may('otherUsers') ? backend.users() : [caller.identity ?? []].flat()
    const acls = identities.flatMap((one) => aclsOf(one, call.scope)).filter((acl) => matches(filter, acl))
    const byResource = Map.groupBy(
      acls,
      (acl) => `${acl.resourceType} ${acl.patternType} ${acl.resourceName}`,
    )
    return {
      errorMessage: null,
      resources: Array.from(byResource.values(), (some) => ({ ...some[0], acls: some })),
    }
  },

  CreateAcls: async ({ creations }, call) => ({ results: creations.map(() => refusal(call)) }),
  DeleteAcls: async ({ filters }, call) => ({ filterResults: filters.map(() => refusal(call)) }),
}

/** A bit for each operation that the caller may do. */
export function topicOperations(call: Call, name: string): number {
  const allowed = TOPIC_OPERATIONS.flatMap(([api, ...some]) =>
    call.may('topic', name, API_RIGHTS[api]) ? some : [],
  )
  return bitsOf([...allowed, ...creation(call)])
}

/** Nobody can alter the cluster through Kafka's protocol. */
export function clusterOperations(call: Call): number {
  return bitsOf([OP.describe, OP.describeConfigs, OP.idempotentWrite, ...creation(call)])
}

function creation(call: Call): number[] {
  return call.may('newTopic', '', API_RIGHTS.CreateTopics) ? [OP.create] : []
}

function bitsOf(operations: readonly number[]): number {
  return operations.reduce((bits, operation) => bits | (1 << operation), 0)
}

function refusal(call: Call): { errorCode: Code; errorMessage: string } {
  const advice = "Change rights with 'millrace user grant' and 'millrace user revoke'"
  return call.session.backend.requiresLogin()
    ? { errorCode: Code.POLICY_VIOLATION, errorMessage: `Kafka's clients cannot change rights. ${advice}` }
    : {
        errorCode: Code.SECURITY_DISABLED,
        errorMessage: `The server has no users. Add one with 'millrace user add'. ${advice}`,
      }
}

/** Entries of an access list override each other, so this shows the resulting permission for each name that they mention. */
function aclsOf(identity: Identity, scope: string): Acl[] {
  const own = { principal: `User:${identity.name}`, host: '*', permissionType: PERMISSION.allow }
  const patterns = identity.patterns?.() ?? []
  const parent = scopeResource(scope) ?? ''
  const acls: Acl[] = []
  if (includes(identity.permissionOn(parent), 'update'))
    acls.push({
      ...own,
      resourceType: RESOURCE.cluster,
      resourceName: 'kafka-cluster',
      patternType: PATTERN.literal,
      operation: OP.create,
    })
  for (const [resourceType, kind] of KINDS) {
    const resourceOf = (name: string): string => `${parent}/${kind}:${name}`
    const mentioned = patterns.flatMap((pattern) => {
      const name = pattern.split(`/${kind}:`)[1]?.replaceAll('.*', '*')
      const isInScope =
        name !== undefined && permissionOn([{ pattern, permission: 'read' }], resourceOf(name))
      return isInScope ? [storedName(name)] : []
    })
    for (const name of new Set(['*', ...mentioned])) {
      const permission = identity.permissionOn(resourceOf(name))
      const isPrefix = /^[^*]+\*$/.test(name)
      const resource = {
        ...own,
        resourceType,
        resourceName: isPrefix ? name.slice(0, -1) : name,
        patternType: isPrefix ? PATTERN.prefixed : PATTERN.literal,
      }
      if (permission === 'update') acls.push({ ...resource, operation: OP.all })
      else if (permission !== undefined)
        for (const one of ['read', 'write', 'describe'] as const) {
          if (includes(permission, one)) acls.push({ ...resource, operation: OP[one] })
        }
      else if (name !== '*') acls.push({ ...resource, operation: OP.all, permissionType: PERMISSION.deny })
    }
  }
  return acls
}

function matches(filter: RequestOf<'DescribeAcls'>, acl: Acl): boolean {
  const { resourceNameFilter: asked, patternTypeFilter } = filter
  const name = asked !== null && acl.resourceType === RESOURCE.topic ? streamOfTopic(asked) : asked
  const isAmong = (wanted: number | string | null, actual: number | string): boolean =>
    wanted === null || wanted === ANY || wanted === actual
  const covers =
    acl.patternType === PATTERN.prefixed ? name?.startsWith(acl.resourceName) : acl.resourceName === '*'
  return (
    (patternTypeFilter === PATTERN.match
      ? covers === true || isAmong(name, acl.resourceName)
      : isAmong(patternTypeFilter, acl.patternType) && isAmong(name, acl.resourceName)) &&
    isAmong(filter.resourceTypeFilter, acl.resourceType) &&
    isAmong(filter.principalFilter, acl.principal) &&
    isAmong(filter.hostFilter, acl.host) &&
    isAmong(filter.operation, acl.operation) &&
    isAmong(filter.permissionType, acl.permissionType)
  )
}
