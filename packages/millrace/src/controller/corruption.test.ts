/** Damaged containers: they stop the streams that have data in them, and nothing else. */
import { deepStrictEqual, ok, rejects, strictEqual } from 'node:assert/strict'
import { test } from 'node:test'
import { type SegmentCalls, SegmentError } from '../client/wire/segment-calls.ts'
import { GroupRetention, RetentionType, TxnState } from '../protocol/controller/messages.ts'
import { containerOf } from '../protocol/hash.ts'
import { GrownSegments } from '../segment-store/load/growth.ts'
import { type FakeCall, FakeSegments } from '../testing/fakes/segments.ts'
import {
  CONTAINERS,
  type ControllerFixture,
  cutOf,
  fixed,
  groupConfig,
  openController,
  streamConfig,
  streamInfo,
} from '../testing/harness/controller.ts'
import { SimRandom } from '../testing/sim/sim-random.ts'
import { simulate } from '../testing/sim/simulate.ts'
import {
  abort,
  begin,
  commit,
  ended,
  mergedInto,
  openOrders,
  type OpenTransaction,
  orders,
  request,
  scale,
  segmentsOf,
  stateOf,
} from '../testing/harness/transaction.ts'
import { StaleTables } from './records/stale-tables.ts'
import { secondCopyOf, withReplication } from './records/replicated-tables.ts'
import { TRANSACTIONS_TABLE } from './transaction/record.ts'
import { POSTPONED_TABLES } from './stream/postponed-work.ts'
import { HIGHEST_TABLE, TOMBSTONES_TABLE } from './stream/tombstones.ts'

function isIn(containers: readonly number[], segment: string): boolean {
  return containers.includes(containerOf(segment, CONTAINERS))
}

/** The next controller of this store. These containers are damaged; of the controller's own tables only the given ones are. */
function startWithout(
  fake: FakeSegments,
  containers: readonly number[],
  tables: readonly string[] = [],
): ControllerFixture {
  const connection = fake.connect(({ segment }) => {
    const isSystem = segment.startsWith('_system/')
    const isDamaged = isSystem ? tables.includes(segment) : isIn(containers, segment)
    if (!isDamaged) return undefined
    return { carriedOut: false, error: new SegmentError('data-loss', segment, 'its container is damaged') }
  })
  return openController(fake, connection)
}

function postponed(fake: FakeSegments): readonly string[] {
  const tables = POSTPONED_TABLES.filter((table) => fake.tables.has(table))
  return [...new Set(tables.flatMap((table) => [...fake.dump(table).keys()]))]
}

const HALVES = [
  [0, 0.5],
  [0.5, 1],
] as const

test('streams are created and scaled around a damaged container', async () => {
  const { fake } = await openOrders()
  const damaged = Array.from({ length: CONTAINERS }, (_, container) => container)
    .filter((container) => ![...fake.segments.keys()].some((segment) => isIn([container], segment)))
    .slice(0, 8)
  const fixture = startWithout(fake, damaged)
  await scale(fixture, [0n], HALVES)
  await fixture.service.createStream(streamConfig('shop/wide', { scalingPolicy: fixed(20) }))
  for (const [stream, count] of [
    ['orders', 2],
    ['wide', 20],
  ] as const) {
    const { segmentRanges } = await fixture.service.getCurrentSegments(streamInfo(`shop/${stream}`))
    strictEqual(segmentRanges.length, count)
  }
  ok([...fake.segments.keys()].every((segment) => !isIn(damaged, segment)))
  strictEqual(fake.segments.size, 1 + 2 + 20 + 2)
  ok(POSTPONED_TABLES.every((table) => !fake.tables.has(table)))
  deepStrictEqual(fixture.failures, [])
})

