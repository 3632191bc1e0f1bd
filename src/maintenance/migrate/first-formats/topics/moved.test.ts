import { deepStrictEqual } from 'node:assert/strict'
import { test } from 'node:test'
import { headOfEntry, Kind, nextEntry, transactionOf } from '../../../../broker/partition/entries.ts'
import { newSegment } from '../../../../segment-store/state/segment.ts'
import { batchOf } from '../../../../test-support/kafka/batches.ts'
import { SPLIT } from '../../order-logs/old-entries.ts'
import { convertBase } from './moved.ts'
import { LogWriter } from './new-log.ts'
import { entriesIn, type OldSegment } from './old-partition.ts'

/** It has one batch, and 7 in the last slot of that entry's header. */
function oldLog(kind: number): OldSegment {
  const body = batchOf([{ key: 'k', value: null }])
  const entry = nextEntry(
    { end: 0, size: 0, timestampMax: -1 },
    { kind: Kind.whole, count: 1, body },
    { atMs: 5 },
  )
  const bytes = Buffer.concat([headOfEntry(entry, body.length), body])
  bytes[8] = kind
  bytes.writeUIntBE(7, 61, 6)
  const segment = { ...newSegment({ id: 1, name: 'log', type: 'stream', nowMs: 5 }), length: bytes.length }
  return { segment, read: async (from, to) => bytes.subarray(from, to) }
}

test('migrate: the entries of an old base become compacted ones, and keep the time of their tombstones', async () => {
  const writer = new LogWriter({ position: 0, offset: 0, tail: { segment: 0n, from: 0 } })
  const entries = await Array.fromAsync(convertBase(oldLog(Kind.whole), writer))
  deepStrictEqual(
    entries.map((entry) => entry.kind === Kind.compacted && entry.tombstoneMs),
    [7, 0],
  )
})

test('migrate: each kind of old batch keeps the number of its transaction', async () => {
  for (const kind of [SPLIT, Kind.whole, Kind.held, SPLIT | 0x80])
    deepStrictEqual((await Array.fromAsync(entriesIn(oldLog(kind)))).map(transactionOf), [7])
})
