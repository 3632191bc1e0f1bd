/** Confluent's framing of an event: a zero byte, the schema's id as a big-endian int32, and the payload. */
import { inParallel } from '../../base/concurrency/queues.ts'
import type { ControllerService } from '../../protocol/controller/service.ts'
import type { StreamName } from '../../protocol/names.ts'
import type { ParsedSchema } from '../../schemas/format.ts'
import { asMillraceError, isMillraceError } from '../errors.ts'
import type { Wait } from '../wire/segment-calls.ts'

const PREFIX_BYTES = 5
const IDS_AT_ONCE = 8

/** Undefined if the event has no prefix. JSON never begins with a zero byte. */
export function idOf(event: Uint8Array): number | undefined {
  if (event.length < PREFIX_BYTES || event[0] !== 0) return undefined
  return (event[1]! << 24) | (event[2]! << 16) | (event[3]! << 8) | event[4]!
}

export function payloadOf(event: Uint8Array): Buffer {
  return Buffer.from(event.buffer, event.byteOffset + PREFIX_BYTES, event.length - PREFIX_BYTES)
}

export function framed(id: number, payload: Uint8Array): Uint8Array {
  const event = Buffer.allocUnsafe(PREFIX_BYTES + payload.length)
  event[0] = 0
  event.writeInt32BE(id, 1)
  event.set(payload, PREFIX_BYTES)
  return event
}

/** The parsed schemas of a stream's events. An id never changes its schema, so no entry expires. */
export class SchemaCache {
  readonly #controller: ControllerService
  readonly #name: StreamName
  readonly #schemas = new Map<number, ParsedSchema>()

  constructor(controller: ControllerService, name: StreamName) {
    this.#controller = controller
    this.#name = name
  }

  get(id: number): ParsedSchema | undefined {
    return this.#schemas.get(id)
  }

  /** Rejects `not-found`. */
  async load(id: number, wait: Wait): Promise<ParsedSchema> {
    const { scope, stream } = this.#name
    const found = await this.#controller.getSchema({ scope, id }, wait).catch((error: unknown) => {
      throw asMillraceError(error, `${scope}/${stream}`)
    })
    const { FORMATS } = await import('../../schemas/formats.ts')
    const parsed = (await FORMATS[found.schemaType]()).parse(found)
    this.#schemas.set(id, parsed)
    return parsed
  }

  /** Loads the schemas that these events name. An unknown id is the fault of one event, so it is not an error here. */
  async fetch(events: readonly Uint8Array[], wait: Wait): Promise<void> {
    const missing = new Set<number>()
    for (const event of events) {
      const id = idOf(event) ?? 0
      if (id > 0 && !this.#schemas.has(id)) missing.add(id)
    }
    await inParallel([...missing], IDS_AT_ONCE, async (id) => {
      await this.load(id, wait).catch((error: unknown) => {
        if (!isMillraceError(error) || error.code !== 'not-found') throw error
      })
    })
  }
}
