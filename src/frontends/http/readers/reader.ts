/**
 * The member of a reader group that stands in for an HTTP client between its calls. It has at most one batch
 * outstanding, and repeats that batch until it is acknowledged.
 */
import type { Caller } from '../../../access/caller.ts'
import type { Flow } from '../../../admission/flow.ts'
import type { Timer } from '../../../base/host.ts'
import { orAborted } from '../../../base/concurrency/waiting.ts'
import { isMillraceError } from '../../../client/errors.ts'
import type { GroupHandle } from '../../../client/group-handle.ts'
import type { RawEvent } from '../../../client/records.ts'
import type { GroupReader } from '../../../client/read/reader.ts'
import type { Gap, OnMissed } from '../../../client/read/gaps.ts'
import type { Backend } from '../../backend.ts'
import type { Session } from '../../sessions.ts'
import { HttpError } from '../problems.ts'
import { assignTo } from '../transport/logins.ts'
import { Turns } from './turns.ts'

/** How far a reader fetches ahead. A batch has about a quarter of this. */
const AHEAD_BYTES = 512 * 1024
/** Its connections, and its copy of the group's state. */
const READER_BYTES = 64 * 1024
const EVENT_BYTES = 256
const HEADER_BYTES = 32
const GAPS_MAX = 100

type Events = readonly RawEvent[]

export interface Batch {
  /** The size of the events' values, keys and headers. */
  readonly bytes: number
  /** Absent if there are no events. */
  readonly receipt?: string
  /** The stream is sealed, and the group has read all of it. */
  readonly ended: boolean
  /** The first gaps since the last acknowledgement. */
  readonly missed?: readonly Pick<Gap, 'segment' | 'from' | 'to'>[] | undefined
}

export interface Poll {
  readonly limit?: number | undefined
  readonly waitMs: number
  readonly timeoutMs: number
  readonly onMissed?: OnMissed | undefined
}

export interface PolledReaderParts {
  readonly backend: Backend
  readonly caller: Caller
  /** Held until the reader has left the group. */
  readonly session: Session
  readonly group: GroupHandle<Uint8Array>
  /** Identifies the configuration of the group that the reader joins. */
  readonly version: string
  readonly id: string
  readonly onMissed: OnMissed
  /** The member id of this node, with which receipts end in a cluster. */
  readonly node: number | undefined
  /** Called once, when the reader stops serving calls. */
  onClose(): void
}

export class PolledReader {
  readonly parts: PolledReaderParts
  readonly #flow: Flow
  readonly #reader: GroupReader<Uint8Array>
  readonly #batches: AsyncIterator<Events>
  readonly #turns = new Turns()
  readonly #closing = new AbortController()
  /** Begins every receipt, so that those of an earlier reader with this name acknowledge nothing. */
  readonly #nonce: string
  /** Fetched and not acknowledged. The first `#outstanding` of them have been delivered. */
  #events: Events = []
  /** One for each of those events. */
  #sizes: readonly number[] = []
  #outstanding = 0
  #missed: Batch['missed']
  #chargedBytes = 0
  /** The number of acknowledged batches. */
  #acknowledged = 0
  /** Resolves when the group has saved the last acknowledgement. */
  #saved: Promise<void> = Promise.resolve()
  /** Outlives a poll that times out. Resolves with false at the end of the stream. */
  #fetching: Promise<boolean> | undefined
  #calls = 0
  #timeoutMs = 0
  #timer: Timer | undefined
  #left: Promise<void> | undefined

