/**
 * `npm test [-- FILE...]`: runs the checks and every test file except `*.slow.test.ts`. With files or glob patterns, it
 * runs only those test files.
 */
import { globSync, statSync } from 'node:fs'
import { resolve } from 'node:path'
import { CHECKS } from './check.ts'
import { type Job, ROOT, runJobs } from './jobs.ts'

const PATTERNS = ['packages/*/src/**/*.test.ts', '{scripts,bench,examples}/**/*.test.ts']

/** Paths are relative to the repository. */
export function testFiles(): string[] {
  return globSync(PATTERNS, { cwd: ROOT, exclude: ['**/node_modules', '**/target'] }).toSorted()
}

/** Files that only `npm run test:full` runs. */
export function isSlow(file: string): boolean {
  return file.endsWith('.slow.test.ts')
}

async function main(patterns: readonly string[]): Promise<boolean> {
  const unmatched = patterns.find((pattern) => globSync(pattern, { cwd: ROOT }).length === 0)
  if (unmatched !== undefined) {
    console.error(`No file matches ${unmatched}`)
    return false
  }
  const isAll = patterns.length === 0
  const files = isAll ? testFiles().filter((file) => !isSlow(file)) : globSync([...patterns], { cwd: ROOT })
  const started = performance.now()
  const results = await runJobs([...(isAll ? CHECKS : []), ...largestFirst(files).map(testJob)])

  if (results.length > 10) {
    console.log('\nSlowest:')
    for (const { name, seconds } of results.toSorted((a, b) => b.seconds - a.seconds).slice(0, 5))
      console.log(`${seconds.toFixed(1).padStart(7)} s  ${name}`)
  }
  const failed = results.filter(({ passed }) => !passed)
  if (failed.length > 0) console.log(`\nFailed:\n${failed.map(({ name }) => `  ${name}`).join('\n')}`)
  const count = (what: string): number =>
    results.reduce(
      (sum, { output }) => sum + Number(RegExp(`^ℹ ${what} (\\d+)$`, 'm').exec(output)?.[1] ?? 0),
      0,
    )
  // A file that crashes, or a failed check, reports no failed test.
  const failures = Math.max(count('fail') + count('cancelled'), failed.length)
  console.log(`\n${files.length} files in ${((performance.now() - started) / 1000).toFixed(0)} s`)
  console.log(`${count('pass')} passed, ${failures} failed`)
  return failures === 0 && count('pass') > 0
}

/** File size is a rough guess at the duration. A long file that started last would leave the other cores idle. */
function largestFirst(files: readonly string[]): string[] {
  const sizes = new Map(files.map((file) => [file, statSync(resolve(ROOT, file)).size]))
  return files.toSorted((a, b) => sizes.get(b)! - sizes.get(a)!)
}

function testJob(file: string): Job {
  return {
    name: file,
    command: process.execPath,
    args: ['--import', './scripts/test-setup.ts', '--test-reporter=spec', file],
  }
}

if (import.meta.main && !(await main(process.argv.slice(2)))) process.exitCode = 1
