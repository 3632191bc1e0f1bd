import { deepStrictEqual, doesNotMatch, match, ok, strictEqual } from 'node:assert/strict'
import { spawnSync } from 'node:child_process'
import { readFileSync } from 'node:fs'
import { join } from 'node:path'
import { test } from 'node:test'
import { simulate } from '../../testing/sim/simulate.ts'
import { slowTest } from '../size.ts'
import { PIPELINE_SEEDS, PIPELINE_TO_COVER, SEEDS, SPARE_SEEDS, TO_COVER } from './coverage.ts'
import { COMBINED_BUGS } from './planted-bugs.ts'
import { COMBINED, PIPELINE, playCombined, playPipeline } from './scenario.ts'

test('simulation: all features work together', async () => {
  const missing = new Set(TO_COVER)
  const play = async (seed: number): Promise<void> => {
    const { counts } = (await simulate(seed, playCombined, COMBINED)).value
    for (const what of counts.keys()) missing.delete(what)
  }
  for (const seed of SEEDS) await play(seed)
  for (const seed of SPARE_SEEDS) if (missing.size > 0) await play(seed)
  deepStrictEqual(
    [...missing],
    [],
    `No seed has covered: ${[...missing].join(', ')}. Run scripts/combined-seeds.ts`,
  )
})

test('simulation: a pipeline counts each reading of a punctual writer in every stage', async () => {
  const missing = new Set(PIPELINE_TO_COVER)
  for (const seed of PIPELINE_SEEDS) {
    const { counts } = (await simulate(seed, playPipeline, PIPELINE)).value
    for (const what of counts.keys()) missing.delete(what)
  }
  deepStrictEqual(
    [...missing],
    [],
    `No seed has covered: ${[...missing].join(', ')}. Run scripts/combined-seeds.ts --pipeline`,
  )
})

test('simulation: the model and the ledger import nothing from the product', () => {
  for (const file of [
    'model.ts',
    'ledger.ts',
    'calls.ts',
    'gaps.ts',
    'positions.ts',
    'job-ids.ts',
    'write-results.ts',
    'windows.ts',
    'pipeline/ledger.ts',
  ])
    doesNotMatch(
      readFileSync(join(import.meta.dirname, file), 'utf8'),
      /from '(?!node:|\.\/(model|gaps|positions|job-ids)\.ts)/,
    )
})

test('simulation: each planted bug still applies to the source', () => {
  for (const [file, from] of Object.values(COMBINED_BUGS).flatMap(({ edits }) => edits))
    ok(
      readFileSync(join(import.meta.dirname, '../..', file), 'utf8').includes(from),
      `${file} no longer contains '${from}'. Update the planted bug`,
    )
})

slowTest('simulation: the combined scenario is deterministic', async () => {
  const play = async (): Promise<string> => (await simulate(8, playCombined, COMBINED)).traceHash
  strictEqual(await play(), await play())
})

for (const [name, { symptom, seed, scenario = 'combined' }] of Object.entries(COMBINED_BUGS))
  slowTest(`simulation: detects the planted bug '${name}'`, () => {
    const script = join(import.meta.dirname, '../../../scripts/sim.ts')
    const args = [
      '--import',
      import.meta.resolve('./planted-bugs.ts'),
      script,
      scenario,
      `--first=${seed}`,
      '--minutes=8',
    ]
    const env = { ...process.env, PLANTED_BUG: name }
    match(spawnSync(process.execPath, args, { env, encoding: 'utf8' }).stderr, symptom)
  })
