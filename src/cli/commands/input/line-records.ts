/** Turns the lines and rows of `millrace write` into records. */
import type { NewRecord } from '../../../client/records.ts'
import type { Store } from '../../../client/store.ts'
import { SCHEMA_ID_HEADER } from '../../../protocol/admin/schemas.ts'
import { EVENT_BYTES_MAX } from '../../../protocol/limits.ts'
import { InvalidRecordError, notBeforeHeader, parseRecord } from '../../../protocol/record-json.ts'
import { type Header, headersBytesOf, METADATA_BYTES_MAX } from '../../../protocol/segment/envelope.ts'
import { CommandError, Exit } from '../../exit.ts'
import { type Encode, jsonEncoder } from '../framed-events.ts'
import type { KeySelector } from '../keys.ts'
import type { CsvRecord } from './csv-rows.ts'
import { badLine } from './problems.ts'
import type { ImportedTimes } from './times.ts'

export interface LineOptions {
  readonly records?: boolean
  readonly header?: readonly Header[]
  /** In milliseconds since 1970. */
  readonly notBefore?: number
  readonly encode?: boolean
  readonly message?: string
}

/** Each method throws a `CommandError` that names the line. */
export interface LineParser {
  /** It returns a promise only when it has to load a schema. */
  ofLine(line: Buffer, number: number): NewRecord | Promise<NewRecord>
  ofRow(row: CsvRecord, number: number): NewRecord
}

interface Parts {
  /** Only for schemas. */
  readonly store: () => Store
  readonly stream: string
  readonly selector: KeySelector | undefined
  readonly times: ImportedTimes
}

export async function lineParser(
  options: LineOptions,
  { store, stream, selector, times }: Parts,
): Promise<LineParser> {
  const { header = [], notBefore, message } = options
  const headers = notBefore === undefined ? header : [...header, notBeforeHeader(notBefore)]
  const latest = options.encode === true ? await jsonEncoder(store(), stream, { message }) : undefined
  const ofRow: LineParser['ofRow'] = ({ key, timestamp, value }, number) =>
    finished({ key, timestamp, headers, value }, latest, number)
  const ofValue: LineParser['ofLine'] = (line, number) => {
    const key = selector === undefined ? null : selector.select(line)
    if (key === undefined) throw badLine(number, selector!.explain(line) + jsonAdvice(line))
    return ofRow({ key, timestamp: -1, value: line }, number)
  }
  const encoders = new Map<number, Encode>()
  const ofRecord: LineParser['ofLine'] = (line, number) => {
    try {
      const { schemaId: id, ...parsed } = parseRecord(line, {
        nowMs: Date.now(),
        ignoresRawValue: latest !== undefined,
        readTime: (text) => times.readIso(text, number),
      })
      const record = { ...parsed, headers: [...parsed.headers, ...headers] }
      if (latest !== undefined || id === undefined) return finished(record, latest, number)
      if (encoders.has(id)) return finished(record, encoders.get(id), number)
      return jsonEncoder(store(), stream, { id }).then(
        (encode) => {
          encoders.set(id, encode)
          return finished(record, encode, number)
        },
        (cause: unknown) => Promise.reject(cannotEncode(number, cause)),
      )
    } catch (error) {
      throw error instanceof InvalidRecordError ? badLine(number, error.message + jsonAdvice(line)) : error
    }
  }
  return { ofRow, ofLine: options.records === true ? ofRecord : ofValue }
}

/** For a file that is one document, and not one on each line. */
function jsonAdvice(line: Buffer): string {
  const start = line.toString('latin1', 0, 20).trimStart()
  if (/^\[\s*(\{|$)/.test(start)) return ". If the input is a JSON array, pass it through `jq -c '.[]'`"
  const isBegun = start.trimEnd() === '{'
  return isBegun ? '. If the input is indented JSON, pass it through `jq -c .`' : ''
}

function finished(record: NewRecord, encode: Encode | undefined, number: number): NewRecord {
  const done = encode === undefined || record.value === null ? record : encoded(record, encode, number)
  const bytes = done.value?.length ?? 0
  if (bytes > EVENT_BYTES_MAX)
    throw badLine(number, `gives an event of ${bytes} bytes, and the limit is ${EVENT_BYTES_MAX}`)
  const metadataBytes = Buffer.byteLength(done.key ?? '') + headersBytesOf(done.headers)
  if (metadataBytes > METADATA_BYTES_MAX)
    throw badLine(
      number,
      `has a key and headers of ${metadataBytes} bytes, and the limit is ${METADATA_BYTES_MAX}`,
    )
  return done
}

function encoded(record: NewRecord, encode: Encode, number: number): NewRecord {
  try {
    // The new value begins with its id, and readers would prefer one in a header.
    const headers = record.headers.filter(({ key }) => key.toString() !== SCHEMA_ID_HEADER)
    return { ...record, headers, value: encode(record.value!) as Buffer }
  } catch (cause) {
    throw cannotEncode(number, cause, jsonAdvice(record.value!))
  }
}

function cannotEncode(number: number, cause: unknown, advice = ''): CommandError {
  return new CommandError(Exit.failed, `Cannot encode line ${number}: ${(cause as Error).message}${advice}`, {
    cause,
  })
}
