/** Tells the controller which event time a writer has reached, for watermarks. */
import { isDate } from '../../base/date.ts'
import type { Host, Timer } from '../../base/host.ts'
import { CoalescedRuns } from '../../base/concurrency/queues.ts'
import { anyOf, nextLoopIteration, orAborted, pause } from '../../base/concurrency/waiting.ts'
import { type TimestampFromWriter, TimestampResponse } from '../../protocol/controller/messages.ts'
import type { ControllerService } from '../../protocol/controller/service.ts'
import { randomUuid, showUuid } from '../../protocol/uuid.ts'
import type { Report } from '../diagnostics.ts'
import { asMillraceError, invalidArgument, MillraceError } from '../errors.ts'
import type { StreamMetadata } from '../metadata/metadata.ts'
import { targetOf } from '../metadata/resolve.ts'
import { tailOf } from '../read/cuts.ts'
import type { SegmentCalls } from '../wire/segment-calls.ts'
import { Completion } from '../write/completion.ts'

/** The least time between two notes. */
const NOTE_MS = 1000
/** How soon a note is repeated. The server stops waiting for a writer after 10 s of silence. */
const HEARTBEAT_MS = 3000
/** After this long without a heartbeat, the server has stopped waiting for the writer. */
const IDLE_MS = 10_000
/** How long closing waits for an unreachable server. Detecting a dead controller connection takes up to 10 s. */
const LEAVE_MS_MAX = 15_000

/** Part of `StoreContext`. */
export interface TimeContext {
  readonly host: Host
  readonly controller: ControllerService
  readonly segments: SegmentCalls
  readonly report: Report
  readonly closing: AbortSignal
}

/**
 * A `Writer` passes `flush`, which resolves when its events so far are durable. It holds the watermark back until it is
 * closed. Other callers use `hold`. They time out when they stop writing, and `onIdle` then tells them to start over.
 */
export type TimeOwner =
  | { readonly flush: () => Promise<void>; readonly onIdle?: undefined }
  | { readonly flush?: undefined; readonly onIdle: () => void }

export class WriterTime {
  readonly #context: TimeContext
  readonly #metadata: StreamMetadata
  readonly #owner: TimeOwner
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
  /** The holds since the last note began, and the number of all unreleased ones. */
  #holds = new Completion()
  #held = 0
  #running: Promise<void> | undefined
  #heartbeat: Timer | undefined
  #idle: Timer | undefined
  #isFailing = false
  #closed: Promise<void> | undefined

  constructor(context: TimeContext, metadata: StreamMetadata, owner: TimeOwner) {
    this.#context = context
    this.#metadata = metadata
    this.#owner = owner
    this.#id = showUuid(randomUuid(context.host.random))
    this.#signal = anyOf(context.closing, this.#left.signal)
  }

  /** In milliseconds since the Unix epoch. Negative infinity before the first `advance`. */
  get latestMs(): number {
    return this.#latestMs
  }

  /** An earlier time belongs to a late event, and does not move the writer's time back. */
  advance(ms: number): void {
    if (ms > this.#latestMs) this.#latestMs = ms
    this.#wake()
  }

  /** Delays all later notes until the returned function is called, which must happen once. */
  hold(): () => void {
    const holds = this.#holds
    holds.add()
    this.#held++
    this.#wake()
    return () => {
      this.#held--
      holds.succeed(1)
    }
  }

  /** Like `hold`, for a long time. The server may not know this writer, so it is told at once to wait for time `ms`. */
  holdFrom(ms: number): () => void {
    // Writes in flight will send the first note themselves.
    if (this.#running === undefined) {
      if (this.#durableMs === Number.NEGATIVE_INFINITY) {
        this.#durableMs = ms - 1
        this.#latestMs = this.#durableMs
      }
      void this.#sends.run()
    }
    return this.hold()
  }

  /** Notes the last time, and removes the writer. After `waitMs`, leaves it to time out on the server. Never rejects. */
  close(waitMs: number = LEAVE_MS_MAX): Promise<void> {
    const timer = this.#context.host.clock.setTimer(waitMs, () => this.#left.abort())
    this.#closed ??= this.#close()
    return this.#closed.finally(() => timer.cancel())
  }

  #wake(): void {
    if (this.#isChanged || this.#leaving.signal.aborted) return
    this.#isChanged = true
    this.#idle?.cancel()
    this.#running ??= this.#run()
    if (this.#heartbeat === undefined) this.#scheduleHeartbeat()
  }

  async #run(): Promise<void> {
    const { clock } = this.#context.host
    // `advance` is called before its event is queued.
    await nextLoopIteration(clock)
    try {
      while (this.#isChanged) {
        this.#isChanged = false
        const [ms, holds] = [this.#latestMs, this.#holds]
        this.#holds = new Completion()
        await orAborted(Promise.all([holds.done(), this.#owner.flush?.()]), this.#signal)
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
      const isActive = this.#owner.flush !== undefined || this.#running !== undefined
      if (this.#leaving.signal.aborted) return
      if (isActive) void this.#sends.run()
      else this.#idle = clock.setTimer(IDLE_MS, () => this.#owner.onIdle?.(), { weak: true })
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
    const { host, controller } = this.#context
    this.#leaving.abort()
    this.#idle?.cancel()
    // Writes that are already durable release their holds by then.
    await nextLoopIteration(host.clock)
    // Another process may commit an open transaction, so this writer is left to time out.
    if (this.#held > 0) this.#left.abort()
    await this.#running
    await this.#sends.settle()
    if (this.#durableMs !== Number.NEGATIVE_INFINITY)
      await controller
        .removeWriter({ writer: this.#id, stream: this.#metadata.info }, { signal: this.#signal })
        .catch(() => undefined)
    this.#heartbeat?.cancel()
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

export function checkedTime(date: unknown, what: string): number {
  const ms = isDate(date) ? date.getTime() : Number.NaN
  if (!Number.isNaN(ms)) return ms
  throw invalidArgument(`${what} must be a valid Date, not ${isDate(date) ? 'an invalid one' : typeof date}`)
}
