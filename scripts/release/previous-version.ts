/** The commit or tag against which upgrades and rollbacks are tested. */
import { readFileSync } from 'node:fs'
import { join } from 'node:path'
import { ROOT } from '../jobs.ts'

export const PREVIOUS_VERSION_FILE: string = join(ROOT, 'interop/crash/previous-version')
export const NO_PREVIOUS_VERSION =
  'No release has frozen a format yet, so there is nothing to upgrade from. Write the commit of the first release candidate to interop/crash/previous-version'

/** Undefined while the file is empty. */
export function previousVersion(): string | undefined {
  return readFileSync(PREVIOUS_VERSION_FILE, 'utf8').trim() || undefined
}
