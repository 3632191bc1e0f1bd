/** Turns the input lines of `millrace write` into records. */
import { textAt } from '../../base/parsing/json-pointer.ts'
import type { NewRecord } from '../../client/records.ts'
import type { Store } from '../../client/store.ts'
import { SCHEMA_ID_HEADER } from '../../protocol/admin/schemas.ts'
import { InvalidRecordError, notBeforeHeader, parseRecord } from '../../protocol/record-json.ts'
import type { Header } from '../../protocol/segment/envelope.ts'
import { CommandError, Exit } from '../exit.ts'
import { readTime } from '../units.ts'
import { type Encode, jsonEncoder } from './framed-events.ts'
import type { KeySelector } from './keys.ts'

/** Whole numbers below this would be times before 1973, so they are probably seconds. */
const EPOCH_MS_MIN = 1e11

export interface CsvOptions {
  readonly delimiter?: string
  readonly keyColumn?: string
  readonly timeColumn?: string
  /** The columns that have numbers. */
  readonly numbers?: readonly string[]
}

export interface LineOptions extends CsvOptions {
  readonly csv?: boolean
  readonly records?: boolean
  readonly header?: readonly Header[]
  /** In milliseconds since 1970. */
  readonly notBefore?: number
  readonly encode?: boolean
  readonly message?: string
}

/** Throws a `CommandError` that names the line. It returns a promise only when it has to load a schema. */
export type ParseLine = (line: Buffer, number: number) => NewRecord | Promise<NewRecord>

export async function lineParser(
  store: Store,
  stream: string,
  options: LineOptions & { readonly selector: KeySelector | undefined },
): Promise<ParseLine> {
  const { selector, header = [], notBefore, message } = options
  const headers = notBefore === undefined ? header : [...header, notBeforeHeader(notBefore)]
  const latest = options.encode === true ? await jsonEncoder(store, stream, { message }) : undefined
  if (options.csv === true)
    return (line, number) =>
      encoded({ ...keyAndTimeOf(line, number, options), headers, value: line }, latest, number)
  if (options.records !== true)
    return (line, number) => {
      const key = selector === undefined ? null : selector.select(line)
      if (key === undefined) throw new CommandError(Exit.failed, `Line ${number} ${selector!.explain(line)}`)
      return encoded({ key, timestamp: -1, headers, value: line }, latest, number)
    }

  const encoders = new Map<number, Encode>()
  return (line, number) => {
    try {
      const { schemaId: id, ...parsed } = parseRecord(line, {
        nowMs: Date.now(),
        ignoresRawValue: latest !== undefined,
      })
      const record = { ...parsed, headers: [...parsed.headers, ...headers] }
      if (latest !== undefined || id === undefined) return encoded(record, latest, number)
      if (encoders.has(id)) return encoded(record, encoders.get(id), number)
      return jsonEncoder(store, stream, { id }).then(
        (encode) => {
          encoders.set(id, encode)
          return encoded(record, encode, number)
        },
        (cause: unknown) => Promise.reject(cannotEncode(number, cause)),
      )
    } catch (error) {
      if (!(error instanceof InvalidRecordError)) throw error
      throw new CommandError(Exit.failed, `Line ${number} ${error.message}`)
    }
  }
}

/** `row` is from `CsvRows`. */
function keyAndTimeOf(
  row: Buffer,
  number: number,
  { keyColumn, timeColumn }: CsvOptions,
): Pick<NewRecord, 'key' | 'timestamp'> {
  const fieldOf = (column: string): string => textAt(row, [column]) ?? ''
  const key = keyColumn === undefined ? null : fieldOf(keyColumn)
  if (key === '')
    throw new CommandError(
      Exit.failed,
      `Line ${number} has no key in the column ${JSON.stringify(keyColumn)}`,
    )
  if (timeColumn === undefined) return { key, timestamp: -1 }
  const time = fieldOf(timeColumn).trim()
  const timestamp = /^\d{1,15}$/.test(time) && Number(time) >= EPOCH_MS_MIN ? Number(time) : readTime(time)
  if (timestamp >= 0) return { key, timestamp }
  throw new CommandError(
    Exit.failed,
    `Line ${number} has ${JSON.stringify(time)} in the column ${JSON.stringify(timeColumn)}. ` +
      'Write a time as 2026-12-17T12:00:00Z, or in milliseconds. It cannot be before 1970',
  )
}

function encoded(record: NewRecord, encode: Encode | undefined, number: number): NewRecord {
  if (encode === undefined || record.value === null) return record
  try {
    // The new value begins with its id, and readers would prefer one in a header.
    const headers = record.headers.filter(({ key }) => key.toString() !== SCHEMA_ID_HEADER)
    return { ...record, headers, value: encode(record.value) as Buffer }
  } catch (cause) {
    throw cannotEncode(number, cause)
  }
}

function cannotEncode(number: number, cause: unknown): CommandError {
  return new CommandError(Exit.failed, `Cannot encode line ${number}: ${(cause as Error).message}`, { cause })
}
