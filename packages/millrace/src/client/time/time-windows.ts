/** Follows the watermarks of a stream, and compares them with a reader's position. */
import { dateOf } from '../../base/date.ts'
import { pause } from '../../base/concurrency/waiting.ts'
import { markStreamOf, parseScopedName, splitSegmentId } from '../../protocol/names.ts'
import { decodeWatermark } from '../../protocol/serialization/watermark.ts'
import { asMillraceError } from '../errors.ts'
import { type Cut, type Cuts, StreamMetadata } from '../metadata/metadata.ts'
import { readMarks } from './marks.ts'
import type { TimeContext } from './writer-time.ts'

/** The range of event times around a reader's position, returned by `reader.timeWindow()`. */
export interface TimeWindow {
  /**
   * The watermark: all events with an earlier time have been processed, except late ones. Undefined until the reader has
   * passed the stream's first watermark.
   */
  readonly from: Date | undefined
  /**
   * The latest time that any writer had noted at the next watermark. It is an estimate, and events can be later.
   * Undefined if no watermark lies ahead, as at the tail.
   */
  readonly to: Date | undefined
}

export const NO_WINDOW: TimeWindow = Object.freeze({ from: undefined, to: undefined })

const POLL_MS = 1000
/** Limits the watermarks in memory while a reader is much further in some segments than in others. */
const PENDING_MAX = 10_000
/** The range of `Date`. Java writers may note any 64-bit number. */
const DATE_MS_MAX = 8.64e15

interface Mark {
  readonly lowerMs: number
  readonly upperMs: number
  readonly cut: Cut
  /** The newest epoch in the cut. */
  readonly epoch: number
}

export class TimeWindows {
  /** Resolves after the first attempt to read watermarks. */
  readonly ready: Promise<void>
  readonly #context: TimeContext
  /** Changes when the reader follows a switch. */
  #stream: string
  readonly #positions: () => Cuts | undefined
  readonly #signal: AbortSignal
  #segment: string | undefined
  /** Where the next watermark starts. */
  #offset = 0
  #hasMore = false
  #passed: Mark | undefined
  /** Oldest first. The reader is past the first `#overtaken` of them in at least one segment. */
  #pending: Mark[] = []
  #overtaken = 0
  #isFailing = false
  /** Ends the pause before the next poll. */
  #hurry = new AbortController()

