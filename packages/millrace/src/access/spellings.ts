/** Pravega's protocol has only stored names, so the controller looks up the spellings on which a caller's Kafka ACLs depend. */
import { type Identity, permissionOnAnySpelling } from '../protocol/access/identity.ts'
import { parseResource } from '../protocol/access/resources.ts'
import { ControllerError, type ControllerService } from '../protocol/controller/service.ts'

/**
 * Resolves with the caller, whose permissions on `resources` now respect their spellings. A missing stream keeps its permission,
 * so that the caller hears that it is missing, except `forToken`: a token would outlast its creation in the other spelling.
 */
export async function withSpellings(
  service: ControllerService,
  identity: Identity,
  resources: readonly (string | undefined)[],
  { forToken = false } = {},
): Promise<Identity> {
  const exact = new Map<string, ReturnType<Identity['permissionOn']>>()
  for (const resource of new Set(resources)) {
    if (resource?.includes('.') !== true) continue
    const { scope = '', kind, name: stream = '' } = parseResource(resource) ?? {}
    if (kind !== 'stream') continue
    const certain = permissionOnAnySpelling(identity, resource)
    if (certain === identity.permissionOn(resource)) continue
    try {
      const { spelling = stream } = await service.getStreamConfiguration({ scope, stream })
      exact.set(resource, identity.permissionOn(resource, spelling))
    } catch (error) {
      if (!(error instanceof ControllerError) || error.code !== 'not-found') throw error
      if (forToken) exact.set(resource, certain)
    }
  }
  if (exact.size === 0) return identity
  return {
    ...identity,
    permissionOn: (resource, spelling) =>
      exact.has(resource) ? exact.get(resource) : identity.permissionOn(resource, spelling),
  }
}
