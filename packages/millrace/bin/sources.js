/** Loads the command from a checkout. The package has src/cli/code-cache.ts instead. */
import { mkdirSync } from 'node:fs'
import { enableCompileCache } from 'node:module'
import { userInfo } from 'node:os'
import { join } from 'node:path'

// Halves the time to start. The code is kept in the home of the user who runs this, and is closed to others: in a shared directory they
// could leave code of their own. `userInfo` finds that home under sudo, too. Without a home, nothing is kept.
try {
  const directory = join(userInfo().homedir, '.cache/millrace')
  mkdirSync(directory, { recursive: true, mode: 0o700 })
  enableCompileCache(directory)
} catch {
  // It starts more slowly.
}

export const { main } = await import('../src/cli/main.ts')