  /**
   * `position` returns the processed offset in every segment that is being read or is ready to be, or undefined if that
   * is not known yet. Polling ends when the signal aborts.
   */
  constructor(
    context: TimeContext,
    reader: { stream: string; position: () => Cuts | undefined; signal: AbortSignal },
  ) {
    this.#context = context
    this.#stream = reader.stream
    this.#positions = reader.position
    this.#signal = reader.signal
    reader.signal.addEventListener('abort', () => this.#hurry.abort())
    this.ready = this.#poll()
    void this.#run()
  }

  current(): TimeWindow {
    if (this.#passed === undefined && this.#pending.length === 0) return NO_WINDOW
    if (this.#advance() && this.#hasMore) this.#hurry.abort()
    const next = this.#pending[this.#overtaken]
    return { from: this.#passed && dateOf(this.#passed.lowerMs), to: next && dateOf(next.upperMs) }
  }

  /** Undefined unless the reader is in exactly one stream, because watermarks of different streams are unrelated. */
  #position(): Cut | undefined {
    const positions = this.#positions()
    if (positions === undefined || positions.size === 0) return positions && new Map()
    const [stream, cut] = [...positions][0]!
    if (positions.size > 1 || stream !== this.#stream) {
      this.#restart()
      this.#segment = undefined
      this.#stream = stream
    }
    return positions.size === 1 ? cut : undefined
  }

  /** Moves to the reader's position. Returns whether that needs more watermarks. */
  #advance(): boolean {
    const position = this.#position()
    if (position === undefined) return this.#pending.length === 0 && this.#positions() === undefined
    // The group was reset, or continues from the saved position of a reader that failed.
    if (this.#passed !== undefined && !hasPassed(position, this.#passed)) this.#restart()
    const pending = this.#pending
    const unpassed = pending.findIndex((mark) => !hasPassed(position, mark))
    this.#pass(unpassed < 0 ? pending.length : unpassed)
    while (this.#overtaken < pending.length && isPartlyPast(position, pending[this.#overtaken]!))
      this.#overtaken++
    return this.#overtaken === pending.length && pending.length < PENDING_MAX
  }

  #pass(count: number): void {
    if (count === 0) return
    this.#passed = this.#pending.splice(0, count).at(-1)
    this.#overtaken = Math.max(0, this.#overtaken - count)
  }

  #restart(): void {
    this.#offset = 0
    this.#hasMore = true
    this.#passed = undefined
    this.#pending = []
    this.#overtaken = 0
  }

  async #run(): Promise<void> {
    await this.ready
    while (!this.#signal.aborted) {
      this.#hurry = new AbortController()
      await pause(this.#context.host.clock, POLL_MS, this.#hurry.signal, { weak: true })
      await this.#poll()
    }
  }

  async #poll(): Promise<void> {
    const stream = this.#stream
    try {
      // A cut from Pravega's controller can mix epochs, so that `hasPassed` recognizes only a later one.
      const position = this.#position()
      if (position !== undefined)
        this.#pass(this.#pending.findLastIndex((mark) => hasPassed(position, mark)) + 1)
      while (!this.#signal.aborted && this.#advance() && (await this.#readMore()));
      this.#isFailing = false
    } catch (error) {
      if (this.#signal.aborted) return
      this.#hasMore = false
      if (!this.#isFailing)
        this.#context.report({ kind: 'watermark-failed', stream, error: asMillraceError(error, stream) })
      this.#isFailing = true
    }
  }

  /** Resolves with whether the segment has more watermarks. */
  async #readMore(): Promise<boolean> {
    const { controller, segments } = this.#context
    const stream = this.#stream
    const wait = { signal: this.#signal }
    // After a failure, look the segment up again: the stream may have been recreated.
    if (this.#segment === undefined || this.#isFailing) {
      const { scope, name } = parseScopedName(stream)
      const [open] = await new StreamMetadata(controller, { scope, stream: markStreamOf(name) }).writable(
        wait,
      )
      if (stream !== this.#stream) return true
      if (open!.name !== this.#segment) this.#restart()
      this.#segment = open!.name
    }
    const [segment, offset] = [this.#segment, this.#offset]
    const { startOffset, writeOffset: until } = await segments.segmentState(segment, wait)
    const from = Math.max(offset, startOffset)
    const marks = from < until ? await readMarks(segments, { segment, from, until }, wait) : []
    // The reader has gone back, or on to another stream, meanwhile.
    if (this.#offset !== offset || this.#segment !== segment) return true
    this.#pending.push(...marks.map(({ payload }) => markOf(payload)))
    this.#offset = marks.at(-1)?.end ?? from
    this.#hasMore = this.#offset < until
    return this.#hasMore
  }
}

function markOf(payload: Buffer): Mark {
  const { lower, upper, cut } = decodeWatermark(payload)
  const msOf = (time: bigint): number => Math.min(Math.max(Number(time), -DATE_MS_MAX), DATE_MS_MAX)
  return {
    lowerMs: msOf(lower),
    upperMs: msOf(upper),
    cut: new Map(cut.map(({ id, offset }) => [id, offset])),
    epoch: cut.reduce((newest, { id }) => Math.max(newest, splitSegmentId(id).epoch), 0),
  }
}

/** Negative if a reader at this offset is before the watermark, positive if after. -1 is the end of the segment. */
function compare(id: bigint, offset: number, { cut, epoch }: Mark): number {
  const marked = cut.get(id)
  if (marked !== undefined) return offset < 0 ? 1 : offset - marked
  return splitSegmentId(id).epoch > epoch ? 1 : -1
}

function hasPassed(position: Cut, mark: Mark): boolean {
  for (const [id, offset] of position) if (compare(id, offset, mark) < 0) return false
  return true
}

function isPartlyPast(position: Cut, mark: Mark): boolean {
  for (const [id, offset] of position) if (compare(id, offset, mark) > 0) return true
  return false
}
