import { deepStrictEqual, ok, strictEqual } from 'node:assert/strict'
import { test } from 'node:test'
import type { QueueOptions } from '../../../client/queue/types.ts'
import type { Store } from '../../../client/store.ts'
import { DEFAULT_QUEUE_POLICY, TICK_HEADER } from '../../../protocol/admin/queues.ts'
import { range } from '../../../test-support/harness/values.ts'
import { withBroker } from '../../../test-support/kafka/sim-broker.ts'
import { withoutLeases } from '../copies/image.ts'
import type { JobState } from '../job.ts'

const TIME = new Date('2026-01-01')

/** `A1` is a tick of the schedule `a`, and `a1` another job with that key. */
async function queueOf(store: Store, options: QueueOptions) {
  const stream = store.stream<string>('shop/jobs', { create: { metadata: true } })
  const queue = stream.queue('work', options)
  await queue.create()
  const write = async (values: string, schedule = 'shop/jobs'): Promise<void> => {
    const writes = values.split(' ').map((value) => {
      const tick = /^[A-Z]/.test(value)
        ? { time: TIME, headers: { [TICK_HEADER]: `${TIME.toISOString()} ${schedule}` } }
        : {}
      return stream.write(value, { key: value[0]!.toLowerCase(), ...tick })
    })
    await Promise.all(writes)
  }
  const drain = async (): Promise<string> => {
    const done: string[] = []
    await queue.consume(({ value }) => done.push(value), { until: 'tail' })
    return done.join(' ')
  }
  const take = async () => (await queue.receive({ waitMs: 0 }))[0]
  const left = async (): Promise<string> =>
    (await Array.fromAsync(queue.jobs(), ({ preview, status }) => `${JSON.parse(preview!)} ${status}`)).join()
  return { queue, write, drain, take, left }
}

const numbered = (prefix: string, count: number): string =>
  range(0, count)
    .map((nth) => `${prefix}${nth}`)
    .join(' ')

for (const ordered of [false, true]) {
  const kind = ordered ? 'an ordered queue' : 'a queue'

  test(
    `ticks: ${kind} runs only the latest of each schedule, and counts the others through a restart`,
    withBroker(async (broker) => {
      const { queue, write, drain } = await queueOf(broker.store, { ordered })
      await write('A1 B1 x1 A2 A3 B2 x2 A4')
      deepStrictEqual((await drain()).split(' ').toSorted(), ['A4', 'B2', 'x1', 'x2'])
      broker.machine.crash()
      await broker.start()
      const { skippedTicks, completed, waiting } = await queue.info()
      deepStrictEqual([skippedTicks, completed, waiting], [4, 4, 0])
    }),
  )

  test(
    `ticks: in ${kind}, the latest runs at the turn of the first, ahead of a backlog`,
    withBroker(async ({ store }) => {
      const { write, take } = await queueOf(store, { ordered })
      await write(`x A1 ${numbered('y', 3000)} A2 ${numbered('z', 3000)} A3`)
      deepStrictEqual(
        [(await take())!.value, (await take())!.value, (await take())!.value],
        ['x', 'A3', 'y0'],
      )
    }),
  )

  test(
    `ticks: ${kind} skips no other job of their key${ordered ? ', and no tick passes one' : ''}`,
    withBroker(async ({ store }) => {
      const { write, take } = await queueOf(store, { ordered })
      await write('A1 A2 a3 A4 A5 a6')
      const done = []
      for (let job = await take(); job !== undefined; job = await take()) {
        done.push(job.value)
        await job.ack()
      }
      strictEqual(done.join(' '), ordered ? 'A2 a3 A5 a6' : 'A5 a3 a6')
    }),
  )

  test(
    `ticks: in ${kind}, a failed one holds nothing back, stays, and runs when it is retried`,
    withBroker(async (broker) => {
      const { queue, write, drain, take, left } = await queueOf(broker.store, { ordered })
      await write('A1')
      await (await take())!.reject()
      for (const values of ['A2 a3', 'A4']) {
        await write(values)
        strictEqual(await drain(), values)
        broker.machine.crash()
        await broker.start()
      }
      strictEqual(await left(), 'A1 failed')
      await queue.retry()
      await write('A5')
      const retried = (await take())!
      await retried.retry({ error: 'Still down' })
      deepStrictEqual([retried.value, await drain(), await left()], ['A1', 'A5', 'A1 failed'])
      await queue.cancel('a')
      strictEqual(await left(), '')
    }),
  )

  for (const newer of ['before', 'after'])
    test(
      `ticks: in ${kind}, one that waits for a retry gives way to one that came ${newer} its failure`,
      withBroker(async ({ store }) => {
        const { queue, write, take, left } = await queueOf(store, { ordered })
        await write('A1 B1')
        const [failing, postponed] = [(await take())!, (await take())!]
        if (newer === 'before') {
          await write('x A2 B2')
          await (await take())!.ack()
        }
        await failing.retry({ delayMs: 600_000, error: 'The database is down' })
        await postponed.postpone({ delayMs: 600_000 })
        if (newer === 'after') await write('A2 B2')
        deepStrictEqual([(await take())!.value, (await take())!.value], ['A2', 'B2'])
        deepStrictEqual(
          [await left(), (await queue.info()).skippedTicks],
          ['A1 failed,A2 active,B2 active', 1],
        )
      }),
    )
}

