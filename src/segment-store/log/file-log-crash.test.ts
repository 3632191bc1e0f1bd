import { deepStrictEqual, ok, strictEqual } from 'node:assert/strict'
import { test } from 'node:test'
import type { Host } from '../../base/host.ts'
import { ModelContainer } from '../../test-support/models/log.ts'
import { simulate } from '../../testing/sim/simulate.ts'
import { failsWith, LogStore, putDurably } from '../../test-support/stores/log-store.ts'
import type { SimNode, World } from '../../testing/sim/world.ts'
import { sized } from '../../test-support/size.ts'
import { type DurableLog, LogError } from './durable-log.ts'
import { openFileLog } from './file-log.ts'

const SEEDS = sized(10, 150)
const STORE_ID = Buffer.alloc(16, 7)
const COMMAND = 'node src/segment-store/log/file-log-crash.test.ts'

test('recovery: crashes, power cuts and disk faults lose no acknowledged frame and invent none', async () => {
  for (const seed of seedsToRun()) await simulate(seed, live, { command: COMMAND })
})

test('recovery: the same seed gives the same history', async () => {
  const { traceHash } = await simulate(3, live)
  strictEqual((await simulate(3, live)).traceHash, traceHash)
})

test('recovery: fsyncs the directory before trusting a manifest left by a killed process', async () => {
  for (let seed = 0; seed < sized(10, 40); seed++)
    await simulate(`kill, then power cut ${seed}`, async (world) => {
      const node = world.node('a')
      const store = new LogStore(1)
      const container = store.container(0)
      await store.open(node.host)
      await putDurably(container)
      await container.checkpoint()
      await putDurably(container)
      // The process dies after renaming the second manifest, before the rename is durable.
      let isNamed = false
      const noteAnchor = (path: string): boolean => {
        isNamed ||= path.endsWith('anchor.new')
        return false
      }
      node.disk.inject({ action: 'rename', path: noteAnchor })
      const endSync = node.disk.inject({ action: 'sync-directory', path: () => isNamed })
      await failsWith(container.checkpoint(), 'io')
      node.crash()
      endSync()
      // The next one dies before it gives a name to a file of its own.
      const endRename = node.disk.inject({ action: 'rename' })
      await failsWith(store.open(node.restart()), 'io')
      node.crash({ power: true })
      endRename()
      await store.open(node.restart())
      deepStrictEqual(store.damaged, [])
      await container.verify()
    })
})

test('recovery: a power cut at any point while the last file is rewritten loses nothing', async () => {
  for (let seed = 0; seed < sized(2, 4); seed++) {
    let isCut = true
    for (let step = 1; isCut; step++)
      ({ value: isCut } = await simulate(`copy ${seed}, cut at step ${step}`, async (world) => {
        const node = world.node('a')
        const store = new LogStore(2)
        await store.open(node.host)
        for (const container of store.containers) await putDurably(container)
        await store.container(0).checkpoint()
        const last = await putDurably(store.container(1), { lengths: [5000] })
        if (seed % 2 === 0) await store.log.close()
        node.crash({ power: true })
        const cut = await openUntilCut(node, store, step)
        if (cut) await openUntilCut(node, store, world.random.between(1, step))
        else ok(store.container(1).fileOf(last) > 1, 'The start has copied the file')
        for (let run = 0; run < 2; run++) {
          node.crash({ power: true })
          await store.open(node.restart())
          deepStrictEqual(store.damaged, [])
          for (const container of store.containers) {
            await container.verify()
            await putDurably(container)
          }
        }
        return cut
      }))
  }
})

/** Cuts the power at the nth call to the disk. Resolves with false if the store is open before that. */
async function openUntilCut(node: SimNode, store: LogStore, nth: number): Promise<boolean> {
  let calls = 0
  const { promise: cut, resolve } = Promise.withResolvers<boolean>()
  const isNth = (): boolean => {
    if (++calls !== nth) return false
    node.crash({ power: true })
    resolve(true)
    return true
  }
  const actions = ['open', 'write', 'sync', 'truncate', 'rename', 'remove', 'sync-directory'] as const
  const ends = actions.map((action) => node.disk.inject({ action, path: isNth }))
  const isCut = await Promise.race([cut, store.open(node.restart()).then(() => false)])
  for (const end of ends) end()
  return isCut
}

/** `--seed S` plays one history again, `--seeds N` plays more of them. */
function seedsToRun(): readonly number[] {
  const valueOf = (name: string): number | undefined => {
    const index = process.argv.indexOf(name)
    return index === -1 ? undefined : Number(process.argv[index + 1])
  }
  const one = valueOf('--seed')
  return one === undefined ? Array.from({ length: valueOf('--seeds') ?? SEEDS }, (_, seed) => seed) : [one]
}

