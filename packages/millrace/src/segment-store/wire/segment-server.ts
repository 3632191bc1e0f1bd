/** Serves the segment store's protocol. */
import { ConnectionMemory } from '../../base/sharing/connection-memory.ts'
import type { Address, Connection, Host } from '../../base/host.ts'
import { FairShare } from '../../base/fair-share.ts'
import { READS_OF_ALL_MAX, UNTAKEN_REPLIES_BYTES_MAX, WRITER_SESSIONS_BYTES_MAX } from '../limits.ts'
import type { AuditedRequest, TokenCheck } from '../../protocol/access/claims.ts'
import type { SegmentStore } from '../segment-store.ts'
import { Authorizer } from './authorizer.ts'
import { LoopShares } from './loop-shares.ts'
import { PausedConnections } from './paused-connections.ts'
import { type ConnectionGroup, type GroupWriters, ServerConnection } from './server-connection.ts'
import { UnfinishedFrames } from './unfinished-frames.ts'

/** What the connections of a server take. Nothing but open connections is left when no client waits for anything. */
export interface ConnectionStats {
  readonly connections: number
  /** Connections from which the server takes no requests for now. */
  readonly pausedConnections: number
  /** Writers of segments that may append. */
  readonly writers: number
  readonly writerBytes: number
  /** Reads that are not answered yet, also those that wait at the end of a segment. */
  readonly reads: number
  /** Memory of requests that are not answered yet. */
  readonly requestBytes: number
  /** Large requests that have arrived only in part. */
  readonly unfinishedBytes: number
}

export interface SegmentServer {
  stats(): ConnectionStats
  /**
   * Serves a connection from outside the process. Unlike those to `inside`, it cannot reach the system scope, and with `tokens` its requests have to
   * show one.
   */
  take(connection: Connection, tokens?: TokenCheck, onAudit?: (request: AuditedRequest) => void): void
  /** Closes the connections of clients that rely on tokens which have ended, or have not shown any for long. `changed` has those who may just have lost rights. */
  checkTokens(changed?: ReadonlySet<string>): void
  /** Closes all connections that `take` has got. */
  disconnectOutside(): void
  /** Accepts no more connections, and closes the open ones once their replies are sent. */
  close(): Promise<void>
}

export interface SegmentServerOptions {
  readonly host: Pick<Host, 'network'>
  readonly store: SegmentStore
  /** Where the controller connects. Connections to this address may do everything, so nobody outside the process may reach it. */
  readonly inside: Address
  /** Called when a connection was closed for another reason than its client's wish. */
  readonly onBroken?: (remote: string, reason: Error) => void
  /** Creates the segment of a transaction when its first writer asks for it. Does nothing unless the transaction is open. */
  readonly createTransactionSegment?: (segment: string) => Promise<void>
  readonly writerSessionsBytesMax?: number
  readonly groupWriters?: GroupWriters
}

export async function startSegmentServer(options: SegmentServerOptions): Promise<SegmentServer> {
  const { host, store } = options
  const connections = new Set<ServerConnection>()
  const userOf = ({ user }: ServerConnection): string | undefined => user
  const group: ConnectionGroup = {
    store,
    writers: new Map(),
    reads: new FairShare(READS_OF_ALL_MAX),
    readReplies: new FairShare(store.replyBytesMax),
    paused: new PausedConnections(store.host.clock),
    shares: new LoopShares(store.host.clock),
    replyShares: new LoopShares(store.host.clock),
    requests: { bytes: 0 },
    createTransactionSegment: options.createTransactionSegment ?? (async () => undefined),
    unfinished: new UnfinishedFrames({ clock: store.host.clock, bytesMax: store.replyBytesMax }),
    writerMemory: new ConnectionMemory({
      bytesMax: options.writerSessionsBytesMax ?? WRITER_SESSIONS_BYTES_MAX,
      userOf,
      disconnect: (connection) =>
        connection.fail(new Error('It has set up more writers than any other connection')),
    }),
    replyMemory: new ConnectionMemory({
      bytesMax: Math.max(store.replyBytesMax, UNTAKEN_REPLIES_BYTES_MAX),
      userOf,
      disconnect: (connection) =>
        connection.fail(new Error('It leaves more replies untaken than any other connection')),
    }),
    groupWriters: options.groupWriters,
    onClosed: (connection, reason) => {
      connections.delete(connection)
      if (reason !== undefined) options.onBroken?.(connection.remote, reason)
    },
  }
  store.onDiskSpace = () => {
    group.paused.regulateSoon()
  }
  const serve = (connection: Connection, authorizer?: Authorizer): void =>
    void connections.add(new ServerConnection(group, connection, authorizer))
  const listener = await host.network.listen(options.inside, (connection) => serve(connection))
  return {
    stats() {
      return {
        connections: connections.size,
        pausedConnections: group.paused.size,
        writers: group.writers.size,
        writerBytes: group.writerMemory.bytes,
        reads: group.reads.taken,
        requestBytes: group.requests.bytes,
        unfinishedBytes: group.unfinished.bytes,
      }
    },
    take: (connection, tokens, onAudit) =>
      serve(connection, new Authorizer(tokens, onAudit, (user) => connection.setKnown?.(user))),
    checkTokens(changed = new Set()) {
      for (const connection of connections) connection.checkToken(changed)
    },
    disconnectOutside() {
      for (const connection of connections) if (!connection.isInside) connection.dismiss()
    },
    close: async () => {
      await listener.close()
      for (const connection of connections) connection.close()
      group.paused.close()
    },
  }
}
