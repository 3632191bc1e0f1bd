/**
 * The ports for clients outside the process. They open as soon as the directory is locked, while the log is still being read, and
 * early clients wait. If they were refused they would stay away too long: Java's client retries after 1, 10, 100 and 1,000 ms,
 * but then only after 10 s.
 */
import { deferred } from '../base/deferred.ts'
import type { Address, Connection, Host, ServerTls } from '../base/host.ts'
import { startLocalServer } from '../controller/calls/local-server.ts'
import {
  type Admit,
  callByName,
  ControllerError,
  type ControllerService,
  type Identify,
  serviceOf,
} from '../protocol/controller/service.ts'

export interface ListenersOptions {
  readonly host: Host
  readonly controller: Address
  readonly segmentStore: Address
  /** The protocol of the controller's port: gRPC unless given; `local` between the nodes of a simulation. */
  readonly transport?: 'grpc' | 'local' | undefined
  /** Finds out who calls. */
  readonly identify?: Identify | undefined
  /** For gRPC, where strangers could make the server decode much. */
  readonly admit?: Admit | undefined
  /** For both ports, see `Network.listen`. */
  readonly tls?: (() => ServerTls) | undefined
  readonly onFailure: (failure: { rpc: string; error: unknown }) => void
}

/** The services that the ports lead to. */
export interface Services {
  readonly controller: ControllerService
  takeConnection(connection: Connection): void
}

export interface Listeners {
  /** With the actual port, even if port 0 was requested. */
  readonly controllerAddress: Address
  readonly segmentStoreAddress: Address
  /** Memory of all gRPC calls under way. */
  readonly callBytes: number
  /** Admits the waiting clients and all later ones. */
  serve(services: Services): void
  /** Cuts the connections over gRPC. */
  disconnectCallers(): void
  /** These callers may have lost rights. Calls that wait for the start have to come again, since they were admitted before. */
  noteChanged(names: ReadonlySet<string>): void
  /** Closes the ports and ends all calls. */
  close(): Promise<void>
}

/** If more connections wait, the oldest are closed: their clients have most likely given up. */
const WAITING_MAX = 1000

export async function openListeners(options: ListenersOptions): Promise<Listeners> {
  const waiting: Connection[] = []
  let take = (connection: Connection): void => {
    waiting.push(connection)
    if (waiting.length > WAITING_MAX) waiting.shift()?.destroy()
  }
  const { host, segmentStore, tls } = options
  const port = await host.network.listen(segmentStore, (connection) => take(connection), { tls })
  const controller = deferred<ControllerService>()
  // If the start fails before any call has come, nothing else handles the rejection.
  controller.promise.catch(() => undefined)
  let changes = 0
  const service = serviceOf(async (rpc, request, context) => {
    const changesBefore = changes
    const started = await controller.promise
    if (changes !== changesBefore)
      throw new ControllerError('unavailable', 'The users have changed while the server started: call again')
    return callByName(started, { rpc, request, context })
  })
  try {
    const calls = await listenForCalls(options, service)
    return {
      controllerAddress: calls.address,
      segmentStoreAddress: port.address,
      get callBytes(): number {
        return calls.callBytes ?? 0
      },
      serve(services) {
        take = services.takeConnection
        for (const connection of waiting.splice(0)) take(connection)
        controller.resolve(services.controller)
      },
      disconnectCallers: () => calls.disconnectAll?.(),
      noteChanged(names) {
        changes++
        calls.noteChanged?.(names)
      },
      async close() {
        controller.reject(new ControllerError('unavailable', 'The server could not start'))
        await calls.close()
        await port.close()
        for (const connection of waiting) connection.destroy()
      },
    }
  } catch (error) {
    await port.close()
    throw error
  }
}

async function listenForCalls(
  { host, controller: address, transport, tls, identify, admit, onFailure }: ListenersOptions,
  service: ControllerService,
): Promise<{
  readonly address: Address
  readonly callBytes?: number
  disconnectAll?(): void
  noteChanged?(names: ReadonlySet<string>): void
  close(): Promise<void>
}> {
  if (transport === 'local') return startLocalServer({ host, service, address, identify })
  // gRPC is loaded only to listen or to connect.
  const { startGrpcServer } = await import('../frontends/grpc/grpc-server.ts')
  return startGrpcServer({ service, address, tls, identify, admit, onFailure })
}
