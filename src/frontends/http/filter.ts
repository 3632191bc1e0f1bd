/** The parameters `match-*`, `eventFrom` and `eventUntil`, with which a read returns only some of the events that it scans. */
import { isUtf8 } from 'node:buffer'
import { dateOf } from '../../base/date.ts'
import { parsePointer, textAt } from '../../base/parsing/json-pointer.ts'
import { afterByteOrderMark } from '../../base/parsing/text.ts'
import { eventPeriodOf, isInPeriod, NO_EVENT_TIME } from '../../client/read/event-period.ts'
import type { EventRecord } from '../../client/records.ts'
import type { Decoded } from './decoding.ts'
import { type Schema, TEXT } from './openapi.ts'
import { msOfQuery } from './positions.ts'
import { HttpError } from './problems.ts'

/** `valueAt` recurses for each. */
const POINTER_TOKENS_MAX = 1000

export interface FilterQuery {
  readonly 'match-key'?: string
  readonly 'match-header'?: string
  readonly 'match-text'?: string
  readonly 'match-field'?: string
  readonly eventFrom?: string
  readonly eventUntil?: string
  readonly key?: string
  readonly keyless?: boolean
}

export const FILTER_QUERY: Readonly<Record<string, Schema>> = {
  'match-key': { ...TEXT, description: 'Only events with this key' },
  'match-header': { ...TEXT, description: 'Only events with a header, given as `NAME` or `NAME=VALUE`' },
  // The time of a search can grow with the product of both lengths.
  'match-text': {
    ...TEXT,
    maxLength: 250,
    description: 'Only events with this text in their value, key or headers, in any case',
  },
  'match-field': {
    ...TEXT,
    description: 'Only events with a string, number or boolean at a JSON pointer, as `/POINTER=VALUE`',
  },
  eventFrom: { ...TEXT, description: 'Only events with this event time or a later one' },
  eventUntil: { ...TEXT, description: 'Only events with an earlier event time' },
}

export const PROGRESS: Readonly<Record<string, Schema>> = {
  scanned: { type: 'integer', description: 'How many events this request has checked' },
  reached: { ...TEXT, description: 'The approximate time of the last of them' },
}

/** `decoded` is the event's result of `Decoder.decode`. */
type Condition = (record: EventRecord, decoded: Decoded | undefined) => boolean

export interface Filter {
  readonly matches: Condition
  readonly key: string | undefined
  /** The key of an event that stores none. */
  readonly keyOf: ((value: Uint8Array) => string | undefined) | undefined
  /** Whether it needs the decoded values of all events, whatever their size. */
  readonly searchesValues: boolean
}

/** Undefined without a condition. An event must meet all. */
export function filterOf(query: FilterQuery): Filter | undefined {
  const { 'match-key': key, 'match-header': header, 'match-text': text, 'match-field': field } = query
  const keyOf = query.key !== undefined ? fieldAt(query.key) : query.keyless === true ? () => key : undefined
  if (keyOf !== undefined && key === undefined)
    throw new HttpError(400, 'key and keyless need match-key. To read one key, pass match-key=KEY')
  const conditions = [
    key !== undefined && hasKey(key, keyOf),
    (query.eventFrom ?? query.eventUntil) !== undefined && hasEventTime(query),
    header !== undefined && hasHeader(header),
    text !== undefined && hasText(text),
    field !== undefined && hasField(field),
  ].filter((one) => one !== false)
  if (conditions.length === 0) return undefined
  const matches: Condition = (record, decoded) => conditions.every((one) => one(record, decoded))
  return { matches, key, keyOf, searchesValues: (text ?? field) !== undefined }
}

/** A malformed envelope may have had the key, so it is reported. */
function hasKey(text: string, keyOf: Filter['keyOf']): Condition {
  const bytes = Buffer.from(text)
  return ({ key, value, isMalformed }) =>
    isMalformed === true || (key?.equals(bytes) ?? (value !== null && keyOf?.(value) === text))
}

function hasEventTime({ eventFrom, eventUntil }: FilterQuery): Condition {
  const [start, end] = [eventFrom, eventUntil].map((text) =>
    text === undefined ? text : dateOf(msOfQuery(text)),
  )
  const period = eventPeriodOf({ eventTime: { start, end } })!
  return ({ timestamp, isMalformed }) => {
    if (isMalformed === true) return true
    if (timestamp === -1) throw new HttpError(422, `Cannot read an event: ${NO_EVENT_TIME}`, 'decode')
    return isInPeriod(period, timestamp)
  }
}

function hasHeader(text: string): Condition {
  const [name, wanted] = splitPair(text).map((part) => Buffer.from(part))
  return ({ headers }) =>
    headers.some(
      ({ key, value }) => key.equals(name!) && (wanted === undefined || value?.equals(wanted) === true),
    )
}

function hasText(text: string): Condition {
  const wanted = text.toLowerCase()
  const isIn = (part: Buffer | string | null): boolean =>
    part?.toString().toLowerCase().includes(wanted) === true
  return ({ key, value, headers }, decoded) =>
    isIn(decoded?.value ?? value) ||
    isIn(decoded?.key ?? key) ||
    headers.some((one) => isIn(one.key) || isIn(one.value))
}

function hasField(text: string): Condition {
  const [pointer, given] = splitPair(text)
  if (given === undefined) throw new HttpError(400, 'match-field must be /POINTER=VALUE, such as /country=DE')
  const [fieldOf, wanted] = [fieldAt(pointer!), given.replace(/^"(.*)"$/s, '$1')]
  return ({ value }, decoded) => {
    const json = decoded?.value
    return value !== null && fieldOf(json === undefined ? value : Buffer.from(json)) === wanted
  }
}

function fieldAt(pointer: string): (json: Uint8Array) => string | undefined {
  const tokens = parsePointer(pointer)
  if (tokens === undefined)
    throw new HttpError(
      400,
      `'${pointer.slice(0, 40)}' must be a JSON pointer, such as /customer. To read one key, pass match-key=KEY`,
    )
  if (tokens.length > POINTER_TOKENS_MAX)
    throw new HttpError(400, `'${pointer.slice(0, 40)}' must have at most ${POINTER_TOKENS_MAX} parts`)
  return (value) => (isUtf8(value) ? textAt(afterByteOrderMark(value as Buffer), tokens) : undefined)
}

function splitPair(text: string): string[] {
  const at = text.indexOf('=')
  return at < 0 ? [text] : [text.slice(0, at), text.slice(at + 1)]
}
