import { deepStrictEqual, equal, ok, throws } from 'node:assert/strict'
import { test } from 'node:test'
import * as fc from 'fast-check'
import { COMPRESSORS, compressed, snappyJava } from '../../test-support/kafka/compressors.ts'
import { sized } from '../../test-support/size.ts'
import { decodeRecords, encodeBatch, Records } from './batch.ts'
import { decompress, RECORDS_BYTES_MAX } from './compression.ts'
import { Code, KafkaError } from './errors.ts'

const RUNS = { numRuns: sized(100, 20_000) }
const [SNAPPY, LZ4] = [2, 3]
/** With repetitions near and far, and stretches that do not compress. */
const compressible = fc
  .array(fc.tuple(fc.uint8Array({ maxLength: 300, size: 'max' }), fc.integer({ min: 1, max: 20 })), {
    maxLength: 6,
  })
  .map((runs) =>
    Buffer.concat([...runs, ...runs].flatMap(([bytes, times]) => Array<Uint8Array>(times).fill(bytes))),
  )

test('kafka compression: restores what each codec has compressed', async () => {
  await fc.assert(
    fc.property(compressible, (bytes) => {
      for (const [codec, compress] of COMPRESSORS) ok(decompress(codec, compress(bytes)).equals(bytes))
      ok(decompress(SNAPPY, snappyJava(bytes, 1000)).equals(bytes))
    }),
    RUNS,
  )
})

test('kafka compression: reads an LZ4 frame of the reference encoder, with its size and checksums', () => {
  const frame = Buffer.from(
    '04224d187c40a101000000000000642a000000df746f206265206f72206e6f74200d00ff6cf0072c207468617420697320746865207175657374696f6ee43cccd30000000060853ab2',
    'hex',
  )
  equal(decompress(LZ4, frame).toString(), `${'to be or not '.repeat(30)}to be, that is the question`)
})

test('kafka compression: reads LZ4 matches of any distance and length, also into an earlier block', () => {
  const start = Buffer.from('abcdefghijklmnopqrstuvwxyz')
  for (let distance = 1; distance <= start.length; distance++)
    for (let length = 19; length < 60; length++) {
      const frame = Buffer.concat([
        Buffer.from('04224d184040c01a000080', 'hex'),
        start,
        Buffer.of(6, 0, 0, 0, 0x0f, distance, 0, length - 19, 0x10, 0x21, 0, 0, 0, 0),
      ])
      const repeated = Buffer.alloc(length, start.subarray(-distance))
      equal(decompress(LZ4, frame).toString(), `${start.toString()}${repeated.toString()}!`)
    }
})

test("kafka compression: refuses a match at the distance 0, which would show an earlier batch's bytes", () => {
  const frame = Buffer.from('04224d184040c00600000010610000102100000000', 'hex')
  const at = frame.indexOf('a') + 1
  frame[at] = 1
  equal(decompress(LZ4, frame).toString(), 'aaaaa!')
  frame[at] = 0
  throws(() => decompress(LZ4, frame), KafkaError)
})

test('kafka compression: all batches share one buffer, and only a cursor that borrows it depends on that', () => {
  const batchOf = (text: string, codec: number): Buffer => {
    const record = { offset: 0, timestamp: 0, key: null, value: Buffer.alloc(100_000, text), headers: [] }
    return compressed(encodeBatch([record], { baseOffset: 0, count: 1 }), codec)
  }
  const buffers = new Set<ArrayBufferLike>()
  for (const codec of COMPRESSORS.keys()) {
    const [kept] = decodeRecords(batchOf('a', codec))
    const overwritten = Records.borrowing(batchOf('b', codec))
    buffers.add(overwritten.input.buffer).add(Records.borrowing(batchOf('c', codec)).input.buffer)
    equal(kept!.value!.toString(), 'a'.repeat(100_000))
    throws(() => overwritten.next(), /overwritten/)
  }
  equal(buffers.size, 1)
})

test('kafka compression: stops at the limit in every codec', () => {
  const bomb = Buffer.alloc(RECORDS_BYTES_MAX + 1)
  for (const [codec, compress] of COMPRESSORS)
    throws(() => decompress(codec, compress(bomb)), { code: Code.MESSAGE_TOO_LARGE })
  throws(() => decompress(SNAPPY, snappyJava(bomb, 32 * 1024)), { code: Code.MESSAGE_TOO_LARGE })
  deepStrictEqual(decompress(LZ4, COMPRESSORS.get(LZ4)!(bomb.subarray(1))).length, RECORDS_BYTES_MAX)
})

test('kafka compression: refuses Snappy blocks whose lengths lie', () => {
  const blocks = {
    'a literal of 2^32 - 5 bytes': '10fcfaffffff00',
    'less than declared': '050061',
    'more than declared': '01046162',
    '4 GiB declared': 'ffffffff0f0061',
    'a match before the start': '0500610102',
  }
  for (const [what, hex] of Object.entries(blocks))
    throws(() => decompress(SNAPPY, Buffer.from(hex, 'hex')), { code: Code.INVALID_RECORD }, what)
})

test('kafka compression: corrupt input gives a Kafka error or bounded output', async () => {
  const changes = fc.array(fc.tuple(fc.nat(), fc.constantFrom(0, 0x0f, 0x7f, 0x80, 0xfc, 0xff)), {
    maxLength: 6,
  })
  await fc.assert(
    fc.property(compressible, changes, fc.nat(4), (bytes, changed, cut) => {
      for (const [codec, compress] of COMPRESSORS) {
        const input = compress(bytes)
        for (const [at, byte] of changed) input[at % input.length] = byte
        try {
          ok(decompress(codec, input.subarray(0, input.length - cut)).length <= RECORDS_BYTES_MAX)
        } catch (error) {
          if (!(error instanceof KafkaError)) throw error
        }
      }
    }),
    RUNS,
  )
})
