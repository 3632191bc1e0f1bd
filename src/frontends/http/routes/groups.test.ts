import { deepStrictEqual, notStrictEqual, ok, strictEqual } from 'node:assert/strict'
import { test, type TestContext } from 'node:test'
import { setTimeout as delay } from 'node:timers/promises'
import type { Lag } from '../../../client/group/lag.ts'
import type { Assignment, ResetPreview } from '../../../protocol/admin/resource-views.ts'
import type { Stream } from '../../../client/stream.ts'
import {
  answer,
  type HttpTestOptions,
  refusal,
  type ServedHttp,
  serveHttp,
} from '../../../test-support/harness/http.ts'
import { countSealed } from '../../../test-support/harness/windows.ts'
import { slowTest } from '../../../test-support/size.ts'

const GROUP = '/api/groups/shop/billing'
const DELETE = { method: 'DELETE' }

interface Batch {
  readonly events: readonly { value: unknown; pointer: string }[]
  readonly receipt?: string
  readonly ended: boolean
  readonly missed?: unknown
}

interface Served extends ServedHttp {
  readonly orders: Stream
  readonly poll: (json?: object, reader?: string) => Promise<Batch>
  readonly ack: (batch: Batch) => Promise<Response>
}

const valuesOf = ({ events }: Batch): unknown[] => events.map(({ value }) => value)

async function serveGroup(
  t: TestContext,
  values: readonly (string | number)[],
  options?: HttpTestOptions,
): Promise<Served> {
  const http = await serveHttp(t, options)
  const orders = http.store.stream('shop/orders', { key: null, create: {} })
  await orders.group('billing').create()
  await orders.writeAll(values)
  return {
    ...http,
    orders,
    poll: (json = {}, reader = 'one') => answer(http.call(`${GROUP}/readers/${reader}/poll`, { json })),
    ack: ({ receipt }) => http.call(`${GROUP}/readers/one/ack`, { json: { receipt } }),
  }
}

test('groups over HTTP: an event between two reads is no batch of its own', async (t) => {
  const { poll, ack } = await serveGroup(t, Array(1000).fill('x'.repeat(1000)))
  const sizes = []
  for (let count = 0; count < 1000; count += sizes.at(-1)!) {
    const batch = await poll({ limit: 500 })
    sizes.push(batch.events.length)
    await ack(batch)
  }
  ok(!sizes.slice(0, -1).includes(1), sizes.join())
})

test('groups over HTTP: create, describe, release and delete', async (t) => {
  const { call, orders } = await serveGroup(t, [1, 2, 3])
  const path = '/api/groups/shop/audit'
  const create = (json: object): Promise<Response> => call(path, { method: 'PUT', json })
  await refusal(create({ stream: 'none' }), 404)
  await refusal(call(`${path}/readers/one/poll`, { method: 'POST' }), 404)
  await answer(create({ stream: 'orders', from: 'tail', keeps: 'unreleased' }), 201)
  deepStrictEqual(await answer(create({ stream: 'orders' })), { group: 'shop/audit', created: false })
  strictEqual((await refusal(create({ stream: 'other' }), 409)).code, 'group-mismatch')
  await orders.write(4)
  const { streams, lag } = await answer<{ streams: string[]; lag: Lag }>(call(path))
  deepStrictEqual([streams, lag.events, lag.readers], [['shop/orders'], 1, []])
  await answer(call(`${path}/release`, { json: { before: 'tail' } }))
  await refusal(call(`${GROUP}/release`, { json: { before: 'tail' } }), 400)
  await answer(call(path, DELETE))
  strictEqual((await refusal(call(path), 404)).code, 'group-not-found')
})

