/** The restores that the command line offers. */
export { isClusterBackup } from '../../cluster/backup/open.ts'
export {
  type Restored,
  type RestoreOptions,
  restoreToCluster,
  restoreToServer,
} from '../../cluster/backup/restore.ts'
export { restoreStore } from '../../segment-store/backup/restore-store.ts'
