/** In which batches commits are merged and written off. */
import { deepStrictEqual, strictEqual } from 'node:assert/strict'
import { test } from 'node:test'
import { SegmentError } from '../../client/wire/segment-calls.ts'
import { FakeSegments } from '../../testing/fakes/segments.ts'
import { type ControllerFixture, openController } from '../../testing/scenes/controller.ts'
import {
  abort,
  begin,
  commit,
  mergedInto,
  openOrders,
  type OpenTransaction,
  orders,
} from '../../testing/scenes/transaction.ts'
import { simulate } from '../../testing/sim/simulate.ts'
import type { World } from '../../testing/sim/world.ts'

function openWithSlowWriteOffs(world: World): Promise<ControllerFixture> {
  const fake = new FakeSegments()
  const connection = fake.connect()
  const slow: typeof connection = {
    ...connection,
    removeFromTable: (...call) => world.sleep(5).then(() => connection.removeFromTable(...call)),
  }
  return openOrders(1, openController(fake, slow, { host: world.node('a').host }))
}

test('a full batch of commits is written off at once', async () => {
  await simulate('full batch', async (world) => {
    const fixture = await openWithSlowWriteOffs(world)
    for (let i = 0; i < 100; i++) await commit(fixture, await begin(fixture))
    await world.sleep(20)
    strictEqual(fixture.stats().transactions, 0)
  })
})

test('a controller that closes also writes off what was merged during the last write-off', async () => {
  await simulate('closing', async (world) => {
    const fixture = await openWithSlowWriteOffs(world)
    await commit(fixture, await begin(fixture))
    await world.sleep(52)
    await commit(fixture, await begin(fixture))
    await fixture.close()
    strictEqual(fixture.stats().transactions, 0)
  })
})

test('an abort is listed after the commits that had ended before it, also while others are being written off', async () => {
  await simulate('order', async (world) => {
    const fixture = await openWithSlowWriteOffs(world)
    const all: OpenTransaction[] = []
    while (all.length < 152) all.push(await begin(fixture))
    await commit(fixture, all[0]!)
    await world.sleep(52)
    for (const each of all.slice(1, -1)) await commit(fixture, each)
    await world.sleep(1)
    await abort(fixture, all.at(-1)!)
    await world.sleep(200)
    const { response } = await fixture.service.listCompletedTransactions({ streamInfo: orders })
    deepStrictEqual(
      response.map(({ txnId }) => txnId),
      all.map(({ txnId }) => txnId).toReversed(),
    )
  })
})

test('a commit keeps its place although damage prevents another one of its batch', async () => {
  await simulate('mixed batch', async (world) => {
    const fake = new FakeSegments()
    let isDamaged = false
    const connection = fake.connect(({ segment }) =>
      isDamaged && segment.startsWith('shop/orders/1.')
        ? { carriedOut: false, error: new SegmentError('data-loss', segment, 'its container is damaged') }
        : undefined,
    )
    const mergeAll: typeof connection.mergeAll = (merge) =>
      world.sleep(5).then(() => connection.mergeAll(merge))
    const { host } = world.node('a')
    const fixture = await openOrders(2, openController(fake, { ...connection, mergeAll }, { host }))
    const all: OpenTransaction[] = []
    for (const segment of [0, 1, 0, 0]) {
      const transaction = await begin({ service: fixture.service })
      await fixture.createTransactionSegment(transaction.parts[segment]!)
      all.push(transaction)
    }
    isDamaged = true
    for (const [i, pauseMs] of [1, 1, 4, 100].entries()) {
      await commit(fixture, all[i]!)
      await world.sleep(pauseMs)
    }
    deepStrictEqual(mergedInto(fake, '0.0', all), [0, 2, 3])
  })
})
