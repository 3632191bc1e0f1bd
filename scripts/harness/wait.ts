/** Waits for a condition in real time. */
import { setTimeout as sleep } from 'node:timers/promises'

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
