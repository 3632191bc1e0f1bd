/** `verify` and `inspect` for a cluster and its backups. Loaded only for those. */
export { isClusterBackup, listBackups } from '../../cluster/backup/open.ts'
export type { Damage, Report } from '../../cluster/inspection/findings.ts'
export { verifyCluster } from '../../cluster/inspection/verify.ts'
export { verifyBackups } from '../../cluster/inspection/verify-backups.ts'
export {
  type ClusterSource,
  inspectCluster,
  readRoster,
  readStoredUsers,
} from '../../cluster/inspection/view.ts'
