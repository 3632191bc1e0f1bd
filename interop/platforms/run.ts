/**
 * `node interop/platforms/run.ts [--wine] [CASE...]`: runs cases.ts on the packed library, with this Node or with Node for Windows
 * under Wine. If `TEST_TARBALL` names the tarball, it needs no `npm ci`.
 */
import { spawnSync } from 'node:child_process'
import { closeSync, cpSync, mkdtempSync, openSync, readFileSync, rmSync } from 'node:fs'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { parseArgs } from 'node:util'
import { endOnSignals } from '../../scripts/harness/child.ts'
import { installPacked } from '../../scripts/package/install.ts'
import { choose, runSuite } from '../suite.ts'
import { needWine } from './peers.ts'

const { values, positionals } = parseArgs({ options: { wine: { type: 'boolean' } }, allowPositionals: true })
const windows = values.wine ? await needWine() : undefined
const root = mkdtempSync(join(tmpdir(), 'millrace-platform-'))
const project = join(root, 'project')
/** Only Node 22 runs on Wine 8, and Millrace would refuse it. Its calls of the operating system are what the cases test. */
const CLAIM_NODE_26 =
  "--import=data:text/javascript,Object.defineProperty(process.versions,'node',{value:'26.0.0'})"
// Wine's directory has a link to `/`. Inside the checkout, the compiler would follow it.
const env = {
  ...process.env,
  WINEPREFIX: join(root, 'wine'),
  WINEDEBUG: '-all',
  LC_ALL: 'C.UTF-8',
  NODE_NO_WARNINGS: '1',
  ...(windows && { NODE_OPTIONS: CLAIM_NODE_26 }),
}
let runs = 0

/** Returns the output. It goes through a file, because Node under Wine cannot write to a pipe of Linux. */
function run(command: string, ...args: string[]): string {
  const path = join(root, `${++runs}.log`)
  const file = openSync(path, 'a+')
  const { status, error } = spawnSync(command, args, {
    cwd: project,
    env,
    stdio: [file, file, file],
    timeout: 300_000,
  })
  closeSync(file)
  const output = readFileSync(path, 'utf8').trim()
  if (status !== 0) throw new Error(`${args.join(' ')} ended with ${error?.message ?? status}:\n${output}`)
  return output
}

function node(...args: string[]): string {
  return windows === undefined ? run(process.execPath, ...args) : run(windows.wine, windows.node, ...args)
}

endOnSignals()
process.once('exit', () => {
  if (windows !== undefined) spawnSync(windows.wineserver, ['--kill'], { env })
  rmSync(root, { recursive: true, force: true, maxRetries: 10 })
})
await installPacked(project)
cpSync(join(import.meta.dirname, 'cases.ts'), join(project, 'cases.ts'))
if (windows !== undefined) run(windows.wine, 'winecfg', '-v', 'win10')
console.log(node('--print', '[process.platform, process.arch, process.version].join(" ")'))
const names = JSON.parse(node('cases.ts')) as string[]
await runSuite(
  choose(
    names.map((name) => ({ name, run: async () => void node('cases.ts', name) })),
    positionals,
  ),
)
