/** The records that no writer of a fixture can make: those of crashes, of Pravega's groups, and of sites. */
import { deepStrictEqual, match, partialDeepStrictEqual, rejects, strictEqual } from 'node:assert/strict'
import { test } from 'node:test'
import { type Entry, headOfEntry, Kind } from '../../../broker/partition/entries.ts'
import { withHeaders } from '../../../client/write/event-queue.ts'
import { withTag } from '../../../controller/stream/indexes.ts'
import { RetentionType } from '../../../protocol/controller/messages.ts'
import { batchOfEvents } from '../../../protocol/kafka/batch.ts'
import { newSegment } from '../../../segment-store/state/segment.ts'
import { ContainerState } from '../../../segment-store/state/state.ts'
import { Image } from '../image.ts'
import type { Migration } from '../migration.ts'
import { migrateFirstFormat } from './step.ts'
import { entriesIn } from './topics/old-partition.ts'
import { keysOf, openTable, putValue, valueOf } from './tables.ts'

const TABLES = '_system/_tables'
const MEMBERS = `${TABLES}/shop/members.00aa`
const STORE_ID = '0123456789abcdef'
const NOW_MS = 1_800_000_000_000
const FIXED = { scaleType: 0, targetRate: 0, scaleFactor: 0, minNumSegments: 1 }
const SETTINGS = { scalingPolicy: FIXED, tags: [] }
const STREAM = {
  state: { kind: 'active' },
  createdAtMs: 5,
  settings: SETTINGS,
  hasMark: true,
  segments: [[7, 0, 0, 1]],
  epochs: [[0, 5, 'created']],
}

type Value = readonly [version: number, record: unknown]

function storeOf(tables: Readonly<Record<string, Readonly<Record<string, Value>>>>): Migration {
  const image = new Image([], [new ContainerState(), new ContainerState()])
  const given = { format: 4, storeId: STORE_ID, era: 1, nowMs: NOW_MS, names: [] }
  const migration: Migration = { ...given, image, problems: new Set(), notes: new Set() }
  for (const [name, entries] of Object.entries(tables))
    for (const [key, [v, r]] of Object.entries(entries))
      putValue(openTable(migration, name), key, Buffer.from(JSON.stringify({ v, w: 'ab', r })))
  return migration
}

async function migrated(tables: Parameters<typeof storeOf>[0]): Promise<Migration> {
  const migration = storeOf(tables)
  await migrateFirstFormat(migration)
  return migration
}

function read({ image }: Migration, table: string, key: string): Value {
  const { v, r } = JSON.parse(String(valueOf(image.find(table)!, key))) as { v: number; r: unknown }
  return [v, r]
}

test('first formats: a stream of version 1 gets its epochs, and its subscribers move to their table', async () => {
  const subscriber = (name: string, offset: number): object => ({
    name,
    groupId: 'id',
    generation: { $n: '2' },
    cut: { $m: [[{ $n: '7' }, offset]] },
  })
  const { hasMark: _, ...converted } = STREAM
  const subscribers = [subscriber('shop/a', 10), subscriber('shop/b', 20)]
  const table = `${MEMBERS}/s/orders/7/subscribers`
  const migration = await migrated({
    [MEMBERS]: { 's/orders': [1, { ...STREAM, epochs: [{ epoch: 0, startedAtMs: 5 }], subscribers }] },
    [table]: { 'shop/b': [1, subscriber('shop/b', 30)] },
  })
  deepStrictEqual(read(migration, MEMBERS, 's/orders'), [4, converted])
  deepStrictEqual(read(migration, table, 'shop/a'), [1, subscriber('shop/a', 10)])
  deepStrictEqual(read(migration, table, 'shop/b'), [1, subscriber('shop/b', 30)])
})

const PAGED = { ...STREAM, segments: [[9, 2, 0, 1]], epochs: [[2, 7, 'manual']], past: ['0000000000aa'] }

test('first formats: the pages of a history give their bounds and the first number', async () => {
  const page = {
    segments: [
      [7, 0, 0, 1, 1],
      [8, 1, 0, 1, 2],
    ],
    epochs: [
      [0, 5, 'created'],
      [1, 6, 'manual'],
    ],
  }
  const migration = await migrated({
    [MEMBERS]: { 's/orders': [2, PAGED] },
    [`${TABLES}/stream-histories-3`]: { [`${MEMBERS}/s/orders/0000000000aa`]: [1, page] },
  })
  partialDeepStrictEqual(read(migration, MEMBERS, 's/orders'), [
    4,
    { past: [['0000000000aa', 0, 2, 2]], forgotten: { before: 0, firstNumber: 7 } },
  ])
})

test('first formats: a missing page is a problem, unless its stream is being deleted', async () => {
  const deleting = { ...PAGED, state: { kind: 'deleting' } }
  const { problems } = await migrated({ [MEMBERS]: { 's/orders': [3, PAGED], 's/gone': [3, deleting] } })
  match([...problems].join('\n'), /^A page of the history of shop\/orders is missing[^\n]*$/)
})

