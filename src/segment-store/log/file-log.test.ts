import { deepStrictEqual, ok, strictEqual, throws } from 'node:assert/strict'
import { test } from 'node:test'
import type { Host } from '../../base/host.ts'
import { GatedDisk } from '../../test-support/disks/gated-disk.ts'
import { wrapDisk, wrapFile } from '../../test-support/disks/wrapped-disk.ts'
import {
  durable,
  failsWith,
  LOG_DIRECTORY,
  LogStore,
  putDurably,
} from '../../test-support/stores/log-store.ts'
import { simulate } from '../../testing/sim/simulate.ts'
import type { World } from '../../testing/sim/world.ts'
import { sized, slowTest } from '../../test-support/size.ts'
import { openSegmentStore } from '../open-store.ts'
import { LogError } from './durable-log.ts'

test('log: frames queued in the same loop iteration share one write and one fsync', async () => {
  await simulate(1, async (world) => {
    const { host } = world.node('a')
    const store = new LogStore(4)
    await store.open(host)
    await Promise.all(store.containers.map((container) => putDurably(container)))
    strictEqual(store.log.stats.syncs, 1)
    strictEqual(store.log.stats.frames, 4)
    strictEqual(store.log.stats.frameBytes, 4 * 4096)
  })
})

test('log: frames that arrive while the slots are busy form the next batch', async () => {
  await simulate(2, async (world) => {
    const { gate, host } = gated(world)
    const store = new LogStore(1)
    await store.open(host)
    const container = store.container(0)
    gate.hold(isLog)
    for (let turn = 0; turn < 10; turn++) {
      container.put({ lengths: [10] })
      container.log.wake()
      await world.sleep(1)
    }
    strictEqual(gate.waiting.length, 2, 'Two slots, two writes')
    gate.releaseAll()
    await durable(container, container.put({}))
    deepStrictEqual(container.through, 11)
    ok(store.log.stats.syncs <= 4, `${store.log.stats.syncs} syncs`)
  })
})

test('log: frames become durable in log order, whichever slot finishes first', async () => {
  await simulate(3, async (world) => {
    const { gate, host } = gated(world)
    const store = new LogStore(2)
    await store.open(host)
    const settled: string[] = []
    for (const container of store.containers)
      container.onDurable = (number) => settled.push(`${container.id}:${number}`)
    gate.hold(isLog)
    store.container(0).put({ lengths: [10] })
    store.container(0).log.wake()
    await world.sleep(1)
    store.container(1).put({ lengths: [20] })
    store.container(1).log.wake()
    await world.sleep(1)
    gate.release(1)
    await world.sleep(100)
    deepStrictEqual(settled, [])
    await failsWith(store.container(1).read({ file: 1, extent: 1, offset: 0 }), 'not-found')
    gate.releaseAll()
    await world.sleep(100)
    deepStrictEqual(settled, ['0:1', '1:1'])
    for (const container of store.containers) await container.verify()
  })
})

test('log: no container starves when another always has more', async () => {
  await simulate(4, async (world) => {
    const store = new LogStore(2)
    await store.open(world.node('a').host)
    const [greedy, modest] = [store.container(0), store.container(1)]
    for (let nth = 0; nth < 200; nth++) greedy.put({ filler: 20_000 })
    greedy.log.wake()
    await putDurably(modest)
    ok(greedy.through < 120, `${greedy.through} of the other were before it`)
  })
})

test('log: reads blocks from the current file, from older files, and after a restart', async () => {
  await simulate(5, async (world) => {
    const node = world.node('a')
    const store = new LogStore(2)
    await store.open(node.host)
    for (let nth = 0; nth < 60; nth++)
      for (const container of store.containers) await putDurably(container, { lengths: [1, 4000, 300] })
    ok(store.log.stats.files > 4)
    for (const container of store.containers) await container.verify()
    await store.log.close()
    await store.open(node.host)
    for (const container of store.containers) {
      strictEqual(container.through, 60)
      await container.verify()
    }
    deepStrictEqual(store.damage, [])
  })
})

