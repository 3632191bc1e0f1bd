/** Stream names as applications write them. */
import {
  groupStreamOf,
  isInternalName,
  parseScopedName,
  type ScopedName,
  scopedName,
  shownName,
  type SpelledName,
  spellingProblem,
  storedName,
  type StreamName,
  userNameProblem,
} from '../../protocol/names.ts'
import { invalidArgument } from '../errors.ts'
import { mapInParallel } from '../../base/concurrency/queues.ts'
import {
  type CallContext,
  ControllerError,
  type ControllerService,
} from '../../protocol/controller/service.ts'

export const DEFAULT_SCOPE = 'default'
const LOOKUPS_AT_ONCE = 16

/** Throws `invalid-argument` unless the name is valid for a user's stream or table. Returns the stored name. */
export function parseStreamName(name: string, thing: 'stream' | 'key-value table' = 'stream'): StreamName {
  const { scope, stream } = parseSpelledName(name, thing)
  return { scope, stream }
}

/** Like `parseStreamName`, for a name that a user has written. */
export function parseSpelledName(name: string, thing: 'stream' | 'key-value table' = 'stream'): SpelledName {
  if (typeof name !== 'string') throw invalidArgument(`A ${thing} name must be a string, not ${typeof name}`)
  const { scope, name: spelling } = name.includes('/') ? split(name, thing) : { scope: DEFAULT_SCOPE, name }
  const problem = userNameProblem('scope', scope) ?? spellingProblem(thing, spelling)
  if (problem !== undefined) throw invalidArgument(problem)
  return { scope, stream: storedName(spelling), spelling }
}

/** After these errors, the spelling does not exist or is of no use to the caller. */
const NO_SPELLING = ['unimplemented', 'permission-denied', 'not-found', 'data-loss']

/** The creator's spelling of a stream, alias or set, or of a group if `name` is its stream. Undefined if none is known. */
export async function findSpelling(
  controller: ControllerService,
  { scope, stream }: StreamName,
  call?: CallContext,
): Promise<string | undefined> {
  if (!stream.includes('.')) return undefined
  try {
    return (await controller.describeName({ scope, stream, withSpelling: true }, call)).spelling
  } catch (error) {
    if (error instanceof ControllerError && NO_SPELLING.includes(error.code)) return undefined
    throw error
  }
}

/** Turns each stored `scope/name` into its creator's spelling. The kind `stream` includes aliases and sets. */
export function spelledNames(
  controller: ControllerService,
  names: readonly string[],
  call?: CallContext,
  kind: 'stream' | 'group' = 'stream',
): Promise<string[]> {
  return mapInParallel(names, LOOKUPS_AT_ONCE, async (scoped) => {
    const { scope, name } = parseScopedName(scoped)
    if (isInternalName(name)) return scoped
    const stream = kind === 'group' ? groupStreamOf(name) : name
    return scopedName(scope, shownName(name, await findSpelling(controller, { scope, stream }, call)))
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
