/**
 * Runs the snippets of the README and the guide. The `ts` blocks of a page form one program, which must print the page's
 * `text` blocks. Its `sh` blocks form one shell script. Each `ts no-run` block is only type-checked, on its own.
 */
import { deepStrictEqual, strictEqual } from 'node:assert/strict'
import { execFile, spawnSync } from 'node:child_process'
import { globSync, mkdirSync, mkdtempSync, readFileSync, rmSync, writeFileSync } from 'node:fs'
import { basename, join } from 'node:path'
import { after, test } from 'node:test'
import { promisify } from 'node:util'
import { deadLinks } from './links.ts'

const ROOT = join(import.meta.dirname, '..')
const PAGES = ['README.md', ...globSync('docs/guide/*.md', { cwd: ROOT }).toSorted()]

// Inside the checkout, where `import 'millrace'` finds the package.
mkdirSync(join(ROOT, 'dist'), { recursive: true })
const directory = mkdtempSync(join(ROOT, 'dist/guide-'))
after(() => rmSync(directory, { recursive: true }))

function blocksOf(page: string, language: string): string[] {
  const text = readFileSync(join(ROOT, page), 'utf8')
  return [...text.matchAll(/^```(.*)\n([\s\S]*?)^```$/gm)].flatMap(([, kind, block]) =>
    kind === language ? [block ?? ''] : [],
  )
}

/** Writes a snippet to a module of its own, and returns the path. */
function saveModule(page: string, suffix: string, source: string): string {
  const file = join(directory, `${page.replaceAll('/', '-')}.${suffix}.ts`)
  writeFileSync(file, source)
  return file
}

const programs = PAGES.flatMap((page) => {
  const source = blocksOf(page, 'ts').join('\n')
  return source === '' ? [] : [{ page, file: saveModule(page, 'program', source) }]
})

const fragments = PAGES.flatMap((page) =>
  blocksOf(page, 'ts no-run').map((source, index) => saveModule(page, String(index), `${source}export {}\n`)),
)

/** Masks the seed and the timeline of a `crashTest` failure, which shift with any change to the client or the server. */
function masked(output: string): string {
  return output
    .replaceAll(/(?:^ *\d+\.\d ms {2}.*\n)+/gm, '<timeline>\n')
    .replaceAll(/(?<=seed:? )\d+/g, '<seed>')
}

for (const { page, file } of programs)
  test(`docs: the program in ${page} prints the quoted output`, async () => {
    const cwd = mkdtempSync(join(directory, 'run-'))
    const { stdout, stderr } = await promisify(execFile)(process.execPath, [file], { cwd, timeout: 300_000 })
    deepStrictEqual([masked(stdout), stderr], [masked(blocksOf(page, 'text').join('')), ''])
  })

/** Runs `serve` in the background, after stopping the previous server. */
const SHELL = `set -euo pipefail
npx() {
  [ "$1" = millrace ] && shift
  if [ "$1" != serve ]; then node "$MILLRACE" "$@"; return; fi
  stop
  rm -f ready
  node "$MILLRACE" "$@" --json > ready 2> log & server=$!
  until grep -qs '"ready"' ready; do kill -0 $server; sleep 0.1; done
}
stop() { [ -z "\${server-}" ] || { kill $server; wait $server || true; }; }
trap stop EXIT
`

for (const page of PAGES) {
  const commands = blocksOf(page, 'sh').join('')
  if (commands === '') continue
  test(`docs: the commands in ${page} succeed, except those marked as refused`, async () => {
    const cwd = mkdtempSync(join(directory, 'run-'))
    const port = 30_000 + (process.pid % 20_000)
    const env = {
      ...process.env,
      MILLRACE: join(ROOT, 'packages/millrace/bin/millrace.js'),
      MILLRACE_CONTROLLER_PORT: String(port),
      MILLRACE_SEGMENT_STORE_PORT: '0',
      MILLRACE_SERVER: `tcp://127.0.0.1:${port}`,
      XDG_CONFIG_HOME: cwd,
    }
    const script =
      SHELL +
      commands
        .replaceAll(':9090', `:${port}`)
        .replaceAll('--http-port 10080', '--http-port 0')
        .replace(/^(.*\S) +# refused.*$/gm, 'if $1; then echo "allowed: $1"; exit 1; fi')
    const shell = promisify(execFile)('bash', ['-c', script], { cwd, env, timeout: 300_000 })
    const outcome = await shell.catch((error: { stdout: string; stderr: string }) => error)
    strictEqual(outcome instanceof Error ? `${outcome.stdout}${outcome.stderr}` : '', '')
  })
}

test('docs: the TypeScript snippets compile', () => {
  const config = {
    extends: '../../tsconfig.json',
    compilerOptions: { noUnusedLocals: false },
    include: [],
    files: [...programs.map(({ file }) => file), ...fragments].map((file) => basename(file)),
  }
  writeFileSync(join(directory, 'tsconfig.json'), JSON.stringify(config))
  const { stdout } = spawnSync('tsc', ['-p', directory], { cwd: ROOT, encoding: 'utf8' })
  strictEqual(stdout, '')
})

test('docs: no link is dead', () => {
  deepStrictEqual(deadLinks(ROOT, ['*.md', 'docs/**/*.md', 'examples/**/*.md', 'bench/*.md']), [])
})
