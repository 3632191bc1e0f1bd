/** Errors of the controller that gRPC has no code for. Our client gives them the code with which their text begins. */
import { ControllerError } from './service.ts'

const CODES = [
  'not-found',
  'conflict',
  'stream-sealed',
  'quota-exceeded',
  'no-capacity',
  'unavailable',
  'read-only',
  'unsupported',
] as const

export type RejectionCode = (typeof CODES)[number]

/** `out-of-range` is one of the codes that Pravega's clients do not retry (pravega.md 38). */
export function rejection(code: RejectionCode, text: string): ControllerError {
  return new ControllerError('out-of-range', `${code}: ${text}`)
}

/** Undefined for any other error. */
export function parseRejection(error: unknown): { code: RejectionCode; text: string } | undefined {
  if (!(error instanceof ControllerError) || error.code !== 'out-of-range') return undefined
  const code = CODES.find((one) => error.message.startsWith(`${one}: `))
  return code && { code, text: error.message.slice(code.length + 2) }
}

/** Whether a delete with `WITHOUT_SEAL` may succeed after this error of `sealStream`. It checks the rules of a seal again. */
export function mayDeleteWithoutSeal(error: unknown): boolean {
  return (
    parseRejection(error)?.code === 'conflict' ||
    (error instanceof ControllerError && error.code === 'resource-exhausted')
  )
}

/**
 * An error of the schema registry. `code` is Confluent's: the HTTP status, or the status and two more digits. Our client
 * sees 404 as `not-found`, 409 and a forbidden change (42205, 42206) as `forbidden`, and the others as `invalid-argument`.
 */
export function registryError(
  code: number,
  text: string,
  forbidden: 'conflict' | 'read-only' = 'conflict',
): ControllerError {
  const message = `${text} (error ${code})`
  if (String(code).startsWith('404')) return rejection('not-found', message)
  if ([409, 42205, 42206].includes(code)) return rejection(forbidden, message)
  return new ControllerError('invalid-argument', message)
}

/** Undefined for any other error. */
export function parseRegistryError(error: unknown): { code: number; text: string } | undefined {
  if (!(error instanceof ControllerError)) return undefined
  const [, text, code] = /^(.*) \(error (\d+)\)$/s.exec(parseRejection(error)?.text ?? error.message) ?? []
  return text === undefined ? undefined : { code: Number(code), text }
}
