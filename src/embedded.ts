/**
 * Shares a data directory between processes. One process owns the directory and runs the server. The others join it
 * through Unix sockets in the directory. When the owner exits, the first process that needs the store takes over.
 */
import { type ErrorCode, MillraceError } from './client/errors.ts'
import type { Report } from './client/diagnostics.ts'
import type { LoadStallGuard } from './client/queue/workers.ts'
import { Gate } from './client/wire/gate.ts'
import { WriterBudget } from './client/write/sink-pool.ts'
import { connectLocalController } from './client/wire/local-controller.ts'
import { createStore, type EngineStats, type Store } from './client/store.ts'
import { CONTROLLER_ADDRESS, type Server, type ServerOptions, startServer } from './server/server.ts'
import { JOIN_MS_MAX, RETRY_MS, socketFiles } from './server/directory/socket-files.ts'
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
import { ObjectStoreError, type ObjectStoreErrorCode } from './base/object-store.ts'
import { orAborted, sleep } from './base/concurrency/waiting.ts'
import { showProblem } from './protocol/admin/activity.ts'
import type { ControllerClient } from './protocol/controller/service.ts'
import type { ArchiveEvent } from './segment-store/archive/archive.ts'
import { LogError, type LogErrorCode } from './segment-store/log/durable-log.ts'

/** How long a server that requested a hand-over gets to lock the directory. */
const LEAVE_MS = 1000

export interface EmbedOptions extends Omit<ServerOptions, 'onEvent'> {
  /** Whether to join a process that owns the directory. Otherwise `embed` rejects with `locked`. */
  readonly join?: boolean | undefined
  /** Whether queue workers keep their leases while the event loop is blocked. It needs Node's host. */
  readonly guardsStalls?: boolean | undefined
}

export interface Embedded {
  readonly store: Store
  /** Undefined while another process owns the directory. */
  readonly server: Server | undefined
  /** Creates a controller client that follows the directory's owner. */
  connectController(): ControllerClient
  /** Releases the directory if this process owns it, and does not reacquire it until `during` has returned. */
  stepBack(during: () => void): Promise<void>
}

/**
 * Rejects with a `MillraceError` if the directory can be neither locked nor joined. Closing the store also closes the
 * server. After a disk failure, every call in this process rejects with `unavailable`.
 */
