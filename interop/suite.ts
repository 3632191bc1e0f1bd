/** What all suites share: choosing and running cases, and waiting for a condition. */
import { setTimeout as sleep } from 'node:timers/promises'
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

export interface Patience {
  readonly everyMs?: number
  readonly timeoutMs?: number
}

/** Resolves when the condition holds. Rejects if it throws, or after the timeout. */
export async function until(
  what: string,
  holds: () => boolean | Promise<boolean>,
  { everyMs = 50, timeoutMs = 120_000 }: Patience = {},
): Promise<void> {
  for (const endMs = performance.now() + timeoutMs; !(await holds()); await sleep(everyMs))
    if (performance.now() > endMs) throw new Error(`Timed out after ${timeoutMs / 1000} s until ${what}`)
}

/** Repeats the action until it succeeds. After the timeout it rejects with the last error. */
export async function eventually<T>(
  action: () => Promise<T>,
  { everyMs = 250, timeoutMs = 60_000 }: Patience = {},
): Promise<T> {
  for (const endMs = performance.now() + timeoutMs; ; await sleep(everyMs))
    try {
      return await action()
    } catch (error) {
      if (performance.now() > endMs) throw error
    }
}
