/** Controller calls for quotas, usage and guarantees. */
import { rejection } from '../../protocol/controller/rejection.ts'
import type { ControllerService } from '../../protocol/controller/service.ts'
import type { Scopes } from '../scopes.ts'
import { DEFAULT_SETTINGS, updated } from '../tenant/settings.ts'

export function tenantCalls(scopes: Scopes): Pick<ControllerService, 'updateScope'> {
  return {
    async updateScope({ scope, ...update }) {
      const settings = await scopes.changeTenant(scope, (before) =>
        updated(before ?? DEFAULT_SETTINGS, update),
      )
      if (settings === undefined) throw rejection('not-found', `Scope ${scope} does not exist`)
      return settings
    },
  }
}
