/** What one request holds of its connection's flow. The listener releases it, however the request ends. */
import type { Flow } from '../../admission/flow.ts'

/** The memory of a request besides its bytes. */
const OVERHEAD_BYTES = 1024
/** The memory of each partition or name that a request lists: while it is opened or refused, and afterwards. */
const ELEMENT_BYTES = { working: 6144, waiting: 768 }

export class Charges {
  readonly #flow: Flow
  readonly #frameBytes: number
  #elements = 0
  #request = { inFlight: 0, session: 0 }
  #response = { reply: 0, session: 0 }

  constructor(flow: Flow, frame: Buffer) {
    this.#flow = flow
    this.#frameBytes = frame.length + OVERHEAD_BYTES
    this.decoded(0)
  }

  decoded(elements: number): void {
    this.#elements = elements
    this.#setRequest(this.#frameBytes + elements * ELEMENT_BYTES.working, 0)
  }

  /** The request only waits for the log. */
  submitted(): void {
    this.#setRequest(this.#waitingBytes, 0)
  }

  /** The request waits for other clients, so it must hold nothing that they need. It still works on `working` elements. */
  park(working = 0): void {
    this.#setRequest(working * ELEMENT_BYTES.working, this.#waitingBytes)
  }

  /** Nothing can refuse bytes that exist. So those beyond the share of `reply` go to the pool that evicts slow consumers. */
  addResponse(bytes: number): void {
    const flow = this.#flow
    const pool = !flow.isAnonymous && flow.hasCapacity('reply') ? 'reply' : 'session'
    this.#response[pool] += bytes
    flow.charge(pool, bytes)
  }

  release(): void {
    const { reply, session } = this.#response
    this.#response = { reply: 0, session: 0 }
    this.#flow.charge('reply', -reply)
    this.#flow.charge('session', -session)
    this.#setRequest(0, 0)
  }

  get #waitingBytes(): number {
    return this.#frameBytes + this.#elements * ELEMENT_BYTES.waiting
  }

  #setRequest(inFlight: number, session: number): void {
    const before = this.#request
    this.#request = { inFlight, session }
    this.#flow.charge('inFlight', inFlight - before.inFlight)
    this.#flow.charge('session', session - before.session)
  }
}
