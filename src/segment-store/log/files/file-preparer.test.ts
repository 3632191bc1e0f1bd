import { deepStrictEqual, strictEqual } from 'node:assert/strict'
import { test } from 'node:test'
import type { Disk } from '../../../base/host.ts'
import { wrapDisk, wrapFile } from '../../../test-support/disks/wrapped-disk.ts'
import { simulate } from '../../../testing/sim/simulate.ts'
import { LogStore, putDurably } from '../../../test-support/stores/log-store.ts'

const KIB = 1024

/** The most zeros that one fsync of the third log file covers, and the longest pause after one. The log waits `pauseMs` after each frame. */
async function stepsOf(pauseMs: number): Promise<{ bytes: number; pauseMs: number }> {
  const largest = { bytes: 0, pauseMs: 0 }
  await simulate(1, async (world) => {
    const { host } = world.node('a')
    const open: Disk['open'] = async (path, mode) => {
      const file = await host.disk.open(path, mode)
      if (!path.endsWith('log-0000000003.new')) return file
      let [unsynced, syncedMs] = [0, Infinity]
      return wrapFile(file, {
        write(pieces, position) {
          if (position > 0) {
            if (unsynced === 0)
              largest.pauseMs = Math.max(largest.pauseMs, Math.round(world.nowMs - syncedMs))
            unsynced += pieces[0]!.length
            largest.bytes = Math.max(largest.bytes, unsynced)
          }
          return file.write(pieces, position)
        },
        async sync() {
          unsynced = 0
          await world.sleep(500)
          await file.sync()
          syncedMs = world.nowMs
        },
      })
    }
    const store = new LogStore(1)
    const sizes = { fileBytesFirst: 512 * KIB, fileBytesMax: 2048 * KIB, sparseFromBytes: Infinity }
    await store.open({ ...host, disk: wrapDisk(host.disk, { open }) }, sizes)
    while (store.log.stats.frameBytes < 1600 * KIB) {
      await putDurably(store.container(0), { lengths: [60_000] })
      await world.sleep(pauseMs)
    }
    await store.container(0).verify()
  })
  return largest
}

test('log: zero-fills the next file in small steps with pauses, so that writes wait neither for a large fsync nor for a quota', async () => {
  deepStrictEqual(await stepsOf(1000), { bytes: 512 * KIB, pauseMs: 10 })
})

test('log: zero-fills in large steps once the next file would be late', async () => {
  strictEqual((await stepsOf(20)).bytes, (2048 - 4 - 512) * KIB)
})

test('log: writes no zeros for large writes, and returns to zero-filled files soon after them', async () => {
  await simulate(1, async (world) => {
    const { host } = world.node('a')
    const sparse = new Set<string>()
    let [zeros, lastWritten] = [0, '']
    const open: Disk['open'] = async (path, mode) => {
      const file = await host.disk.open(path, mode)
      const name = /log-\d+(?=\.new$|$)/.exec(path)?.[0]
      if (name === undefined) return file
      if (mode === 'create') sparse.delete(name)
      return wrapFile(file, {
        truncate(length) {
          sparse.add(name)
          return file.truncate(length)
        },
        write(pieces, position) {
          if (position > 0) zeros += pieces[0]!.length
          return file.write(pieces, position)
        },
        writeDurable(pieces, position) {
          lastWritten = name
          return file.writeDurable(pieces, position)
        },
      })
    }
    const store = new LogStore(1)
    await store.open({ ...host, disk: wrapDisk(host.disk, { open }) }, { fileBytesMax: 4096 * KIB })
    const write = async (times: number, lengths: number[]): Promise<void> => {
      for (let left = times; left > 0; left--) {
        await putDurably(store.container(0), { lengths })
        await world.sleep(20)
      }
    }
    await write(60, [64_000, 64_000])
    const zerosBefore = zeros
    await write(70, [64_000, 64_000])
    deepStrictEqual([zeros - zerosBefore, sparse.has(lastWritten)], [0, true])
    // Far fewer than fill the current file.
    await write(150, [100])
    strictEqual(sparse.has(lastWritten), false)
    await store.container(0).verify()
  })
})
