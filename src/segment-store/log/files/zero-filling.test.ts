import { deepStrictEqual, strictEqual } from 'node:assert/strict'
import { test } from 'node:test'
import type { Disk } from '../../../base/host.ts'
import { wrapDisk, wrapFile } from '../../../test-support/disks/wrapped-disk.ts'
import { LogStore, putDurably } from '../../../test-support/stores/log-store.ts'
import { simulate } from '../../../testing/sim/simulate.ts'
import { ZeroFilling } from './zero-filling.ts'

const KIB = 1024

test('zero-filling: it pauses for five minutes if it has stalled the log, and the log keeps its sparse files', async () => {
  await simulate(1, async (world) => {
    const { host } = world.node('a')
    let [zeros, stallsUntilMs] = [0, 0]
    const open: Disk['open'] = async (path, mode) => {
      const file = await host.disk.open(path, mode)
      if (!/log-\d+(\.new)?$/.test(path)) return file
      return wrapFile(file, {
        async write(pieces, position) {
          if (position > 0) {
            zeros += pieces[0]!.length
            await world.sleep(300)
            stallsUntilMs = world.nowMs + 200
          }
          return file.write(pieces, position)
        },
        async writeDurable(pieces, position) {
          await world.sleep(Math.max(0, stallsUntilMs - world.nowMs))
          return file.writeDurable(pieces, position)
        },
      })
    }
    const store = new LogStore(1)
    await store.open({ ...host, disk: wrapDisk(host.disk, { open }) }, { fileBytesMax: 2048 * KIB })
    const zerosOf = async (writes: number): Promise<number> => {
      const before = zeros
      for (let left = writes; left > 0; left--) {
        await putDurably(store.container(0), { lengths: [8000] })
        await world.sleep(10)
      }
      return zeros - before
    }
    await zerosOf(600)
    strictEqual(await zerosOf(400), 0)
    await world.sleep(300_000)
    strictEqual((await zerosOf(100)) > 0, true)
    await store.container(0).verify()
  })
})

test('zero-filling: a slow disk, one stall of several writes, and stalls without zeros do not stop it', async () => {
  await simulate(1, async (world) => {
    const paysAfter = async (usualMs: number, pauseMs: number, isBesideZeros: boolean): Promise<boolean> => {
      const zeros = new ZeroFilling(world.node('a').host.clock, 64 * KIB)
      for (let stalls = 0; stalls < 3; stalls++) {
        for (let writes = 0; writes < 100; writes++) zeros.onWritten(usualMs, { isBesideZeros: false })
        await world.sleep(pauseMs)
        zeros.onWritten(100, { isBesideZeros })
      }
      return zeros.pays
    }
    deepStrictEqual(
      [
        await paysAfter(1, 100, true),
        await paysAfter(30, 100, true),
        await paysAfter(1, 1, true),
        await paysAfter(1, 6000, true),
        await paysAfter(1, 100, false),
      ],
      [false, true, true, true, true],
    )
  })
})