test('whichever container is damaged, streams in the others obey their policies, commit and scale, and come and go', async () => {
  const retentionPolicy = { retentionType: RetentionType.SIZE, retentionParam: 10n, retentionMax: 30n }
  const streams = ['a', 'b', 'c', 'd', 'e', 'f']
  for (const containers of [3, 4, CONTAINERS])
    for (let damaged = 0; damaged < containers; damaged++)
      await simulate(`${damaged} of ${containers}`, async (world) => {
        const fake = new FakeSegments()
        fake.index = (_, { value }) => value
        const isSound = (segment: string): boolean => containerOf(segment, containers) !== damaged
        const start = async (segments: SegmentCalls): Promise<ControllerFixture> => {
          const retention = { growth: new GrownSegments() }
          const fixture = openController(fake, segments, {
            host: world.node('a').host,
            containers,
            retention,
          })
          await fixture.start()
          return fixture
        }
        const before = await start(fake.connect())
        await before.service.createScope({ scope: 'shop' })
        for (const [i, stream] of streams.entries()) {
          await before.service.createStream(streamConfig(`shop/${stream}`, { retentionPolicy }))
          const retentionType = i % 2 === 0 ? GroupRetention.MANUAL : GroupRetention.NONE
          await before.service.createReaderGroup(
            groupConfig(`shop/${stream}`, [`shop/${stream}`], { retentionType }),
          )
        }
        await before.service.createStream(streamConfig('shop/old'))
        await before.service.sealStream(streamInfo('shop/old'))
        await before.service.deleteStream(streamInfo('shop/old'))
        await world.sleep(60_000)
        await before.close()
        for (const stream of streams) fake.append(`shop/${stream}/0.#epoch.0`, 100)

        const fixture = await start(
          fake.connect(({ segment }) =>
            isSound(segment)
              ? undefined
              : {
                  carriedOut: false,
                  error: new SegmentError('data-loss', segment, 'its container is damaged'),
                },
          ),
        )
        const { service } = fixture
        await world.sleep(120_000)
        for (const [i, stream] of streams.entries()) {
          const segment = `shop/${stream}/0.#epoch.0`
          if (!isSound(segment)) continue
          strictEqual(fake.segments.get(segment)?.startOffset, i % 2 === 0 ? 70 : 90, stream)
          const info = streamInfo(`shop/${stream}`)
          const asked = request(await begin(fixture, { stream }), stream)
          await service.commitTransaction(asked)
          await world.sleep(1000)
          strictEqual((await service.checkTransactionState(asked)).state, TxnState.COMMITTED)
          const newKeyRanges = HALVES.map(([start, end]) => ({ start, end }))
          await service.scale({ streamInfo: info, sealedSegments: [0n], newKeyRanges, scaleTimestamp: 0n })
          await world.sleep(1000)
          strictEqual((await service.getCurrentSegments(info)).segmentRanges.length, 2)
          deepStrictEqual(await service.sealStream(info), { status: 0 })
          deepStrictEqual(await service.deleteStream(info), { status: 0 })
          deepStrictEqual(await service.createStream(streamConfig(`shop/${stream}`)), { status: 0 })
        }
        deepStrictEqual(await service.createScope({ scope: 'new' }), { status: 0 })
        deepStrictEqual(await service.createStream(streamConfig('new/a', { retentionPolicy })), { status: 0 })
        const unread = { retentionType: GroupRetention.AUTOMATIC }
        strictEqual((await service.createReaderGroup(groupConfig('new/g', ['new/a'], unread))).status, 0)
        deepStrictEqual(await service.deleteScopeRecursive({ scope: 'new' }), { status: 0 })
        deepStrictEqual(fixture.failures, [])
        await fixture.close()
      })
})

test('a new scope is created around a damaged container', async () => {
  const fake = new FakeSegments()
  let refusals = 5
  const connection = fake.connect(({ name, segment }) =>
    name === 'createTable' && segment.includes('/shop/') && refusals-- > 0
      ? { carriedOut: false, error: new SegmentError('data-loss', segment, 'its container is damaged') }
      : undefined,
  )
  const { service } = openController(fake, connection)
  deepStrictEqual(await service.createScope({ scope: 'shop' }), { status: 0 })
  deepStrictEqual(await service.createStream(streamConfig('shop/orders')), { status: 0 })
})

test('a stream with a segment in a damaged container can be scaled, truncated, sealed and deleted', async () => {
  const { fake } = await openOrders(4)
  const damaged = [containerOf('shop/orders/1.#epoch.0', CONTAINERS)]
  fake.append('shop/orders/1.#epoch.0', 100)
  const fixture = startWithout(fake, damaged)
  const { service } = fixture
  const steps = async (step: () => Promise<{ status: number }>, left: readonly string[]): Promise<void> => {
    deepStrictEqual((await step()).status, 0)
    deepStrictEqual(segmentsOf(fake), left)
  }
  // What writers could not write any more, they write to the new segment.
  await scale(fixture, [1n], [[0.25, 0.5]])
  deepStrictEqual(segmentsOf(fake), ['0.0', '1.0', '2.0', '3.0', '4.1'])
  const cut = cutOf({ 0: 0, 2: 0, 3: 0, '1.4': 0 })
  await steps(() => service.truncateStream({ streamInfo: orders, cut }), ['0.0', '1.0', '2.0', '3.0', '4.1'])
  await steps(() => service.sealStream(orders), ['(0.0)', '(2.0)', '(3.0)', '(4.1)', '1.0'])
  await steps(() => service.deleteStream(orders), ['1.0'])
  deepStrictEqual(await service.checkStreamExists(orders), { exists: false })
  // The container is still damaged at the next start, and whole at the one after that.
  await startWithout(fake, damaged).start()
  deepStrictEqual(segmentsOf(fake), ['1.0'])
  await openController(fake).start()
  deepStrictEqual(segmentsOf(fake), [])
  deepStrictEqual(postponed(fake), [])
})

test('while both tables of transactions are damaged, streams scale, but are not sealed: there may be commits to carry out', async () => {
  const { fake } = await openOrders()
  const connection = fake.connect(({ segment }) =>
    segment === TRANSACTIONS_TABLE || segment === secondCopyOf(TRANSACTIONS_TABLE, CONTAINERS)
      ? { carriedOut: false, error: new SegmentError('data-loss', segment, 'its container is damaged') }
      : undefined,
  )
  const fixture = openController(fake, connection)
  const { service, failures } = fixture
  await scale(fixture, [0n], HALVES)
  strictEqual((await service.createStream(streamConfig('shop/returns'))).status, 0)
  deepStrictEqual(
    failures.map(({ rpc }) => rpc),
    ['start'],
  )
  await rejects(begin(fixture), { code: 'data-loss' })
  await rejects(service.sealStream(orders), { code: 'data-loss' })
})

