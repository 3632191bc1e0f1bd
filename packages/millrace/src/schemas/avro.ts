/**
 * Avro 1.12. A long is a number, or a bigint beyond 2^53. Bytes are Buffers, and a logical type is its underlying type.
 * The value of a union is plain, or `{ branch: value }` if two branches have the same type in JavaScript.
 */
import { Buffer } from 'node:buffer'
import avsc, { type ForSchemaOptions, type Schema, type Type, type types } from 'avsc'
import type { ResolvedSchema, SchemaProblem } from '../protocol/admin/schemas.ts'
import { AvroReader } from './avro-reader.ts'
import {
  checkSize,
  orSchemaError,
  type ParsedSchema,
  pointerOf,
  problemIn,
  SCHEMA_DEPTH_MAX,
  SchemaError,
} from './format.ts'

const LONG = avsc.types.LongType.__with({
  isValid: (n: unknown) => (typeof n === 'bigint' ? n === BigInt.asIntN(64, n) : Number.isSafeInteger(n)),
  toBuffer(n: number | bigint) {
    const bytes = Buffer.alloc(8)
    bytes.writeBigInt64LE(BigInt(n))
    return bytes
  },
  fromBuffer: (bytes: Buffer) => bytes.readBigInt64LE(),
  fromJSON(n: unknown) {
    if (!LONG.isValid(n)) throw new Error('not a long')
    return n
  },
  toJSON: (n: unknown) => n,
  compare: (a: bigint, b: bigint) => Number(a > b) - Number(a < b),
}) as Type

const isLong = (schema: unknown): boolean =>
  schema === 'long' || (schema as { type?: unknown })?.type === 'long'
const branchesOf = (type: Type): Type[] | undefined => (type as Partial<types.WrappedUnionType>).types
const kindOf = (type: Type): string => type.typeName.replace('abstract:', '').replace('error', 'record')
const nameOf = (type: Type): string => type.branchName ?? `[${branchesOf(type)!.map(nameOf).join(', ')}]`
const unqualified = (type: Type): string | undefined => type.name?.split('.').at(-1)

interface Copier {
  _copy(value: unknown, options?: { readonly wrap?: number }): unknown
}

/** The default of a union may fit any branch. `avsc` tries only the first, when it copies with `wrap: 2`. */
function withAnyDefault(Union: typeof types.WrappedUnionType): typeof types.WrappedUnionType {
  return class extends Union implements Copier {
    _copy(value: unknown, options?: { readonly wrap?: number }): unknown {
      if (options?.wrap !== 2) return (Union.prototype as unknown as Copier)._copy.call(this, value, options)
      for (const branch of this.types) {
        try {
          const copy = (branch as unknown as Copier)._copy(value, options)
          return this.typeName === 'union:wrapped' ? branch.wrap(copy) : copy
        } catch {
          // The next branch may fit.
        }
      }
      throw new Error('it fits no branch')
    }
  }
}

const PlainUnion = withAnyDefault(avsc.types.UnwrappedUnionType)
const WrappedUnion = withAnyDefault(avsc.types.WrappedUnionType)
const JAVASCRIPT_TYPES = [/int|long|float|double/, /string|enum/, /bytes|fixed/, /record|map/]

/** Follows the specification where `avsc` does not. */
function typeHook(schema: Schema, options: ForSchemaOptions): Type | undefined {
  if (isLong(schema)) return LONG
  if (Array.isArray(schema)) {
    const branches = schema.map((branch) => avsc.Type.forSchema(branch, options))
    const isAmbiguous = JAVASCRIPT_TYPES.some(
      (same) => branches.filter((b) => same.test(kindOf(b))).length > 1,
    )
    return new (isAmbiguous ? WrappedUnion : PlainUnion)(branches as never, options)
  }
  // A full name sets the namespace of the type's aliases and members, whatever `namespace` says.
  const named = schema as { name?: unknown; namespace?: unknown }
  const namespace = /^(.*)\.[^.]*$/.exec(String(named.name))?.[1]
  if (namespace !== undefined && namespace !== named.namespace)
    return avsc.Type.forSchema({ ...named, namespace } as Schema, options)
  const name = typeof schema === 'string' ? schema : (schema as { type?: unknown }).type
  if (typeof name !== 'string' || /^(record|error|enum|fixed|array|map)$/.test(name)) return undefined
  // avsc would find these on the prototype of its table of types.
  if (
    name in Object.prototype &&
    !Object.hasOwn(options.registry, `${options.namespace}.${name}`) &&
    !Object.hasOwn(options.registry, name)
  )
    throw new Error(`undefined type name: ${name}`)
  return options.registry[`${options.namespace}.${name}`] ?? options.registry[name]
}