test('log: closing during reads leaves no file open and writes nothing more', async () => {
  for (let seed = 0; seed < 20; seed++)
    await simulate(`closed during reads ${seed}`, async (world) => {
      const node = world.node('a')
      const store = new LogStore(1)
      await store.open(node.host)
      const container = store.container(0)
      for (let nth = 0; nth < 30; nth++) await putDurably(container, { lengths: [9000] })
      await world.sleep(100)
      // The next reads need the indexes of their files.
      await store.log.close()
      await store.open(node.host)
      const reads = Array.from({ length: 30 }, async (_, nth) => {
        const extent = nth + 1
        await container.read({ file: container.fileOf(extent), extent, offset: 0 })
      })
      const settled = Promise.allSettled(reads)
      await world.sleep(world.random.ratio())
      await store.log.close()
      deepStrictEqual(node.held, [])
      for (const read of await settled)
        if (read.status === 'rejected') strictEqual((read.reason as LogError).code, 'closed')
    })
})

test('log: a block that was never written, or whose file is no longer pinned, is not found', async () => {
  await simulate(6, async (world) => {
    const store = new LogStore(2)
    await store.open(world.node('a').host)
    const container = store.container(0)
    await putDurably(container, { lengths: [100] })
    await putDurably(store.container(1), { lengths: [100] })
    await failsWith(container.read({ file: 1, extent: 1, offset: 100 }), 'not-found')
    await failsWith(container.read({ file: 1, extent: 2, offset: 0 }), 'not-found')
    await failsWith(container.read({ file: 9, extent: 1, offset: 0 }), 'not-found')
    container.log.unpin(1)
    await failsWith(container.read({ file: 1, extent: 1, offset: 0 }), 'not-found')
    await store.container(1).verify()
  })
})

test('log: the first failed fsync stops the log, is not retried, and loses nothing acknowledged', async () => {
  for (let seed = 0; seed < 10; seed++) {
    await simulate(seed, async (world) => {
      const node = world.node('a')
      const store = new LogStore(3)
      await store.open(node.host)
      for (const container of store.containers) await putDurably(container)
      const end = node.disk.inject({ action: 'sync', path: isLog, times: 1 })
      for (const container of store.containers) {
        for (let nth = 0; nth < 5; nth++) container.put({ lengths: [2000] })
        container.log.wake()
      }
      await world.sleep(200)
      end()
      strictEqual(store.log.failure?.code, 'io')
      for (const container of store.containers) {
        strictEqual(container.failures.length + container.through, 6, 'Each frame is settled once')
        strictEqual(container.take(), undefined)
        const failed = durable(container, container.put({}))
        ok(isLog((await failsWith(failed, 'io')).path ?? ''))
      }
      const { syncs } = store.log.stats
      await world.sleep(2000)
      strictEqual(store.log.stats.syncs, syncs)
      await failsWith(
        store
          .container(0)
          .log.beginCheckpoint()
          .save([Buffer.alloc(0)]),
        'io',
      )
      for (const container of store.containers) await container.verify()
      await store.log.close()
      node.crash({ power: true })
      await store.open(node.restart())
      for (const container of store.containers) await container.verify()
    })
  }
})

test('log: closing writes the frames that were taken and fails the others', async () => {
  await simulate(7, async (world) => {
    const { gate, host } = gated(world)
    const store = new LogStore(1)
    await store.open(host)
    const container = store.container(0)
    gate.hold(isLog)
    container.put({ lengths: [10] })
    container.log.wake()
    await world.sleep(1)
    container.put({ lengths: [10] })
    const closing = store.log.close()
    strictEqual(container.failures[0]?.code, 'closed')
    gate.releaseAll()
    await closing
    await store.log.close()
    strictEqual(container.through, 1)
    await failsWith(durable(container, container.put({})), 'closed')
    await failsWith(container.read({ file: 1, extent: 1, offset: 0 }), 'closed')
    await failsWith(container.log.beginCheckpoint().save([Buffer.alloc(0)]), 'closed')
    throws(() => store.log.openContainer(5, container), { code: 'closed' })
    strictEqual(store.log.failure, undefined)
  })
})

