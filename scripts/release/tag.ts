/**
 * `npm run release:tag -- VERSION`: makes a release from a clean checkout. Sets the version everywhere, dates the `Unreleased`
 * section of CHANGELOG.md, builds the release, runs all tests, commits and tags. It does not push or publish.
 */
import { spawnSync } from 'node:child_process'
import { readFileSync, writeFileSync } from 'node:fs'
import { join } from 'node:path'
import { ROOT } from '../jobs.ts'
import { PREVIOUS_VERSION_FILE } from './previous-version.ts'
import { setVersion } from './versions.ts'

const CHANGELOG = join(ROOT, 'CHANGELOG.md')

function release(version: string): void {
  if (run('git', 'status', '--porcelain') !== '') throw new Error('Commit or stash your changes first')
  if (run('git', 'tag', '--list', `v${version}`) !== '') throw new Error(`v${version} exists already`)
  const changes = readFileSync(CHANGELOG, 'utf8')
  if (!/^## Unreleased\n\n\S/m.test(changes))
    throw new Error('CHANGELOG.md has nothing under `## Unreleased`')
  setVersion(ROOT, version)
  const date = new Date().toISOString().slice(0, 10)
  writeFileSync(CHANGELOG, changes.replace('## Unreleased', `## ${version}, ${date}`))
  for (const step of ['release:build', 'test', 'test -- --long', 'test:full'])
    run('npm', 'run', ...step.split(' '))
  // From now on, upgrades and downgrades are tested against this release.
  writeFileSync(PREVIOUS_VERSION_FILE, `v${version}\n`)
  run('git', 'commit', '--all', '--message', `Version ${version}`)
  run('git', 'tag', '--annotate', `v${version}`, '--message', `Version ${version}`)
  console.log(`To publish it: git push --atomic origin HEAD v${version}`)
}

/** Returns stdout. The output of tests is streamed instead, since they take many minutes. */
function run(command: string, ...args: readonly string[]): string {
  const isLong = command === 'npm' && args[0] === 'run'
  const { status, stdout } = spawnSync(command, args, {
    cwd: ROOT,
    encoding: 'utf8',
    stdio: ['ignore', isLong ? 'inherit' : 'pipe', 'inherit'],
  })
  if (status !== 0)
    throw new Error(`${command} ${args.join(' ')} failed. \`git checkout .\` undoes the version`)
  return stdout ?? ''
}

try {
  release(process.argv[2] ?? '')
} catch (error) {
  console.error(error instanceof Error ? error.message : error)
  process.exitCode = 1
}
