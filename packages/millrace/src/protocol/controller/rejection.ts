/** Errors of the controller that gRPC has no code for. Our client gives them the code with which their text begins. */
import { ControllerError } from './service.ts'

const CODES = ['not-found', 'conflict', 'stream-sealed', 'quota-exceeded', 'no-capacity'] as const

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