test('groups over HTTP: a stream splits for a client that is slow for each event, but not for each batch', async (t) => {
  const { call, store } = await serveHttp(t)
  const done = new AbortController()
  const segmentsOf = async (name: string): Promise<number> =>
    (await store.stream(`shop/${name}`).info()).topology.segments.length
  const play = async (name: string, workMs: (events: number) => number): Promise<void> => {
    const stream = store.stream<number>(`shop/${name}`, { key: String })
    await stream.group(name).create()
    const write = async (): Promise<void> => {
      for (let n = 0; !done.signal.aborted; n += 2)
        await Promise.all([stream.writeAll([n, n + 1]), delay(40)])
    }
    const read = async (): Promise<void> => {
      for (let receipt: string | undefined; !done.signal.aborted;) {
        const json = { receipt, limit: name === 'slow' ? 5 : 500, waitMs: 100 }
        const batch = await answer<Batch>(call(`/api/groups/shop/${name}/readers/one/poll`, { json }))
        await delay(workMs(batch.events.length))
        receipt = batch.receipt
      }
    }
    await Promise.all([write(), read()])
  }
  for (const name of ['slow', 'bulk']) await store.stream(`shop/${name}`).create()
  const playing = Promise.all([play('slow', (events) => 50 * events), play('bulk', () => 200)])
  try {
    while ((await segmentsOf('slow')) === 1) await delay(200, undefined, t)
    // A pace of the other client would have been reported at the same time.
    await delay(3000)
    strictEqual(await segmentsOf('bulk'), 1)
  } finally {
    done.abort()
    await playing
  }
})

test('groups over HTTP: without a limit, batches grow for a fast client, and shrink for a slow one', async (t) => {
  const { poll } = await serveGroup(
    t,
    Array.from({ length: 2000 }, (_, n) => n),
  )
  const first = await poll()
  strictEqual(first.events.length, 10)
  let batch = first
  while (batch.events.length < 500) batch = await poll({ receipt: batch.receipt })
  await poll({ timeoutMs: 3000 })
  await delay(1500)
  const { events } = await poll({ receipt: batch.receipt })
  ok(events.length > 0 && events.length <= 334, `${events.length} events`)
})

test('groups over HTTP: a group of windows() has its watermark, and a dry run says that a reset discards windows', async (t) => {
  const { call, store } = await serveGroup(t, [])
  await countSealed(store)
  const path = '/api/groups/iot/count'
  const { lag } = await answer<{ lag: Assignment }>(call(path))
  for (const { watermark, watermarkStatus, uncounted } of [
    lag,
    await answer<Assignment>(call(`${path}/assignment`)),
  ]) {
    deepStrictEqual([watermark, watermarkStatus], ['2020-03-01T12:01:00.000Z', 'no worker is running'])
    deepStrictEqual(uncounted, { late: 0, future: 2, 'no-time': 0, undecodable: 0, partial: 0 })
  }
  const discards = async (group: string): Promise<true | undefined> =>
    (await answer<ResetPreview>(call(`${group}/reset?dryRun=true`, { json: { to: 'head' } }))).discardsWindows
  deepStrictEqual([await discards(path), await discards(GROUP)], [true, undefined])
})

test('polling: a batch is repeated until it is acknowledged, and every call is safe to repeat', async (t) => {
  const { poll, ack, orders, call } = await serveGroup(t, [1, 2, 3])
  const first = await poll({ limit: 2 })
  deepStrictEqual(valuesOf(first), [1, 2])
  deepStrictEqual(await poll(), first)
  const second = await poll({ receipt: first.receipt })
  deepStrictEqual(valuesOf(second), [3])
  deepStrictEqual(await poll({ receipt: first.receipt }), second)
  await refusal(ack({ ...second, receipt: second.receipt!.replace(/\d+$/, '2') }), 409)
  for (let repeat = 0; repeat < 2; repeat++) await answer(ack(second))
  const { lag } = await answer<{ lag: Lag }>(call(GROUP))
  deepStrictEqual([lag.events, lag.readers.map(({ id }) => id)], [0, ['one']])

  deepStrictEqual(await poll({ waitMs: 1 }), { events: [], ended: false })
  const waiting = [poll(), poll()]
  await orders.write(4)
  const [third, same] = await Promise.all(waiting)
  deepStrictEqual([valuesOf(third!), same], [[4], third])
  await orders.seal()
  deepStrictEqual(await poll({ receipt: third!.receipt }), { events: [], ended: true })
})

test('polling: after the timeout, a reader of another protocol gets what was not acknowledged', async (t) => {
  const { poll, ack, orders } = await serveGroup(t, [1, 2, 3])
  const { receipt } = await poll({ limit: 1 })
  const lost = await poll({ receipt, limit: 1, timeoutMs: 100 })
  for await (const { value, pointer, time } of orders.group('billing').reader()) {
    deepStrictEqual([{ value, pointer, time: time!.toISOString() }], lost.events)
    break
  }
  await refusal(ack(lost), 409)
  const again = await poll({ limit: 1 })
  deepStrictEqual(again.events, lost.events)
  await refusal(ack(lost), 409)
})

