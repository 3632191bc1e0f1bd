import { deepStrictEqual, strictEqual, throws } from 'node:assert/strict'
import { test } from 'node:test'
import { range } from '../../testing/harness/values.ts'
import { sized } from '../../testing/size.ts'
import { KeyTable } from './key-table.ts'
import { sipHash128 } from './siphash.ts'

const tableOf = (keysMax: number, seed = 0): KeyTable =>
  new KeyTable({ bytes: (length) => Buffer.alloc(length, seed) }, keysMax)

test('key table: a full table has the last offset of each key, and takes no other', () => {
  for (const count of [...range(0, 40), sized(2000, 500_000)]) {
    const table = tableOf(count, count)
    const keys = range(0, count).map((nth) => Buffer.from(`key-${nth}`))
    for (const first of [0, 2 ** 52]) {
      for (const [nth, key] of keys.entries()) table.set(key, first + nth)
      for (const [nth, key] of keys.entries()) strictEqual(table.get(key), first + nth)
    }
    deepStrictEqual([table.free, table.get(Buffer.from('other'))], [0, undefined])
    throws(() => table.set(Buffer.from('other'), 1), /fits into the table/)
  }
})

test('key table: empty, binary and long keys stay distinct', () => {
  const keys = [
    ...range(0, 256).map((byte) => Buffer.of(byte)),
    ...['', '\0\0', 'é', `${'x'.repeat(100_000)}a`, `${'x'.repeat(100_000)}b`].map((text) =>
      Buffer.from(text),
    ),
  ]
  const table = tableOf(keys.length)
  for (const [nth, key] of keys.entries()) table.set(key, nth)
  deepStrictEqual(
    keys.map((key) => table.get(key)),
    range(0, keys.length),
  )
})

test('key table: digests equal those of `openssl mac SIPHASH`', () => {
  const counting = (length: number) => Uint8Array.from(range(0, length))
  const digest = new Int32Array(4)
  for (const [length, expected] of [
    [0, 'a3817f04ba25a8e66df67214c7550293'],
    [1, 'da87c1d86b99af44347659119b22fc45'],
    [3, '9c70b60c5267a94e5f33b6b02985ed51'],
    [4, 'f88164c12d9c8faf7d0f6e7c7bcd5579'],
    [5, '1368875980776f8854527a07690e9627'],
    [7, 'a1f1ebbed8dbc153c0b84aa61ff08239'],
    [8, '3b62a9ba6258f5610f83e264f31497b4'],
    [15, '5493e99933b0a8117e08ec0f97cfc3d9'],
    [36, '3dc47d1f29c448461e9e76ed904f6711'],
    [255, '1c9bb67528165f8e468248e3799b0eab'],
    [1001, '5dbae76dcd20ff4b1d457cf399fd541b'],
  ] as const) {
    sipHash128(new Int32Array(counting(16).buffer), counting(length), digest)
    strictEqual(Buffer.from(digest.buffer).toString('hex'), expected)
  }
})
