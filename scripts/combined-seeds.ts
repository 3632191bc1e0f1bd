/**
 * `node scripts/combined-seeds.ts [SEED...]`: finds the lists of seeds for src/test-support/combined/coverage.ts. It plays the given seeds,
 * the listed ones, and then 1, 2, 3 and so on, until all is covered or `--minutes` have passed. A further call continues, because the
 * results stay in a file for each commit. The exit status is 1 while something is missing.
 * With `--pipeline`, it finds the seeds of the runs that have only a pipeline.
 */
import { execFileSync } from 'node:child_process'
import { appendFileSync, mkdirSync, readFileSync } from 'node:fs'
import { dirname, join } from 'node:path'
import { parseArgs } from 'node:util'
import * as coverage from '../src/test-support/combined/coverage.ts'
import { COMBINED, PIPELINE, playCombined, playPipeline } from '../src/test-support/combined/scenario.ts'
import { simulate } from '../src/testing/sim/simulate.ts'

interface Result {
  readonly seed: number
  readonly cpuMs: number
  readonly covered: readonly string[]
}

const { values, positionals } = parseArgs({
  allowPositionals: true,
  options: { minutes: { type: 'string', default: '10' }, pipeline: { type: 'boolean' } },
})
const { name, scenario, options, listed, toCover } = values.pipeline
  ? {
      name: 'pipeline',
      scenario: playPipeline,
      options: PIPELINE,
      listed: coverage.PIPELINE_SEEDS,
      toCover: coverage.PIPELINE_TO_COVER,
    }
  : {
      name: 'combined',
      scenario: playCombined,
      options: COMBINED,
      listed: [...coverage.SEEDS, ...coverage.SPARE_SEEDS],
      toCover: coverage.TO_COVER,
    }
const endMs = Number(values.minutes) * 60_000
const commit = execFileSync('git', ['rev-parse', '--short', 'HEAD'], { encoding: 'utf8' }).trim()
const file = join(import.meta.dirname, `../.cache/${name}-seeds-${commit}.ndjson`)
mkdirSync(dirname(file), { recursive: true })
const lines = readFileSync(file, { encoding: 'utf8', flag: 'a+' }).split('\n').slice(0, -1)
const results = lines.map((line) => JSON.parse(line) as Result)

for (const seed of positionals) await play(Number(seed))
for (const seed of candidates()) {
  if (uncovered(toCover, results).size === 0 || performance.now() > endMs) break
  await play(seed)
}
const chosen = cheapCover(toCover, results)
const isRare = (what: string): boolean => chosen.filter(({ covered }) => covered.includes(what)).length < 2
const others = results.filter((result) => !chosen.includes(result))
const spare = cheapCover(new Set([...toCover].filter(isRare)), others)
const missing = uncovered(toCover, results)
console.log(
  values.pipeline ? `PIPELINE_SEEDS: ${show(chosen)}` : `SEEDS: ${show(chosen)}\nSPARE_SEEDS: ${show(spare)}`,
)
console.log(`Missing: ${[...missing].join(', ') || 'nothing'}`)
process.exitCode = missing.size === 0 ? 0 : 1

function* candidates(): Generator<number> {
  yield* listed
  for (let seed = 1; ; seed++) yield seed
}

async function play(seed: number): Promise<void> {
  if (results.some((result) => result.seed === seed)) return
  const start = process.cpuUsage()
  const { counts } = (await simulate(seed, scenario, options)).value
  const result = { seed, cpuMs: process.cpuUsage(start).user / 1000, covered: [...counts.keys()] }
  results.push(result)
  appendFileSync(file, `${JSON.stringify(result)}\n`)
}

function uncovered(wanted: ReadonlySet<string>, by: readonly Result[]): Set<string> {
  return wanted.difference(new Set(by.flatMap(({ covered }) => covered)))
}

/** Leaves out each seed that the rest makes needless, the slowest first. */
function cheapCover(wanted: ReadonlySet<string>, all: readonly Result[]): readonly Result[] {
  const { size } = uncovered(wanted, all)
  let kept = all
  for (const result of all.toSorted((a, b) => b.cpuMs - a.cpuMs)) {
    const rest = kept.filter((other) => other !== result)
    if (uncovered(wanted, rest).size === size) kept = rest
  }
  return kept
}

function show(some: readonly Result[]): string {
  const seeds = some.map(({ seed }) => seed).toSorted((a, b) => a - b)
  const seconds = some.reduce((sum, { cpuMs }) => sum + cpuMs / 1000, 0)
  return `[${seeds.join(', ')}], ${Math.round(seconds)} s`
}