test('a commit that is left over from a deleted stream does not keep the next one of its name from anything', async () => {
  const { fake } = await openOrders()
  const without = (
    isMissing: (call: FakeCall) => boolean,
    code: 'data-loss' | 'disk-full',
  ): ControllerFixture =>
    openController(
      fake,
      fake.connect((call) =>
        isMissing(call)
          ? { carriedOut: false, error: new SegmentError(code, call.segment, code) }
          : undefined,
      ),
    )
  const first = without(({ name }) => name === 'mergeAll', 'disk-full')
  await scale(first, [0n], HALVES)
  const old = await begin(first)
  strictEqual(await commit(first, old), 'SUCCESS')
  await first.close()
  const tables = [TRANSACTIONS_TABLE, secondCopyOf(TRANSACTIONS_TABLE, CONTAINERS)]
  const damaged = without(({ segment }) => tables.includes(segment), 'data-loss')
  await damaged.service.deleteScopeRecursive({ scope: 'shop' })
  await openOrders(1, damaged)
  await damaged.close()
  const whole = openController(fake)
  const next = await begin(whole)
  strictEqual(await commit(whole, next), 'SUCCESS')
  strictEqual(await ended(whole, next), 'COMMITTED')
  strictEqual(await stateOf(whole, old), 'UNKNOWN')
  deepStrictEqual(await whole.service.sealStream(orders), { status: 0 })
  deepStrictEqual(whole.failures, [])
  await whole.close()
})

test('a commit into a damaged container fails, and is finished when the container is whole, even if the stream was sealed', async () => {
  const first = await openOrders(2)
  const { fake } = first
  const transactions = [await begin(first), await begin(first)]
  for (const { parts } of transactions) for (const part of parts) fake.append(part, 10)
  const damaged = [containerOf('shop/orders/1.#epoch.0', CONTAINERS)]
  const fixture = startWithout(fake, damaged)
  for (const transaction of transactions) strictEqual(await commit(fixture, transaction), 'SUCCESS')
  for (const transaction of transactions) await rejects(ended(fixture, transaction), { code: 'data-loss' })
  deepStrictEqual(await fixture.service.sealStream(orders), { status: 0 })
  deepStrictEqual(mergedInto(fake, '0.0', transactions), [0, 1])
  deepStrictEqual(segmentsOf(fake), ['(0.0)', '1.0', '1.0t', '1.0t'])
  await openController(fake).start()
  deepStrictEqual(mergedInto(fake, '1.0', transactions), [0, 1])
  deepStrictEqual(segmentsOf(fake), ['(0.0)', '(1.0)'])
})

test('a stream whose record is damaged cannot be sealed while that prevents a commit, which is finished when the record is whole', async () => {
  await simulate('damaged record', async (world) => {
    const fake = new FakeSegments()
    let refusalsLeft = 0
    const connection = fake.connect(({ name, segment }) =>
      name === 'updateTable' && segment.includes('/members') && refusalsLeft-- > 0
        ? { carriedOut: false, error: new SegmentError('data-loss', segment, 'its container is damaged') }
        : undefined,
    )
    const updateTable: typeof connection.updateTable = async (table, ...rest) => {
      if (refusalsLeft > 0 && table === TRANSACTIONS_TABLE) await world.sleep(5000)
      return connection.updateTable(table, ...rest)
    }
    const { host } = world.node('server')
    const slow = { ...connection, updateTable }
    const fixture = await openOrders(1, openController(fake, slow, { host }))
    const [transaction] = [await begin(fixture), await begin(fixture)]
    fake.append(transaction.parts[0]!, 10)
    await scale(fixture, [0n], HALVES)
    refusalsLeft = 100
    await commit(fixture, transaction)
    await rejects(ended(fixture, transaction), { code: 'data-loss' })
    await rejects(fixture.service.sealStream(orders), { code: 'data-loss' })
    await world.sleep(10_000)
    await rejects(ended(fixture, transaction), { code: 'data-loss' })
    refusalsLeft = 0
    await world.sleep(10_000)
    strictEqual(await ended(fixture, transaction), 'COMMITTED')
    await fixture.close()
  })
})

test('work that fails for another reason than damage stays postponed, and everything else goes on', async () => {
  const first = await openOrders(2)
  const { fake } = first
  await first.service.createStream(streamConfig('shop/returns'))
  const old = await begin(first)
  for (const part of old.parts) fake.append(part, 10)
  const damaged = startWithout(fake, [containerOf('shop/orders/1.#epoch.0', CONTAINERS)])
  await commit(damaged, old)
  await scale(damaged, [1n], [[0.5, 1]])
  await damaged.service.sealStream(orders)
  await damaged.close()
  const waiting = postponed(fake)
  // The container is whole again, but the volume is full.
  const full = openController(
    fake,
    fake.connect(({ name, segment }) =>
      name === 'createSegment' || name === 'updateTable'
        ? { carriedOut: false, error: new SegmentError('disk-full', segment, 'no room') }
        : undefined,
    ),
  )
  strictEqual((await full.service.getCurrentSegments(streamInfo('shop/returns'))).segmentRanges.length, 1)
  ok(full.failures.length > 0)
  await full.close()
  deepStrictEqual(
    postponed(fake),
    waiting.filter((key) => !key.startsWith('shop/orders/1.#epoch.0')),
  )
  await openController(fake).catchUp()
  deepStrictEqual(postponed(fake), [])
  deepStrictEqual(mergedInto(fake, '1.2', [old]), [0])
})

