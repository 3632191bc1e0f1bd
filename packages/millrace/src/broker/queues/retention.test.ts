import { deepStrictEqual, match, rejects, strictEqual } from 'node:assert/strict'
import { test } from 'node:test'
import { toArray } from '../../base/concurrency/queues.ts'
import { NOT_BEFORE_HEADER } from '../../protocol/admin/queues.ts'
import { serveHttp } from '../../test-support/harness/http.ts'
import { valuesOf } from '../../test-support/harness/values.ts'
import { withBroker } from '../../test-support/kafka/sim-broker.ts'

const MINUTE_MS = 60_000
const TAIL = { until: 'tail' } as const
const limit = (minutes: number) => ({ retention: { ageMs: 1000, ageMsMax: minutes * MINUTE_MS } })

test(
  'delayed jobs: every kind of write refuses a date beyond ageMsMax, until that is raised',
  withBroker(async ({ store, server }) => {
    const stream = store.stream('jobs', { create: { metadata: true, ...limit(1) } })
    const late = { notBefore: new Date(server.host.clock.now() + 2 * MINUTE_MS) }
    const writes = [
      () => stream.write(1, late),
      () => stream.writeAll([2], late),
      async () => {
        await using transaction = await stream.transaction()
        await transaction.write(3, late)
        await transaction.commit()
      },
    ]
    for (const write of writes) await rejects(write, { code: 'invalid-argument', message: /ageMsMax/ })
    await stream.update(limit(3))
    for (const write of writes) await write()
    deepStrictEqual(await valuesOf(stream.read(TAIL)), [1, 2, 3])
  }),
)

test('delayed jobs: HTTP refuses a date beyond ageMsMax', async (t) => {
  const { call } = await serveHttp(t)
  await call('/api/streams/default/jobs', { method: 'PUT', json: { metadata: true, ...limit(2) } })
  for (const [minutes, status] of [
    [3, 400],
    [1, 200],
  ] as const) {
    const date = new Date(Date.now() + minutes * MINUTE_MS).toISOString()
    strictEqual(
      (await call(`/api/streams/default/jobs/events?notBefore=${date}`, { json: 1 })).status,
      status,
    )
  }
})

for (const cause of ['arrives anyway', 'meets a lowered limit'])
  test(
    `delayed jobs: a job beyond ageMsMax that ${cause} fails, and keeps its date when it is retried`,
    withBroker(async ({ store, server, world }) => {
      const stream = store.stream('jobs', {
        create: { metadata: true, ...limit(cause === 'arrives anyway' ? 2 : 9) },
      })
      const queue = stream.queue('work')
      const dateMs = Math.ceil(server.host.clock.now() + 3 * MINUTE_MS)
      await stream.write(1, { headers: { [NOT_BEFORE_HEADER]: `${dateMs}` } })
      await queue.receive({ waitMs: 0 })
      await stream.update(limit(2))
      await world.sleep(MINUTE_MS)
      await queue.receive({ waitMs: 0 })
      const [job] = await toArray(queue.jobs({ status: 'failed' }))
      match(job!.error!, /ageMsMax of 120000 ms/)
      await stream.update(limit(9))
      await queue.retry({ id: job!.id })
      const onTime: boolean[] = []
      await queue.consume(() => onTime.push(server.host.clock.now() >= dateMs), TAIL)
      deepStrictEqual(onTime, [true])
    }),
  )

const fail = (): never => {
  throw new Error('The handler fails')
}

for (const source of ['the server', 'a set'])
  test(
    `dead letters: they outlast the retention and expiry of ${source}`,
    withBroker(
      async ({ store, world }) => {
        if (source === 'a set')
          await store
            .set('all')
            .create({ prefix: 'dead', policy: { retention: { ageMs: 1000 } }, expireAfterMs: MINUTE_MS })
        else await store.stream('dead-queue').create({ metadata: true })
        const stream = store.stream('jobs')
        await stream.write(1)
        await stream.queue('work', { attempts: 1, deadLetter: 'dead-queue' }).consume(fail, TAIL)
        await stream.group('readers').consume(fail, { attempts: 1, deadLetter: 'dead-group', ...TAIL })
        await world.sleep(5 * MINUTE_MS)
        for (const name of ['dead-queue', 'dead-group'])
          deepStrictEqual(await valuesOf(store.stream(name).read(TAIL)), [1], name)
      },
      { retention: { ageMs: MINUTE_MS } },
    ),
  )

test(
  'dead letters: they are written while their scope is over its quota',
  withBroker(async ({ store, world }) => {
    const stream = store.stream('shop/jobs')
    const queue = stream.queue('work', { attempts: 1, deadLetter: 'shop/dead' })
    await queue.create()
    await stream.write('x'.repeat(5000))
    await store.scope('shop').update({ quota: { bytes: 1000, graceMs: 0 } })
    await world.sleep(MINUTE_MS)
    await rejects(stream.write(''), { code: 'quota-exceeded' })
    await queue.consume(fail, TAIL)
    strictEqual((await valuesOf(store.stream('shop/dead').read(TAIL))).length, 1)
  }),
)
