/**
 * A store in a folder, for the programs that use it. One process holds the folder and runs the server. The others join it: they
 * reach the server through socket files in the folder, and when it ends, the first one that needs the store takes its place.
 */
import { type ErrorCode, MillraceError } from './client/errors.ts'
import type { Report } from './client/diagnostics.ts'
import { Gate } from './client/wire/gate.ts'
import { connectLocalController } from './client/wire/local-controller.ts'
import { createStore, type EngineStats, type Store } from './client/store.ts'
import { CONTROLLER_ADDRESS, type Server, type ServerOptions, startServer } from './server/server.ts'
import { JOIN_MS_MAX, RETRY_MS, socketFiles } from './server/socket-files.ts'
import {
  type Address,
  type Connection,
  type Disk,
  DiskError,
  type DiskErrorCode,
  type Host,
  type Network,
  NetworkError,
} from './base/host.ts'
import { overlayNetwork } from './base/memory-network.ts'
import { orAborted, sleep } from './base/waiting.ts'
import type { ControllerClient } from './protocol/controller/service.ts'
import { LogError, type LogErrorCode } from './segment-store/log/durable-log.ts'

/** Time for a server that has asked for the folder to take it. */
const LEAVE_MS = 1000

export interface EmbedOptions extends Omit<ServerOptions, 'onEvent'> {
  /** Whether a folder that another process holds is joined. Without it, `embed` rejects `locked`. */
  readonly join?: boolean | undefined
}

export interface Embedded {
  readonly store: Store
  /** Undefined while another process holds the folder. */
  readonly server: Server | undefined
  /** Creates a client of the controller, wherever that is. */
  connectController(): ControllerClient
  /** Gives the folder up if this process holds it, and does not take it again before `during` has returned. */
  stepBack(during: () => void): Promise<void>
}

/**
 * Rejects with a `MillraceError` if the folder can be neither held nor joined. Closing the store closes the server too. If the server's disk
 * fails, every call of this process rejects with `unavailable`, since the server will not answer again.
 */
export async function embed(options: EmbedOptions, report: Report | undefined): Promise<Embedded> {
  const directory = new SharedDirectory(options, report)
  if (options.join === true) await directory.enter()
  else await directory.hold()
  const connectController = (): ControllerClient =>
    directory.gate.controller(connectLocalController(directory.host, CONTROLLER_ADDRESS))
  const store = createStore({
    host: directory.host,
    controller: connectController(),
    report,
    engineStats: () => directory.stats(),
    onClose: () => directory.close(),
  })
  return {
    store,
    connectController,
    stepBack: (during) => directory.stepBack(during),
    get server(): Server | undefined {
      return directory.server
    },
  }
}

class SharedDirectory {
  /** Its names that end in `.millrace` lead to the process that holds the folder. */
  readonly host: Host
  readonly gate: Gate = new Gate()
  readonly #options: EmbedOptions
  readonly #report: Report | undefined
  #server: Server | undefined
  #holding: Promise<void> | undefined
  #leaving: Promise<void> | undefined
  /** Until then this process does not take the folder that another one has asked it for. */
  #waitsUntilMs = 0
  #stepsBack = 0
  #hasJoined = false
  #closed = false

  constructor(options: EmbedOptions, report: Report | undefined) {
    this.#options = options
    this.#report = report
    const { network } = options.host
    const holder: Network = {
      listen: network.listen,
      connect: (address, { signal } = {}) => this.#reach(address, signal),
    }
    this.host = this.gate.host({ ...options.host, network: overlayNetwork(holder, network) })
  }

  get server(): Server | undefined {
    return this.#server
  }

  /** Joins the process that holds the folder; holds it if there is none. */
  async enter(): Promise<void> {
    const { clock } = this.#options.host
    const startMs = clock.monotonicMs()
    while (this.#server === undefined) {
      const refusal = await this.#join(CONTROLLER_ADDRESS).then((connection) => connection.destroy(), asError)
      if (refusal === undefined) return
      try {
        await this.hold()
      } catch (error) {
        if (!isLocked(error)) throw error
        if (clock.monotonicMs() - startMs > JOIN_MS_MAX) throw cannotJoin(error, refusal)
        await sleep(clock, RETRY_MS)
      }
    }
  }

