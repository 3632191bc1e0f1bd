/** Events in the bodies of requests and responses. */
import { isUtf8 } from 'node:buffer'
import type { FastifyRequest } from 'fastify'
import { parsePointer, textAt, whyNoTextAt } from '../../base/parsing/json-pointer.ts'
import { JsonWriter } from '../../base/parsing/json-writer.ts'
import { afterByteOrderMark, byteOrderMarkBytes, oneLineJson } from '../../base/parsing/text.ts'
import {
  type EventRecord,
  isPlain,
  needsMetadata,
  type NewRecord,
  recordStream,
} from '../../client/records.ts'
import type { StreamHandle } from '../../client/stream-handle.ts'
import { metadataUnsupported } from '../../client/events/event-metadata.ts'
import { EVENT_BYTES_MAX } from '../../protocol/limits.ts'
import {
  InvalidRecordError,
  malformedMembers,
  parseDelay,
  parseHeader,
  parseRecord,
  parseTime,
  writeMetadata,
} from '../../protocol/record-json.ts'
import { contextOf } from '../../client/store.ts'
import { QUEUE_LIMITS } from '../../protocol/admin/queues.ts'
import { headersBytesOf, METADATA_BYTES_MAX, notBeforeOf } from '../../protocol/segment/envelope.ts'
import { readBody, checkJson } from './bodies.ts'
import { VALUES_MAX } from './memory.ts'
import {
  arrayOf,
  BOOLEAN,
  EXPECTED,
  object,
  response,
  type Schema,
  type StreamParams,
  TEXT,
} from './openapi.ts'
import { HttpError } from './problems.ts'
import type { Router } from './rights.ts'
import { writtenScopedName } from '../../protocol/names.ts'

export const NDJSON = 'application/x-ndjson'

/** A batch is validated before any of it is stored, so all of it is in memory at once. */
const BODY_BYTES_MAX = 2 * EVENT_BYTES_MAX
const EVENTS_MAX = 100_000
/** An estimate of the JSON around an event's value, for the first size of a buffer. */
export const METADATA_BYTES_USUAL = 256

interface WriteQuery {
  readonly key?: string
  readonly header?: string | readonly string[]
  readonly time?: string
  readonly notBefore?: string
  readonly delayMs?: number
  readonly records?: boolean
  readonly encoding?: 'base64'
  readonly spread?: boolean
}

export const ENCODING: Schema = { type: 'string', enum: ['base64'] }

/** Parts of the schema of a route that takes events. `body` and `consumes` only document: `eventsOf` validates. */
export const WRITE_SCHEMA: {
  readonly headers: Readonly<Record<string, Schema>>
  readonly query: Readonly<Record<string, Schema>>
  readonly body: Schema
  readonly written: Schema
} = {
  headers: { 'millrace-key': { type: 'string', description: 'The key of all events, in UTF-8' } },
  query: {
    key: {
      type: 'string',
      pattern: '^(/.*)?$',
      // Each part takes a frame of the stack.
      maxLength: 2000,
      [EXPECTED]: 'a JSON pointer, such as /customer',
      description: 'A JSON pointer to the routing key in each event',
    },
    header: {
      type: ['array', 'string'],
      items: TEXT,
      description: 'A header of all events, as `NAME=VALUE`. Repeat it for more',
    },
    time: { ...TEXT, format: 'date-time', description: 'The time of all events. The default is now' },
    notBefore: {
      ...TEXT,
      format: 'date-time',
      description: 'Queues deliver the events no earlier than this',
    },
    delayMs: {
      type: 'integer',
      minimum: 0,
      maximum: QUEUE_LIMITS.delayMs,
      description: 'Sets `notBefore` to this many milliseconds from now',
    },
    records: {
      ...BOOLEAN,
      description:
        'Each event is an object as a read returns it: `key`, `headers`, `time`, `raw`, and one of `value`, `text`, `base64` and `deleted`. It may also have `notBefore` or `delayMs`',
    },
    encoding: { ...ENCODING, description: 'Each event is such an object, with its value in `base64`' },
    spread: { ...BOOLEAN, description: 'Spreads the events without a key over all segments, in no order' },
  },
  body: {
    content: {
      'application/json': { schema: { description: 'One event' } },
      [NDJSON]: { schema: { description: `One JSON event per line, up to ${EVENTS_MAX} of them` } },
      'application/octet-stream': { schema: { description: 'One event of any bytes' } },
    },
  },
  written: response('The events are durable', object({ written: { type: 'integer' } })),
}

/** Makes the routes of this plugin scope take bodies of any type, as bytes. */
export function acceptEvents(app: Router): void {
  app.removeAllContentTypeParsers()
  app.addContentTypeParser('*', async (request: FastifyRequest) => readBody(request))
  app.addHook('onRoute', (route) => {
    route.bodyLimit = BODY_BYTES_MAX
  })
}

