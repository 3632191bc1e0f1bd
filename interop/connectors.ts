/**
 * `npm run test:connectors [-- SUITE...] [--smoke]`: builds the connectors, and tests their shaded jars against a real
 * server, on the newest and the oldest supported version of each engine. `--smoke` runs one scenario of each suite, on
 * the newest version.
 */
import { spawnSync } from 'node:child_process'
import { join } from 'node:path'
import { needMaven } from '../scripts/harness/java.ts'
import { needCondaTree } from '../scripts/harness/programs.ts'

const PROJECT = join(import.meta.dirname, '../connectors')
/** The modules in connectors/tests. */
const SUITES = ['core', 'flink', 'spark', 'beam', 'hadoop']
/** The suites whose engine the Maven profile `oldest` changes. */
const WITH_OLDEST = ['flink', 'spark', 'hadoop']
const RUN_MS_MAX = 3_600_000

/** Returns whether Maven succeeded. */
function maven(suites: readonly string[], ...args: string[]): boolean {
  const projects = ['--projects', suites.map((suite) => `tests/${suite}`).join(','), '--also-make']
  const all = ['--batch-mode', '--no-transfer-progress', '--fail-at-end', ...projects, ...args]
  console.log(`\n$ mvn ${all.join(' ')}`)
  const env = { MAVEN_OPTS: '-XX:TieredStopAtLevel=1', ...process.env, MILLRACE_NODE: process.execPath }
  return spawnSync('mvn', all, { cwd: PROJECT, env, stdio: 'inherit', timeout: RUN_MS_MAX }).status === 0
}

/** The oldest engines do not run on Java 25. Returns the option that makes Maven run the tests on Java 17. */
async function oldJvm(): Promise<string> {
  return `-Djvm=${join(await needCondaTree('openjdk-17', ['openjdk=17']), 'lib/jvm/bin/java')}`
}

async function onAllVersions(suites: readonly string[], ...args: string[]): Promise<boolean> {
  const older = suites.filter((suite) => WITH_OLDEST.includes(suite))
  const newestPassed = maven(suites, ...args)
  const oldestPassed = older.length === 0 || maven(older, '-Poldest', await oldJvm(), ...args)
  return newestPassed && oldestPassed
}

/** Builds the tests, which downloads all versions of the engines into Maven's local repository. */
export async function needEngines(): Promise<void> {
  needMaven()
  if (!(await onAllVersions(SUITES, '--quiet', '-DskipTests', 'package')))
    throw new Error('Maven could not build connectors/')
}

async function main(args: readonly string[]): Promise<number> {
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
    : await onAllVersions(suites, 'package')
  if (!passed)
    console.error('\nFailed. The output of the tests is in the surefire-reports of connectors/tests/*/target')
  return passed ? 0 : 1
}

if (import.meta.main) process.exitCode = await main(process.argv.slice(2))
