/** Linked frames when the log closes, fails or is slow. file-log-crash.test.ts has their recovery. */
import { deepStrictEqual, strictEqual } from 'node:assert/strict'
import { test } from 'node:test'
import { LogStore, putDurably } from '../../test-support/stores/log-store.ts'
import { simulate } from '../../testing/sim/simulate.ts'
import type { World } from '../../testing/sim/world.ts'

const LARGE = 3_000_000

/** Checks at the end how many operations each container has acknowledged, and that a recovery finds just those. */
function withLog(
  kept: number,
  scenario: (store: LogStore, world: World) => Promise<void>,
): () => Promise<void> {
  const play = async (world: World): Promise<void> => {
    const node = world.node('a')
    const store = new LogStore(2)
    await store.open(node.host)
    for (const container of store.containers) await putDurably(container)
    await world.sleep(1000)
    await scenario(store, world)
    await world.sleep(1000)
    const acknowledged = store.containers.map((container) => container.acknowledged)
    node.crash({ power: true })
    await store.open(node.restart())
    const recovered = store.containers.map(({ through }) => through)
    deepStrictEqual([...acknowledged, ...recovered], [kept, kept, kept, kept])
  }
  return async () => void (await simulate(1, play))
}

/** `bytes` is what the log is told. */
function link({ containers, log }: LogStore, bytes: number): void {
  for (const container of containers) container.put({ lengths: [100] })
  log.link!([0, 1], bytes)
}

for (const bytes of [200, LARGE]) {
  test(
    `linked frames: the quarantine of one container stops the log, and fails all, with ${bytes} bytes`,
    withLog(1, async (store) => {
      link(store, bytes)
      store.container(0).log.quarantine()
      strictEqual(store.log.failure?.code, 'damaged')
      strictEqual(store.containers.flatMap(({ failures }) => failures).length, 2)
    }),
  )

  test(
    `linked frames: a log that is closing takes none, with ${bytes} bytes`,
    withLog(1, async (store, world) => {
      const closing = store.log.close()
      await world.sleep(0.001)
      link(store, bytes)
      await closing
    }),
  )
}

test(
  'linked frames: a large link takes no further frames, so that one file need not hold all that waits',
  withLog(31, async (store, world) => {
    const files = new Set<number>()
    store.container(0).onDurable = (number) => files.add(store.container(0).fileOf(number))
    for (let left = 30; left > 0; left--) link(store, LARGE)
    await world.sleep(1000)
    strictEqual(files.size > 1, true)
  }),
)
