import { deepStrictEqual, ok, strictEqual } from 'node:assert/strict'
import { test } from 'node:test'
import type { ModelContainer } from '../../test-support/models/log.ts'
import { simulate } from '../../testing/sim/simulate.ts'
import type { World } from '../../testing/sim/world.ts'
import { sized } from '../../test-support/size.ts'
import { LOG_DIRECTORY, LogStore, putDurably } from '../../test-support/stores/log-store.ts'
import { logName } from './format/names.ts'

const FILES_MAX = 8

/** Writes much and drops it at once, so that the log can free its files. */
async function churn(container: ModelContainer, times = 60): Promise<void> {
  for (let nth = 0; nth < times; nth++)
    await putDurably(container, { lengths: [9000], drop: container.extents.slice(0, -1) })
}

function logStore(containers: number): LogStore {
  const store = new LogStore(containers)
  for (const container of store.containers)
    container.onCheckpointDue = () => void container.checkpoint().catch(() => undefined)
  return store
}

async function restart(world: World, store: LogStore): Promise<void> {
  const node = world.node('a')
  if (world.random.chance(0.5)) await store.log.close()
  node.crash({ power: world.random.chance(0.5) })
  await store.open(node.restart())
}

/** Changes one bit in a frame of the container, or changes it back. */
async function flip(world: World, metadata: string): Promise<void> {
  const node = world.node('a')
  const { disk } = node.host
  for (const name of (await disk.list(LOG_DIRECTORY)).filter((one) => /^log-\d+$/.test(one))) {
    const file = await disk.open(`${LOG_DIRECTORY}/${name}`, 'read')
    const bytes = Buffer.alloc(await file.size())
    await file.read(bytes, 0)
    await file.close()
    const at = bytes.indexOf(metadata)
    if (at >= 0) return node.disk.flipBit(file.path, at + metadata.length, 3)
  }
  throw new Error('The frame is gone')
}

test("quarantine: keeps the container's files without unbounded log growth, and ends once they are repaired", async () => {
  for (let seed = 0; seed < sized(2, 12); seed++)
    await simulate(`repaired ${seed}`, async (world) => {
      const store = logStore(3)
      const [busy, damaged, idle] = store.containers as [ModelContainer, ModelContainer, ModelContainer]
      await store.open(world.node('a').host)
      for (const container of store.containers) await putDurably(container, { lengths: [500], filler: 7 })
      if (seed % 2 === 0) await damaged.checkpoint()
      await putDurably(damaged, { lengths: [500], filler: 3000 })
      await putDurably(idle)
      await world.sleep(200)
      const frame = '"drop":[],"filler":3000}\n'
      await flip(world, frame)
      for (let run = 0; run < 4; run++) {
        await restart(world, store)
        deepStrictEqual(store.damaged, [damaged.id])
        await churn(busy, world.random.pick([2, 60]))
        await world.sleep(100)
        const { files } = store.log.stats
        ok(files <= FILES_MAX, `${files} files in run ${run}`)
        await idle.verify()
      }
      await flip(world, frame)
      for (let run = 0; run < 3; run++) {
        await restart(world, store)
        deepStrictEqual(store.damaged, [])
        strictEqual(damaged.through, 2 + run)
        for (const container of store.containers) await container.verify()
        await putDurably(damaged)
        if (run > 0) await churn(busy)
      }
      await churn(damaged)
      await world.sleep(100)
      ok(store.log.stats.files <= FILES_MAX, `${store.log.stats.files} files at last`)
    })
})

test("quarantine: the container's last frames survive many short runs", async () => {
  await simulate('short runs', async (world) => {
    const store = logStore(2)
    const [busy, damaged] = store.containers as [ModelContainer, ModelContainer]
    damaged.onCheckpointDue = () => undefined
    await store.open(world.node('a').host)
    await putDurably(damaged, { filler: 3000 })
    while (busy.fileOf(await putDurably(busy)) < 3);
    await putDurably(damaged)
    const frame = '"drop":[],"filler":3000}\n'
    await flip(world, frame)
    for (let run = 0; run < 4; run++) {
      await restart(world, store)
      deepStrictEqual(store.damaged, [damaged.id])
      if (run < 3) await putDurably(busy)
      else await churn(busy)
    }
    await flip(world, frame)
    await restart(world, store)
    deepStrictEqual(store.damaged, [])
    strictEqual(damaged.through, 2)
    await damaged.verify()
  })
})

