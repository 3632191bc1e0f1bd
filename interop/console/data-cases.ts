/** The longer cases of the pages for events, groups and tables. */
import { deepStrictEqual, equal, ok } from 'node:assert/strict'
import { join } from 'node:path'
import { setTimeout } from 'node:timers/promises'
import { codecs, connect } from 'millrace'
import { nodeHost } from '../../src/base/node/host.ts'
import { range } from '../../src/test-support/harness/values.ts'
import { batchOf } from '../../src/test-support/kafka/batches.ts'
import { KafkaClient, succeeded } from '../../src/test-support/kafka/client.ts'
import { freePorts, ServerProcess } from '../server.ts'
import type { Scene } from './cases.ts'
import type { Tab } from './tab.ts'

const values = (tab: Tab): Promise<string[]> => tab.page.locator('.value-line').allInnerTexts()

async function enter(tab: Tab, route: string, ...texts: (string | RegExp)[]): Promise<void> {
  await tab.go(route)
  await tab.logIn('ada')
  await tab.see(...texts)
}

/** Runs a server without users, with a Kafka port, and a tab on it. */
async function withOwnServer(
  { directory, open }: Scene,
  use: (own: { tab: Tab; uri: string; url: string; kafkaPort: number }) => Promise<void>,
): Promise<void> {
  const [kafkaPort] = (await freePorts(1)) as [number]
  const args = ['--http-port=0', `--kafka-port=${kafkaPort}`]
  await using server = new ServerProcess({ data: join(directory, `own-${kafkaPort}`), args })
  const uri = await server.ready
  const tab = await open(server.http!)
  await use({ tab, uri, url: server.http!, kafkaPort })
  await tab.close()
}

