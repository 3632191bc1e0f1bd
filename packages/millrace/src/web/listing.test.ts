import { deepStrictEqual, rejects, throws } from 'node:assert/strict'
import { test } from 'node:test'
import { toArray } from '../base/concurrency/queues.ts'
import { refusal, serveHttp } from '../test-support/harness/http.ts'
import { connect } from './index.ts'

const namesOf = async (streams: AsyncIterable<{ name: string }>): Promise<string[]> =>
  (await toArray(streams)).map(({ name }) => name)

test('listing: a prefix selects streams, and a token lists only what it can read', async (t) => {
  const { url, store } = await serveHttp(t, { users: { admin: 'prn::*,READ_UPDATE' } })
  const own = ['chat/ada.1', 'chat/ada.10', 'chat/ada_2']
  await Promise.all([...own, 'chat/adam', 'ada.3'].map((name) => store.stream(name).write(1)))
  for (const options of [{ prefix: 'chat/ada_' }, { scope: 'chat', prefix: 'ada.' }])
    deepStrictEqual(await namesOf(store.streams(options)), own)
  deepStrictEqual(await namesOf(store.streams({ prefix: 'ada' })), ['default/ada.3'])
  deepStrictEqual(await namesOf(store.streams({ prefix: 'chat/' })), [...own, 'chat/adam'])
  for (const options of [{ prefix: 'chat/a*' }, { prefix: 'a/b/c' }, { scope: 'shop', prefix: 'chat/a' }])
    throws(() => store.streams(options), { code: 'invalid-argument' })
  throws(() => connect(url).streams(undefined as never), /needs a `prefix`/)
  const page = connect(url, {
    token: await store.token({ prefix: 'chat/ada-', permission: 'write', ttlMs: 600_000 }),
  })
  await rejects(page.stream('chat/ada-gone').write(1), { code: 'stream-not-found' })

  const send = fetch
  t.mock.method(globalThis, 'fetch', (address: string, request: RequestInit) =>
    send(`${address}&limit=2`, request),
  )
  const list = async (prefix: string, terms: object): Promise<string[]> => {
    const token = await store.token({ permission: 'read', ttlMs: 600_000, ...terms })
    return namesOf(connect(url, { token }).streams({ prefix }))
  }
  const prefix = 'chat/ada-'
  const covered = ['1', '10', '2_a'].map((rest) => prefix + rest)
  await Promise.all(covered.map((name) => store.stream(name).write(1)))
  deepStrictEqual(await list(prefix, { prefix }), covered)
  deepStrictEqual(await list('chat/ada.1', { stream: 'chat/ada.1' }), ['chat/ada.1'])
  for (const wider of ['chat/ada', 'chat/', 'ada-'])
    await rejects(list(wider, { prefix }), { code: 'unauthorized' })
  await rejects(list(prefix, { prefix, permission: 'write' }), { code: 'unauthorized' })
  await rejects(list('chat/*', { prefix }), { code: 'invalid-argument' })
})

test('listing: a token cannot have a prefix that also covers another spelling', async (t) => {
  const { url, store, call } = await serveHttp(t, { users: { admin: 'prn::*,READ_UPDATE' } })
  const terms = { permission: 'read', ttlMs: 600_000 } as const
  for (const prefix of ['chat/ada.', 'chat/ada_', 'chat/ada.smith-', 'chat/ada_smith-']) {
    await rejects(store.token({ ...terms, prefix }), { code: 'invalid-argument', message: /as hex/ })
    await refusal(call('/api/tokens', { as: 'admin', json: { ...terms, prefix } }), 400)
  }
  const prefixes = ['ada', 'ada_smith', 'ada-smith'].map(
    (id) => `my.chat/${Buffer.from(id).toString('hex')}-`,
  )
  await Promise.all(prefixes.map((prefix) => store.stream(`${prefix}1`).write(1)))
  const prefix = prefixes.shift()!
  const web = connect(url, { token: await store.token({ ...terms, prefix }) })
  deepStrictEqual(await namesOf(web.streams({ prefix })), [`${prefix}1`])
  for (const other of prefixes)
    await rejects(toArray(web.stream(`${other}1`).read()), { code: 'unauthorized' })
})
