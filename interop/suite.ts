/** Chooses and runs the cases of a suite. */
import { inspect } from 'node:util'

export interface Case {
  readonly name: string
  run(): Promise<void>
}

/** Makes cases from functions by name. `play` gives each function what it needs. */
export function casesOf<F>(named: Readonly<Record<string, F>>, play: (one: F) => Promise<void>): Case[] {
  return Object.entries(named).map(([name, one]) => ({ name, run: () => play(one) }))
}

/** Returns the cases whose names contain a pattern, or all if there is none. Exits with status 2 if a pattern matches no case. */
export function choose(cases: readonly Case[], patterns: readonly string[] = process.argv.slice(2)): Case[] {
  const unknown = patterns.find((pattern) => !cases.some(({ name }) => name.includes(pattern)))
  if (unknown !== undefined) {
    console.error(`No case matches '${unknown}'. The cases are:\n${cases.map(({ name }) => name).join('\n')}`)
    process.exit(2)
  }
  return cases.filter(({ name }) => patterns.length === 0 || patterns.some((one) => name.includes(one)))
}

/** Runs the cases, `atOnce` at a time, and prints a line for each. A failure sets the exit status to 1. */
export async function runSuite(cases: readonly Case[], atOnce = 1): Promise<void> {
  const waiting = [...cases]
  const work = async (): Promise<void> => {
    for (let next = waiting.shift(); next !== undefined; next = waiting.shift()) {
      const startedMs = performance.now()
      try {
        await next.run()
        console.log(`ok   ${next.name} (${((performance.now() - startedMs) / 1000).toFixed(1)} s)`)
      } catch (error) {
        console.log(`FAIL ${next.name}: ${describe(error)}`)
        process.exitCode = 1
      }
    }
  }
  await Promise.all(Array.from({ length: atOnce }, work))
}

/** If a case fails and its cleanup does too, `inspect` shows neither error. */
function describe(error: unknown): string {
  if (!(error instanceof SuppressedError)) return inspect(error)
  return `${describe(error.suppressed)}\nThen, while cleaning up: ${describe(error.error)}`
}
