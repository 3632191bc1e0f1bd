/** Directories for servers and benchmarks. They are inside the checkout, since /tmp is often in memory, where a sync does nothing. */
import { mkdirSync, mkdtempSync, rmSync } from 'node:fs'
import { join } from 'node:path'

export const ROOT: string = join(import.meta.dirname, '../..')
export const CACHE: string = join(ROOT, '.cache')

const made = new Set<string>()

process.once('exit', () => {
  for (const directory of made) rmSync(directory, { recursive: true, force: true })
})

/** Creates a directory, which is removed at the latest when this process ends. */
export function makeDirectory(purpose: string, parent: string = CACHE): string {
  mkdirSync(parent, { recursive: true })
  const directory = mkdtempSync(join(parent, `${purpose}-`))
  made.add(directory)
  return directory
}

/** Creates a directory that is removed at the end of a block with `using`. */
export function temporaryDirectory(purpose: string): Disposable & { readonly path: string } {
  const path = makeDirectory(purpose)
  return { path, [Symbol.dispose]: () => removeDirectory(path) }
}

export function removeDirectory(directory: string): void {
  rmSync(directory, { recursive: true, force: true })
  made.delete(directory)
}
