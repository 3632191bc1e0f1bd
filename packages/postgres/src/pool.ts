/** The connections to the primary. The pool of `pg` has one host, no priorities, and fails a call if it cannot grow. */
import { setTimeout as sleep } from 'node:timers/promises'
import { Connection, type Row, type Statement } from './connection.ts'
import { codeOf, explain, refusalOf } from './errors.ts'
import type { Settings } from './settings.ts'
import { closingAfter, Watchdog } from './watchdog.ts'

/** The watchdog has the eighth. */
const SIZE_MAX = 7
/** Urgent and ordinary transactions may each use so many. So uploads cannot starve the journal, nor the reverse. */
const SHARE = 5
/** These stay open when idle, because the server may refuse new ones later. */
const SIZE_KEPT = 3
const IDLE_MS = 30_000
/** A serverless database may have to start first. */
const FIRST_CONNECT_MS = 10_000
const CONNECT_MS = 4000
const GROWTH_PAUSE_MS = 2000
/** How long the other hosts have to answer once one is known to be writable. */
const OTHER_HOSTS_MS = 1000

export interface Request {
  readonly signal?: AbortSignal | undefined
  readonly isUrgent?: boolean
}

interface Waiter extends Request {
  resolve(connection: Connection): void
  reject(error: unknown): void
}

interface Choice {
  readonly connection: Connection
  /** 0 if the URL has only one host. */
  readonly timeline: number
}

export class Pool {
  readonly #settings: Settings
  readonly #timelineOf: (connection: Connection) => Promise<number>
  readonly #watchdog: Watchdog
  /** The most recently used one is last. */
  #idle: { connection: Connection; sinceMs: number }[] = []
  readonly #busy = new Map<Connection, Waiter>()
  /** Busy connections that are not to be used again. */
  readonly #retired = new WeakSet<Connection>()
  readonly #urgent = new Set<Waiter>()
  readonly #ordinary = new Set<Waiter>()
  #primary: Choice | undefined
  #opening: readonly Connection[] = []
  #connectMs = FIRST_CONNECT_MS
  #growthPause: NodeJS.Timeout | undefined
  /** The last attempt to add a connection has failed. */
  #isCapped = false
  #resets = 0
  #wasUrgent = false
  #isSeekingSuccessor = false