  /** Throws an `HttpError` if the caller has used up its connections or memory. */
  constructor(parts: PolledReaderParts) {
    const { backend, caller, session, group, id, onMissed } = parts
    this.parts = parts
    this.#nonce = backend.host.random.bytes(8).toString('hex')
    this.#reader = group.reader(
      { id, onMissed, bytesMax: AHEAD_BYTES, tombstones: true },
      {
        takes: 'polls',
        onOpen: (source) => this.#turns.reportTo(source.workload!),
        onHeld: (bytes) => this.#flow.charge('session', bytes),
        onGap: ({ segment, from, to }) => {
          this.#missed = [...(this.#missed ?? []), { segment, from, to }].slice(0, GAPS_MAX)
        },
        // The next poll would repeat the batch, with the skipped event.
        onSkipped: () => backend.host.clock.defer(() => void this.close()),
      },
    )
    this.#batches = this.#reader.batches()[Symbol.asyncIterator]()
    session.hold()
    this.#flow = backend.admission.open({
      resume: () => undefined,
      evict: ({ message }) => void this.close(new HttpError(503, message, 'unavailable')),
    })
    let refusal = this.renew(caller)?.message
    if (!this.#flow.hasCapacity('session'))
      refusal ??= 'No memory is left for another reader. Close some, or raise --memory'
    if (refusal === undefined) this.#flow.charge('session', READER_BYTES + AHEAD_BYTES)
    else void this.close(new HttpError(429, refusal, 'unavailable'))
    this.#closing.signal.throwIfAborted()
  }

  /** The reader closes if the login of its latest call is revoked. A token may expire between two calls. */
  renew({ identity }: Caller): Error | undefined {
    return assignTo(this.parts.backend, this.#flow, identity && { ...identity, untilMs: undefined })
  }

  /** Not by session, because a proxy can send one client's calls from several addresses. */
  serves({ identity }: Caller): boolean {
    const own = this.parts.caller.identity
    return identity?.name === own?.name && identity?.account === own?.account
  }

  poll({ limit, waitMs, timeoutMs }: Poll, signal: AbortSignal): Promise<Batch> {
    this.#timeoutMs = timeoutMs
    return this.#call(async () => {
      if (this.#events.length === 0 && !(await this.#fetchWithin(waitMs, signal))) {
        await this.close()
        return { bytes: 0, ended: true, missed: this.#missed }
      }
      if (this.#outstanding === 0 && this.#events.length > 0) {
        this.#outstanding = this.#turns.start(this.#events, limit)
      }
      if (this.#outstanding === 0) return { bytes: 0, ended: false, missed: this.#missed }
      return {
        bytes: sumOf(this.#sizes.slice(0, this.#outstanding)),
        receipt: this.#receipt,
        ended: false,
        missed: this.#missed,
      }
    })
  }

  /** A reader that has moved to another node and back must not deliver its old buffer. Without acknowledgements, a commit writes nothing. */
  async closeIfReplaced(signal: AbortSignal): Promise<void> {
    await this.#call(() => this.#reader.commit({ signal })).catch(() => {
      signal.throwIfAborted()
      return this.close()
    })
  }

  /** Undefined once the batch has been acknowledged. */
  eventsOf(receipt: string): Events | undefined {
    return receipt === this.#receipt ? this.#events.slice(0, this.#outstanding) : undefined
  }

  get #receipt(): string {
    return [this.#nonce, this.#acknowledged, this.parts.node ?? []].flat().join('.')
  }

  /** Resolves when the group has saved the position after the batch. A repeat succeeds. */
  acknowledge(receipt: string, signal: AbortSignal): Promise<void> {
    return this.#call(async () => {
      const [nonce, text] = receipt.split('.')
      const number = Number(text)
      const delivered = this.#acknowledged + Math.sign(this.#outstanding)
      if (nonce !== this.#nonce || !(number < delivered)) throw staleReceipt()
      if (number === this.#acknowledged) {
        for (let index = 0; index < this.#outstanding; index++) this.#events[index]!.ack()
        this.#events = this.#events.slice(this.#outstanding)
        this.#sizes = this.#sizes.slice(this.#outstanding)
        if (this.#events.length === 0) this.#keep([])
        this.#outstanding = 0
        this.#missed = undefined
        this.#acknowledged++
        this.#turns.stop(this.#timeoutMs)
        this.#saved = this.#reader.commit().catch((error: unknown) => {
          // The group was reset, or has reassigned the segment.
          throw this.#fail(isMillraceError(error) && error.code === 'unavailable' ? staleReceipt() : error)
        })
      }
      await orAborted(this.#saved, signal)
    })
  }

  /** Leaves the group, which then redelivers what is not acknowledged. Calls that wait reject with `reason`. */
  close(
    reason: unknown = new HttpError(409, 'The reader was closed during this call. Poll again', 'conflict'),
  ): Promise<void> {
    if (this.#left !== undefined) return this.#left
    this.#timer?.cancel()
    this.#closing.abort(reason)
    this.#flow.close()
    this.#events = []
    // Every acknowledgement has reported its own failure to save.
    this.#left = this.#reader
      .close()
      .catch(() => undefined)
      .then(() => this.parts.session.release())
    this.parts.onClose()
    return this.#left
  }

  /** The client's timeout runs only between its calls. */
  async #call<R>(call: () => Promise<R>): Promise<R> {
    this.#closing.signal.throwIfAborted()
    this.#timer?.cancel()
    this.#calls++
    try {
      return await call()
    } finally {
      if (--this.#calls === 0 && this.#left === undefined)
        this.#timer = this.parts.backend.host.clock.setTimer(this.#timeoutMs, () => void this.close(), {
          weak: true,
        })
    }
  }

  /** Resolves with false at the end of the stream. */
  async #fetchWithin(waitMs: number, signal: AbortSignal): Promise<boolean> {
    // Asking for the next batch acknowledges the previous one, so this must wait until the client has done so.
    this.#fetching ??= this.#batches.next().then(
      ({ done, value }) => {
        if (done === true) return false
        this.#fetching = undefined
        this.#keep(value)
        return true
      },
      (error: unknown) => {
        throw this.#fail(error)
      },
    )
    const waited = new AbortController()
    const timer = this.parts.backend.host.clock.setTimer(waitMs, () => waited.abort())
    try {
      return await orAborted(this.#fetching, this.#closing.signal, signal, waited.signal)
    } catch (error) {
      if (error === waited.signal.reason) return true
      throw error
    } finally {
      timer.cancel()
    }
  }

  #keep(events: Events): void {
    this.#sizes = events.map(bytesOf)
    const bytes = sumOf(this.#sizes) + events.length * EVENT_BYTES
    const more = bytes - this.#chargedBytes
    this.#events = events
    this.#chargedBytes = bytes
    this.#flow.charge('session', more)
  }

  #fail(error: unknown): unknown {
    void this.close(error)
    return error
  }
}

export function nodeOfReceipt(receipt: string): number {
  return Number(receipt.split('.')[2])
}

function bytesOf({ value, raw }: RawEvent): number {
  let bytes = (value?.length ?? 0) + (raw.key?.length ?? 0)
  for (const header of raw.headers) bytes += HEADER_BYTES + header.name.length + (header.value?.length ?? 0)
  return bytes
}

function sumOf(sizes: readonly number[]): number {
  return sizes.reduce((sum, bytes) => sum + bytes, 0)
}

export function staleReceipt(): HttpError {
  const causes = 'the reader has timed out, the group was reset, or the server has restarted'
  return new HttpError(
    409,
    `The receipt is no longer valid: ${causes}. Poll without it. Its events may be redelivered. If batches take too long, lower limit or raise timeoutMs`,
    'conflict',
  )
}
