/** Stream names as applications write them. */
import { parseScopedName, type ScopedName, type StreamName, userNameProblem } from '../../protocol/names.ts'
import { invalidArgument } from '../errors.ts'

const DEFAULT_SCOPE = 'default'

/** Throws `invalid-argument` unless the name is valid for a user stream. */
export function parseStreamName(name: string): StreamName {
  if (typeof name !== 'string') throw invalidArgument(`A stream name must be a string, not ${typeof name}`)
  const { scope, name: stream } = name.includes('/') ? split(name) : { scope: DEFAULT_SCOPE, name }
  const problem = userNameProblem('scope', scope) ?? userNameProblem('stream', stream)
  if (problem !== undefined) throw invalidArgument(problem)
  return { scope, stream }
}

function split(name: string): ScopedName {
  try {
    return parseScopedName(name)
  } catch (error) {
    throw invalidArgument(`Invalid stream name '${name.slice(0, 600)}': expected scope/stream`, error)
  }
}