test('first formats: a record that is corrupt or of a later version is refused', async () => {
  for (const value of [
    [5, STREAM],
    [4, null],
    [2, { ...STREAM, segments: 3 }],
  ] as const)
    await rejects(migrated({ [MEMBERS]: { 's/orders': value } }), {
      code: 'damaged',
      message: /^The record of stream 's\/orders' in .* is corrupt/,
    })
})

test('first formats: tags, sites and pending work get their indexes in both replicas', async () => {
  const records = {
    's/tagged': [4, { ...STREAM, settings: { ...SETTINGS, tags: ['hot'] } }],
    's/copy': [4, { ...STREAM, mirror: { site: 'eu' } }],
    's/tiered': [4, { ...STREAM, isTieringPending: true }],
  } as const
  const migration = await migrated({ [MEMBERS]: records, [`${MEMBERS}-1`]: records })
  for (const name of [MEMBERS, `${MEMBERS}-1`]) {
    const table = migration.image.find(name)!
    const indexes = keysOf(table).filter((key) => key.startsWith('x/'))
    deepStrictEqual(indexes, [`${withTag('hot').prefix}s/tagged`, 'x/site/s/copy', 'x/work/000000000000/0'])
    strictEqual(String(valueOf(table, indexes[2]!)), 's/tiered')
    partialDeepStrictEqual(read(migration, name, 's/tiered')[1], { hasPendingAttributes: true })
  }
})

test('first formats: the replica with the higher generation decides which streams exist', async () => {
  const migration = storeOf({
    [MEMBERS]: { 's/stale': [4, STREAM] },
    [`${MEMBERS}-2`]: { 's/new': [4, STREAM] },
  })
  migration.image.find(`${MEMBERS}-2`)!.segment.attributes.set('table generation', 9)
  await migrateFirstFormat(migration)
  for (const name of [MEMBERS, `${MEMBERS}-2`])
    deepStrictEqual(keysOf(migration.image.find(name)!), ['s/new'])
})

test('first formats: a stream that continues others gets the sums of their terms and epochs', async () => {
  const later = { ...STREAM, segments: [[8, 3, 0, 1]], epochs: [[3, 6, 'manual']] }
  const migration = await migrated({
    [MEMBERS]: {
      's/one': [4, { ...later, term: 2 }],
      's/two': [4, { ...later, term: 1, continues: { stream: 'one', epoch: 1 } }],
      's/three': [4, { ...later, continues: { stream: 'two', epoch: 3 } }],
    },
  })
  partialDeepStrictEqual(read(migration, MEMBERS, 's/three')[1], { continues: { terms: 3, epochs: 6 } })
})

test('first formats: sites and the token secret belong to this store, and tombstones get a time', async () => {
  const migration = await migrated({
    [`${TABLES}/sites`]: { sites: [1, [{ name: 'eu' }]] },
    [`${TABLES}/token-secret`]: { secret: [1, 'hush'] },
    [`${TABLES}/deleted-streams`]: {
      'shop/a': [1, { nextNumber: 3 }],
      'shop/b': [1, { nextNumber: 4, deletedAtMs: 9 }],
    },
    [`${TABLES}/retention-time`]: { time: [1, { knownMs: 1 }] },
  })
  deepStrictEqual(read(migration, `${TABLES}/sites`, 'sites')[1], [
    { name: 'eu', holder: STORE_ID, addedBy: STORE_ID },
  ])
  deepStrictEqual(read(migration, `${TABLES}/token-secret`, STORE_ID), [1, 'hush'])
  deepStrictEqual(read(migration, `${TABLES}/deleted-streams`, 'shop/a')[1], {
    nextNumber: 3,
    deletedAtMs: NOW_MS,
  })
  deepStrictEqual(read(migration, `${TABLES}/deleted-streams`, 'shop/b')[1], {
    nextNumber: 4,
    deletedAtMs: 9,
  })
  strictEqual(migration.image.find(`${TABLES}/retention-time`), undefined)
})

test('first formats: a retention that was not enforced is listed, and the operator is told', async () => {
  const retained = [
    4,
    { ...STREAM, settings: { ...SETTINGS, retentionPolicy: { retentionType: 2 } } },
  ] as const
  const migration = await migrated({
    [MEMBERS]: {
      's/listed': retained,
      's/unlisted': retained,
      's/waiting': retained,
      's/unlimited': [4, STREAM],
    },
    [`${TABLES}/retained-streams`]: { 'shop/listed': [1, {}], 'shop/waiting': [1, { fromMs: NOW_MS + 1 }] },
  })
  const listed = keysOf(migration.image.find(`${TABLES}/retained-streams`)!)
  deepStrictEqual(listed, ['shop/listed', 'shop/unlisted', 'shop/waiting'])
  deepStrictEqual(
    Array.from(migration.notes, (note) => /shop\/\w+/.exec(note)![0]),
    ['shop/unlisted', 'shop/waiting'],
  )
})