test('log: a checkpoint bounds replay, and an idle container needs no new one', async () => {
  await simulate(8, async (world) => {
    const node = world.node('a')
    const store = new LogStore(3)
    await store.open(node.host)
    const [busy, idle, behind] = [store.container(0), store.container(1), store.container(2)]
    for (const container of store.containers) await putDurably(container)
    await idle.checkpoint()
    for (let nth = 0; nth < 50; nth++) await putDurably(busy, { filler: 3000 })
    await busy.checkpoint()
    await putDurably(busy)
    await store.log.close()
    await store.open(node.host)
    // The last file has few frames, so recovery reads all of them.
    deepStrictEqual([busy.replayed, idle.replayed, behind.replayed], [4, 0, 1])
    deepStrictEqual([busy.through, idle.through, behind.through], [52, 1, 1])
    await behind.checkpoint()
    await store.log.close()
    const read: number[] = []
    await store.open(node.host, { onProgress: ({ totalBytes }) => read.push(totalBytes) })
    deepStrictEqual([busy.replayed, idle.replayed, behind.replayed], [4, 0, 0])
    ok(
      read.every((total) => total < 300_000),
      'Only the last files are read',
    )
    for (const container of store.containers) await container.verify()
  })
})

test('log: concurrent checkpoints share a manifest write, unless space is short', async () => {
  for (const hasSpace of [true, false])
    await simulate(`shared anchor, ${hasSpace}`, async (world) => {
      const node = world.node('a')
      const store = new LogStore(8)
      if (!hasSpace) node.disk.capacityBytes = 512 * 1024
      await store.open(node.host)
      await Promise.all(store.containers.map((container) => putDurably(container)))
      await world.sleep(1000)
      const anchors = countAnchors(node, 'rename')
      await Promise.all(store.containers.map((container) => container.checkpoint()))
      strictEqual(anchors(), hasSpace ? 1 : 8)
      node.crash({ power: true })
      await store.open(node.restart())
      deepStrictEqual(store.damaged, [])
      for (const container of store.containers) await container.verify()
    })
})

test('log: checkpoints leave the reserve alone if a quota fits them one at a time', async () => {
  await simulate('shared anchor, quota', async (world) => {
    const node = world.node('a')
    node.disk.hasQuota = true
    const store = new LogStore(8)
    let wasFull = false
    await store.open(node.host, {
      onDiskSpace: () => {
        wasFull ||= store.log.isDiskFull
      },
    })
    await Promise.all(store.containers.map((container) => putDurably(container)))
    const saveAll = (): Promise<unknown> =>
      Promise.all(store.containers.map(({ log }) => log.beginCheckpoint().save([Buffer.alloc(30_000)])))
    await saveAll()
    await world.sleep(1000)
    node.disk.capacityBytes = node.disk.usedBytes + 200_000
    await saveAll()
    strictEqual(wasFull, false)
  })
})

test('log: checkpoints whose shared manifest hits ENOSPC take effect once there is space', async () => {
  await simulate('shared anchor, no room', async (world) => {
    const node = world.node('a')
    const store = new LogStore(4)
    await store.open(node.host)
    await Promise.all(store.containers.map((container) => putDurably(container)))
    await world.sleep(1000)
    const evictIdle = node.disk.inject({
      action: 'write',
      path: isNewAnchor,
      code: 'full',
    })
    await Promise.all(store.containers.map((container) => failsWith(container.checkpoint(), 'full')))
    evictIdle()
    const anchors = countAnchors(node, 'rename')
    await world.sleep(2000)
    ok(anchors() > 0, 'The manifest write was not retried')
    await Promise.all(store.containers.map((container) => putDurably(container)))
    node.crash({ power: true })
    await store.open(node.restart())
    deepStrictEqual(store.damaged, [])
    for (const container of store.containers) await container.verify()
  })
})

