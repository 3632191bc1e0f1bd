/**
 * Appends events to one segment, exactly once and in order. Events pushed in the same event-loop iteration, or while
 * earlier ones are in flight, are batched.
 *
 * Each session starts with a setup, to which the store responds with this writer's last stored event number. Everything
 * up to it is durable, and the rest is resent in order. A session ends when:
 * - the connection breaks. A new session starts.
 * - the store has advised another connection, and nothing is in flight. A new session starts.
 * - the segment is sealed or deleted. The owner moves pending events to its successors.
 * - the store has begun another era. After the setup, the owner moves pending events to the segments that are open now.
 * - the store rejects an append for another reason. The owner fails queued events. The store acknowledges everything that it
 *   stored before it sends a rejection.
 */
import { assert } from '../../base/assert.ts'
import { type Clock, type Host, NetworkError } from '../../base/host.ts'
import { Backoff } from '../../base/concurrency/waiting.ts'
import { murmur3OfText } from '../../protocol/murmur3.ts'
import { LONG_MIN, type Long, NEVER_APPENDED } from '../../protocol/wire/commands.ts'
import { BATCH_BYTES_FULL, EventQueue } from './event-queue.ts'
import type { Meter } from '../stats.ts'
import type { Location, Locations } from '../wire/locations.ts'
import { isSegmentError } from '../wire/segment-calls.ts'
import { connectTo } from '../wire/segment-connection.ts'
import { failureOf } from '../wire/segment-replies.ts'
import type { SlabPool } from '../wire/slabs.ts'
import type { Listener, Reply, StoreConnection } from '../wire/store-connection.ts'
import type { StorePool } from '../wire/store-pool.ts'

/** At most this much is in flight to one segment. */
const WINDOW_BYTES = 8 * 1024 * 1024
/** With this many batches in flight, a small one waits and grows. */
const SMALL_BATCHES_MAX = 3
/** A batch up to this size bypasses congestion control if its segment has nothing else in flight. */
const PROMPT_BYTES_MAX = 64 * 1024

export interface SegmentWriterParts {
  readonly host: Host
  readonly locations: Locations
  readonly pool: StorePool
  readonly slabs: SlabPool
  readonly meter?: Meter | undefined
  /** If absent, the writer gets a random id. */
  readonly source?: Source | undefined
}

/**
 * An identity shared by successive writers of a segment, so that the store, which remembers each writer for weeks, sees
 * only one. They never reuse an event number, because an abandoned event can still reach the store.
 */
export interface Source {
  readonly name: string
  /** The first event number that no finished writer has used. Several sources can share it. */
  readonly numbers: { next: number }
}

export interface SegmentWriterOwner {
  /** Whether the segment's stream stores keys, headers and times. */
  readonly hasEnvelopes?: boolean
  readonly expireAfterMs?: number | undefined
  /** The era in which the owner has chosen the segment. In another, its name may stand for other keys. */
  readonly era?: AbortSignal | undefined
  /** Where the segment probably is. */
  readonly location?: Location | undefined
  /** Events have become durable; `bytes` is their size, headers included. */
  readonly onDurable: (bytes: number) => void
  /**
   * The segment accepts no more events, so the owner moves queued and future ones. `isOutcomeUnknown` means that the
   * segment was deleted, and may have stored some of them.
   */
  onEnded(writer: SegmentWriter, outcome: { readonly isOutcomeUnknown: boolean }): void
  /**
   * The owner fails the queued events. Those that it leaves in the queue are sent again. `isOutcomeUnknown` means that an earlier session sent
   * some without getting a response.
   */
  onFailed(writer: SegmentWriter, error: Error, outcome: { readonly isOutcomeUnknown: boolean }): void
}

/** Why a session ended. After `moved` another store may have the segment, or a new setup tells which event comes next. */
type SessionEnd = 'broken' | 'moved' | 'advised' | 'ended' | 'unknown-outcome' | Error

