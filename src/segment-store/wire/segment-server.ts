/** Serves Pravega's wire protocol for segments. */
import type { AdmissionControl } from '../../admission/control.ts'
import type { Address, Connection, Host } from '../../base/host.ts'
import type { AuditedRequest, TokenCheck } from '../../protocol/access/claims.ts'
import type { Validator } from '../../protocol/admin/schemas.ts'
import type { TakeKeys } from '../../protocol/segment/keyed-append.ts'
import type { SegmentStore } from '../segment-store.ts'
import { Authorizer } from './authorizer.ts'
import { lazyLeaders, type Leaders } from './leaders.ts'
import { PausedConnections } from './paused-connections.ts'
import type { CheckGroupAppend, SharedByWriters } from './appends.ts'
import { RefusedWriters } from './refused-writers.ts'
import { type ConnectionGroup, type GroupWriters, ServerConnection } from './server-connection.ts'
import type { WriterSession } from './writer-session.ts'

/** All of these except `connections` are zero when no client is waiting for anything. */
export interface ConnectionStats {
  readonly connections: number
  /** Connections from which the server is not reading requests now. */
  readonly pausedConnections: number
  /** Writers that are set up on a segment. */
  readonly writers: number
  /** Reads without a reply yet, including those parked at the tail of a segment. */
  readonly reads: number
}

export interface TakeOptions {
  /** If given, each request needs a token. */
  readonly tokens?: TokenCheck | undefined
  readonly onAudit?: ((request: AuditedRequest) => void) | undefined
  /**
   * A front end has already charged its own client for each request. Waiting for the same memory a second time would
   * deadlock.
   */
  readonly isFrontend?: boolean | undefined
  /** The client is ours, in a process that shares the data directory. */
  readonly isLocal?: boolean | undefined
}

export interface SegmentServer {
  stats(): ConnectionStats
  /** The writers that are set up on a segment. */
  writers(): Iterable<WriterSession>
  /** Serves a connection from outside the process, or from a front end. It cannot reach the system scope. */
  take(connection: Connection, options?: TakeOptions): void
  /** Serves a connection of another node, with all rights. Returns a function that closes it before its next request. */
  takeInside(connection: Connection): (reason: Error) => void
  /** Closes connections that rely on expired tokens. `changed` names the principals that may just have lost rights. */
  checkTokens(changed?: ReadonlySet<string>): void
  /** Closes all connections that were passed to `take`. */
  disconnectOutside(): void
  /** Accepts no more connections, and closes the open ones once their replies are sent. */
  close(): Promise<void>
}

export interface SegmentServerOptions {
  readonly host: Pick<Host, 'network'>
  readonly store: SegmentStore
  readonly admission: AdmissionControl
  /** Where the controller connects. Connections to this address have all rights, so it must not be reachable from outside the process. */
  readonly inside: Address
  /** Called when a connection breaks, or the server closes it because of an error. */
  readonly onBroken?: (remote: string, reason: Error) => void
  /**
   * Creates the segment of a transaction when its first writer asks for it, unless the transaction has ended. With `write`, it
   * seals the segment of a stream instead, if a restore has lost events of it.
   */
  readonly prepareSegment?: SharedByWriters['prepareSegment']
  /** Without it, each `keyed-append` is declined. */
  readonly takeKeys?: TakeKeys
  readonly groupWriters?: GroupWriters
  readonly checkGroupAppend?: CheckGroupAppend
  /** Without it, an append to a stream that validates closes its connection. */
  readonly validator?: Validator
  /** Without it, an append to a topic closes its connection. */
  readonly loadLeaders?: () => Promise<Leaders>
}

export async function startSegmentServer(options: SegmentServerOptions): Promise<SegmentServer> {
  const { host, store } = options
  const connections = new Set<ServerConnection>()
  const group: ConnectionGroup = {
    store,
    admission: options.admission,
    writers: new Map(),
    checkGroupAppend: options.checkGroupAppend,
    refusedWriters: new RefusedWriters(),
    paused: new PausedConnections(store.host.clock),
    prepareSegment: options.prepareSegment ?? (async () => undefined),
    takeKeys: options.takeKeys ?? (async () => false),
    writableEras: new WeakMap(),
    groupWriters: options.groupWriters,
    validator: options.validator ?? {
      accepts: () => false,
      check: () => Promise.reject(new Error('This store has no validator')),
    },
    leaders: lazyLeaders(
      options.loadLeaders ?? (() => Promise.reject(new Error('This store has no broker'))),
    ),
    onClosed: (connection, reason) => {
      connections.delete(connection)
      if (reason !== undefined) options.onBroken?.(connection.remote, reason)
    },
  }
  store.onDiskSpace = () => {
    group.paused.regulateSoon()
  }
  const disconnectOutside = (): void => {
    for (const connection of connections) if (!connection.isInside) connection.dismiss()
  }
  // Clients learn the era only from a hello.
  store.onNewEra = disconnectOutside
  const serve = (connection: Connection, authorizer?: Authorizer, how?: TakeOptions): ServerConnection => {
    const served = new ServerConnection(group, connection, authorizer, how)
    connections.add(served)
    return served
  }
  const listener = await host.network.listen(options.inside, (connection) => void serve(connection))
  return {
    stats() {
      let reads = 0
      for (const { pendingReads } of connections) reads += pendingReads
      return {
        connections: connections.size,
        pausedConnections: group.paused.size,
        writers: group.writers.size,
        reads,
      }
    },
    writers: () => group.writers.values(),
    take: (connection, how = {}) => void serve(connection, new Authorizer(how.tokens, how.onAudit), how),
    takeInside(connection) {
      const served = serve(connection)
      return (reason) => served.fail(reason)
    },
    checkTokens(changed = new Set()) {
      for (const connection of connections) connection.checkToken(changed)
    },
    disconnectOutside,
    close: async () => {
      await listener.close()
      for (const connection of connections) connection.close()
      group.paused.close()
    },
  }
}
