/** TLS by node:tls, over sockets that are connected. Loaded only when somebody uses it. */
import { constants, X509Certificate } from 'node:crypto'
import * as net from 'node:net'
import * as tls from 'node:tls'
import {
  type Address,
  type ClientTls,
  NetworkError,
  type ServerTls,
  showAddress,
  TlsError,
  type TlsErrorCode,
} from '../host.ts'
import { untilAborted } from '../waiting.ts'
import { nodeClock } from './clock.ts'

/** A client that has not finished its handshake by then is disconnected. */
const HANDSHAKE_MS_MAX = 10_000

/** Honest clients change their keys after gigabytes, or once an hour. */
const NEW_KEYS_FREE = 20
const MS_PER_NEW_KEY = 1000

/** The shorter key is as good, and takes a tenth less of the processor. */
const CIPHERS = `TLS_AES_128_GCM_SHA256:${tls.DEFAULT_CIPHERS}`

export function createTlsServer(current: () => ServerTls, options: tls.TlsOptions): tls.Server {
  return guarded(tls.createServer({ ...tlsServerOptions(current()), ...options }), current)
}

/** For every server that speaks TLS: its certificate is the one in force when a client connects, and no client keeps it busy with handshakes. */
export function guarded<S extends tls.Server>(server: S, current: () => ServerTls): S {
  renewCertificate(server, current)
  watchExpiry(server)
  server.on('secureConnection', limitNewKeys)
  // Node closes the socket after most errors, but not when the time is up.
  return server.on('tlsClientError', (_error, socket) => socket.destroy())
}

/** What Node does not document. */
interface KeyHandle {
  onhandshakestart: () => void
  onkeylog: () => void
  enableKeylogCallback?: () => void
}

/**
 * Disconnects a client that asks for new keys by another handshake, or again and again as TLS 1.3 does. Such requests take time, also if they are
 * refused, and no other limit sees them: nothing of them arrives here.
 */
function limitNewKeys(socket: tls.TLSSocket): void {
  const { _handle: handle } = socket as unknown as { readonly _handle?: KeyHandle | null }
  if (handle?.enableKeylogCallback === undefined) return
  const carrier = carrierOf(socket)
  const sinceMs = nodeClock.monotonicMs()
  let count = 0
  handle.onkeylog = () => {
    if (++count > NEW_KEYS_FREE + (nodeClock.monotonicMs() - sinceMs) / MS_PER_NEW_KEY) carrier.destroy()
  }
  // Another handshake is refused, but only when its first message has come, which may take millions of records.
  handle.onhandshakestart =
    socket.getProtocol() === 'TLSv1.3' ? handle.onkeylog : () => void carrier.destroy()
  handle.enableKeylogCallback()
}

/** For `tls.createServer`, and for those of HTTP that are made of it. */
export function tlsServerOptions({ cert, key, clientCa }: ServerTls): tls.TlsOptions {
  const { SSL_OP_NO_RENEGOTIATION, SSL_OP_NO_TICKET } = constants
  // Node 22 takes whoever resumes a session for authorized, even without a certificate. So each connection has to show one.
  const clients = {
    ca: clientCa,
    requestCert: true,
    secureOptions: SSL_OP_NO_RENEGOTIATION | SSL_OP_NO_TICKET,
  }
  return {
    cert,
    key,
    ciphers: CIPHERS,
    handshakeTimeout: HANDSHAKE_MS_MAX,
    secureOptions: SSL_OP_NO_RENEGOTIATION,
    ...(clientCa === undefined ? {} : clients),
  }
}

/** How often to look whether there is another authority for clients, and whether their certificates have expired. */
const LOOK_MS = 1000

/**
 * Gives new connections the certificate that is in force by then. One that cannot be used is passed over. With another authority for clients, those that
 * the earlier one has let in are disconnected: its certificates may have been stolen. Goes on until the server closes.
 */
function renewCertificate(server: tls.Server, current: () => ServerTls): void {
  let known = current()
  let authorityInForce = known.clientCa
  const sockets = new Set<net.Socket>()
  const renew = (): void => {
    const next = current()
    if (next.cert === known.cert && next.key === known.key && next.clientCa === known.clientCa) return
    known = next
    if (problemOf({ ...next, ca: next.clientCa }) !== undefined) return
    server.setSecureContext(tlsServerOptions(next))
    // It is no part of the context. Node reads it for each connection.
    Object.assign(server, { requestCert: next.clientCa !== undefined })
    if (next.clientCa !== authorityInForce) for (const socket of sockets) socket.destroy()
    authorityInForce = next.clientCa
  }
  server.prependListener('connection', (socket: net.Socket) => {
    renew()
    sockets.add(socket)
    socket.once('close', () => sockets.delete(socket))
  })
  keepLooking(server, renew)
}

/** TLS itself looks at the certificate of a client only in the handshake. */
function watchExpiry(server: tls.Server): void {
  const ends = new Map<net.Socket, number>()
  server.on('secureConnection', (socket) => {
    const carrier = carrierOf(socket)
    if (!socket.authorized || carrier.destroyed) return
    ends.set(carrier, Date.parse(socket.getPeerCertificate().valid_to))
    carrier.once('close', () => ends.delete(carrier))
  })
  keepLooking(server, () => {
    const nowMs = nodeClock.now()
    for (const [carrier, endMs] of ends) if (nowMs > endMs) carrier.destroy()
  })
}

function keepLooking(server: tls.Server, look: () => void): void {
  const timer = setInterval(look, LOOK_MS).unref()
  server.once('close', () => clearInterval(timer))
}

