/**
 * Encodes records as JSON values of table entries, `{"v":1,"w":"<write id>","r":<record>}` (docs/formats/metadata.md).
 *
 * The segment store checksums what it stores, so a value with a known version is trusted without checking each field. Any other
 * value is damaged or comes from a newer release, and is reported as `data-loss`.
 *
 * JSON has no bigints and no maps: they are written as `{"$n":"123"}` and `{"$m":[[id,offset],...]}`.
 */
import { ControllerError } from '../../protocol/controller/service.ts'
import { TABLE_VALUE_BYTES_MAX } from '../../protocol/limits.ts'

export interface RecordCodec<T> {
  /** What a record describes, for error messages: `stream`. */
  readonly what: string
  /** The version that is written. Raise it with every change that an older release would misread, and `VERSION` in identity.ts with it. */
  readonly version: number
  /** Versions that can still be read. */
  readonly olderVersions?: readonly number[]
  /** What the record has to leave of the limit. */
  spareBytes?(record: T): number
  toJson(record: T): unknown
  fromJson(json: unknown, version: number): T
}

/** For records that JSON can hold as they are. */
export function plainCodec<T>(what: string): RecordCodec<T> {
  return { what, version: 1, toJson: (record) => record, fromJson: (json) => json as T }
}

export interface DecodedRecord<T> {
  readonly record: T
  /** Random for each write, so that a writer recognizes its own value after an answer was lost. */
  readonly writeId: string
}

export function encodeRecord<T>(
  codec: RecordCodec<T>,
  written: { key: string; record: T; writeId: string },
): Buffer {
  const { key, record, writeId } = written
  const value = Buffer.from(
    JSON.stringify({ v: codec.version, w: writeId, r: codec.toJson(record) }, tagged),
    'utf8',
  )
  const bytesMax = TABLE_VALUE_BYTES_MAX - (codec.spareBytes?.(record) ?? 0)
  if (value.length > bytesMax)
    throw new ControllerError(
      'invalid-argument',
      `The record of ${codec.what} '${key}' would take ${value.length} bytes, but at most ${bytesMax} fit`,
    )
  return value
}

export function decodeRecord<T>(
  codec: RecordCodec<T>,
  stored: { key: string; value: Buffer },
): DecodedRecord<T> {
  const what = `The record of ${codec.what} '${stored.key}'`
  let json: { readonly v?: unknown; readonly w?: unknown; readonly r?: unknown }
  try {
    const parsed: unknown = untagged(JSON.parse(stored.value.toString('utf8')))
    json = typeof parsed === 'object' && parsed !== null ? parsed : {}
  } catch (error) {
    throw new ControllerError('data-loss', `${what} cannot be read`, { cause: error })
  }
  const { v: version, w: writeId } = json
  const readable = [...(codec.olderVersions ?? []), codec.version]
  if (typeof version !== 'number' || !readable.includes(version) || typeof writeId !== 'string')
    throw new ControllerError(
      'data-loss',
      `${what} has version ${version === undefined ? 'none' : JSON.stringify(version)}, this controller reads version ${readable.join(' and ')}`,
    )
  return { record: codec.fromJson(json.r, version), writeId }
}

function tagged(_key: string, value: unknown): unknown {
  if (typeof value === 'bigint') return { $n: String(value) }
  if (value instanceof Map) return { $m: [...(value as ReadonlyMap<bigint, number>)] }
  return value
}

/** Done after parsing: as an argument of `JSON.parse`, this would make reading a long record five times slower. */
function untagged(json: unknown): unknown {
  if (typeof json !== 'object' || json === null) return json
  if (Array.isArray(json)) return json.map(untagged)
  if ('$n' in json) return BigInt(json.$n as string)
  if ('$m' in json) return new Map(untagged(json.$m) as [bigint, number][])
  return Object.fromEntries(Object.entries(json).map(([name, value]) => [name, untagged(value)]))
}
