import { deepStrictEqual, match, ok, strictEqual } from 'node:assert/strict'
import { connect } from 'node:net'
import { test } from 'node:test'
import { setTimeout as sleep } from 'node:timers/promises'
import { JsonWriter } from '../../base/parsing/json-writer.ts'
import { TimeAccount } from '../../admission/scheduler.ts'
import { showStreamCut } from '../../protocol/stream-cut.ts'
import { answer, refusal, serveHttp, until } from '../../test-support/harness/http.ts'
import { Decoder } from './decoding.ts'
import { RequestMemory, VALUES_MAX } from './memory.ts'

const MIB = 1024 * 1024
const STREAM = '/api/streams/shop/orders'
const EVENTS = `${STREAM}/events`

test('http memory: JSON with too many values is never parsed, but can be an event', async (t) => {
  const { call } = await serveHttp(t)
  const json = Array.from({ length: VALUES_MAX }, () => ({}))
  const parse = t.mock.method(JSON, 'parse')
  for (const path of ['/registry/shop/subjects/a', `${STREAM}/scale`])
    strictEqual((await call(path, { json })).status, 413, path)
  match((await refusal(call(`${EVENTS}?key=`, { json }), 400)).detail, /has no string, number or boolean/)
  for (const path of ['/api/topics/shop/orders/partitions/0/records', `${EVENTS}?encoding=base64`])
    for (const record of [json, { base64: json }, { base64: '', headers: json }])
      strictEqual((await call(path, { json: record })).status, 400, path)
  await answer(call(EVENTS, { json }))
  ok((await (await call(EVENTS)).text()).includes(`,"value":${JSON.stringify(json)},`))
  await refusal(call(EVENTS, { json, body: `${JSON.stringify(json)}]` }), 400)
  ok(parse.mock.calls.every(({ arguments: [text] }) => text.length < VALUES_MAX))
})

test('http memory: a position cannot name more than 100,000 segments', async (t) => {
  const { call, store } = await serveHttp(t)
  await store.stream('shop/orders', { key: null }).create()
  const positions = new Map(Array.from({ length: 10_000 }, (_, nth) => [BigInt(nth), 0]))
  const cut = showStreamCut({ scope: 'shop', stream: 'orders', positions })
  const json = { before: Array.from({ length: 11 }, () => cut).join(',') }
  match((await refusal(call(`${STREAM}/truncate`, { json }), 400)).detail, /more than 100000 segments/)
})

test('http memory: tiny events count by their number, and their senders wait', async (t) => {
  const { call, server } = await serveHttp(t, { memoryBytes: 16 * MIB })
  const batch = {
    method: 'POST',
    headers: { 'content-type': 'application/x-ndjson' },
    body: '1\n'.repeat(15_000),
  }
  let heldMax = 0
  const sampler = setInterval(() => {
    heldMax = Math.max(heldMax, server.admission.stats().inFlight)
  }, 1)
  await Promise.all(Array.from({ length: 8 }, () => answer(call(EVENTS, batch)))).finally(() =>
    clearInterval(sampler),
  )
  ok(heldMax > 4 * MIB && heldMax < 26 * MIB, `${heldMax} bytes were in flight`)
  // A body that is refused before its handler runs is released too.
  await refusal(call(`${STREAM}/scale`, { json: [] }), 400)
  await until(() => server.admission.stats().inFlight === 0)
})

test('http memory: requests that wait for events keep no other request waiting', async (t) => {
  const { call, server } = await serveHttp(t, { memoryBytes: 16 * MIB })
  const write = (): Promise<unknown> =>
    answer(call('/api/topics/shop/orders/partitions/0/records', { json: { value: 1 } }))
  await write()
  await answer(call('/api/groups/shop/all', { method: 'PUT', json: { stream: 'orders', from: 'tail' } }), 201)
  const [records, poll] = [
    '/api/topics/shop/orders/partitions/0/records',
    '/api/groups/shop/all/readers/one/poll',
  ]
  const waiting = [1, 2, 3].flatMap(() => [
    call(`${records}?from=1&waitMs=60000`),
    call(poll, { json: { waitMs: 60_000 } }),
    call(`${EVENTS}?from=tail&limit=1`, { headers: { accept: 'text/event-stream' } }),
  ])
  await Promise.all(waiting.filter((_, nth) => nth % 3 === 2))
  await answer(call(records))
  await answer(call(poll, { json: { waitMs: 0 } }))
  await until(() => server.admission.stats().reply + server.admission.stats().inFlight === 0)
  await write()
  for (const response of waiting) match(await (await response).text(), /"value":1/)
})

