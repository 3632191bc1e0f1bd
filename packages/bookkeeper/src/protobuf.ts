/** BookKeeper's Protobuf messages by field number. Generated code would copy each entry into its request. */
import { BinaryReader, BinaryWriter, WireType } from '@bufbuild/protobuf/wire'

type Value = number | string | Buffer
/** Values by field number. An array is a repeated field. */
export type Fields = Readonly<Record<number, Value | Value[]>>

/** A new writer costs more than a small message. A writer that has thrown holds half a message, and is not reused. */
let idleWriter: BinaryWriter | undefined

/** `open` ends the message with the start of a field whose bytes the caller sends separately, to avoid a copy. */
export function encode(fields: Fields, open?: { readonly id: number; readonly length: number }): Buffer {
  const writer = idleWriter ?? new BinaryWriter()
  idleWriter = undefined
  for (const [id, values] of Object.entries(fields))
    for (const value of Array.isArray(values) ? values : [values]) {
      writer.tag(Number(id), typeof value === 'number' ? WireType.Varint : WireType.LengthDelimited)
      if (typeof value === 'number') writer.int64(value)
      else if (typeof value === 'string') writer.string(value)
      else writer.bytes(value)
    }
  if (open !== undefined) writer.tag(open.id, WireType.LengthDelimited).uint32(open.length)
  idleWriter = writer
  return Buffer.from(writer.finish())
}

/** A decoded message. */
export class Message {
  readonly #bytes: Buffer
  readonly #fields: { id: number; value: number | Buffer; from: number; to: number }[] = []

  /** With `isDelimited`, the message follows its length. Throws if it is malformed. */
  constructor(bytes: Buffer = Buffer.alloc(0), { isDelimited = false }: { isDelimited?: boolean } = {}) {
    this.#bytes = bytes
    const reader = new BinaryReader(bytes)
    const end = isDelimited ? reader.uint32() + reader.pos : bytes.length
    while (reader.pos < end) {
      const from = reader.pos
      const [id, type] = reader.tag()
      // The reader returns subarrays, and a subarray of a Buffer is a Buffer.
      const value =
        type === WireType.Varint
          ? Number(reader.int64())
          : ((type === WireType.LengthDelimited ? reader.bytes() : reader.skip(type, id)) as Buffer)
      this.#fields.push({ id, value, from, to: reader.pos })
    }
  }

  number(id: number): number | undefined {
    const value = this.#fields.find((field) => field.id === id)?.value
    return typeof value === 'number' ? value : undefined
  }

  /** The values of a field with a length, which may be repeated. They are not copied. */
  buffers(id: number): Buffer[] {
    return this.#fields.flatMap((field) =>
      field.id === id && typeof field.value !== 'number' ? [field.value] : [],
    )
  }

  /** Encodes the message with some fields replaced. All others stay as they are, including unknown ones. */
  with(changes: Fields): Buffer {
    const kept = this.#fields.filter(({ id }) => !(id in changes))
    return Buffer.concat([...kept.map(({ from, to }) => this.#bytes.subarray(from, to)), encode(changes)])
  }
}
