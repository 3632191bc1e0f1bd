import { doesNotMatch, match, strictEqual } from 'node:assert/strict'
import { type SpawnSyncReturns, spawnSync } from 'node:child_process'
import { join } from 'node:path'
import { test } from 'node:test'

function npmTest(...args: string[]): SpawnSyncReturns<string> {
  // With the first variable, Node would take the command for a test file. The second belongs to an outer --coverage.
  const env = { ...process.env, NODE_TEST_CONTEXT: undefined, NODE_V8_COVERAGE: undefined }
  const script = join(import.meta.dirname, 'test.ts')
  return spawnSync(process.execPath, [script, ...args], { env, encoding: 'utf8', timeout: 60_000 })
}

test('test runner: --coverage lists the product files beside the tests, and no others', () => {
  const { status, stdout } = npmTest('--coverage', 'protocol/controller/rejection.test.ts')
  strictEqual(status, 0, stdout)
  match(stdout, / rejection\.ts +\| +\d/)
  doesNotMatch(stdout, /(\.test\.ts| base) +\|/)
})

test('test runner: --watch and --coverage refuse what they cannot do', () => {
  for (const [line, message] of Object.entries({
    '--watch': '--watch needs a PATH, such as broker/queues',
    '--watch --coverage base': '--watch cannot be combined with --coverage',
    '--coverage --record': '--coverage cannot be combined with --record',
  })) {
    const { status, stderr } = npmTest(...line.split(' '))
    strictEqual(`${status} ${stderr.split('\n')[0]}`, `2 ${message}`)
  }
})
