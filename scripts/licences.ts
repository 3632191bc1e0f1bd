/** Lists the runtime dependencies of Millrace and their licences. */
import { readFileSync } from 'node:fs'
import { join } from 'node:path'

interface Entry {
  readonly version: string
  readonly license?: string
  readonly dependencies?: Readonly<Record<string, string>>
  readonly devDependencies?: Readonly<Record<string, string>>
}

/** Permissive licences: they allow commercial use and modification. */
const FREE = new Set(['0BSD', 'Apache-2.0', 'BSD-2-Clause', 'BSD-3-Clause', 'ISC', 'MIT'])
/** The console's packages that are not part of its build. */
const TOOLS = /^(@types\/|vite$)/

/** Returns Markdown for a folder of `packages/`. Throws if a package has any other licence, or none. */
export function licences(root: string, folder: string): string {
  const rows = packagesOf(root, folder, ({ dependencies = {} }) => Object.keys(dependencies)).map(
    ({ name, version, license }) => `| ${name} | ${version} | ${license} |`,
  )
  return [
    '# Licences',
    '',
    'Millrace itself: Apache-2.0. These packages are installed with it, each with the text of its licence.',
    'The files `dist/cjs/code/*-program.js` contain copies of some of them, under the same licences.',
    '',
    '| package | version | licence |',
    '|---|---|---|',
    ...rows.toSorted(),
    '',
  ].join('\n')
}

/** The builds of the console and of `millrace/web` contain their libraries, so the package must contain their licences. */
export function bundledLicences(root: string): string {
  const packages = ['console', 'millrace'].flatMap((folder) =>
    packagesOf(root, folder, ({ devDependencies = {} }) =>
      Object.keys(devDependencies).filter((name) => !TOOLS.test(name)),
    ),
  )
  const sections = packages.map(
    ({ name, version, path }) =>
      `### ${name} ${version}\n\n\`\`\`text\n${readFileSync(join(root, path, 'LICENSE'), 'utf8').trim()}\n\`\`\`\n`,
  )
  return ['', '## Libraries in the console and in millrace/web', '', ...new Set(sections.toSorted())].join(
    '\n',
  )
}

/** The packages that `direct` names, and all that they depend on. */
function packagesOf(
  root: string,
  folder: string,
  direct: (entry: Entry) => readonly string[],
): { name: string; path: string; version: string; license: string }[] {
  const lock = JSON.parse(readFileSync(join(root, 'package-lock.json'), 'utf8')) as {
    packages: Readonly<Record<string, Entry>>
  }
  const found = new Map<string, Entry>()
  const add = (name: string, user: string): void => {
    const nested = `${user}/node_modules/${name}`
    const path = nested in lock.packages ? nested : `node_modules/${name}`
    const entry = lock.packages[path]
    if (entry === undefined) throw new Error(`package-lock.json does not have ${name}`)
    if (found.has(path)) return
    found.set(path, entry)
    for (const next of Object.keys(entry.dependencies ?? {})) add(next, path)
  }
  for (const name of direct(lock.packages[`packages/${folder}`]!)) add(name, `packages/${folder}`)
  return [...found].map(([path, { version, license = 'none' }]) => {
    const terms = license.replaceAll(/[()]/g, '').split(/ (?:OR|AND) /)
    if (!terms.every((term) => FREE.has(term))) throw new Error(`${path} has the licence ${license}`)
    return { name: path.split('node_modules/').at(-1)!, path, version, license }
  })
}
