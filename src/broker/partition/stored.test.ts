import { deepStrictEqual, strictEqual, throws } from 'node:assert/strict'
import { test } from 'node:test'
import { batchOf } from '../../test-support/kafka/batches.ts'
import { succeeded } from '../../test-support/kafka/client.ts'
import { withBroker } from '../../test-support/kafka/sim-broker.ts'
import { encodeInboxEntry } from '../inbox/entries.ts'
import { InboxState } from '../inbox/log.ts'
import { entryAt, headOfEntry, Kind, type NewEntry, nextEntry } from './entries.ts'
import { PartitionState } from './state.ts'

const EMPTY_LOG = { end: 0, size: 0, timestampMax: -1 }

/** The format fixes these texts, which have every field. */
const SNAPSHOT = [
  '{"start":1,"end":90,"size":3,"timestampMax":4,"copiedTo":5,"heldTo":6,"tail":{"segment":{"$n":"7"},"from":8},"producers":[],' +
    '"open":{"$m":[[9,{"firstOffset":10,"number":11}]]},"aborted":[],"cursors":{"$m":[[{"$n":"12"},{"at":13}]]},' +
    '"finished":{"$m":[[{"$n":"14"},true]]},"epoch":15,"switched":{"epoch":16,"offset":17,"carriedTo":18,"shifts":[19]},' +
    '"promoted":{"term":20,"offset":21},"gaps":[[22,23]],"losses":[{"from":24,"to":25,"transactions":[[26,27]]}],"homeEnds":[[28,29]],' +
    '"batchEnvelopes":true,"base":{"slot":1,"id":30,"to":31,"position":32,"cleanTo":33,"size":34,"tombstoneMs":35},' +
    '"hasForeignStart":true,"deletedTo":36,"purgeTo":37,"parts":3}',
  '{"producers":[[9,{"epoch":38,"atMs":39,"batches":[[40,41,42,43]],"committed":44,"mayHaveGap":true}]]}',
  '{"aborted":[[45,46,47,48]]}',
]
const INBOX_SNAPSHOT = [
  '{"start":0,"end":1,"size":0,"timestampMax":-1,"copiedTo":0,"heldTo":0,"tail":{"segment":{"$n":"0"},"from":0},"producers":[],' +
    '"open":{"$m":[[9,{"firstOffset":0,"number":4}]]},"aborted":[],"cursors":{"$m":[]},"finished":{"$m":[]},"epoch":0,' +
    '"promoted":{"term":0,"offset":0},"gaps":[],"losses":[],"parts":2}',
  '{"producers":[[9,{"epoch":0,"atMs":5,"batches":[[0,1,0,6,77]]}]]}',
]

test('order log: a snapshot stores each field of the state under its name, in the order of the format', () => {
  const state = new PartitionState({ isTopic: true })
  for (const part of SNAPSHOT) state.restore(Buffer.from(part))
  deepStrictEqual(state.snapshot().map(String), SNAPSHOT)
  const stored = Object.keys(JSON.parse(SNAPSHOT[0]!) as object).filter((name) => name !== 'parts')
  deepStrictEqual(Object.keys(state).toSorted(), stored.toSorted())
})

test("order log: an inbox's entries and snapshots have the fields of a partition's", () => {
  const producer = { producerId: 9, producerEpoch: 0, baseSequence: 0, isTransactional: true }
  const body = batchOf([{ value: 'v', timestamp: 6 }], producer)
  const added = encodeInboxEntry(
    { kind: 'held', transaction: 4, digest: 77, writer: 2n, firstEpoch: 3, body },
    0,
  )
  const entry = nextEntry(EMPTY_LOG, added, { atMs: 5 })
  strictEqual(
    headOfEntry(entry, 0).toString('hex', 41),
    '0000000000000002' + '4008000000000000' + '0000004d' + '000000000004',
  )
  const state = new InboxState()
  state.apply(entry)
  deepStrictEqual(state.snapshot().map(String), INBOX_SNAPSHOT)
})

test("order log: each kind's own field is in the last slot of the header", () => {
  const body = Buffer.from('body')
  const all: NewEntry[] = [
    { kind: Kind.run, skipped: 7 },
    { kind: Kind.held, transaction: 7 },
    { kind: Kind.copied, copiedTo: 7 },
    { kind: Kind.snapshot, part: 7 },
    { kind: Kind.switched, epoch: 7 },
    { kind: Kind.carried, carriedTo: 7 },
    { kind: Kind.promoted, term: 7 },
    { kind: Kind.compacted, tombstoneMs: 7 },
  ]
  for (const added of all) {
    const entry = nextEntry(EMPTY_LOG, { ...added, body }, { atMs: 5 })
    const bytes = Buffer.concat([headOfEntry(entry, body.length), body])
    strictEqual(bytes.readUIntBE(61, 6), 7)
    deepStrictEqual(entryAt(bytes, 0, 0), { ...entry, ...added, position: 0, end: bytes.length })
  }
  const last = { kind: Kind.compacted, tombstoneMs: 0, dropped: { home: 7, to: 8 } }
  const entry = { ...nextEntry(EMPTY_LOG, last, { atMs: 0 }), ...last }
  const head = headOfEntry(entry, 0)
  deepStrictEqual([head.readUIntBE(61, 6), head.readDoubleBE(19)], [7, 8])
  deepStrictEqual(entryAt(head, 0, 0), { ...entry, size: 8, position: 0, end: head.length })
})

test(
  'order log: it stores no entry that would number or copy the same events again',
  withBroker(async (broker) => {
    await broker.createTopic('t')
    succeeded(await broker.client.produce({ topic: 't', partition: 0 }, batchOf(['a'])))
    const { log } = await (await broker.server.broker()).partitions.open({
      scope: 'default',
      topic: 't',
      partition: 0,
    })
    const { position } = log
    throws(() => log.append({ kind: Kind.copied, copiedTo: 1 }), /copied once/)
    throws(
      () => log.append({ kind: Kind.run, segment: 0n, from: 0, length: 9, count: 1, skipped: 0 }),
      /offsets once/,
    )
    strictEqual(log.position, position)
  }),
)
