/** Reads a stream as NDJSON or as server-sent events, and sends that text under admission control. */
import type { ServerResponse } from 'node:http'
import type { FastifyReply } from 'fastify'
import { dateOf } from '../../base/date.ts'
import { nodeClock } from '../../base/node/clock.ts'
import { nextLoopIteration, orAborted, untilAborted } from '../../base/concurrency/waiting.ts'
import { JsonWriter } from '../../base/parsing/json-writer.ts'
import { asMillraceError } from '../../client/errors.ts'
import type { EventBatch } from '../../client/read/events.ts'
import { notRetained, type OnMissed } from '../../client/read/gaps.ts'
import type { Position } from '../../client/read/positions.ts'
import type { Gap, StreamSource } from '../../client/read/stream-source.ts'
import { EventWalker } from '../../client/events/event-walker.ts'
import { bareRecord, type EventRecord, rawStream } from '../../client/records.ts'
import { contextOf, type Store } from '../../client/store.ts'
import type { StreamHandle } from '../../client/stream-handle.ts'
import { showEventPointer } from '../../protocol/event-pointer.ts'
import { EVENT_HEADER_BYTES } from '../../protocol/limits.ts'
import { streamOfSegment, writtenName } from '../../protocol/names.ts'
import { looksLikePosition } from '../../protocol/position.ts'
import { unpack } from '../../protocol/segment/envelope.ts'
import { Form } from '../../protocol/segment/segment-attributes.ts'
import { whenUnblocked } from './bodies.ts'
import { transportOf } from './context.ts'
import type { Decoded, Decoder, Encoded } from './decoding.ts'
import { writeRecord } from './event-bodies.ts'
import type { Schema } from './openapi.ts'
import { positionsIn, showCuts } from '../../client/metadata/cuts.ts'
import { eraAt } from '../../protocol/era.ts'
import type { Filter } from './filter.ts'
import { checkStart } from './positions.ts'
import { GzipEncoder } from './transport/compression.ts'
import type { Transport } from './transport/transport.ts'

/** What one read holds of events that are not sent yet. It can be small, because the segment store is close. */
const READ_AHEAD_BYTES = 512 * 1024
/** Larger text goes through the response, so that it counts as unsent and is waited for. */
const DIRECT_BYTES_MAX = 16 * 1024
/** The text that is produced without yielding to other clients. */
const SLICE_LENGTH = 128 * 1024
const LINE_BYTES_USUAL = 1024
/** With more segments, a position would be longer than most events. Only the last event of a slice then has one. */
const SEGMENTS_MAX = 64
/** The closing brace and the line feed. */
const LINE_END_BYTES = 2

export const EVENT_BYTES_MAX_QUERY: Schema = {
  type: 'integer',
  minimum: 0,
  description: 'Of a longer event, returns only this many bytes, as base64, and its size as `bytes`',
}

export interface Range {
  /** `scope/stream` */
  readonly stream: string
  readonly from: Position
  readonly until?: Position | undefined
  readonly last?: number | undefined
  readonly onMissed?: OnMissed | undefined
  /** False omits them, except in a compacted topic, whose readers must not miss one. */
  readonly tombstones?: boolean | undefined
  readonly filter?: Filter | undefined
  /** The size of the events after which to stop, whether or not they match. */
  readonly scanBytes?: number | undefined
  /** The number of events after which to stop. */
  readonly limit?: number | undefined
  readonly format: 'ndjson' | 'sse'
  /** Shows even JSON events as bytes. */
  readonly encoding?: 'base64' | undefined
  readonly eventBytesMax?: number | undefined
  /** Adds the size, pointer and arrival time of each event. */
  readonly details?: boolean | undefined
  /** Adds `decoded` to the events that name a registered schema. */
  readonly decoder?: Decoder | undefined
}

interface Arrival {
  readonly time?: string
  readonly until: number
}

export const EVENT_STREAM: Schema = {
  type: 'string',
  description: 'Only through an alias or a set: the `scope/stream` that stores the event',
}

/** The member `stream` of an event's object, with its comma. Empty if the stream is the one that was asked for. */
export function streamMember(asked: string, stream: string): string {
  return stream === asked ? '' : `,"stream":"${stream}"`
}

