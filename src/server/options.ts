/** What a server is started with. */
import type { Address, Host, ServerTls } from '../base/host.ts'
import type { ClusterOptions } from '../cluster/options.ts'
import type { HttpSettings } from '../frontends/http/context.ts'
import type { KafkaOptions } from '../frontends/kafka/listener.ts'
import type { ArchiveOptions } from '../segment-store/archive/archive.ts'
import type { LogSizes } from '../segment-store/open-store.ts'
import type { ControllerSettings } from './controller.ts'
import type { ServerEvent } from './logging/events.ts'
import type { ReportTarget } from './reporters/targets.ts'
import type { LoginSource } from './security/access-control.ts'

/** Options of `startServer`. */
export interface ServerOptions extends ControllerSettings {
  /** The clock, disk and network to use. Pass `nodeHost()`. */
  readonly host: Host
  /** Fails the start of a node that is waiting for its bucket. It has no effect on a running server. */
  readonly stopping?: AbortSignal | undefined
  /** The data directory. */
  readonly data: string
  /** Sizes the block cache and all memory for traffic. Default: 256 MiB. Smaller values than 16 MiB count as 16 MiB. */
  readonly memoryBytes?: number | undefined
  /**
   * The limit on client connections, on all ports together. Default: one per 32 KiB of `memoryBytes`, at least 2,048,
   * and below the descriptor limit of the process.
   */
  readonly maxConnections?: number | undefined
  /** The bytes per second that this process can write. Weights and guarantees need it. */
  readonly capacity?: number | undefined
  /** The limit on memory for streams, writers and tables, in bytes. Default: no limit. */
  readonly stateBytesMax?: number | undefined
  /** For simulations: how long an unused partition stays open. It must outlast the requests. @internal */
  readonly partitionIdleMs?: number | undefined
  /** The number of segment containers of a new store. Default: 16. It cannot be changed later. */
  readonly containers?: number | undefined
  /** The name that another process sees when it finds the directory locked. */
  readonly holder?: string | undefined
  /** Refuse a directory without a store, instead of creating one there. */
  readonly mustExist?: boolean | undefined
  /** Whether it continues for another process that shared the directory. Others may be waiting for it. @internal */
  readonly takesOver?: boolean | undefined
  /** Ports for clients outside the process. Default: none. */
  readonly listen?: {
    /** The gRPC port. Port 0 picks a free one. */
    readonly controller: Address
    /** The port for appends and reads. Port 0 picks a free one. */
    readonly segmentStore: Address
    /** The HTTP port, and the web origins that may call it. Default: none. */
    readonly http?: HttpSettings | undefined
    /** The Kafka port. Default: none. */
    readonly kafka?: KafkaOptions | undefined
    /** The segment store address to give to clients. Default: the host that they connected to. */
    readonly advertise?: { readonly host: string; readonly port: number | undefined } | undefined
    /** The protocol of the controller's port. Default: gRPC. Simulations use `local`. @internal */
    readonly transport?: 'grpc' | 'local'
    /** Enables authentication. Without it, every client has all rights. `open()` and `millrace serve` set this up for you. */
    readonly logins?: LoginSource | undefined
    /** Enables TLS on all ports. Called for each connection, so that the certificate can be replaced. */
    readonly tls?: (() => ServerTls) | undefined
  }
  /**
   * Called when a server with ports asks for the directory. This server must be closed by the time the promise settles.
   * Without this option, the directory is not handed over.
   */
  readonly handOver?: (() => Promise<void>) | undefined
  /** Receivers to push metrics to. Default: none. OTLP needs the package `@millrace/otlp`. */
  readonly report?: readonly ReportTarget[] | undefined
  /** The time between two pushes of metrics. Default: 10 seconds. */
  readonly reportIntervalMs?: number | undefined
  /** Long-term storage. A directory that has an archive keeps using it without this option. */
  readonly archive?: ArchiveOptions | undefined
  /** Makes this server a node of a cluster. It needs `listen` and `archive`, and uses `data` only as scratch space. */
  readonly cluster?: ClusterOptions | undefined
  /** Receives events for the operator's log. The server itself prints nothing. */
  readonly onEvent?: (event: ServerEvent) => void
  /** For tests. With `false`, readers in a group must detect each other's failures, as with Pravega's own server. */
  readonly watchesReaders?: boolean | undefined
  /** For tests. */
  readonly log?: LogSizes | undefined
  /** For tests. */
  readonly keepAliveMs?: number | undefined
  /** For tests. */
  readonly mergeCopyBytesMax?: number | undefined
  /** For tests: a single server stands in for a later release, whose newest format this is. */
  readonly formatNewest?: number | undefined
}
