/**
 * Protobuf. A schema is the text of a `.proto` file, or its descriptor in base64. A decoded value is a message of
 * `@bufbuild/protobuf`. A value to encode is such a message, or a plain object in the form of ProtoJSON.
 */
import { Buffer } from 'node:buffer'
import {
  type DescFile,
  type DescMessage,
  type FileRegistry,
  fromBinary,
  fromJson,
  type JsonValue,
  isMessage,
  toBinary,
  toJson,
} from '@bufbuild/protobuf'
import { nestedTypes } from '@bufbuild/protobuf/reflect'
import { FileDescriptorProtoSchema } from '@bufbuild/protobuf/wkt'
import { lossOf } from '../../protocol/json-values.ts'
import type { ResolvedSchema, SchemaProblem } from '../../protocol/admin/schemas.ts'
import { checkSize, orSchemaError, type ParsedSchema, problemIn, SchemaError } from '../format.ts'
import { builtIn } from './built-in.ts'
import { problemsReading } from './compatibility.ts'
import { link } from './linker.ts'
import { parseText, type Source } from './parser.ts'
import { print } from './printer.ts'
import { indexesOf, open } from './wire.ts'

/** A file's name is no part of its schema. Confluent's registry gives every descriptor this one. */
const FILE_NAME = 'default'

function load({ schema, imports }: ResolvedSchema): FileRegistry {
  const files = new Map<string, DescFile>()

  function importFile(name: string): DescFile {
    const file = files.get(name) ?? builtIn(name)
    if (file === undefined)
      throw new SchemaError({ path: name, reason: 'is imported, but is not among the references' })
    return typeof file === 'string' ? add(name, file) : file
  }

  function add(name: string, text: string): DescFile {
    const file = orSchemaError(() => compile(name, text), name).getFile(name)!
    files.set(name, file)
    return file
  }

  function compile(name: string, text: string): FileRegistry {
    checkSize(text)
    const linked = (source: Source) =>
      link({ ...source, file: Object.assign(source.file, { name }) }, importFile)
    if (!/^[\w+/]+={0,2}$/.test(text.trim())) return linked(parseText(text))
    // A descriptor goes through its text, so that both forms have the same rules and the same result.
    const file = orSchemaError(
      () => fromBinary(FileDescriptorProtoSchema, Buffer.from(text, 'base64')),
      'descriptor',
    )
    return linked(parseText(print(file, linked({ file, options: [] }))))
  }

  // The well-known files import each other, so a registered copy of one would define its types twice.
  for (const { name, schema: text } of imports) if (typeof builtIn(name) !== 'object') add(name, text)
  return compile(FILE_NAME, schema)
}

/** The value as JSON would give it back, with ProtoJSON's form for what JSON lacks. */
function toProtoJson(given: unknown, key: string): JsonValue | undefined {
  if (typeof given === 'string' || typeof given === 'boolean' || given === null) return given
  if (given instanceof Uint8Array) return Buffer.from(given).toString('base64')
  if (typeof given === 'number' && Number.isFinite(given)) return given
  if (typeof given === 'number' || typeof given === 'bigint') return String(given)
  if (typeof given !== 'object') return undefined
  const isBoxed = given instanceof String || given instanceof Number || given instanceof Boolean
  if (isBoxed || JSON.isRawJSON(given)) return JSON.parse(JSON.stringify(given)) as JsonValue
  const value: unknown = 'toJSON' in given && typeof given.toJSON === 'function' ? given.toJSON(key) : given
  const lost = lossOf(given, value)
  if (lost !== undefined) throw new TypeError(`Protobuf cannot represent ${lost} in '${key}'`)
  if (typeof value !== 'object' || value === null) return toProtoJson(value, key)
  if (Array.isArray(value)) return Array.from(value, (item, nth) => toProtoJson(item, String(nth)) ?? null)
  const fields = Object.entries(value).map(([name, field]) => [name, toProtoJson(field, name)] as const)
  return Object.fromEntries(fields.filter(([, field]) => field !== undefined)) as JsonValue
}

class ProtobufSchema implements ParsedSchema {
  readonly canonical: string
  readonly #registry: FileRegistry
  readonly #file: DescFile
  readonly #messages: readonly DescMessage[]

  constructor(schema: ResolvedSchema) {
    this.#registry = load(schema)
    this.#file = this.#registry.getFile(FILE_NAME)!
    this.#messages = [...nestedTypes(this.#file)].filter((type) => type.kind === 'message')
    this.canonical = print(this.#file.proto, this.#registry)
    // Full names make the text longer, and what is stored must parse again.
    checkSize(this.canonical)
  }

  serialized(): string {
    return Buffer.from(toBinary(FileDescriptorProtoSchema, this.#file.proto)).toString('base64')
  }

  problemsReading(writer: ParsedSchema): SchemaProblem[] {
    return problemsReading(this.#file, (writer as ProtobufSchema).#file)
  }

  check(payload: Buffer): SchemaProblem | undefined {
    return problemIn(() => open(this.#file, payload))
  }

  decode(payload: Buffer): unknown {
    const { type, body } = open(this.#file, payload)
    // The values of `bytes` fields are views of the input, which the caller may reuse.
    return orSchemaError(() => fromBinary(type, new Uint8Array(body)))
  }

  toJson(payload: Buffer): unknown {
    const { type, body } = open(this.#file, payload)
    const options = { registry: this.#registry, alwaysEmitImplicit: true }
    return orSchemaError(() => toJson(type, fromBinary(type, body), options))
  }

  encode(value: unknown, options?: { readonly message?: string | undefined }): Uint8Array {
    const name = options?.message ?? (value as { $typeName?: string } | undefined)?.$typeName
    const names = [name, `${this.#file.proto.package}.${name}`]
    const type = this.#messages.find(({ typeName }) => name === undefined || names.includes(typeName))
    if (type === undefined)
      throw new SchemaError({ path: name ?? '', reason: 'the schema has no such message' })
    return orSchemaError(() => {
      const message = isMessage(value, type)
        ? value
        : fromJson(type, toProtoJson(value, '') ?? null, { registry: this.#registry })
      return Buffer.concat([indexesOf(type), toBinary(type, message)])
    })
  }
}

export function parse(schema: ResolvedSchema): ParsedSchema {
  return orSchemaError(() => new ProtobufSchema(schema))
}
