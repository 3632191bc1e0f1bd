/** The faults that strike a program in one life, and their moments. */
import type { SimRandom } from '../sim/sim-random.ts'
import type { World } from '../sim/world.ts'
import { SERVER, type SimServer } from './sim-server.ts'
import type { FailureTimeline } from './timeline.ts'

const FAULTS_MAX = 8
/**
 * The first fault strikes during one of so many calls of the program, the second during twice as many, and so on: nobody knows how many the
 * program makes, and most mistakes show only if it dies between two certain ones.
 */
const FIRST_CALLS: readonly number[] = [4, 8, 16, 32]
/** How often the program is killed at the very call. Events that a reader has at hand come without any time between them. */
const AT_ONCE_CHANCE = 0.7
/** How often it is held up before, for so long that groups record what it has acknowledged. */
const HOLD_UP_CHANCE = 0.3
const HOLD_UP_MS = 5000
/** The mean time from the call to any other fault. Most calls take about 1 ms. */
const PAUSES_MS: readonly number[] = [0.3, 0.3, 1, 3, 30]
const SILENCES_MS: readonly number[] = [300, 5000, 20_000]
const DISK_FAILURE_MS = 300

export interface FaultInjectorParts {
  readonly world: World
  readonly server: SimServer
  readonly timeline: FailureTimeline
  /** The simulated process of the program; undefined while it does not run. */
  readonly process: () => string | undefined
  /** Kills the program if it runs. */
  readonly kill: () => void
  /** The program gets no more answers, and its process lives on for so long. */
  readonly holdUp: (ms: number) => void
  /** Called after each fault. */
  readonly onStruck: () => void
}

export class FaultInjector {
  readonly #parts: FaultInjectorParts
  readonly #random: SimRandom
  #isOver = false
  /** Settles when the last fault and what it did are over. */
  #striking: Promise<void> = Promise.resolve()
  /** Called at one of the next calls. */
  #awaited: { left: number; readonly callback: () => void } | undefined

  constructor(parts: FaultInjectorParts) {
    this.#parts = parts
    this.#random = parts.world.random
  }

  /** Whether no more faults will strike. */
  get isOver(): boolean {
    return this.#isOver
  }

  /** Resolves after the last fault. */
  async run(): Promise<void> {
    const random = this.#random
    const { world, timeline, kill, holdUp, onStruck } = this.#parts
    world.network.conditions.latencyMs = random.pick([0.1, 0.1, 1, 10])
    world.network.conditions.breakChance = random.pick([0, 0, 0.002, 0.02])
    let callsMax = random.pick(FIRST_CALLS)
    for (let left = random.between(1, FAULTS_MAX); left > 0; left--, callsMax *= 2) {
      const atOnce = random.chance(AT_ONCE_CHANCE)
      const isHeldUp = atOnce && random.chance(HOLD_UP_CHANCE)
      const stop = isHeldUp ? () => holdUp(HOLD_UP_MS) : kill
      await this.#atCall(random.between(1, callsMax), atOnce ? stop : () => undefined)
      if (isHeldUp) {
        timeline.record('the program is held up, and groups record what it has acknowledged')
        await world.sleep(HOLD_UP_MS)
        kill()
      } else if (!atOnce) {
        await world.sleep(random.exponential(random.pick(PAUSES_MS)))
        if (this.#isOver) return
        this.#striking = this.#strike()
        await this.#striking
      }
      onStruck()
    }
    if (!this.#isOver) timeline.record('no more faults')
    await this.end()
  }

  /** Resolves when everything works again. */
  async end(): Promise<void> {
    this.#isOver = true
    this.#awaited = undefined
    this.#parts.world.network.conditions.breakChance = 0
    await this.#striking
  }

  /** The program makes a call. */
  countCall(): void {
    if (this.#awaited !== undefined && --this.#awaited.left === 0) this.#awaited.callback()
  }

  /** Resolves at this call of the program, counted from now. `atOnce` runs before anything else can happen. */
  #atCall(number: number, atOnce: () => void): Promise<void> {
    return new Promise((resolve) => {
      const callback = (): void => {
        atOnce()
        resolve()
      }
      this.#awaited = { left: number, callback }
    })
  }

  async #strike(): Promise<void> {
    const { server, timeline, kill } = this.#parts
    const fate = this.#random.integer(10)
    if (fate < 4) kill()
    else if (fate < 7) {
      // Sometimes both are on the same machine.
      if (fate === 4) kill()
      timeline.record('the power of the server is cut')
      await server.crash()
    } else if (fate < 8) await this.#failDisk()
    else await this.#silence()
  }

  /** Calls of the program reject, until both are started again. */
  async #failDisk(): Promise<void> {
    const { world, server, timeline, kill } = this.#parts
    timeline.record('the disk of the server fails')
    server.failSync()
    await world.sleep(this.#random.exponential(DISK_FAILURE_MS))
    kill()
    await server.crash()
  }

  /** What one side sends does not arrive, and no connection closes: after some seconds calls time out. */
  async #silence(): Promise<void> {
    const { world, timeline, process } = this.#parts
    const name = process()
    if (name === undefined) return
    timeline.record('the network falls silent')
    const [from, to] = this.#random.chance(0.5) ? [SERVER, name] : [name, SERVER]
    world.network.block(from, to)
    await world.sleep(this.#random.exponential(this.#random.pick(SILENCES_MS)))
    world.network.heal()
    timeline.record('the network works again')
  }
}
