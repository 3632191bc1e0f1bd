/**
 * Limits how long the requests of one user, or of all strangers together, keep the event loop busy. It handles whatever has come on all connections before
 * it goes on, so somebody with many connections could hold up everybody else for as long as they like. Connections that have to wait go on in turn.
 */
import type { Clock } from '../../base/host.ts'

/** In one turn of the event loop. Node accepts one connection in each, so strangers must not make them long for whoever comes. */
const USER_MS = 20
export const CONNECTION_MS = 2
const STRANGERS_MS: number = CONNECTION_MS
export const STRANGERS = ''
/** All clients of a server that asks nobody who they are. No user has such a name. */
export const ANYBODY = '\n'

interface WaitingConnection {
  /** Its turn has come. */
  goOn(): void
}

interface Share {
  usedMs: number
  readonly waiting: Set<WaitingConnection>
}

export class LoopShares {
  readonly #clock: Clock
  /** Of those who have sent something in this turn, or wait. */
  readonly #shares = new Map<string, Share>()

  constructor(clock: Clock) {
    this.#clock = clock
  }

  /** Whether a connection has to wait, unless it has just been told to go on. */
  isUsedUp(user: string): boolean {
    const share = this.#shares.get(user)
    return share !== undefined && (share.usedMs >= msOf(user) || share.waiting.size > 0)
  }

  use(user: string, ms: number): void {
    if (ms > 0) this.#shareOf(user).usedMs += ms
  }

  wait(user: string, connection: WaitingConnection): void {
    this.#shareOf(user).waiting.add(connection)
  }

  /** The connection is closed. */
  leave(user: string, connection: WaitingConnection): void {
    this.#shares.get(user)?.waiting.delete(connection)
  }

  #shareOf(user: string): Share {
    let share = this.#shares.get(user)
    if (share !== undefined) return share
    if (this.#shares.size === 0) this.#clock.defer(() => this.#nextTurn())
    share = { usedMs: 0, waiting: new Set() }
    this.#shares.set(user, share)
    return share
  }

  #nextTurn(): void {
    const next: WaitingConnection[] = []
    for (const [user, share] of this.#shares) {
      share.usedMs = 0
      if (share.waiting.size === 0) this.#shares.delete(user)
      let places = msOf(user) / CONNECTION_MS
      for (const connection of share.waiting) {
        if (places-- === 0) break
        share.waiting.delete(connection)
        next.push(connection)
      }
    }
    if (this.#shares.size > 0) this.#clock.defer(() => this.#nextTurn())
    for (const connection of next) connection.goOn()
  }
}

function msOf(user: string): number {
  return user === STRANGERS ? STRANGERS_MS : USER_MS
}
