/** Checks the files of the installed package: which there are, their sizes, and the links between its documents. */
import { isAscii } from 'node:buffer'
import { globSync, readFileSync, statSync } from 'node:fs'
import { join } from 'node:path'
import { deadLinks } from '../links.ts'

/** A little more than the package has, unpacked. It must stay below 8 MB. */
const BYTES_MAX = 7_850_000
const TYPE_BYTES_MAX = 270_000

/** Files that must not be published. With the last, the package would take itself for a checkout. */
const UNPUBLISHED = /\.test\.|\/test-support\/|(?<!\.d)\.ts$|millrace-sources/
const REQUIRED = [
  'README.md',
  'LICENSE',
  'package.json',
  'bin/millrace.js',
  'dist/LICENSES.md',
  'dist/index.js',
  'dist/index.d.ts',
  'dist/testing/index.js',
  'dist/web/index.js',
  'dist/console/index.html.gz',
]
/** Only these parts of a document may link to what the package lacks: sections on a checkout, screenshots, and the connectors' sources. */
const ABOUT_CHECKOUT =
  /^<!-- checkout -->$[^]*?^<!-- \/checkout -->$|^!\[.*\.png\)$|\]\(\.\.\/\.\.\/connectors\//gm

export function checkContents(installed: string): void {
  const paths = globSync('**', { cwd: installed, exclude: ['node_modules'] }).filter((path) =>
    statSync(join(installed, path)).isFile(),
  )
  const bytesOf = (some: readonly string[]): number =>
    some.reduce((sum, path) => sum + statSync(join(installed, path)).size, 0)
  const surplus = paths.filter((path) => UNPUBLISHED.test(path))
  if (surplus.length > 0)
    throw new Error(`The package contains files that must not be published: ${surplus.join(', ')}`)
  for (const path of REQUIRED) if (!paths.includes(path)) throw new Error(`The package lacks ${path}`)
  const documents = paths.filter((path) => path.endsWith('.md'))
  const dead = deadLinks(installed, documents, ABOUT_CHECKOUT)
  if (dead.length > 0) throw new Error(`The package has broken links: ${dead.join(', ')}`)
  const bytes = bytesOf(paths)
  if (bytes > BYTES_MAX) throw new Error(`The package has ${bytes} bytes unpacked, and may have ${BYTES_MAX}`)
  const typeBytes = bytesOf(paths.filter((path) => /^dist\/(?!optional\/).*\.d\.ts$/.test(path)))
  if (typeBytes > TYPE_BYTES_MAX)
    throw new Error(`The declarations have ${typeBytes} bytes. Does a public type name an internal one?`)
  const wide = paths.filter(
    (path) => path.startsWith('dist/code/') && !isAscii(readFileSync(join(installed, path))),
  )
  if (wide.length > 0) throw new Error(`V8 would keep two bytes for each character of ${wide.join(', ')}`)
  console.log(`ok   packed: ${paths.length} files, ${(bytes / 1e6).toFixed(2)} MB unpacked`)
}
