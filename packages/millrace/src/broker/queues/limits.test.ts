import { deepStrictEqual, match, ok, strictEqual } from 'node:assert/strict'
import { test } from 'node:test'
import { QUEUE_LIMITS } from '../../protocol/admin/queues.ts'
import { isServerFault } from '../../test-support/harness/events.ts'
import { range } from '../../test-support/harness/values.ts'
import { withBroker } from '../../test-support/kafka/sim-broker.ts'
import { slowTest } from '../../test-support/size.ts'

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

slowTest(
  'queue limits: a full queue reports a problem, and loses no job, also through a power cut',
  withBroker(async (broker) => {
    const { store, world, machine } = broker
    const stream = store.stream<number>('default/jobs', { key: String, create: { partitions: 1 } })
    const queue = stream.queue('work', { ordered: true })
    const ids = range(0, QUEUE_LIMITS.jobs + 10)
    const notBefore = new Date(machine.host.clock.now() + 600_000)
    await stream.writeAll(ids.slice(0, -5), { notBefore })
    await stream.writeAll(ids.slice(-5))
    deepStrictEqual(await queue.receive({ waitMs: 1000 }), [])
    await broker.restart()
    const { delayed, waiting, problems } = await queue.info()
    deepStrictEqual([delayed, waiting], [QUEUE_LIMITS.jobs + 5, 5])
    match(problems.join(), /reached its limit of 100000 jobs/)
    await world.sleep(600_000)
    // The problem also reaches the server's log.
    const faults = broker.events.splice(0).filter(isServerFault)
    ok(faults.length > 0)
    for (const { error } of faults) match(String(error), /reached its limit of 100000 jobs/)
    const done: number[] = []
    await queue.consume(({ value }) => done.push(value), { concurrency: 1000, until: 'tail' })
    deepStrictEqual(
      done.toSorted((a, b) => a - b),
      ids,
    )
    deepStrictEqual((await queue.info()).problems, [])
  }),
)
