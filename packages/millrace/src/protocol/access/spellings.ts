/** Pravega's protocol has only stored names, so the controller looks up the spellings on which a caller's Kafka ACLs depend. */
import { dependsOnSpelling, type Identity, unknownSpelling } from './identity.ts'
import { parseResource } from './resources.ts'
import type { StreamName } from '../names.ts'

/** Resolves with undefined if the stream does not exist. */
export type FindSpelling = (
  name: StreamName,
) => Promise<{ readonly spelling?: string | undefined } | undefined>

/**
 * Resolves with the caller, whose permissions on `resources` now respect their spellings. A missing stream keeps its permission,
 * so that the caller hears that it is missing, except `forToken`: a token would outlast its creation in the other spelling.
 */
export async function withSpellings(
  find: FindSpelling,
  identity: Identity,
  resources: Iterable<string | undefined>,
  { forToken = false }: { readonly forToken?: boolean } = {},
): Promise<Identity> {
  if (identity.hasAcls !== true) return identity
  const exact = new Map<string, string | undefined>()
  for (const resource of new Set(resources)) {
    if (resource?.includes('.') !== true) continue
    const { scope = '', kind, name: stream = '' } = parseResource(resource) ?? {}
    if (kind !== 'stream') continue
    const unknown = unknownSpelling(resource)
    if (!dependsOnSpelling(identity, resource, unknown, undefined)) continue
    const found = await find({ scope, stream })
    if (found !== undefined) exact.set(resource, found.spelling ?? stream)
    else if (forToken) exact.set(resource, unknown)
  }
  if (exact.size === 0) return identity
  return {
    ...identity,
    permissionOn: (resource, spelling) => identity.permissionOn(resource, exact.get(resource) ?? spelling),
    operationsOn: (resource, spelling) =>
      identity.operationsOn?.(resource, exact.get(resource) ?? spelling) ?? [],
  }
}
