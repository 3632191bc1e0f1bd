/** What one request holds of its connection's flow. The listener releases it, however the request ends. */
import type { Flow } from '../../../admission/flow.ts'
import { free } from '../../../base/offload.ts'
import type { Broker } from '../../../broker/broker.ts'
import { Changes } from '../../../broker/env.ts'

/** The memory of a request besides its bytes. */
const OVERHEAD_BYTES = 1024
/** The memory of each partition or name that a request lists: while it is opened or refused, and afterwards. */
const ELEMENT_BYTES = { working: 6144, waiting: 768 }
/** A decoded string can take two bytes for each of the frame's, and so can an error message that repeats it. */
const TEXT_FACTOR = 4
/**
 * The work on more elements could fill `inFlight` alone, and stop every other client until it ends. So a broker runs such
 * requests one at a time, and charges them only for this many.
 */
const WIDE_ELEMENTS = 2500
/** No handler gives up on an element sooner. */
const TIMEOUT_MS_MIN = 900
/** A smaller buffer may be a slab of Node's pool, which other requests use too. */
const FREED_BYTES_MIN = 256 * 1024

/** Shared by the connections of all Kafka ports. */
export interface WideRequests {
  /** Set while a request with more than `WIDE_ELEMENTS` runs, and notified when it ends. */
  running: Changes | undefined
}

interface Connection {
  readonly wideRequests: WideRequests
  readonly broker: Broker
  readonly flow: Flow
  readonly signal: AbortSignal
  readonly scope: string
}

export class Charges {
  readonly #connection: Connection
  readonly #flow: Flow
  readonly #startMs: number
  readonly #frame: Buffer
  #frameBytes: number
  #elements = 0
  #workBytes = 0
  /** Set while this is the wide request that runs. */
  #endTurn: (() => void) | undefined
  #isRelayed = false
  #relayedBytes = 0
  #request = { inFlight: 0, session: 0 }
  #response = { reply: 0, session: 0 }
  #owned: Set<ArrayBufferLike> | undefined
  #whenSent: (() => void)[] | undefined

  constructor(connection: Connection, frame: Buffer) {
    this.#connection = connection
    this.#flow = connection.flow
    this.#startMs = connection.broker.env.host.clock.monotonicMs()
    this.#frame = frame
    this.#frameBytes = frame.length + OVERHEAD_BYTES
    this.#setRequest(this.#frameBytes, 0)
  }

  /** Returns a promise if the request has to wait for its turn. That rejects if the connection closes first. */
  decoded(elements: number, textBytes: number): Promise<void> | undefined {
    this.#frameBytes += TEXT_FACTOR * textBytes
    this.#elements = elements
    return this.#begin()
  }

  /** The request only waits for the log. */
  submitted(): void {
    if (!this.#isRelayed) this.#setRequest(this.#waitingBytes, 0)
  }

  /**
   * All batches of a Produce are stored, so its frame is freed. That empties each view of it, whatever its size, which shows a
   * test any later use. After a failure the frame is left to the garbage collector, because abandoned work may still read it.
   */
  stored(): void {
    free(this.#frame.buffer)
  }

  /**
   * The request only waits for its leaders. They admit it like any other request, and one of them may be this node. So it keeps
   * neither `inFlight` nor the turn of wide requests. Returns the bytes that it holds instead.
   */
  relayed(): number {
    this.#isRelayed = true
    this.park()
    return this.#waitingBytes
  }

  /** The request is a write that the relay will send on. Further large requests wait while too many such are in flight. */
  relaysWrite(): void {
    this.#setRelayed(this.#waitingBytes)
  }

  /** The request waits for the rate limit of its scope, which must not delay other scopes. */
  limited(): void {
    this.#setRequest(this.#frameBytes, this.#elements * ELEMENT_BYTES.working)
  }

  /** The request waits for other clients, so it must hold nothing that they need. It still works on `working` elements. */
  park(working = 0): void {
    this.#setRequest(0, this.#waitingBytes, working)
  }

  /** Nothing can refuse bytes that exist. So those beyond the share of `reply` go to the pool that evicts slow consumers. */
  addResponse(bytes: number): void {
    const flow = this.#flow
    const pool = !flow.isAnonymous && flow.hasCapacity('reply') ? 'reply' : 'session'
    this.#response[pool] += bytes
    flow.charge(pool, bytes)
  }

  /** Only the response uses the memory of these bytes, so `sent` can free it. Otherwise a backlog keeps the garbage collector busy. */
  own({ buffer }: Buffer): void {
    if (buffer.byteLength < Math.max(FREED_BYTES_MIN, Buffer.poolSize + 1)) return
    this.#owned ??= new Set()
    this.#owned.add(buffer)
  }

  /** For work that should not delay the response. It is dropped if there is none. */
  whenSent(work: () => void): void {
    this.#whenSent ??= []
    this.#whenSent.push(work)
  }

  /** The socket no longer reads the response. */
  sent(): void {
    this.release()
    this.#owned?.forEach(free)
    this.#owned = undefined
    if (!this.#connection.signal.aborted) for (const work of this.#whenSent ?? []) work()
  }

  release(): void {
    const { reply, session } = this.#response
    this.#response = { reply: 0, session: 0 }
    this.#flow.charge('reply', -reply)
    this.#flow.charge('session', -session)
    this.#setRequest(0, 0)
    this.#setRelayed(0)
  }

  get #waitingBytes(): number {
    return this.#frameBytes + this.#elements * ELEMENT_BYTES.waiting
  }

  #begin(): Promise<void> | undefined {
    const { wideRequests, signal } = this.#connection
    if (this.#elements > WIDE_ELEMENTS) {
      const { running } = wideRequests
      if (running !== undefined) {
        this.park()
        return running.next(signal).then(() => this.#begin())
      }
      const ended = new Changes()
      wideRequests.running = ended
      this.#endTurn = () => {
        wideRequests.running = undefined
        ended.notify()
      }
    }
    this.#setRequest(this.#frameBytes, 0, this.#elements)
    return undefined
  }

  #setRelayed(bytes: number): void {
    this.#flow.charge('relayed', bytes - this.#relayedBytes)
    this.#relayedBytes = bytes
  }

  #setWork(elements: number): void {
    const more = Math.min(elements, WIDE_ELEMENTS) * ELEMENT_BYTES.working - this.#workBytes
    this.#workBytes += more
    if (more >= 0) return this.#flow.charge('inFlight', more)
    const { broker, scope } = this.#connection
    const [flow, endTurn] = [this.#flow, this.#endTurn]
    this.#endTurn = undefined
    const release = (): void => {
      flow.charge('inFlight', more)
      endTurn?.()
    }
    // After a timeout, the lookups of the request's topics go on, and keep its elements in memory.
    const mayHaveTimedOut = broker.env.host.clock.monotonicMs() - this.#startMs >= TIMEOUT_MS_MIN
    const lookups = mayHaveTimedOut ? broker.topics.lookupsIn(scope) : []
    if (lookups.length === 0) release()
    else void Promise.allSettled(lookups).then(release)
  }

  #setRequest(inFlight: number, session: number, working = 0): void {
    this.#setWork(working)
    const before = this.#request
    this.#request = { inFlight, session }
    this.#flow.charge('inFlight', inFlight - before.inFlight)
    this.#flow.charge('session', session - before.session)
  }
}
