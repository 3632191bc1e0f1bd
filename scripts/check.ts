/** `npm run check`: checks types, lint, format and the rules in tidy.ts. */
import { type Job, runJobs } from './jobs.ts'

export const CHECKS: readonly Job[] = [
  { names: ['lint'], command: 'oxlint', args: ['--type-aware', '--deny-warnings'] },
  {
    names: ['types'],
    command: 'tsc',
    args: ['-p', '.', '--incremental', '--tsBuildInfoFile', '.cache/types.tsbuildinfo'],
  },
  { names: ['console types'], command: 'tsc', args: ['-p', 'packages/console'] },
  // Biome also runs its one rule that oxlint lacks: no assignment inside an argument or another expression.
  { names: ['format'], command: 'biome', args: ['check', '.'] },
  { names: ['tidy'], command: process.execPath, args: ['scripts/tidy.ts'] },
]

if (import.meta.main && (await runJobs(CHECKS)).results.some(({ passed }) => !passed)) process.exitCode = 1
