/** An event with its key, headers and time as a JSON object. HTTP and the command line show and accept this one shape. */
import { isUtf8 } from 'node:buffer'
import { dateOf } from '../base/date.ts'
import { readTime } from '../base/parsing/time.ts'
import { membersOf } from '../base/parsing/json-scan.ts'
import { JsonWriter } from '../base/parsing/json-writer.ts'
import { afterByteOrderMark } from '../base/parsing/text.ts'
import { delayText, NOT_BEFORE_HEADER, QUEUE_LIMITS } from './admin/queues.ts'
import { murmur3OfText } from './murmur3.ts'
import { type Envelope, type Header, METADATA_BYTES_MAX } from './segment/envelope.ts'

const CONTENTS = ['value', 'text', 'base64']
const WRITABLE = [...CONTENTS, 'key', 'headers', 'time', 'notBefore', 'delayMs', 'deleted', 'raw']
/** Reads add these. They are accepted, so that a line can be written as it was read. */
const ADDED = [
  'position',
  'pointer',
  'stream',
  'offset',
  'arrivedAt',
  'bytes',
  'decoded',
  'decodedKey',
  'schemaId',
  'compacted',
  'error',
]
const MEMBERS = [...WRITABLE, ...ADDED]
const RAW_MEMBERS = ['key', 'headers', 'value', 'digest']
/** JSON takes up to six characters for a byte. The limit bounds the memory for parsing. */
const METADATA_LENGTH_MAX = 8 * METADATA_BYTES_MAX
const QUOTE = 34
const LAST_DIGIT = 57
/** The search for a repeated name compares each header with all earlier ones. */
const COMPARED_HEADERS_MAX = 32

/** The message continues a sentence about the record, such as "Line 3". */
export class InvalidRecordError extends Error {}

type Members = ReadonlyMap<string, Buffer>

/** The events of a batch often have the same time, and formatting one costs as much as the rest of its line. */
let lastTime = { timestamp: -1, member: Buffer.alloc(0) }

/**
 * Writes the members `key`, `headers`, `time` and `raw`, each followed by a comma. Those that say nothing are omitted.
 * Pass `shownValue`, the JSON of the member `value`, if it differs from the stored bytes. `raw` then has those too.
 */
export function writeMetadata(
  json: JsonWriter,
  { key, headers, timestamp, value }: Envelope,
  shownValue?: string,
): JsonWriter {
  let raw: object | undefined
  if (key !== null) {
    if (!json.text('"key":').string(key)) raw = { key: key.toString('base64') }
    json.text(',')
  }
  if (headers.length > 0) {
    if (!writeHeaderTexts(json.text('"headers":'), headers))
      raw = {
        ...raw,
        headers: headers.map((one) => ({
          name: one.key.toString(),
          value: one.value?.toString('base64') ?? null,
        })),
      }
    json.text(',')
  }
  if (timestamp !== lastTime.timestamp) {
    const time = timestamp === -1 ? null : dateOf(timestamp).toJSON()
    lastTime = { timestamp, member: Buffer.from(time === null ? '' : `"time":"${time}",`) }
  }
  json.bytes(lastTime.member)
  if (shownValue !== undefined)
    raw = { ...raw, value: value!.toString('base64'), digest: digestOf(shownValue) }
  return raw === undefined ? json : json.text(`"raw":${JSON.stringify(raw)},`)
}

/** Like `writeMetadata`, for a line that is put together as text. */
export function metadataMembers(record: Envelope, shownValue?: string): string {
  return writeMetadata(new JsonWriter(), record, shownValue).toString()
}

/** Returns whether the object shows the list exactly. */
function writeHeaderTexts(json: JsonWriter, headers: readonly Header[]): boolean {
  const start = json.length
  let isExact = headers.length <= COMPARED_HEADERS_MAX
  for (let nth = 0; isExact && nth < headers.length; nth++) {
    const { key, value } = headers[nth]!
    isExact =
      value !== null &&
      keepsItsPlace(headers, nth) &&
      json.text(nth === 0 ? '{' : ',').string(key) &&
      json.text(':').string(value)
  }
  json.text('}')
  if (isExact) return true
  json.length = start
  const texts = textsOf(headers)
  json.text(JSON.stringify(texts))
  const names = Object.keys(texts)
  return headers.every((one, nth) => one.key.toString() === names[nth] && one.value && isUtf8(one.value))
}

/** An object has no repeated names, and puts numeric names first. */
function keepsItsPlace(headers: readonly Header[], nth: number): boolean {
  const { key } = headers[nth]!
  for (let earlier = 0; earlier < nth; earlier++) {
    const other = headers[earlier]!.key
    if (other.length === key.length && other[0] === key[0] && other.equals(key)) return false
  }
  return key.length > 0 && key[0]! > LAST_DIGIT
}

