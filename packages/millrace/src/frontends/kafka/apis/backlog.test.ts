import { strictEqual } from 'node:assert/strict'
import { test } from 'node:test'
import { Source } from '../../../broker/partition/source.ts'
import { withBroker } from '../../../test-support/kafka/sim-broker.ts'

test('kafka fetch: the first consumer of a stream sees no end while its events get offsets', (t) =>
  withBroker(async ({ store, client, world }) => {
    for (let nth = 0; nth < 10; nth++) {
      await store.stream('audit').write(nth)
      await world.sleep(2000)
    }
    const { read } = Source.prototype
    t.mock.method(Source.prototype, 'read', function (this: Source, ...call: Parameters<typeof read>) {
      return world.sleep(100).then(() => read.apply(this, call))
    })
    const { highWatermark } = await client.fetch('audit', await client.offsetAt('audit', -2), {
      maxWaitMs: 500,
    })
    strictEqual(highWatermark, 10)
  })())
