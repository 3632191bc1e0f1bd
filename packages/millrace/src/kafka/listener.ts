/** The Kafka port. */
import {
  type Address,
  type Connection,
  type Host,
  type Listener,
  type ServerTls,
  showAddress,
} from '../base/host.ts'
import type { Backend } from '../frontends/backend.ts'
import type { KafkaSettings } from './apis/call.ts'
import type { Broker } from './broker.ts'
import { type ConnectionParts, KafkaConnection } from './connection.ts'

export interface KafkaOptions
  extends Partial<{ readonly [K in keyof KafkaSettings]: KafkaSettings[K] | undefined }> {
  /** Port 0 picks a free one. */
  readonly address: Address
  /** The port to give to clients, if a mapping makes it another. */
  readonly advertisedPort?: number | undefined
}

export interface KafkaListener {
  readonly address: Address
  /** Closes the port, or opens it again. Open connections stay. Calls must not overlap each other or `close`. */
  setListening(isWanted: boolean): Promise<void>
  close(): Promise<void>
}

/** With the defaults. */
export function settingsOf(options: Partial<KafkaOptions> = {}): KafkaSettings {
  const { scope = 'default', createsTopics = true, partitions = 1 } = options
  return { scope, createsTopics, partitions }
}

export async function listenForKafka(
  options: KafkaOptions,
  parts: {
    readonly host: Host
    readonly broker: Broker
    readonly backend: Backend
    readonly tls: (() => ServerTls) | undefined
    /** Default: the address that each client has connected to. */
    readonly advertisedHost: string | undefined
    readonly onBroken: (remote: string, reason: Error) => void
  },
): Promise<KafkaListener> {
  const { host, broker, backend, tls, advertisedHost, onBroken } = parts
  const connections = new Set<KafkaConnection>()
  const shared: ConnectionParts = {
    broker,
    backend,
    settings: settingsOf(options),
    advertised: (local) => ({
      host: advertisedHost ?? local.host.replace(/^::ffff:(?=\d+\.)/, ''),
      port: options.advertisedPort ?? local.port,
    }),
    onClosed(connection, reason) {
      connections.delete(connection)
      broker.traffic.connections--
      if (reason !== undefined) onBroken(showAddress(connection.session.caller.remoteAddress!), reason)
    },
  }
  backend.watchUsers((names) => {
    for (const { login } of connections) login.onUsersChanged(names)
  })
  const accept = (socket: Connection): void => {
    if (backend.isIsolated()) return socket.destroy()
    broker.traffic.connections++
    connections.add(new KafkaConnection(socket, shared))
  }
  const listen = (at: Address): Promise<Listener> =>
    host.network.listen(at, accept, { tls, guard: backend.admission.guard })
  let listener: Listener | undefined = await listen(options.address)
  const { address } = listener
  return {
    address,
    async setListening(isWanted) {
      if (isWanted) listener ??= await listen({ ...options.address, port: address.port })
      else {
        await listener?.close()
        listener = undefined
      }
    },
    async close() {
      const closing = listener?.close()
      for (const connection of connections) connection.close()
      await closing
    },
  }
}
