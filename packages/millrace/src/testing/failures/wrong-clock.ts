/**
 * A store on a machine whose clock is often wrong: it starts in 1970 or ahead, jumps for a while, and is corrected some minutes later, or not
 * before the next crash. Writers send events again, whatever they have heard of them, and what is older than some hours is deleted.
 */
import { deepStrictEqual, ok, strictEqual } from 'node:assert/strict'
import { EVENT_COUNT } from '../../protocol/segment-attributes.ts'
import { answerOfIndex } from '../../segment-store/state/segment-index.ts'
import type { Segment } from '../../segment-store/state/segment.ts'
import type { SegmentStore } from '../../segment-store/segment-store.ts'
import type { World } from '../sim/world.ts'
import { MemoryLog } from '../stores/memory-log.ts'
import { memoryStore } from '../stores/memory-store.ts'
import { allDurable } from '../stores/segments.ts'

const MINUTE_MS = 60_000
const HOUR_MS = 60 * MINUTE_MS
const DAY_MS = 24 * HOUR_MS
const EVENT_BYTES = 10
const SEGMENTS = ['shop/orders/0.#epoch.0', 'shop/orders/1.#epoch.0']
const PAUSE_MS = 5 * MINUTE_MS
/** A clock that is wrong for an hour without a break is believed. */
const CORRECTED_MS_MAX = 15 * MINUTE_MS

interface Writer {
  readonly id: string
  readonly segment: string
  eventNumber: number
}

/** When an event was sent: by true time, and by the time for which the store had run until then. */
interface Sent {
  readonly atMs: number
  readonly ranMs: number
}

class Machine {
  readonly #world: World
  readonly #limitMs: number
  readonly #writers: readonly Writer[]
  /** The events of each segment, in their order. */
  readonly #sent = new Map(SEGMENTS.map((name): [string, Sent[]] => [name, []]))
  readonly #log = new MemoryLog()
  #store!: SegmentStore
  /** The time of each life until its last operation. */
  #ranMs = 0
  /** When `#ranMs` was counted last. */
  #countedMs = 0
  /** How far the clock is ahead. */
  #wrongMs = 0
  deleted = 0

  constructor(world: World) {
    const { random } = world
    this.#world = world
    this.#limitMs = random.between(2, 6) * HOUR_MS
    this.#writers = Array.from({ length: 6 }, (_, index) => ({
      id: `writer ${index}`.padEnd(16),
      segment: random.pick(SEGMENTS),
      eventNumber: 0,
    }))
  }

  get #node(): ReturnType<World['node']> {
    return this.#world.node('server')
  }

  #setClock(wrongMs: number): void {
    this.#node.shiftClock(wrongMs - this.#wrongMs)
    this.#wrongMs = wrongMs
  }

  /** A life of the machine, which a crash ends. */
  async live(forMs: number, { isCalm = false } = {}): Promise<void> {
    const { random } = this.#world
    if (!this.#node.running) this.#node.restart()
    this.#wrongMs = 0
    if (!isCalm && random.chance(0.5))
      this.#setClock(random.chance(0.6) ? -this.#node.host.clock.now() : random.exponential(100 * HOUR_MS))
    let correctedInMs = random.integer(CORRECTED_MS_MAX)
    this.#store = memoryStore(this.#node.host, { log: this.#log, containers: 2 }).store
    for (const name of SEGMENTS)
      this.#store.containerOf(name).submit({ kind: 'create', name, type: 'stream', attributes: [] })
    this.#countedMs = this.#world.nowMs
    for (let leftMs = forMs; leftMs > 0; ) {
      await this.#write()
      this.#deleteOld()
      const pauseMs = Math.min(leftMs, random.exponential(PAUSE_MS))
      leftMs -= pauseMs
      correctedInMs -= pauseMs
      await this.#world.sleep(pauseMs)
      if (correctedInMs < 0) this.#setClock(0)
      else continue
      correctedInMs = Infinity
      if (isCalm || random.chance(0.9)) continue
      this.#setClock(random.pick([-1, 1]) * random.exponential(1000 * HOUR_MS))
      correctedInMs = random.integer(CORRECTED_MS_MAX)
    }
    // Days that pass for the clock alone, between two processes, look like a pause.
    if (this.#wrongMs < 0 && this.#node.host.clock.now() > DAY_MS) this.#setClock(0)
    await this.#write()
    if (random.chance(0.2)) this.#log.checkpoint()
    this.#node.crash({ power: random.chance(0.7) })
  }

  #segmentOf(name: string): Segment {
    return this.#store.containerOf(name).find(name)!
  }

  async #write(): Promise<void> {
    const { random } = this.#world
    const writer = random.pick(this.#writers)
    const container = this.#store.containerOf(writer.segment)
    const send = (eventNumber: number): boolean =>
      'operation' in
      container.submit({
        kind: 'append',
        segment: this.#segmentOf(writer.segment),
        writerId: writer.id,
        eventNumber,
        eventCount: 1,
        expectedOffset: -1,
        data: [Buffer.alloc(EVENT_BYTES)],
        length: EVENT_BYTES,
      })
    // Its answer was lost, so it sends the last event again.
    if (writer.eventNumber > 0 && random.chance(0.5))
      strictEqual(send(writer.eventNumber), false, 'An event is stored twice')
    ok(send(++writer.eventNumber), 'An event is refused')
    const { nowMs } = this.#world
    this.#ranMs += nowMs - this.#countedMs
    this.#countedMs = nowMs
    this.#sent.get(writer.segment)!.push({ atMs: nowMs, ranMs: this.#ranMs })
    await allDurable(container)
  }

  #deleteOld(): void {
    for (const name of SEGMENTS) {
      const segment = this.#segmentOf(name)
      const sent = this.#sent.get(name)!
      strictEqual(Number(segment.attributes.get(EVENT_COUNT) ?? 0), sent.length)
      const { time } = this.#store
      const offset = answerOfIndex(segment, { about: 'younger', value: this.#limitMs }, time)!
      const [from, to] = [segment.startOffset / EVENT_BYTES, offset / EVENT_BYTES]
      const young = sent
        .slice(from, to)
        .filter(({ atMs }) => this.#world.nowMs - atMs < this.#limitMs - MINUTE_MS)
      deepStrictEqual(young, [], `Events are deleted that are younger than ${this.#limitMs} ms`)
      const old = sent.slice(to).filter(({ ranMs }) => this.#ranMs - ranMs > 3 * this.#limitMs)
      deepStrictEqual(old, [], `Events stay for much longer than ${this.#limitMs} ms`)
      if (to > from) this.#store.containerOf(name).submit({ kind: 'truncate', name, offset })
      this.deleted += to - from
    }
  }
}

/** Runs the scenario. Resolves with the number of events that were deleted. */
export async function wrongClock(world: World): Promise<number> {
  const { random } = world
  const machine = new Machine(world)
  const lifeMs = random.pick([20, 60, 200]) * MINUTE_MS
  while (world.nowMs < 100 * HOUR_MS) {
    await machine.live(random.exponential(lifeMs))
    await world.sleep(random.exponential(random.pick([1, 100]) * MINUTE_MS))
  }
  return machine.deleted
}
