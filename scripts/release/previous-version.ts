/** The commit or tag against which upgrades and rollbacks are tested. */
import { readFileSync } from 'node:fs'
import { join } from 'node:path'
import { ROOT } from '../jobs.ts'

export const PREVIOUS_VERSION_FILE: string = join(ROOT, 'interop/crash/previous-version')

export function previousVersion(): string {
  return readFileSync(PREVIOUS_VERSION_FILE, 'utf8').trim()
}
