/**
 * Builds the npm package in `dist/package/`: JavaScript for ES2022 as ES modules and CommonJS, type declarations, the command, and a manifest. Builds
 * the optional packages in `dist/optional/`. Only needed for publishing, since Node runs the sources directly.
 */
import { spawnSync } from 'node:child_process'
import { cpSync, globSync, mkdirSync, readFileSync, rmSync, writeFileSync } from 'node:fs'
import { dirname, isAbsolute, join, posix } from 'node:path'
import { build as rolldown } from 'rolldown'
import { buildConsole, CONSOLE } from './build-console.ts'
import { bundledLicences, licences } from './licences.ts'
import { inlineWorkers, shareWorkers, WORKERS } from './package/workers.ts'
import { webBundle } from './web-bundle.ts'

const ROOT = join(import.meta.dirname, '..')
const SOURCE = join(ROOT, 'packages/millrace')

/** The directory of the built package. */
export const PACKAGE: string = join(ROOT, 'dist/package')

/** Every other folder of `packages/`, except the console, is an optional package, `@millrace/FOLDER`, which the server loads on demand. */
export const OPTIONAL_PACKAGES: readonly { readonly folder: string; readonly built: string }[] = globSync(
  '*/package.json',
  { cwd: join(ROOT, 'packages') },
)
  .map(dirname)
  .filter((folder) => folder !== 'millrace' && folder !== 'console')
  .map((folder) => ({ folder, built: join(ROOT, 'dist/optional', folder) }))

/** Entry points. Everything that they import is published. */
const LIBRARIES = ['index', 'server/index', 'testing/index']
const SHIPPED = [...LIBRARIES, 'cli/main']
const WEB = 'web/index'
/** One JavaScript file per source file, before bundling. */
const COMPILED = join(ROOT, 'dist/compiled')

interface Manifest {
  readonly version: string
  readonly exports: Readonly<Record<string, string>>
  readonly [field: string]: unknown
}

export async function build(): Promise<void> {
  for (const directory of [PACKAGE, COMPILED, join(ROOT, 'dist/optional')])
    rmSync(directory, { recursive: true, force: true })
  mkdirSync(PACKAGE, { recursive: true })
  const config = {
    extends: '../tsconfig.json',
    compilerOptions: {
      noEmit: false,
      noEmitOnError: true,
      outDir: 'compiled',
      declarationDir: 'package/dist/cjs',
      rootDir: '../packages/millrace/src',
      declaration: true,
      sourceMap: false,
    },
    include: [],
    files: [...SHIPPED, ...WORKERS, WEB].map((name) => `../packages/millrace/src/${name}.ts`),
    exclude: [],
  }
  writeFileSync(join(ROOT, 'dist/tsconfig.json'), JSON.stringify(config, undefined, 2))
  run('node_modules/.bin/tsc', ['-p', 'dist/tsconfig.json'])
  // Generated code is already JavaScript.
  for (const file of globSync('src/**/gen/*.{js,d.ts}', { cwd: SOURCE })) {
    const target = file.replace(/^src/, file.endsWith('.js') ? COMPILED : join(PACKAGE, 'dist/cjs'))
    mkdirSync(dirname(target), { recursive: true })
    cpSync(join(SOURCE, file), target)
  }
  writeFileSync(join(PACKAGE, 'dist/cjs/package.json'), '{ "type": "commonjs" }\n')
  // tsc wraps the name of a computed import in a call, where bundlers do not see its annotations.
  const optional = join(COMPILED, 'base/node/optional-package.js')
  writeFileSync(
    optional,
    readFileSync(optional, 'utf8').replace(/import\(__rewrite\w+\(([^)]*)\)/, 'import($1'),
  )
  await inlineWorkers(COMPILED)
  await Promise.all([bundle('esm', SHIPPED, 'dist'), bundle('cjs', [...LIBRARIES, WEB], 'dist/cjs')])
  shareWorkers(join(PACKAGE, 'dist'))
  mkdirSync(join(PACKAGE, 'dist/web'))
  writeFileSync(join(PACKAGE, `dist/${WEB}.js`), await webBundle({ minify: false }))
  // The declarations are CommonJS, because an ES module can import those, but not the reverse.
  for (const name of [...LIBRARIES, WEB]) {
    const target = posix.relative(posix.dirname(name), `cjs/${name}.js`)
    writeFileSync(join(PACKAGE, `dist/${name}.d.ts`), `export * from "./${target}"\n`)
  }
  buildConsole()
  cpSync(CONSOLE, join(PACKAGE, 'dist/console'), { recursive: true })
  mkdirSync(join(PACKAGE, 'bin'))
  const command = readFileSync(join(SOURCE, 'bin/millrace.js'), 'utf8')
  writeFileSync(
    join(PACKAGE, 'bin/millrace.js'),
    command.replace('../src/cli/main.ts', '../dist/cli/main.js'),
  )
  for (const file of [
    'LICENSE',
    'CHANGELOG.md',
    'SECURITY.md',
    'docs/cli.md',
    'docs/errors.md',
    'docs/formats/envelopes.md',
    'docs/guide',
    'deploy/grafana-dashboard.json',
    'deploy/prometheus-alerts.yaml',
  ])
    cpSync(join(ROOT, file), join(PACKAGE, file), { recursive: true })
  for (const file of globSync('{README,CHANGELOG,SECURITY,docs/**/*}.md', { cwd: PACKAGE }).concat(
    'README.md',
  ))
    writeFileSync(join(PACKAGE, file), forUsers(readFileSync(join(ROOT, file), 'utf8')))
  writeFileSync(join(PACKAGE, 'LICENSES.md'), licences(ROOT, 'millrace') + bundledLicences(ROOT))
  writeFileSync(join(PACKAGE, 'package.json'), `${JSON.stringify(publishedManifest(), undefined, 2)}\n`)
  for (const { folder, built } of OPTIONAL_PACKAGES) await buildOptional(folder, built)
}

