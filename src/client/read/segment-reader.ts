/**
 * Reads one segment from an offset, in chunks of whole events. Replies can end anywhere, so the reader reassembles
 * events that span several. The replies for a topic have whole records.
 *
 * One read is in flight at a time, and at the tail it long-polls. The reader pauses while two replies are waiting to be
 * taken. Reads use callbacks instead of promises and abort signals, because a segment can have thousands per second.
 *
 * Segments share a memory budget. A read that may wait at the tail reserves nothing, so any number of idle segments can
 * be read. If its reply does not fit the budget, the reply is dropped and read again later.
 */
import type { ByteBudget } from '../../base/concurrency/byte-budget.ts'
import { NetworkError } from '../../base/host.ts'
import { Backoff, UNTIL_DONE } from '../../base/concurrency/waiting.ts'
import { type Era, eraAt, type Marks, NO_ERA, tagsDiffer } from '../../protocol/era.ts'
import { EVENT_HEADER_BYTES } from '../../protocol/limits.ts'
import type { Message } from '../../protocol/wire/commands.ts'
import { decodeFailed, MillraceError } from '../errors.ts'
import { ReadSlot } from '../wire/read-slot.ts'
import { SegmentError, type Wait } from '../wire/segment-calls.ts'
import { type ConnectionParts, connectTo } from '../wire/segment-connection.ts'
import { failureOf } from '../wire/segment-replies.ts'
import type { Listener, Reply, StoreConnection } from '../wire/store-connection.ts'
import { eventAfterCorruption, eventBytesAt } from './corruption.ts'
import { Credit } from './credit.ts'
import type { Gap } from './gaps.ts'
import { type Drop, dropIn, type KnownDrops } from './dropped.ts'
import { EventWalker, isOfTopic, type StoredEvents } from '../events/event-walker.ts'
import { Form } from '../../protocol/segment/segment-attributes.ts'
import { checkTag, otherHistory } from '../metadata/cuts.ts'

const REPLIES_MAX = 2
/** The memory of an idle reader, with its parked read at the store. */
const READER_BYTES = 4096
/** A larger reply is not copied just to complete the event that the previous one began. That event is then a batch of its own, which would cost an HTTP reader two requests. */
const JOIN_BYTES_MAX = 128 * 1024
/** Shared, because a front end can close thousands of readers at once, and creating an error costs more than closing one. */
const STOPPED = new DOMException('The reader was closed', 'AbortError')

export type Chunk =
  | {
      readonly kind: 'events'
      /** Whole events, headers included. Never changes. */
      readonly data: Buffer
      /** Where in the segment the data begins. */
      readonly offset: number
      /** The next chunk has the rest of the same reply. */
      readonly isStartOfReply?: boolean
      /** See `StoredEvents`. */
      readonly form?: number
      /** Compaction has removed events before or between these. */
      readonly hasGaps?: boolean
      readonly marks?: Marks | undefined
    }
  /** Compaction has removed the events between the previous chunk and this offset. */
  | { readonly kind: 'compacted'; readonly to: number; readonly marks?: Marks | undefined }
  /**
   * Events lost to truncation or, if `error` is set, to corruption. `to` is undefined if the segment's container is
   * corrupt, because the length of the gap is unknown.
   */
  | ({ readonly kind: 'gap' } & Omit<Gap, 'segment'>)
  /**
   * The container is quarantined and has no more of the segment. Repeated after each retry, because a restart may
   * repair it. `isLeft` means that the segment has received no writes since that retry, and never will.
   */
  | { readonly kind: 'quarantined'; readonly isLeft?: boolean }
  /** The segment is sealed and has been read to its end. */
  | { readonly kind: 'ended' }
  /**
   * Everything before `endOffset` was read. If `repairedAt` is set, the segment was cut off at that offset by
   * corruption, and after repair turned out to end there.
   */
  | { readonly kind: 'limit'; readonly repairedAt?: number }
  /** The segment does not exist: it was deleted, with all its events from this offset on. */
  | { readonly kind: 'missing'; readonly from: number }
  | { readonly kind: 'failed'; readonly error: unknown }