/** Throws an `HttpError` if any event is invalid or lacks its key. */
export function eventsOf(
  request: FastifyRequest,
  query: WriteQuery = request.query as WriteQuery,
): readonly NewRecord[] {
  const { body } = request
  if (!Buffer.isBuffer(body)) throw new HttpError(400, 'The request has no body. Send an event, or NDJSON')
  const type = request.headers['content-type']?.split(';')[0]!.trim().toLowerCase() ?? ''
  const isBatch = /^application\/(x-)?(ndjson|jsonl|jsonlines)$/.test(type)
  const isJson = isBatch || query.key !== undefined || /[/+]json$/.test(type)
  const events: NewRecord[] = []
  let [metadataBytes, headers] = [0, 0]
  let subject = 'The query'
  try {
    const parse = parserOf(request, query, isJson)
    const add = (bytes: Buffer): void => {
      const event = parse(bytes, subject)
      const ownBytes = (event.key === null ? 0 : Buffer.byteLength(event.key)) + headersBytesOf(event.headers)
      if ((event.value?.length ?? 0) > EVENT_BYTES_MAX)
        throw tooLarge(`${subject} exceeds the limit of ${EVENT_BYTES_MAX} bytes for an event`)
      if (ownBytes > METADATA_BYTES_MAX)
        throw tooLarge(`${subject} exceeds the limit of ${METADATA_BYTES_MAX} bytes for a key and headers`)
      if (events.push(event) > EVENTS_MAX)
        throw tooLarge(`Nothing was stored. A batch has at most ${EVENTS_MAX} events`)
      // The request's own key and headers are stored with every event, so the size of the body does not bound them.
      metadataBytes += ownBytes
      headers += event.headers.length
      if (metadataBytes > BODY_BYTES_MAX || headers > VALUES_MAX)
        throw tooLarge(
          `Nothing was stored. A batch has at most ${VALUES_MAX} headers, and ${BODY_BYTES_MAX} bytes of keys and headers`,
        )
    }
    const bytes = isJson ? body.subarray(byteOrderMarkBytes(body)) : body
    subject = 'The body'
    if (!isBatch) add(bytes)
    else
      for (let start = 0, line = 1; start < bytes.length; line++) {
        const newline = bytes.indexOf(10, start)
        const end = newline < 0 ? bytes.length : newline
        const last = end > start && bytes[end - 1] === 13 ? end - 1 : end
        subject = `Nothing was stored. Line ${line}`
        if (last > start) add(bytes.subarray(start, last))
        start = end + 1
      }
  } catch (error) {
    throw error instanceof InvalidRecordError ? new HttpError(400, `${subject} ${error.message}`) : error
  }
  // The client copies the events into its batches.
  request.memory.holdBody(2 * (body.length + metadataBytes), events.length + headers)
  return events
}

function parserOf(
  request: FastifyRequest,
  query: WriteQuery,
  isJson: boolean,
): (bytes: Buffer, subject: string) => NewRecord {
  const { key: pointer, records, encoding, time, notBefore, delayMs, header = [] } = query
  const keyHeader = request.headers['millrace-key'] as string | undefined
  if (pointer !== undefined && keyHeader !== undefined)
    throw new HttpError(400, 'Give the routing key either as the header Millrace-Key or as ?key=, not both')
  const headers = [header].flat().map((text) => {
    const parsed = parseHeader(text)
    if (parsed === undefined)
      throw new HttpError(400, '?header= must be NAME=VALUE, such as ?header=source=web')
    return parsed
  })
  const nowMs = contextOf(request.session.store).host.clock.now()
  const delay = parseDelay(notBefore, delayMs, nowMs)
  if (delay !== undefined) headers.push(delay)
  if (records === true || encoding !== undefined) {
    if ((pointer ?? keyHeader ?? time) !== undefined)
      throw new HttpError(400, 'In a body of records, give "key" and "time" in each record')
    return (bytes) => {
      const record = parseRecord(bytes, { nowMs, contents: encoding && [encoding] })
      if (record.schemaId !== undefined)
        throw new InvalidRecordError('has a value to encode with "schemaId". Use `millrace write --records`')
      return headers.length === 0 ? record : { ...record, headers: [...record.headers, ...headers] }
    }
  }
  const timestamp = time === undefined ? -1 : parseTime(time)
  const key = keyHeader === undefined ? null : headerText(keyHeader)
  const tokens = pointer === undefined ? undefined : parsePointer(pointer)
  return (value, subject) => {
    // The caller refuses a larger value, which is not worth checking.
    const fits = value.length <= EVENT_BYTES_MAX
    if (fits && isJson && tokens === undefined) checkJson(value, subject)
    if (!fits || tokens === undefined) return { key, timestamp, headers, value }
    const json = afterByteOrderMark(value)
    const found = isUtf8(json) ? textAt(json, tokens) : undefined
    if (found !== undefined) return { key: found, timestamp, headers, value }
    checkJson(value, subject)
    throw new InvalidRecordError(whyNoTextAt(json, tokens))
  }
}

