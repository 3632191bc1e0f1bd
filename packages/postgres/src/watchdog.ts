/**
 * Tells a slow transaction from a lost one. A timeout cannot, because a commit may wait for a standby for minutes. So after
 * a second of silence, another connection asks the server whether it is still working on the transaction.
 */
import { Connection } from './connection.ts'
import { Failure, stateOf } from './errors.ts'
import type { Settings } from './settings.ts'

/** Time is counted in ticks, so that a pause of this process does not look like the server's silence. */
const TICK_MS = 250
const SUSPECT_MS = 1000
const PROBE_MS = 3000
/** For a server that answers, but cannot say what it is working on. */
const UNCONFIRMED_MS_MAX = 60_000

const ACTIVITY = `SELECT state, left(query, 64) FROM pg_stat_activity WHERE usename = session_user AND state <> 'idle'`

const silence = (): Failure =>
  new Failure('unavailable', 'the server does not answer. Check the server and the network')

/** Closes the connection if `work` fails or takes longer than `ms`. */
export async function closingAfter<T>(
  ms: number,
  connection: Connection,
  work: () => Promise<T>,
): Promise<T> {
  let leftMs = ms
  const timer = setInterval(() => {
    leftMs -= TICK_MS
    if (leftMs <= 0) connection.close(silence())
  }, TICK_MS).unref()
  try {
    return await work()
  } catch (error) {
    connection.close()
    throw error
  } finally {
    clearInterval(timer)
  }
}

interface Watched {
  readonly connection: Connection
  bytesRead: number
  /** Since the last sign that the server has the transaction. */
  silentMs: number
  /** How many probes in a row have not found it. After the first, its answer may be on the way. */
  misses: number
}

interface Events {
  /** Connections are about to be closed. */
  onLoss(): void
  /** A transaction is slow, but not lost. */
  onDelay(): void
}

export class Watchdog {
  readonly #settings: Settings
  readonly #events: Events
  readonly #watched = new Set<Watched>()
  #timer: NodeJS.Timeout | undefined
  #probe: Connection | undefined
  #pauseMs = 0
  #answers = 0

  constructor(settings: Settings, events: Events) {
    this.#settings = settings
    this.#events = events
  }

  /** Closes the connection if its transaction is lost. */
  async watch<T>(connection: Connection, transaction: Promise<T>): Promise<T> {
    const watched = { connection, bytesRead: connection.bytesRead, silentMs: 0, misses: 0 }
    this.#watched.add(watched)
    this.#timer ??= setInterval(() => this.#tick(), TICK_MS).unref()
    try {
      const result = await transaction
      this.#answers++
      return result
    } finally {
      this.#watched.delete(watched)
    }
  }

  #tick(): void {
    for (const one of this.#watched) {
      const { bytesRead } = one.connection
      if (bytesRead === one.bytesRead) one.silentMs += TICK_MS
      else Object.assign(one, { bytesRead, silentMs: 0, misses: 0 })
    }
    this.#pauseMs -= TICK_MS
    const suspects = [...this.#watched].filter(({ silentMs }) => silentMs >= SUSPECT_MS)
    const address = suspects[0]?.connection.address
    if (address !== undefined && this.#probe === undefined && this.#pauseMs <= 0) {
      this.#probe = new Connection(this.#settings, address)
      void this.#examine(
        this.#probe,
        suspects.filter(({ connection }) => connection.address === address),
      )
    }
    if (this.#watched.size > 0) return
    clearInterval(this.#timer)
    this.#timer = undefined
    this.#probe?.close()
  }

  async #examine(probe: Connection, suspects: readonly Watched[]): Promise<void> {
    const found = await this.#ask(probe)
    this.#probe = undefined
    this.#pauseMs = SUSPECT_MS
    const silent = suspects.filter((one) => this.#watched.has(one) && one.silentMs >= SUSPECT_MS)
    if (silent.length === 0) return
    if (Array.isArray(found))
      for (const one of silent) {
        if (found.some((query) => query.startsWith(one.connection.tag)))
          Object.assign(one, { silentMs: 0, misses: 0 })
        else one.misses++
      }
    const lost = silent.filter(
      (one) => found === 'down' || one.misses > 2 || one.silentMs > UNCONFIRMED_MS_MAX,
    )
    if (lost.length === 0) return this.#events.onDelay()
    // Transactions that began later would otherwise wait for a probe of their own.
    const all =
      found === 'down'
        ? [...this.#watched].filter(({ connection }) => connection.address === probe.address)
        : lost
    this.#events.onLoss()
    for (const { connection } of all) connection.close(silence())
  }

  /** The statements that the server is working on, or else only whether it is up. */
  async #ask(probe: Connection): Promise<string[] | 'up' | 'down'> {
    const answers = this.#answers
    try {
      const [rows = []] = await closingAfter(PROBE_MS, probe, async () => {
        await probe.open()
        return probe.transact([[ACTIVITY]])
      })
      probe.close()
      // The probe finds at least itself, unless `track_activities` is off.
      return rows.some(([state]) => state === 'active') ? rows.map(([, query]) => query ?? '') : 'up'
    } catch (error) {
      const isRefused = /^(28|42|53|57014|denied|invalid)/.test(stateOf(error))
      return isRefused || this.#answers > answers ? 'up' : 'down'
    }
  }
}
