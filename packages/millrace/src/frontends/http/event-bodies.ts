/** Events in the bodies of requests and responses. */
import { isUtf8 } from 'node:buffer'
import type { FastifyRequest } from 'fastify'
import { parsePointer, textAt } from '../../base/parsing/json-pointer.ts'
import { byteOrderMarkBytes, oneLineJson } from '../../base/parsing/text.ts'
import type { StreamOptions } from '../../client/stream.ts'
import type { Codec } from '../../client/values.ts'
import { EVENT_BYTES_MAX } from '../../client/write/event-queue.ts'
import { parseJson, readBody, checkJson } from './bodies.ts'
import { EXPECTED, object, response, type Schema } from './openapi.ts'
import { HttpError } from './problems.ts'
import type { Router } from './rights.ts'

export const NDJSON = 'application/x-ndjson'

/** A batch is validated before any of it is stored, so all of it is in memory at once. */
const BODY_BYTES_MAX = 2 * EVENT_BYTES_MAX
const EVENTS_MAX = 100_000

export interface RawEvent {
  readonly bytes: Buffer
  readonly key: string | undefined
}

const codec: Codec<RawEvent> = {
  encode: ({ bytes }) => bytes,
  decode: (bytes) => ({ bytes: bytes as Buffer, key: undefined }),
}
type RawOptions = StreamOptions<RawEvent> & { readonly codec: Codec<RawEvent> }
const KEYED: RawOptions = { key: ({ key }) => key ?? '', codec }
const KEYLESS: RawOptions = { key: null, codec }

/** The options of a stream handle that writes the result of `eventsOf`. */
export function optionsFor(events: readonly RawEvent[]): RawOptions {
  return events.some(({ key }) => key !== undefined) ? KEYED : KEYLESS
}

export const ENCODING: Schema = { type: 'string', enum: ['base64'] }

/** Parts of the schema of a route that takes events. `body` and `consumes` only document: `eventsOf` validates. */
export const WRITE_SCHEMA: {
  readonly headers: Readonly<Record<string, Schema>>
  readonly query: Readonly<Record<string, Schema>>
  readonly body: Schema
  readonly written: Schema
} = {
  headers: { 'millrace-key': { type: 'string', description: 'The routing key of all events, in UTF-8' } },
  query: {
    key: {
      type: 'string',
      pattern: '^(/.*)?$',
      [EXPECTED]: 'a JSON pointer, such as /customer',
      description: 'A JSON pointer to the routing key in each event',
    },
    encoding: {
      ...ENCODING,
      description: 'Each event is `{ "base64": ..., "key": ... }`, so a batch can have any bytes and keys',
    },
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
export function eventsOf(request: FastifyRequest): readonly RawEvent[] {
  const { body } = request
  if (!Buffer.isBuffer(body)) throw new HttpError(400, 'The request has no body. Send an event, or NDJSON')
  const events = eventsIn(body, request)
  // The client copies the events into its batches.
  request.memory.holdBody(2 * body.length, events.length)
  return events
}

function eventsIn(body: Buffer, { headers, query }: FastifyRequest): readonly RawEvent[] {
  const { key: pointer, encoding } = query as { readonly key?: string; readonly encoding?: string }
  const header = headers['millrace-key'] as string | undefined
  if (pointer !== undefined && header !== undefined)
    throw new HttpError(400, 'Give the routing key either as the header Millrace-Key or as ?key=, not both')
  if (encoding !== undefined && (pointer ?? header) !== undefined)
    throw new HttpError(400, 'With ?encoding=base64, give the routing key in each event, as "key"')
  const tokens = pointer === undefined ? undefined : parsePointer(pointer)
  const key = header === undefined ? undefined : headerText(header)
  const type = headers['content-type']?.split(';')[0]!.trim().toLowerCase() ?? ''
  const isBatch = /^application\/(x-)?(ndjson|jsonl|jsonlines)$/.test(type)
  const isJson = isBatch || tokens !== undefined || /[/+]json$/.test(type)
  const keyIn = (json: string): ReturnType<typeof textAt> => textAt(json, tokens!)
  const eventOf = (bytes: Buffer, subject: string): RawEvent => {
    const decoded = encoding === undefined ? undefined : decodeEvent(bytes, subject)
    if ((decoded?.bytes ?? bytes).length > EVENT_BYTES_MAX)
      throw new HttpError(
        413,
        `${subject} exceeds the limit of ${EVENT_BYTES_MAX} bytes for an event`,
        'event-too-large',
      )
    if (decoded !== undefined) return decoded
    if (isJson && tokens === undefined) checkJson(bytes, subject)
    if (tokens === undefined) return { bytes, key }
    const found = parseJson(bytes, subject, keyIn)
    if ('problem' in found) throw new HttpError(400, `${subject} ${found.problem}`)
    return { bytes, key: found.text }
  }
  const bytes = isJson ? body.subarray(byteOrderMarkBytes(body)) : body
  if (!isBatch) return [eventOf(bytes, 'The body')]
  const events: RawEvent[] = []
  for (let start = 0, line = 1; start < bytes.length; line++) {
    const newline = bytes.indexOf(10, start)
    const end = newline < 0 ? bytes.length : newline
    const last = end > start && bytes[end - 1] === 13 ? end - 1 : end
    if (last > start) events.push(eventOf(bytes.subarray(start, last), `Nothing was stored. Line ${line}`))
    if (events.length > EVENTS_MAX)
      throw new HttpError(
        413,
        `Nothing was stored. A batch has at most ${EVENTS_MAX} events`,
        'event-too-large',
      )
    start = end + 1
  }
  return events
}

function decodeEvent(json: Buffer, subject: string): RawEvent {
  const { base64, key } = (parseJson(json, subject) ?? {}) as Readonly<Record<string, unknown>>
  const bytes = Buffer.from(typeof base64 === 'string' ? base64 : '', 'base64')
  // Node skips invalid characters instead of failing.
  if (bytes.toString('base64') === base64 && (key === undefined || typeof key === 'string'))
    return { bytes, key }
  throw new HttpError(400, `${subject} must be an object with "base64" (padded) and an optional string "key"`)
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

/** The member of a JSON object that shows an event: `"value":...` or `"base64":"..."`. */
export function contentOf(bytes: Buffer, encoding?: 'base64'): string {
  const json = encoding === undefined && isUtf8(bytes) ? oneLineJson(bytes) : undefined
  return json === undefined ? `"base64":"${bytes.toString('base64')}"` : `"value":${json}`
}