/** Only the server imports such a package, so it needs no declarations. Its files stay separate, for worker threads. */
async function buildOptional(folder: string, built: string): Promise<void> {
  const source = join(ROOT, 'packages', folder)
  const files = globSync('**/*.ts', { cwd: join(source, 'src'), exclude: ['**/*.test.ts'] })
  await rolldown({
    platform: 'node',
    input: Object.fromEntries(files.map((file) => [file.replace(/\.ts$/, ''), join(source, 'src', file)])),
    cwd: source,
    external: isPackage,
    output: { format: 'esm', dir: join(built, 'dist'), comments: false, minifyInternalExports: false },
  })
  cpSync(join(ROOT, 'LICENSE'), join(built, 'LICENSE'))
  cpSync(join(source, 'README.md'), join(built, 'README.md'))
  writeFileSync(join(built, 'LICENSES.md'), licences(ROOT, folder))
  // The interface between the two packages is internal, so their versions must be equal.
  const { version } = manifestOf(SOURCE)
  const manifest = {
    ...manifestOf(source),
    version,
    exports: { '.': './dist/index.js' },
    peerDependencies: { millrace: version },
    files: ['dist', 'LICENSES.md'],
  }
  writeFileSync(join(built, 'package.json'), `${JSON.stringify(manifest, undefined, 2)}\n`)
}

function manifestOf(directory: string): Manifest {
  return JSON.parse(readFileSync(join(directory, 'package.json'), 'utf8')) as Manifest
}

function isPackage(specifier: string): boolean {
  return !specifier.startsWith('.') && !isAbsolute(specifier)
}

/** Bundles, because hundreds of files load slowly and keep their comments in memory. Dynamic imports stay separate. */
async function bundle(format: 'esm' | 'cjs', entries: readonly string[], directory: string): Promise<void> {
  await rolldown({
    platform: 'node',
    input: Object.fromEntries(entries.map((name) => [name, join(COMPILED, `${name}.js`)])),
    cwd: COMPILED,
    // `millrace/web` contains its parser, which has no CommonJS build for Jest to load.
    external: (specifier) => isPackage(specifier) && specifier !== 'eventsource-parser',
    output: {
      format,
      dir: join(PACKAGE, directory),
      // Jest has no `import()` without a flag.
      dynamicImportInCjs: false,
      chunkFileNames: 'code/[name].js',
      // Annotations tell an application's bundler which imports to leave alone.
      comments: { annotation: true, jsdoc: false, legal: false },
      minifyInternalExports: false,
    },
  })
}

/** Removes the sections of a document that apply only to a checkout. Links to the connectors' sources become paths. */
function forUsers(text: string): string {
  return text
    .replaceAll(/^<!-- checkout -->$[\s\S]*?^<!-- \/checkout -->\n\n?/gm, '')
    .replaceAll(/\[[^\]]+\]\(\.\.\/\.\.\/(connectors\/[^)]+)\)/g, '`$1` in the source repository')
}

function publishedManifest(): object {
  const manifest = manifestOf(SOURCE)
  const exports = Object.entries(manifest.exports).map(([name, source]) => {
    if (!source.endsWith('.ts')) return [name, source]
    const base = source.replace('./src/', '').replace(/\.ts$/, '')
    const [esm, cjs] = [`./dist/${base}.js`, `./dist/cjs/${base}.js`]
    // With `module-sync`, Node's `require` gets the ES module too, so that a process never loads two copies.
    return [name, { 'module-sync': esm, require: cjs, default: esm }]
  })
  return {
    ...manifest,
    devDependencies: undefined,
    exports: Object.fromEntries(exports) as object,
    // For tools that ignore `exports`, such as TypeScript 5 with `"module": "commonjs"`.
    main: './dist/cjs/index.js',
    types: './dist/cjs/index.d.ts',
    typesVersions: {
      '*': {
        server: ['dist/cjs/server/index.d.ts'],
        testing: ['dist/cjs/testing/index.d.ts'],
        web: ['dist/cjs/web/index.d.ts'],
      },
    },
    files: ['bin', 'deploy', 'dist', 'docs', 'CHANGELOG.md', 'LICENSES.md', 'SECURITY.md'],
  }
}

function run(command: string, args: readonly string[]): void {
  const result = spawnSync(command, args, { cwd: ROOT, encoding: 'utf8' })
  if (result.error !== undefined) throw result.error
  if (result.status !== 0)
    throw new Error(`${command} ${args.join(' ')} failed:\n${result.stdout}${result.stderr}`)
}

if (import.meta.main) await build()
