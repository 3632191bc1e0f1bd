/**
 * Reads the events of one segment from an offset on, in chunks of whole events. A store cuts its replies anywhere, so the reader
 * puts events together that came in pieces.
 *
 * One read is under way at a time; at the tail of the segment it waits at the store. When two chunks wait to be taken, the reader
 * pauses. Reads need no promise and no abort signal of their own, since each segment may have thousands of them a second.
 *
 * Segments share the memory for what they read. A read that may wait at the tail holds none, so that any number of quiet segments can
 * be read. If there is no memory for its reply, the reply is dropped, and the same bytes are read again when there is.
 */
import type { ByteBudget } from '../../base/byte-budget.ts'
import { NetworkError } from '../../base/host.ts'
import { Backoff } from '../../base/waiting.ts'
import type { Message } from '../../protocol/wire/commands.ts'
import { decodeFailed, MillraceError } from '../errors.ts'
import { EVENT_HEADER_BYTES } from '../write/event-queue.ts'
import { SegmentError, type Wait } from '../wire/segment-calls.ts'
import { type ConnectionParts, connectTo } from '../wire/segment-connection.ts'
import { failureOf } from '../wire/segment-replies.ts'
import type { Listener, Reply, StoreConnection } from '../wire/store-connection.ts'
import { eventAfterCorruption, eventBytesAt } from './corruption.ts'
import { Credit } from './credit.ts'

const CHUNKS_MAX = 2

export type Chunk =
  | {
      readonly kind: 'events'
      /** Whole events, headers included. Never changes. */
      readonly data: Buffer
      /** Where in the segment the data begins. */
      readonly offset: number
    }
  /**
   * Events that were truncated away before they were read or, if there is an `error`, that are damaged. `to` is undefined if the
   * container of the segment is damaged: how many events followed is not known.
   */
  | { readonly kind: 'gap'; readonly from: number; readonly to: number | undefined; readonly error?: unknown }
  /**
   * The container is damaged and has nothing more of the segment. Comes again after each attempt to read on: the container may be
   * whole after a restart. With `isLeft`, nothing was written to the segment since that attempt, or will be.
   */
  | { readonly kind: 'quarantined'; readonly isLeft?: boolean }
  /** The segment is sealed and has been read to its end. */
  | { readonly kind: 'ended' }
  /** Everything before `endOffset` has been read, or before `mendedAt`: the segment broke off there, and has turned out to end there. */
  | { readonly kind: 'limit'; readonly repairedAt?: number }
  /** The segment does not exist: it was deleted, with all its events from this offset on. */
  | { readonly kind: 'missing'; readonly from: number }
  | { readonly kind: 'failed'; readonly error: unknown }

export interface SegmentReaderOptions {
  readonly segment: string
  readonly offset: number
  /** Reading stops at the first event at or after this offset. */
  readonly endOffset?: number | undefined
  /** For bytes that anybody may have invented: what claims to be a larger event, or to reach beyond `endOffset`, is none, and is not waited for. */
  readonly eventBytesMax?: number
  /** Whether to go on after damage. Otherwise it ends reading with a `failed` chunk. */
  readonly skipCorrupt?: boolean
  /** Whether the stream writes to other segments now. Asked before each further attempt to read from a damaged container. */
  readonly isLeft?: ((wait: Wait) => Promise<boolean>) | undefined
  /** Bounds what is in memory and has not been taken. Several readers may share it. */
  readonly budget: ByteBudget
  /** How much to ask the store for in the next read. `mayWait` says that there may be no more events yet. */
  readonly readBytes: (read: { readonly mayWait: boolean }) => number
  /** Called when a chunk was added, and must not take it before it returns. */
  readonly onReady: () => void
}

/**
 * Why reading over a connection ended. After `pause` the same connection may be good, but the next read has to wait a while. After
 * `damaged` the next event has to be found, and after `at-break` whether there is any.
 */
type SessionEnd = 'over' | 'pause' | 'broken' | 'damaged' | 'at-break'

