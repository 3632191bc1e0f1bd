/** States that the earlier version leaves only for a moment, built entry by entry. */
import { deepStrictEqual, match, rejects, strictEqual } from 'node:assert/strict'
import { test } from 'node:test'
import { type Entry, headOfEntry, Kind } from '../../../broker/partition/entries.ts'
import { containerOf } from '../../../protocol/hash.ts'
import { ORDER_LOG } from '../../../protocol/segment/segment-attributes.ts'
import { newSegment } from '../../../segment-store/state/segment.ts'
import { ContainerState } from '../../../segment-store/state/state.ts'
import { range } from '../../../test-support/harness/values.ts'
import { batchOf } from '../../../test-support/kafka/batches.ts'
import { openTable, putValue } from '../first-formats/tables.ts'
import { Image, type OldSegment, type Part } from '../image.ts'
import type { Migration } from '../migration.ts'
import { checkRenamedTopics } from './renamed-topics.ts'
import { migrateOrderLogs } from './step.ts'

const CONTAINERS = 4
const LAYOUT = { partitions: [{ low: 0, home: 0, sinceEpoch: 0 }] }

function emptyMigration(): Migration {
  const image = new Image(
    [],
    range(0, CONTAINERS).map(() => new ContainerState()),
  )
  return {
    format: 10,
    storeId: 'store',
    era: 1,
    nowMs: 1000,
    image,
    names: [],
    problems: new Set(),
    notes: new Set(),
  }
}

function addSegment({ image }: Migration, name: string, bytes: Buffer): Part {
  const segment = { ...newSegment({ id: 1, name, type: 'stream', nowMs: 0 }), length: bytes.length }
  segment.sparseIndex.arrive(0, 0, 0)
  return image.add(segment, async (from, to) => bytes.subarray(from, to))
}

/** It has one segment, and an order log with a batch that is committed, but still held. Returns that log. */
function addStream(
  migration: Migration,
  name: string,
  record: object,
  events: Buffer = Buffer.alloc(0),
): Part {
  const whole = { settings: {}, segments: [[0, 0, 0, 1]], topic: { configs: {}, layout: LAYOUT }, ...record }
  putValue(
    openTable(migration, '_system/_tables/shop/members.0'),
    `s/${name}`,
    Buffer.from(JSON.stringify({ r: whole })),
  )
  addSegment(migration, `shop/${name}/0.#epoch.0`, events)
  const body = batchOf(['held'])
  const fields = {
    offset: 0,
    count: 1,
    size: body.length,
    timestampMax: -1,
    atMs: 0,
    segment: 0n,
    from: 0,
    length: 0,
    transaction: 0,
  }
  const entry: Entry = { ...fields, kind: Kind.held, body }
  return addSegment(
    migration,
    `shop/${name}/0.#epoch.0#kafka.log`,
    Buffer.concat([headOfEntry(entry, body.length), body]),
  )
}

test('migrate: held records that wait for an unfinished switch or lie behind bytes that are no events are all named', async () => {
  const migration = emptyMigration()
  addStream(migration, 'fine', {})
  addStream(migration, 'left', { continuedIn: { stream: 'entered' } })
  addStream(migration, 'entered', {
    segments: [[0, 1, 0, 1]],
    topic: { configs: {}, layout: LAYOUT, continues: { epoch: 1 } },
  })
  addSegment(migration, 'shop/entered/0.#epoch.1', Buffer.alloc(0))
  addStream(migration, 'bytes', {}, Buffer.from('these are no events'))
  await migrateOrderLogs(migration)
  deepStrictEqual(
    Array.from(
      migration.problems,
      (problem) => /shop\/\w+ (is unfinished|has bytes that are no events)/.exec(problem)![0],
    ).toSorted(),
    ['shop/bytes has bytes that are no events', 'shop/entered is unfinished', 'shop/left is unfinished'],
  )
  const { segment, read } = migration.image.find('shop/fine/0.#epoch.0')!
  strictEqual(String(await read(8, segment.length)), 'held')
})

test('migrate: an order log whose accepted loss no leader has passed is refused', async () => {
  const migration = emptyMigration()
  const log = addStream(migration, 'holed', {})
  const stored = { losses: async () => [{ from: 0, to: log.segment.length }] } as OldSegment
  Object.assign(log, { stored })
  await rejects(migrateOrderLogs(migration), {
    code: 'damaged',
    message: /has not been opened since its loss was accepted/,
  })
})

test("migrate: a renamed topic's transaction is refused if its events could not be committed", () => {
  const rename = (name: string): string => name.replace('a.b', 'a.--b')
  const isApart = (home: number): boolean =>
    containerOf(`shop/a.--b/${home}`, CONTAINERS) !== containerOf('shop/a.--b/0', CONTAINERS)
  const apart = range(1, 20).find(isApart)!
  const problemsOf = (stream: string, home: number, { length = 10, startOffset = 0 } = {}): string => {
    const migration = emptyMigration()
    const part = addSegment(
      migration,
      `shop/${stream}/${home}.#epoch.0#transaction.${'0'.repeat(32)}`,
      Buffer.alloc(length),
    )
    part.segment.startOffset = startOffset
    part.segment.attributes.set(ORDER_LOG, 0)
    checkRenamedTopics(migration, { segment: rename, users: (text) => text })
    return [...migration.problems].join()
  }
  match(problemsOf('a.b', apart), /The topic shop\/a_b has an unfinished transaction/)
  match(problemsOf('a.b', 0, { startOffset: 5 }), /The topic shop\/a_b has an unfinished transaction/)
  deepStrictEqual(
    [
      problemsOf('a.b', 0),
      problemsOf('a.b', apart, { length: 0 }),
      problemsOf('same', 0, { startOffset: 5 }),
    ],
    ['', '', ''],
  )
})
