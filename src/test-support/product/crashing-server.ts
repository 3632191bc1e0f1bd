/** A server on its own simulated machine, with many ways to crash and restart it. */
import { deepStrictEqual, ok } from 'node:assert/strict'
import type { Host } from '../../base/host.ts'
import { connectLocalController } from '../../client/wire/local-controller.ts'
import { createStore, type Store } from '../../client/store.ts'
import type { AutoScaleSettings } from '../../controller/autoscale/settings.ts'
import type { KafkaOptions } from '../../frontends/kafka/listener.ts'
import { callByName, type ControllerClient, serviceOf } from '../../protocol/controller/service.ts'
import type { SegmentStore } from '../../segment-store/segment-store.ts'
import { type Server, type ServerOptions, startServer } from '../../server/server.ts'
import type { SimDisk } from '../../testing/sim/sim-disk.ts'
import type { SimNode, World } from '../../testing/sim/world.ts'
import { stopAndCheckLeaks } from './leak-check.ts'

const DATA = 'data'
const LOG = 'data/log'
export const CONTROLLER = { host: 'server', port: 9090 }
export const SEGMENT_STORE = { host: 'server', port: 12_345 }

/** Changes that plant a bug, which the simulation then has to detect. */
export interface Planted {
  /** Replaces the host of a server that is about to start. */
  readonly host?: (host: Host, server: { readonly started: boolean }) => Host
  /** Replaces the host of a client. */
  readonly client?: (host: Host) => Host
  /** Replaces the controller that a client talks to. */
  readonly controller?: (controller: ControllerClient) => ControllerClient
}

/** A very short stream history, so that a few scales and truncations leave forgotten segments. */
export const SHORT_HISTORY: Pick<ServerOptions, 'history'> = { history: { kept: 1, page: 2, pagesKept: 1 } }

export type CrashingOptions = Pick<
  ServerOptions,
  'mergeCopyBytesMax' | 'history' | 'archive' | 'log' | 'onEvent' | 'transactions'
> & { readonly kafka?: KafkaOptions }

export class CrashingServer {
  onStarted: (store: SegmentStore) => void = () => undefined
  readonly #world: World
  readonly #node: SimNode
  readonly #planted: Planted
  readonly #options: CrashingOptions
  #server: Server | undefined
  /** The host of the process that `#server` runs in. */
  #host: Host | undefined
  #failed: Promise<void> = Promise.resolve()
  #autoScalesBefore = 0
  /** Serializes restarts. */
  #restarted: Promise<void> = Promise.resolve()
  /** Active disk faults, which may prevent the server from starting. */
  #activeFaults = 0
  /** Total number of disk faults so far. */
  #faultsStarted = 0

  constructor(world: World, planted: Planted = {}, options: CrashingOptions = {}) {
    this.#world = world
    this.#node = world.node('server')
    this.#planted = planted
    this.#options = options
  }

  /** The store of the last successful start. */
  get store(): SegmentStore {
    return this.#server!.store
  }

  /** Whether the process of `store` is still alive. */
  get isRunning(): boolean {
    return this.#node.running && this.#node.host === this.#host
  }

  /** Splits and merges by auto-scaling, since the first start. */
  get autoScales(): number {
    const { splits, merges } = this.#server?.autoScales ?? { splits: 0, merges: 0 }
    return this.#autoScalesBefore + splits + merges
  }

