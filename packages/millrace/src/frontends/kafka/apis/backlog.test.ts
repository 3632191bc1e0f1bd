import { strictEqual } from 'node:assert/strict'
import { test } from 'node:test'
import { Source } from '../../../broker/partition/source.ts'
import { withBroker } from '../../../test-support/kafka/sim-broker.ts'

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
        const { read } = Source.prototype
        t.mock.method(Source.prototype, 'read', function (this: Source, ...call: Parameters<typeof read>) {
          return world.sleep(5).then(() => read.apply(this, call))
        })
        if (place === 'another node') t.mock.method(Source.prototype, 'localEnd', () => undefined)
        machine.disk.delays = { ...machine.disk.delays, syncMs: 50 }
        let next = 0
        for (let isAtEnd = false; !isAtEnd; ) {
          const fetched = await client.fetch('audit', next, { maxWaitMs: 0 })
          next = fetched.next
          isAtEnd = next >= fetched[end]
        }
        strictEqual(next, 10)
      })())
