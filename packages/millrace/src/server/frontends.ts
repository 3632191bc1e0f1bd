/** Connects the front ends to their server. Loaded only if one of them has a port. */
import type { AdmissionControl } from '../admission/control.ts'
import type { Address, Host, Network } from '../base/host.ts'
import type { ArchivedChunk, Backend } from '../frontends/backend.ts'
import { ControllerError, type ControllerService } from '../protocol/controller/service.ts'
import { storedBytesOf } from '../segment-store/archive/chunk-format.ts'
import type { SegmentStore } from '../segment-store/segment-store.ts'
import type { SegmentServer } from '../segment-store/wire/segment-server.ts'
import type { AccessControl } from './access-control.ts'

export { startHttpServer } from '../frontends/http/http-server.ts'

/** Where the clients of front ends reach the segment store. */
const FRONTEND_ADDRESS: Address = { host: 'frontend.millrace', port: 1 }

export async function openBackend(parts: {
  readonly host: Host
  readonly admission: AdmissionControl
  readonly access: AccessControl | undefined
  /** Authorizes its callers. */
  readonly controller: ControllerService
  readonly store: SegmentStore
  readonly segmentServer: SegmentServer
  /** In a cluster: reaches the segment stores of all nodes. */
  readonly network: Network | undefined
  readonly onFailure: Backend['onFailure']
}): Promise<Backend> {
  const { host, admission, access, controller, store, segmentServer, onFailure } = parts
  await host.network.listen(FRONTEND_ADDRESS, (connection) =>
    (access ?? segmentServer).take(connection, { isFrontend: true }),
  )
  const network: Network = parts.network ?? {
    listen: host.network.listen,
    // The address that the controller gives to clients in this process would grant all rights.
    connect: (_address, options) => host.network.connect(FRONTEND_ADDRESS, options),
  }
  const requiresLogin = (): boolean => access?.requiresLogin() ?? false
  return {
    host: { ...host, network },
    admission,
    controller,
    identify: access?.identify ?? (async () => undefined),
    requiresLogin,
    archive: store.archive && {
      store: store.archive.objects.store,
      chunksOf: (segment, after) => chunksOf(store, segment, after),
    },
    onFailure,
    authorize: (caller, call, right) => access?.authorize(caller, call, right),
  }
}

/** Looks up each chunk when it is needed, because the segment changes while the caller signs the previous one. */
function* chunksOf(store: SegmentStore, name: string, after: number): Generator<ArchivedChunk> {
  const container = store.containerOf(name)
  if (container.failure !== undefined)
    throw new ControllerError('data-loss', `The chunks of ${name} are unknown: ${container.failure.message}`)
  const segment = container.find(name)
  if (segment === undefined) return
  const format = store.archive!.formatOf(container, segment)
  for (
    let chunk = segment.chunks?.after(after);
    chunk !== undefined;
    chunk = segment.chunks?.after(chunk.to)
  ) {
    const { from, to, continues } = chunk
    yield {
      from,
      to,
      head: segment.startOffset,
      continues,
      name: format.nameOf(chunk),
      bytes: storedBytesOf(chunk),
    }
  }
}
