/** Stream names as applications write them. */
import {
  isInternalName,
  parseScopedName,
  scopedName,
  type ScopedName,
  shownName,
  type SpelledName,
  spellingProblem,
  storedName,
  type StreamName,
  userNameProblem,
} from '../../protocol/names.ts'
import { invalidArgument } from '../errors.ts'
import { mapInParallel } from '../../base/concurrency/queues.ts'
import { type CallContext, type ControllerService } from '../../protocol/controller/service.ts'

export const DEFAULT_SCOPE = 'default'
const LOOKUPS_AT_ONCE = 16

/** Throws `invalid-argument` unless the name is valid for a user's stream or table. Returns the stored name. */
export function parseStreamName(name: string, thing: 'stream' | 'key-value table' = 'stream'): StreamName {
  const { scope, stream } = parseSpelledName(name, thing)
  return { scope, stream }
}

/** Like `parseStreamName`, for a caller that may create the stream. */
export function parseSpelledName(name: string, thing: 'stream' | 'key-value table' = 'stream'): SpelledName {
  if (typeof name !== 'string') throw invalidArgument(`A ${thing} name must be a string, not ${typeof name}`)
  const { scope, name: spelling } = name.includes('/') ? split(name, thing) : { scope: DEFAULT_SCOPE, name }
  const problem = userNameProblem('scope', scope) ?? spellingProblem(thing, spelling)
  if (problem !== undefined) throw invalidArgument(problem)
  return { scope, stream: storedName(spelling), spelling }
}

/** Turns each stored `scope/stream` into its creator's spelling. If a lookup fails, the stored name stays, which is also valid. */
export function spelledNames(
  controller: ControllerService,
  names: readonly string[],
  call?: CallContext,
): Promise<string[]> {
  return mapInParallel(names, LOOKUPS_AT_ONCE, async (name) => {
    const { scope, name: stream } = parseScopedName(name)
    if (!stream.includes('.') || isInternalName(stream)) return name
    const config = await controller.getStreamConfiguration({ scope, stream }, call).catch(() => undefined)
    return scopedName(scope, shownName(stream, config?.spelling))
  })
}

function split(name: string, thing: string): ScopedName {
  try {
    return parseScopedName(name)
  } catch (error) {
    throw invalidArgument(
      `Invalid ${thing} name '${name.slice(0, 600)}': expected scope/${thing === 'stream' ? thing : 'table'}`,
      error,
    )
  }
}
