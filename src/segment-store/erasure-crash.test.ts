/** Writers add and delete numbered tokens while passes meet crashes, power cuts and a full disk. */
import { deepStrictEqual, ok } from 'node:assert/strict'
import { test } from 'node:test'
import { LONG_MIN } from '../protocol/wire/commands.ts'
import { sized } from '../test-support/size.ts'
import { filesOfStore } from '../test-support/stores/search-disk.ts'
import { allDurable, appendTo, readAll } from '../test-support/stores/segments.ts'
import { simulate } from '../testing/sim/simulate.ts'
import type { World } from '../testing/sim/world.ts'
import type { Container } from './container/container.ts'
import { openSegmentStore } from './open-store.ts'
import type { SegmentStore } from './segment-store.ts'
import type { Request } from './state/requests.ts'

const KB = 1024
const TOKEN_BYTES = 16
const TOKEN = /<token \d{8}>/g
const CONTAINERS = 3
const FAULTS = ['none', 'kill', 'full', 'power', 'abort'] as const

class Tokens {
  /** Those whose deletion is durable, or that a crash has lost. */
  readonly dead = new Set<string>()
  count = 0

  take(count: number): string[] {
    return Array.from({ length: count }, () => `<token ${String(this.count++).padStart(8, '0')}>`)
  }
}

/** Changes one stream or table, one step at a time. */
class Writer {
  readonly #name: string
  readonly #id: number
  readonly #isTable: boolean
  readonly #world: World
  readonly #tokens: Tokens
  #acknowledged: readonly string[] = []
  #submitted: readonly string[] = []
  /** All tokens that the step in flight may leave behind. */
  #added: readonly string[] = []

  constructor(world: World, tokens: Tokens, nth: number) {
    this.#world = world
    this.#tokens = tokens
    this.#id = nth % CONTAINERS
    this.#isTable = nth % 4 === 3
    this.#name = `shop/thing${nth}/0`
  }

