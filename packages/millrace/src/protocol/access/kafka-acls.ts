/**
 * The ACLs that Kafka's tools give to a user. They are stored as they were sent, add to the user's grants, and apply to every protocol.
 *
 * Kafka tells `pay_x` from `pay.x`, but both names have one resource. So a check that guards data also passes the spelling.
 */
import { streamOfTopic, topicNameProblem } from '../kafka/topics.ts'
import { userNameProblem } from '../names.ts'
import { type AccessList, deniesIn, isDenied, permissionOn } from './access-list.ts'
import { includes, parseResource, type Permission, scopeResource, union } from './resources.ts'

export interface Acl {
  /** The scope of the connection that created it. */
  readonly scope: string
  /** These four have Kafka's words, such as `ALLOW`, `READ`, `TOPIC` and `PREFIXED`. */
  readonly permission: string
  readonly operation: string
  readonly resource: string
  readonly pattern: string
  readonly name: string
}

/** Kafka's operations on a transactional id. */
export type IdOperation = 'WRITE' | 'DESCRIBE'

export const CLUSTER_NAME = 'kafka-cluster'
export const KIND_OF: Readonly<Record<string, string>> = { TOPIC: 'stream', GROUP: 'reader-group' }
const NAME_LENGTH_MAX = 1000

/** The operations that an ACL can allow, with their permissions. Those with null are rights of their own, or need no ACL. */
const ALLOWED: Readonly<Record<string, Readonly<Record<string, Permission | null>>>> = {
  TOPIC: {
    READ: 'read',
    WRITE: 'write',
    DESCRIBE: 'describe',
    DESCRIBE_CONFIGS: 'describe',
    CREATE: null,
    ALL: 'update',
  },
  GROUP: { READ: 'read', DESCRIBE: 'describe', ALL: 'update' },
  CLUSTER: { CREATE: null, DESCRIBE: null, DESCRIBE_CONFIGS: null, IDEMPOTENT_WRITE: null },
  TRANSACTIONAL_ID: { WRITE: null, DESCRIBE: null, ALL: null },
}

/** Says why the ACL cannot be enforced exactly, and what to use instead. Undefined if it can. */
export function aclProblem({ permission, operation, resource, pattern, name }: Acl): string | undefined {
  if (!Object.hasOwn(ALLOWED, resource))
    return `There are no ACLs on the resource type ${resource}. Use ${Object.keys(ALLOWED).join(', ')}`
  if (pattern !== 'LITERAL' && pattern !== 'PREFIXED') return 'The pattern type must be LITERAL or PREFIXED'
  if (permission !== 'ALLOW' && permission !== 'DENY') return 'The permission type must be ALLOW or DENY'
  if (name === '' || name.length > NAME_LENGTH_MAX)
    return `The name of a resource has 1 to ${NAME_LENGTH_MAX} characters`
  if (permission === 'DENY' && (operation !== 'ALL' || (resource !== 'TOPIC' && resource !== 'GROUP')))
    return `Cannot enforce DENY ${operation} on a ${resource}. Deny ALL on a topic or group, or allow only what the user needs`
  const operations = Object.keys(ALLOWED[resource]!)
  if (!operations.includes(operation)) {
    const advice =
      resource === 'CLUSTER' ? `. To make an administrator, run: millrace user grant NAME update '*'` : ''
    return `Cannot allow exactly ${operation} on a ${resource}. Use one of ${operations.join(', ')}${advice}`
  }
  if (resource === 'CLUSTER' && (name !== CLUSTER_NAME || pattern !== 'LITERAL'))
    return `The cluster has the literal name ${CLUSTER_NAME}`
  if (resource !== 'TOPIC' || isWildcard({ pattern, name })) return undefined
  if (name.includes('*'))
    return "'*' is a wildcard only as a whole literal name. Use a PREFIXED pattern without it"
  return topicNameProblem(name)
}