test('polling: two readers share the segments, and each key stays in order across a scale', async (t) => {
  const { poll, store } = await serveGroup(t, [])
  const orders = store.stream<number>('shop/orders', { key: (value) => String(value % 20) })
  const numbers = Array.from({ length: 300 }, (_, index) => index)
  const seen: number[] = []
  const counts = { one: 0, two: 0 }
  let written = Number.POSITIVE_INFINITY
  const reading = Promise.all(
    (['one', 'two'] as const).map(async (reader) => {
      for (let receipt: string | undefined; seen.length < written;) {
        const batch = await poll({ receipt, limit: 7, waitMs: 50 }, reader)
        seen.push(...(valuesOf(batch) as number[]))
        counts[reader] += batch.events.length
        receipt = batch.receipt
      }
    }),
  )
  await orders.writeAll(numbers)
  await orders.scale(4)
  for (; counts.one === 0 || counts.two === 0 || numbers.length < 340; await delay(10))
    await orders.write(numbers.push(numbers.length) - 1)
  written = numbers.length
  await reading
  const byKey = (one: number, other: number): number => (one % 20) - (other % 20)
  deepStrictEqual(seen.toSorted(byKey), numbers.toSorted(byKey))
})

test('polling: a reset discards the batch, and a closed reader releases its memory', async (t) => {
  const { poll, ack, call, server } = await serveGroup(t, [1, 2, 3])
  const { receipt } = await poll({ limit: 1 })
  const stale = await poll({ receipt, limit: 1 })
  await answer(call(`${GROUP}/reset`, { json: { to: 'head' } }))
  await refusal(ack(stale), 409)
  deepStrictEqual(valuesOf(await poll()), [1, 2, 3])
  const held = server.admission.stats().session
  deepStrictEqual(await answer(call(`${GROUP}/readers/one`, DELETE)), { closed: true })
  ok(held - server.admission.stats().session > 400_000)
  deepStrictEqual((await answer<{ lag: Lag }>(call(GROUP))).lag.readers, [])
})

test('polling: a reader delivers nothing of a deleted group to its namesake', async (t) => {
  const { poll, call, orders } = await serveGroup(t, [1])
  await poll()
  await answer(call('/api/scopes/shop?recursive=true', DELETE))
  await orders.group('billing').create()
  await answer(call('/api/streams/shop/orders/events', { json: 2 }))
  deepStrictEqual(valuesOf(await poll()), [2])
})

slowTest('polling: batches are small, and an event larger than the read-ahead arrives whole', async (t) => {
  const values = ['a', 'x'.repeat(2_000_000), ...Array.from({ length: 100 }, () => 'b'.repeat(10_000))]
  const { poll } = await serveGroup(t, values)
  const seen: unknown[] = []
  for (let receipt: string | undefined; seen.length < values.length;) {
    const batch = await poll({ receipt })
    ok(batch.events.length <= 15, `${batch.events.length} events`)
    seen.push(...valuesOf(batch))
    receipt = batch.receipt
  }
  deepStrictEqual(seen, values)
})

slowTest('polling: readers beyond the share of connections are refused', async (t) => {
  const { call, poll } = await serveGroup(t, [], { maxConnections: 16 })
  let readers = 0
  const join = (): Promise<Response> => call(`${GROUP}/readers/r${readers++}/poll`, { json: { waitMs: 0 } })
  let response = await join()
  for (; response.status === 200 && readers < 20; response = await join()) await response.text()
  await refusal(response, 429)
  await answer(call(`${GROUP}/readers/r0`, DELETE))
  await poll({ waitMs: 0 })
})