export interface SegmentReaderOptions {
  readonly segment: string
  readonly offset: number
  /** The tag of `offset`. If it is given, reading fails with `position-lost` once the store has another history. */
  readonly tag?: Era | undefined
  /** Reading stops at the first event at or after this offset. */
  readonly endOffset?: number | undefined
  /** For untrusted data: an event that claims to be larger, or to extend past `endOffset`, is invalid. */
  readonly eventBytesMax?: number
  /** Whether to continue after corruption. Otherwise reading ends with a `failed` chunk. */
  readonly skipCorrupt?: boolean
  /** Whether the stream has moved on to other segments. Checked before each retry on a quarantined container. */
  readonly isLeft?: ((wait: Wait) => Promise<boolean>) | undefined
  /**
   * Whether a segment of an earlier epoch is still to be read. A topic's segment waits for all of those, because new
   * partitions move keys between any two segments.
   */
  readonly hasEarlier?: (() => boolean) | undefined
  /** If it is given, tombstones that the reader has missed in a compacted topic are a gap. */
  readonly drops?: KnownDrops | undefined
  /** Bounds the data that is buffered but not yet taken. Several readers can share it. */
  readonly budget: ByteBudget
  /** The size of the next read. `mayWait` means that the read may long-poll at the tail. */
  readonly readBytes: (read: { readonly mayWait: boolean }) => number
  /** Called when a chunk was added. It must not call `take` synchronously. */
  readonly onReady: () => void
}

/**
 * Why a session ended. After `pause`, back off before the next read. After `corrupt`, search for the next event. After
 * `at-break`, check whether the segment continues. After `early`, wait for the earlier epochs. After a `Drop`, judge it.
 */
type SessionEnd = 'over' | 'pause' | 'broken' | 'corrupt' | 'at-break' | 'early' | Drop

export class SegmentReader {
  readonly segment: string
  readonly #parts: ConnectionParts
  readonly #options: SegmentReaderOptions
  readonly #endOffset: number
  readonly #stopped: AbortController = new AbortController()
  readonly #chunks: Chunk[] = []
  readonly #credit: Credit
  #waitsForCredit = false
  #heldBytes = 0
  /** Where the next read begins. */
  #offset: number
  /** Where the first event begins that is not in any chunk yet. */
  #eventOffset: number
  /** The partial event between `#eventOffset` and `#offset`. */
  #pieces: Buffer[] = []
  /** The last reply reached the end of the segment. */
  #atTail = false
  /** The current connection, the offset at which it started reading, and the callback that ends the session. */
  #session:
    | { readonly connection: StoreConnection; readonly from: number; readonly end: (end: SessionEnd) => void }
    | undefined
  readonly #slot: ReadSlot
  /** The corruption error that ended the last session. */
  #corruption: unknown
  /** The offset at which a quarantined container cut the segment off, once that was reported. */
  #quarantinedAt: number | undefined
  #isLeft = false
  /** The last `Drop.to` that was judged. */
  #judgedTo = -1
  /** Undefined for a plain segment, and until the first reply. */
  #form: number | undefined
  /** Those of the last reply. */
  #marks: Marks | undefined
  /** The last offset whose tag is known, and that tag. */
  #taggedOffset: number
  #tag: Era
  readonly #backoff: Backoff
  readonly #listener: Listener = {
    reply: (reply) => this.#handle(reply),
    closed: (error) => {
      if (this.#parts.pool.closing.aborted) this.#end({ kind: 'failed', error })
      else this.#endSession('broken')
    },
  }

  constructor(parts: ConnectionParts, options: SegmentReaderOptions) {
    this.segment = options.segment
    this.#parts = parts
    this.#options = options
    this.#slot = new ReadSlot(this.#listener, parts)
    this.#credit = new Credit(options.budget)
    this.#offset = options.offset
    this.#eventOffset = options.offset
    this.#taggedOffset = options.offset
    this.#tag = options.tag ?? NO_ERA
    this.#endOffset = options.endOffset ?? Number.POSITIVE_INFINITY
    this.#backoff = new Backoff(parts.host)
  }

