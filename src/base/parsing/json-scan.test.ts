import { deepStrictEqual, strictEqual } from 'node:assert/strict'
import { test } from 'node:test'
import * as fc from 'fast-check'
import { type JsonScan, layoutOf, scanJson, valueAt } from './json-scan.ts'

const scan = (text: string): JsonScan => scanJson(Buffer.from(text))

function parses(text: string): boolean {
  try {
    JSON.parse(text)
    return true
  } catch {
    return false
  }
}

test('json scan: accepts exactly what JSON.parse accepts', async () => {
  const edit = fc.tuple(fc.nat(), fc.nat(2), fc.constantFrom('', ...'{}[]",:\\ \n\t\0-+.0e1ué'.split('')))
  await fc.assert(
    fc.property(fc.json(), fc.array(edit, { maxLength: 2 }), (json, edits) => {
      let text = json
      for (const [place, removed, added] of edits) {
        const at = place % (text.length + 1)
        text = text.slice(0, at) + added + text.slice(at + removed)
      }
      strictEqual(scan(text).invalidAt === undefined, parses(text), text)
      const layout = /^\s|[\r\n]|\s$/.test(text) ? 'spaced' : 'one-line'
      strictEqual(layoutOf(Buffer.from(text)), parses(text) ? layout : undefined, text)
    }),
    { numRuns: 5000 },
  )
})

test('json scan: counts values at any depth, and checks escapes', () => {
  deepStrictEqual(scan('{"a":[1,"[,]",{}],"b":null}'), { values: 6 })
  deepStrictEqual(scan(`${'[{"a":'.repeat(50_000)}1${'}]'.repeat(50_000)}`), { values: 100_001 })
  for (const text of ['"\\u20aC\\n"', '"\\u20a"', '"\\u20ag"', '"\\x"'])
    strictEqual(scan(text).invalidAt === undefined, parses(text), text)
})

test('json scan: finds the member that JSON.parse keeps, however its name is spelled', () => {
  const json = Buffer.from('{"a":1,"\\u0061":{"é":[true, {"":"x"}],"e":2} , "b\\n":3}')
  const found = [['a', 'é', '1', ''], ['a', 'e'], ['b\n'], ['a', 'é', '2'], ['c']].map((path) =>
    valueAt(json, path)?.toString(),
  )
  deepStrictEqual(found, ['"x"', '2', '3', undefined, undefined])
  strictEqual(valueAt(Buffer.from('{"a":1,"b":}'), ['a']), undefined)
})
