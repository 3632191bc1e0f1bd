/** Starts the other programs of the benchmarks. */
import { join } from 'node:path'
import { Child } from '../interop/child.ts'
import { ROOT } from './servers/directories.ts'
import { countCollections } from './servers/process-usage.ts'

const BUILD_MS_MAX = 300_000

/** Runs a script of this directory in a child process. */
export function ownProgram(file: string, args: readonly string[], onLine?: (line: string) => void): Child {
  return new Child({
    name: file,
    command: process.execPath,
    args: [countCollections(), join(import.meta.dirname, file), ...args],
    ...(onLine && { onLine }),
  })
}

/** Builds the npm package. Always rebuilds, since an existing build may not match the sources. */
export async function buildPackage(): Promise<void> {
  const args = [join(ROOT, 'scripts/build.ts')]
  await new Child({ name: 'the build', command: process.execPath, args, cwd: ROOT }).finish(BUILD_MS_MAX)
}
