/** The backups of a cluster, for the command line. A single server's commands do not load this. */
export { backUpCluster } from './backup/cluster/backup.ts'
