/**
 * `npm run test:connectors [-- SUITE...] [--smoke]`: builds the connectors, and tests their shaded jars against a real
 * server, on the newest and the oldest supported version of each engine. `--smoke` runs one scenario of each suite, on
 * the newest version.
 */
import { spawnSync } from 'node:child_process'
import { join } from 'node:path'
import { needMaven } from '../scripts/harness/java.ts'

const PROJECT = join(import.meta.dirname, '../connectors')
/** The modules in connectors/tests. */
const SUITES = ['core', 'flink', 'spark', 'beam', 'hadoop']
/** The suites whose engine the Maven profile `oldest` changes. */
const WITH_OLDEST = ['flink', 'spark']
const RUN_MS_MAX = 3_600_000

/** Returns whether Maven succeeded. */
function maven(suites: readonly string[], ...args: string[]): boolean {
  if (suites.length === 0) return true
  const projects = ['--projects', suites.map((suite) => `tests/${suite}`).join(','), '--also-make']
  const all = ['--batch-mode', '--no-transfer-progress', '--fail-at-end', ...projects, ...args]
  console.log(`\n$ mvn ${all.join(' ')}`)
  const env = { MAVEN_OPTS: '-XX:TieredStopAtLevel=1', ...process.env, MILLRACE_NODE: process.execPath }
  return spawnSync('mvn', all, { cwd: PROJECT, env, stdio: 'inherit', timeout: RUN_MS_MAX }).status === 0
}

function onAllVersions(suites: readonly string[], ...args: string[]): boolean {
  const older = suites.filter((suite) => WITH_OLDEST.includes(suite))
  return [maven(suites, ...args), maven(older, '-Poldest', ...args)].every((passed) => passed)
}

/** Builds the tests, which downloads all versions of the engines into Maven's local repository. */
export async function needEngines(): Promise<void> {
  needMaven()
  if (!onAllVersions(SUITES, '--quiet', '-DskipTests', 'package'))
    throw new Error('Maven could not build connectors/')
}

function main(args: readonly string[]): number {
  const names = args.filter((arg) => arg !== '--smoke')
  if (!names.every((name) => SUITES.includes(name))) {
    console.error(`Usage: npm run test:connectors [-- ${SUITES.join('|')} ...] [--smoke]`)
    return 2
  }
  needMaven()
  const suites = names.length > 0 ? names : SUITES
  // Only the phase `package` makes the shaded jars.
  const passed = args.includes('--smoke')
    ? maven(suites, '-Psmoke', 'package')
    : onAllVersions(suites, 'package')
  if (!passed)
    console.error('\nFailed. The output of the tests is in the surefire-reports of connectors/tests/*/target')
  return passed ? 0 : 1
}

if (import.meta.main) process.exitCode = main(process.argv.slice(2))