/** Whether the ACL applies to a name by Kafka's rules. */
export function covers(acl: Pick<Acl, 'pattern' | 'name'>, name: string): boolean {
  return acl.pattern === 'PREFIXED' ? name.startsWith(acl.name) : isWildcard(acl) || acl.name === name
}

/** Whether it applies to some spelling of a stored name. */
export function coversStored({ pattern, name }: Acl, stored: string): boolean {
  return covers({ pattern, name: streamOfTopic(name) }, stored)
}

function isWildcard({ pattern, name }: Pick<Acl, 'pattern' | 'name'>): boolean {
  return pattern === 'LITERAL' && name === '*'
}

export function allowsCreation({ permission, operation, resource }: Acl): boolean {
  return permission === 'ALLOW' && (operation === 'CREATE' || (operation === 'ALL' && resource === 'TOPIC'))
}

/** What a user may do. A denial of either kind wins over the ACLs, and a DENY also over the grants. */
export function rightsOfUser(
  access: AccessList,
  acls: readonly Acl[],
): {
  permissionOn: (resource: string, spelling?: string) => Permission | undefined
  mayCreate: (resource: string, spelling?: string) => boolean
  hasDenial: (resource: string) => boolean
  hasDenialIn: (scope: string, prefix: string) => boolean
  mayListAll: (scope: string) => boolean
  accessToId: (scope: string, id: string, operation: IdOperation) => 'acl' | 'grant' | 'none'
} {
  return {
    hasDenial: (resource) =>
      aclsOn(acls, resource, undefined).some(({ permission }) => permission === 'DENY'),
    hasDenialIn: (scope, prefix) =>
      deniesIn(access, scope, prefix) ||
      acls.some(
        (acl) =>
          acl.permission === 'DENY' &&
          acl.resource === 'TOPIC' &&
          acl.scope === scope &&
          (coversStored(acl, prefix) || streamOfTopic(acl.name).startsWith(prefix)),
      ),
    mayListAll: (scope) =>
      !isDenied(access, scopeResource(scope) ?? '') &&
      acls.some((acl) => acl.resource === 'CLUSTER' && acl.operation === 'DESCRIBE' && acl.scope === scope),
    accessToId(scope, id, operation) {
      const matching = acls.filter(
        (acl) => acl.resource === 'TRANSACTIONAL_ID' && acl.scope === scope && covers(acl, id),
      )
      if (matching.some((acl) => operation === 'DESCRIBE' || acl.operation !== 'DESCRIBE')) return 'acl'
      return permissionOn(access, scopeResource(scope) ?? '') === undefined ? 'none' : 'grant'
    },
    permissionOn(resource, spelling) {
      const { scope, kind } = parseResource(resource) ?? {}
      let has = permissionOn(access, resource)
      if (has === undefined && isDenied(access, resource)) return undefined
      // Like a grant, an ACL makes its scope visible.
      if (kind === undefined)
        return (
          has ??
          (acls.some((acl) => acl.scope === scope && acl.permission === 'ALLOW') ? 'describe' : undefined)
        )
      for (const acl of aclsOn(acls, resource, spelling)) {
        if (acl.permission === 'DENY') return undefined
        has = union(has, ALLOWED[acl.resource]![acl.operation] ?? undefined)
      }
      return has
    },
    mayCreate(resource, spelling) {
      const matching = aclsOn(acls, resource, spelling)
      if (matching.some(({ permission }) => permission === 'DENY')) return false
      return (
        grantsCreation(access, resource) || (matching.some(allowsCreation) && !isDenied(access, resource))
      )
    },
  }
}

/** See `Identity.patterns`. A prefix appears as the first name that it covers. */
export function patternsOfAcls(acls: readonly Acl[]): string[] {
  return acls
    .filter(({ resource, operation }) => ALLOWED[resource]![operation] !== null)
    .map(({ scope, resource, name }) => `${scopeResource(scope)}/${KIND_OF[resource]}:${streamOfTopic(name)}`)
}

