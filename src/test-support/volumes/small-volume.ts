/**
 * Simulation: streams, tables and reader groups repeatedly fill a small volume, while some are truncated or deleted and
 * the process is killed or loses power. Once everything is deleted, the store must accept writes again and its log must
 * be small.
 */
import { deepStrictEqual, ok } from 'node:assert/strict'
import { LONG_MIN } from '../../protocol/wire/commands.ts'
import type { Container } from '../../segment-store/container/container.ts'
import type { Request } from '../../segment-store/state/requests.ts'
import { openSegmentStore } from '../../segment-store/open-store.ts'

import { isFullFor, weightIn } from '../../segment-store/wire/disk-full.ts'
import type { World } from '../../testing/sim/world.ts'
import { appendTo } from '../stores/segments.ts'

const KB = 1024
/** Log overhead per request. */
const OPERATION_BYTES = 100

/** Space needed besides events and tables, in log files: the current one, the next one, and the reserve. */
const FILES_LEAST = 6

/** Resolves with the number of requests. */
export async function smallVolume(world: World): Promise<number> {
  const { random } = world
  const node = world.node('server')
  const fileBytesFirst = random.pick([256, 512]) * KB
  const fileBytesMax = fileBytesFirst * random.pick([1, 1, 4])
  const options = {
    directory: 'data',
    containers: random.pick([1, 2, 4, 8]),
    log: { fileBytesFirst, fileBytesMax, sparseFromBytes: random.pick([0, 64 * 1024]) },
  }
  node.disk.copyOnWrite = random.chance(0.2)
  node.disk.capacityBytes = fileBytesMax * random.between(FILES_LEAST, 24)
  const habits = {
    eventBytesMax: random.pick([100, 4 * KB, 30 * KB]),
    valueBytesMax: random.pick([100, 2 * KB, 16 * KB]),
    keys: random.pick([3, 100, 2000]),
    groups: random.pick([0, 3, 40]),
    tables: random.pick([0, 1, 6]),
    stateBytesMax: random.pick([200, 8 * KB, 50 * KB]),
  }
  const batchBytes = Math.min(node.disk.capacityBytes / random.pick([30, 100]), 100 * habits.eventBytesMax)
  let number = 0
  let store = await openSegmentStore({ host: node.host, ...options })
  for (let runs = random.between(1, 3); runs > 0; runs--) {
    for (let steps = random.between(10, 150); steps > 0; steps--) {
      for (let bytes = 0; bytes < batchBytes; bytes += OPERATION_BYTES) bytes += use(++number)
      if (random.chance(0.05)) free()
      await world.sleep(random.exponential(random.pick([3, 30, 300])))
    }
    if (random.chance(0.3)) await store.close()
    if (random.chance(0.7)) {
      node.crash({ power: random.chance(0.5) })
      store = await openSegmentStore({ host: node.restart(), ...options })
    } else if (store.closed) store = await openSegmentStore({ host: node.host, ...options })
  }
  for (const container of store.containers)
    for (const { name } of container.describe()) remove(container, name)
  await world.sleep(30_000)
  store.diskSpace(fileBytesFirst / 4)
  await world.sleep(1000)
  const { log, inFlightBytes } = store.stats()
  deepStrictEqual(
    { diskSpace: store.diskSpace(fileBytesFirst / 4), inFlightBytes, failure: store.failure },
    { diskSpace: 'open', inFlightBytes: 0, failure: undefined },
  )
  ok(log.fileBytes <= FILES_LEAST * fileBytesMax, `The empty log has ${log.fileBytes} bytes`)
  await store.close()
  return number

  /** Returns how many bytes were offered. */
  function use(nth: number): number {
    const { eventBytesMax, valueBytesMax, keys, groups, tables, stateBytesMax } = habits
    const kind = random.integer(20)
    if (kind < 7 && groups > 0) {
      const name = `shop/_RGgroup${random.integer(groups)}/0.#epoch.0`
      const data = Buffer.alloc(random.integer(stateBytesMax) + 1, 1)
      if (!mayTake(name, data.length)) return data.length
      const container = segmentAt(name, 'stream')
      appendTo(container, name, { eventNumber: nth, data })
      // Groups write a summary now and then, and truncate what was before.
      if (random.chance(0.2))
        container.submit({ kind: 'truncate', name, offset: container.find(name)!.length })
      return data.length
    }
    if (kind < 14 && tables > 0) {
      const name = `shop/table${random.integer(tables)}`
      const value = Buffer.alloc(random.integer(valueBytesMax) + 1, 1)
      const entry = { key: Buffer.from(String(random.integer(keys))), value, version: LONG_MIN }
      if (mayTake(name, value.length))
        segmentAt(name, 'table').submit({ kind: 'table-put', name, tableOffset: -1, entries: [entry] })
      return value.length
    }
    const name = `shop/orders${random.integer(8)}/0.#epoch.0`
    const data = Buffer.alloc(random.integer(eventBytesMax) + 1, 1)
    if (mayTake(name, data.length)) appendTo(segmentAt(name, 'stream'), name, { eventNumber: nth, data })
    return data.length
  }

  function free(): void {
    const container = random.pick(store.containers)
    const all = container.describe()
    if (all.length === 0) return
    const { name, type, length } = random.pick(all)
    if (type === 'table' || random.chance(0.2)) remove(container, name)
    else container.submit({ kind: 'truncate', name, offset: length })
  }

  /** Mirrors the full-disk check of a server connection. */
  function mayTake(name: string, bytes: number): boolean {
    const diskSpace = store.diskSpace(bytes)
    return diskSpace !== 'wait' && !isFullFor(diskSpace, weightIn(name, bytes))
  }

  function segmentAt(name: string, type: 'stream' | 'table'): Container {
    const container = store.containerOf(name)
    if (container.find(name) === undefined) container.submit({ kind: 'create', name, type, attributes: [] })
    return container
  }

  function remove(container: Container, name: string): void {
    const { type } = container.find(name)!
    const request: Request = {
      kind: 'delete',
      name,
      type: type === 'table' ? type : 'stream',
      mustBeEmpty: false,
    }
    const outcome = container.submit(request)
    ok('operation' in outcome, `${name} cannot be deleted`)
  }
}
