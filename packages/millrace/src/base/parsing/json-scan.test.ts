import { deepStrictEqual, strictEqual } from 'node:assert/strict'
import { test } from 'node:test'
import fc from 'fast-check'
import { scanJson } from './json-scan.ts'

function parses(text: string): boolean {
  try {
    JSON.parse(text)
    return true
  } catch {
    return false
  }
}

test('json scan: accepts exactly what JSON.parse accepts', () => {
  const edit = fc.tuple(fc.nat(), fc.nat(2), fc.constantFrom('', ...'{}[]",:\\ \n\t\0-+.0e1ué'.split('')))
  fc.assert(
    fc.property(fc.json(), fc.array(edit, { maxLength: 2 }), (json, edits) => {
      let text = json
      for (const [place, removed, added] of edits) {
        const at = place % (text.length + 1)
        text = text.slice(0, at) + added + text.slice(at + removed)
      }
      strictEqual(scanJson(text).invalidAt === undefined, parses(text), text)
    }),
    { numRuns: 5000 },
  )
})

test('json scan: counts values at any depth, and takes long strings', () => {
  deepStrictEqual(scanJson('{"a":[1,"[,]",{}],"b":null}'), { values: 6 })
  deepStrictEqual(scanJson(`${'[{"a":'.repeat(50_000)}1${'}]'.repeat(50_000)}`), { values: 100_001 })
  for (const part of ['€€', '\\n']) deepStrictEqual(scanJson(`"${part.repeat(4_000_000)}"`), { values: 1 })
})
