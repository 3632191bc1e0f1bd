/** Stream names as applications write them. */
import { parseScopedName, type ScopedName, type StreamName, userNameProblem } from '../../protocol/names.ts'
import { invalidArgument } from '../errors.ts'

const DEFAULT_SCOPE = 'default'

/** Throws `invalid-argument` unless the name is valid for a user's stream or table. */
export function parseStreamName(name: string, thing: 'stream' | 'key-value table' = 'stream'): StreamName {
  if (typeof name !== 'string') throw invalidArgument(`A ${thing} name must be a string, not ${typeof name}`)
  const { scope, name: stream } = name.includes('/') ? split(name, thing) : { scope: DEFAULT_SCOPE, name }
  const problem = userNameProblem('scope', scope) ?? userNameProblem(thing, stream)
  if (problem !== undefined) throw invalidArgument(problem)
  return { scope, stream }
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
