import { deepStrictEqual, rejects, strictEqual, throws } from 'node:assert/strict'
import { test } from 'node:test'
import { entriesFor, grant, showGrants } from '../../access/grants.ts'
import { toArray } from '../../base/concurrency/queues.ts'
import { configOf } from '../../client/metadata/policy.ts'
import { parseAccessList, permissionOn } from '../../protocol/access/access-list.ts'
import { streamResource } from '../../protocol/access/resources.ts'
import { CreateStreamStatus } from '../../protocol/controller/messages.ts'
import { parseEventPointer } from '../../protocol/event-pointer.ts'
import { Code } from '../../protocol/kafka/errors.ts'
import { answer, serveHttp } from '../../test-support/harness/http.ts'
import { securedServer } from '../../test-support/harness/secured-server.ts'
import { type SimBroker, withBroker } from '../../test-support/kafka/sim-broker.ts'
import { simulate } from '../../testing/sim/simulate.ts'

async function errorOf({ client }: SimBroker, name: string): Promise<number> {
  const request = { topics: [{ name }], allowAutoTopicCreation: false }
  return (await client.request('Metadata', 12, request)).topics[0]!.errorCode
}

test(
  "names: both spellings are one stream, alias, group or table, and Kafka gets the creator's",
  withBroker(async (broker) => {
    const { store, client } = broker
    const stream = (name: string) => store.stream<number>(name, { key: null })
    await stream('user_events.v1').write(1)
    await stream('user.events_v1').write(2)
    await stream('user.events.v1').update({ tags: { team: 'web' } })
    await stream('users').create()
    const name = 'default/user_events.v1'
    strictEqual((await stream('user_events_v1').info()).name, name)
    strictEqual(await errorOf(broker, 'user.events.v1'), Code.UNKNOWN_TOPIC_OR_PARTITION)
    deepStrictEqual((await store.set('all_users').create({ prefix: 'user_' })).streams, [name])
    await store.alias('my_alias').point('user_events_v1')
    deepStrictEqual(await store.alias('my.alias').info(), {
      name: 'default/my_alias',
      target: name,
      streams: [name],
    })
    for (const topic of ['user_events.v1', 'my_alias'])
      deepStrictEqual(await client.values(topic), ['1', '2'])
    for (const [group, count] of [
      ['my_group', 2],
      ['my.group', 0],
    ] as const)
      strictEqual((await toArray(stream(name).group(group).reader({ until: 'tail' }))).length, count)
    await store.table('my_table').put('key', 1)
    strictEqual((await store.table('my.table').get('key'))?.value, 1)
  }),
)

test(
  "names: Kafka's first use spells a stream of Pravega's client, once",
  withBroker(async (broker) => {
    const { controller } = broker.server
    const create = (stream: string, spelling?: string) =>
      controller.createStream({ ...configOf({}, { scope: 'default', stream }), spelling })
    await controller.createScope({ scope: 'default' })
    strictEqual((await create('a.b.c', 'secret')).status, CreateStreamStatus.INVALID_STREAM_NAME)
    await create('a.b.c')
    strictEqual(await errorOf(broker, 'a_b.c'), 0)
    await create('in.use')
    await broker.client.produce('in.use', ['1'])
    for (const name of ['a.b_c', 'in_use'])
      strictEqual(await errorOf(broker, name), Code.UNKNOWN_TOPIC_OR_PARTITION)
    await broker.createTopic('_schemas')
    deepStrictEqual(
      (await toArray(broker.store.streams())).map(({ name }) => name),
      ['default/.schemas', 'default/a_b.c', 'default/in.use'],
    )
  }),
)

test('names: no spelling bypasses a right or reaches an internal stream', async () => {
  const denials = 'prn::/scope:shop/stream:user_secret,NONE;prn::/scope:shop/*_pii,NONE'
  const list = grant(parseAccessList(denials), entriesFor('shop/user_*', 'update'))
  strictEqual(showGrants(list)[0], 'update shop/user_*')
  const names = ['user.x', 'users', 'user.secret', 'user.pii', '_user.x', 'user_kvtable']
  deepStrictEqual(
    names.filter((name) => permissionOn(list, streamResource('shop', name)!)),
    ['user.x'],
  )
  strictEqual(parseEventPointer('shop/t_kvtable/0.#epoch.0:0-9').segment, 'shop/t.kvtable/0.#epoch.0')
  await simulate(1, async (world) => {
    const server = await securedServer(world, { ada: `${denials};prn::*,READ_UPDATE` })
    const store = server.connect('ada')
    for (const stream of ['shop/user_secret', 'shop/user.secret']) {
      await rejects(store.stream(stream, { key: null }).write(1), { code: 'unauthorized' })
      await rejects(store.token({ stream, permission: 'read', ttlMs: 1000 }), { code: 'unauthorized' })
    }
    for (const name of ['_RGbilling', 'shop/_MARKa_b', 'my_shop/orders', `millrace_${'A'.repeat(43)}`])
      throws(() => store.stream(name, { key: null }), { code: 'invalid-argument' })
    await server.close()
  })
})

test("names: HTTP accepts both spellings, and shows the creator's", async (t) => {
  const { call } = await serveHttp(t)
  const get = async <T>(path: string): Promise<T> => (await (await call(`/api/${path}`)).json()) as T
  type Page = { items: { name: string }[] }
  await answer(call('/api/streams/shop/a_b/events', { json: 1 }))
  await call('/api/streams/shop/c_d', { method: 'PUT' })
  const { position } = await get<{ position: string }>('streams/shop/a.b/events')
  await answer(call('/api/streams/shop/a.b/events', { json: 2 }))
  strictEqual((await get<{ value: number }>(`streams/shop/a_b/events?from=${position}`)).value, 2)
  deepStrictEqual(
    (await get<Page>('streams')).items.map(({ name }) => name),
    ['shop/a_b', 'shop/c_d'],
  )
  strictEqual((await get<{ streams: Page }>('activity?stream=shop/a_b')).streams.items[0]?.name, 'shop/a_b')
  await call('/api/groups/shop/my_group', { method: 'PUT', json: { stream: 'a_b' } })
  for (const path of ['groups/shop/my_group', 'groups/shop/my.group', 'streams/shop/a_b/epochs'])
    await answer(call(`/api/${path}`))
})
