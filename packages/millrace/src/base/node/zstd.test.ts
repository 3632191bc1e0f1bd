import { deepStrictEqual, ok, strictEqual } from 'node:assert/strict'
import { randomBytes } from 'node:crypto'
import { test } from 'node:test'
import { blockingZstd, type ZstdBatch } from '../zstd.ts'
import { nodeZstd } from './zstd.ts'

test('zstd: the worker thread answers concurrent batches, and a bad block fails alone', async (t) => {
  const warnings = t.mock.method(process, 'emitWarning')
  const text = Buffer.alloc(65_536, 'order ')
  const compress: ZstdBatch = {
    action: 'compress',
    blocks: [Buffer.from(text), randomBytes(65_536), Buffer.alloc(1)].map((input) => ({
      input,
      outputBytesMax: input.length - 1,
    })),
  }
  const frame = (await blockingZstd(compress))[0]!
  const blocks = [
    { input: frame, outputBytesMax: 65_535 },
    { input: Buffer.from('not a frame'), outputBytesMax: 65_536 },
    { input: frame, outputBytesMax: 65_536 },
  ]
  deepStrictEqual(await Promise.all([nodeZstd(compress), nodeZstd({ action: 'decompress', blocks })]), [
    [frame, undefined, undefined],
    [undefined, undefined, text],
  ])
  strictEqual(warnings.mock.callCount(), 0)
})

test('zstd: garbage does not accumulate in the worker thread', async (t) => {
  const warnings = t.mock.method(process, 'emitWarning')
  const text = Buffer.from(randomBytes(32_768).toString('hex'))
  const input = Buffer.from(text)
  const compress = (): Promise<unknown> =>
    nodeZstd({ action: 'compress', blocks: [{ input: input.fill(text), outputBytesMax: input.length }] })
  await compress()
  const before = process.memoryUsage.rss()
  for (let batch = 0; batch < 3000; batch++) await compress()
  const grownMiB = (process.memoryUsage.rss() - before) / 2 ** 20
  ok(grownMiB < 50, `${grownMiB} MiB`)
  strictEqual(warnings.mock.callCount(), 0)
})
