/**
 * Limits how long the requests of one user, or of all strangers together, keep the event loop busy. It handles whatever has come on all connections before
 * it goes on, so somebody with many connections could hold up everybody else for as long as they like. Connections that have to wait go on in turn.
 */
import type { Clock } from '../../base/host.ts'

/** In one turn of the event loop. Node accepts one connection in each, so strangers must not make them long for whoever comes. */
const USER_MS = 20
const CONNECTION_MS = 2
const STRANGERS_MS: number = CONNECTION_MS
/** So much of a share may still count in the next turns, for so many users: to renew the shares after each short request costs more than it does. */
const CARRIED_OVER = 1 / 8
const USERS_CARRIED_MAX = 16
/** One cheap turn does not make up for an expensive one. */
const EXPECTATION_KEPT = 0.9
export const STRANGERS = ''
/** All clients of a server that asks nobody who they are. No user has such a name. */
export const ANYBODY = '\n'

/**
 * After so many messages a connection looks at the time; a long one counts as several. The first ones of a stranger need not wait for a share: whoever is
 * still to show a token must not have to queue behind other strangers.
 */
const MESSAGES_TIMED = 16
export const BYTES_PER_MESSAGE = 1024

interface WaitingConnection {
  /** Its turn has come. */
  goOn(): void
}

interface Share {
  usedMs: number
  /** Connections that were told to go on in this turn. */
  resumed: number
  /** What one is expected to take. A single request may take longer than a connection should. */
  expectedMs: number
  readonly waiting: Set<WaitingConnection>
}

export class LoopShares {
  readonly #clock: Clock
  /** Of those who have sent something since the shares were last renewed, or wait. */
  readonly #shares = new Map<string, Share>()
  #isTurnDue = false

  constructor(clock: Clock) {
    this.#clock = clock
  }

  /** Whether a connection has to wait, unless it has just been told to go on. */
  isUsedUp(user: string): boolean {
    const share = this.#shares.get(user)
    return share !== undefined && (share.usedMs >= msOf(user) || share.waiting.size > 0)
  }

  use(user: string, ms: number): void {
    if (ms <= 0) return
    const share = this.#shareOf(user)
    share.usedMs += ms
    if (share.usedMs >= msOf(user) * CARRIED_OVER || this.#shares.size > USERS_CARRIED_MAX) this.#planTurn()
  }

  wait(user: string, connection: WaitingConnection): void {
    this.#shareOf(user).waiting.add(connection)
    this.#planTurn()
  }

  /** Does some work now, or in its turn. */
  run(user: string, work: () => void): void {
    const goOn = (): void => {
      const startMs = this.#clock.monotonicMs()
      work()
      this.use(user, this.#clock.monotonicMs() - startMs)
    }
    if (this.isUsedUp(user)) this.wait(user, { goOn })
    else goOn()
  }

  /** The connection is closed. */
  leave(user: string, connection: WaitingConnection): void {
    this.#shares.get(user)?.waiting.delete(connection)
  }

  #shareOf(user: string): Share {
    let share = this.#shares.get(user)
    if (share !== undefined) return share
    share = { usedMs: 0, resumed: 0, expectedMs: CONNECTION_MS, waiting: new Set() }
    this.#shares.set(user, share)
    return share
  }

  #planTurn(): void {
    if (this.#isTurnDue) return
    this.#isTurnDue = true
    this.#clock.defer(() => this.#nextLoopIteration())
  }

  #nextLoopIteration(): void {
    this.#isTurnDue = false
    const next: WaitingConnection[] = []
    for (const [user, share] of this.#shares) {
      if (share.resumed > 0)
        share.expectedMs = Math.max(
          CONNECTION_MS,
          share.usedMs / share.resumed,
          share.expectedMs * EXPECTATION_KEPT,
        )
      share.usedMs = 0
      share.resumed = 0
      if (share.waiting.size === 0) this.#shares.delete(user)
      for (const connection of share.waiting) {
        if (share.resumed * share.expectedMs >= msOf(user)) break
        share.resumed++
        share.waiting.delete(connection)
        next.push(connection)
      }
    }
    if (this.#shares.size > 0) this.#planTurn()
    for (const connection of next) connection.goOn()
  }
}

/** Decides when the requests of one connection have to wait for a share. */
export class ConnectionTurn {
  readonly #shares: LoopShares
  readonly #clock: Clock
  readonly #onTurn: () => void
  /** Messages that were handled since it last looked at the time, and whether it never has. */
  #untimed = 0
  #isNew = true
  #isKnown = false
  #waitsForShareOf: string | undefined

  constructor(shares: LoopShares, clock: Clock, onTurn: () => void) {
    this.#shares = shares
    this.#clock = clock
    this.#onTurn = onTurn
  }

  get isWaiting(): boolean {
    return this.#waitsForShareOf !== undefined
  }

  /** Bytes have come. */
  noteArrival(whose: string): void {
    const isSpared = this.#isNew && whose === STRANGERS
    if (!isSpared && this.#shares.isUsedUp(whose)) this.#wait(whose)
  }

  /** `sinceMs` is when the connection began to handle messages this time. */
  noteHandled(whose: string, bytes: number, sinceMs: number): void {
    this.#untimed += 1 + bytes / BYTES_PER_MESSAGE
    if (this.#untimed < MESSAGES_TIMED) return
    const isOverdue = this.#isNew && this.#shares.isUsedUp(whose)
    this.#isNew = false
    this.#untimed = 0
    if (isOverdue || this.#clock.monotonicMs() - sinceMs > CONNECTION_MS) this.#wait(whose)
  }

  /** After a request whose length does not tell what it takes, such as a merge. Those of strangers are all refused. */
  waitIfOverTime(whose: string, sinceMs: number): void {
    if (whose !== STRANGERS && this.#clock.monotonicMs() - sinceMs > CONNECTION_MS) this.#wait(whose)
  }

  /** A stranger has not had to wait for a share so far. Now that it has shown whose it is, it may have to. */
  waitsAsNew(user: string | undefined): boolean {
    if (this.#isKnown || user === undefined) return false
    this.#isKnown = true
    if (!this.#shares.isUsedUp(user)) return false
    this.#wait(user)
    return true
  }

  goOn(): void {
    this.#waitsForShareOf = undefined
    this.#onTurn()
  }

  close(): void {
    if (this.#waitsForShareOf !== undefined) this.#shares.leave(this.#waitsForShareOf, this)
  }

  #wait(whose: string): void {
    if (this.isWaiting) return
    this.#waitsForShareOf = whose
    this.#shares.wait(whose, this)
  }
}

function msOf(user: string): number {
  return user === STRANGERS ? STRANGERS_MS : USER_MS
}