test('postponed work that fails is tried again until it succeeds, and a start waits for it only some seconds', async () => {
  await simulate('postponed', async (world) => {
    const { fake } = await openOrders(2)
    const damaged = startWithout(fake, [containerOf('shop/orders/1.#epoch.0', CONTAINERS)])
    await scale(damaged, [1n], [[0.5, 1]])
    await damaged.close()
    let failures = 8
    const segments = fake.connect(({ name, segment }) =>
      name === 'sealSegment' && failures-- > 0
        ? { carriedOut: false, error: new SegmentError('internal', segment, 'the store is not well') }
        : undefined,
    )
    const sealSegment: typeof segments.sealSegment = async (segment) => {
      if (failures === 8) await world.sleep(30_000)
      return segments.sealSegment(segment)
    }
    const { host } = world.node('server')
    const fixture = openController(fake, { ...segments, sealSegment }, { host })
    await fixture.catchUp()
    strictEqual(failures, 8)
    strictEqual((await fixture.service.getCurrentSegments(orders)).segmentRanges.length, 2)
    await world.sleep(60_000)
    deepStrictEqual(segmentsOf(fake), ['(1.0)', '0.0', '2.1'])
    deepStrictEqual(postponed(fake), [])
    strictEqual(fixture.failures.length, 8)
    await fixture.close()
  })
})

test('postponed work on a segment that was deleted meanwhile is forgotten', async () => {
  const first = await openOrders(2)
  const { fake } = first
  const transaction = await begin(first)
  for (const part of transaction.parts) fake.append(part, 10)
  const damaged = startWithout(fake, [containerOf('shop/orders/1.#epoch.0', CONTAINERS)])
  await commit(damaged, transaction)
  await damaged.service.sealStream(orders)
  await damaged.close()
  ok(postponed(fake).length > 0)
  fake.segments.delete('shop/orders/1.#epoch.0')
  const next = openController(fake)
  await next.catchUp()
  deepStrictEqual(postponed(fake), [])
  deepStrictEqual(next.failures, [])
  await next.close()
})

test('work is postponed even if the first table for it is damaged', async () => {
  const { fake } = await openOrders(2)
  const damaged = [containerOf('shop/orders/1.#epoch.0', CONTAINERS)]
  const fixture = startWithout(fake, damaged, POSTPONED_TABLES.slice(0, 2))
  await scale(fixture, [1n], [[0.5, 1]])
  strictEqual((await fixture.service.getCurrentSegments(orders)).segmentRanges.length, 2)
  await openController(fake).catchUp()
  deepStrictEqual(segmentsOf(fake), ['(1.0)', '0.0', '2.1'])
})

test('postponed work is carried out even if a table with it is damaged at the next start', async () => {
  for (const table of [POSTPONED_TABLES[0]!, POSTPONED_TABLES.at(-1)!]) {
    const { fake } = await openOrders(2)
    const damaged = startWithout(fake, [containerOf('shop/orders/1.#epoch.0', CONTAINERS)])
    await scale(damaged, [1n], [[0.5, 1]])
    await startWithout(fake, [], [table]).catchUp()
    deepStrictEqual(segmentsOf(fake), ['(1.0)', '0.0', '2.1'])
    // The rest goes when that table is whole, too.
    await openController(fake).catchUp()
    deepStrictEqual(postponed(fake), [])
  }
})

/** The tables that all streams of a scope need, or all scopes and all transactions, and the twin of each. */
function twinsOf(fake: FakeSegments): readonly (readonly [string, string])[] {
  const tables = [...fake.tables.keys()].filter((name) =>
    /\/(scopes|transactions|shop\/members\.\w+)$/.test(name),
  )
  strictEqual(tables.length, 3)
  return tables.map((table) => [table, secondCopyOf(table, CONTAINERS)])
}

test('while a table that many streams need is damaged, all goes on, and nothing of that is lost when the other one is damaged later', async () => {
  for (const nth of [0, 1, 2])
    for (const isTwinFirst of [false, true]) {
      const before = await openOrders()
      const { fake } = before
      await before.service.createScope({ scope: 'old' })
      const transaction = await begin(before)
      await before.close()
      const twins = twinsOf(fake)[nth]!
      const [first, second] = isTwinFirst ? twins.toReversed() : twins
      const damaged = startWithout(fake, [], [first!])
      const { service } = damaged
      await scale(damaged, [0n], HALVES)
      deepStrictEqual(await service.createStream(streamConfig('shop/returns')), { status: 0 })
      const open = await begin(damaged)
      strictEqual(await commit(damaged, transaction), 'SUCCESS')
      deepStrictEqual(await service.createScope({ scope: 'new' }), { status: 0 })
      deepStrictEqual(await service.deleteScope({ scope: 'old' }), { status: 0 })
      deepStrictEqual(damaged.failures, [])
      await damaged.close()
      // Both are whole for a while.
      const whole = openController(fake)
      await whole.start()
      await whole.close()
      const later = startWithout(fake, [], [second!])
      const { segmentRanges } = await later.service.getCurrentSegments(orders)
      strictEqual(segmentRanges.length, 2)
      deepStrictEqual(await later.service.checkStreamExists(streamInfo('shop/returns')), { exists: true })
      deepStrictEqual((await later.service.listScopes({})).scopes, ['_system', 'new', 'shop'])
      strictEqual(await ended(later, transaction), 'COMMITTED')
      strictEqual(await commit(later, open), 'SUCCESS')
      deepStrictEqual(await later.service.sealStream(orders), { status: 0 })
      deepStrictEqual(await later.service.deleteStream(orders), { status: 0 })
      await later.close()
    }
})