test('http memory: pipelined requests and chunked bodies are served in order', async (t) => {
  const { port } = await serveHttp(t)
  const head = (method: string, more: string): string =>
    `${method} ${EVENTS} HTTP/1.1\r\nHost: localhost\r\n${more}\r\n\r\n`
  const post = (digit: number): string =>
    `${head('POST', 'Transfer-Encoding: chunked')}${`1\r\n${digit}\r\n`.repeat(9)}0\r\n\r\n`
  const socket = connect(port, '127.0.0.1')
  socket.write(post(1) + post(2) + head('GET', 'Connection: close'))
  deepStrictEqual((await socket.toArray()).join('').match(/(?<="value":)\d+/g), ['111111111', '222222222'])
})

test('http memory: handlers wait for room to build their responses, which have a limit', async (t) => {
  const { call } = await serveHttp(t, { memoryBytes: 16 * MIB })
  const { run } = RequestMemory.prototype
  let [running, runningMax] = [0, 0]
  t.mock.method(RequestMemory.prototype, 'run', function (this: RequestMemory) {
    return run.call(this, async () => {
      runningMax = Math.max(runningMax, ++running)
      await sleep(100)
      running--
      this.holdResponse(65 * MIB)
    })
  })
  await Promise.all(Array.from({ length: 6 }, () => refusal(call('/api/scopes'), 413)))
  ok(runningMax <= 2, `${runningMax} handlers ran at once`)
})

test('http memory: reads that wait for a rate limit delay no other scope', async (t) => {
  const { call, store, server } = await serveHttp(t)
  await store.stream('slow/orders', { key: null }).writeAll([1, 2, 3])
  await answer(call(EVENTS, { json: 1 }))
  await store.scope('slow').update({ quota: { readBytesPerSecond: 1000 } })
  t.mock.method(server.admission.tenants, 'throttleRead', (name: string) =>
    name.startsWith('slow') ? { delayMs: 20_000, bytesMax: MIB } : undefined,
  )
  const leaving = new AbortController()
  const follow = { headers: { accept: 'text/event-stream' }, signal: leaving.signal }
  const waiting = Array.from({ length: 10 }, () => call('/api/streams/slow/orders/events?last=1', follow))
  await until(() => server.admission.stats().reply >= 8 * MIB)
  await sleep(100)
  const first = await Promise.race([...waiting, call(`${EVENTS}?last=1`)]).finally(() => leaving.abort())
  match(first.url, /shop/)
})

test('http memory: reads that wake together format nothing while their principal has no time', async (t) => {
  const { call, store } = await serveHttp(t)
  await store.stream('shop/orders').write(1)
  const reads = Array.from({ length: 5 }, () => ({
    stream: 'shop/orders',
    query: { decode: true, limit: 1 },
  }))
  const woken = Promise.withResolvers<void>()
  const formatted = t.mock.method(JsonWriter.prototype, 'toBuffer').mock
  const decoded = { members: '' }
  const decode = t.mock.method(Decoder.prototype, 'decode', () => woken.promise.then(() => [decoded]))
  const response = await call('/api/follow', { json: { reads } })
  await until(() => decode.mock.callCount() === reads.length)
  const usedUp = t.mock.getter(TimeAccount.prototype, 'isUsedUp', () => true)
  woken.resolve()
  await sleep(1)
  usedUp.mock.restore()
  strictEqual(formatted.callCount(), 0)
  strictEqual((await response.text()).match(/"value":1/g)?.length, reads.length)
  strictEqual(formatted.callCount(), reads.length)
})