test('polling: a reader belongs to its user, and delivers nothing once that user has lost a right', async (t) => {
  const group = 'prn::/scope:shop/reader-group:billing,READ'
  const both = `${group};prn::/scope:shop/stream:orders,READ`
  const { call, setUsers } = await serveGroup(t, [1], { users: { ada: both, bob: both, eve: group } })
  const send = (as: string, verb: string, json = {}): Promise<Response> =>
    call(`${GROUP}/readers/one/${verb}`, { as, json })
  const { receipt } = await answer<Batch>(send('ada', 'poll'))
  await refusal(send('eve', 'poll'), 403)
  await refusal(send('bob', 'ack', { receipt }), 409)
  strictEqual((await answer<Batch>(send('ada', 'poll'))).receipt, receipt)
  const taken = await answer<Batch>(send('bob', 'poll'))
  deepStrictEqual(valuesOf(taken), [1])
  notStrictEqual(taken.receipt, receipt)
  await setUsers({ bob: group })
  await refusal(send('bob', 'poll'), 403)
})

test('groups over HTTP: a skip removes the event from the batch that a reader keeps getting', async (t) => {
  const { call, poll } = await serveGroup(t, ['bad', 'good'])
  await poll()
  const { unfinished } = await answer<Assignment>(call(`${GROUP}/assignment`))
  deepStrictEqual([unfinished[0]!.preview, unfinished[0]!.worker], ['"bad"', 'one'])
  const json = { event: unfinished[0]!.event }
  await answer(call(`${GROUP}/skip`, { json }))
  await refusal(call(`${GROUP}/skip`, { json }), 409)
  let values: unknown[] = ['bad']
  while (values[0] === 'bad' || values.length === 0) values = await poll().then(valuesOf, () => [])
  deepStrictEqual(values, ['good'])
})

test('groups over HTTP: a skip is audited with its outcome', async (t) => {
  const { call, events } = await serveGroup(t, ['bad'], { users: { ada: 'prn::*,READ_UPDATE' } })
  const { unfinished } = await answer<Assignment>(call(`${GROUP}/assignment`, { as: 'ada' }))
  const skip = { as: 'ada', json: { event: unfinished[0]!.event } }
  await answer(call(`${GROUP}/skip`, skip))
  await refusal(call(`${GROUP}/skip`, skip), 409)
  const audited = events.flatMap((one) =>
    one.kind === 'audit' && one.event.call === 'skipEvent' ? one.event : [],
  )
  deepStrictEqual(
    audited.map(({ who, resource, outcome }) => [who, resource, outcome]),
    ['done', 'failed'].map((outcome) => ['ada', 'prn::/scope:shop/reader-group:billing', outcome]),
  )
})

test("groups over HTTP: a reader in the server's own process has a host", async (t) => {
  const { call, orders } = await serveGroup(t, [1])
  await using reader = orders.group('billing').reader()
  await reader[Symbol.asyncIterator]().next()
  strictEqual((await answer<Assignment>(call(`${GROUP}/assignment`))).readers[0]!.host, 'localhost')
})

test('polling: a group behind truncated events gets 410, until a poll skips them', async (t) => {
  const { call, poll, ack, orders } = await serveGroup(t, [1])
  await ack(await poll())
  await call(`${GROUP}/readers/one`, { method: 'DELETE' })
  await orders.write(2)
  await orders.truncate('tail')
  await orders.write(3)
  for (const reader of ['one', 'two'])
    strictEqual(
      (await refusal(call(`${GROUP}/readers/${reader}/poll`, { json: {} }), 410)).code,
      'not-retained',
    )
  const batch = await answer<Batch>(call(`${GROUP}/readers/one/poll?onMissed=skip`, { json: {} }))
  deepStrictEqual(
    [valuesOf(batch), batch.missed],
    [[3], [{ segment: 'shop/orders/0.#epoch.0', from: 32, to: 64 }]],
  )
})

test('polling: truncated events are reported until the next acknowledgement', async (t) => {
  const { call, orders } = await serveGroup(t, [1, 2])
  const poll = (json = {}): Promise<Batch> =>
    answer(call(`${GROUP}/readers/one/poll?onMissed=skip`, { json }))
  await orders.truncate('tail')
  await orders.write(3)
  const batch = await poll()
  deepStrictEqual(
    [valuesOf(batch), batch.missed],
    [[3], [{ segment: 'shop/orders/0.#epoch.0', from: 0, to: 64 }]],
  )
  deepStrictEqual(await poll(), batch)
  deepStrictEqual(await poll({ receipt: batch.receipt, waitMs: 1 }), { events: [], ended: false })
})