test('a twin that has missed changes does not go on alone if the other one is damaged before it has them', async () => {
  for (const isTwinFirst of [false, true])
    for (const isAtStart of [false, true]) {
      const { fake } = await openOrders()
      const twins = twinsOf(fake).find(([table]) => table.includes('members'))!
      const [first, second] = isTwinFirst ? twins.toReversed() : twins
      const damaged = isAtStart ? [first!] : []
      const fixture = startWithout(fake, [], damaged)
      await fixture.service.getCurrentSegments(orders)
      damaged.push(first!)
      await scale(fixture, [0n], HALVES)
      await fixture.close()
      await rejects(startWithout(fake, [], [second!]).service.getCurrentSegments(orders), /damaged/)
      for (const tables of [[], [second!]]) {
        const { segmentRanges } = await startWithout(fake, [], tables).service.getCurrentSegments(orders)
        strictEqual(segmentRanges.length, 2)
      }
    }
})

test('a commit that only one twin had at a crash is in both before the next controller carries it out', async () => {
  const twin = secondCopyOf(TRANSACTIONS_TABLE, CONTAINERS)
  const { fake, ...first } = await openOrders(2)
  const transaction = await begin(first)
  await first.close()
  for (const diesAt of [
    ({ name, segment }: FakeCall) => name === 'updateTable' && segment === twin,
    ({ name }: FakeCall) => name === 'mergeAll',
  ]) {
    let isDead = false
    const connection = fake.connect((call) => {
      isDead ||= diesAt(call)
      return isDead
        ? { carriedOut: false, error: new SegmentError('closed', call.segment, 'the process is gone') }
        : undefined
    })
    const dying = openController(fake, connection)
    await commit(dying, transaction).catch(() => undefined)
    await dying.close()
  }
  const last = startWithout(fake, [], [TRANSACTIONS_TABLE])
  strictEqual(await ended(last, transaction), 'COMMITTED')
  await last.close()
})

test('a table that fails while the controller runs is replaced by its twin', async () => {
  for (const nth of [0, 1, 2])
    for (const which of [0, 1]) {
      const { fake } = await openOrders()
      const failing = twinsOf(fake)[nth]![which]!
      let isDamaged = false
      const connection = fake.connect(({ segment }) =>
        isDamaged && segment === failing
          ? { carriedOut: false, error: new SegmentError('data-loss', segment, 'its container is damaged') }
          : undefined,
      )
      const fixture = openController(fake, connection)
      await fixture.service.getCurrentSegments(orders)
      isDamaged = true
      const created = ['a', 'b', 'c'].map((name) =>
        fixture.service.createStream(streamConfig(`shop/${name}`)),
      )
      for (const { status } of await Promise.all(created)) strictEqual(status, 0)
      await scale(fixture, [0n], HALVES)
      deepStrictEqual(await fixture.service.createScope({ scope: 'new' }), { status: 0 })
      strictEqual((await fixture.service.getCurrentSegments(orders)).segmentRanges.length, 2)
      const transaction = await begin(fixture)
      strictEqual(await commit(fixture, transaction), 'SUCCESS')
      strictEqual(await ended(fixture, transaction), 'COMMITTED')
      deepStrictEqual(fixture.failures, [])
      await fixture.close()
    }
})

test('a change is not refused when only its copy finds no room, and the copy is made when there is some', async () => {
  for (const nth of [0, 1, 2])
    for (const isLong of [false, true]) {
      const { fake } = await openOrders()
      const [first, second] = twinsOf(fake)[nth]!
      let refusals = 0
      const connection = fake.connect(({ name, segment }) =>
        name === 'updateTable' && segment === second && refusals-- > 0
          ? { carriedOut: false, error: new SegmentError('disk-full', segment, 'the volume has no room') }
          : undefined,
      )
      const fixture = openController(fake, connection)
      const transaction = await begin(fixture)
      refusals = isLong ? Infinity : 1
      strictEqual(await commit(fixture, transaction), 'SUCCESS')
      strictEqual(await ended(fixture, transaction), 'COMMITTED')
      const open = await begin(fixture)
      deepStrictEqual(await fixture.service.createStream(streamConfig('shop/returns')), { status: 0 })
      deepStrictEqual(await fixture.service.createScope({ scope: 'new' }), { status: 0 })
      deepStrictEqual(fixture.failures, [])
      await fixture.close()
      if (isLong) {
        const roomy = openController(fake)
        await roomy.start()
        await roomy.close()
      }
      const later = startWithout(fake, [], [first])
      deepStrictEqual(await later.service.checkStreamExists(streamInfo('shop/returns')), { exists: true })
      deepStrictEqual((await later.service.listScopes({})).scopes, ['_system', 'new', 'shop'])
      strictEqual(await commit(later, open), 'SUCCESS')
      strictEqual(await ended(later, open), 'COMMITTED')
      await later.close()
    }
})

test('a commit that one twin has stored is not refused when the volume takes nothing more after that', async () => {
  const { fake } = await openOrders()
  let writesLeft = Infinity
  const connection = fake.connect(({ name, segment }) =>
    name === 'updateTable' && writesLeft-- <= 0
      ? { carriedOut: false, error: new SegmentError('disk-full', segment, 'the volume has no room') }
      : undefined,
  )
  const fixture = openController(fake, connection)
  const transaction = await begin(fixture)
  writesLeft = 1
  strictEqual(await commit(fixture, transaction), 'SUCCESS')
  await fixture.close()
  const next = openController(fake)
  strictEqual(await ended(next, transaction), 'COMMITTED')
  await next.close()
})

