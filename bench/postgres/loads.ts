/** The data and the loops that Millrace and its baselines share. Each loop first warms up for half of its time. */
import { randomBytes, randomInt, randomUUID } from 'node:crypto'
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

/** An order of `EVENTS.bytes`. Its ids, amounts and products vary, and the names of its fields repeat. */
function makeOrder(): Buffer {
  const items = Array.from({ length: 8 }, () => ({
    product: `SKU-${randomInt(100_000)}`,
    category: ['books', 'garden', 'kitchen', 'toys'][randomInt(4)],
    quantity: randomInt(1, 10),
    price: { amount: randomInt(10_000) / 100, currency: 'EUR' },
  }))
  const order = { id: randomUUID(), customer: randomUUID(), placedAt: new Date(), status: 'paid', items }
  return Buffer.from(JSON.stringify(order).padEnd(EVENTS.bytes))
}

let orders: Buffer[] | undefined
let ordersUsed = 0

/** The bodies of the parts that write events. */
export const BODIES: Readonly<Record<'random' | 'json', () => Buffer>> = {
  random: () => nextBody(EVENTS.bytes),
  json: () => {
    orders ??= Array.from({ length: NOISE.length / EVENTS.bytes }, makeOrder)
    return orders[ordersUsed++ % orders.length]!
  },
}

export async function medianMsOf(seconds: number, write: () => Promise<unknown>): Promise<number> {
  const run = async (ms: number): Promise<number> => {
    const times: number[] = []
    for (const endMs = performance.now() + ms; performance.now() < endMs;) {
      const startMs = performance.now()
      await write()
      times.push(performance.now() - startMs)
    }
    return median(times)
  }
  await run(500 * seconds)
  return run(1000 * seconds)
}

export interface Written {
  /** Including those of the warm-up. */
  readonly events: number
  readonly perSecond: number
}

/**
 * Each writer has one batch in flight. `writeBatch` resolves with its size when it is durable. `settle` does the work that the
 * writes have left behind, and its time counts, so the rate can be sustained.
 */
export async function writeFor(
  seconds: number,
  writeBatch: (writer: number) => Promise<number>,
  settle: () => Promise<void> = async () => undefined,
): Promise<Written> {
  const run = async (ms: number): Promise<Written> => {
    const startMs = performance.now()
    const counts = await Promise.all(
      Array.from({ length: EVENTS.writers }, async (_, writer) => {
        let count = 0
        while (performance.now() < startMs + ms) count += await writeBatch(writer)
        return count
      }),
    )
    await settle()
    const events = counts.reduce((sum, count) => sum + count)
    return { events, perSecond: (1000 * events) / (performance.now() - startMs) }
  }
  const warmUp = await run(500 * seconds)
  const { events, perSecond } = await run(1000 * seconds)
  return { events: warmUp.events + events, perSecond }
}