test(
  'ticks: an ordered queue runs none beside a running one, and then the latest',
  withBroker(async ({ store }) => {
    const { write, take } = await queueOf(store, { ordered: true })
    await write('A1')
    const running = (await take())!
    await write('A2 A3')
    strictEqual(await take(), undefined)
    await running.ack()
    strictEqual((await take())!.value, 'A3')
  }),
)

test(
  'ticks: a backlog that never ends does not starve a schedule',
  withBroker(async ({ store }) => {
    const { queue, write } = await queueOf(store, {})
    const rounds: number[] = []
    for (let round = 0; round < 40; round++) {
      await write(`A${round} ${numbered('x', 50)}`)
      for (const job of round < 4 ? [] : await queue.receive({ limit: 51 })) {
        if (job.key === 'a') rounds.push(round - Number(job.value.slice(1)))
        await job.ack()
      }
    }
    ok(rounds.length >= 7, `${rounds.length} ticks have run`)
    deepStrictEqual(new Set(rounds), new Set([0]))
  }),
)

test(
  "ticks: with until: 'tail', none from beyond the tail replaces an earlier one",
  withBroker(async ({ store }) => {
    const { queue, write } = await queueOf(store, { attempts: 1 })
    await write('x A1')
    const done: string[] = []
    await queue.consume(({ value }) => done.push(value) === 1 && write('A2'), { until: 'tail' })
    deepStrictEqual(done, ['x', 'A1'])
  }),
)

test(
  'ticks: a queue on their dead letters skips none',
  withBroker(async ({ store }) => {
    const { queue, write } = await queueOf(store, { deadLetter: 'shop/dead' })
    for (const value of ['A1', 'A2']) {
      await write(value)
      await queue.consume(({ reject }) => reject(), { until: 'tail' })
    }
    const letters: unknown[] = []
    await store
      .stream('shop/dead')
      .queue('alerting')
      .consume(({ value }) => letters.push(value), { until: 'tail' })
    deepStrictEqual(letters, ['A1', 'A2'])
  }),
)

test(
  'ticks: neither events that inherit their header nor those of another schedule are skipped',
  withBroker(async ({ store }) => {
    const { write, take, drain } = await queueOf(store, {})
    await write('A1')
    const tick = (await take())!
    await store.stream('shop/jobs').writeAll(['a2', 'a3'], { key: 'a', headers: tick.headers })
    await tick.ack()
    await write('A4', 'shop/alias')
    await write('A5')
    strictEqual(await drain(), 'a2 a3 A4 A5')
  }),
)

test(
  "ticks: the jobs that a step writes with a tick's time and headers are no ticks",
  withBroker(async ({ store }) => {
    const { write } = await queueOf(store, {})
    const invoices = store.stream<string>('shop/invoices', { create: { metadata: true } })
    await write('A1')
    await store
      .stream('shop/jobs')
      .group('fan-out')
      .process(
        ({ headers }, step) => {
          step.write(invoices, 'first', { key: 'a', headers })
          step.write(invoices, 'second', {
            key: 'a',
            headers: { before: TICK_HEADER, ...headers, after: '' },
          })
        },
        { until: 'tail' },
      )
    const done: unknown[] = []
    await invoices
      .queue('send')
      .consume(({ value, time, headers }) => done.push([value, time, { ...headers }]), { until: 'tail' })
    deepStrictEqual(done, [
      ['first', TIME, {}],
      ['second', TIME, { before: TICK_HEADER, after: '' }],
    ])
  }),
)

test(
  'ticks: one whose worker has died fails when the next one replaces it',
  withBroker(async ({ store, world }) => {
    const { write, take, left } = await queueOf(store, { ordered: true })
    await write('A1')
    await take()
    await world.sleep(60_000)
    await write('A2')
    await take()
    strictEqual(await left(), 'A1 failed,A2 active')
  }),
)

test(
  "ticks: a delivery is in the order of its offsets, as Kafka's share consumers need",
  withBroker(async ({ store }) => {
    const { queue, write } = await queueOf(store, {})
    await write('A1 x y z A2')
    strictEqual((await queue.receive({ limit: 2 })).map(({ value }) => value).join(), 'x,A2')
  }),
)

test(
  'ticks: the queue keeps a bounded part of a backlog while it looks for the latest',
  withBroker(async ({ store }) => {
    const { write, take } = await queueOf(store, {})
    await write('A1')
    await store.stream('shop/jobs').writeAll(range(0, 120_000))
    await write('A2')
    strictEqual((await take())!.value, 'A1')
  }),
)

test('ticks: one that runs during a promotion is a tick at the new site too', () => {
  const active: JobState = { status: 'active', attempt: 1, lease: 'one', tick: 7 }
  const [[, , state] = []] = withoutLeases([[0, 1, active]], DEFAULT_QUEUE_POLICY)
  deepStrictEqual([state?.status, state?.tick], ['waiting', 7])
})