export async function embed(options: EmbedOptions, report: Report | undefined): Promise<Embedded> {
  const directory = new SharedDirectory(options, report)
  if (options.join === true) await directory.enter()
  else await directory.hold()
  const connectController = (): ControllerClient =>
    directory.gate.controller(connectLocalController(directory.host, CONTROLLER_ADDRESS))
  const loadStallGuard: LoadStallGuard = async () => {
    const { StallGuard } = await import('./client/queue/node-stall-guard.ts')
    const isOwner = (): boolean =>
      directory.server !== undefined && directory.server.store.failure === undefined
    return new StallGuard({ target: socketFiles(options.data).controller, isOwner })
  }
  const store = createStore({
    host: directory.host,
    controller: connectController(),
    report,
    writerBudget: new WriterBudget((options.stateBytesMax ?? Infinity) / 4),
    engineStats: () => directory.stats(),
    loadStallGuard: options.guardsStalls ? loadStallGuard : undefined,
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
  /** Routes host names that end in `.millrace` to the directory's owner. */
  readonly host: Host
  readonly gate: Gate = new Gate()
  readonly #options: EmbedOptions
  readonly #report: Report | undefined
  #server: Server | undefined
  #starting: Promise<void> | undefined
  #leaving: Promise<void> | undefined
  /** After a hand-over, this process does not reacquire the directory before this time. */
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

  /** Joins the directory's owner, or becomes the owner if there is none. */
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

  /** Rejects with `locked` if another process owns the directory. */
  hold(): Promise<void> {
    this.#starting ??= this.#start().finally(() => {
      this.#starting = undefined
    })
    return this.#starting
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
      loopDelayMsMax: server.loopDelay.takeMaxMs(),
    }
  }

  async close(): Promise<void> {
    this.#closed = true
    await this.#starting?.catch(() => undefined)
    await this.#leaving
    // Calls have already reported the failure, and advised reopening the store.
    const hasFailed = this.#server?.store.failure !== undefined
    await this.#server?.close().catch((error: unknown) => {
      if (!hasFailed) throw asPublicError(error)
    })
  }

  async #start(): Promise<void> {
    const { data, join, listen } = this.#options
    let lastCorruption: string | undefined
    const server = await startServer({
      ...this.#options,
      mustExist: this.#hasJoined,
      takesOver: this.#hasJoined,
      handOver: join === true && listen === undefined ? () => this.#leave() : undefined,
      onEvent: (event) => {
        if (event.kind === 'container-quarantined' || event.kind === 'repaired')
          this.#report?.({ kind: 'store-damaged', repaired: event.kind === 'repaired', error: event.error })
        // A reader that skips corruption probes the same block many times.
        if (event.kind === 'corrupt-read' && event.error.message !== lastCorruption) {
          lastCorruption = event.error.message
          this.#report?.({ kind: 'store-damaged', repaired: false, error: event.error })
        }
        if (event.kind === 'store-problem')
          this.#report?.({ kind: event.kind, problem: showProblem(event.problem) })
        if (event.kind === 'report-failed') this.#report?.(event)
        if (event.kind === 'archive') this.#reportArchive(event.event)
        if (event.kind === 'task-failed' && event.attempts === 1)
          this.#report?.({
            kind: 'task-failed',
            task: event.name,
            subject: event.subject,
            error: event.error,
          })
        if (event.kind !== 'store-failed') return
        const message = `The store in ${data} has failed and must be reopened: ${event.error.message}`
        this.gate.shut(new MillraceError('unavailable', message, { cause: event.error }))
        // To joined processes this looks like the owner's exit, so one of them reopens the store.
        void this.#server?.close().catch(() => undefined)
      },
    }).catch((error: unknown) => {
      throw asPublicError(error)
    })
    this.#server = server
  }

  #reportArchive(event: ArchiveEvent): void {
    if (event.kind === 'failing')
      this.#report?.({ kind: 'archive-failed', error: event.error, retrying: true })
    if (event.kind !== 'read-only') return
    const message = `${event.reason}, so nothing is archived. If this copy is the one to keep, run \`millrace serve --data ${this.#options.data} --take-over\` once`
    this.#report?.({ kind: 'archive-failed', error: new Error(message), retrying: false })
  }

  /** Hands the directory over to a server, and continues as a joined process. */
  #leave(): Promise<void> {
    // Two servers may ask at the same time.
    this.#leaving = Promise.all([this.#leaving, this.#leaveServer()]).then(() => undefined)
    return this.#leaving
  }

  async #leaveServer(): Promise<void> {
    await this.#starting?.catch(() => undefined)
    const server = this.#server
    this.#hasJoined = true
    // Connections break, and reconnect to the next owner.
    this.#server = undefined
    this.#waitsUntilMs = this.#options.host.clock.monotonicMs() + LEAVE_MS
    await server?.close().catch(() => undefined)
  }

  /** Connects to the current owner's server, taking over if there is none. */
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
      // Do not take over after a close: nothing would stop the new server.
      if (this.#closed) continue
      const mayTake = this.#stepsBack === 0 && clock.monotonicMs() >= this.#waitsUntilMs
      if (mayTake && (await this.#takeOver(signal))) continue
      await sleep(clock, RETRY_MS, signal)
    }
  }

  /**
   * Resolves with false if another process owns the directory. After a full disk or too many open files, the next call
   * retries. Any other failure makes all further calls reject.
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
    // An owner that dies while starting may not have created the store, so its absence later is not an error.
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
    `${error.message} Cannot join that process: ${refusal.message}. To share a store across machines, or on a file system without Unix sockets, ` +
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
  fenced: 'unavailable',
  moved: 'unavailable',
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

const OBJECT_CODES: Readonly<Record<ObjectStoreErrorCode, ErrorCode>> = {
  restarted: 'unavailable',
  unavailable: 'unavailable',
  denied: 'unauthorized',
  invalid: 'invalid-argument',
  full: 'disk-full',
}

export function asPublicError(error: unknown): unknown {
  if (error instanceof DiskError || error instanceof LogError)
    return new MillraceError(CODES[error.code], error.message, { cause: error })
  if (error instanceof ObjectStoreError)
    return new MillraceError(OBJECT_CODES[error.code], error.message, { cause: error })
  if (error instanceof NetworkError) return new MillraceError('unavailable', error.message, { cause: error })
  return error
}
