/** Adopts and releases containers, until this node has exactly those that the roster gives it. */
import { assert } from '../base/assert.ts'
import type { Clock, Timer } from '../base/host.ts'
import { orAborted } from '../base/concurrency/waiting.ts'
import { userStreamOf } from '../protocol/names.ts'
import type { Container } from '../segment-store/container/container.ts'
import { MOVE_BYTES_TARGET } from '../segment-store/limits.ts'
import { type FileNumber, LogError } from '../segment-store/log/durable-log.ts'
import type { SegmentStore } from '../segment-store/segment-store.ts'
import type { MemberId } from '../segment-store/shared-log/backend.ts'
import type { Adoption } from '../segment-store/shared-log/replay.ts'
import type { SharedLog } from '../segment-store/shared-log/shared-log.ts'
import { StateMemory } from '../segment-store/state/state-memory.ts'
import type { ClusterEvent } from './options.ts'
import { CONTROLLER_CONTAINER, handedOver, withSaved } from './roster.ts'
import type { Rosters } from './rosters.ts'
import type { ClusterTime } from './time.ts'

/** Requests wait at most this long for a container that moves, because they hold up the rest of their connections. */
const HOLD_MS = 10_000
/** A quarantined container is adopted again, in case its object is back. The pause is a multiple of the last attempt's time. */
const RETRY = { pauseMsMin: 5000, factor: 20 }

export type NewContainer = (id: number, memory?: StateMemory) => Container

export interface ContainersParts {
  readonly clock: Clock
  readonly store: SegmentStore
  readonly log: SharedLog
  readonly rosters: Rosters
  readonly time: ClusterTime
  readonly newContainer: NewContainer
  readonly controller: { start(term: number): void; stop(options: { isGraceful: boolean }): Promise<void> }
  /** Called after this node has proposed a roster. */
  announce(): void
  onUnloaded(): void
  onQuarantined(container: number, error: LogError): void
  onEvent(event: ClusterEvent): void
}

interface Loaded {
  readonly container: Container
  readonly term: number
  readonly memory: StateMemory
  /** False if it was quarantined during its adoption, and so has logged nothing. */
  isInLog: boolean
}

/** Stands in for a container of another node, and refuses every request. */
export function absentContainer(newContainer: NewContainer, id: number): Container {
  const container = newContainer(id)
  container.fail(movedError(id))
  return container
}

function movedError(id: number): LogError {
  return new LogError('moved', `Container ${id} is on another node`)
}

export class Containers {
  readonly #parts: ContainersParts
  readonly #loaded = new Map<number, Loaded>()
  /** The last term for which requests were held. */
  readonly #expected = new Map<number, number>()
  readonly #holds = new Map<number, Timer>()

  constructor(parts: ContainersParts) {
    this.#parts = parts
  }

  /** The containers whose state this node may serve now. */
  get served(): number[] {
    const { store } = this.#parts
    return [...this.#loaded].flatMap(([id, { container }]) =>
      store.isStalled || store.moving.has(id) || container.failure?.code === 'moved' ? [] : [id],
    )
  }

