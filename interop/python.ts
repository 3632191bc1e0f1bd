/** Installs and runs the program that uses Pravega's Python client. */
import { execFileSync, spawnSync } from 'node:child_process'
import { join } from 'node:path'
import { Child, type ChildOptions } from '../scripts/harness/child.ts'
import { needPythonPackages } from '../scripts/harness/programs.ts'

const PROJECT = join(import.meta.dirname, 'python')
const PYTHON = join(PROJECT, 'target/venv/bin/python')
/** Pravega publishes wheels only for these versions. */
const VERSIONS = ['3.11', '3.10', '3.9', '3.8', '3.7']

function findPython(): string | undefined {
  return VERSIONS.map((version) => `python${version}`).find(
    (name) => spawnSync(name, ['-c', 'import venv, ensurepip'], { stdio: 'ignore' }).status === 0,
  )
}

/** Installs the client unless it is up to date. Exits with status 2 if that fails. */
export async function needPython(): Promise<void> {
  const python = findPython()
  if (python === undefined)
    fail(`None of ${VERSIONS.map((version) => `python${version}`).join(', ')} is on the PATH, with venv`)
  try {
    await needPythonPackages(PROJECT, python)
    execFileSync(PYTHON, ['-c', 'import pravega_client'], { stdio: 'pipe' })
  } catch (error) {
    fail((error as Error).message)
  }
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
    command: PYTHON,
    args: [join(PROJECT, 'peer.py'), controller],
    ...options,
  })
}
