import { deepStrictEqual, strictEqual } from 'node:assert/strict'
import { test } from 'node:test'
import { SegmentError } from '../../client/wire/segment-calls.ts'
import { containerOf } from '../../protocol/hash.ts'
import { FakeSegments } from '../../testing/fakes/segments.ts'
import { SimRandom } from '../../testing/sim/sim-random.ts'
import { RETAINED_STREAMS_TABLES, type RetainedStreams, retainedStreams } from './retained-streams.ts'

function open(fake: FakeSegments, containers = 16, corrupt?: number): RetainedStreams {
  const segments = fake.connect(({ segment }) =>
    containerOf(segment, containers) === corrupt
      ? { carriedOut: false, error: new SegmentError('data-loss', segment, 'its container is corrupt') }
      : undefined,
  )
  return retainedStreams({ segments, random: new SimRandom('retained'), containers })
}

async function listed(retained: RetainedStreams): Promise<Record<string, number | undefined>> {
  const found: [string, number | undefined][] = []
  for await (const page of retained.list())
    found.push(...page.map(({ stream, fromMs }): [string, number | undefined] => [stream, fromMs]))
  return Object.fromEntries(found)
}

test('retained streams: the index and its completeness survive a restart with a corrupt container', async () => {
  for (let containers = 2; containers <= 32; containers++) {
    const fake = new FakeSegments()
    const before = open(fake, containers)
    deepStrictEqual([await listed(before), await before.isComplete()], [{}, false])
    for (const stream of ['a', 'b', 'c', 'd']) await before.add({ scope: 'shop', stream, fromMs: 5 })
    await before.add({ scope: 'shop', stream: 'a' })
    await before.remove({ scope: 'shop', stream: 'b' })
    await before.markComplete(7)
    for (let corrupt = -1; corrupt < containers; corrupt++) {
      const after = open(fake, containers, corrupt)
      deepStrictEqual(await listed(after), { a: undefined, c: 5, d: 5 })
      strictEqual(await after.isComplete(), true)
    }
    strictEqual(RETAINED_STREAMS_TABLES.filter((table) => fake.tables.has(table)).length, 2)
  }
})