test('log: a closed log does not retry a manifest write, since another process may own the files', async () => {
  await simulate('no anchor after the end', async (world) => {
    const node = world.node('a')
    const store = new LogStore(1)
    await store.open(node.host)
    await putDurably(store.container(0))
    await world.sleep(1000)
    const evictIdle = node.disk.inject({ action: 'write', path: isNewAnchor, code: 'full' })
    await failsWith(store.container(0).checkpoint(), 'full')
    await store.log.close()
    evictIdle()
    const anchors = countAnchors(node, 'write')
    store.log.requestCheckpoints()
    await world.sleep(2000)
    strictEqual(anchors(), 0)
  })
})

test('log: a failed log writes no manifest for queued checkpoints', async () => {
  await simulate('no round after a failure', async (world) => {
    const node = world.node('a')
    const store = new LogStore(2)
    await store.open(node.host, { largeFileBytes: 32 * 1024 })
    for (let nth = 0; nth < 5; nth++) for (const container of store.containers) await putDurably(container)
    await world.sleep(300)
    const anchors = countAnchors(node, 'write')
    node.disk.inject({ action: 'sync', path: (path) => path.includes('checkpoint-1-') })
    await Promise.all(store.containers.map((container) => failsWith(container.checkpoint(), 'io')))
    await world.sleep(4000)
    strictEqual(anchors(), 0)
  })
})

test('log: beginning a checkpoint cancels the previous one, and each new file requests one', async () => {
  await simulate(9, async (world) => {
    const store = new LogStore(2)
    await store.open(world.node('a').host)
    const container = store.container(0)
    let asked = 0
    container.onCheckpointDue = () => asked++
    store.container(1).onCheckpointDue = () => {
      throw new Error('It has logged nothing')
    }
    const first = container.log.beginCheckpoint()
    const second = container.log.beginCheckpoint()
    await failsAssertion(() => first.save([Buffer.alloc(0)]))
    await second.save([Buffer.from('{"through":0,"extents":[]}')])
    await failsAssertion(() => second.save([Buffer.alloc(0)]))
    while (asked === 0) await putDurably(container, { filler: 3000 })
    ok(container.through > 5)
  })
})

slowTest('log: with large files and ample space, checkpoints wait for 128 MiB or three seconds', async () => {
  const MIB = 1024 ** 2
  const lengths = Array.from({ length: 16 }, () => 64 * 1024)
  for (const hasSpace of [true, false])
    await simulate(`rounds of checkpoints, ${hasSpace}`, async (world) => {
      const node = world.node('a')
      if (!hasSpace) node.disk.capacityBytes = 128 * MIB
      const store = new LogStore(1)
      await store.open(node.host, { fileBytesFirst: 16 * MIB, fileBytesMax: 16 * MIB })
      const container = store.container(0)
      let asked = 0
      container.onCheckpointDue = () => asked++
      const fillFile = async (): Promise<void> => {
        for (let nth = 0; nth < 17; nth++) await putDurably(container, { lengths })
      }
      await fillFile()
      strictEqual(asked, 1)
      await container.checkpoint()
      await fillFile()
      // The store calls this after each checkpoint and each eviction.
      if (hasSpace) store.log.requestCheckpoints()
      strictEqual(asked, hasSpace ? 1 : 2)
      await world.sleep(3000)
      strictEqual(asked, 2)
      if (!hasSpace) return
      await container.checkpoint()
      const beganMs = node.host.clock.monotonicMs()
      const before = store.log.stats.frameBytes
      while (asked === 2) await putDurably(container, { lengths })
      ok(node.host.clock.monotonicMs() - beganMs < 3000)
      const written = (store.log.stats.frameBytes - before) / MIB
      ok(written > 100 && written < 128, `${written} MiB`)
      await container.checkpoint()
      await world.sleep(3000)
      await fillFile()
      strictEqual(asked, 4)
    })
})