  async step(store: SegmentStore): Promise<void> {
    const container = store.containers[this.#id]!
    const name = this.#name
    const submit = (request: Request): void => void container.submit(request)
    const type = this.#isTable ? 'table' : 'stream'
    if (container.find(name) === undefined) submit({ kind: 'create', name, type, attributes: [] })
    const { random } = this.#world
    const choice = random.integer(20)
    const cut = random.integer(this.#acknowledged.length + 1)
    if (choice === 0) {
      submit({ kind: 'delete', name, type, mustBeEmpty: false })
      this.#submitted = []
    } else if (choice < 3) {
      const keys = this.#acknowledged
        .slice(0, cut)
        .map((key) => ({ key: Buffer.from(key), version: LONG_MIN }))
      const offset = container.find(name)!.startOffset + cut * TOKEN_BYTES
      submit(
        this.#isTable
          ? { kind: 'table-remove', name, keys, tableOffset: -1 }
          : { kind: 'truncate', name, offset },
      )
      this.#submitted = this.#acknowledged.slice(cut)
    } else await this.#add(container, choice)
    await allDurable(container)
    this.#settle(this.#submitted)
  }

  async #add(container: Container, choice: number): Promise<void> {
    const name = this.#name
    this.#added = this.#tokens.take(
      1 + this.#world.random.integer(choice % 3 === 0 && !this.#isTable ? 1200 : 30),
    )
    const append = (to: string): void =>
      void appendTo(container, to, {
        eventNumber: this.#tokens.count,
        data: Buffer.from(this.#added.join('')),
      })
    if (this.#isTable) {
      const entries = this.#added.map((one) => ({
        key: Buffer.from(one),
        value: Buffer.from(one),
        version: LONG_MIN,
      }))
      container.submit({ kind: 'table-put', name, entries, tableOffset: -1 })
    } else if (choice < 10) {
      const source = `${name}-transaction`
      container.submit({ kind: 'create', name: source, type: 'stream', attributes: [] })
      append(source)
      await allDurable(container)
      if (choice < 6) return this.#abort(container)
      container.submit({ kind: 'merge', target: name, source, updates: [] })
    } else append(name)
    this.#submitted = [...this.#acknowledged, ...this.#added]
  }

  #abort(container: Container): void {
    container.submit({
      kind: 'delete',
      name: `${this.#name}-transaction`,
      type: 'stream',
      mustBeEmpty: false,
    })
  }

  #settle(live: readonly string[]): void {
    const kept = new Set(live)
    for (const token of [...this.#acknowledged, ...this.#added])
      if (!kept.has(token)) this.#tokens.dead.add(token)
    this.#acknowledged = live
    this.#submitted = live
    this.#added = []
  }

  /** Every live byte must be there. The step that a crash has interrupted is kept whole or not at all. */
  async check(store: SegmentStore): Promise<void> {
    const container = store.containers[this.#id]!
    const segment = container.find(this.#name)
    const values = segment?.table?.from(0).map(({ value }) => value)
    const text = String(
      segment && (values ? Buffer.concat([...values]) : await readAll(container, this.#name)),
    )
    const live = [this.#acknowledged, this.#submitted].find((one) => one.join('') === (segment ? text : ''))
    ok(live !== undefined, `${this.#name} has lost or gained bytes`)
    this.#abort(container)
    await allDurable(container)
    this.#settle(live)
  }
}

async function scenario(world: World, seen: Set<string>): Promise<void> {
  const { random } = world
  const node = world.node('server')
  const tokens = new Tokens()
  const writers = Array.from({ length: 8 }, (_, nth) => new Writer(world, tokens, nth))
  const log = {
    fileBytesFirst: 128 * KB,
    fileBytesMax: 256 * KB,
    sparseFromBytes: random.pick([0, 64 * 1024]),
  }
  const mergeCopyBytesMax = random.pick([0, 8 * KB])
  const open = async (): Promise<SegmentStore> => {
    const options = {
      directory: 'data',
      containers: CONTAINERS,
      log,
      mergeCopyBytesMax,
      cacheBytesMax: 1024 * KB,
    }
    const opened = await openSegmentStore({ host: node.host, ...options })
    for (const writer of writers) await writer.check(opened)
    return opened
  }
  const write = (to: SegmentStore, steps: number): Promise<unknown> =>
    Promise.all(
      writers.map(async (writer) => {
        for (let step = 0; step < steps; step++) {
          await writer.step(to)
          await world.sleep(random.integer(60))
          if (!node.running || to !== store) return
        }
      }),
    )
  const expectGone = async (dead: ReadonlySet<string>): Promise<void> => {
    for (const [path, text] of await filesOfStore(node.host.disk))
      for (const token of text.match(TOKEN) ?? []) ok(!dead.has(token), `${path} has ${token}`)
  }
  let store: SegmentStore | undefined = await open()
  for (let round = 0; round < FAULTS.length; round++) {
    await write(store, 2 + random.integer(10))
    if (random.chance(0.5)) await world.sleep(3000)
    const fault = FAULTS[(Number(world.seed) + round) % FAULTS.length]!
    const dead = new Set(tokens.dead)
    const aborting = new AbortController()
    let outcome: unknown = 'running'
    const copying = Promise.withResolvers<unknown>()
    const purging = store.purge({ signal: aborting.signal, onProgress: copying.resolve }).then(
      (obstacles) => {
        outcome = obstacles.map(({ kind }) => kind).join() || 'done'
      },
      (error: unknown) => {
        outcome = error === aborting.signal.reason ? 'aborted' : error
      },
    )
    const writing = write(store, random.pick([0, 6]))
    if (random.chance(0.5)) await Promise.race([copying.promise, purging])
    await world.sleep(random.exponential(30))
    if (fault === 'kill' || fault === 'power') {
      store = undefined
      node.crash({ power: fault === 'power' })
      await world.sleep(100)
      node.restart()
      store = await open()
    } else {
      if (fault === 'abort') aborting.abort()
      if (fault === 'full') node.disk.capacityBytes = node.disk.usedBytes - random.integer(400 * KB)
      await purging
      node.disk.capacityBytes = Infinity
      await writing
      await world.sleep(fault === 'full' ? 2000 : 0)
    }
    seen.add(`${fault}: ${String(outcome)}`)
    const expected = { none: 'done', kill: 'running', power: 'running', full: 'disk-full', abort: 'aborted' }[
      fault
    ]
    ok(outcome === 'done' || outcome === expected, `${fault}: ${String(outcome)}`)
    if (outcome !== 'done' && random.chance(0.3)) continue
    if (outcome !== 'done') deepStrictEqual(await store.purge(), [])
    if (random.chance(0.5)) {
      node.crash({ power: true })
      node.restart()
      await expectGone(dead)
      store = await open()
    }
    await expectGone(dead)
    for (const writer of writers) await writer.check(store)
  }
  await store.close()
  await (await open()).close()
}

test('erasure: a pass leaves no deleted byte on the disk and loses no live one, through crashes and a full disk', async () => {
  const seen = new Set<string>()
  for (let seed = 0; seed < sized(4, 300); seed++) await simulate(seed, (world) => scenario(world, seen))
  for (const wanted of ['none: done', 'kill: running', 'power: running', 'full: disk-full', 'abort: aborted'])
    ok(seen.has(wanted), `No seed has covered "${wanted}"`)
})