test('first formats: a compacted stream with two segments in a partition is a problem', async () => {
  const layout = { stream: 'shop/prices', containers: 2, partitions: [{ low: 0, home: 7, sinceEpoch: 0 }] }
  const topic = { configs: { 'cleanup.policy': 'compact' }, layout }
  const segments = [
    [7, 0, 0, 0.5],
    [8, 0, 0.5, 1],
  ]
  const { problems } = await migrated({ [MEMBERS]: { 's/prices': [4, { ...STREAM, segments, topic }] } })
  match([...problems].join(), /^Only a topic can hold the records of shop\/prices, but .* several segments/)
})

const HOME = 'shop/clicks/7.#epoch.0'
const LOG = `${HOME}#kafka.log`
const LAYOUT = { stream: 'shop/clicks', containers: 2, partitions: [{ low: 0, home: 7, sinceEpoch: 0 }] }
/** Set in an entry's kind if earlier events had no offsets yet. */
const AHEAD = 0x80
const EVENT = withHeaders([Buffer.from('click')])

interface Partition {
  readonly home?: Buffer
  /** The kind of the only entry, and where its event is. */
  readonly entry?: { readonly kind: number; readonly from: number }
  readonly record?: object
  readonly others?: Readonly<Record<string, Value>>
}

/** A topic with one batch of one record. */
async function migratedTopic({
  home = EVENT,
  entry = { kind: Kind.whole, from: 0 },
  record,
  others,
}: Partition): Promise<Migration> {
  const topic = { configs: {}, layout: LAYOUT }
  const migration = storeOf({ [MEMBERS]: { 's/clicks': [4, { ...STREAM, topic, ...record }], ...others } })
  const body = batchOfEvents(EVENT, 0, 1, 5)
  const fields = { offset: 0, count: 1, size: body.length, timestampMax: 5, atMs: 5, body }
  const head = headOfEntry({ ...fields, ...entry, segment: 7n, length: EVENT.length } as Entry, body.length)
  for (const [name, bytes] of [
    [HOME, home],
    [LOG, Buffer.concat([head, body])],
  ] as const) {
    const segment = { ...newSegment({ id: 1, name, type: 'stream', nowMs: 5 }), length: bytes.length }
    migration.image.add(segment, async (from, to) => bytes.subarray(from, to))
  }
  await migrateFirstFormat(migration)
  return migration
}

function kindsIn({ image }: Migration): Promise<number[]> {
  return Array.fromAsync(entriesIn(image.find(LOG)!), ({ kind }) => kind)
}

test('first formats: events without entries get a batch', async () => {
  const home = Buffer.concat([EVENT, EVENT, EVENT])
  const migration = await migratedTopic({ home })
  deepStrictEqual(await kindsIn(migration), [Kind.whole, Kind.whole, Kind.snapshot])
})

test('first formats: the log of a mirror gets no entry that its source lacks', async () => {
  deepStrictEqual(await kindsIn(await migratedTopic({ record: { mirror: { site: 'eu' } } })), [Kind.whole])
})

test('first formats: a stream that cannot be a topic gets metadata', async () => {
  const cases: readonly (readonly [Partition, RegExp])[] = [
    [{ home: Buffer.concat([EVENT, Buffer.from('no event at all')]) }, /bytes that are not events/],
    [{ entry: { kind: Kind.whole | AHEAD, from: 0 } }, /several protocols at once/],
  ]
  for (const [partition, reason] of cases) {
    const migration = await migratedTopic(partition)
    partialDeepStrictEqual(read(migration, MEMBERS, 's/clicks')[1], { settings: { kind: 'metadata' } })
    match([...migration.notes].join(), reason)
  }
})

test('first formats: a topic that is being deleted loses its order log', async () => {
  const { image } = await migratedTopic({ record: { state: { kind: 'deleting' } } })
  strictEqual(image.find(LOG), undefined)
})

test('first formats: the limits by size of a topic and of its set grow with what they now count', async () => {
  const bytes = EVENT.length
  const retentionPolicy = {
    retentionType: RetentionType.SIZE,
    retentionParam: { $n: `${bytes}` },
    retentionMax: { $n: '0' },
  }
  const setWith = (prefix: string, bytesMax: number): unknown[] => [
    `${prefix}-set`,
    { kind: 'set', settings: { prefix, bytesMax } },
  ]
  const migration = await migratedTopic({
    record: { settings: { ...SETTINGS, retentionPolicy } },
    others: { names: [1, { byName: { $m: [setWith('cl', bytes), setWith('other', bytes)] }, targets: [] }] },
  })
  const topicBytes = migration.image.find(LOG)!.segment.length
  partialDeepStrictEqual(read(migration, MEMBERS, 's/clicks')[1], {
    settings: { retentionPolicy: { ...retentionPolicy, retentionParam: { $n: `${topicBytes}` } } },
  })
  partialDeepStrictEqual(read(migration, MEMBERS, 'names')[1], {
    byName: { $m: [setWith('cl', topicBytes), setWith('other', bytes)] },
  })
})
