/** Answers `millrace cluster status` on the controller's port. */
import type { ClusterNode } from '../cluster/node.ts'
import { EVERYTHING } from '../protocol/access/resources.ts'
import { CLUSTER_STATUS } from '../protocol/cluster-status.ts'
import type { ControllerService } from '../protocol/controller/service.ts'
import type { AccessControl } from './access-control.ts'

/** The status names hosts and storage, so it needs the same right as the metrics. */
export function withClusterStatus(
  service: ControllerService,
  node: ClusterNode,
  access: AccessControl | undefined,
): ControllerService {
  return {
    ...service,
    async getControllerServerList(request, caller) {
      const response = await service.getControllerServerList(request, caller)
      if (caller?.metadata?.[CLUSTER_STATUS] === undefined) return response
      access?.authorize(caller, 'cluster status', { resource: EVERYTHING, permission: 'read' })
      return { ...response, clusterStatus: JSON.stringify(await node.status()) }
    },
  }
}
