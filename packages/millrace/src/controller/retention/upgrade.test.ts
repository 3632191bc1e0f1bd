import { deepStrictEqual, ok } from 'node:assert/strict'
import { test } from 'node:test'
import { RetentionType } from '../../protocol/controller/messages.ts'
import { GrownSegments } from '../../segment-store/load/growth.ts'
import { FakeSegments } from '../../testing/fakes/segments.ts'
import { openController, streamConfig } from '../../testing/harness/controller.ts'
import { simulate } from '../../testing/sim/simulate.ts'
import type { RetentionEvent } from './retainer.ts'

const HOUR = 3_600_000

test('retention upgrade: a store from an earlier version loses nothing in the first 24 hours, and its policies are reported', async () => {
  await simulate(
    'upgrade',
    async (world) => {
      const { host } = world.node('a')
      const fake = new FakeSegments()
      const kept = { retentionType: RetentionType.SIZE, retentionParam: 10n, retentionMax: 0n }
      const before = openController(fake, fake.connect(), { host })
      await before.service.createScope({ scope: 'shop' })
      for (const stream of ['a', 'b', 'c', 'd'])
        await before.service.createStream(
          streamConfig(`shop/${stream}`, stream === 'c' ? {} : { retentionPolicy: kept }),
        )
      await before.close()
      for (const stream of ['a', 'b', 'c', 'd']) fake.append(`shop/${stream}/0.#epoch.0`, 100)
      fake.index = (_, { value }) => value
      const events: RetentionEvent[] = []
      const startOf = (stream: string): number | undefined =>
        fake.segments.get(`shop/${stream}/0.#epoch.0`)?.startOffset
      const retention = {
        growth: new GrownSegments(),
        onEvent: (event: RetentionEvent) => events.push(event),
      }
      let after = openController(fake, fake.connect(), { host, retention })
      await after.start()
      await world.sleep(HOUR)
      const found = events.flatMap((event) => (event.kind === 'found' ? event.streams : []))
      deepStrictEqual(new Set(found.map(({ stream }) => stream)), new Set(['a', 'b', 'd']))
      // A policy set now is enforced immediately, unless it is only carried along by another change.
      const changed = { ...kept, retentionParam: 20n }
      await after.service.updateStream(streamConfig('shop/a', { retentionPolicy: changed }))
      await after.service.updateStream(
        streamConfig('shop/b', { retentionPolicy: kept, tags: { tag: ['x'] } }),
      )
      await after.close()
      after = openController(fake, fake.connect(), { host, retention })
      await after.start()
      await world.sleep(22 * HOUR)
      deepStrictEqual(['a', 'b', 'c', 'd'].map(startOf), [80, 0, 0, 0])
      await world.sleep(2 * HOUR)
      deepStrictEqual(['a', 'b', 'c', 'd'].map(startOf), [80, 90, 0, 90])
      ok(events.slice(found.length).every(({ kind }) => kind === 'truncated'))
      await after.close()
    },
    { limitMs: 48 * HOUR },
  )
})
