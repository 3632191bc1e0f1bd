import { deepStrictEqual, ok, rejects, strictEqual } from 'node:assert/strict'
import { test } from 'node:test'
import { answer, refusal, type ServedHttp, serveHttp } from '../../test-support/harness/http.ts'
import { range, valuesOf } from '../../test-support/harness/values.ts'
import { connect } from '../../web/index.ts'

const EVENTS = '/api/streams/a/b/events'
const key = ({ n }: { n: number }): string => `User-${n % 3}`

interface Line {
  readonly value: { readonly n: number }
  readonly position: string
  readonly progress: { readonly scanned: number; readonly done: boolean }
}

async function read({ call }: ServedHttp, query: string): Promise<Line[]> {
  return ((await (await call(`${EVENTS}?${query}`)).text()).match(/.+/g) ?? []).map(
    (line) => JSON.parse(line) as Line,
  )
}

const numbers = (lines: readonly Line[]): number[] => lines.map(({ value }) => value.n)

test('http filters: select events and records, within the bound of each request', async (t) => {
  const http = await serveHttp(t)
  const topic = http.store.stream('a/b', { key, create: { partitions: 1 } })
  await Promise.all(range(0, 6).map((n) => topic.write({ n }, { headers: n > 3 ? { trace: `t=${n}` } : {} })))
  for (const [query, expected] of [
    ['match-key=User-1', [1, 4]],
    ['match-key=User', []],
    ['match-header=trace', [4, 5]],
    ['match-header=trace=t=5', [5]],
    ['match-text=uSER-2&match-header=trace', [5]],
    ['match-field=/n=3', [3]],
  ] as const) {
    deepStrictEqual(numbers(await read(http, query)), expected)
    const page = await answer<Line & { records: Line[] }>(
      http.call(`/api/topics/a/b/partitions/0/records?${query}`),
    )
    deepStrictEqual([numbers(page.records), page.progress.scanned], [expected, 6])
  }
  const [first] = await read(http, 'match-field=/n=5&scanBytes=50')
  deepStrictEqual(first!.progress, { scanned: 2, done: false })
  const [found, end] = await read(http, `match-field=/n=5&scanBytes=5000&from=${first!.position}`)
  deepStrictEqual(end!.progress, { scanned: 4, done: true })
  strictEqual(found!.position, await topic.cut('tail'))
  for (const query of ['key=/n', 'match-field=n', 'last=1&scanBytes=1'])
    await refusal(http.call(`${EVENTS}?${query}`), 400)

  await topic.remove('User-1')
  const web = connect(http.url)
  t.after(() => web.close())
  deepStrictEqual(await valuesOf(web.stream('a/b').read({ key: 'User-1', last: 1, until: 'tail' })), [
    { n: 4 },
  ])
})

test('http filters: a plain stream needs a way to find its keys', async (t) => {
  const http = await serveHttp(t)
  await http.store
    .stream('a/b', { key, create: { metadata: false } })
    .writeAll(range(0, 6).map((n) => ({ n })))
  deepStrictEqual(numbers(await read(http, 'match-key=2&key=/n&last=1')), [2])
  const web = connect(http.url)
  t.after(() => web.close())
  const options = { key: 'User-1', until: 'tail' }
  deepStrictEqual(await valuesOf(web.stream('a/b', { key }).read(options)), [{ n: 1 }, { n: 4 }])
  await rejects(valuesOf(web.stream('a/b').read(options)), { code: 'unsupported' })
  strictEqual((await refusal(http.call(`${EVENTS}?match-key=User-1`), 400)).code, 'unsupported')
})

test('http filters: a follower finds its key in every segment once Kafka uses the stream', async (t) => {
  const { call, store } = await serveHttp(t)
  const stream = store.stream<number>('a/b', { create: { metadata: true, scaling: { segments: 2 } } })
  await stream.write(-1, { key: 'k' })
  const left = new Set([-1, 0, 1])
  for await (const { value } of stream.read({ key: 'k', signal: AbortSignal.timeout(20_000) })) {
    for (const n of value < 0 ? [0, 1] : [])
      await answer(call(`/api/topics/a/b/partitions/${n}/records`, { json: { key: 'k', value: n } }))
    ok(left.delete(value))
    if (left.size === 0) break
  }
})

test('http filters: an event with very many JSON values is searched like any other', async (t) => {
  const http = await serveHttp(t)
  const many = JSON.stringify(range(0, 300_000).map((n) => n % 10))
  const texts = [
    `{"n":0,"id":7,"many":${many},"id":{"a":[1,"x"]}}`,
    `{"n":1,"many":${many},"id":9007199254740993}`,
    `{"n":2,"id":7,"many":${many}`,
    '{"n":3,"id":7}',
  ]
  for (const body of texts) await answer(http.call(EVENTS, { method: 'POST', body }))
  for (const [query, expected] of [
    ['match-field=/id=7', [3]],
    ['match-field=/id/a/1=x', [0]],
    ['match-field=/id=9007199254740993', [1]],
    ['match-field=/many/299999=9', [0, 1]],
    ['match-field=/many=0', []],
    ['match-key=1&key=/n', [1]],
  ] as const)
    deepStrictEqual(numbers(await read(http, query)), expected, query)
  await refusal(http.call(`${EVENTS}?match-field=${'/0'.repeat(1001)}=1`), 400)
})

test('http filters: eventFrom and eventUntil select by event time, and from and until by arrival', async (t) => {
  const http = await serveHttp(t)
  for (const n of [25, 1, 15])
    await http.store.stream('a/b').write({ n }, { time: new Date(Date.UTC(2026, 2, n)) })
  deepStrictEqual(
    numbers(await read(http, 'eventFrom=2026-03-01&eventUntil=2026-03-25T01:00:00+01:00')),
    [1, 15],
  )
  const noteOf = async (query: string): Promise<string | null> =>
    (await http.call(`${EVENTS}?${query}`)).headers.get('millrace-note')
  ok((await noteOf('from=2026-03-01&until=2026-03-25'))?.includes('eventFrom'))
  strictEqual(await noteOf('from=tail'), null)
  for (const query of ['eventFrom=2026-02-30', 'from=2026-02-30T00:00:00Z', 'eventFrom=2026-03-01&last=1'])
    await refusal(http.call(`${EVENTS}?${query}`), 400)
  await http.store.stream('a/plain', { create: { metadata: false } }).write(1)
  await refusal(http.call('/api/streams/a/plain/events?eventFrom=2026-03-01'), 422)
})