export class SegmentReader {
  readonly segment: string
  readonly #parts: ConnectionParts
  readonly #options: SegmentReaderOptions
  readonly #endOffset: number
  readonly #stopped: AbortController = new AbortController()
  readonly #chunks: Chunk[] = []
  readonly #credit: Credit
  #waitsForDiskSpace = false
  /** Where the next read begins. */
  #offset: number
  /** Where the first event begins that is not in any chunk yet. */
  #eventOffset: number
  /** The bytes between these two offsets: an event whose end has not arrived. */
  #pieces: Buffer[] = []
  /** The last reply reached the end of the segment. */
  #atTail = false
  /** The connection for reads, where they began, and what to call when it is of no more use. */
  #session:
    | { readonly connection: StoreConnection; readonly from: number; readonly end: (end: SessionEnd) => void }
    | undefined
  /** Identifies the read that is under way. */
  #requestId: string | undefined
  /** The damage that has ended the last session. */
  #corruption: unknown
  /** Where the segment broke off because its container is damaged, once that was reported. */
  #quarantinedAt: number | undefined
  #isLeft = false
  readonly #backoff: Backoff
  readonly #listener: Listener = {
    reply: (reply) => {
      this.#endRequest()
      this.#handle(reply)
    },
    closed: (error) => {
      if (this.#parts.pool.closing.aborted) this.#end({ kind: 'failed', error })
      else this.#endSession('broken')
    },
  }

  constructor(parts: ConnectionParts, options: SegmentReaderOptions) {
    this.segment = options.segment
    this.#parts = parts
    this.#options = options
    this.#credit = new Credit(options.budget)
    this.#offset = options.offset
    this.#eventOffset = options.offset
    this.#endOffset = options.endOffset ?? Number.POSITIVE_INFINITY
    this.#backoff = new Backoff(parts.host)
  }

  /** Call this once. */
  start(): void {
    void this.#run()
  }

  get ready(): boolean {
    return this.#chunks.length > 0
  }

  /** The next chunk, if there is one. `ended`, `limit`, `missing` and `failed` are the last. */
  take(): Chunk | undefined {
    const chunk = this.#chunks.shift()
    if (chunk?.kind === 'events') this.#credit.freeChunk(chunk.data.length)
    this.#readOn()
    return chunk
  }

  close(): void {
    this.#stopped.abort()
    this.#endSession('over')
    for (const chunk of this.#chunks.splice(0))
      if (chunk.kind === 'events') this.#credit.freeChunk(chunk.data.length)
  }

  /** Begins one session after the other until everything has been read. */
  async #run(): Promise<void> {
    const { signal } = this.#stopped
    let mayBeRestored = false
    try {
      while (!signal.aborted) {
        const connection = await this.#connect()
        // The pool itself pauses before it connects again.
        if (connection === undefined) continue
        if (mayBeRestored || this.#isAtBreak) {
          const found = await this.#checkEnd(connection)
          if (found === 'broken') continue
          if (found === 'mended') return this.#put({ kind: 'limit', repairedAt: this.#offset })
        }
        mayBeRestored = false
        const end = await new Promise<SessionEnd>((resolve) => {
          this.#session = { connection, from: this.#offset, end: resolve }
          this.#readOn()
        })
        if (end === 'over') return
        if (end === 'damaged') await this.#passCorruption(connection)
        else if (end === 'broken') {
          this.#parts.locations.forget(this.segment)
          mayBeRestored = true
        } else if (end === 'pause') await this.#pause()
      }
    } catch (error) {
      if (!signal.aborted) this.#put({ kind: 'failed', error })
    }
  }

  /** Asks before the next read: after an earlier one the container may have been whole again, and the segment have grown. */
  async #pause(): Promise<void> {
    const { signal } = this.#stopped
    await this.#backoff.wait(signal)
    if (this.#quarantinedAt === this.#eventOffset)
      this.#isLeft ||= (await this.#options.isLeft?.({ signal })) === true
  }