test('a change whose copy finds no room gets to the twin, although another one has just made both equal', async () => {
  const fake = new FakeSegments()
  const [table, twin] = ['table', secondCopyOf('table', CONTAINERS)]
  let refusals = 0
  const calls = fake.connect(({ name, segment }) =>
    name === 'updateTable' && segment === twin && refusals-- > 0
      ? { carriedOut: false, error: new SegmentError('disk-full', segment, 'the volume has no room') }
      : undefined,
  )
  let letGo = (): void => undefined
  const held = new Promise<void>((resolve) => {
    letGo = resolve
  })
  const segments: SegmentCalls = {
    ...calls,
    async updateTable(name, updates) {
      if (name === table && String(updates[0]?.key) === 'late') await held
      return calls.updateTable(name, updates)
    },
  }
  const stored = { segments, random: new SimRandom('twins'), containers: CONTAINERS }
  const twins = withReplication(segments, {
    ...stored,
    doubtful: new StaleTables(stored),
    isReplicated: (name) => name === table,
  })
  const put = (key: string): Promise<unknown> =>
    twins.updateTable(table, [{ key: Buffer.from(key), value: Buffer.from(key), condition: 'absent' }])
  await twins.createTable(table)
  const late = put('late')
  refusals = 1
  await put('early')
  refusals = 1
  letGo()
  await late
  deepStrictEqual([...fake.dump(twin).keys()].toSorted(), ['early', 'late'])
})

test('a store from a version without twin tables gets them when it is opened', async () => {
  const first = await openOrders()
  await first.close()
  const { fake } = first
  const tables = twinsOf(fake)
  for (const [, twin] of tables) fake.tables.delete(twin)
  const old = [...fake.tables].map(([name, entries]) => [name, new Map(entries)] as const)
  fake.tables.clear()
  // New objects, without attributes.
  for (const [name, entries] of old) fake.tables.set(name, entries)
  const opened = openController(fake)
  await opened.start()
  await opened.close()
  const damaged = startWithout(
    fake,
    [],
    tables.map(([table]) => table),
  )
  strictEqual((await damaged.service.getCurrentSegments(orders)).segmentRanges.length, 1)
  deepStrictEqual(damaged.failures, [])
  await damaged.close()
})

test('while the list of finished transactions is damaged, transactions end and are remembered, and their streams can be sealed', async () => {
  const first = await openOrders()
  const { fake } = first
  const early = await begin(first)
  await commit(first, early)
  strictEqual(await ended(first, early), 'COMMITTED')
  await first.close()
  const list = '_system/_tables/finished-transactions'
  const fixture = startWithout(fake, [], [list])
  const late = await begin(fixture)
  strictEqual(await commit(fixture, late), 'SUCCESS')
  strictEqual(await ended(fixture, late), 'COMMITTED')
  strictEqual(await ended(fixture, early), 'COMMITTED')
  deepStrictEqual(await fixture.service.sealStream(orders), { status: 0 })
  strictEqual(fixture.stats().transactions, 0)
  deepStrictEqual(fixture.failures, [])
  await fixture.close()
  const listed = await openController(fake).service.listCompletedTransactions({ streamInfo: orders })
  strictEqual(listed.response.length, 2)
})

test('a container with outcomes of transactions and a table of open ones is damaged: those can still be ended', async () => {
  const fake = new FakeSegments()
  const damaged = new Set<string>()
  const connection = fake.connect(({ segment }) =>
    damaged.has(segment)
      ? { carriedOut: false, error: new SegmentError('data-loss', segment, 'its container is damaged') }
      : undefined,
  )
  const fixture = await openOrders(1, openController(fake, connection))
  const early = await begin(fixture)
  await commit(fixture, early)
  strictEqual(await ended(fixture, early), 'COMMITTED')
  const [good, bad] = [await begin(fixture), await begin(fixture)]
  for (const table of fake.tables.keys())
    if (table === TRANSACTIONS_TABLE || /finished-transactions\.\d+$/.test(table)) damaged.add(table)
  strictEqual(await commit(fixture, good), 'SUCCESS')
  strictEqual(await abort(fixture, bad), 'SUCCESS')
  strictEqual(await ended(fixture, good), 'COMMITTED')
  strictEqual(await ended(fixture, bad), 'ABORTED')
  await fixture.close()
})

test('while the numbers of deleted streams are damaged, new streams begin after all of them, and streams can be deleted', async () => {
  const first = await openOrders(3)
  const { fake } = first
  const end = async ({ service }: ControllerFixture, name: string): Promise<void> => {
    await service.sealStream(streamInfo(name))
    deepStrictEqual(await service.deleteStream(streamInfo(name)), { status: 0 })
  }
  const create = async ({ service }: ControllerFixture, name: string): Promise<bigint> => {
    deepStrictEqual(await service.createStream(streamConfig(name)), { status: 0 })
    return (await service.getCurrentSegments(streamInfo(name))).segmentRanges[0]!.segmentId.segmentId
  }
  await end(first, 'shop/orders')
  await first.close()
  const damaged = startWithout(fake, [], [TOMBSTONES_TABLE])
  deepStrictEqual(await create(damaged, 'shop/new'), 3n)
  deepStrictEqual(await create(damaged, 'shop/orders'), 3n)
  await end(damaged, 'shop/orders')
  deepStrictEqual(await create(damaged, 'shop/orders'), 4n)
  await end(damaged, 'shop/orders')
  deepStrictEqual(damaged.failures, [])
  await damaged.close()
  // The tombstones are whole again, but do not know what was deleted meanwhile.
  deepStrictEqual(await create(openController(fake), 'shop/orders'), 5n)
  // The other table is needed only while the tombstones are damaged.
  const other = startWithout(fake, [], [HIGHEST_TABLE])
  await create(other, 'shop/more')
  await end(other, 'shop/more')
})

