import { deepStrictEqual, strictEqual } from 'node:assert/strict'
import { test } from 'node:test'
import * as fc from 'fast-check'
import { routingKeyHash } from '../../protocol/hash.ts'
import { envelopesOf, eventsOf } from '../../protocol/kafka/batch-events.ts'
import type { KeyRange } from '../../protocol/key-range.ts'
import { batchOf } from '../../test-support/kafka/batches.ts'
import { convert, type Part } from './parts.ts'

const LOW = 0.25
const RECORDS = fc.array(
  fc.record({
    key: fc.option(fc.string({ unit: 'grapheme', maxLength: 3 })),
    value: fc.string({ maxLength: 80, size: 'max' }),
    timestamp: fc.nat(),
    headers: fc.dictionary(fc.string(), fc.string(), { maxKeys: 2 }),
  }),
  { minLength: 1, maxLength: 30 },
)
/** Some of the segments between random borders. */
const SEGMENTS = fc.uniqueArray(fc.integer({ min: 1, max: 7 })).chain((eighths) => {
  const borders = [0, ...eighths.toSorted((a, b) => a - b), 8]
  return fc.subarray(borders.slice(1).map((high, nth) => ({ low: borders[nth]! / 8, high: high / 8 })))
})

function indexOf(key: string | null, segments: readonly KeyRange[]): number {
  const hash = key === null ? LOW + 0.01 : routingKeyHash(key)
  return segments.findIndex(({ low, high }) => low < hash && hash <= high)
}

test('parts: each segment gets its events in their order, also after the segments have changed', () => {
  const check = (...[records, before, after, hasEnvelopes, gzip]: Sample): void => {
    const bytesOf = (own: typeof records): Buffer =>
      Buffer.concat(own.map((record) => (hasEnvelopes ? envelopesOf : eventsOf)(batchOf([record])).bytes))
    const requireExact = (part: Part, own: typeof records): void => {
      const keyless = own.filter(({ key }) => key === null)
      deepStrictEqual(part.events, bytesOf(own))
      deepStrictEqual([part.count, part.keyless], [own.length, [keyless.length, bytesOf(keyless).length]])
    }
    const { parts } = convert(batchOf(records, { gzip }), { hasEnvelopes, low: LOW, segments: before })
    const byIndex = Map.groupBy(records, ({ key }) => indexOf(key, before))
    strictEqual(parts.length, byIndex.size)
    for (const part of parts) {
      const own = byIndex.get(part.indexIn(before))!
      requireExact(part, own)
      const later = Map.groupBy(own, ({ key }) => indexOf(key, after))
      if (part.indexIn(after) >= 0) deepStrictEqual([...later.keys()], [part.indexIn(after)])
      const divided = part.divide(after)
      strictEqual(divided.length, later.size)
      for (const smaller of divided) requireExact(smaller, later.get(smaller.indexIn(after))!)
    }
  }
  const samples = fc.tuple(RECORDS, SEGMENTS, SEGMENTS, fc.boolean(), fc.boolean())
  type Sample = typeof samples extends fc.Arbitrary<infer Value> ? Value : never
  return fc.assert(fc.property(samples, (sample) => check(...sample)))
})