test('quarantine: a container that fails at runtime pins no later files, and recovers on restart', async () => {
  for (let seed = 0; seed < sized(3, 10); seed++)
    await simulate(`failed ${seed}`, async (world) => {
      const store = logStore(2)
      const [busy, failed] = store.containers as [ModelContainer, ModelContainer]
      await store.open(world.node('a').host)
      await putDurably(failed)
      if (seed % 2 === 0) await failed.checkpoint()
      await churn(busy, 20)
      if (seed % 3 > 0) await putDurably(failed)
      const { through } = failed
      failed.onCheckpointDue = () => undefined
      failed.log.quarantine()
      await churn(busy)
      await world.sleep(100)
      ok(store.log.stats.files <= FILES_MAX, `${store.log.stats.files} files`)
      await restart(world, store)
      strictEqual(failed.through, through)
      await failed.verify()
      await putDurably(failed)
      await churn(busy)
      await restart(world, store)
      strictEqual(failed.through, through + 1)
      await failed.verify()
    })
})

test('quarantine: a container that may have lost all its frames is not later mistaken for a new one', async () => {
  await simulate('unknown', async (world) => {
    const node = world.node('a')
    const store = logStore(3)
    const [busy, lost, other] = store.containers as [ModelContainer, ModelContainer, ModelContainer]
    await store.open(node.host)
    for (const container of [busy, lost, other, busy]) await putDurably(container, {})
    await store.log.close()
    // The frame after the lost ones tells only whose the last of them was.
    for (const nth of [1, 2]) node.disk.flipBit(`${LOG_DIRECTORY}/${logName(1)}`, (nth + 1) * 4096 + 70, 3)
    await store.open(node.host)
    for (let run = 0; run < 3; run++) {
      deepStrictEqual(store.damaged, [lost.id, other.id])
      await churn(busy)
      await restart(world, store)
    }
  })
})

test('quarantine: a failed container recovers although replay starts in a later file for the others', async () => {
  await simulate('later file', async (world) => {
    const store = new LogStore(2)
    const [busy, failed] = store.containers as [ModelContainer, ModelContainer]
    await store.open(world.node('a').host)
    const untilFile = async (file: number, put: ModelContainer): Promise<void> => {
      do await putDurably(put)
      while (busy.fileOf(await putDurably(busy)) < file)
    }
    await untilFile(3, failed)
    await busy.checkpoint()
    await untilFile(5, failed)
    const { through } = failed
    failed.log.quarantine()
    await untilFile(6, busy)
    for (let run = 0; run < 3; run++) {
      await world.sleep(1000)
      await restart(world, store)
      deepStrictEqual(store.damaged, [])
      strictEqual(failed.through, through)
      await failed.verify()
    }
  })
})

test('quarantine: a repaired container stays quarantined until its checkpoint fits, while the others run', async () => {
  await simulate('no room', async (world) => {
    const node = world.node('a')
    const { disk } = node
    const store = logStore(2)
    const [busy, large] = store.containers as [ModelContainer, ModelContainer]
    large.onCheckpointDue = () => undefined
    await store.open(node.host)
    // Its checkpoint is larger than the 60 KiB below plus two spare files of 128 KiB, which recovery removes.
    for (let nth = 0; nth < 56; nth++)
      await putDurably(large, { lengths: Array.from({ length: 3000 }, () => 1) })
    await putDurably(busy)
    await world.sleep(500)
    const repair = disk.losePage(`${LOG_DIRECTORY}/${logName(large.fileOf(2))}`, 4096)
    await restart(world, store)
    await churn(busy)
    await world.sleep(500)
    await store.log.close()
    // The reserve is in use.
    await node.host.disk.remove(`${LOG_DIRECTORY}/reserve`)
    disk.capacityBytes = disk.usedBytes + 60 * 1024
    repair()
    for (const capacity of [disk.capacityBytes, Infinity]) {
      disk.capacityBytes = capacity
      node.crash()
      await store.open(node.restart())
      deepStrictEqual(store.damaged, capacity === Infinity ? [] : [large.id])
      await busy.verify()
    }
    await large.verify()
  })
})
