/** The schema registry's records, as the controller, the HTTP API and the clients exchange them. The names are Confluent's. */

export type SchemaType = 'AVRO' | 'JSON' | 'PROTOBUF'

/** What a stream checks of each new event: nothing, that it names a version of the subject, or also that it fits. */
export type Validation = 'off' | 'id' | 'full'

/** A version of another subject that a schema uses under `name`: an Avro type, a `$ref`, or the path of an `import`. */
export interface SchemaReference {
  readonly name: string
  readonly subject: string
  readonly version: number
}

export interface Schema {
  readonly schemaType: SchemaType
  /** The source text. Protobuf also accepts a serialized `FileDescriptorProto` in base64. */
  readonly schema: string
  readonly references: readonly SchemaReference[]
}

/** A schema with everything that it refers to, directly or not. */
export interface ResolvedSchema {
  readonly schemaType: SchemaType
  readonly schema: string
  /** Each once, and after those that it uses. */
  readonly imports: readonly { readonly name: string; readonly schema: string }[]
}

export interface SchemaVersion extends Schema {
  readonly subject: string
  readonly version: number
  /** Unique in the scope. Equal schemas have one id. */
  readonly id: number
  readonly guid: string
}

/** Why a schema is incompatible, or a value invalid. `path` is a JSON Pointer, or the name of a field or type. */
export interface SchemaProblem {
  readonly path: string
  readonly reason: string
}

/** The subject of a stream's events, as in Confluent's `TopicNameStrategy`. */
export function subjectOf(stream: string): string {
  return `${stream}-value`
}
