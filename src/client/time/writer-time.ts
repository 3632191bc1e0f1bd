/** Tells the controller which event time a writer has reached, for Pravega's watermarks. */
import { assert } from '../../base/assert.ts'
import type { Host, Timer } from '../../base/host.ts'
import { CoalescedRuns } from '../../base/concurrency/queues.ts'
import { anyOf, orAborted, pause } from '../../base/concurrency/waiting.ts'
import { type TimestampFromWriter, TimestampResponse } from '../../protocol/controller/messages.ts'
import type { ControllerService } from '../../protocol/controller/service.ts'
import { randomUuid, showUuid } from '../../protocol/uuid.ts'
import type { Report } from '../diagnostics.ts'
import { asMillraceError, invalidArgument, MillraceError } from '../errors.ts'
import { checkedTime } from '../options.ts'
import type { StreamMetadata } from '../metadata/metadata.ts'
import { targetOf } from '../metadata/resolve.ts'
import { tailOf } from '../metadata/cuts.ts'
import type { SegmentCalls } from '../wire/segment-calls.ts'

/** The least time between two notes. */
const NOTE_MS = 1000
/** How soon a note is repeated. The server stops waiting for a writer after 10 s of silence. */
const HEARTBEAT_MS = 3000
/** How long closing waits for an unreachable server. Detecting a dead controller connection takes up to 10 s. */
const LEAVE_MS_MAX = 15_000

/** Part of `StoreContext`. */
interface TimeContext {
  readonly host: Host
  readonly controller: ControllerService
  readonly segments: SegmentCalls
  readonly report: Report
  readonly closing: AbortSignal
  readonly writerTimes: Set<WriterTime>
}

/** Holds the watermark back from its first time until it is closed. */
export class WriterTime {
  readonly #context: TimeContext
  readonly #metadata: StreamMetadata
  readonly #flush: () => Promise<void>
  readonly #id: string
  readonly #sends = new CoalescedRuns(() => this.#send())
  readonly #leaving = new AbortController()
  readonly #left = new AbortController()
  readonly #signal: AbortSignal
  #latestMs = Number.NEGATIVE_INFINITY
  /** All events up to this time are durable. */
  #durableMs = Number.NEGATIVE_INFINITY
  /** The accepted note for `#durableMs`. */
  #note: TimestampFromWriter | undefined
  #isChanged = false
  #running: Promise<void> | undefined
  #heartbeat: Timer | undefined
  #isFailing = false
  #closed: Promise<void> | undefined

  /** `flush` resolves when the writer's events so far are durable. */
  constructor(context: TimeContext, metadata: StreamMetadata, flush: () => Promise<void>) {
    this.#context = context
    this.#metadata = metadata
    this.#flush = flush
    this.#id = showUuid(randomUuid(context.host.random))
    this.#signal = anyOf(context.closing, this.#left.signal)
    context.writerTimes.add(this)
  }

  /** In milliseconds since the Unix epoch. Negative infinity before the first `advance`. */
  get latestMs(): number {
    return this.#latestMs
  }

  advance(ms: number): void {
    assert(ms >= this.#latestMs, "A writer's time does not go back")
    this.#latestMs = ms
    if (this.#isChanged || this.#leaving.signal.aborted) return
    this.#isChanged = true
    this.#running ??= this.#run()
    if (this.#heartbeat === undefined) this.#scheduleHeartbeat()
  }

  /** Notes the last time, and removes the writer. After `waitMs`, leaves it to time out on the server. Never rejects. */
  close(waitMs: number = LEAVE_MS_MAX): Promise<void> {
    const timer = this.#context.host.clock.setTimer(waitMs, () => this.#left.abort())
    this.#closed ??= this.#close()
    return this.#closed.finally(() => timer.cancel())
  }

  async #run(): Promise<void> {
    const { clock } = this.#context.host
    try {
      while (this.#isChanged) {
        this.#isChanged = false
        const ms = this.#latestMs
        await orAborted(this.#flush(), this.#signal)
        this.#durableMs = ms
        this.#note = undefined
        await this.#sends.run()
        await pause(clock, NOTE_MS, this.#leaving.signal, { weak: true })
      }
    } catch {
      // An event has failed, which the writer reports. No later time may be noted.
      this.#leaving.abort()
    }
    this.#running = undefined
  }

  #scheduleHeartbeat(): void {
    const { clock } = this.#context.host
    this.#heartbeat?.cancel()
    const beat = (): void => {
      this.#heartbeat = undefined
      if (!this.#leaving.signal.aborted) void this.#sends.run()
    }
    this.#heartbeat = clock.setTimer(HEARTBEAT_MS, beat, { weak: true })
  }

  async #send(): Promise<void> {
    const { controller, segments, report } = this.#context
    const { stream } = this.#metadata
    const wait = { signal: this.#signal }
    const ms = this.#durableMs
    if (ms === Number.NEGATIVE_INFINITY) return
    try {
      // The tail is at or after the end of every durable event, whichever segments they went to.
      const target = await targetOf(this.#metadata, wait)
      const known = this.#note?.position
      const position =
        known?.streamInfo === target.info
          ? known
          : { streamInfo: target.info, cut: await tailOf(target, segments, wait) }
      const note = { writer: this.#id, timestamp: BigInt(ms), position }
      const { result } = await controller.noteTimestampFromWriter(note, wait)
      if (result !== TimestampResponse.SUCCESS)
        throw new MillraceError(
          'internal',
          `The controller refused a time for ${stream} with status ${result}`,
          { stream },
        )
      if (ms === this.#durableMs) this.#note = note
      this.#isFailing = false
    } catch (error) {
      if (this.#signal.aborted) return
      this.#note = undefined
      if (!this.#isFailing)
        report({ kind: 'watermark-failed', stream, error: asMillraceError(error, stream) })
      this.#isFailing = true
    }
    this.#scheduleHeartbeat()
  }

  async #close(): Promise<void> {
    const { controller, writerTimes } = this.#context
    this.#leaving.abort()
    await this.#running
    await this.#sends.settle()
    if (this.#durableMs !== Number.NEGATIVE_INFINITY)
      await controller
        .removeWriter({ writer: this.#id, stream: this.#metadata.info }, { signal: this.#signal })
        .catch(() => undefined)
    this.#heartbeat?.cancel()
    writerTimes.delete(this)
  }
}

/** Returns a function that gives the event time of a value in milliseconds, or throws `invalid-argument`. */
export function eventTimeOf<T>(time: (value: T) => Date, stream: string): (value: T) => number {
  if (typeof time !== 'function')
    throw invalidArgument(
      'The `time` option must be a function that returns the event time of a value as a Date',
    )
  const what = `The result of the time function of ${stream}`
  return (value) => {
    let date: unknown
    try {
      date = time(value)
    } catch (error) {
      throw invalidArgument(`The time function of ${stream} threw: ${String(error)}`, error)
    }
    return checkedTime(date, what)
  }
}
