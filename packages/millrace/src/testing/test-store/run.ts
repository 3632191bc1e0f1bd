/**
 * One life of a program under `crashTest`: it runs on simulated machines, dies and starts again while faults strike, and must finish once
 * they have ended. The seed decides every fault and its moment.
 */
import { deferred } from '../../base/deferred.ts'
import { sleep } from '../../base/waiting.ts'
import type { Diagnostic } from '../../client/diagnostics.ts'
import { type ErrorCode, isMillraceError } from '../../client/errors.ts'
import { nodeReport } from '../../client/node-diagnostics.ts'
import { type SimNode, World } from '../sim/world.ts'
import { Calls } from './calls.ts'
import { SimServer, type TestStore } from './sim-server.ts'
import { FaultInjector } from './fault-injector.ts'
import { FailureTimeline } from './timeline.ts'

export type Program = (store: TestStore) => Promise<void>

export interface Programs {
  /** Runs once at the start of each life, without faults: writes what the program works on, and resets what it keeps elsewhere. */
  readonly prepare?: Program | undefined
  readonly program: Program
  /** Runs once when the program has finished, without faults. Its errors fail the test. */
  readonly check?: Program | undefined
}

/** When a program counts as one that never finishes. */
export interface HangLimits {
  /** Simulated time without a new call. */
  readonly ms: number
  /** Turns of the real event loop after that, or while no call is under way: the program may wait for a file or a real timer. */
  readonly turns: number
  /** Events of the simulation since the last fault: some for each call. */
  readonly events: number
}

/** A program that runs now. */
interface Instance {
  readonly process: string
  readonly calls: Calls
  readonly kill: () => void
}

/** Errors that faults cause, also in a program without mistakes. It is then started again, as a supervisor does. */
const CAUSED: readonly ErrorCode[] = ['unavailable', 'unknown-outcome', 'txn-aborted', 'reader-replaced']
/** The mean time until the program starts again. After the longest, the leases of transactions and of readers have run out. */
const RESTARTS_MS: readonly number[] = [10, 10, 10, 1000, 40_000]
/** How often it starts on another machine: then a group has to wait until it misses the readers of the last one. */
const MOVES_CHANCE = 0.3
export const HANG_LIMITS: HangLimits = { ms: 600_000, turns: 300_000, events: 500_000 }
const WATCH_MS = 1000

export class CrashRun {
  readonly timeline: FailureTimeline
  readonly #world: World
  readonly #server: SimServer
  readonly #faults: FaultInjector
  readonly #programs: Programs
  readonly #limits: HangLimits
  #run: Instance | undefined
  #runs = 0
  /** Where the program runs. */
  #machine: SimNode | undefined
  /** Events of the simulation at the last fault, or at the start of a part without faults. */
  #events = 0
  /** The time of the program's last call, or until which it lets time pass by itself. */
  #calledMs = 0
  /** Turns of the event loop for which the simulation has waited. */
  #turns = 0

