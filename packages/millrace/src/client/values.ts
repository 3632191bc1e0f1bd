/** Turns a program's values into the bytes of events, and back. */
import { encodeFailed, eventTooLarge, invalidArgument, type MillraceError } from './errors.ts'
import { EVENT_BYTES_MAX } from './write/event-queue.ts'
import { checkBy, type StandardSchemaV1 } from './schema.ts'

/** Any value that JSON can represent. */
export type Json = null | boolean | number | string | readonly Json[] | { readonly [name: string]: Json }

/** `T`, with `never` in place of everything that JSON would lose or change, such as a `Date`. */
export type JsonOf<T> = 0 extends 1 & T
  ? T
  : T extends Json
    ? T
    : T extends bigint | symbol | undefined | ((...args: never) => unknown)
      ? never
      : T extends readonly unknown[]
        ? { [K in keyof T]: JsonOf<T[K]> }
        : { [K in keyof T]: JsonOf<Exclude<T[K], undefined>> | Extract<T[K], undefined> }

/** What the options of a stream must have if JSON would not give its values back. */
export type FormOf<T> = [T] extends [JsonOf<T>]
  ? unknown
  :
      | { readonly schema: StandardSchemaV1<unknown, T> }
      | { readonly codec: Codec<T> }
      | { readonly 'JSON would not give these values back: the stream needs a schema or a codec': never }

/** Encodes values in another format than JSON. If a function throws, that becomes an `encode` or `decode` error. */
export interface Codec<T> {
  encode(value: T): Uint8Array
  /** The bytes never change, so the value may refer to them. */
  decode(bytes: Uint8Array): T
}

/** Text becomes UTF-8 only when it is copied into the write queue, which saves a copy. */
export type Encoded = string | Uint8Array

export interface ValueForm<T> {
  /** Returns the value to write: the schema's output, if there is a schema. Throws `invalid-value`. */
  check(value: T): T
  /** Throws `encode` or `event-too-large`, and `invalid-argument` if the schema would not give the value back. */
  encode(value: T): Encoded
  /** Decodes the value between two positions of a batch. Throws any error of JSON, codec or schema. */
  decode(data: Buffer, start: number, end: number): T
}

export interface FormOptions<T> {
  readonly codec?: Codec<T> | undefined
  readonly schema?: StandardSchemaV1<unknown, T> | undefined
}

/**
 * Uses JSON unless there is a codec. A schema checks values before they are encoded and after they are decoded. Each value is read back
 * before it is written: a schema may refuse or change its own output, and that of some values only.
 */
export function valueForm<T>(stream: string, { codec, schema }: FormOptions<T>): ValueForm<T> {
  const form = codec === undefined ? jsonForm<T>(stream) : codecForm(stream, codec)
  if (schema === undefined) return form
  const check = checkBy(stream, schema)
  const decode = (data: Buffer, start: number, end: number): T => check(form.decode(data, start, end))
  const encode = (output: T): Encoded => {
    const given = form.encode(output)
    // Copies, since a codec may use its buffer again, or decrypt in place.
    const encoded = typeof given === 'string' ? given : Buffer.from(given)
    const bytes = Buffer.from(encoded)
    const decoded = readBack(stream, form, bytes)
    try {
      const read = check(decoded)
      // A codec that encrypts never gives the same bytes twice, so that they tell nothing.
      if (!isSame(encoded, form.encode(read)) && isSame(encoded, form.encode(output)))
        throw new Error('reading would change the value again')
    } catch (error) {
      throw unstableSchema(stream, error, { isJson: codec === undefined })
    }
    return encoded
  }
  return { check, encode, decode }
}

function readBack<T>(stream: string, form: ValueForm<T>, bytes: Buffer): T {
  try {
    return form.decode(bytes, 0, bytes.length)
  } catch (error) {
    throw encodeFailed(stream, `the codec cannot decode what it has encoded: ${reasonOf(error)}`, error)
  }
}

function reasonOf(error: unknown): string {
  return error instanceof Error ? error.message : String(error)
}

function isSame(one: Encoded, other: Encoded): boolean {
  return typeof one === 'string' || typeof other === 'string'
    ? one === other
    : Buffer.compare(one, other) === 0
}

function unstableSchema(stream: string, cause: unknown, { isJson }: { isJson: boolean }): MillraceError {
  return invalidArgument(
    `The schema of ${stream} does not accept its own output, which is what the stream stores: ${reasonOf(cause)}. ` +
      'Give the stream a schema that leaves values as they are, and transform them before writing or after reading' +
      (isJson ? '. JSON turns a Date into text, so its schema has to take that, too' : ''),
    cause,
  )
}

function jsonForm<T>(stream: string): ValueForm<T> {
  return {
    check: (value) => value,
    encode(value) {
      let text: string | undefined
      try {
        text = JSON.stringify(value)
      } catch (error) {
        throw encodeFailed(stream, reasonOf(error), error)
      }
      if (text === undefined) throw encodeFailed(stream, `JSON cannot represent ${typeof value}`)
      if (text === '{}' && value instanceof Promise)
        throw encodeFailed(stream, 'it is a promise. Await it first')
      // A character takes at most three bytes, so only a long text has to be measured.
      if (text.length * 3 > EVENT_BYTES_MAX) checkLength(stream, Buffer.byteLength(text))
      return text
    },
    decode: (data, start, end) => JSON.parse(data.toString('utf8', start, end)) as T,
  }
}

function codecForm<T>(stream: string, codec: Codec<T>): ValueForm<T> {
  return {
    check: (value) => value,
    encode(value) {
      let bytes: unknown
      try {
        bytes = codec.encode(value)
      } catch (error) {
        throw encodeFailed(stream, reasonOf(error), error)
      }
      if (!(bytes instanceof Uint8Array)) throw encodeFailed(stream, 'the codec did not return a Uint8Array')
      checkLength(stream, bytes.length)
      return bytes
    },
    decode(data, start, end) {
      const value = codec.decode(data.subarray(start, end))
      if (!(value instanceof Promise)) return value
      // Nobody else will hear of its rejection.
      value.catch(() => undefined)
      throw invalidArgument(`The codec of ${stream} must return a value, not a promise`)
    },
  }
}

function checkLength(stream: string, bytes: number): void {
  if (bytes > EVENT_BYTES_MAX) throw eventTooLarge(stream, bytes)
}
