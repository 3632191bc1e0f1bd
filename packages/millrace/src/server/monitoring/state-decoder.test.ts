import { strictEqual, throws } from 'node:assert/strict'
import { test } from 'node:test'
import { encodeGroupChange } from '../../protocol/reader-group/group-changes.ts'
import { StateDecoder } from './state-decoder.ts'

function completion(predecessors: number): Buffer {
  const successors = new Map([
    ['a/b/9.#epoch.1', Array.from({ length: predecessors }, (_, id) => BigInt(id))],
  ])
  const ranges = new Map([
    ['a/b/9.#epoch.1', { low: 0, high: 1 }],
    ['a/b/0.#epoch.0', { low: 0, high: 1 }],
  ])
  const update = {
    kind: 'complete-segment',
    reader: 'one',
    segment: 'a/b/0.#epoch.0',
    successors,
    ranges,
  } as const
  return encodeGroupChange({ kind: 'updates', updates: [update] })
}

test('invented states are refused before they fill the memory, alone or together, and small groups go on', () => {
  const all: StateDecoder[] = []
  for (let nth = 0; nth < 5; nth++) all.push(new StateDecoder(() => all))
  const large = completion(90_000)
  for (const decoder of all.slice(0, 3)) decoder.decode(large)
  throws(() => all[0]!.decode(completion(20_000)), /larger than any real one/)
  throws(() => all[3]!.decode(large), /larger than any real one/)
  all[3]!.decode(completion(29_500))
  all[4]!.decode(completion(900))
  strictEqual(all[4]!.entries, 903)
})
