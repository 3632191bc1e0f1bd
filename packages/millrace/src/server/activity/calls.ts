/** Answers `millrace top` on the controller's port. */
import type { Caller } from '../../frontends/backend.ts'
import {
  type Activity,
  ACTIVITY_CALL,
  type ActivityQuery,
  GROUP_SORTS,
  ROWS_MAX,
  STREAM_SORTS,
} from '../../protocol/activity.ts'
import { ControllerError, type ControllerService } from '../../protocol/controller/service.ts'

export function withActivity(
  service: ControllerService,
  activityFor: (query: ActivityQuery, caller: Caller) => Promise<Activity>,
): ControllerService {
  return {
    ...service,
    async getControllerServerList(request, context) {
      const response = await service.getControllerServerList(request, context)
      const text = context?.metadata?.[ACTIVITY_CALL]
      if (text === undefined) return response
      const { identity, authorization, peer, remoteAddress } = context!
      const activity = await activityFor(parseQuery(text), { identity, authorization, peer, remoteAddress })
      return { ...response, activity: JSON.stringify(activity) }
    },
  }
}

function parseQuery(text: string): ActivityQuery {
  try {
    const query = JSON.parse(decodeURIComponent(text)) as ActivityQuery
    const { filter = '', scope = '', stream = '', group = '', sort = 'name', groupSort = 'name' } = query
    const { limit = 0, offset = 0, since = 0 } = query
    const isValid =
      [filter, scope, stream, group].every((one) => typeof one === 'string') &&
      [limit, offset, since].every((one) => Number.isFinite(one) && one >= 0) &&
      STREAM_SORTS.includes(sort) &&
      GROUP_SORTS.includes(groupSort)
    if (isValid && limit <= ROWS_MAX) return query
  } catch {
    // It is refused below.
  }
  throw new ControllerError(
    'invalid-argument',
    `${ACTIVITY_CALL} is not a valid query of up to ${ROWS_MAX} rows`,
  )
}
