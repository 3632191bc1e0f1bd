/** `?decode=true`: shows events that name a registered schema as JSON. */
import { LruCache } from '../../base/collections/lru.ts'
import { idOf, payloadOf } from '../../client/registry/schema-cache.ts'
import type { SchemaDetails } from '../../protocol/controller/registry.ts'
import { ControllerError } from '../../protocol/controller/service.ts'
import type { KafkaRecord } from '../../protocol/kafka/batch.ts'
import { JSON_LENGTH_MAX } from '../../protocol/admin/schemas.ts'
import type { Backend } from '../backend.ts'
import type { Session } from '../sessions.ts'
import { object, type Schema } from './openapi.ts'

/** Other binary events can look like ids, and each id costs a call. */
const SCHEMAS_MAX = 32
/** Every follower has its own cache. A larger schema costs a call for each batch. */
const KNOWN_BYTES_MAX = 64 * 1024
const HEADER = Buffer.from('__value_schema_id')

export const DECODE_QUERY: Schema = {
  type: 'boolean',
  description: "Adds `decoded` to each event that names a registered schema, as Confluent's serializers do",
}

export const DECODED: Schema = {
  ...object({ schemaId: { type: 'integer' }, value: { description: 'The event as JSON' } }),
  description: 'Absent if the event was cut, does not fit its schema, or names none that the caller may see',
}

export type Encoded = Pick<KafkaRecord, 'value'> & Partial<Pick<KafkaRecord, 'headers'>>

/** Serves one request, with its caller's rights. */
export class Decoder {
  readonly #host: Backend['host']
  readonly #session: Session
  readonly #scope: string
  readonly #bytesMax: number
  readonly #known = new LruCache<number | string, SchemaDetails>(KNOWN_BYTES_MAX)

  constructor(
    { host }: Backend,
    { session, params }: { readonly session: Session; readonly params: unknown },
    { eventBytesMax = Infinity }: { readonly eventBytesMax?: number | undefined } = {},
  ) {
    this.#host = host
    this.#session = session
    this.#scope = (params as { scope: string }).scope
    this.#bytesMax = eventBytesMax
  }

  /** The member `decoded` of each event's object, with its comma. Empty for an event that cannot be decoded. */
  async decode(events: readonly Encoded[], signal: AbortSignal): Promise<string[]> {
    const members = events.map(() => '')
    const framed = events.flatMap((event, nth) => {
      const frame = (event.value?.length ?? Infinity) <= this.#bytesMax ? frameOf(event) : undefined
      return frame === undefined ? [] : [{ ...frame, nth }]
    })
    let length = 0
    for (const [name, some] of [...Map.groupBy(framed, ({ name }) => name)].slice(0, SCHEMAS_MAX))
      try {
        const { id, schemaType, schema, imports } = await this.#find(name, signal)
        const engine = (await import('../../schemas/engine.ts')).engineOf(this.#host)
        const payloads = some.map(({ payload }) => payload)
        for (const [at, one] of (await engine.toJson({ schemaType, schema, imports }, payloads)).entries())
          if ('json' in one && (length += one.json.length) <= JSON_LENGTH_MAX)
            members[some[at]!.nth] = `,"decoded":{"schemaId":${id},"value":${one.json}}`
      } catch (error) {
        // The schema is unknown or hidden, the controller is away, or the job has exceeded its limits.
        if (!(error instanceof ControllerError) && (error as Error).name !== 'SchemaError') throw error
      }
    return members
  }

  async #find(name: number | string, signal: AbortSignal): Promise<SchemaDetails> {
    const query = { scope: this.#scope, ...(typeof name === 'number' ? { id: name } : { guid: name }) }
    const known = this.#known.get(name)
    if (known !== undefined) return known
    const found = await this.#session.controller.getSchema(query, { signal })
    this.#known.set(name, found, JSON.stringify(found).length)
    return found
  }
}

/** The value in a result of `Decoder.decode`. */
export function jsonOfDecoded(member: string): string | undefined {
  const name = '"value":'
  return member === '' ? undefined : member.slice(member.indexOf(name) + name.length, -1)
}

/** The id or the GUID of the event's schema, and the payload. Protobuf's message indexes follow the id, also in a header. */
function frameOf({ value, headers }: Encoded): { name: number | string; payload: Buffer } | undefined {
  if (value === null) return undefined
  const header = headers?.findLast(({ key }) => key.equals(HEADER))?.value
  const bytes = header ? Buffer.concat([header, value]) : value
  const id = idOf(bytes)
  if (id !== undefined) return { name: id, payload: payloadOf(bytes) }
  if (bytes[0] !== 1 || bytes.length < 17) return undefined
  const guid = bytes.toString('hex', 1, 17).replace(/^(.{8})(.{4})(.{4})(.{4})/, '$1-$2-$3-$4-')
  return { name: guid, payload: bytes.subarray(17) }
}