test('while it is unknown who subscribes to a stream, that can be deleted and created again, and its groups still subscribe', async () => {
  let damaged: RegExp | undefined
  const fake = new FakeSegments()
  const connection = fake.connect(({ segment }) => {
    if (damaged?.test(segment) !== true) return undefined
    return { carriedOut: false, error: new SegmentError('data-loss', segment, 'its container is damaged') }
  })
  const { service } = openController(fake, connection)
  for (const scope of ['shop', 'office']) await service.createScope({ scope })
  await service.createStream(streamConfig('shop/orders'))
  const unread = { retentionType: GroupRetention.AUTOMATIC }
  const groups = [
    groupConfig('shop/one', ['shop/orders'], unread),
    groupConfig('office/other', ['shop/orders'], unread),
    groupConfig('shop/forgetful', ['shop/orders']),
  ]
  for (const group of groups) await service.createReaderGroup(group)
  for (const table of [/\/\d+\/subscribers/, /next\/subscribers/]) {
    damaged = table
    await service.sealStream(orders)
    deepStrictEqual(await service.deleteStream(orders), { status: 0 })
    if (table.test('next/subscribers'))
      deepStrictEqual(await service.createStream(streamConfig('shop/orders')), { status: 0 })
    damaged = undefined
    await service.createStream(streamConfig('shop/orders'))
    const { subscribers } = await service.listSubscribers(orders)
    deepStrictEqual(subscribers, ['office/other', 'shop/one'])
  }
})

test('groups subscribe to a stream that is created again, although its container would have been a damaged one', async () => {
  let damaged: readonly string[] = []
  const fake = new FakeSegments()
  const connection = fake.connect(({ segment }) => {
    if (!damaged.some((end) => segment.endsWith(end))) return undefined
    return { carriedOut: false, error: new SegmentError('data-loss', segment, 'its container is damaged') }
  })
  const fixture = await openOrders(1, openController(fake, connection))
  const { service } = fixture
  const group = groupConfig('shop/one', ['shop/orders'], { retentionType: GroupRetention.AUTOMATIC })
  await service.createReaderGroup(group)
  // The segment gets another number, too.
  damaged = ['s/orders/1/subscribers', 'shop/orders/2.#epoch.0', 's/orders/3/subscribers']
  await service.sealStream(orders)
  await service.deleteStream(orders)
  await service.createStream(streamConfig('shop/orders'))
  damaged = []
  deepStrictEqual((await service.listSubscribers(orders)).subscribers, ['shop/one'])
  deepStrictEqual(segmentsOf(fake), ['3.0'])
  deepStrictEqual(fixture.failures, [])
})

test('a table of waiting subscribers that has missed changes is not believed when it is whole again', async () => {
  const unread = { retentionType: GroupRetention.AUTOMATIC }
  const group = groupConfig('shop/one', ['shop/orders'], unread)
  const named = { scope: 'shop', readerGroup: 'one', readerGroupId: group.readerGroupId, generation: 0n }
  const steps = {
    async delete({ service }: ControllerFixture) {
      await service.sealStream(orders)
      await service.deleteStream(orders)
    },
    create: ({ service }: ControllerFixture) => service.createStream(streamConfig('shop/orders')),
    leave: ({ service }: ControllerFixture) => service.deleteReaderGroup(named),
  }
  const next = /next\/subscribers/
  for (const [story, damagedAt, damaged, expected] of [
    [['delete', 'create'], 0, next, ['shop/one']],
    // The search for its groups fails, too.
    [['delete', 'create'], 0, /\/orders\/\d\/subscribers|office\/members/, ['shop/one']],
    [['delete', 'create', 'delete', 'create', 'delete', 'create'], 1, next, ['shop/one']],
    [['delete', 'leave', 'create'], 1, next, []],
    [['delete', 'create', 'leave', 'delete', 'create'], 1, next, []],
  ] as const) {
    const { fake, service } = await openOrders()
    await service.createScope({ scope: 'office' })
    await service.createReaderGroup(group)
    let controller = openController(fake)
    for (const [at, step] of story.entries()) {
      const connection = fake.connect(({ segment }) =>
        at === damagedAt && damaged.test(segment)
          ? { carriedOut: false, error: new SegmentError('data-loss', segment, 'its container is damaged') }
          : undefined,
      )
      if (at === damagedAt || at === damagedAt + 1) controller = openController(fake, connection)
      await steps[step](controller)
    }
    const { subscribers } = await openController(fake).service.listSubscribers(orders)
    deepStrictEqual(subscribers, expected, story.join())
    for (const table of fake.tables.keys())
      if (table.includes('doubtful')) strictEqual(fake.dump(table).size, 0)
  }
})

test('while it is unknown who subscribes to a stream, changes of its subscribers are refused, and their groups stay as they are', async () => {
  const fake = new FakeSegments()
  let isDamaged = false
  const connection = fake.connect(({ segment }) =>
    isDamaged && segment.endsWith('/subscribers')
      ? { carriedOut: false, error: new SegmentError('data-loss', segment, 'its container is damaged') }
      : undefined,
  )
  const { service } = await openOrders(1, openController(fake, connection))
  const unread = { retentionType: GroupRetention.AUTOMATIC }
  const group = groupConfig('shop/one', ['shop/orders'], unread)
  await service.createReaderGroup(group)
  const named = { scope: 'shop', readerGroup: 'one', readerGroupId: group.readerGroupId, generation: 0n }
  const before = await service.getReaderGroupConfig(named)
  isDamaged = true
  for (const change of [
    () => service.updateReaderGroup(group),
    () => service.updateReaderGroup(groupConfig('shop/one', ['shop/orders'])),
    () => service.deleteReaderGroup(named),
    () => service.createReaderGroup(groupConfig('shop/two', ['shop/orders'], unread)),
  ]) {
    await rejects(change, /damaged/)
    deepStrictEqual(await service.getReaderGroupConfig(named), before)
  }
  strictEqual((await service.createReaderGroup(groupConfig('shop/two', ['shop/orders']))).status, 0)
  isDamaged = false
  deepStrictEqual((await service.listSubscribers(orders)).subscribers, ['shop/one'])
})