test('log: recycles obsolete files, so their number is bounded', async () => {
  await simulate(10, async (world) => {
    const node = world.node('a')
    const store = new LogStore(2)
    await store.open(node.host)
    for (const container of store.containers) container.onCheckpointDue = () => void container.checkpoint()
    let most = 0
    for (let nth = 0; nth < 600; nth++) {
      for (const container of store.containers)
        await putDurably(container, { lengths: [3000], drop: container.extents.slice(0, -3) })
      most = Math.max(most, store.log.stats.fileBytes)
    }
    ok(most <= 9 * 128 * 1024, `${most} bytes at most`)
    const names = await node.host.disk.list(LOG_DIRECTORY)
    ok(names.length < 16, names.join())
    const last = names.findLast((name) => /^log-\d+$/.test(name))
    ok(Number(last?.slice(4)) > 30, `The last file is ${last}`)
    node.crash({ power: true })
    await store.open(node.restart())
    for (const container of store.containers) await container.verify()
  })
})

test('log: does not recycle a file that has grown for a large frame', async () => {
  await simulate(10, async (world) => {
    const store = new LogStore(1)
    await store.open(world.node('a').host)
    const container = store.container(0)
    container.onCheckpointDue = () => void container.checkpoint()
    await putDurably(container, { filler: 2_000_000 })
    for (let nth = 0; nth < 600; nth++)
      await putDurably(container, { lengths: [3000], drop: container.extents.slice(0, -3) })
    const { fileBytes } = store.log.stats
    ok(fileBytes <= 9 * 128 * 1024, `${fileBytes} bytes`)
  })
})

test('log: a frame may be larger than a log file, and may have thousands of blocks', async () => {
  await simulate(11, async (world) => {
    const node = world.node('a')
    const store = new LogStore(2)
    await store.open(node.host)
    const container = store.container(0)
    await putDurably(container)
    await putDurably(container, { lengths: Array.from({ length: 272 }, () => 65_536) })
    await putDurably(container, { lengths: Array.from({ length: 20_000 }, (_, nth) => 1 + (nth % 9)) })
    await putDurably(container, { filler: 1_000_000 })
    await putDurably(store.container(1))
    await container.verifyExtent(2)
    const read = await container.read({ file: container.fileOf(3), extent: 3, offset: 50_000 })
    ok(read.offset <= 50_000 && read.offset + read.bytes.length > 50_000)
    node.crash({ power: true })
    await store.open(node.restart())
    deepStrictEqual([container.through, store.container(1).through], [4, 1])
    await container.verifyExtent(2)
  })
})

test('log: a full volume writes accepted frames into the reserve, and frames without blocks even after that', async () => {
  await simulate(12, async (world) => {
    const node = world.node('a')
    const store = new LogStore(2)
    await store.open(node.host, { fileBytesFirst: 128 * 1024 })
    const [writer, deleter] = [store.container(0), store.container(1)]
    await putDurably(writer, { lengths: [100] })
    await world.sleep(50)
    node.disk.capacityBytes = node.disk.usedBytes
    const seen = new Set<string>()
    let number = 0
    let waiting = Promise.resolve()
    while (!seen.has('stuck')) {
      number = writer.put({ lengths: [3000] })
      waiting = durable(writer, number)
      await Promise.race([waiting, world.sleep(1000)])
      seen.add(store.log.diskSpace(0, 3000))
    }
    deepStrictEqual([...seen], ['open', 'full', 'scarce', 'stuck'])
    await putDurably(deleter, {})
    await world.sleep(2000)
    ok(writer.through < number, 'There is no room for it')
    strictEqual(store.log.failure, undefined)
    node.disk.capacityBytes += 1_000_000
    await waiting
    await world.sleep(2000)
    strictEqual(store.log.diskSpace(0, 0), 'open')
    await writer.verify()
    node.crash({ power: true })
    await store.open(node.restart())
    await writer.verify()
  })
})