export interface TlsAcceptor {
  /** Begins a handshake on a socket that was accepted. */
  accept(socket: net.Socket): void
  /** Ends the handshakes that are under way. */
  close(): void
}

/** What is known of a connection after its handshake. */
export interface Secured {
  readonly socket: tls.TLSSocket
  /** The socket that carries the encrypted bytes. */
  readonly carrier: net.Socket
  readonly peer: string | undefined
}

/** `onSecure` gets the connections whose handshake has succeeded. */
export function acceptTls(
  current: () => ServerTls,
  onSecure: (secured: Secured) => void,
  { handshakeMsMax = HANDSHAKE_MS_MAX }: { readonly handshakeMsMax?: number } = {},
): TlsAcceptor {
  // It does not listen, but is given its connections.
  const server = createTlsServer(current, { handshakeTimeout: handshakeMsMax })
  const greeting = new Set<net.Socket>()
  server.on('secureConnection', (socket) => {
    const carrier = carrierOf(socket)
    greeting.delete(carrier)
    socket.allowHalfOpen = true
    onSecure({ socket, carrier, peer: peerOf(socket) })
  })
  return {
    accept(socket) {
      greeting.add(socket)
      // Who ends the connection during the handshake has gone. Node gives the setting to the socket above this one.
      socket.allowHalfOpen = false
      socket.once('close', () => greeting.delete(socket))
      server.emit('connection', socket)
    },
    close() {
      for (const socket of greeting) socket.destroy()
      server.close()
    },
  }
}

/** Node has always kept it there, but does not document it. */
function carrierOf(socket: net.Socket): net.Socket {
  return (socket as { readonly _parent?: net.Socket })._parent ?? socket
}

/** The common name in the certificate of a client. */
export function peerOf(socket: tls.TLSSocket): string | undefined {
  if (!socket.authorized) return undefined
  const name: string | readonly string[] | undefined = socket.getPeerCertificate().subject?.CN
  return typeof name === 'string' ? name : name?.[0]
}

/** Does the handshake on a socket that is connected. Rejects with `TlsError`, `NetworkError` or the reason of the signal. */
export function startTls<T>(
  socket: net.Socket,
  options: {
    readonly address: Address
    readonly tls: ClientTls
    readonly signal?: AbortSignal | undefined
    /** What is spoken over the connection, as ALPN names it. */
    readonly protocol?: string | undefined
  },
  onSecure: (socket: tls.TLSSocket) => T,
): Promise<T> {
  const { address, signal, protocol } = options
  const { ca, cert, key, serverName = address.host } = options.tls
  return untilAborted(
    (resolve, reject) => {
      const secure = tls.connect({
        socket,
        ca,
        cert,
        key,
        host: serverName,
        // The protocol has no addresses here.
        servername: net.isIP(serverName) === 0 ? serverName : '',
        ...(protocol === undefined ? {} : { ALPNProtocols: [protocol] }),
      })
      const onError = (error: NodeJS.ErrnoException): void => {
        reject(failureOf(error, showAddress(address), secure.authorizationError))
      }
      secure.once('error', onError)
      secure.once('secureConnect', () => {
        secure.off('error', onError)
        resolve(onSecure(secure))
      })
      return () => void secure.on('error', () => undefined).destroy()
    },
    [signal],
  )
}

/** What is wrong with the options of a client; undefined if nothing is. */
export function problemOf({ ca, cert, key }: ClientTls): string | undefined {
  try {
    // Node takes anything for an authority, and then trusts nobody.
    if (ca !== undefined) void new X509Certificate(ca)
  } catch {
    return '`ca` has no certificate in PEM form (BEGIN CERTIFICATE)'
  }
  if ((cert === undefined) !== (key === undefined)) return '`cert` and `key` belong together'
  try {
    tls.createSecureContext({ ca, cert, key })
    return undefined
  } catch (error) {
    return `\`cert\` and \`key\` cannot be used: ${(error as Error).message}`
  }
}

/** As node:tls describes it. */
type TlsFailure = NodeJS.ErrnoException & {
  readonly reason?: string
  readonly host?: string
  readonly cert?: { readonly subjectaltname?: string }
}

/** `server` is its address, `refusal` the reason why its certificate was not accepted. */
function failureOf(error: NodeJS.ErrnoException, server: string, refusal: unknown): TlsError | NetworkError {
  const { code = '', reason = error.message, host, cert } = error as TlsFailure
  const because = (problem: string, what: TlsErrorCode = 'certificate'): TlsError =>
    new TlsError(what, problem, { cause: error })
  if (code === 'ERR_TLS_CERT_ALTNAME_INVALID')
    return because(
      `The certificate of ${server} is for ${cert?.subjectaltname ?? 'no host'}, not for ${host}`,
    )
  if (code === 'CERT_HAS_EXPIRED') return because(`The certificate of ${server} has expired`)
  if (code === 'CERT_NOT_YET_VALID')
    return because(`The certificate of ${server} is not valid yet, or the clock of this machine is wrong`)
  if (code === 'INVALID_PURPOSE') return because(`The certificate of ${server} was not made for a server`)
  // Node sets it only for certificates.
  if (typeof refusal === 'string')
    return because(
      `The certificate of ${server} is not from an authority that this program trusts (${code}). ` +
        'Name the one that has signed it with `ca`, or with --tls-ca on the command line',
    )
  if (code.includes('_ALERT_')) return because(`${server} refuses this client: ${reason}`, 'refused')
  if (code.startsWith('ERR_SSL_')) return because(`${server} does not speak TLS: ${reason}`, 'no-tls')
  return new NetworkError('closed', `${server} has ended the connection during the TLS handshake`, {
    cause: error,
  })
}