  /** No event is that short: a tail is one byte behind where a damaged segment breaks off (`tailOf`). */
  get #isAtBreak(): boolean {
    return this.#offset === this.#eventOffset && this.#offset + 1 === this.#endOffset
  }

  /**
   * A store that was restored from an older copy would take the offset for the end of the segment, and this reader would miss new events.
   * And in a segment that is no longer damaged, it would wait for the byte behind the break.
   */
  async #checkEnd(connection: StoreConnection): Promise<'goes-on' | 'mended' | 'broken'> {
    const { segment } = this
    const request = { kind: 'get-stream-segment-info', segment, delegationToken: '' } as const
    try {
      const info = await connection.request(request, { signal: this.#stopped.signal })
      // Anything else is told by the next read.
      if (info.kind !== 'stream-segment-info' || !info.exists) return 'goes-on'
      if (this.#isAtBreak && this.#offset === info.writeOffset && !info.sealed) return 'mended'
      if (this.#offset <= info.writeOffset) return 'goes-on'
      const problem = `${segment} ends at ${info.writeOffset}, but was read up to ${this.#offset}: the store was restored from an older copy`
      throw new MillraceError('data-loss', problem)
    } catch (error) {
      if (!(error instanceof NetworkError) || this.#parts.pool.closing.aborted) throw error
      this.#parts.locations.forget(segment)
      return 'broken'
    }
  }

  async #passCorruption(connection: StoreConnection): Promise<void> {
    const { signal } = this.#stopped
    const from = this.#eventOffset
    // The header of an event that has begun tells where the next one is.
    const isEvent = (this.#pieces[0]?.length ?? 0) >= EVENT_HEADER_BYTES
    const offset = isEvent ? this.#offset + this.#missingBytes() : this.#offset
    this.#skipTo(from)
    try {
      const to = await eventAfterCorruption(
        connection,
        { segment: this.segment, offset, isEvent },
        { signal },
      )
      this.#skipTo(to)
      this.#put({ kind: 'gap', from, to, error: this.#corruption })
    } catch (error) {
      const mayPass = error instanceof SegmentError && error.code !== 'data-loss'
      if (!mayPass && !(error instanceof NetworkError)) throw error
      // The connection broke, or the segment has moved or was truncated. The next read finds out.
      await this.#backoff.wait(signal)
    }
  }

  #skipTo(offset: number): void {
    this.#pieces = []
    this.#eventOffset = offset
    this.#offset = offset
    this.#credit.shrinkTo(0)
  }

  /** Undefined if the attempt failed and another one may succeed. */
  async #connect(): Promise<StoreConnection | undefined> {
    const { locations, pool } = this.#parts
    const { signal } = this.#stopped
    try {
      return await connectTo(this.#parts, this.segment, signal)
    } catch (error) {
      if (!(error instanceof NetworkError) || signal.aborted || pool.closing.aborted) throw error
      locations.forget(this.segment)
      return undefined
    }
  }

  /** Asks the store for more, unless a read is under way, enough chunks wait to be taken or there is no memory. */
  #readOn(): void {
    if (this.#session === undefined || this.#requestId !== undefined || this.#waitsForDiskSpace) return
    if (this.#eventOffset >= this.#endOffset) return this.#end({ kind: 'limit' })
    // A session that began here has checked the end already.
    if (this.#isAtBreak && this.#session.from < this.#offset) return this.#endSession('at-break')
    if (this.#isTooLong()) return this.#endInvalid(this.#invalid(this.#eventOffset, 'it is too long'))
    if (this.#chunks.length >= CHUNKS_MAX) return
    const wantedBytes = this.#creditToReadOn()
    if (!this.#credit.growTo(wantedBytes)) return void this.#awaitCredit(wantedBytes)
    const { connection } = this.#session
    this.#requestId = connection.open(
      {
        kind: 'read-segment',
        segment: this.segment,
        offset: this.#offset,
        suggestedLength: this.#lengthToAskFor(),
        delegationToken: '',
      },
      this.#listener,
    )
    if (this.#requestId !== undefined) connection.ref()
  }

  #isTooLong(): boolean {
    const { eventBytesMax } = this.#options
    if (eventBytesMax === undefined) return false
    return this.#offset + this.#missingBytes() > Math.min(this.#endOffset, this.#eventOffset + eventBytesMax)
  }

  /**
   * How much room the next read needs. The rest of an event that has begun is in the segment, so there has to be room for all of it.
   * Only damage ends a segment within an event. The rest may never come then, so the read holds no room while it waits.
   */
  #creditToReadOn(): number {
    const begunBytes = this.#offset - this.#eventOffset
    if (begunBytes === 0 || this.#atTail) return 0
    const eventBytes = begunBytes + this.#missingBytes()
    // Later reads of an event make do with the room that the first one got.
    if (this.#credit.has(eventBytes)) return eventBytes
    return Math.max(eventBytes, begunBytes + this.#options.readBytes({ mayWait: false }))
  }

  /** Drops the event that has begun, and reads it again when there is room for so many bytes. */
  async #awaitCredit(bytes: number): Promise<void> {
    const { signal } = this.#stopped
    this.#waitsForDiskSpace = true
    this.#skipTo(this.#eventOffset)
    try {
      await this.#credit.waitFor(bytes, signal)
    } catch {
      return
    }
    this.#waitsForDiskSpace = false
    if (signal.aborted) this.#credit.shrinkTo(0)
    else this.#readOn()
  }

  #endRequest(): void {
    if (this.#requestId === undefined || this.#session === undefined) return
    this.#session.connection.unlisten(this.#requestId)
    this.#session.connection.unref()
    this.#requestId = undefined
  }

  #endSession(end: SessionEnd): void {
    this.#endRequest()
    // While the store cannot be reached, other segments get the memory. After damage, `#passDamage` needs the event that has begun.
    if (end !== 'damaged') this.#skipTo(this.#eventOffset)
    this.#session?.end(end)
    this.#session = undefined
  }

  /** As much as there is room for, and enough for the rest of an event that has begun. Otherwise no further than `endOffset`. */
  #lengthToAskFor(): number {
    const creditBytes = this.#credit.bytes - (this.#offset - this.#eventOffset)
    const length = Math.max(creditBytes, this.#missingBytes())
    if (length > 0) return length
    return Math.min(this.#options.readBytes({ mayWait: true }), this.#endOffset - this.#offset)
  }

  /** How much of the event in `#pieces` has not arrived; while its header is incomplete, how much of that. */
  #missingBytes(): number {
    const first = this.#pieces[0]
    if (first === undefined) return 0
    const eventBytes = first.length < EVENT_HEADER_BYTES ? 0 : first.readInt32BE(4)
    return this.#eventOffset + EVENT_HEADER_BYTES + eventBytes - this.#offset
  }

  #handle(reply: Reply): void {
    if (reply.kind === 'segment-read') return this.#handleData(reply)
    if (reply.kind === 'segment-is-sealed') return this.#end({ kind: 'ended' })
    if (reply.kind === 'no-such-segment') return this.#end({ kind: 'missing', from: this.#eventOffset })
    if (reply.kind === 'segment-is-truncated' && reply.startOffset > this.#offset) {
      const from = this.#eventOffset
      const to = reply.startOffset
      this.#skipTo(to)
      this.#put({ kind: 'gap', from, to })
      return this.#readOn()
    }
    if (reply.kind !== 'wrong-host') {
      const error = failureOf(reply, this.segment)
      return error.code === 'data-loss' ? this.#endCorrupt(error) : this.#end({ kind: 'failed', error })
    }
    this.#parts.locations.forget(this.segment)
    this.#endSession('pause')
  }

  #handleData({ offset, data, atTail, endOfSegment }: Message<'segment-read'>): void {
    if (offset !== this.#offset) {
      const error = new MillraceError(
        'internal',
        `The store of ${this.segment} was asked to read at ${this.#offset} and did at ${offset}`,
      )
      return this.#end({ kind: 'failed', error })
    }
    this.#atTail = atTail
    if (data.length > 0) {
      const wantedBytes = this.#offset - this.#eventOffset + data.length
      if (!this.#credit.growTo(wantedBytes)) return void this.#awaitCredit(wantedBytes)
      const error = this.#addData(data)
      if (error !== undefined) return this.#endInvalid(error)
    }
    // The rest of an event may come with bytes after `endOffset`, up to the end of the segment, which are not read then.
    if (endOfSegment && this.#eventOffset < this.#endOffset) {
      if (this.#pieces.length === 0) return this.#end({ kind: 'ended' })
      return this.#endInvalid(this.#invalid(this.#eventOffset, 'the segment ends within it'))
    }
    // A store that stops answers waiting reads without data. The same read is made again after a pause.
    if (data.length === 0) return this.#endSession('pause')
    this.#backoff.reset()
    if (atTail) this.#credit.shrinkTo(0)
    this.#readOn()
    // The program gets these events before the turn ends, and the store would wait for it.
    if (!atTail) this.#session?.connection.flush()
  }

  /** Makes a chunk of the events that are complete now. Returns an error if the bytes after them are no event. */
  #addData(data: Buffer): MillraceError | undefined {
    const missingBytes = this.#missingBytes()
    this.#pieces.push(data)
    this.#offset += data.length
    // The pieces of a large event are joined only once, when all of them have arrived.
    if (data.length < missingBytes) return undefined
    const whole = this.#pieces.length === 1 ? data : Buffer.concat(this.#pieces)
    const offset = this.#eventOffset
    const { end, error } = this.#scan(whole)
    this.#eventOffset += end
    const hasRest = end < whole.length && this.#eventOffset < this.#endOffset
    this.#pieces = hasRest ? [whole.subarray(end)] : []
    if (end > 0) {
      this.#credit.keepChunk(end)
      this.#credit.shrinkTo(whole.length - end)
      this.#put({ kind: 'events', data: whole.subarray(0, end), offset })
    }
    return error
  }

  /** Finds where the last complete event ends. `data` begins at `#eventOffset`. */
  #scan(data: Buffer): { end: number; error?: MillraceError } {
    const limit = this.#endOffset - this.#eventOffset
    let end = 0
    while (end + EVENT_HEADER_BYTES <= data.length && end < limit) {
      const length = eventBytesAt(data, end)
      if (length === undefined) {
        const header = `${data.readInt32BE(end)}, ${data.readInt32BE(end + 4)}`
        return { end, error: this.#invalid(this.#eventOffset + end, `its header is ${header}`) }
      }
      const next = end + EVENT_HEADER_BYTES + length
      if (next > data.length) break
      end = next
    }
    return { end }
  }

  #invalid(offset: number, problem: string): MillraceError {
    return decodeFailed(this.segment, `${this.segment}:${offset}`, new Error(`no event, ${problem}`))
  }

  /** The bytes from `#eventOffset` on can be read, but are no event. */
  #endInvalid(error: MillraceError): void {
    this.#skipTo(this.#eventOffset)
    this.#endCorrupt(error)
  }

  #endCorrupt(error: unknown): void {
    if (this.#options.skipCorrupt !== true) return this.#end({ kind: 'failed', error })
    if (error instanceof SegmentError && error.intact !== undefined) return this.#endQuarantined(error)
    this.#corruption = error
    this.#endSession('damaged')
  }

  #endQuarantined(error: SegmentError): void {
    this.#endSession('pause')
    const from = this.#eventOffset
    if (this.#quarantinedAt !== from) this.#put({ kind: 'gap', from, to: undefined, error })
    this.#quarantinedAt = from
    this.#put({ kind: 'quarantined', isLeft: this.#isLeft })
  }

  #end(chunk: Chunk): void {
    this.#endSession('over')
    this.#put(chunk)
  }

  #put(chunk: Chunk): void {
    this.#chunks.push(chunk)
    this.#options.onReady()
  }
}