export class EventText {
  /** After the last event of the latest slice. */
  position: string
  /** Whether events after the start may be deleted. It is final after the first `next`. */
  hasGap = false
  readonly range: Range
  /** Those that are not sent yet. Only server-sent events have a message for them. */
  readonly #gaps: Gap[]
  readonly #stream: StreamHandle<Uint8Array>
  readonly #source: StreamSource
  #eventsLeft: number
  #scannedBytes = 0
  #scanned = 0
  #reached: string | undefined
  #isDone = false
  /** Whether `next` waits for events, so that all earlier text is sent. */
  #isWaiting = false
  /** The batch that is being sliced, and its next event. */
  #batch: EventBatch | undefined
  #walker: EventWalker | undefined
  /** The result for each of the batch's next events, last first. */
  #decoded: Decoded[] = []
  /** The memory of the read, the part of it in `#batch` and `#decoded`, and the response that is charged for it. */
  #heldBytes = 0
  #batchBytes = 0
  #payer: Sink | undefined

  /** Resolves both ends of the range. Nothing is read before the first call of `next`. */
  static async open(store: Store, range: Range, signal: AbortSignal): Promise<EventText> {
    const { from, until, last, onMissed, filter, tombstones = true } = range
    const stream = rawStream(store, range.stream, { keyOf: filter?.keyOf })
    const source = await stream.source(
      { from, until, last, onMissed, key: filter?.key, tombstones, signal },
      READ_AHEAD_BYTES,
      (bytes) => text.#hold(bytes),
    )
    const text: EventText = new EventText(range, stream, source)
    return text
  }