  /** Call this once. */
  start(): void {
    this.#reportHeld()
    void this.#run()
  }

  get ready(): boolean {
    return this.#chunks.length > 0
  }

  get hasEventsNext(): boolean {
    return this.#chunks[0]?.kind === 'events'
  }

  /** The next chunk, if there is one. `ended`, `limit`, `missing` and `failed` are the last. */
  take(): Chunk | undefined {
    const chunk = this.#chunks.shift()
    if (chunk !== undefined) this.#free(chunk)
    this.#readOn()
    return chunk
  }

  /** Makes taken events the next chunk again. They count against the budget as before. */
  putBack({ offset, data: rest, form, marks }: StoredEvents & { readonly marks?: Marks | undefined }): void {
    // A small view would keep its whole reply in memory, and the budget counts only the view.
    const data = 2 * rest.length < rest.buffer.byteLength ? Buffer.from(rest) : rest
    this.#chunks.unshift({ kind: 'events', offset, data, marks, ...(form !== undefined && { form }) })
    this.#options.budget.overdraw(data.length)
    this.#parts.meter?.addInFlight(data.length)
    this.#reportHeld()
  }

  close(): void {
    this.#stopped.abort(STOPPED)
    this.#endSession('over')
    for (const chunk of this.#chunks.splice(0)) this.#free(chunk)
    this.#reportHeld()
  }

  #reportHeld(): void {
    const { onHeld } = this.#parts
    if (onHeld === undefined) return
    let bytes = READER_BYTES + this.#offset - this.#eventOffset + this.#missingBytes()
    for (const chunk of this.#chunks) if (chunk.kind === 'events') bytes += chunk.data.length
    const before = this.#heldBytes
    this.#heldBytes = this.#stopped.signal.aborted ? 0 : bytes
    onHeld(this.#heldBytes - before)
  }

  #free(chunk: Chunk): void {
    if (chunk.kind !== 'events') return
    this.#credit.freeChunk(chunk.data.length)
    this.#parts.meter?.addInFlight(-chunk.data.length)
  }

  /** Runs sessions until everything has been read. */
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
          if (found === 'repaired') return this.#put({ kind: 'limit', repairedAt: this.#offset })
        }
        mayBeRestored = false
        const end = await new Promise<SessionEnd>((resolve) => {
          this.#session = { connection, from: this.#offset, end: resolve }
          this.#readOn()
        })
        if (end === 'over') return
        if (typeof end === 'object') await this.#judge(end)
        else if (end === 'early') await this.#awaitEarlier()
        else if (end !== 'at-break') this.#parts.meter?.retried(1)
        if (end === 'corrupt') await this.#passCorruption(connection)
        else if (end === 'broken') {
          this.#parts.meter?.lost(connection)
          this.#parts.locations.forget(this.segment)
          mayBeRestored = true
        } else if (end === 'pause') await this.#pause()
      }
    } catch (error) {
      if (!signal.aborted) this.#put({ kind: 'failed', error })
    }
  }

  async #judge(drop: Drop): Promise<void> {
    const { offset, to } = drop
    const verdict = await this.#options.drops!.judge(drop, { signal: this.#stopped.signal })
    this.#judgedTo = to
    if (verdict === 'known') return
    // Only the last dropped tombstone is known. If that is beyond the end, there may have been none before it.
    const isUnsure = verdict === 'unsure' || to > this.#endOffset
    this.#put({ kind: 'gap', from: offset, to: offset, cause: 'tombstones', ...(isUnsure && { isUnsure }) })
  }

  async #awaitEarlier(): Promise<void> {
    const backoff = new Backoff(this.#parts.host, UNTIL_DONE)
    while (this.#options.hasEarlier?.() === true) await backoff.wait(this.#stopped.signal)
  }

  /**
   * Checks `isLeft` before the next read, not after it: in between, the container could be repaired and the segment
   * grow.
   */
  async #pause(): Promise<void> {
    const { signal } = this.#stopped
    await this.#backoff.wait(signal)
    if (this.#quarantinedAt === this.#eventOffset)
      this.#isLeft ||= (await this.#options.isLeft?.({ signal })) === true
  }

  /** `tailOf` puts the tail one byte past the readable part of a corrupt segment. No real event is that short. */
  get #isAtBreak(): boolean {
    return this.#offset === this.#eventOffset && this.#offset + 1 === this.#endOffset
  }

  /**
   * Checks the segment's length before reading on. A store restored from an older backup would treat the offset as the
   * tail, and the reader would silently skip new events. In a repaired segment, the reader would wait for the byte
   * after the break.
   */
  async #checkEnd(connection: StoreConnection): Promise<'continues' | 'repaired' | 'broken'> {
    const { segment } = this
    const request = { kind: 'get-stream-segment-info', segment, delegationToken: '' } as const
    try {
      const info = await connection.request(request, { signal: this.#stopped.signal })
      // The next read reports any other problem.
      if (info.kind !== 'stream-segment-info' || !info.exists) return 'continues'
      checkTag(segment, info, this.#taggedOffset, this.#tag)
      if (this.#isAtBreak && this.#offset === info.writeOffset && !info.sealed) return 'repaired'
      if (this.#offset <= info.writeOffset) return 'continues'
      const problem = `${segment} ends at ${info.writeOffset}, but was read up to ${this.#offset}: the store was restored from an older backup`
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
    // If the partial event has a complete header, that gives the next boundary.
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

  /** Starts the next read, unless one is in flight, enough chunks are waiting, or there is no credit. */
  #readOn(): void {
    this.#reportHeld()
    if (this.#session === undefined || this.#slot.isBusy || this.#waitsForCredit) return
    if (this.#eventOffset >= this.#endOffset) return this.#end({ kind: 'limit' })
    // A session that began here has checked the end already.
    if (this.#isAtBreak && this.#session.from < this.#offset) return this.#endSession('at-break')
    if (this.#isTooLong()) return this.#endInvalid(this.#invalid(this.#eventOffset, 'it is too long'))
    if (
      this.#chunks.filter((chunk) => chunk.kind !== 'events' || chunk.isStartOfReply !== true).length >=
      REPLIES_MAX
    )
      return
    const wantedBytes = this.#creditToReadOn()
    if (!this.#credit.growTo(wantedBytes)) return void this.#awaitCredit(wantedBytes)
    const { connection, from } = this.#session
    this.#slot.start(
      connection,
      {
        kind: connection.readKind,
        segment: this.segment,
        offset: this.#offset,
        suggestedLength: this.#lengthToAskFor(),
        delegationToken: '',
      },
      // The first read must see a truncation, or a loss of rights, that came before the reader began.
      { mayShare: from < this.#offset && this.#options.endOffset === undefined },
    )
  }

  #isTooLong(): boolean {
    const { eventBytesMax } = this.#options
    if (eventBytesMax === undefined) return false
    return this.#offset + this.#missingBytes() > Math.min(this.#endOffset, this.#eventOffset + eventBytesMax)
  }

  /**
   * The credit that the next read needs. The rest of a partial event is already stored, so reserve all of it. Only
   * corruption ends a segment inside an event. The rest may then never arrive, so that read reserves nothing.
   */
  #creditToReadOn(): number {
    const begunBytes = this.#offset - this.#eventOffset
    if (begunBytes === 0 || this.#atTail) return 0
    const eventBytes = begunBytes + this.#missingBytes()
    // Later reads of the same event reuse the credit of the first.
    if (this.#credit.has(eventBytes)) return eventBytes
    return Math.max(eventBytes, begunBytes + this.#options.readBytes({ mayWait: false }))
  }

  /** Drops the partial event, and rereads it once the credit is granted. */
  async #awaitCredit(bytes: number): Promise<void> {
    const { signal } = this.#stopped
    this.#waitsForCredit = true
    this.#skipTo(this.#eventOffset)
    this.#reportHeld()
    try {
      await this.#credit.waitFor(bytes, signal)
    } catch {
      return
    }
    this.#waitsForCredit = false
    if (signal.aborted) this.#credit.shrinkTo(0)
    else this.#readOn()
  }

  #endSession(end: SessionEnd): void {
    this.#slot.cancel()
    // Release the credit while the store is unreachable. After corruption, `#passCorruption` needs the partial event.
    if (end !== 'corrupt') this.#skipTo(this.#eventOffset)
    this.#session?.end(end)
    this.#session = undefined
  }

  /** Uses all credit, and at least covers the partial event. Without either, reads no further than `endOffset`. */
  #lengthToAskFor(): number {
    const creditBytes = this.#credit.bytes - (this.#offset - this.#eventOffset)
    const length = Math.max(creditBytes, this.#missingBytes())
    if (length > 0) return length
    const bytes = this.#options.readBytes({ mayWait: true })
    // The offsets of a topic do not tell the size of its envelopes.
    return isOfTopic(this.#form) ? bytes : Math.min(bytes, this.#endOffset - this.#offset)
  }

  /** How much of the event in `#pieces` has not arrived; while its header is incomplete, how much of that. */
  #missingBytes(): number {
    const first = this.#pieces[0]
    if (first === undefined) return 0
    const eventBytes = first.length < EVENT_HEADER_BYTES ? 0 : first.readInt32BE(4)
    return this.#eventOffset + EVENT_HEADER_BYTES + eventBytes - this.#offset
  }

  #handle(reply: Reply): void {
    if (reply.kind === 'segment-read' || reply.kind === 'records-read') return this.#handleData(reply)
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

  #handleData(reply: Message<'segment-read' | 'records-read'>): void {
    const { offset, data, atTail, endOfSegment } = reply
    if (offset !== this.#offset) {
      const error = new MillraceError(
        'internal',
        `A read of ${this.segment} at offset ${this.#offset} returned data from offset ${offset}`,
      )
      return this.#end({ kind: 'failed', error })
    }
    if (tagsDiffer(this.#tag, eraAt(reply.marks, this.#taggedOffset)))
      return this.#end({ kind: 'failed', error: otherHistory(this.segment) })
    this.#marks = reply.marks
    this.#atTail = atTail
    if (reply.kind === 'records-read') {
      if (this.#mustWait(reply.form)) return this.#endSession('early')
      this.#form = reply.form
      const drop = this.#newDropIn(reply)
      if (drop !== undefined) return this.#endSession(drop)
    }
    const wantedBytes = this.#offset - this.#eventOffset + data.length
    if (data.length > 0 && !this.#credit.growTo(wantedBytes)) return void this.#awaitCredit(wantedBytes)
    const error =
      reply.kind === 'records-read' && isOfTopic(reply.form) ? this.#addRecords(reply) : this.#addReply(data)
    if (this.#options.tag !== undefined && this.#offset > offset) {
      this.#taggedOffset = this.#eventOffset
      this.#tag = eraAt(reply.marks, this.#eventOffset)
    }
    if (error !== undefined) return this.#endInvalid(error)
    // The rest of an event may come with bytes after `endOffset`, up to the end of the segment, which are not read then.
    if (endOfSegment && this.#eventOffset < this.#endOffset) {
      if (this.#pieces.length === 0) return this.#end({ kind: 'ended' })
      return this.#endInvalid(this.#invalid(this.#eventOffset, 'the segment ends within it'))
    }
    // From an offset inside an event, any bytes can look like a header. The rest of such an event would never arrive.
    if (atTail && this.#pieces.length > 0 && this.#offset >= this.#endOffset)
      return this.#endInvalid(this.#invalid(this.#eventOffset, 'it extends past the end of the segment'))
    // A store that is shutting down answers long polls with no data. Retry after a pause.
    if (this.#offset === offset) return this.#endSession('pause')
    this.#backoff.reset()
    if (atTail) this.#credit.shrinkTo(0)
    this.#readOn()
    // Send the next read now. Otherwise the store would idle while the application processes these events.
    if (!atTail) this.#session?.connection.flush()
  }

  #newDropIn(reply: Message<'records-read'>): Drop | undefined {
    const { drops } = this.#options
    if (reply.form !== Form.compacted || drops === undefined || reply.next <= reply.offset) return undefined
    const drop = dropIn(reply)
    return drops.covers(drop) || drop.to <= this.#judgedTo ? undefined : drop
  }

  #mustWait(form: number): boolean {
    return this.#form === undefined && isOfTopic(form) && this.#options.hasEarlier?.() === true
  }

  #addRecords(reply: Message<'records-read'>): MillraceError | undefined {
    const { offset, data, form, next, marks } = reply
    const walker = new EventWalker(reply)
    let [end, endOffset, hasGaps] = [0, offset, false]
    while (walker.next() && walker.offset < this.#endOffset) {
      if (form === Form.records && end === 0 && walker.offset > offset) break
      hasGaps ||= walker.offset > endOffset
      end = walker.end
      endOffset = walker.endOffset
    }
    if (form === Form.records && end === 0 && next > offset)
      return this.#invalid(offset, 'no record begins there')
    this.#credit.keepChunk(end)
    this.#parts.meter?.addInFlight(end)
    this.#skipTo(Math.max(endOffset, Math.min(next, this.#endOffset)))
    if (end > 0) this.#put({ kind: 'events', data: data.subarray(0, end), offset, form, marks, hasGaps })
    if (this.#offset > endOffset) this.#put({ kind: 'compacted', to: this.#offset, marks })
    return undefined
  }

  #addReply(data: Buffer): MillraceError | undefined {
    if (data.length === 0) return undefined
    const missingBytes = this.#missingBytes()
    const laterBytes = data.length - missingBytes
    const hasHeader = (this.#pieces[0]?.length ?? 0) >= EVENT_HEADER_BYTES
    // The credit for a reply that exceeds the whole budget cannot be divided between two chunks.
    const isCovered = this.#credit.bytes >= this.#offset - this.#eventOffset + data.length
    if (!hasHeader || laterBytes <= JOIN_BYTES_MAX || !isCovered) return this.#addData(data, 0)
    return (
      this.#addData(data.subarray(0, missingBytes), laterBytes) ??
      this.#addData(data.subarray(missingBytes), 0)
    )
  }

  /**
   * Turns the complete events into a chunk, and keeps credit for the `laterBytes` of the reply. Returns an error if the
   * bytes after the events are not a valid event.
   */
  #addData(data: Buffer, laterBytes: number): MillraceError | undefined {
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
      this.#parts.meter?.addInFlight(end)
      this.#credit.shrinkTo(whole.length - end + laterBytes)
      this.#put({
        kind: 'events',
        data: whole.subarray(0, end),
        offset,
        marks: this.#marks,
        isStartOfReply: laterBytes > 0,
        ...(this.#form !== undefined && { form: this.#form }),
      })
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
    return decodeFailed(this.segment, `${this.segment}:${offset}`, new Error(`not a valid event, ${problem}`))
  }

  /** The bytes at `#eventOffset` are readable, but are not a valid event. */
  #endInvalid(error: MillraceError): void {
    this.#skipTo(this.#eventOffset)
    this.#endCorrupt(error)
  }

  #endCorrupt(error: unknown): void {
    if (this.#options.skipCorrupt !== true) return this.#end({ kind: 'failed', error })
    if (error instanceof SegmentError && error.intact !== undefined) return this.#endQuarantined(error)
    this.#corruption = error
    this.#endSession('corrupt')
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
