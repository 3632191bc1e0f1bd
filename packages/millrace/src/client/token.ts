/** `store.token()`. */
import { termsProblem } from '../protocol/access/stream-token.ts'
import { ControllerError, type ControllerService } from '../protocol/controller/service.ts'
import { asMillraceError, invalidArgument, MillraceError } from './errors.ts'
import { parseStreamName } from './metadata/stream-name.ts'
import { checkOptions } from './options.ts'
import type { Wait } from './wire/segment-calls.ts'

/** Options of `store.token()`. */
export interface TokenOptions extends Wait {
  /** `scope/stream`, or just `stream` for the scope `default`. The stream need not exist yet. */
  readonly stream: string
  /** `read` allows reading without a reader group. `write` allows appending to the existing stream. */
  readonly permission: 'read' | 'write'
  /** How long the token is valid, in whole milliseconds: at most 86,400,000 (24 hours). */
  readonly ttlMs: number
}

export async function issueToken(controller: ControllerService, options: TokenOptions): Promise<string> {
  checkOptions('token()', options, { stream: true, permission: true, ttlMs: true, signal: true })
  const { permission, ttlMs, signal } = options
  const name = parseStreamName(options.stream)
  const stream = `${name.scope}/${name.stream}`
  const problem = termsProblem(permission, ttlMs)
  if (problem !== undefined) throw invalidArgument(problem)
  try {
    return (await controller.createStreamToken({ ...name, permission, ttlMs }, { signal })).token
  } catch (error) {
    if (!(error instanceof ControllerError) || error.code !== 'unimplemented')
      throw asMillraceError(error, stream)
    const reason = 'The server does not support token(). It needs a Millrace server'
    throw new MillraceError('unsupported', reason, { stream, cause: error })
  }
}