function tooLarge(message: string): HttpError {
  return new HttpError(413, message, 'event-too-large')
}

/** Parses the request's events, and passes them to `write`. If a plain stream refuses any of them, none is written. */
export async function writeEvents(
  request: FastifyRequest,
  write: (stream: StreamHandle<NewRecord>, events: readonly NewRecord[]) => Promise<void>,
): Promise<{ readonly written: number }> {
  const events = eventsOf(request)
  const { spread } = request.query as WriteQuery
  const params = request.params as StreamParams
  const isNeeded = events.some(needsMetadata)
  const stream = recordStream(request.session.store, writtenScopedName(params), {
    spreads: spread === true,
    // A stream token cannot create streams, and its holder must learn that this one is missing.
    mustExist: request.caller?.identity?.isStreamToken === true,
  })
  // The client refuses events one by one. It would store the others, or abort their transaction.
  if (
    isNeeded &&
    ('transaction' in params || !events.every(needsMetadata)) &&
    (await isPlain(stream, { creates: !('transaction' in params) }))
  )
    throw metadataUnsupported(stream.name)
  if (isNeeded) await stream.delayLimit.check(events.reduce((ms, one) => Math.max(ms, notBeforeOf(one)), 0))
  await write(stream, events)
  return { written: events.length }
}

/** Node decodes headers as Latin-1. */
export function headerText(value: string): string {
  const bytes = Buffer.from(value, 'latin1')
  return isUtf8(bytes) ? bytes.toString() : value
}

/** The members of an event in a response. */
export const EVENT_CONTENT: Readonly<Record<string, Schema>> = {
  value: { description: 'The event, if it is JSON' },
  base64: { type: 'string', description: 'The bytes of any other event' },
}

/** Writes the member of a JSON object that shows an event: `"value":...` or `"base64":"..."`. */
export function writeContent(json: JsonWriter, bytes: Buffer, encoding?: 'base64'): JsonWriter {
  const value = encoding === undefined ? oneLineJson(bytes) : undefined
  return value === undefined
    ? json.text('"base64":"').text(bytes.toString('base64')).text('"')
    : json.text('"value":').bytes(value)
}

const RAW = object(
  { key: TEXT, headers: arrayOf(object({ name: TEXT, value: { type: ['string', 'null'] } })) },
  ['key', 'headers'],
)

/** The members that `writeRecord` writes. All are optional. */
export const RECORD: Readonly<Record<string, Schema>> = {
  key: { ...TEXT, description: 'Only topics and streams with `metadata` store keys, headers and times' },
  headers: { type: 'object', additionalProperties: TEXT, description: 'Of a repeated name, the last value' },
  time: { ...TEXT, description: "The writer's time, in ISO 8601" },
  raw: { ...RAW, description: 'The key and the values of all headers in base64, if text cannot show them' },
  ...EVENT_CONTENT,
  deleted: { ...BOOLEAN, description: 'True for a tombstone, which has no value' },
  error: {
    ...object({ code: TEXT, detail: TEXT }),
    description: 'The envelope of this event is malformed. `base64` has its stored bytes',
  },
}

export interface Shape {
  /** Shows even JSON events as bytes. */
  readonly encoding?: 'base64' | undefined
  readonly eventBytesMax?: number | undefined
  /** Adds the size of the value. A value that is cut always has it. */
  readonly details?: boolean | undefined
}

/** Writes the members of a JSON object that show an event with its metadata. */
export function writeRecord(
  json: JsonWriter,
  record: EventRecord,
  { encoding, eventBytesMax = Infinity, details }: Shape = {},
): JsonWriter {
  const { value } = record
  const bytes = value?.length ?? 0
  const isCut = bytes > eventBytesMax
  const shown = isCut ? value!.subarray(0, eventBytesMax) : value
  if (shown === null) writeMetadata(json, record).text('"deleted":true')
  else if (record.isMalformed === true) json.text(malformedMembers(shown))
  else writeContent(writeMetadata(json, record), shown, isCut ? 'base64' : encoding)
  return isCut || details === true ? json.text(`,"bytes":${bytes}`) : json
}

/** Like `writeRecord`, for a response that is put together as text. */
export function recordMembers(record: EventRecord, shape?: Shape): string {
  return writeRecord(
    new JsonWriter((record.value?.length ?? 0) + METADATA_BYTES_USUAL),
    record,
    shape,
  ).toString()
}
