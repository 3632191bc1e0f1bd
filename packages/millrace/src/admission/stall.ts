/** Notices that admission control has stopped: requests wait for memory, and no request that holds some ends. */
import type { Clock, Timer } from '../base/host.ts'
import type { Pools } from './pools.ts'

const STALL_MS = 30_000
const RECHECK_MS = 1000

export interface StallWatcher {
  /** Requests that wait for a slow disk hold their memory too. Other nodes would be no faster, so that is no stall. */
  isWaitingForStorage(): boolean
  /** `problem` names the principals that hold the memory. Undefined ends the stall. */
  onStall(problem: string | undefined): void
}

export class Stall {
  watcher: StallWatcher | undefined
  isStalled = false
  readonly #clock: Clock
  readonly #pools: Pools
  #timer: Timer | undefined

  constructor(clock: Clock, pools: Pools) {
    this.#clock = clock
    this.#pools = pools
  }

  /** Call when a flow has to wait for memory. One that only exceeds its own share stops nobody else, and does not count. */
  noteWait(): void {
    if (this.#timer === undefined && this.#pools.isExhausted) this.#checkIn(STALL_MS)
  }

  /** Call when a request releases memory. Probes and the server's own work go on during a stall, so they end it only by making room. */
  noteRelease(isOfClient: boolean): void {
    if (this.#timer === undefined) return
    if (isOfClient || !this.#pools.isExhausted) this.#end()
  }

  #end(): void {
    this.#timer?.cancel()
    this.#timer = undefined
    if (!this.isStalled) return
    this.isStalled = false
    this.watcher?.onStall(undefined)
  }

  #checkIn(ms: number): void {
    this.#timer = this.#clock.setTimer(ms, () => this.#check(), { weak: true })
  }

  #check(): void {
    if (!this.#pools.isExhausted) return this.#end()
    if (this.watcher?.isWaitingForStorage() === true) return this.#checkIn(RECHECK_MS)
    this.isStalled = true
    const problem = `No request has begun or ended for ${STALL_MS / 1000} s. ${this.#pools.showInFlight()}`
    this.watcher?.onStall(`${problem}. Restart the server, and revoke a user that causes this`)
  }
}