/** The members of an event whose envelope is malformed. */
export function malformedMembers(stored: Buffer): string {
  const error = {
    code: 'decode',
    detail: 'The envelope of this event is malformed. `base64` has its stored bytes',
  }
  return `"error":${JSON.stringify(error)},"base64":"${stored.toString('base64')}"`
}

/** Returns milliseconds, or NaN. */
type ReadTime = (text: string) => number

interface ParseOptions {
  /** The time from which `delayMs` counts. */
  readonly nowMs: number
  /** The members that may hold the value. */
  readonly contents?: readonly string[] | undefined
  /** For a caller that encodes every value again. */
  readonly ignoresRawValue?: boolean
  /** For a caller that knows the zone of times without one. */
  readonly readTime?: ReadTime
}

export interface ParsedRecord extends Envelope {
  /** Set if the value is JSON that still has to be encoded with this schema. */
  readonly schemaId: number | undefined
}

/**
 * `value` is taken as it is spelled, so numbers keep their digits. `raw` applies only to what has not been edited since
 * it was read. Throws `InvalidRecordError`.
 */
export function parseRecord(
  json: Buffer,
  { nowMs, contents = CONTENTS, ignoresRawValue = false, readTime: read }: ParseOptions,
): ParsedRecord {
  if (!isUtf8(json)) refuse('is not valid UTF-8')
  const members = objectOf(afterByteOrderMark(json), MEMBERS, WRITABLE) ?? refuse('is not a JSON object')
  if (members.has('error')) refuse('has "error", so it is not an event that could be read')
  const raw = members.has('raw')
    ? (objectOf(members.get('raw')!, RAW_MEMBERS, RAW_MEMBERS) ?? expected('raw', 'an object'))
    : undefined
  const given = contentOf(members, contents)
  const isUnedited =
    !ignoresRawValue &&
    given !== null &&
    raw?.has('value') &&
    parsed(raw, 'digest') === digestOf(given.toString())
  const schemaId = isUnedited || !members.has('value') ? undefined : parsed(members, 'schemaId')
  if (schemaId !== undefined && !Number.isSafeInteger(schemaId)) expected('schemaId', 'an integer')
  const time = parsed(members, 'time')
  const delay = parseDelay(parsed(members, 'notBefore'), parsed(members, 'delayMs'), nowMs)
  const headers = headersOf(parsed(members, 'headers'), parsed(raw, 'headers'))
  return {
    key: keyOf(parsed(members, 'key'), parsed(raw, 'key')),
    timestamp: time === undefined ? -1 : parseTime(time, 'time', read),
    headers: delay === undefined ? headers : [...headers, delay],
    value: isUnedited ? fromBase64(stringOf(raw!.get('value')!), 'raw.value') : given,
    schemaId: schemaId as number | undefined,
  }
}

/** Returns milliseconds. Throws `InvalidRecordError`. */
export function parseTime(time: unknown, member = 'time', read: ReadTime = readTime): number {
  const ms = typeof time === 'string' ? read(time) : NaN
  return Number.isInteger(ms)
    ? ms
    : expected(member, 'a day that exists, alone or with a time and a zone, such as 2026-12-17T12:00:00Z')
}

/** The header of a delay that a client has asked for. */
export interface DelayHeader extends Header {
  /** See `delayText`. */
  readonly delay: string
}

/** Undefined if neither is given. Throws `InvalidRecordError`. */
export function parseDelay(notBefore: unknown, delayMs: unknown, nowMs: number): DelayHeader | undefined {
  if (delayMs === undefined) {
    if (notBefore === undefined) return undefined
    const ms = parseTime(notBefore, 'notBefore')
    return { ...notBeforeHeader(ms), delay: delayText({ notBefore: ms }) }
  }
  if (notBefore !== undefined) refuse('has both "delayMs" and "notBefore". Give only one')
  if (typeof delayMs !== 'number' || delayMs < 0 || delayMs > QUEUE_LIMITS.delayMs)
    return expected('delayMs', `a number from 0 to ${QUEUE_LIMITS.delayMs}`)
  return { ...notBeforeHeader(Math.ceil(nowMs + delayMs)), delay: delayText({ delayMs }) }
}

/** Queues obey the last such header of an event. */
export function notBeforeHeader(ms: number): Header {
  return { key: Buffer.from(NOT_BEFORE_HEADER), value: Buffer.from(`${Math.max(0, ms)}`) }
}