  /** Rejects `locked` if another process holds the folder. */
  hold(): Promise<void> {
    this.#holding ??= this.#start().finally(() => {
      this.#holding = undefined
    })
    return this.#holding
  }

  async stepBack(during: () => void): Promise<void> {
    this.#stepsBack++
    try {
      await this.#leave()
      during()
    } finally {
      this.#stepsBack--
    }
  }

  stats(): EngineStats | undefined {
    const server = this.#server
    if (server === undefined) return undefined
    const { log, inFlightBytes, cacheBytes, cacheBytesMax } = server.store.stats()
    return {
      syncs: log.syncs,
      queuedBytes: inFlightBytes,
      memoryBytes: cacheBytes,
      memoryBytesMax: cacheBytesMax,
      loopDelayMsMax: server.takeLoopDelay().max / 1000,
    }
  }

  async close(): Promise<void> {
    this.#closed = true
    await this.#holding?.catch(() => undefined)
    await this.#leaving
    // Calls have told of that failure, and advised to close the store and open it again.
    const hasFailed = this.#server?.store.failure !== undefined
    await this.#server?.close().catch((error: unknown) => {
      if (!hasFailed) throw asPublicError(error)
    })
  }

  async #start(): Promise<void> {
    const { data, join, listen } = this.#options
    const server = await startServer({
      ...this.#options,
      mustExist: this.#hasJoined,
      handOver: join === true && listen === undefined ? () => this.#leave() : undefined,
      onEvent: (event) => {
        if (event.kind === 'container-shut' || event.kind === 'repaired')
          this.#report?.({ kind: 'store-damaged', repaired: event.kind === 'repaired', error: event.error })
        if (event.kind !== 'store-failed') return
        const message = `The store in ${data} has failed and has to be opened again: ${event.error.message}`
        this.gate.shut(new MillraceError('unavailable', message, { cause: event.error }))
        // For the processes that have joined, this is like the end of this one: one of them opens the store again.
        void this.#server?.close().catch(() => undefined)
      },
    }).catch((error: unknown) => {
      throw asPublicError(error)
    })
    this.#server = server
  }

  /** Gives the folder to a server that needs it. This process goes on as one that has joined. */
  #leave(): Promise<void> {
    // Two servers may ask at the same time.
    this.#leaving = Promise.all([this.#leaving, this.#leaveServer()]).then(() => undefined)
    return this.#leaving
  }

  async #leaveServer(): Promise<void> {
    await this.#holding?.catch(() => undefined)
    const server = this.#server
    this.#hasJoined = true
    // Its connections break, and are made again to whoever holds the folder then.
    this.#server = undefined
    this.#waitsUntilMs = this.#options.host.clock.monotonicMs() + LEAVE_MS
    await server?.close().catch(() => undefined)
  }

  /** Connects to the server, wherever it is. */
  async #reach(address: Address, signal: AbortSignal | undefined): Promise<Connection> {
    const { clock } = this.#options.host
    for (;;) {
      signal?.throwIfAborted()
      if (this.#closed) throw new NetworkError('closed', `The store in ${this.#options.data} was closed`)
      if (this.#server !== undefined) return this.#server.host.network.connect(address, { signal })
      try {
        return await this.#join(address, signal)
      } catch (error) {
        if (!(error instanceof NetworkError)) throw error
      }
      // The store may have been closed meanwhile, and nobody would close its server.
      if (this.#closed) continue
      const mayTake = this.#stepsBack === 0 && clock.monotonicMs() >= this.#waitsUntilMs
      if (mayTake && (await this.#takeOver(signal))) continue
      await sleep(clock, RETRY_MS, signal)
    }
  }

  /**
   * Resolves with false if another process holds the folder. If there is no room, or too many files are open, the next call tries again. After any
   * other failure all calls of this program reject.
   */
  async #takeOver(signal: AbortSignal | undefined): Promise<boolean> {
    try {
      await orAborted(this.hold(), signal)
      return true
    } catch (error) {
      signal?.throwIfAborted()
      if (isLocked(error)) return false
      const isFull = error instanceof MillraceError && error.code === 'disk-full'
      if (!isFull) this.gate.shut(asError(error))
      throw error
    }
  }

  async #join(address: Address, signal?: AbortSignal): Promise<Connection> {
    const { host, data } = this.#options
    const { controller, segmentStore } = socketFiles(data)
    const file = address.host === CONTROLLER_ADDRESS.host ? controller : segmentStore
    const connection = await host.network.connect(file, { signal })
    // A holder that dies in its first moments leaves no store that could be missed.
    if (!this.#hasJoined) this.#hasJoined = await hasStore(host.disk, data)
    return connection
  }
}

async function hasStore(disk: Disk, data: string): Promise<boolean> {
  const names: readonly string[] = await disk.list(data).catch(() => [])
  return names.includes('store')
}

function cannotJoin(error: Error, refusal: Error): MillraceError {
  return new MillraceError(
    'locked',
    `${error.message} It cannot be joined: ${refusal.message}. On another machine, or where the file system has no sockets, ` +
      'run `millrace serve` and use `connect`.',
    { cause: error },
  )
}

function isLocked(error: unknown): error is MillraceError {
  return error instanceof MillraceError && error.code === 'locked'
}

function asError(error: unknown): Error {
  return error instanceof Error ? error : new Error(String(error))
}

const CODES: { readonly [C in DiskErrorCode | LogErrorCode]: ErrorCode } = {
  locked: 'locked',
  full: 'disk-full',
  damaged: 'data-loss',
  'not-found': 'unavailable',
  'unknown-version': 'unsupported',
  exists: 'invalid-argument',
  'read-only': 'unavailable',
  io: 'unavailable',
  closed: 'unavailable',
}

function asPublicError(error: unknown): unknown {
  if (error instanceof DiskError || error instanceof LogError)
    return new MillraceError(CODES[error.code], error.message, { cause: error })
  if (error instanceof NetworkError) return new MillraceError('unavailable', error.message, { cause: error })
  return error
}