  async start(): Promise<void> {
    this.#autoScalesBefore = this.autoScales
    let onFailed = (): void => undefined
    this.#failed = new Promise((resolve) => {
      onFailed = resolve
    })
    for (;;) {
      const isHard = this.#activeFaults > 0
      const begun = this.#faultsStarted
      try {
        this.#server = await this.#serve(
          this.#node.running ? this.#node.host : this.#node.restart(),
          onFailed,
        )
        this.#host = this.#node.host
        this.onStarted(this.store)
        return
      } catch (error) {
        if (!isHard && begun === this.#faultsStarted) throw error
        this.#node.crash()
        await this.#world.sleep(200)
      }
    }
  }

  async stop(): Promise<void> {
    await this.#server?.close()
  }

  /** Stops the server and runs the leak check. All clients must be closed or dead. */
  async stopAndCheckLeaks(): Promise<void> {
    await stopAndCheckLeaks(this.#world, this.#node, this.#server!)
  }

  /**
   * Runs `body`, which injects a disk fault. Afterwards, restarts the server if it has failed, as an operator would.
   */
  async withDiskFault(body: (disk: SimDisk) => Promise<void>): Promise<void> {
    this.#activeFaults++
    this.#faultsStarted++
    await body(this.#node.disk)
    this.#activeFaults--
    await this.#serialized(async () => {
      if (this.#server?.store.failure === undefined) return
      this.#node.crash()
      await this.start()
    })
  }

  /** Temporarily replaces the data directory with an empty one. */
  replaceDirectory(forMs: number): Promise<void> {
    return this.#serialized(async () => {
      const { disk } = this.#node
      // No check can protect a call that is already in flight when the directory is replaced.
      while (disk.usesNames) await this.#world.sleep(0.1)
      disk.moveTree(DATA, 'elsewhere')
      disk.tree.makeDirectory(LOG)
      await this.#world.sleep(forMs)
      deepStrictEqual(
        [...disk.tree.directory(LOG).names.keys()],
        [],
        'The server wrote to the replacement directory',
      )
      this.#node.crash()
      disk.removeTree(DATA)
      disk.moveTree('elsewhere', DATA)
      await this.start()
    })
  }

  /** Quarantines one container through an internal error, and restarts the server after `forMs`. */
  async quarantineContainer(forMs: number): Promise<void> {
    const container = this.#world.random.pick(this.#server!.store.containers)
    // Calling `fail` directly would skip the container's notification of its log.
    container.submit({
      get kind(): never {
        throw new Error('A simulated error')
      },
    } as never)
    await this.#world.sleep(forMs)
    await this.#serialized(async () => {
      if (container.failure === undefined || !this.#server!.store.containers.includes(container)) return
      this.#node.crash()
      await this.start()
    })
  }

  /** Stops the server in a random way and restarts it. It may crash again during recovery. */
  crash(): Promise<void> {
    return this.#serialized(() => this.#crash())
  }

  /** Kills the server or cuts its power at this very step, unless it is restarting. Then restarts it. */
  crashNow(): Promise<void> {
    return this.#serialized(() => {
      this.#node.crash({ power: this.#world.random.chance(0.7) })
      return this.start()
    })
  }

  #serialized(restart: () => Promise<void>): Promise<void> {
    const turn = this.#restarted.then(restart)
    this.#restarted = turn.catch(() => undefined)
    return turn
  }

  async #crash(): Promise<void> {
    const { random } = this.#world
    const power = random.chance(0.5)
    const fate = random.integer(10)
    if (random.chance(0.5)) await this.#untilWriting()
    if (fate < 2) await this.stop().catch((error: unknown) => this.#rethrowUnlessExpected(error))
    else if (fate < 4) await this.#failSync()
    this.#node.crash({ power })
    await this.#world.sleep(random.integer(300))
    while (random.chance(0.3)) {
      this.#serve(this.#node.restart(), () => undefined).catch(() => undefined)
      await this.#world.sleep(random.ratio() * 60)
      this.#node.crash({ power: random.chance(0.5) })
    }
    await this.start()
  }

  #rethrowUnlessExpected(error: unknown): void {
    if (this.#activeFaults === 0) throw error
  }

  async #serve(host: Host, onFailed: () => void): Promise<Server> {
    const state = { started: false }
    const server = await startServer({
      host: this.#planted.host?.(host, state) ?? host,
      data: DATA,
      containers: 4,
      listen: {
        controller: CONTROLLER,
        segmentStore: SEGMENT_STORE,
        transport: 'local',
        kafka: this.#options.kafka,
      },
      log: {
        fileBytesFirst: 64 * 1024,
        fileBytesMax: 256 * 1024,
        sparseFromBytes: host.random.integer(2) * 32 * 1024,
      },
      ...this.#options,
      autoScaling: AUTO_SCALING,
      onEvent: (event) => {
        if (event.kind === 'store-failed') onFailed()
        this.#options.onEvent?.(event)
      },
    })
    state.started = true
    return server
  }

  /** Waits up to 300 ms for concurrent writes: a crash finds more bugs then than on an idle disk. */
  async #untilWriting(): Promise<void> {
    const { random } = this.#world
    let forget = (): void => undefined
    const writing = new Promise<void>((resolve) => {
      forget = this.#node.disk.whenWriting(random.between(1, 3), resolve)
    })
    await Promise.race([writing, this.#world.sleep(300)])
    forget()
    if (random.chance(0.5)) await this.#world.sleep(random.ratio())
  }

  /** Fails an fsync under load. The server must notice and acknowledge nothing afterwards. */
  async #failSync(): Promise<void> {
    const end = this.#node.disk.inject({
      action: 'sync',
      times: 1,
      path: (path) => path.includes('/log/log-'),
    })
    await Promise.race([this.#failed, this.#world.sleep(500)])
    end()
    const { store } = this.#server!
    if (store.failure !== undefined) ok(store.containers.some(({ failure }) => failure !== undefined))
  }
}

/** Much faster than the defaults, since a simulation lasts only seconds. */
const AUTO_SCALING: Partial<AutoScaleSettings> = {
  pollMs: 100,
  sustainMs: 1000,
  coldMs: 1000,
  holdOffMs: 500,
  segmentsMax: 6,
}

export function connect(machine: Host, planted: Planted = {}): Store {
  const host = planted.client?.(machine) ?? machine
  const controller = connectLocalController(host, CONTROLLER)
  return createStore({ host, controller: planted.controller?.(controller) ?? controller })
}

/** Delays each controller request until `before` resolves, and its response until `after` does. */
export function aroundCalls({
  before,
  after,
}: Partial<Record<'before' | 'after', () => Promise<unknown> | undefined>>): Planted {
  const controller = (calls: ControllerClient): ControllerClient => ({
    close: () => calls.close(),
    ...serviceOf(async (rpc, request, context) => {
      await before?.()
      try {
        return await callByName(calls, { rpc, request, context })
      } finally {
        await after?.()
      }
    }),
  })
  return { controller }
}
