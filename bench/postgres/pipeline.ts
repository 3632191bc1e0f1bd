/** A light pipeline of two stages: `process()` enriches orders, and `windows()` totals them. */
import { fail } from 'node:assert/strict'
import { setTimeout as sleep } from 'node:timers/promises'
import type { Store } from '../../src/index.ts'
import { until } from '../../scripts/harness/wait.ts'

const INTERVAL_MS = 25
const SHOPS = 10

interface Order {
  readonly shop: string
  readonly cents: number
  readonly sentMs: number
  readonly note: string
}

export interface Pipeline extends AsyncDisposable {
  /** Resolves with the time from each write until its output was read. */
  write(seconds: number): Promise<number[]>
}

export async function startPipeline(store: Store): Promise<Pipeline> {
  const orders = store.stream<Order>('bench/orders', { key: ({ shop }) => shop })
  const enriched = store.stream<Order>('bench/enriched', { key: ({ shop }) => shop })
  const totals = store.stream<number>('bench/totals')
  for (const stream of [orders, enriched, totals]) await stream.create()
  const stopping = new AbortController()
  const { signal } = stopping
  const delays: number[] = []
  const readOutputs = async (): Promise<void> => {
    for await (const { value } of enriched.read({ signal })) delays.push(performance.now() - value.sentMs)
  }
  const stages = [
    orders.group('enrich').process(({ value }, step) => step.write(enriched, value), { signal }),
    enriched.group('total').windows({
      sizeMs: 1000,
      graceMs: 1000,
      initial: 0,
      add: (cents, { value }) => cents + value.cents,
      onClose: ({ key, value }, step) => step.write(totals, value, { key }),
      onUncounted: (_event, _step, reason) => fail(`An order is ${reason}`),
      signal,
    }),
    readOutputs(),
  ].map((stage) =>
    stage.catch((error: unknown) => {
      if (!signal.aborted) throw error
    }),
  )
  return {
    async write(seconds) {
      const startMs = performance.now()
      const writes: Promise<void>[] = []
      for (let nth = 0; nth * INTERVAL_MS < 1000 * seconds; nth++) {
        await sleep(Math.max(0, startMs + nth * INTERVAL_MS - performance.now()))
        const note = 'Leave the parcel with the neighbours if nobody is in'
        writes.push(
          orders.write({ shop: `shop-${nth % SHOPS}`, cents: nth, sentMs: performance.now(), note }),
        )
      }
      await Promise.all(writes)
      await until('all outputs are read', async () => delays.length === writes.length)
      return delays.splice(0)
    },
    async [Symbol.asyncDispose]() {
      stopping.abort()
      await Promise.all(stages)
    },
  }
}
