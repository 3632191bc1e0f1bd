/** Repeats calls that got no answer or a temporary error. Callers repeat only what the controller refused, and pings. */
import type { Host } from '../../base/host.ts'
import { Backoff, orAborted, throwIfAborted } from '../../base/waiting.ts'
import {
  CALL_ID,
  callByName,
  ControllerError,
  type ControllerService,
  NON_IDEMPOTENT,
  type RpcName,
  serviceOf,
  RETRYABLE_CODES,
} from '../../protocol/controller/service.ts'

const TRIES_MAX = 6

/** Not even that helps if another process serves the repeated call: it would delete what was written to a new scope of the same name. */
const NOT_REPEATED: ReadonlySet<RpcName> = new Set<RpcName>(['deleteScope', 'deleteScopeRecursive'])

/** The answer to a call that was sent before. It tells nothing of what the earlier attempts have done. */
export class RepeatError extends ControllerError {}

/**
 * A call is repeated until the controller can be reached, or a signal ends it. After an error that may be temporary it is
 * repeated a few times. All calls reject when `closing` is aborted.
 */
export function retryingController(options: {
  readonly host: Host
  readonly controller: ControllerService
  readonly closing: AbortSignal
}): ControllerService {
  const { host, controller, closing } = options
  return serviceOf(async (rpc, request, { signal, metadata }) => {
    const id = NON_IDEMPOTENT.has(rpc) ? { [CALL_ID]: host.random.bytes(16).toString('hex') } : {}
    const context = { signal, metadata: { ...metadata, ...id } }
    const backoff = new Backoff(host)
    for (let failures = 0, isRepeat = false; ; isRepeat = true) {
      throwIfAborted([signal, closing])
      try {
        return await orAborted(callByName(controller, { rpc, request, context }), signal, closing)
      } catch (error) {
        if (closing.aborted || !(error instanceof ControllerError) || NOT_REPEATED.has(rpc)) throw error
        const mayRetry =
          error.code === 'unavailable' || (RETRYABLE_CODES.has(error.code) && ++failures < TRIES_MAX)
        if (!mayRetry)
          throw isRepeat ? new RepeatError(error.code, error.message, { cause: error.cause }) : error
        await backoff.wait(signal, closing)
      }
    }
  })
}