test('log: small frames between large ones waste little of a full volume, and are safe if truncation fails', async () => {
  for (let seed = 0; seed < 15; seed += sized(5, 1))
    await simulate(`unused ends ${seed}`, async (world) => {
      const node = world.node('a')
      const store = new LogStore(2)
      const fileBytes = 4 * 1024 * 1024
      await store.open(node.host, { fileBytesFirst: fileBytes, fileBytesMax: fileBytes })
      const put = (blocks: number): Promise<number> =>
        putDurably(store.container(blocks % 2), { lengths: Array<number>(blocks).fill(65_000) })
      await world.sleep(1000)
      node.disk.capacityBytes = node.disk.usedBytes
      while (!store.log.isDiskFull || store.log.stats.files < 3) await put(8)
      const unusedBytes = (): number => store.log.stats.fileBytes - store.log.stats.frameBytes
      const before = unusedBytes()
      const isRefused = seed >= 10
      const end = node.disk.inject({
        action: 'truncate',
        code: 'full',
        path: (path) => /log-\d+$/.test(path),
        chance: Number(isRefused),
      })
      for (let pair = 0; pair < 3; pair++) for (const blocks of [1, 8]) await put(blocks)
      await world.sleep(100)
      end()
      const moreBytes = unusedBytes() - before
      strictEqual(moreBytes >= 100_000, isRefused, `${moreBytes} more bytes are unused`)
      strictEqual(store.log.failure, undefined)
      node.crash({ power: true })
      node.disk.capacityBytes = Math.max(node.disk.capacityBytes, node.disk.usedBytes)
      await store.open(node.restart())
      deepStrictEqual(store.damaged, [])
      for (const container of store.containers) await container.verify()
    })
})

test('log: runs at full speed when the volume does not report its free space', async () => {
  await simulate('unknown room', async (world) => {
    const { disk, host } = world.node('a')
    disk.inject({ action: 'free-bytes', code: 'io' })
    const store = new LogStore(1)
    await store.open(host, { fileBytesFirst: 256 * 1024, fileBytesMax: 256 * 1024, sparseFromBytes: 0 })
    for (let i = 0; i < 30; i++) await putDurably(store.container(0), { lengths: [60_000] })
    strictEqual(store.log.failure, undefined)
  })
})

slowTest(
  'log: refills the reserve after a checkpoint borrowed from it while the next file grew',
  async () => {
    for (let seed = 0; seed < 5; seed++)
      await simulate(`growing ${seed}`, async (world) => {
        const { disk, host } = world.node('a')
        const growing = Promise.withResolvers<void>()
        let mayGrow = Promise.resolve()
        const open: Host['disk']['open'] = async (path, mode) => {
          const file = await host.disk.open(path, mode)
          return isLog(path) ? wrapFile(file, { sync: () => mayGrow.then(() => file.sync()) }) : file
        }
        const store = await openSegmentStore({
          host: { ...host, disk: wrapDisk(host.disk, { open }) },
          directory: 'data',
          containers: 1,
        })
        store.containerOf('a').submit({ kind: 'create', name: 'a', type: 'stream', attributes: [] })
        await world.sleep(2000)
        mayGrow = growing.promise
        strictEqual(store.diskSpace(8 * 1024 * 1024), 'wait')
        await world.sleep(1000)
        disk.capacityBytes = disk.usedBytes
        store.containerOf('a').checkpointDue()
        await world.sleep(1000)
        ok(store.isDiskFull)
        disk.capacityBytes = Number.POSITIVE_INFINITY
        growing.resolve()
        await world.sleep(3000)
        strictEqual(store.diskSpace(100), 'open')
      })
  },
)

test('log: survives running out of file descriptors temporarily', async () => {
  for (let seed = 0; seed < 10; seed++)
    await simulate(`no more files ${seed}`, async (world) => {
      const { host, disk } = world.node('a')
      const store = new LogStore(2)
      await store.open(host)
      const [writer, other] = [store.container(0), store.container(1)]
      writer.onCheckpointDue = () => void writer.checkpoint().catch(() => undefined)
      let last = 0
      const put = (): void => {
        last = writer.put({ lengths: [3000], drop: writer.extents.slice(0, -3) })
        writer.log.wake()
      }
      for (let nth = 0; nth < 10; nth++) put()
      await world.sleep(world.random.ratio() * 20)
      const end = disk.inject({ action: 'open', code: 'full', chance: seed % 2 === 0 ? 1 : 0.5 })
      const endSync = disk.inject({ action: 'sync-directory', code: 'full', chance: 0.5 })
      for (let nth = 0; nth < 30; nth++) put()
      await world.sleep(3000)
      strictEqual(store.log.failure, undefined)
      end()
      endSync()
      put()
      await durable(writer, last)
      await putDurably(other)
      await writer.checkpoint()
      await writer.verify()
      await store.log.close()
      await store.open(host)
      strictEqual(writer.through, last)
      await writer.verify()
    })
})

