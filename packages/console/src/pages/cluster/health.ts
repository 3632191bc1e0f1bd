import type { Activity, ClusterStatus, Problem } from '../../api/types.ts'

/** The overview links each problem of a node to the cluster's page. The status lacks most of them, such as a failed node. */
export function healthOfCluster(
  status: Pick<ClusterStatus, 'problems'>,
  activity: Pick<Activity, 'problems'> | undefined,
): { ofNodes: Problem[]; isHealthy: boolean } {
  const all = activity?.problems.filter(({ node }) => node !== undefined)
  return {
    // The status lists the failing tasks.
    ofNodes: all?.filter(({ task }) => task === undefined) ?? [],
    isHealthy: status.problems.length === 0 && all?.length === 0,
  }
}