async function live(world: World): Promise<void> {
  const containers = Array.from({ length: world.random.between(1, 4) }, (_, id) => new ModelContainer(id))
  const lives = world.random.between(2, 5)
  const links: Link[] = []
  for (let life = 0; life < lives; life++) {
    const log = await openThroughCrashes(world, containers)
    requireWhole(links.splice(0))
    const working = work(world, containers, { log, links })
    const { random } = world
    const fault = {
      action: random.pick(['sync', 'write', 'sync-directory'] as const),
      times: 1,
      chance: 0.05,
    }
    const endFault = random.chance(0.15) ? world.node('a').disk.inject(fault) : (): void => undefined
    await world.sleep(world.random.exponential(20))
    working.stop()
    if (world.random.chance(0.2)) await world.sleep(world.random.exponential(100))
    endFault()
    if (random.chance(0.3)) await log.close()
    world.node('a').crash({ power: random.chance(0.6) })
    if (random.chance(0.3)) world.node('a').disk.dropCache()
    world.node('a').restart()
  }
  const log = await open(world.node('a').host, containers)
  requireWhole(links)
  for (const container of containers) await container.verify()
  const before = containers.map((container) => container.through)
  await log.close()
  world.node('a').crash({ power: true })
  await open(world.node('a').restart(), containers)
  deepStrictEqual(
    containers.map((container) => container.through),
    before,
  )
  for (const container of containers) await container.verify()
}

/** Operations that were linked. */
type Link = readonly { readonly container: ModelContainer; readonly number: number }[]

function requireWhole(links: readonly Link[]): void {
  for (const link of links) {
    const kept = link.filter(({ container, number }) => number <= container.through).length
    ok(kept === 0 || kept === link.length, `Recovery has kept ${kept} of ${link.length} linked frames`)
  }
}

/** Opens, and now and then dies while opening, or soon after, also when some files cannot be read for now. */
async function openThroughCrashes(world: World, containers: readonly ModelContainer[]): Promise<DurableLog> {
  const node = world.node('a')
  while (world.random.chance(0.4)) {
    const lastDigit = world.random.integer(20)
    const endFault = node.disk.inject({ action: 'read', path: (path) => path.endsWith(String(lastDigit)) })
    const opening = openFileLog(optionsFor(node.host, containers))
    opening.catch(() => undefined)
    await world.sleep(world.random.exponential(world.random.pick([3, 100])))
    endFault()
    node.crash({ power: world.random.chance(0.5) })
    node.restart()
  }
  return open(node.host, containers)
}

async function open(host: Host, containers: readonly ModelContainer[]): Promise<DurableLog> {
  const log = await openFileLog(optionsFor(host, containers))
  for (const container of containers) {
    strictEqual(container.damage, undefined)
    container.open(log)
  }
  return log
}

function optionsFor(host: Host, containers: readonly ModelContainer[]): Parameters<typeof openFileLog>[0] {
  const fresh = containers.map((container) => container.recovery())
  return {
    host,
    directory: 'data/log',
    storeId: STORE_ID,
    fileBytesFirst: 32 * 1024,
    fileBytesMax: 128 * 1024,
    slots: 2 + (containers.length % 2),
    sparseFromBytes: host.random.integer(2) * 32 * 1024,
    recover: (container) => fresh[container]!,
  }
}

/** Lets every container log, link, drop, read and checkpoint, in bursts. */
function work(
  world: World,
  containers: readonly ModelContainer[],
  { log, links }: { readonly log: DurableLog; readonly links: Link[] },
): { stop: () => void } {
  const { random } = world
  let stopped = false
  const { clock } = world.node('a').host
  /** A failure fails the history, unless the log was closed or has failed before it was done. */
  const background = (doing: Promise<void>): void => {
    doing.catch((error: unknown) => {
      if (error instanceof LogError && (error.code === 'closed' || error.code === 'io')) return
      clock.defer(() => {
        throw error
      })
    })
  }
  const step = (container: ModelContainer, pace: Pace): void => {
    if (stopped) return
    for (let burst = random.between(1, 4); burst > 0; burst--) {
      const lengths = Array.from({ length: random.between(1, 3) }, () =>
        random.chance(0.05) ? random.between(1, 65_536) : random.between(1, 3000),
      )
      container.put({
        ...(random.chance(0.7) ? { lengths } : {}),
        drop: container.extents.filter(() => random.chance(0.2)),
        filler: random.chance(0.01) ? 150_000 : random.integer(200),
      })
    }
    container.log.wake()
    const linked = containers.filter(() => random.chance(0.3))
    if (linked.length > 1) {
      links.push(linked.map((one) => ({ container: one, number: one.put({ lengths: [5000] }) })))
      const ids = linked.map(({ id }) => id)
      log.link!(ids, random.pick([5000, 1_000_000]))
    }
    const extent = container.extents.at(-1)
    if (extent !== undefined && random.chance(0.1)) background(container.verifyExtent(extent))
    if (random.chance(pace.checkpointChance)) background(container.checkpoint())
    clock.setTimer(random.exponential(pace.meanMs), () => step(container, pace))
  }
  for (const container of containers) {
    const pace = { meanMs: random.pick([2, 5, 30]), checkpointChance: random.pick([0, 0.1, 0.7]) }
    step(container, pace)
  }
  return {
    stop: () => {
      stopped = true
    },
  }
}

interface Pace {
  readonly meanMs: number
  readonly checkpointChance: number
}