/** Whether an access list lets its holder create the stream. */
export function grantsCreation(access: AccessList, stream: string): boolean {
  return includes(permissionOn(access, scopeResource(parseResource(stream)!.scope)!), 'update')
}

function aclsOn(acls: readonly Acl[], resource: string, spelling: string | undefined): Acl[] {
  const { scope, kind, name } = parseResource(resource) ?? {}
  // A stream with an internal name is no topic.
  if (name === undefined || name.startsWith('_')) return []
  const index = indexOf(acls)
  const key = kind === 'stream' ? name : streamOfTopic(spelling ?? name)
  const candidates = [...(index.get(key) ?? []), ...(index.get(undefined) ?? [])]
  return candidates.filter((acl) => {
    if (acl.scope !== scope) return false
    const isDenial = acl.permission === 'DENY'
    if (acl.resource === 'CLUSTER') return kind === 'stream'
    // A check without the spelling must not miss a denial, so a denial covers both spellings everywhere.
    if (acl.resource === 'TOPIC' && kind === 'stream')
      return spelling === undefined || isDenial ? coversStored(acl, name) : covers(acl, spelling)
    if (acl.resource !== 'GROUP' || kind !== 'reader-group') return false
    if (spelling !== undefined) return covers(acl, spelling)
    // A reader group keeps no spelling: `my_app` names the group `my.app`, but neither of the prefixes `my_` and `my.` is sure to.
    return (isDenial || acl.pattern === 'LITERAL' || !/[._]/.test(acl.name)) && coversStored(acl, name)
  })
}

const INDEXES = new WeakMap<readonly Acl[], Map<string | undefined, Acl[]>>()

/** By the stored name, or undefined for ACLs on many names. A user can have thousands, and every batch is checked. */
function indexOf(acls: readonly Acl[]): Map<string | undefined, Acl[]> {
  const keyOf = (acl: Acl): string | undefined =>
    acl.pattern === 'PREFIXED' || isWildcard(acl) || acl.resource === 'CLUSTER'
      ? undefined
      : streamOfTopic(acl.name)
  if (!INDEXES.has(acls)) INDEXES.set(acls, Map.groupBy(acls, keyOf))
  return INDEXES.get(acls)!
}

/** Whether revoking a resource such as `shop/orders`, `shop/pay.*` or `shop/group:app` removes the ACL. It never removes a denial. */
export function isRevokedBy(acl: Acl, resource: string, permission: string | undefined): boolean {
  if (acl.permission === 'DENY' || KIND_OF[acl.resource] === undefined) return false
  if (permission !== undefined && ALLOWED[acl.resource]![acl.operation] !== permission) return false
  const name = acl.pattern === 'PREFIXED' ? `${acl.name}*` : acl.name
  return resource === `${acl.scope}/${acl.resource === 'GROUP' ? 'group:' : ''}${name}`
}

/** As in the users file: `shop/ALLOW/READ/TOPIC/PREFIXED/orders.`. */
export function encodeAcl({ scope, permission, operation, resource, pattern, name }: Acl): string {
  return [scope, permission, operation, resource, pattern, encodeURIComponent(name)].join('/')
}

/** Undefined unless the text is an ACL that can be enforced. */
export function decodeAcl(text: string): Acl | undefined {
  const [scope = '', permission = '', operation = '', resource = '', pattern = '', name = '', ...more] =
    text.split('/')
  try {
    const acl = { scope, permission, operation, resource, pattern, name: decodeURIComponent(name) }
    return more.length === 0 && (userNameProblem('scope', scope) ?? aclProblem(acl)) === undefined
      ? acl
      : undefined
  } catch {
    return undefined
  }
}

/** For people: `ALLOW READ on TOPIC prefix shop/orders.`. */
export function showAcl({ scope, permission, operation, resource, pattern, name }: Acl): string {
  const shown = JSON.stringify(name).slice(1, -1)
  return `${permission} ${operation} on ${resource} ${pattern === 'PREFIXED' ? 'prefix ' : ''}${scope}/${shown}`
}