  /** Call with each new roster, before anything else sees it: a chunk gets the roster's version as its term. */
  follow(self: MemberId | undefined): void {
    const { owners } = this.#parts.rosters.current
    const gone = [...this.#loaded].filter(
      ([id, { term }]) => owners[id]!.member !== self || owners[id]!.term !== term,
    )
    if (this.#loaded.has(CONTROLLER_CONTAINER) && gone.some(([id]) => id === CONTROLLER_CONTAINER))
      void this.#parts.controller.stop({ isGraceful: false })
    for (const [id, loaded] of gone) this.#unload(id, loaded)
    if (gone.length > 0) this.#parts.onUnloaded()
    for (const [id, { member, term }] of owners.entries()) {
      if (member !== self) this.#endHold(id)
      else if (!this.#loaded.has(id) && this.#expected.get(id) !== term) {
        this.#expected.set(id, term)
        this.#hold(id)
      }
    }
  }

  /**
   * Makes a damaged object needless: logs the container's bytes in `file` again, from the local copy, and begins a checkpoint.
   * Resolves with false if this node does not have the state.
   */
  async rewrite(id: number, file: FileNumber | undefined): Promise<boolean> {
    const container = this.#loaded.get(id)?.container
    if (container === undefined || container.failure !== undefined) return false
    const durable = (): Promise<unknown> => new Promise((settle) => container.whenDurable({ settle }))
    try {
      if (file !== undefined)
        for await (const _ of container.evacuate(file, () => MOVE_BYTES_TARGET)) await durable()
    } catch (error) {
      // Without the bytes, the checkpoint still saves the state, and so tells which events are lost.
      if (!(error instanceof LogError)) throw error
    }
    await durable()
    container.checkpointDue()
    return container.failure === undefined
  }

  /** Runs until the signal aborts. After any other rejection the node must fence its journal. */
  async run(self: MemberId, signal: AbortSignal): Promise<never> {
    const { rosters, clock, onEvent } = this.#parts
    for (let pauseMs = RETRY.pauseMsMin; ;) {
      signal.throwIfAborted()
      const own = rosters.current.owners.flatMap((owner, id) =>
        owner.member === self ? [{ ...owner, id }] : [],
      )
      const arriving = own.filter(({ id, next }) => !this.#loaded.has(id) && next === undefined)
      const leaving = own.filter(({ next }) => next !== undefined)
      const startMs = clock.monotonicMs()
      const [kind, some] =
        arriving.length > 0 ? (['adopted', arriving] as const) : (['released', leaving] as const)
      const quarantined = own.filter(({ id }) => this.#loaded.get(id)?.isInLog === false)
      if (some.length > 0) {
        await orAborted(kind === 'adopted' ? this.#adopt(some, signal) : this.#release(some, signal), signal)
        onEvent({ kind, containers: some.map(({ id }) => id), tookMs: clock.monotonicMs() - startMs })
      } else if (quarantined.length === 0) await rosters.changed(signal)
      else if (await this.#isUnchangedFor(pauseMs, signal)) {
        await orAborted(this.#adopt(quarantined, signal, 1), signal)
        const tookMs = clock.monotonicMs() - startMs - pauseMs
        const containers = quarantined.map(({ id }) => id).filter((id) => this.#loaded.get(id)?.isInLog)
        if (containers.length > 0) onEvent({ kind: 'adopted', containers, tookMs })
        pauseMs = Math.max(RETRY.pauseMsMin, RETRY.factor * tookMs)
      }
    }
  }

  /** Resolves with false as soon as the roster changes or the signal aborts. */
  async #isUnchangedFor(ms: number, signal: AbortSignal): Promise<boolean> {
    const { rosters, clock } = this.#parts
    const [before, over] = [rosters.current, new AbortController()]
    const timer = clock.setTimer(ms, () => over.abort(), { weak: true })
    await rosters.changed(signal, over.signal).catch(() => undefined)
    timer.cancel()
    return rosters.current === before && !signal.aborted
  }

  async #adopt(adoptions: readonly Adoption[], signal: AbortSignal, attempts?: number): Promise<void> {
    const { store, log, rosters, newContainer, controller, onQuarantined } = this.#parts
    const built = new Map<number, Pick<Loaded, 'container' | 'memory'>>()
    const recover = (id: number): ReturnType<Container['recovery']> => {
      built.get(id)?.memory.releaseAll()
      const memory = new StateMemory(Infinity, store.stateMemory)
      built.set(id, { container: newContainer(id, memory), memory })
      return built.get(id)!.container.recovery()
    }
    try {
      const { ended, saved } = rosters.current
      await log.adopt(adoptions, { ended, saved, recover, signal }, attempts)
      signal.throwIfAborted()
      const checkpoints = log.latestCheckpoints(adoptions)
      await rosters.change((next) => withSaved(next, checkpoints))
      if (!store.time.isStarted)
        await this.#parts.time.start(
          Array.from(built.values(), ({ container }) => container.storedTime),
          signal,
        )
      signal.throwIfAborted()
    } catch (error) {
      for (const { memory } of built.values()) memory.releaseAll()
      throw error
    }
    for (const { id, term } of adoptions) {
      const { container, memory } = built.get(id)!
      const quarantined = this.#loaded.get(id)
      if (quarantined !== undefined) {
        assert(!quarantined.isInLog, 'Only a container that has logged nothing is adopted again')
        if (
          container.failure !== undefined &&
          container.failure.message === quarantined.container.failure?.message
        ) {
          memory.releaseAll()
          continue
        }
        this.#unload(id, quarantined)
        this.#parts.onUnloaded()
      }
      container.open(log)
      // No writer has waited for the containers of a new cluster.
      if (container.operationCount > 0 || rosters.current.ended.length > 0) store.outages.note('restart')
      this.#loaded.set(id, { container, term, memory, isInLog: container.failure === undefined })
      // The previous owner may not have spread the mark.
      if (container.markedMs !== undefined) container.localDeletions++
      store.replace(container)
      this.#endHold(id)
      if (container.failure !== undefined) onQuarantined(id, container.failure)
      // The previous owner may not have reported all growth, so retention must look at these streams.
      for (const segment of container.segments)
        if (segment.length > segment.startOffset && userStreamOf(segment.name) !== undefined)
          store.loads.grown.record(segment, segment.length - segment.startOffset)
      if (id === CONTROLLER_CONTAINER && quarantined === undefined) controller.start(term)
    }
    store.compact()
  }

  /** A container that was never opened has nothing to save: its last checkpoint still holds. */
  async #release(releases: readonly Adoption[], signal: AbortSignal): Promise<void> {
    const { log, rosters, controller, announce } = this.#parts
    if (releases.some(({ id }) => id === CONTROLLER_CONTAINER)) await controller.stop({ isGraceful: true })
    signal.throwIfAborted()
    const states: { id: number; state: readonly Buffer[] }[] = []
    await Promise.all(
      releases.map(async ({ id }) => {
        const loaded = this.#loaded.get(id)
        if (loaded?.isInLog !== true) return
        // From then on, the next owner may already serve it.
        this.#hold(id, () => loaded.container.fail(movedError(id)))
        await loaded.container.handOver((state) => {
          log.freeze(id)
          states.push({ id, state })
        })
      }),
    )
    signal.throwIfAborted()
    await log.release(states)
    const terms = new Map(releases.map(({ id, term }) => [id, term]))
    const checkpoints = log.latestCheckpoints(states)
    await rosters.change((next) => handedOver(withSaved(next, checkpoints) ?? next, terms))
    announce()
  }

  #unload(id: number, { container, memory, isInLog }: Loaded): void {
    const { store, log, newContainer } = this.#parts
    this.#loaded.delete(id)
    if (isInLog) log.forget(id)
    container.unload(movedError(id))
    memory.releaseAll()
    store.replace(absentContainer(newContainer, id))
    this.#endHold(id)
  }

  #hold(id: number, onTimeout?: () => void): void {
    const end = (): void => {
      onTimeout?.()
      this.#endHold(id)
    }
    this.#holds.get(id)?.cancel()
    this.#holds.set(id, this.#parts.clock.setTimer(HOLD_MS, end, { weak: true }))
    this.#parts.store.moving.add(id)
  }

  #endHold(id: number): void {
    const { store } = this.#parts
    this.#holds.get(id)?.cancel()
    this.#holds.delete(id)
    if (store.moving.delete(id)) store.onDiskSpace()
  }
}
