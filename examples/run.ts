/** `npm run example -- NAME [ARGUMENT...]`: runs an example in this process, so that it receives the signals. */
import { existsSync, globSync } from 'node:fs'
import { dirname, join } from 'node:path'

const [name = ''] = process.argv.splice(2, 1)
const names = globSync('*/run.ts', { cwd: import.meta.dirname })
  .map((path) => dirname(path))
  // An example with its own dependencies runs in its own folder.
  .filter((folder) => !existsSync(join(import.meta.dirname, folder, 'package.json')))
if (names.includes(name)) await import(`./${name}/run.ts`)
else {
  console.error(`Usage: npm run example NAME\nExamples: ${names.toSorted().join(', ')}`)
  process.exitCode = 2
}
