import { ok, strictEqual } from 'node:assert/strict'
import { test } from 'node:test'
import { range } from '../../test-support/harness/values.ts'
import { withBroker } from '../../test-support/kafka/sim-broker.ts'

test(
  'queue limits: workers are held to the read rate of their scope, and no lease runs while they wait',
  withBroker(async ({ store, world }) => {
    const [RATE, JOBS, BYTES] = [10_000, 100, 2000]
    const stream = store.stream<string>('default/jobs', { key: null, create: { partitions: 1 } })
    await stream.writeAll(range(0, JOBS).map(() => 'x'.repeat(BYTES)))
    await store.scope('default').update({ quota: { readBytesPerSecond: RATE } })
    const queue = stream.queue('work', { leaseMs: 100 })
    const startMs = world.nowMs
    let attempts = 0
    await queue.consume(({ attempt }) => (attempts += attempt), { concurrency: JOBS, until: 'tail' })
    const rate = (1000 * JOBS * BYTES) / (world.nowMs - startMs)
    ok(rate > 0.9 * RATE && rate < 1.1 * RATE, `${rate} B/s`)
    strictEqual(attempts, JOBS)
  }),
)
