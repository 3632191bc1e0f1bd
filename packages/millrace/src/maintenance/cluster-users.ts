/** What `millrace user` and `millrace token` run on a cluster's storage. */
export { clusterUsers } from './cluster/users.ts'