export class SegmentWriter {
  readonly segment: string
  readonly queue: EventQueue
  readonly #parts: SegmentWriterParts
  readonly #owner: SegmentWriterOwner
  readonly #writerId: string
  /** `#run` is in progress. */
  #running = false
  #ended = false
  /** A send is scheduled for the end of this event-loop iteration. */
  #awake = false
  #session: Session | undefined
  /** Whether the store has said, in this attempt, which events it has. */
  #isSetUp = false
  /** Where the segment was last found. */
  #location: Location | undefined

  constructor(parts: SegmentWriterParts, segment: string, owner: SegmentWriterOwner) {
    this.segment = segment
    this.#parts = parts
    this.#owner = owner
    this.#location = owner.location
    const { host, slabs, source } = parts
    this.queue = new EventQueue(
      slabs,
      source?.numbers.next,
      owner.hasEnvelopes === true ? host.clock : undefined,
    )
    const id = source === undefined ? host.random.bytes(16) : hashOf(`${source.name} ${segment}`)
    this.#writerId = id.toString('latin1')
  }

  /** The segment takes no more events, or the writer was closed. */
  get ended(): boolean {
    return this.#ended
  }

  get location(): Location | undefined {
    return this.#location
  }

  /** Call after pushing events. They are sent at the end of this event-loop iteration. */
  wake(): void {
    if (this.#awake || this.#ended) return
    this.#awake = true
    this.#parts.pool.sendSoon(this)
  }

  /** Called by the pool after `wake`. */
  send(): void {
    this.#awake = false
    if (this.#ended) return
    if (!this.#running) void this.#run()
    this.#session?.sendOn()
  }

  /** Stops sending. The events stay in the queue. */
  close(): void {
    this.#end()
    this.#session?.end('ended')
  }

  #end(): void {
    this.#ended = true
    const { source } = this.#parts
    if (source !== undefined) source.numbers.next = Math.max(source.numbers.next, this.queue.nextNumber)
  }

  /** Runs sessions for as long as the queue has events. */
  async #run(): Promise<void> {
    this.#running = true
    const backoff = new Backoff(this.#parts.host)
    try {
      while (!this.#ended && this.queue.events > 0) {
        const firstNumber = this.queue.nextNumber - this.queue.events
        const end = await this.#attempt()
        if (this.#ended) return
        if (this.queue.nextNumber - this.queue.events > firstNumber) backoff.reset()
        if (end === 'ended' || end === 'unknown-outcome') {
          this.#end()
          if (end === 'ended') this.#parts.meter?.retried(this.queue.eventsInFlight)
          this.#owner.onEnded(this, { isOutcomeUnknown: end === 'unknown-outcome' })
        } else if (end instanceof Error) this.#fail(end)
        else if (end !== 'advised') {
          this.#location = undefined
          this.#parts.locations.forget(this.segment)
          // After a broken connection the pool itself pauses before it connects again.
          if (end === 'moved') await backoff.wait(this.#parts.pool.closing)
        }
      }
    } catch (error) {
      if (!this.#parts.pool.closing.aborted) throw error
      this.#fail(error as Error)
    } finally {
      this.#running = false
    }
  }

  #fail(error: Error): void {
    this.#owner.onFailed(this, error, { isOutcomeUnknown: !this.#isSetUp && this.queue.batchesInFlight > 0 })
  }

  async #attempt(): Promise<SessionEnd> {
    this.#isSetUp = false
    const { pool } = this.#parts
    const connectionKey = pool.connectionKeyOf(this.segment)
    try {
      this.#parts.locations.guess(
        this.segment,
        (location) => pool.openTo(location, connectionKey) !== undefined,
        this.#location,
      )
      const connection = await connectTo(this.#parts, this.segment)
      this.#location = connection.address
      // `close` ends the session that it finds, so none may begin after it.
      if (this.#ended) return 'ended'
      return await new Promise<SessionEnd>((resolve) => {
        this.#session = new Session({
          connection,
          clock: this.#parts.host.clock,
          meter: this.#parts.meter,
          segment: this.segment,
          writerId: this.#writerId,
          queue: this.queue,
          pool,
          connectionKey,
          expireAfterMs: this.#owner.expireAfterMs ?? Infinity,
          era: this.#owner.era,
          onSetUp: () => {
            this.#isSetUp = true
          },
          onDurable: this.#owner.onDurable,
          onEnd: (end) => {
            this.#session = undefined
            resolve(end)
          },
        })
        this.#session.begin()
      })
    } catch (error) {
      if (error instanceof NetworkError && !this.#parts.pool.closing.aborted) return 'broken'
      if (isSegmentError(error, 'no-such-segment'))
        return this.queue.batchesInFlight > 0 ? 'unknown-outcome' : 'ended'
      return error as Error
    }
  }
}

interface SessionParts {
  readonly connection: StoreConnection
  readonly clock: Clock
  readonly meter: Meter | undefined
  readonly segment: string
  readonly writerId: string
  readonly queue: EventQueue
  readonly pool: StorePool
  /** The session ends when the pool has another one for the segment. */
  readonly connectionKey: string
  readonly expireAfterMs: number
  readonly era: AbortSignal | undefined
  onSetUp(): void
  /** Events have become durable and left the queue. */
  onDurable(bytes: number): void
  /** Called once, as the last thing that the session does. */
  onEnd(end: SessionEnd): void
}

class Session implements Listener {
  readonly #parts: SessionParts
  #requestId: string | undefined
  /** Appends are sent once the store has answered the setup. */
  #state: 'setup' | 'open' | 'ended' = 'setup'
  #keepsAlive = false
  /**
   * The store has acknowledged an append of this session. Until then one batch is sent at a time: a store breaks the connection
   * when an append follows one that failed, so with two in flight every session might end before the failure is read.
   */
  #proven = false
  #bytesInFlight = 0
  #beganMs = 0
  readonly #onWritable = (): void => this.sendOn()

  constructor(parts: SessionParts) {
    this.#parts = parts
  }

  begin(): void {
    const { connection, segment, writerId, queue, clock } = this.#parts
    const settledEventNumber = queue.nextNumber - queue.events - 1
    this.#beganMs = clock.monotonicMs()
    this.#keepAlive(true)
    this.#requestId = connection.open(
      { kind: 'setup-append', writerId, segment, delegationToken: '', settledEventNumber },
      this,
    )
  }

  /** Sends as many batches as may be in flight. */
  sendOn(): void {
    if (this.#state !== 'open') return
    const { connection, queue, pool, segment, connectionKey } = this.#parts
    if (pool.connectionKeyOf(segment) !== connectionKey)
      return queue.batchesInFlight === 0 ? this.end('advised') : undefined
    this.#keepAlive(queue.events > 0)
    for (let next = queue.peek(); next !== undefined; next = queue.peek()) {
      const inFlight = queue.batchesInFlight
      if (inFlight >= SMALL_BATCHES_MAX && next.growing && next.bytes < BATCH_BYTES_FULL) return
      if (inFlight > 0 && (!this.#proven || this.#bytesInFlight + next.bytes > WINDOW_BYTES)) return
      // Small batches go first. On a slow link they would otherwise wait behind other segments' bulk data.
      const isBulk = inFlight > 0 || next.bytes > PROMPT_BYTES_MAX
      if (isBulk && connection.congested) return connection.whenWritable(next.bytes, this.#onWritable)
      this.#send(isBulk)
    }
  }

  end(end: SessionEnd): void {
    if (this.#state === 'ended') return
    this.#state = 'ended'
    if (this.#requestId !== undefined) this.#parts.connection.unlisten(this.#requestId)
    this.#parts.connection.endWriter(this.#parts.writerId)
    this.#keepAlive(false)
    this.#addInFlight(-this.#bytesInFlight)
    this.#parts.onEnd(end)
  }

  #send(isBulk: boolean): void {
    const { connection, queue, writerId, clock } = this.#parts
    assert(this.#requestId !== undefined, 'Appends follow the setup')
    const batch = queue.send()
    const { eventCount, lastEventNumber } = batch
    batch.sentMs = clock.monotonicMs()
    this.#addInFlight(batch.bytes)
    connection.sendAppend(
      { writerId, eventCount, lastEventNumber, requestId: this.#requestId },
      batch,
      isBulk,
    )
  }

  #addInFlight(bytes: number): void {
    this.#bytesInFlight += bytes
    this.#parts.meter?.addInFlight(bytes)
  }

  closed(): void {
    this.#parts.meter?.lost(this.#parts.connection)
    this.end('broken')
  }

  reply(reply: Reply): void {
    const { kind } = reply
    if (kind === 'append-setup') this.#onSetup(reply.lastEventNumber)
    else if (kind === 'data-appended') this.appended(reply.eventNumber)
    else if (kind === 'segment-is-sealed') this.end('ended')
    else if (kind === 'no-such-segment') this.#onMissing(reply.serverStackTrace)
    else if (kind === 'wrong-host' || kind === 'invalid-event-number') this.end('moved')
    else this.end(failureOf(reply, this.#parts.segment))
  }

  #onMissing(remark: string): void {
    if (this.#parts.era?.aborted === true) return this.end('ended')
    // Before the setup is answered, what is in flight was sent by an earlier session.
    const hasLostResponses = this.#state === 'setup' && this.#parts.queue.batchesInFlight > 0
    this.end(hasLostResponses && remark !== NEVER_APPENDED ? 'unknown-outcome' : 'ended')
  }

  #onSetup(lastEventNumber: Long): void {
    const { queue } = this.#parts
    if (lastEventNumber !== LONG_MIN) {
      if (typeof lastEventNumber === 'bigint' || lastEventNumber >= queue.nextNumber) return this.#distrust()
      // A lower limit could renew the stream forever, without ever accepting the answer.
      const isStale = this.#parts.connection.receivedMs - this.#beganMs >= this.#parts.expireAfterMs
      if (isStale && queue.batchesInFlight > 0) return this.end('moved')
      this.#acknowledge(lastEventNumber)
    }
    if (this.#parts.era?.aborted === true) return this.end('ended')
    // The first batch is sent alone, so merge the batches, or a short-lived writer such as a transaction would wait for
    // a second fsync. Do it before the rewind, so that batches already in flight are not copied.
    queue.join()
    this.#parts.meter?.retried(queue.eventsInFlight)
    queue.rewind()
    this.#state = 'open'
    this.#parts.onSetUp()
    this.sendOn()
  }

  appended(eventNumber: Long): void {
    const { queue } = this.#parts
    const wasSent = queue.batchesInFlight > 0 && eventNumber < queue.nextNumberToSend
    if (typeof eventNumber === 'bigint' || !wasSent) return this.#distrust()
    this.#proven = true
    const { connection, meter, expireAfterMs } = this.#parts
    // The stream may have expired while the network held this answer. A new setup finds out, or restarts the period.
    if (connection.receivedMs - queue.first!.sentMs > expireAfterMs / 2) return this.end('moved')
    for (
      let batch = queue.first;
      batch !== undefined && batch.lastEventNumber <= eventNumber;
      batch = batch.next
    )
      meter?.acknowledged(connection.receivedMs - batch.sentMs)
    this.#addInFlight(-this.#acknowledge(eventNumber))
    this.sendOn()
  }

  /** Returns the size of the events. */
  #acknowledge(eventNumber: number): number {
    const { queue, meter } = this.#parts
    const { events } = queue
    const bytes = queue.acknowledge(eventNumber)
    meter?.count(events - queue.events, bytes)
    this.#parts.onDurable(bytes)
    return bytes
  }

  /** The store has acknowledged events that it was never sent, so nothing else it says on this connection can be trusted. */
  #distrust(): void {
    this.#parts.connection.close()
    this.end('broken')
  }

  /** Whether the connection keeps the process alive for this session. */
  #keepAlive(keepsAlive: boolean): void {
    if (keepsAlive === this.#keepsAlive) return
    this.#keepsAlive = keepsAlive
    if (keepsAlive) this.#parts.connection.ref()
    else this.#parts.connection.unref()
  }
}

function hashOf(text: string): Buffer {
  const { firstHigh, firstLow, secondHigh, secondLow } = murmur3OfText(text, 0)
  return Buffer.from(Int32Array.of(firstHigh, firstLow, secondHigh, secondLow).buffer)
}