/** Parses `NAME=VALUE`. Undefined for other text. */
export function parseHeader(text: string): Header | undefined {
  const at = text.indexOf('=')
  return at < 1 ? undefined : { key: Buffer.from(text.slice(0, at)), value: Buffer.from(text.slice(at + 1)) }
}

function objectOf(json: Buffer, known: readonly string[], advised: readonly string[]): Members | undefined {
  const members = new Map<string, Buffer>()
  const isObject = membersOf(json, (name, value) => {
    if (!known.includes(name))
      refuse(`has the unknown member ${JSON.stringify(name.slice(0, 40))}. Use ${advised.join(', ')}`)
    if (members.has(name)) refuse(`has "${name}" twice`)
    members.set(name, value)
  })
  return isObject ? members : undefined
}

/** Null counts as absent, because jq gives it for a member that is missing. */
function parsed(members: Members | undefined, name: string): unknown {
  const json = members?.get(name)
  if (json === undefined) return undefined
  if (json.length > METADATA_LENGTH_MAX)
    refuse(`exceeds the limit of ${METADATA_BYTES_MAX} bytes for metadata`)
  return JSON.parse(json.toString()) ?? undefined
}

/** Other JSON is not parsed, because it may have millions of values. */
function stringOf(json: Buffer): string | undefined {
  return json[0] === QUOTE ? (JSON.parse(json.toString()) as string) : undefined
}

function contentOf(members: Members, allowed: readonly string[]): Buffer | null {
  const deleted = parsed(members, 'deleted') ?? false
  if (typeof deleted !== 'boolean') expected('deleted', 'a boolean')
  const [name, other] = CONTENTS.filter((one) => members.has(one))
  if (deleted && name === undefined) return null
  if (deleted || other !== undefined || !allowed.includes(name!))
    refuse(`must have exactly one of "${allowed.join('", "')}" and "deleted": true`)
  const json = members.get(name!)!
  if (name === 'value') return json
  if (name === 'text') return fromText(stringOf(json), name)
  const bytes = fromBase64(stringOf(json), 'base64')
  if ((parsed(members, 'bytes') ?? bytes.length) !== bytes.length)
    refuse('has only a part of its value. Read it without eventBytesMax')
  return bytes
}

function keyOf(text: unknown, base64: unknown): Buffer | null {
  const exact = base64 === undefined ? null : fromBase64(base64, 'raw.key')
  return text === undefined || text === exact?.toString() ? exact : fromText(text, 'key')
}

function headersOf(texts: unknown, list: unknown = []): readonly Header[] {
  if (!Array.isArray(list)) expected('raw.headers', 'an array')
  const exact = list.map((one: { name?: unknown; value?: unknown } | null) => ({
    key: fromText(one?.name, 'raw.headers[].name'),
    value: one!.value === null ? null : fromBase64(one!.value, 'raw.headers[].value'),
  }))
  if (texts === undefined) return exact
  if (typeof texts !== 'object' || Array.isArray(texts)) expected('headers', 'an object of strings')
  const [given, shown] = [new Map<string, unknown>(Object.entries(texts!)), textsOf(exact)]
  const headers: Header[] = exact.filter(({ key }) => given.get(key.toString()) === shown[key.toString()])
  for (const [name, text] of given)
    if (text !== shown[name])
      headers.push({ key: fromText(name, 'headers'), value: fromText(text, `headers.${name.slice(0, 40)}`) })
  return headers
}

/** As `Event.headers` shows them. */
function textsOf(headers: readonly Header[]): Readonly<Record<string, string>> {
  const texts = Object.create(null) as Record<string, string>
  for (const { key, value } of headers) texts[key.toString()] = value?.toString() ?? ''
  return texts
}

function fromText(text: unknown, member: string): Buffer {
  const isValid = typeof text === 'string' && !/\p{Surrogate}/u.test(text)
  return isValid ? Buffer.from(text) : expected(member, 'a string of valid Unicode')
}

function fromBase64(text: unknown, member: string): Buffer {
  const bytes = Buffer.from(typeof text === 'string' ? text : '', 'base64')
  // Node skips invalid characters instead of failing.
  return bytes.toString('base64') === text ? bytes : expected(member, 'padded base64')
}

/** Reveals an edit without the schema that the value was decoded with, which the destination may lack. */
function digestOf(json: string): string {
  const { firstHigh, firstLow } = murmur3OfText(json, 0)
  return [firstHigh, firstLow].map((half) => (half >>> 0).toString(16).padStart(8, '0')).join('')
}

function expected(member: string, what: string): never {
  refuse(`has an invalid "${member}". It must be ${what}`)
}

function refuse(problem: string): never {
  throw new InvalidRecordError(problem)
}