  /** `timelineOf` rejects unless the server is writable. */
  constructor(settings: Settings, timelineOf: (connection: Connection) => Promise<number>) {
    this.#settings = settings
    this.#timelineOf = timelineOf
    this.#watchdog = new Watchdog(settings, {
      onLoss: () => this.reset(),
      onDelay: () => void this.#seekSuccessor(),
    })
  }

  /** The signal ends only the wait for a connection. A transaction keeps its slot to its end, so backends cannot pile up. */
  async transact(statements: readonly Statement[], request: Request): Promise<Row[][]> {
    const connection = await this.#acquire(request)
    try {
      return await this.#watchdog.watch(connection, connection.transact(statements))
    } catch (error) {
      if (refusalOf(error) === 'millrace: read-only') this.reset()
      // After these errors, the server is about to close the connection.
      else if (/^(08|57P)/.test(codeOf(error))) connection.close()
      throw error
    } finally {
      this.#release(connection)
    }
  }

  /** Later transactions look for the primary again, on new connections. */
  reset(): void {
    this.#resets++
    this.#primary = undefined
    for (const connection of this.#busy.keys()) this.#retired.add(connection)
    for (const { connection } of this.#idle.splice(0)) connection.close()
    for (const connection of this.#opening) connection.close()
  }

  /** Closes all connections for which no caller waits. */
  close(): void {
    this.reset()
    for (const [connection, { signal }] of this.#busy) if (signal?.aborted === true) connection.close()
  }

  get #size(): number {
    return this.#idle.length + this.#busy.size
  }

  #acquire(request: Request): Promise<Connection> {
    return new Promise((resolve, reject) => {
      const { signal, isUrgent } = request
      signal?.throwIfAborted()
      const queue = isUrgent === true ? this.#urgent : this.#ordinary
      const waiter = { ...request, resolve, reject }
      queue.add(waiter)
      this.#dispatch()
      if (!queue.has(waiter) || signal === undefined) return
      const leave = (): void => {
        queue.delete(waiter)
        reject(signal.reason)
      }
      signal.addEventListener('abort', leave, { once: true })
      waiter.resolve = (connection) => {
        signal.removeEventListener('abort', leave)
        resolve(connection)
      }
    })
  }

  #release(connection: Connection): void {
    const nowMs = performance.now()
    this.#busy.delete(connection)
    if (this.#retired.has(connection)) connection.close()
    if (!connection.isClosed) this.#idle.push({ connection, sinceMs: nowMs })
    this.#dispatch()
    const [oldest] = this.#idle
    if (this.#size > SIZE_KEPT && oldest !== undefined && nowMs - oldest.sinceMs > IDLE_MS)
      oldest.connection.close()
  }

  #dispatch(): void {
    const share = Math.min(SHARE, this.#isCapped ? Math.max(1, this.#size - 1) : SHARE)
    let isShort = false
    // The kinds take turns, because there may be only one connection.
    for (const isUrgent of [!this.#wasUrgent, this.#wasUrgent]) {
      const queue = isUrgent ? this.#urgent : this.#ordinary
      let used = [...this.#busy.values()].filter((one) => (one.isUrgent === true) === isUrgent).length
      for (const waiter of queue) {
        if (used >= share || !this.#serve(queue, waiter)) break
        this.#wasUrgent = isUrgent
        used++
      }
      isShort ||= queue.size > 0 && used < SHARE
    }
    const mayGrow = this.#size === 0 || (this.#size < SIZE_MAX && this.#growthPause === undefined)
    if (isShort && mayGrow && this.#opening.length === 0) void this.#grow()
  }

  #serve(queue: Set<Waiter>, waiter: Waiter): boolean {
    const connection = this.#idle.pop()?.connection
    if (connection === undefined) return false
    queue.delete(waiter)
    this.#busy.set(connection, waiter)
    waiter.resolve(connection)
    return true
  }

  async #grow(): Promise<void> {
    const resets = this.#resets
    const addresses =
      this.#primary === undefined || this.#size === 0
        ? this.#settings.addresses
        : [this.#primary.connection.address]
    this.#opening = addresses.map((address) => new Connection(this.#settings, address))
    try {
      const choice = await this.#choose(this.#opening)
      if (!choice.connection.isClosed) this.#add(choice)
    } catch (error) {
      if (resets === this.#resets) this.#onRefusal(error)
    }
    this.#opening = []
    this.#dispatch()
  }

  #add(choice: Choice): void {
    const { connection } = choice
    this.#primary = choice
    this.#connectMs = CONNECT_MS
    this.#isCapped = false
    connection.onClose = () => {
      this.#idle = this.#idle.filter((one) => one.connection !== connection)
    }
    this.#idle.push({ connection, sinceMs: performance.now() })
  }

  /** Calls fail only if there is no connection to wait for. */
  #onRefusal(error: unknown): void {
    if (this.#size === 0) {
      for (const queue of [this.#urgent, this.#ordinary]) {
        for (const waiter of queue) waiter.reject(error)
        queue.clear()
      }
      return
    }
    this.#isCapped = true
    this.#growthPause ??= setTimeout(() => {
      this.#growthPause = undefined
      this.#dispatch()
    }, GROWTH_PAUSE_MS).unref()
  }

  /** A primary whose synchronous standby has been promoted still answers, but never commits again. */
  async #seekSuccessor(): Promise<void> {
    const primary = this.#primary
    const others = this.#settings.addresses.filter((address) => address !== primary?.connection.address)
    if (primary === undefined || others.length === 0 || this.#isSeekingSuccessor) return
    this.#isSeekingSuccessor = true
    const candidates = others.map((address) => new Connection(this.#settings, address))
    // Normally no other host is writable.
    const other = await this.#choose(candidates).catch(() => undefined)
    this.#isSeekingSuccessor = false
    other?.connection.close()
    if (other === undefined || other.timeline <= (this.#primary?.timeline ?? Infinity)) return
    this.reset()
    for (const connection of this.#busy.keys()) connection.close()
  }

  /** Opens all, and keeps the writable one with the highest timeline. Another may be an old primary that has come back. */
  async #choose(candidates: readonly Connection[]): Promise<Choice> {
    const timeoutMs = Number(this.#settings.parameters.connect_timeout) * 1000 || this.#connectMs
    const timelines = candidates.map(() => -1)
    const attempts = candidates.map((connection, index) =>
      closingAfter(timeoutMs, connection, async () => {
        await connection.open()
        timelines[index] = this.#settings.addresses.length === 1 ? 0 : await this.#timelineOf(connection)
      }),
    )
    await Promise.any(attempts).catch(({ errors }: AggregateError) => {
      // The primary's error has the remedy. That a standby is read-only says the least.
      const lasting = errors.find((error) => explain(error, this.#settings)[0] !== 'unavailable')
      throw lasting ?? errors.find((error) => refusalOf(error) === undefined) ?? errors[0]
    })
    await Promise.race([Promise.allSettled(attempts), sleep(OTHER_HOSTS_MS, undefined, { ref: false })])
    const timeline = Math.max(...timelines)
    const best = candidates[timelines.indexOf(timeline)]!
    for (const connection of candidates) if (connection !== best) connection.close()
    return { connection: best, timeline }
  }
}
