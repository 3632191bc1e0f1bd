/** `npm run check`: checks types, lint, format and the rules in tidy.ts. */
import { type Job, runJobs } from './jobs.ts'

export const CHECKS: readonly Job[] = [
  { name: 'lint', command: 'oxlint', args: ['--type-aware', '--deny-warnings'] },
  { name: 'types', command: 'tsc', args: ['-p', '.'] },
  { name: 'format', command: 'biome', args: ['format', '.'] },
  { name: 'tidy', command: process.execPath, args: ['scripts/tidy.ts'] },
]

if (import.meta.main && (await runJobs(CHECKS)).some(({ passed }) => !passed)) process.exitCode = 1
