/**
 * Calls a remote controller over gRPC. No other file of the client loads grpc-js, and `controller-client.ts` imports this one
 * only when a program connects.
 *
 * Several addresses lead to the same controllers. A call goes to the address that worked last, and if that is `unavailable`, to
 * each of the others once. After that the caller decides whether to retry.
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

// Failures are reported as errors. A library must not write to the console of the program.
grpc.setLogVerbosity(grpc.logVerbosity.NONE)

/** Each attempt of a call ends after this time, even if the connection is sound. */
const DEADLINE_MS = 2 * 60_000

/**
 * While a call waits, the connection is pinged after this time, and given up when the answer takes as long again. A firewall, for
 * example, may have forgotten the connection, and a new one works.
 *
 * A strict server of Java's takes three pings during one call, and then closes the connection. The call is repeated on a new one,
 * which grpc-js pings half as often.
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

  /** Why no call can succeed, if that is so. */
  async function refusalOf(index: number): Promise<TlsError | undefined> {
    if (secured !== undefined) return secured[index]?.refusal
    const address = addresses[index]!
    if (hasAnswered) return undefined
    const { speaksTls } = await import('./grpc-tls.ts')
    if (!(await speaksTls(address))) return undefined
    return new TlsError('refused', `${showAddress(address)} speaks TLS: write tls:// instead of tcp://`)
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
  // Stores in the same process do not share connections.
  'grpc.use_local_subchannel_pool': 1,
}

interface OneCall {
  /**
   * A connection that is not ready by then is given up. grpc-js itself waits for ever if the system of a server accepts a connection, but
   * its process says nothing: it may hang, or the machine was switched off.
   */
  readonly readyMsMax: number
  readonly method: GrpcMethod
  readonly request: object
  readonly context: CallContext
}

class NotReadyError extends ControllerError {
  readonly client: grpc.Client

  constructor(client: grpc.Client, waitedMs: number) {
    super('unavailable', `The controller has not said hello within ${waitedMs} ms`)
    this.client = client
  }
}

async function callOnce(client: grpc.Client, one: OneCall): Promise<object> {
  const { method, request, context, readyMsMax } = one
  const start = (resolve: (response: object) => void, reject: (error: unknown) => void): (() => void) => {
    const giveUp = (): void => {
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
    const timer = setTimeout(giveUp, readyMsMax)
    return () => call.cancel()
  }
  return untilAborted(start, [context.signal])
}

function metadataOf(context: CallContext): grpc.Metadata {
  const metadata = new grpc.Metadata()
  for (const [name, value] of Object.entries(context.metadata ?? {})) metadata.set(name, value)
  return metadata
}

/** What grpc-js says when the server has not begun a call, since others on its connection were cancelled just now. It has the code of a full disk. */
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

/** The library wraps the reason why there is no connection in what only its authors need. */
function reasonIn(details: string): string {
  return details
    .replace(/^No connection established\. Last error: (?:Error: )?/, '')
    .replace(/(?: \([^()]*Z\))?\. Resolution note: $/, '')
}
