import { deepStrictEqual } from 'node:assert/strict'
import { test } from 'node:test'
import { type Envelope, pack } from '../segment/envelope.ts'
import { decodeRecords } from './batch.ts'
import { batchBytesMaxOf, Events, writeBatch } from './envelopes.ts'

const ARRIVAL_MS = 5000
const [KEY, VALUE] = [Buffer.from('a key'), Buffer.from('a value '.repeat(10))]
const ENVELOPES: Envelope[] = [
  { key: KEY, timestamp: 1000, headers: [], value: VALUE },
  { key: null, timestamp: -1, headers: [{ key: KEY, value: null }], value: Buffer.alloc(0) },
  { key: KEY, timestamp: 2 ** 50, headers: [{ key: KEY, value: VALUE }], value: null },
]

function eventOf(payload: Buffer): Buffer {
  const header = Buffer.alloc(8)
  header.writeUInt32BE(payload.length, 4)
  return Buffer.concat([header, payload])
}

test('envelopes: events become the same records wherever their pieces end, also if only some are picked', () => {
  const events = [...ENVELOPES.map(pack), VALUE].map(eventOf)
  const records = [...ENVELOPES, { key: null, timestamp: ARRIVAL_MS, headers: [], value: VALUE }]
  const data = Buffer.concat(events)
  for (let size = 1; size <= data.length; size++)
    for (const picks of [[0, 1, 2, 3], [1, 3], [2]]) {
      const pieces = Array.from({ length: Math.ceil(data.length / size) }, (_, nth) =>
        Buffer.from(data.subarray(nth * size, (nth + 1) * size)),
      )
      const { batch } = writeBatch(
        Buffer.alloc(batchBytesMaxOf(data.length, picks.length)),
        new Events(pieces),
        { baseOffset: 0, count: picks.length, arrivalMs: ARRIVAL_MS },
        picks.map((pick) => Buffer.concat(events.slice(0, pick)).length),
      )
      deepStrictEqual(
        decodeRecords(batch),
        picks.map((pick, offset) => ({ ...records[pick], offset })),
      )
    }
})
