/** `millrace/server`: runs a server or a node inside your own process. For most programs, `open()` with `listen` is simpler. */
import type { ServerHandle } from './handle.ts'
import type { ServerOptions } from './options.ts'
import { startServer as start } from './server.ts'

export type { Address } from '../base/host.ts'
export type { ClusterOptions } from '../cluster/options.ts'
export type { AutoScaleSettings } from '../controller/autoscale/settings.ts'
export type { KafkaOptions } from '../frontends/kafka/listener.ts'
export type { DefaultKind } from '../protocol/admin/policy.ts'
export type { ArchiveOptions } from '../segment-store/archive/archive.ts'
export type { ServerHandle as Server, ServerStats } from './handle.ts'
export type { ServerEvent } from './logging/events.ts'
export type { ServerOptions } from './options.ts'
export type { MetricsExport, OtlpPackage } from './reporters/reporter.ts'
export type { ReportTarget } from './reporters/targets.ts'
export { nodeHost } from '../base/node/host.ts'

/**
 * Opens or creates the store in `data`, replays its log, and starts serving.
 *
 * @throws `DiskError` with code `locked` if another process holds the directory. A server with `listen` takes the directory
 *   over from an embedded store without ports.
 * @throws `NetworkError` with code `in-use` if a port is taken.
 * @throws `MissingPackageError` if a reporter needs a package that is not installed.
 * @throws `ObjectStoreError` if an archive that the directory has not used before is unusable.
 * @throws `ClusterError` if a node cannot join its cluster.
 * @throws `LogError` if the files have an older or a newer format, or are too corrupt to open.
 */
export async function startServer(options: ServerOptions): Promise<ServerHandle> {
  const server = await start(options)
  const { controllerAddress, segmentStoreAddress, httpAddress, httpAddresses, kafkaAddress } = server
  return {
    controllerAddress,
    segmentStoreAddress,
    httpAddress,
    httpAddresses,
    kafkaAddress,
    stats() {
      const { connections, pausedConnections, writers, reads, transactions } = server.stats()
      return { connections, pausedConnections, writers, reads, transactions }
    },
    close: () => server.close(),
  }
}