  /** Like `open`, for a range that a client has sent. A follower gets its status before the first read, so it needs more checks. */
  static async openChecked(store: Store, range: Range, signal: AbortSignal): Promise<EventText> {
    const text = await EventText.open(store, range, signal)
    const { stream, from, until, format } = range
    const how = { checksEvents: format === 'sse', signal }
    try {
      if (typeof from === 'string' && looksLikePosition(from)) {
        const gaps = await checkStart(contextOf(store), stream, text.#source.position, how)
        text.hasGap = gaps.length > 0
        // Only the read can tell which gaps are within another range, or in the segments of a key.
        if ((until ?? 'tail') === 'tail' && range.filter?.key === undefined)
          await text.#source.failAt(gaps, signal)
      }
      if (format === 'sse' && until !== undefined) await text.#source.start(signal)
      return text
    } catch (error) {
      await text.close()
      throw asMillraceError(error, stream)
    }
  }

  private constructor(range: Range, stream: StreamHandle<Uint8Array>, source: StreamSource) {
    this.#stream = stream
    this.range = range
    this.#source = source
    this.#gaps = source.collectGaps()
    this.#eventsLeft = range.limit ?? Infinity
    this.position = showCuts(source.position)
  }

  /** Equal for reads that treat the next gap alike. */
  get gapHandling(): string {
    const { fails, isStarting } = this.#source.missed
    return `${fails} ${isStarting}`
  }

  /** The last line of a read with `scanBytes`. */
  get progress(): string {
    const progress = { scanned: this.#scanned, reached: this.#reached, done: this.#isDone }
    return `${JSON.stringify({ progress, position: showCuts(this.#source.position) })}\n`
  }

  /** For a waiting follower that has passed events since its last id: the id after them. Otherwise their deletion would be a gap to it. */
  passedText(): string | undefined {
    if (!this.#isWaiting || this.#gaps.length > 0) return undefined
    const before = this.position
    this.position = showCuts(this.#source.position)
    return this.position === before ? undefined : `id: ${this.position}\n\n`
  }

  endsBeforeCreation(signal: AbortSignal): Promise<boolean> {
    return this.#stream.isBeforeCreation(this.range.until, { signal })
  }

  /** A shared read outlives its first follower. */
  chargeTo(sender: Sink | undefined): void {
    if (sender === this.#payer) return
    this.#payer?.charge(-this.#heldBytes)
    this.#payer = sender
    sender?.charge(this.#heldBytes)
  }

  /** Returns the text of the next events, or undefined after the last one. It is empty if none matches, or if `sender` has closed. */
  async next(signal: AbortSignal, sender: Sink): Promise<Buffer | undefined> {
    this.chargeTo(sender)
    if (this.#eventsLeft === 0 || this.#scannedBytes >= (this.range.scanBytes ?? Infinity)) return undefined
    while (!this.#batch?.data.length) {
      // The first call opens a reader for each segment.
      await sender.takeTurn()
      signal.throwIfAborted()
      this.#isWaiting = true
      try {
        this.#batch = await this.#source.next(signal)
      } catch (error) {
        throw asMillraceError(error, this.range.stream)
      } finally {
        this.#isWaiting = false
      }
      this.#isDone = this.#batch === undefined
      if (this.#batch === undefined) return undefined
      this.#walker = new EventWalker(this.#batch)
      this.#walker.next()
      this.#holdBatch()
      if (this.#gaps.length === 0) continue
      if (this.range.format === 'sse') return this.#gapText()
      this.#noteGaps()
    }
    const arrival = this.range.details === true ? await this.#arrival(this.#batch, signal) : undefined
    if (this.range.decoder !== undefined && this.#decoded.length === 0)
      this.#decoded = (await this.range.decoder.decode(this.#upcoming(this.#batch), signal)).toReversed()
    this.#holdBatch()
    signal.throwIfAborted()
    // One append can wake thousands of reads, and each may have to format 8 MiB.
    const slice = await sender.schedule(() => this.#slice(this.#batch!, arrival))
    if (this.#walker === undefined) this.#batch = undefined
    this.#holdBatch()
    return slice ?? Buffer.alloc(0)
  }

  close(): Promise<void> {
    this.chargeTo(undefined)
    return this.#source.close()
  }

  /** NDJSON reports gaps in a header. Once that is sent, only an error can tell the client. */
  #noteGaps(): void {
    // Tombstones get here only if the read goes on without them, and another request would meet them again. So do gaps at a topic's head.
    const isReported = (one: Gap): boolean => (one.cause ?? one.isAtHead) === undefined || this.#scanned === 0
    const gap = this.#gaps.splice(0).find((one) => isReported(one) && !this.#source.missed.isBeforeStart(one))
    if (gap === undefined) return
    if (!this.hasGap && this.#scanned > 0) throw asMillraceError(notRetained(gap), this.range.stream)
    this.hasGap = true
  }

  /** The id follows the last gap, so a client that reconnects hears of each gap once. */
  #gapText(): Buffer {
    this.position = showCuts(this.#source.position)
    const messages = this.#gaps.splice(0).map(({ segment, from, to }) => {
      const stream = writtenName(streamOfSegment(segment))
      return `event: gap\ndata: ${JSON.stringify({ stream, segment, from, to })}\n`
    })
    return Buffer.from(`${messages.join('\n')}id: ${this.position}\n\n`)
  }

  #hold(bytes: number): void {
    this.#heldBytes += bytes
    this.#payer?.charge(bytes)
  }

  #holdBatch(): void {
    const before = this.#batchBytes
    this.#batchBytes = this.#decoded.reduce(
      (sum, { members }) => sum + members.length,
      this.#batch?.data.length ?? 0,
    )
    this.#hold(this.#batchBytes - before)
  }

  /** When the next event had arrived, and the offset up to which the segment's index says the same. */
  async #arrival({ segment }: EventBatch, signal: AbortSignal): Promise<Arrival> {
    const ask = (about: 'arrived' | 'time', value: number): Promise<number | undefined> =>
      this.#stream.askIndex(segment, { about, value }, { signal })
    const ms = await ask('arrived', this.#walker!.offset)
    if (ms === undefined) return { until: Infinity }
    return { time: dateOf(ms).toISOString(), until: (await ask('time', ms + 2)) ?? Infinity }
  }

  /** About as many events as a slice holds. */
  #upcoming({ data, form }: EventBatch): Encoded[] {
    const events: Encoded[] = [recordAt(data, this.#walker!)]
    const rest = data.subarray(this.#walker!.end)
    const walker = new EventWalker({ data: rest, form, offset: 0 })
    const countMax = this.range.filter === undefined ? this.#eventsLeft : Infinity
    while (events.length < countMax && walker.next() && walker.end < SLICE_LENGTH)
      events.push(recordAt(rest, walker))
    return events
  }

  #slice({ segment, data, form, marks, claim }: EventBatch, arrival: Arrival | undefined): Buffer {
    const { decoder, filter, tombstones, scanBytes = Infinity, eventBytesMax = Infinity } = this.range
    const walker = this.#walker!
    const cuts = this.#source.position
    const positionAt = positionsIn(cuts, segment, marks)
    const segments = [...cuts.values()].reduce((sum, { size }) => sum + size, 0)
    const stream = streamMember(this.range.stream, writtenName(streamOfSegment(segment)))
    const isSse = this.range.format === 'sse'
    const arrivedAt = arrival?.time === undefined ? '' : `,"arrivedAt":"${arrival.time}"`
    const skipsTombstones = tombstones === false && form !== Form.compacted
    // The last event of a slice can stand for the others only if it is sure to be sent.
    const omitsPositions = segments > SEGMENTS_MAX && filter === undefined && !skipsTombstones
    const scannedMax = Math.min(scanBytes, this.#scannedBytes + SLICE_LENGTH)
    this.#reached = arrival?.time
    const json = new JsonWriter(Math.min(2 * (data.length - walker.start), SLICE_LENGTH) + LINE_BYTES_USUAL)
    let end = 0
    for (let isLast = false; !isLast;) {
      const { offset, isTombstone } = walker
      const record = recordAt(data, walker)
      const decoded = this.#decoded.pop()
      end = walker.endOffset
      this.#scanned++
      this.#scannedBytes += EVENT_HEADER_BYTES + walker.end - walker.start
      if (!walker.next()) this.#walker = undefined
      isLast = this.#walker === undefined || this.#scannedBytes >= scannedMax
      isLast ||= arrival !== undefined && walker.offset >= arrival.until
      isLast ||= decoder !== undefined && this.#decoded.length === 0
      if ((isTombstone && skipsTombstones) || filter?.matches(record, decoded) === false) continue
      const shownBytes = Math.min(record.value?.length ?? 0, eventBytesMax) + (decoded?.members.length ?? 0)
      if (--this.#eventsLeft === 0 || json.length + shownBytes > SLICE_LENGTH) isLast = true
      const position = omitsPositions && !isLast ? undefined : positionAt(end)
      this.position = position ?? this.position
      if (isSse && position !== undefined) json.text('id: ').text(position).text('\n')
      writeRecord(json.text(isSse ? 'data: {' : '{'), record, this.range).text(stream)
      if (isTombstone && form === Form.compacted) json.text(',"compacted":true')
      if (decoded !== undefined && (record.value?.length ?? 0) <= eventBytesMax) json.text(decoded.members)
      if (arrival !== undefined)
        json.text(
          `,"pointer":"${showEventPointer({ segment, offset, lengthBytes: end - offset, era: eraAt(marks, end) })}"${arrivedAt}`,
        )
      if (position !== undefined) json.text(',"position":"').text(position).text('"')
      json.text(isSse ? '}\n\n' : '}\n')
    }
    claim!.ack(end)
    return json.toBuffer()
  }
}

function recordAt(data: Buffer, { start, valueStart, end }: EventWalker): EventRecord {
  return valueStart > start ? unpack(data, start, end) : bareRecord(data.subarray(start, end), valueStart < 0)
}

/** Takes the text of one read: a response, or a share of one. `Sender` documents the members. */
export interface Sink {
  readonly unsentBytes: number
  write(text: Buffer | string): void
  send(text: Buffer): Promise<void>
  charge(bytes: number): void
  takeTurn(): Promise<void>
  schedule<T>(work: () => T): Promise<T | undefined>
  ready(signal: AbortSignal): Promise<void>
}

/** A response that is sent piece by piece. */
export class Sender implements Sink {
  readonly #response: ServerResponse
  readonly #transport: Transport
  readonly #reply: FastifyReply
  #isUnframed = false
  #label = ''
  #gzip: GzipEncoder | undefined
  /** The end of the last line that `send` has got. Undefined unless the response has lines. */
  #withheld: Buffer | undefined

  constructor(reply: FastifyReply) {
    this.#reply = reply
    this.#response = reply.raw
    this.#transport = transportOf(reply.request)
  }

  get unsentBytes(): number {
    return this.#response.writableLength
  }

  /**
   * Begins a response of JSON lines, which is compressed if the client accepts that. Until its end, it never stops after a whole
   * line: DuckDB appends its retry to a broken download, and only text that is not JSON keeps it from counting rows twice.
   */
  begin(headers: Readonly<Record<string, string>>): void {
    this.#gzip = GzipEncoder.negotiate(this.#reply)
    this.#withheld = Buffer.alloc(0)
    this.#writeHead(headers)
  }

  #writeHead(headers: Readonly<Record<string, string>>): void {
    this.#reply.hijack()
    // The last header stops nginx from buffering.
    const common = {
      'cache-control': 'no-store',
      'x-content-type-options': 'nosniff',
      'x-accel-buffering': 'no',
    }
    this.#response.writeHead(200, { ...common, ...headers })
  }

  /**
   * Begins a response that, with HTTP/1, ends with the connection. Without chunked encoding, `write` is twice as fast. It is never
   * compressed, because followers share their text.
   */
  beginUnframed(headers: Readonly<Record<string, string>>): void {
    if (this.#reply.request.raw.httpVersionMajor === 2) return this.#writeHead(headers)
    this.#response.removeHeader('transfer-encoding')
    this.#writeHead({ ...headers, connection: 'close' })
    this.#response.flushHeaders()
    this.#isUnframed = true
  }

  /** Writes text in the encoding of the response. */
  async send(lines: Buffer): Promise<void> {
    const text = this.#withoutLineEnd(lines)
    if (this.#gzip === undefined || text.length === 0) return this.write(text)
    this.charge(text.length)
    this.write(await this.#gzip.encode(text).finally(() => this.charge(-text.length)))
  }

  #withoutLineEnd(lines: Buffer): Buffer {
    if (this.#withheld === undefined || lines.length === 0) return lines
    const text = Buffer.concat([this.#withheld, lines.subarray(0, -LINE_END_BYTES)])
    this.#withheld = Buffer.from(lines.subarray(-LINE_END_BYTES))
    return text
  }

  /** Writes bytes as they are. */
  write(text: Buffer | string): void {
    const [response, { socket }] = [this.#response, this.#transport]
    // With thousands of followers, the two streams above the socket cost as much as the system call.
    const isDirect =
      this.#isUnframed && response.socket !== null && response.writableLength + socket.writableLength === 0
    if (isDirect && text.length <= DIRECT_BYTES_MAX) socket.write(text)
    else response.write(text)
  }

  end(last: string = ''): void {
    const text = `${this.#withheld?.toString() ?? ''}${last}`
    this.#response.end(this.#gzip?.finish(this.#gzip.encodeShort(text)) ?? text)
  }

  /** Sends a last line and begins another, but does not end the response. A client that ignores that line still notices the failure. */
  abort(line: string): void {
    const text = `${this.#withheld?.toString() ?? ''}${line}{`
    const { socket } = this.#transport
    // In HTTP/1.0, which nginx speaks by default, only a reset differs from the end. Node cannot reset a TLS socket.
    if (!this.#response.chunkedEncoding && !('encrypted' in socket)) socket.resetAndDestroy()
    else this.#response.write(this.#gzip?.encodeShort(text) ?? text, () => this.#transport.end())
  }

  /** A negative number releases. The largest holders are disconnected when memory is full. */
  charge(bytes: number): void {
    this.#transport.flow.charge('session', bytes)
  }

  /** See `Flow.takeTurn`. */
  takeTurn(): Promise<void> {
    return this.#transport.flow.takeTurn()
  }

  /** Runs `work` once the principal has event-loop time, and charges it. Resolves with undefined if the connection closes first. */
  schedule<T>(work: () => T): Promise<T | undefined> {
    const transport = this.#transport
    return new Promise((resolve, reject) => {
      // The work runs inside the listener, so that the scheduler sees its cost before it resumes the next flow.
      const attempt = (): void => {
        transport.off('unblocked', attempt).off('close', attempt)
        if (transport.destroyed) return resolve(undefined)
        let hasRun = false
        transport.flow.run(() => {
          hasRun = true
          try {
            resolve(work())
          } catch (error) {
            reject(error as Error)
          }
          return false
        })
        if (!hasRun) transport.on('unblocked', attempt).on('close', attempt)
      }
      attempt()
    })
  }

  /** Resolves when the client has taken what was written, and other clients have had their turn. */
  async ready(signal: AbortSignal, unsentBytes: number = this.unsentBytes): Promise<void> {
    this.charge(unsentBytes)
    try {
      await nextLoopIteration(nodeClock)
      if (this.#response.writableNeedDrain) await this.#drained(signal)
      if (this.#transport.flow.isBlocked) await orAborted(whenUnblocked(this.#transport), signal)
    } finally {
      this.charge(-unsentBytes)
    }
  }

  /** Returns a sink for one of several reads. `label` is sent whenever the text before was that of another. */
  share(label: string): Sink {
    this.#response.setMaxListeners(this.#response.getMaxListeners() + 1)
    const response = this.#response
    // Each read is charged only for its own part of the unsent text.
    let ownBytes = 0
    const write = (text: Buffer | string): void => {
      if (text.length === 0) return
      ownBytes = Math.min(ownBytes, this.unsentBytes) + text.length
      if (this.#label !== label) {
        this.#label = label
        this.write(this.#label)
      }
      this.write(text)
    }
    return {
      get unsentBytes() {
        return response.writableLength
      },
      write,
      send: async (text) => write(text),
      charge: (bytes) => this.charge(bytes),
      takeTurn: () => this.takeTurn(),
      schedule: (work) => this.schedule(work),
      ready: async (signal) => {
        await this.ready(signal, Math.min(ownBytes, this.unsentBytes))
        ownBytes = 0
      },
    }
  }

  #drained(signal: AbortSignal): Promise<void> {
    return untilAborted<void>(
      (resolve) => {
        this.#response.once('drain', resolve)
        return () => void this.#response.off('drain', resolve)
      },
      [signal],
    )
  }
}
