/** Installs and runs the program that uses Pravega's Python client. */
import { spawnSync } from 'node:child_process'
import { existsSync, readFileSync, rmSync, writeFileSync } from 'node:fs'
import { join } from 'node:path'
import { Child, type ChildOptions } from './child.ts'

const PROJECT = join(import.meta.dirname, 'python')
/** Git ignores every directory named `target`. */
const ENVIRONMENT = join(PROJECT, 'target/venv')
/** Pravega publishes wheels only for these versions. */
const VERSIONS = ['3.11', '3.10', '3.9', '3.8', '3.7']
const INSTALL_MS_MAX = 300_000

function findPython(): string | undefined {
  return VERSIONS.map((version) => `python${version}`).find(
    (name) => spawnSync(name, ['-c', 'import venv, ensurepip'], { stdio: 'ignore' }).status === 0,
  )
}

/** Installs the client unless it is up to date. Exits with status 2 if that fails. */
export async function needPython(): Promise<void> {
  const wanted = readFileSync(join(PROJECT, 'requirements.txt'), 'utf8')
  const installed = join(ENVIRONMENT, 'installed')
  if (existsSync(installed) && readFileSync(installed, 'utf8') === wanted) return
  const python = findPython()
  if (python === undefined)
    fail(`None of ${VERSIONS.map((version) => `python${version}`).join(', ')} is on the PATH, with venv`)
  console.log("installing Pravega's Python client")
  rmSync(ENVIRONMENT, { recursive: true, force: true })
  const run = (command: string, args: readonly string[]): Promise<void> =>
    new Child({ name: command, command, args, cwd: PROJECT }).finish(INSTALL_MS_MAX)
  try {
    await run(python, ['-m', 'venv', ENVIRONMENT])
    const pip = ['-m', 'pip', 'install', '-q', '--only-binary', ':all:', '-r', 'requirements.txt']
    await run(join(ENVIRONMENT, 'bin/python'), pip)
    await run(join(ENVIRONMENT, 'bin/python'), ['-c', 'import pravega_client'])
  } catch (error) {
    fail((error as Error).message)
  }
  writeFileSync(installed, wanted)
}

function fail(reason: string): never {
  console.error(`${reason}
Pravega's Python client needs Python 3.7 to 3.11 on x86-64 Linux with glibc 2.35 or newer, as in Debian 12 and Ubuntu 22.04.
Debian 12 has python3.11 and python3.11-venv; elsewhere, 'uv python install 3.11' or pyenv installs one.`)
  process.exit(2)
}

export function startPython(controller: string, options: Pick<ChildOptions, 'onLine' | 'env'>): Child {
  return new Child({
    name: 'peer.py',
    command: join(ENVIRONMENT, 'bin/python'),
    args: [join(PROJECT, 'peer.py'), controller],
    ...options,
  })
}
