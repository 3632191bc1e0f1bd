import { deepStrictEqual } from 'node:assert/strict'
import { test } from 'node:test'
import { deferred } from '../../base/deferred.ts'
import { connect, CrashingServer } from '../../testing/product/crashing-server.ts'
import { simulate } from '../../testing/sim/simulate.ts'

test('a reset whose program was killed is finished by the next one that uses the group, however briefly', async () => {
  await simulate('killed reset', async (world) => {
    await new CrashingServer(world).start()
    const run = async (values: readonly number[], workMs = 0): Promise<number[]> => {
      await using store = connect(world.node('job').host)
      const orders = store.stream<number>('shop/orders', { key: String })
      await orders.writeAll(values)
      const group = orders.group('billing', { keeps: 'unreleased' })
      const read: number[] = []
      for await (const { value } of group.reader({ until: 'tail' })) {
        read.push(value)
        await world.sleep(workMs)
      }
      await group.release(await group.checkpoint())
      return read
    }
    await run([1, 2])
    const stored = deferred<void>()
    const admin = connect(world.node('admin').host, {
      controller: (controller) => ({
        ...controller,
        async updateReaderGroup(request, context) {
          await controller.updateReaderGroup(request, context)
          stored.resolve()
          return new Promise(() => undefined)
        },
      }),
    })
    void admin.stream('shop/orders', { key: null }).group('billing').reset('head')
    await stored.promise
    world.node('admin').crash()
    deepStrictEqual(await run([3]), [1, 2, 3])
    deepStrictEqual(await run([4, 5], 3000), [4, 5])
  })
})
