import { ok, strictEqual } from 'node:assert/strict'
import { test } from 'node:test'
import { sleep } from '../../base/concurrency/waiting.ts'
import { embeddedStore } from '../../test-support/stores/embedded-store.ts'
import { simulate } from '../../testing/sim/simulate.ts'

const EVENTS = 400

interface Passed {
  /** The longest time from a write until its handler ran. */
  readonly longestMs: number
  readonly totalMs: number
  readonly steps: number
}

/** Without `intervalMs`, each event is written when the output of the one before has been read. */
async function pass(intervalMs: number | undefined, padding = '', callers = 1): Promise<Passed> {
  const passed = { longestMs: 0, totalMs: 0, steps: 0 }
  await simulate(1, async (world) => {
    const { host } = world.node('a')
    const { store, close } = await embeddedStore(host)
    const orders = store.stream<[number, string]>('shop/orders', { create: {} })
    const bills = store.stream<number>('shop/bills')
    await bills.create()
    const stop = new AbortController()
    const worker = orders.group('billing').process(
      ({ value: [sentMs] }, step) => {
        if (sentMs > 0) passed.longestMs = Math.max(passed.longestMs, world.nowMs - sentMs)
        step.write(bills, world.nowMs)
      },
      { signal: stop.signal },
    )
    const outputs = bills.read({ signal: stop.signal })[Symbol.asyncIterator]()
    const times = new Set<number>()
    const readOne = async (): Promise<void> => void times.add((await outputs.next()).value.value)
    await orders.write([0, ''])
    await readOne()
    const startMs = world.nowMs
    const writes: Promise<void>[] = []
    const call = async (): Promise<void> => {
      for (let nth = 0; nth < EVENTS; nth++) {
        if (callers > 1) await sleep(host.clock, world.random.integer(6))
        writes.push(orders.write([world.nowMs, padding]))
        await (intervalMs === undefined ? readOne() : sleep(host.clock, intervalMs))
      }
    }
    await Promise.all(Array.from({ length: callers }, call))
    passed.totalMs = world.nowMs - startMs
    await Promise.all(writes)
    if (intervalMs !== undefined) for (let nth = 0; nth < EVENTS; nth++) await readOne()
    passed.steps = times.size - 1
    await outputs.return?.()
    stop.abort()
    await worker
    await close()
  })
  return passed
}

test('process: a steady, light input shares its steps, and no event waits much more than 100 ms', async () => {
  const { steps, longestMs } = await pass(25)
  ok(steps < 130, `It took ${steps} steps`)
  ok(longestMs < 110, `An event waited ${longestMs} ms`)
})

test('process: events that are rare or large do not wait for others', async () => {
  for (const { steps, longestMs } of [await pass(100), await pass(50, 'x'.repeat(70_000))]) {
    strictEqual(steps, EVENTS)
    ok(longestMs < 40, `An event waited ${longestMs} ms`)
  }
})

test('process: callers that wait for each output are hardly slowed', async () => {
  for (const callers of [1, 4]) {
    const { totalMs } = await pass(undefined, '', callers)
    ok(totalMs < 30 * EVENTS, `${callers} took ${totalMs} ms`)
  }
})
