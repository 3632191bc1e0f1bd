/** `verify` and `inspect` for a cluster and its backups. Loaded only for those. */
export { isClusterBackup, listBackups } from './backup/cluster/open.ts'
export type { Damage, Report } from './verify/cluster/findings.ts'
export { verifyCluster } from './verify/cluster/verify.ts'
export { verifyBackups } from './verify/cluster/verify-backups.ts'
export {
  type ClusterSource,
  inspectCluster,
  readRoster,
  readStoredUsers,
} from './verify/cluster/view.ts'
