/** The data and the loops that Millrace and its baselines share. Each loop first warms up for half of its time. */
import { randomBytes } from 'node:crypto'
import { median } from '../activity.ts'

export const SMALL_BYTES = 100
export const EVENTS = { bytes: 1024, writers: 4, batch: 1000 } as const
export const JOBS: { concurrency: number; backlogPerSecond: number; value: string } = {
  concurrency: 50,
  backlogPerSecond: 5000,
  value: 'x'.repeat(98),
}

/** Too long for a compressor to find the repetition. */
const NOISE = randomBytes(2 ** 26)
let used = 0

export function nextBody(bytes: number): Buffer {
  if (used + bytes > NOISE.length) used = 0
  used += bytes
  return NOISE.subarray(used - bytes, used)
}

export async function medianMsOf(seconds: number, write: () => Promise<unknown>): Promise<number> {
  const run = async (ms: number): Promise<number> => {
    const times: number[] = []
    for (const endMs = performance.now() + ms; performance.now() < endMs; ) {
      const startMs = performance.now()
      await write()
      times.push(performance.now() - startMs)
    }
    return median(times)
  }
  await run(500 * seconds)
  return run(1000 * seconds)
}

/** Events a second. Each writer has one batch in flight. `writeBatch` resolves with its size when it is durable. */
export async function rateOf(
  seconds: number,
  writeBatch: (writer: number) => Promise<number>,
): Promise<number> {
  const run = async (ms: number): Promise<number> => {
    const startMs = performance.now()
    const counts = await Promise.all(
      Array.from({ length: EVENTS.writers }, async (_, writer) => {
        let count = 0
        while (performance.now() < startMs + ms) count += await writeBatch(writer)
        return count
      }),
    )
    return (1000 * counts.reduce((sum, count) => sum + count)) / (performance.now() - startMs)
  }
  await run(500 * seconds)
  return run(1000 * seconds)
}