  constructor(seed: number, programs: Programs, limits: HangLimits = HANG_LIMITS) {
    const world = new World(`crashTest ${seed}`)
    world.network.conditions.rechunkChance = 0
    this.#world = world
    this.#server = new SimServer(world)
    this.#programs = programs
    this.#limits = limits
    this.timeline = new FailureTimeline(() => world.nowMs)
    this.#faults = new FaultInjector({
      world,
      server: this.#server,
      timeline: this.timeline,
      process: () => this.#run?.process,
      kill: () => this.#kill(),
      holdUp: (ms) => {
        this.#noteCall(ms)
        this.#run?.calls.end()
      },
      onStruck: () => this.#mark(),
    })
  }

  async play(): Promise<void> {
    const played = Promise.race([this.#play(), this.#watch()])
    try {
      await this.#world.run(played, Number.POSITIVE_INFINITY, () => this.#isElsewhere())
    } finally {
      this.#run?.kill()
      for (const node of this.#world.nodes) node.crash()
    }
  }

  async #play(): Promise<void> {
    const { prepare, program, check } = this.#programs
    await this.#server.start()
    if (prepare !== undefined) await this.#start(prepare)
    this.#mark()
    const injecting = this.#faults.run()
    const finished = this.#untilFinished(program)
    await Promise.race([finished, injecting.then(() => finished)])
    await this.#faults.end()
    this.#mark()
    if (check !== undefined) await this.#start(check)
  }

  async #untilFinished(program: Program): Promise<void> {
    for (let isFinished = false; !isFinished; ) {
      const isExcused = !this.#faults.isOver
      if (this.#server.failed) await this.#server.crash()
      this.timeline.record('the program starts')
      try {
        isFinished = await this.#start(program)
      } catch (error) {
        if (!isExcused || !isCaused(error)) throw error
        this.timeline.record(`the program ends with an error: ${(error as Error).message}`)
      }
      const { random } = this.#world
      if (!isFinished) await this.#world.sleep(random.exponential(random.pick(RESTARTS_MS)))
    }
    this.timeline.record('the program has finished')
  }

  /** Runs a program in a process of its own. Resolves with false if it was killed. */
  async #start(program: Program): Promise<boolean> {
    const on = this.#world.random.chance(MOVES_CHANCE) ? undefined : this.#machine
    const node = this.#world.node(`program ${++this.#runs}`, on === undefined ? {} : { on })
    this.#machine = on ?? node
    const { host } = node
    const killed = deferred<false>()
    const calls = new Calls({
      onCall: () => {
        this.#noteCall(0)
        this.#faults.countCall()
      },
      onAnswer: (call, answer) => this.timeline.onResponse(call, answer),
    })
    const advance = (ms: number): Promise<void> => {
      this.#noteCall(ms)
      return sleep(host.clock, ms)
    }
    const report = (diagnostic: Diagnostic): void => this.#report(diagnostic)
    const store = calls.watch(this.#server.connect(host, { advance, report }))
    const kill = (): void => {
      calls.end()
      node.crash()
      this.#run = undefined
      killed.resolve(false)
    }
    const work = async (): Promise<true> => {
      await program(store)
      // Like a program that ends in an orderly way: what it has acknowledged is recorded.
      await store.close()
      return true
    }
    this.#run = { process: node.name, calls, kill }
    try {
      return await Promise.race([work(), killed.promise])
    } finally {
      kill()
    }
  }

  #kill(): void {
    if (this.#run === undefined) return
    const { calls, kill } = this.#run
    this.timeline.record(
      `the program is killed while it waits for ${calls.waiting.at(-1)?.name ?? 'nothing'}`,
    )
    kill()
  }

  #report(diagnostic: Diagnostic): void {
    if (diagnostic.kind === 'connection-lost')
      this.timeline.record(`the program loses a connection: ${diagnostic.reason}`)
    nodeReport(diagnostic)
  }

  #noteCall(forMs: number): void {
    this.#calledMs = Math.max(this.#calledMs, this.#world.nowMs + forMs)
  }

  /**
   * Whether the program does something else than wait for the store. Time stands still meanwhile, so that a life does not depend on how long
   * that takes.
   */
  #isElsewhere(): boolean {
    const { ms, turns } = this.#limits
    const isElsewhere =
      this.#run !== undefined &&
      (this.#run.calls.waiting.length === 0 || this.#world.nowMs - this.#calledMs >= ms)
    this.#turns = isElsewhere ? this.#turns + 1 : 0
    return isElsewhere && this.#turns < turns
  }

  #mark(): void {
    this.#events = this.#world.trace.entries
  }

  /** Rejects if the program does not finish. */
  async #watch(): Promise<never> {
    const { turns, events } = this.#limits
    while (this.#turns < turns && this.#world.trace.entries - this.#events < events)
      await this.#world.sleep(WATCH_MS)
    const seconds = Math.round((this.#world.nowMs - this.#calledMs) / 1000)
    throw new Error(
      `The program does not finish. Its last call was ${seconds} s ago, in simulated time.\n${this.#waiting}`,
    )
  }

  /** What the program waits for, in lines. */
  get #waiting(): string {
    const waiting = this.#run?.calls.waiting ?? []
    if (waiting.length === 0) return 'It waits for something else than the store.'
    return waiting.map(({ name, place }) => `It waits for ${name}, called ${place}`).join('\n')
  }
}

function isCaused(error: unknown): boolean {
  if (isMillraceError(error) && CAUSED.includes(error.code)) return true
  return error instanceof Error && error.cause !== undefined && isCaused(error.cause)
}
