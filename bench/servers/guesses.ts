/** Somebody who guesses passwords while a server is measured. */
import { connectController } from '../../packages/millrace/src/client/wire/controller-client.ts'
import { withCredentials } from '../../packages/millrace/src/client/wire/credentials.ts'

const PER_SECOND = 100
const PATIENCE_MS = 1000

/** Tries a new password a hundred times a second, until the returned function is called. That rejects unless the server has refused some. */
export async function guessPasswords(uri: string, user: string): Promise<() => Promise<void>> {
  const controller = await connectController({ uri })
  let guesses = 0
  let refused = 0
  const timer = setInterval(() => {
    withCredentials(controller, { user, password: `guess ${guesses++}` })
      .checkScopeExists({ scope: 'bench' }, { signal: AbortSignal.timeout(PATIENCE_MS) })
      .catch((error: { code?: unknown }) => (refused += error.code === 'unauthenticated' ? 1 : 0))
  }, 1000 / PER_SECOND)
  return async () => {
    clearInterval(timer)
    await controller.close()
    if (refused === 0) throw new Error(`None of ${guesses} wrong passwords was refused`)
  }
}
