import { strictEqual } from 'node:assert/strict'
import { isUtf8 } from 'node:buffer'
import { test } from 'node:test'
import * as fc from 'fast-check'
import { JsonWriter } from './json-writer.ts'

test('json writer: writes what JSON.stringify writes, from any capacity', async () => {
  const text = fc.oneof(fc.string({ maxLength: 40 }), fc.string({ unit: 'binary', maxLength: 40 }))
  const bytes = fc.oneof(text, fc.uint8Array()).map((one) => Buffer.from(one))
  await fc.assert(
    fc.property(fc.nat(64), fc.array(fc.tuple(text, bytes)), (capacity, parts) => {
      const json = new JsonWriter(capacity)
      let expected = ''
      for (const [piece, source] of parts) {
        strictEqual(json.text(piece).bytes(Buffer.from(piece)).string(source), isUtf8(source))
        expected += piece + piece + JSON.stringify(source.toString())
      }
      strictEqual(json.toString(), expected)
      strictEqual(json.toBuffer().toString(), expected)
    }),
    { numRuns: 1000 },
  )
})
