/** Converts between JSON lines and events that begin with a schema's id. */
import { withoutByteOrderMark } from '../../base/parsing/text.ts'
import { isMillraceError } from '../../client/errors.ts'
import type { Event } from '../../client/read/events.ts'
import { framed, idOf, payloadOf, SchemaCache } from '../../client/registry/schema-cache.ts'
import { contextOf, type Store } from '../../client/store.ts'
import { parseStreamName } from '../../client/metadata/stream-name.ts'
import type { Terminal } from '../terminal.ts'

/** An event as `millrace read` prints it. */
export interface ShownEvent extends Pick<Event<Uint8Array>, 'value' | 'pointer' | 'stream'> {
  /** Set if `value` was decoded to JSON. */
  readonly schemaId?: number
}

type Decode = (events: readonly ShownEvent[], signal: AbortSignal) => Promise<readonly ShownEvent[]>

function cacheOf(store: Store, stream: string): SchemaCache {
  return new SchemaCache(contextOf(store).controller, parseStreamName(stream))
}

/** Any binary event can look like a framed one, so an event that does not decode stays as it is. */
export function jsonDecoder(terminal: Terminal, store: Store, stream: string): Decode {
  let cache: SchemaCache | undefined
  let hasRegistry = true
  let hasWarned = false
  function decoded(event: ShownEvent): ShownEvent {
    const schemaId = idOf(event.value)
    const schema = schemaId === undefined ? undefined : cache?.get(schemaId)
    if (schema === undefined || schemaId === undefined) return event
    try {
      const value = Buffer.from(JSON.stringify(schema.toJson(payloadOf(event.value))))
      return { value, pointer: event.pointer, stream: event.stream, schemaId }
    } catch (error) {
      if (!hasWarned)
        terminal.note(
          `An event of the schema ${schemaId} is printed as it is stored: ${(error as Error).message}`,
        )
      hasWarned = true
      return event
    }
  }
  return async (events, signal) => {
    if (!hasRegistry || !events.some(({ value }) => idOf(value) !== undefined)) return events
    try {
      cache ??= cacheOf(store, stream)
      await cache.fetch(
        events.map(({ value }) => value),
        { signal },
      )
    } catch (error) {
      if (!isMillraceError(error)) throw error
      hasRegistry = false
      if (error.code !== 'unsupported')
        terminal.note(`Printing events without decoding them: ${error.message}`)
    }
    return events.map(decoded)
  }
}

/** Encodes with the latest version. The function throws if a line is not JSON or does not fit. */
export async function jsonEncoder(
  store: Store,
  stream: string,
  message: string | undefined,
): Promise<(line: Buffer) => Uint8Array> {
  const { id, schemaType } = await store.schemas(stream).show()
  const schema = await cacheOf(store, stream).load(id, {})
  return (line) => {
    if (schemaType !== 'JSON') {
      const value: unknown = JSON.parse(withoutByteOrderMark(line.toString()), keepDigits)
      return framed(id, schema.encode(value, { message }))
    }
    // Parsing and printing the line would round large integers.
    schema.decode(line)
    return framed(id, line)
  }
}

/** Avro and Protobuf accept a 64-bit integer as a string, which is also how `millrace read` prints it. */
function keepDigits(_name: string, value: unknown, context?: { readonly source?: string }): unknown {
  const isRounded = typeof value === 'number' && !Number.isSafeInteger(value)
  return isRounded && /^-?\d{1,20}$/.test(context?.source ?? '') ? context?.source : value
}