test('log: opens on a full volume, and closes while frames wait for space', async () => {
  await simulate(13, async (world) => {
    const node = world.node('a')
    const store = new LogStore(1)
    await store.open(node.host)
    const container = store.container(0)
    await putDurably(container, { lengths: [100] })
    await world.sleep(50)
    node.crash()
    node.disk.capacityBytes = node.disk.usedBytes
    await store.open(node.restart())
    await putDurably(container, { lengths: [100] })
    await world.sleep(50)
    container.put({ lengths: Array.from({ length: 30 }, () => 6000) })
    container.log.wake()
    await world.sleep(1000)
    await store.log.close()
    strictEqual(container.failures.at(-1)?.code, 'closed')
    strictEqual(container.through, 2)
  })
})

test('log: a checkpoint borrows from the reserve and may fail with ENOSPC, but other failures stop the log', async () => {
  await simulate(14, async (world) => {
    const node = world.node('a')
    const store = new LogStore(1)
    await store.open(node.host)
    const container = store.container(0)
    await putDurably(container)
    await world.sleep(50)
    node.disk.capacityBytes = node.disk.usedBytes
    await container.checkpoint()
    node.disk.capacityBytes = 0
    await failsWith(container.checkpoint(), 'full')
    node.disk.capacityBytes = Number.POSITIVE_INFINITY
    await putDurably(container)
    await container.checkpoint()
    node.disk.inject({ action: 'sync', path: (path) => path.includes('checkpoint'), times: 1 })
    await failsWith(container.checkpoint(), 'io')
    strictEqual(store.log.failure?.code, 'io')
  })
})

test('log: an invalid frame stops the log, not the process, and fails its batch', async () => {
  await simulate(15, async (world) => {
    const store = new LogStore(2)
    await store.open(world.node('a').host)
    store.container(0).put({ lengths: [100] })
    store.container(1).put({ lengths: [65_537] })
    for (const container of store.containers) container.log.wake()
    await world.sleep(1)
    for (const container of store.containers) strictEqual(container.failures.length, 1)
    strictEqual(store.log.failure?.code, 'io')
    ok(store.log.failure instanceof LogError)
    strictEqual(store.log.failure.message.includes('65537 bytes'), true)
  })
})

test('log: an idle log writes one end marker and nothing more', async () => {
  await simulate(16, async (world) => {
    const store = new LogStore(1)
    await store.open(world.node('a').host)
    await putDurably(store.container(0))
    await world.sleep(1000)
    strictEqual(store.log.stats.syncs, 2)
    await world.sleep(60_000)
    strictEqual(store.log.stats.syncs, 2)
  })
})

function gated(world: World): { gate: GatedDisk; host: Host } {
  const { host } = world.node('a')
  const gate = new GatedDisk(host.disk)
  return { gate, host: { ...host, disk: gate.disk } }
}

/** Returns a counter of how often the action is applied to a new manifest from now on. */
function countAnchors({ disk }: ReturnType<World['node']>, action: 'rename' | 'write'): () => number {
  let count = 0
  const note = (path: string): boolean => {
    if (isNewAnchor(path)) count++
    return false
  }
  disk.inject({ action, path: note })
  return () => count
}

function isNewAnchor(path: string): boolean {
  return path.endsWith('anchor.new')
}

function isLog(path: string): boolean {
  return /\/log-\d+$/.test(path)
}

async function failsAssertion(body: () => Promise<void>): Promise<void> {
  let name = 'nothing'
  try {
    await body()
  } catch (error) {
    ;({ name } = error as Error)
  }
  strictEqual(name, 'AssertionError')
}
