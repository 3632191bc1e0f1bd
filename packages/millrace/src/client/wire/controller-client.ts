/** Connects to a controller by URI. The gRPC module is loaded lazily. */
import type { Address, ClientTls } from '../../base/host.ts'
import { type ControllerClient, ControllerError } from '../../protocol/controller/service.ts'

/**
 * Connects when the first call is made. Rejects `invalid-argument` if the URI is not the address of a controller, or if the options for TLS do
 * not go with it.
 */
export async function connectController({ uri, tls }: ControllerOptions): Promise<ControllerClient> {
  const { addresses, isSecure } = parseControllerUri(uri)
  if (!isSecure && tls !== undefined)
    throw new ControllerError('invalid-argument', `TLS options require a tls:// address, not '${uri}'`)
  const { connectGrpcController } = await import('./grpc-controller.ts')
  if (!isSecure) return connectGrpcController({ addresses })
  const [{ TlsCredentials }, { problemOf }] = await Promise.all([
    import('./grpc-tls.ts'),
    import('../../base/node/tls.ts'),
  ])
  const problem = tls && problemOf(tls)
  if (problem !== undefined) throw new ControllerError('invalid-argument', `Invalid TLS options: ${problem}`)
  return connectGrpcController({ addresses, credentials: (address) => new TlsCredentials(address, tls) })
}

export interface ControllerOptions {
  readonly uri: string
  readonly tls?: ClientTls | undefined
}

/** The URI schemes that Pravega accepts for TLS. */
const SECURE = new Set(['tls', 'ssl', 'pravegas'])

/**
 * `tcp://host:port`, or `tls://` for encrypted connections. Several controllers are separated by commas, `tcp://host:port,host:port`. IPv6
 * addresses stand in brackets.
 */
export function parseControllerUri(uri: string): {
  readonly addresses: readonly Address[]
  readonly isSecure: boolean
} {
  const match = /^([a-z][a-z0-9+.-]*):\/\/([^/?#]+)\/?$/i.exec(uri)
  const scheme = match?.[1]?.toLowerCase() ?? ''
  if (match === null || (scheme !== 'tcp' && !SECURE.has(scheme)))
    throw new ControllerError(
      'invalid-argument',
      `Invalid controller address '${uri}': expected tcp://host:port or tls://host:port`,
    )
  const addresses = (match[2] ?? '').split(',').map((part) => parseAddress(part, uri))
  return { addresses, isSecure: SECURE.has(scheme) }
}

function parseAddress(text: string, uri: string): Address {
  const match = /^(?:\[([^\]]+)\]|([^:[\]]+)):(\d{1,5})$/.exec(text)
  const host = match?.[1] ?? match?.[2]
  const port = Number(match?.[3])
  if (host === undefined || port < 1 || port > 65_535)
    throw new ControllerError(
      'invalid-argument',
      `Invalid address '${text}' in '${uri}': expected host:port, with a port from 1 to 65535`,
    )
  return { host, port }
}