test('a scope can be deleted although it is unknown who subscribes to its streams', async () => {
  const fake = new FakeSegments()
  const connection = fake.connect(({ segment }) =>
    isDamaged && /\/\d+\/subscribers/.test(segment)
      ? { carriedOut: false, error: new SegmentError('data-loss', segment, 'its container is damaged') }
      : undefined,
  )
  let isDamaged = false
  const fixture = await openOrders(1, openController(fake, connection))
  const { service } = fixture
  const unread = { retentionType: GroupRetention.AUTOMATIC }
  await service.createReaderGroup(groupConfig('shop/one', ['shop/orders'], unread))
  isDamaged = true
  deepStrictEqual(await service.deleteScopeRecursive({ scope: 'shop' }), { status: 0 })
  deepStrictEqual(await service.createScope({ scope: 'shop' }), { status: 0 })
  deepStrictEqual([...fake.segments.keys()], [])
  deepStrictEqual(fixture.failures, [])
})

test('a commit that a damaged container prevents makes nothing readable, and later transactions do not wait for it', async () => {
  const first = await openOrders(2)
  const { fake } = first
  const old = await begin(first)
  for (const part of old.parts) fake.append(part, 10)
  const fixture = startWithout(fake, [containerOf('shop/orders/1.#epoch.0', CONTAINERS)])
  strictEqual(await commit(fixture, old), 'SUCCESS')
  await rejects(ended(fixture, old), { code: 'data-loss' })
  deepStrictEqual(mergedInto(fake, '0.0', [old]), [])
  await scale(fixture, [1n], [[0.5, 1]])
  const later = await begin(fixture)
  strictEqual(await commit(fixture, later), 'SUCCESS')
  strictEqual(await ended(fixture, later), 'COMMITTED')
  await rejects(ended(fixture, old), { code: 'data-loss' })
  await fixture.close()
})

test('transactions that a damaged container refuses leave no work behind', async () => {
  const { fake } = await openOrders(2)
  const fixture = startWithout(fake, [containerOf('shop/orders/1.#epoch.0', CONTAINERS)])
  await rejects(begin(fixture), { code: 'data-loss' })
  await fixture.service.sealStream(orders)
  deepStrictEqual(postponed(fake), ['shop/orders/1.#epoch.0/seal-segment'])
  await fixture.close()
})

/** A transaction on two segments, with events only for the first. The container of the second is damaged. */
async function besideDamage(): Promise<{ fixture: ControllerFixture; sound: OpenTransaction }> {
  const first = await openOrders(2)
  const fixture = startWithout(first.fake, [containerOf('shop/orders/1.#epoch.0', CONTAINERS)])
  const sound = await begin({ service: fixture.service })
  await fixture.createTransactionSegment(sound.parts[0]!)
  fixture.fake.append(sound.parts[0]!, 10)
  return { fixture, sound }
}

test('a commit waits rather than bring back a damaged segment that a scale has replaced', async () => {
  const { fixture, sound } = await besideDamage()
  await scale(fixture, [1n], [[0.5, 1]])
  const before = await fixture.service.getCurrentSegments(orders)
  await commit(fixture, sound)
  await rejects(ended(fixture, sound), { code: 'data-loss' })
  deepStrictEqual(await fixture.service.getCurrentSegments(orders), before)
  await fixture.close()
  strictEqual(await ended(openController(fixture.fake), sound), 'COMMITTED')
})

test('a commit across a scale does not wait for a damaged segment that the stream still has', async () => {
  const { fixture, sound } = await besideDamage()
  await scale(fixture, [0n], [[0, 0.5]])
  await commit(fixture, sound)
  strictEqual(await ended(fixture, sound), 'COMMITTED')
})

test('finished transactions are listed beside a commit that waits for a damaged container', async () => {
  const fake = new FakeSegments()
  const connection = fake.connect(({ name, segment }) =>
    name === 'mergeAll' && segment === 'shop/orders/1.#epoch.0'
      ? { carriedOut: false, error: new SegmentError('data-loss', segment, 'its container is damaged') }
      : undefined,
  )
  const fixture = await openOrders(2, openController(fake, connection))
  const [blocked, sound] = [await begin(fixture), await begin({ service: fixture.service })]
  for (const transaction of [blocked, sound]) await commit(fixture, transaction)
  strictEqual(await ended(fixture, sound), 'COMMITTED')
  const { response } = await fixture.service.listCompletedTransactions({ streamInfo: orders })
  deepStrictEqual(
    response.map(({ txnId }) => txnId),
    [sound.txnId],
  )
  await fixture.close()
})

test('so they are if that commit is of a transaction from before the start', async () => {
  const first = await openOrders(2)
  const old = await begin(first)
  const fixture = startWithout(first.fake, [containerOf('shop/orders/1.#epoch.0', CONTAINERS)])
  await commit(fixture, old)
  await rejects(ended(fixture, old), { code: 'data-loss' })
  deepStrictEqual((await fixture.service.listCompletedTransactions({ streamInfo: orders })).response, [])
})