type Source = { readonly source?: string } | undefined

function keepLongDefault(this: { type?: unknown }, key: string, value: unknown, context?: Source): unknown {
  const isRounded = key === 'default' && !Number.isSafeInteger(value) && /^-?\d+$/.test(context?.source ?? '')
  return isRounded && [this.type].flat().some(isLong) ? BigInt(context!.source!) : value
}

const KEY_ORDER = [
  'type',
  'name',
  'namespace',
  'doc',
  'fields',
  'symbols',
  'items',
  'values',
  'size',
  'default',
]

/** Keys are sorted, because Java's serializers look a schema up in their own order and not in that of its file. */
function canonicalOf(json: unknown, depth = 1): string {
  if (typeof json !== 'object' || json === null)
    return typeof json === 'bigint' ? String(json) : JSON.stringify(json)
  if (depth > SCHEMA_DEPTH_MAX) throw new Error(`the schema is nested deeper than ${SCHEMA_DEPTH_MAX} levels`)
  if (Array.isArray(json)) return `[${json.map((item) => canonicalOf(item, depth + 1)).join()}]`
  const keys = new Set([...KEY_ORDER.filter((key) => key in json), ...Object.keys(json).sort()])
  const member = (key: string) => `${JSON.stringify(key)}:${canonicalOf(Reflect.get(json, key), depth + 1)}`
  return `{${[...keys].map(member).join()}}`
}

function load(text: string, registry: Record<string, Type>): { type: Type; canonical: string } {
  checkSize(text)
  const json = JSON.parse(text, keepLongDefault) as Schema
  const canonical = canonicalOf(json)
  return { canonical, type: avsc.Type.forSchema(json, { registry, typeHook, noAnonymousTypes: true }) }
}

/**
 * The specification's "Schema Resolution". `createResolver` judges only types without members: it stops at the first
 * problem, gives no path, and takes a record that failed in one branch of a union as readable from then on.
 */
function problemsReading(readerRoot: Type, writerRoot: Type): SchemaProblem[] {
  const records = new Map<string, SchemaProblem[]>()
  const matches = (reader: Type, writer: Type) =>
    kindOf(reader) === kindOf(writer) &&
    (unqualified(reader) === unqualified(writer) || reader.aliases!.includes(writer.name!))

  function compare(reader: Type, writer: Type, path: string): SchemaProblem[] {
    const written = branchesOf(writer)
    if (written !== undefined) return written.flatMap((branch) => compare(reader, branch, path))
    const problem = (reason: string) => [{ path, reason }]
    const mismatch = () => problem(`${nameOf(writer)} cannot be read as ${nameOf(reader)}`)
    const branches = branchesOf(reader)
    if (branches !== undefined) {
      if (branches.some((branch) => compare(branch, writer, path).length === 0)) return []
      const closest = branches.find((branch) => matches(branch, writer))
      return closest === undefined ? mismatch() : compare(closest, writer, path)
    }
    const { ArrayType, EnumType, MapType, RecordType } = avsc.types
    if (reader.name !== undefined && !matches(reader, writer)) return mismatch()
    if (reader instanceof RecordType) return compareRecords(reader, writer as types.RecordType)
    if (reader instanceof ArrayType && writer instanceof ArrayType)
      return compare(reader.itemsType, writer.itemsType, `${path}[]`)
    if (reader instanceof MapType && writer instanceof MapType)
      return compare(reader.valuesType as Type, writer.valuesType as Type, `${path}[]`)
    if (writer instanceof RecordType || writer instanceof ArrayType || writer instanceof MapType)
      return mismatch()
    try {
      reader.createResolver(writer, { ignoreNamespaces: true })
      return []
    } catch {
      if (kindOf(reader) === 'fixed') return problem(`the size of ${reader.name} differs`)
      if (!(reader instanceof EnumType)) return mismatch()
      const missing = (writer as types.EnumType).symbols.filter((symbol) => !reader.symbols.includes(symbol))
      return problem(`the reader's ${reader.name} lacks ${missing.join(', ')}, and has no default`)
    }
  }

  function compareRecords(reader: types.RecordType, writer: types.RecordType): SchemaProblem[] {
    const key = `${reader.name} ${writer.name}`
    if (records.has(key)) return records.get(key)!
    // A record that contains itself is readable unless one of its other fields is not.
    records.set(key, [])
    const written = new Map(writer.fields.map((field) => [field.name, field.type]))
    const problems = reader.fields.flatMap((field) => {
      const path = `${unqualified(reader)}.${field.name}`
      const [name, other] = [...new Set([field.name, ...field.aliases])].filter((one) => written.has(one))
      if (other !== undefined) return [{ path, reason: `matches both ${name} and ${other} of the writer` }]
      if (name !== undefined) return compare(field.type, written.get(name)!, path)
      const reason = 'the writer lacks this field, and the reader has no default for it'
      return field.defaultValue() === undefined ? [{ path, reason }] : []
    })
    return records.set(key, [...new Set(problems)]).get(key)!
  }

  return [...new Set(compare(readerRoot, writerRoot, ''))]
}

