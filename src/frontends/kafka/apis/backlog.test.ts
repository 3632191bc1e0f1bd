import { ok, rejects, strictEqual } from 'node:assert/strict'
import { test } from 'node:test'
import { Source } from '../../../broker/partition/source.ts'
import { Code } from '../../../protocol/kafka/errors.ts'
import { KafkaClient } from '../../../test-support/kafka/client.ts'
import { withBroker } from '../../../test-support/kafka/sim-broker.ts'
import { SimSites } from '../../../test-support/mirrors/sim-sites.ts'
import { simulate } from '../../../testing/sim/simulate.ts'

for (const end of ['highWatermark', 'lastStableOffset'] as const)
  for (const place of ['this node', 'another node'])
    test(`kafka fetch: the ${end} is no false end while events on ${place} wait for their offsets`, (t) =>
      withBroker(async ({ store, client, world, machine }) => {
        const audit = store.stream('audit')
        for (let nth = 0; nth < 10; nth++) {
          await audit.write(nth)
          await world.sleep(2000)
          if (nth === 3 || nth === 6) await audit.scale(nth === 3 ? 2 : 1)
        }
        const { borrow } = Source.prototype
        t.mock.method(
          Source.prototype,
          'borrow',
          function (this: Source, ...call: Parameters<typeof borrow>) {
            return world.sleep(5).then(() => borrow.apply(this, call))
          },
        )
        if (place === 'another node') t.mock.method(Source.prototype, 'localEnd', () => undefined)
        machine.disk.delays = { ...machine.disk.delays, syncMs: 50 }
        let next = 0
        for (let isAtEnd = false; !isAtEnd;) {
          const fetched = await client.fetch('audit', next, { maxWaitMs: 0 })
          next = fetched.next
          isAtEnd = next >= fetched[end]
        }
        strictEqual(next, 10)
      })())

test('kafka fetch: a mirror shows no false end while its events wait for the offsets of its source', (t) =>
  simulate(1, async (world) => {
    const sites = await SimSites.start(world, ['eu', 'us'], {
      settings: (host) => ({ listen: { kafka: { address: { host, port: 9092 } } } }),
    })
    const [eu, us] = [sites.at('eu'), sites.at('us')]
    await eu.store.site('us').add({ uri: us.uri })
    await us.store.site('eu').add({ uri: eu.uri })
    const audit = eu.store.stream('default/audit')
    await audit.create({ scaling: { segments: 1 } })
    await audit.write(0)
    await us.store.mirror('default/audit').create({ from: 'eu' })
    await sites.until(async () => (await us.store.mirrors())[0]?.isComplete)
    const client = await KafkaClient.connect(world.node('kafka').host, { host: 'us', port: 9092 })
    await sites.until(async () => (await client.offsetAt('audit', -1).catch(() => 0)) === 1)
    const { borrow } = Source.prototype
    t.mock.method(Source.prototype, 'borrow', function (this: Source, ...call: Parameters<typeof borrow>) {
      return world.sleep(60_000).then(() => borrow.apply(this, call))
    })
    for (const end of [1, 2]) {
      if (end === 2) await audit.scale(2)
      await audit.write(end)
      await world.sleep(10_000)
      const { highWatermark, lastStableOffset } = await client.fetch('audit', end, { maxWaitMs: 0 })
      ok(highWatermark > end && lastStableOffset > end)
      await rejects(client.offsetAt('audit', -1), { code: Code.OFFSET_NOT_AVAILABLE })
      await world.sleep(60_000)
      strictEqual(await client.offsetAt('audit', -1), end + 1)
      strictEqual((await client.fetch('audit', end + 1, { maxWaitMs: 0 })).highWatermark, end + 1)
    }
    await sites.close()
  }).then(() => undefined))
