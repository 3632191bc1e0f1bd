/** A simulated server, and a client whose first write with a key has told it that later ones need no transaction. */
import type { TestContext } from 'node:test'
import { contextOf, type Store } from '../../client/store.ts'
import type { Stream } from '../../client/stream.ts'
import { simulate } from '../../testing/sim/simulate.ts'
import type { World } from '../../testing/sim/world.ts'
import { readAll } from '../harness/values.ts'
import { connect, type CrashingOptions, CrashingServer } from './crashing-server.ts'
import { closeAndCheckLeaks } from './leak-check.ts'

interface Setting {
  readonly world: World
  readonly server: CrashingServer
  readonly store: Store
  /** It has the event 0. */
  readonly payments: Stream<number>
  readonly pay: (n: number, idempotencyKey?: string) => Promise<void>
  /** Those that the client has asked for since that event. */
  readonly transactions: () => number
}

export async function afterFirstWrite(
  t: TestContext,
  { seed = 1, ...options }: CrashingOptions & { readonly seed?: number },
  play: (setting: Setting) => Promise<void>,
): Promise<void> {
  await simulate(seed, async (world) => {
    const server = new CrashingServer(world, {}, options)
    await server.start()
    const store = connect(world.node('client').host)
    const payments = store.stream<number>('shop/payments', { key: String })
    const pay = (n: number, idempotencyKey = `k${n}`): Promise<void> => payments.write(n, { idempotencyKey })
    await pay(0)
    await world.sleep(100)
    const { mock } = t.mock.method(contextOf(store).controller, 'createTransaction')
    await play({ world, server, store, payments, pay, transactions: () => mock.callCount() })
    await closeAndCheckLeaks(world, [store])
    await server.stopAndCheckLeaks()
  })
}

export async function sorted(stream: Stream<number>): Promise<number[]> {
  return (await readAll(stream)).toSorted((a, b) => a - b)
}
