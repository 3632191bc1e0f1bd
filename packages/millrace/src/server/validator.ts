/** The validator of a process. It is loaded by the first append to a stream that validates. */
import type { Host } from '../base/host.ts'
import type { RegistryService } from '../protocol/controller/registry.ts'
import type { Validator } from '../protocol/admin/schemas.ts'

export function validatorOf(host: Host, registry: () => RegistryService, cacheBytes: number): Validator {
  let loaded: Validator | undefined
  let loading: Promise<Validator> | undefined
  const load = async (): Promise<Validator> =>
    (loaded = (await import('../schemas/validator.ts')).createValidator(host, registry(), cacheBytes))
  return {
    accepts: (events) => loaded?.accepts(events) ?? false,
    check: async (events, problemsMax) => (await (loading ??= load())).check(events, problemsMax),
  }
}
