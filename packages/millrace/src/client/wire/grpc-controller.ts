/**
 * Calls a remote controller over gRPC. `controller-client.ts` imports this file lazily, so embedded stores never load
 * grpc-js.
 *
 * A call goes to the address that worked last. If that is `unavailable`, it fails over to each of the others once.
 * After that the caller decides whether to retry.
 */
import * as grpc from '@grpc/grpc-js'
import { type Address, showAddress, TlsError } from '../../base/host.ts'
import { untilAborted } from '../../base/waiting.ts'
import { GRPC_CODES, GRPC_METHODS, type GrpcMethod } from '../../protocol/controller/grpc-messages.ts'
import {
  type CallContext,
  type ControllerClient,
  ControllerError,
  type ControllerErrorCode,
  type RpcName,
  serviceOf,
} from '../../protocol/controller/service.ts'
import type { TlsCredentials } from './grpc-tls.ts'

// Failures are reported as errors. A library must not write to the application's console.
grpc.setLogVerbosity(grpc.logVerbosity.NONE)

/** The deadline of each attempt, even on a healthy connection. */
const DEADLINE_MS = 2 * 60_000

/**
 * The keep-alive interval and timeout while a call is pending. A firewall may have dropped the connection, in which
 * case a new one works.
 *
 * A strict Java server closes the connection after three pings during one call. The call is then retried on a new
 * connection, which grpc-js pings half as often.
 */
const PING_MS = 5000

/** Connects when the first call is made. Calls reject with `ControllerError`, or with `TlsError` if trying again does not help. */
export function connectGrpcController(options: {
  readonly addresses: readonly Address[]
  /** For encrypted connections. */
  readonly credentials?: (address: Address) => TlsCredentials
  readonly pingMs?: number
}): ControllerClient {
  const { addresses, pingMs = PING_MS } = options
  const channel = { ...CHANNEL, 'grpc.keepalive_time_ms': pingMs, 'grpc.keepalive_timeout_ms': pingMs }
  const secured = options.credentials && addresses.map(options.credentials)
  const connectTo = (address: Address, index: number): grpc.Client =>
    new grpc.Client(target(address), secured?.[index] ?? grpc.credentials.createInsecure(), channel)
  const clients = addresses.map(connectTo)
  let current = 0
  let hasAnswered = false

  /** A permanent TLS failure, if there is one. */
  async function refusalOf(index: number): Promise<TlsError | undefined> {
    if (secured !== undefined) return secured[index]?.refusal
    const address = addresses[index]!
    if (hasAnswered) return undefined
    const { speaksTls } = await import('./grpc-tls.ts')
    if (!(await speaksTls(address))) return undefined
    return new TlsError('refused', `${showAddress(address)} requires TLS: use tls:// instead of tcp://`)
  }

  async function call(rpc: RpcName, request: object, context: CallContext): Promise<object> {
    const method = methods.get(rpc) as GrpcMethod
    for (let tries = 1; ; tries++) {
      const index = current
      try {
        const response = await callOnce(clients[index] as grpc.Client, {
          method,
          request,
          context,
          readyMsMax: 2 * pingMs,
        })
        hasAnswered = true
        return response
      } catch (error) {
        if (error instanceof NotReadyError && clients[index] === error.client) {
          error.client.close()
          clients[index] = connectTo(addresses[index]!, index)
        }
        if (!(error instanceof ControllerError) || error.code !== 'unavailable') throw error
        if (tries >= clients.length) throw (await refusalOf(index)) ?? error
        if (current === index) current = (index + 1) % clients.length
      }
    }
  }

  async function close(): Promise<void> {
    for (const client of clients) client.close()
  }

  return { ...serviceOf(call), close }
}

const methods: ReadonlyMap<RpcName, GrpcMethod> = new Map(GRPC_METHODS.map((method) => [method.rpc, method]))

const codes: ReadonlyMap<number, ControllerErrorCode> = new Map(
  Object.entries(GRPC_CODES).map(([code, number]) => [number, code as ControllerErrorCode]),
)

const CHANNEL: grpc.ChannelOptions = {
  // Short pauses between attempts to connect, so that a restarted server is soon found again.
  'grpc.initial_reconnect_backoff_ms': 50,
  'grpc.min_reconnect_backoff_ms': 50,
  'grpc.max_reconnect_backoff_ms': 500,
  'grpc.max_receive_message_length': -1,
  // Connections to segment stores cannot use an HTTP proxy, so this one must not follow `http_proxy` either.
  'grpc.enable_http_proxy': 0,
  // Stores in the same process do not share connections.
  'grpc.use_local_subchannel_pool': 1,
}

interface OneCall {
  /**
   * The connect timeout. grpc-js waits forever if the server's kernel accepts a connection but the process never
   * responds.
   */
  readonly readyMsMax: number
  readonly method: GrpcMethod
  readonly request: object
  readonly context: CallContext
}

class NotReadyError extends ControllerError {
  readonly client: grpc.Client

  constructor(client: grpc.Client, waitedMs: number) {
    super('unavailable', `Timed out after ${waitedMs} ms connecting to the controller`)
    this.client = client
  }
}

async function callOnce(client: grpc.Client, one: OneCall): Promise<object> {
  const { method, request, context, readyMsMax } = one
  const start = (resolve: (response: object) => void, reject: (error: unknown) => void): (() => void) => {
    const timeOut = (): void => {
      if (client.getChannel().getConnectivityState(false) === grpc.connectivityState.READY) return
      reject(new NotReadyError(client, readyMsMax))
      call.cancel()
    }
    const call = client.makeUnaryRequest(
      method.path,
      method.encodeRequest,
      method.decodeResponse,
      request,
      metadataOf(context),
      { deadline: Date.now() + DEADLINE_MS },
      (error, response) => {
        clearTimeout(timer)
        if (error !== null) reject(fromStatus(error, method.rpc))
        else if (response === undefined)
          reject(new ControllerError('internal', `${method.rpc} has no response`))
        else resolve(response)
      },
    )
    const timer = setTimeout(timeOut, readyMsMax)
    return () => call.cancel()
  }
  return untilAborted(start, [context.signal])
}

function metadataOf(context: CallContext): grpc.Metadata {
  const metadata = new grpc.Metadata()
  for (const [name, value] of Object.entries(context.metadata ?? {})) metadata.set(name, value)
  return metadata
}

/**
 * What grpc-js reports when the server refused to start a call, because others on the connection were just cancelled.
 * It has the same status code as a full disk.
 */
const NOT_BEGUN = 'Bandwidth exhausted or memory limit exceeded'

function fromStatus(error: grpc.ServiceError, rpc: RpcName): ControllerError {
  const code = error.details === NOT_BEGUN ? 'unavailable' : (codes.get(error.code) ?? 'unknown')
  return new ControllerError(
    code,
    error.details === '' ? `${rpc} failed: ${code}` : reasonIn(error.details),
    {
      cause: error,
    },
  )
}

function target(address: Address): string {
  const host = address.host.includes(':') ? `[${address.host}]` : address.host
  return `dns:${host}:${address.port}`
}

/** Strips the grpc-js boilerplate around a connection error. */
function reasonIn(details: string): string {
  return details
    .replace(/^No connection established\. Last error: (?:Error: )?/, '')
    .replace(/(?: \([^()]*Z\))?\. Resolution note: $/, '')
}
