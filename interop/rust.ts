/** Builds and runs the program that uses Pravega's Rust client. */
import { spawnSync } from 'node:child_process'
import { existsSync } from 'node:fs'
import { join } from 'node:path'
import { Child, type ChildOptions } from '../scripts/harness/child.ts'

const PROJECT = join(import.meta.dirname, 'rust')
const PROGRAM = join(PROJECT, 'target/debug/interop')
const BUILD_MS_MAX = 3_600_000

/** Compiles what has changed. Exits with status 2 if cargo is missing. */
export async function needRust(): Promise<void> {
  if (spawnSync('cargo', ['--version'], { stdio: 'ignore' }).status !== 0) {
    console.error(
      'cargo: not found on the PATH. Rust 1.100 or newer is needed, for example from https://rustup.rs.',
    )
    process.exit(2)
  }
  if (!existsSync(PROGRAM)) console.log("building Pravega's Rust client, which takes some minutes")
  const args = ['build', '--quiet', '--locked']
  await new Child({ name: 'cargo', command: 'cargo', args, cwd: PROJECT }).finish(BUILD_MS_MAX)
}

export function startRust(controller: string, options: Pick<ChildOptions, 'onLine' | 'env'>): Child {
  return new Child({ name: 'the Rust program', command: PROGRAM, args: [controller], ...options })
}
