/** The restores that the command line offers. */
export { isClusterBackup } from './backup/cluster/open.ts'
export {
  type Restored,
  type RestoreOptions,
  restoreToCluster,
  restoreToServer,
} from './restore/restore.ts'
export { restoreStore } from './restore/restore-store.ts'