/** Turns the strings that `toJson` makes of bytes and numbers back. What does not fit stays, for the error message. */
function fromJson(type: Type, value: unknown): unknown {
  const branches = branchesOf(type)
  if (type.typeName === 'union:unwrapped') {
    if (type.isValid(value)) return value
    return (
      branches!.map((branch) => fromJson(branch, value)).find((one) => one !== value && type.isValid(one)) ??
      value
    )
  }
  const kind = kindOf(type)
  if (/bytes|fixed/.test(kind) && value instanceof Uint8Array) return Buffer.from(value)
  if (typeof value === 'string') {
    if (/bytes|fixed/.test(kind) && /^[\w+/]*={0,2}$/.test(value)) return Buffer.from(value, 'base64')
    if (kind === 'long' && /^-?\d+$/.test(value)) return BigInt(value)
    if (/float|double/.test(kind) && /^(NaN|-?Infinity)$/.test(value)) return Number(value)
  }
  if (typeof value !== 'object' || value === null || !/record|map|array|union/.test(kind)) return value
  if (Array.isArray(value))
    return kind === 'array' ? value.map((item) => fromJson((type as types.ArrayType).itemsType, item)) : value
  const { fields, valuesType } = type as Partial<types.RecordType & types.MapType>
  const members = Object.entries(value).map(([key, held]) => {
    const inner =
      fields?.find(({ name }) => name === key)?.type ?? branches?.find((one) => one.branchName === key)
    return [key, (inner ?? valuesType) === undefined ? held : fromJson(inner ?? (valuesType as Type), held)]
  })
  return Object.fromEntries(members)
}

class AvroSchema implements ParsedSchema {
  readonly canonical: string
  readonly #type: Type

  constructor({ schema, imports }: ResolvedSchema) {
    const registry = Object.create(null) as Record<string, Type>
    for (const used of imports) orSchemaError(() => load(used.schema, registry), used.name)
    const { type, canonical } = orSchemaError(() => load(schema, registry))
    this.canonical = canonical
    this.#type = type
  }

  problemsReading(writer: ParsedSchema): SchemaProblem[] {
    return orSchemaError(() => problemsReading(this.#type, (writer as AvroSchema).#type))
  }

  check(payload: Buffer): SchemaProblem | undefined {
    return problemIn(() => this.decode(payload))
  }

  decode(payload: Buffer): unknown {
    return orSchemaError(() => new AvroReader(payload, false).readAll(this.#type))
  }

  toJson(payload: Buffer): unknown {
    return orSchemaError(() => new AvroReader(payload, true).readAll(this.#type))
  }

  encode(value: unknown): Uint8Array {
    const errorHook = (path: string[], wrong: unknown, type: Type) => {
      const reason = wrong === undefined ? 'is missing' : `is not a valid ${nameOf(type)}`
      throw new SchemaError({ path: pointerOf(path), reason })
    }
    return orSchemaError(() => {
      if (this.#type.isValid(value)) return this.#type.toBuffer(value)
      const converted = fromJson(this.#type, value)
      this.#type.isValid(converted, { errorHook })
      return this.#type.toBuffer(converted)
    })
  }
}

export function parse(schema: ResolvedSchema): ParsedSchema {
  return new AvroSchema(schema)
}