export const DATA: Readonly<Record<string, (scene: Scene) => Promise<void>>> = {
  async 'history: loads more without a gap, filters, and keeps its state in the URL'({ tab, store, api }) {
    const stream = store.stream('data/history', { key: () => 'one' })
    await stream.writeAll(range(0, 20_000).map((n) => ({ n, user: { name: `user-${n % 10_000}` } })))
    await enter(tab, 'streams/data/history/events?from=head', /^100 events/)
    await tab.click('Load more')
    await tab.see(/^200 events/)
    deepStrictEqual(
      (await values(tab)).map((text) => (JSON.parse(text) as { n: number }).n),
      range(0, 200),
    )
    await tab.fill({ Filter: '/user/name=user-7' })
    await tab.see('2 of 20,000 events matched. There are no more.')
    await tab.audit('filter')
    await tab.fill({ Filter: 'USER-99' })
    await tab.click('Search on')
    await tab.see(/^200 of 19,978 events/)
    await tab.page.locator('.value-line').first().click()
    await tab.page.evaluate('location.reload()')
    await tab.see('"name": "user-99"')
    await tab.click('Hex', 'radio')
    await tab.see('7b 22 6e 22')
    await tab.audit('hex')
    await tab.click('Close')
    await tab.click('Arrival', 'radio')
    await tab.see(/^100 of /)
    await tab.fill({ 'Start time': '2999-01-01T00:00' })
    await tab.see('No matches')
    deepStrictEqual(await api('GET', 'streams/data/history/topic'), {})
  },

  async 'download: a large event is fetched only when it is downloaded'({ tab, store }) {
    const size = 8 * 2 ** 20 - 8
    await store.stream('data/large', { key: null, codec: codecs.bytes }).write(Buffer.alloc(size, '<b>'))
    await enter(tab, 'streams/data/large/events', '8 MiB')
    const requests: string[] = []
    tab.page.on('request', (request) => requests.push(request.url()))
    await tab.page.locator('.value-line').click()
    await tab.see('the first 2 KiB of 8 MiB')
    await tab.audit('large')
    ok(!requests.some((url) => url.includes('pointer=')))
    await tab.page.evaluate(`void (HTMLAnchorElement.prototype.click = () => {})`)
    await tab.page.evaluate(`void (URL.createObjectURL = ({ size, type }) => (window.saved = [size, type]))`)
    await tab.click('Download')
    while (await tab.page.evaluate<boolean>('!window.saved')) await setTimeout(50)
    deepStrictEqual(await tab.page.evaluate('window.saved'), [size, 'application/octet-stream'])
  },

  async 'tail: follows through a restart, pauses, and ends with the stream'({ tab, store, restart }) {
    tab.expected = /net::ERR_/
    const stream = store.stream<string>('data/tail', { key: () => 'one' })
    await stream.write('first')
    await enter(tab, 'streams/data/tail/events', '"first"')
    await restart(() => tab.see('The server has not answered'))
    await stream.write('second')
    await tab.see('"second"')
    await tab.click('Pause')
    await stream.write('third')
    await setTimeout(1000)
    deepStrictEqual(await values(tab), ['"second"', '"first"'])
    await tab.click('Resume')
    await tab.see('"third"')
    await stream.seal()
    await tab.see(/^Ended$/)
  },

  'flood: a tail samples 50,000 events a second, and a search can be stopped': (scene) =>
    withOwnServer(scene, async ({ tab, uri }) => {
      await using store = await connect(uri)
      const stream = store.stream<{ n: number }>('data/flood', { key: null })
      await stream.create({ scaling: { segments: 4 } })
      await tab.go('streams/data/flood/events', 'No events')
      await tab.page.evaluate(`window.tasks = []
        new PerformanceObserver((list) => tasks.push(...list.getEntries().map(({ duration }) => duration))).observe({ type: 'longtask' })`)
      const startMs = performance.now()
      for (let tenth = 1; tenth <= 80; tenth++) {
        await stream.writeAll(range(0, 5000).map((n) => ({ n })))
        await setTimeout(Math.max(0, startMs + 100 * tenth - performance.now()))
      }
      const rate = Math.round(400e6 / (performance.now() - startMs))
      console.log(
        `     ${rate} events/s; tasks above 50 ms: [${await tab.page.evaluate<string>('tasks.join()')}]`,
      )
      await tab.see('Sampling', 'events are skipped')
      equal((await values(tab)).length, 100)
      await tab.audit('sampling')
      // The search takes two requests, and would end before the click. So its second request gets no answer.
      await tab.page.route(/match-text=nothing&from=(?!head)/, () => {}, { times: 1 })
      await tab.go('streams/data/flood/events?from=head&filter=nothing', 'Searching')
      await tab.click('Stop')
      await tab.click('Search on')
      await tab.see('0 of 400,000 events matched')
    }),

  'kafka: records of all partitions, the reset of a group, and the abort of a transaction': (scene) =>
    withOwnServer(scene, async ({ tab, url, kafkaPort }) => {
      const client = await KafkaClient.connect(nodeHost(), { host: '127.0.0.1', port: kafkaPort })
      await client.request('CreateTopics', 5, {
        topics: [{ name: 'eu_parcels', numPartitions: 3, replicationFactor: 1 }],
      })
      const records = range(0, 150).map((n) => ({
        key: `parcel-${n}`,
        ...(n === 0 ? { deleted: true } : { value: { kg: n } }),
      }))
      const headers = { 'content-type': 'application/x-ndjson' }
      const body = records.map((record) => JSON.stringify(record)).join('\n')
      ok(
        (
          await fetch(`${url}/api/streams/default/eu_parcels/events?records=true`, {
            method: 'POST',
            headers,
            body,
          })
        ).ok,
      )
      await tab.go('streams/default/eu_parcels/events?from=head', 'Tombstone')
      await tab.click('Load more')
      await tab.see('150 records. There are no more.')
      await tab.click('Live', 'radio')
      await tab.click('Write an event')
      await tab.fill({ Key: 'grüße', Headers: 'trace: a:b' })
      await tab.submit('Write')
      await tab.see('grüße')
      await tab.audit('records')
      await tab.click('Header', 'radio')
      await tab.fill({ Filter: 'trace=a:b' })
      await tab.see(/1 of \d+ records matched/)

      const partitions = range(0, 3).map((partitionIndex) => ({ partitionIndex, committedOffset: 10 }))
      await client.request('OffsetCommit', 8, {
        groupId: 'eu/labels',
        topics: [{ name: 'eu_parcels', partitions }],
      })
      await tab.go('streams/default/eu_parcels/groups')
      await tab.click('default/eu/labels', 'link')
      await tab.see('eu_parcels-2', /^121$/)
      await tab.audit('kafka-group')
      await tab.click('Reset')
      await tab.see('30 records')
      await tab.submit('Reset')
      await tab.see(/^151$/)

      const transactionalId = 'eu/loader'
      const { producerId, producerEpoch } = succeeded(
        await client.request('InitProducerId', 4, { transactionalId, transactionTimeoutMs: 600_000 }),
      )
      const batch = batchOf([{ key: null, value: '1' }], {
        producerId,
        producerEpoch,
        baseSequence: 0,
        isTransactional: true,
      })
      succeeded(
        await client.produce({ topic: 'eu_parcels', partition: 0 }, batch, { transactionalId, version: 12 }),
      )
      await tab.go('streams/default/eu_parcels/transactions', transactionalId)
      await tab.click('Abort')
      await tab.submit('Abort')
      await tab.see('No open transactions')

      await fetch(`${url}/api/streams/default/plain`, {
        method: 'PUT',
        headers: { 'content-type': 'application/json' },
        body: '{"metadata":false}',
      })
      await fetch(`${url}/api/streams/default/plain/events`, { method: 'POST', headers, body: '1' })
      await client.request('Metadata', 9, { topics: [{ name: 'plain' }] })
      succeeded(await client.produce({ topic: 'plain', partition: 0 }, batchOf([{ key: 'a', value: '2' }])))
      await tab.go('streams/default/plain', 'Plain stream', 'do not cross protocols')
      client.close()
    }),

  async 'tables: entries by prefix, their pages, and a value with all its digits'({ tab, store }) {
    const table = store.table('data/users', { codec: codecs.bytes })
    await Promise.all(
      range(0, 60).map((n) => table.put(`user/${100 + n}`, Buffer.from('{"id":12345678901234567891}'))),
    )
    await table.put('logo', Buffer.from([137, 80, 0]))
    await enter(tab, 'tables/data/users', 'logo', 'Binary')
    await tab.audit('entries')
    await tab.fill({ 'Keys that begin with': 'user/' })
    await tab.see('user/149')
    await tab.click('Next')
    await tab.see('user/159')
    equal((await values(tab)).length, 10)
    await tab.page.locator('.value-line').first().click()
    await tab.see('"id": 12345678901234567891')
  },

  async 'rights: a reader of a stream is offered neither writing nor transactions'({ tab }) {
    await tab.go('streams/shop/orders/events')
    await tab.logIn('ben')
    await tab.see('"customer"')
    deepStrictEqual(await tab.page.locator('.card header button').allInnerTexts(), ['Pause'])
    equal(await tab.page.getByRole('link', { name: 'Transactions' }).count(), 0)
  },
}
