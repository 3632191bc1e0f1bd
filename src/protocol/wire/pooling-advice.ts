/**
 * Millrace's extension by which a segment store tells our client which writers may share a connection. A connection waits as
 * a whole, so a delayed scope must not share one with another scope, nor a guaranteed stream with another stream.
 *
 * The advice is a `wrong-host` with the request id 0, which no request has. `correctHost` names
 * the connection key: the scope, or `scope/stream`. Pravega's clients never get it, and neither does anyone on a server without tenants.
 */
import type { AnyMessage, Message } from './commands.ts'
import { requestIdOf } from './request-id.ts'

const NO_REQUEST = requestIdOf(0)

export type PoolingAdvice = Message<'wrong-host'>

export function poolingAdvice(segment: string, key: string): PoolingAdvice {
  return { kind: 'wrong-host', requestId: NO_REQUEST, segment, correctHost: key, serverStackTrace: '' }
}

/** Undefined for any other message. */
export function asPoolingAdvice(message: AnyMessage): PoolingAdvice | undefined {
  return message.kind === 'wrong-host' && message.requestId === NO_REQUEST ? message : undefined
}
