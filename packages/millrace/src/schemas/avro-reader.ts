/**
 * Decodes Avro's binary encoding. The decoder of `avsc` is not used on clients' bytes: it trusts the count of an array,
 * accepts an int of any size and any byte as a boolean, and does not say where a value is wrong.
 */
import { Buffer, isUtf8 } from 'node:buffer'
import type { Type, types } from 'avsc'
import { pointerOf, SchemaError } from './format.ts'

/** Nulls and empty records take no bytes. A payload may have this many of them, and one more for each of its bytes. */
const EMPTY_VALUES_MAX = 1024

export class AvroReader {
  readonly #bytes: Buffer
  readonly #isJson: boolean
  readonly #path: (string | number)[] = []
  #at = 0
  #emptyValuesLeft: number

  /** With `isJson`, bytes become base64, and numbers that JSON cannot hold become strings. */
  constructor(bytes: Buffer, isJson: boolean) {
    this.#bytes = bytes
    this.#isJson = isJson
    this.#emptyValuesLeft = EMPTY_VALUES_MAX + bytes.length
  }

  readAll(type: Type): unknown {
    const value = this.#read(type)
    if (this.#at < this.#bytes.length)
      this.#fail(`has ${this.#bytes.length - this.#at} bytes after the value`)
    return value
  }

  #read(type: Type): unknown {
    switch (type.typeName) {
      case 'null':
        return null
      case 'boolean':
        return [false, true][this.#bytes[this.#take(1)]!] ?? this.#fail('is not a boolean')
      case 'int':
        return this.#int()
      case 'abstract:long':
        return this.#number(this.#long())
      case 'float':
        return this.#number(this.#bytes.readFloatLE(this.#take(4)))
      case 'double':
        return this.#number(this.#bytes.readDoubleLE(this.#take(8)))
      case 'string':
        return this.#string()
      case 'bytes':
        return this.#binary(this.#int())
      case 'fixed':
        return this.#binary((type as types.FixedType).size)
      case 'enum':
        return (type as types.EnumType).symbols[this.#int()] ?? this.#fail(`is not a symbol of ${type.name}`)
      case 'array': {
        const items: unknown[] = []
        this.#blocks(() => items.push(this.#member(items.length, (type as types.ArrayType).itemsType)))
        return items
      }
      case 'map': {
        const entries: [string, unknown][] = []
        this.#blocks(() => {
          const key = this.#string()
          entries.push([key, this.#member(key, (type as types.MapType).valuesType as Type)])
        })
        return Object.fromEntries(entries)
      }
      case 'union:unwrapped':
      case 'union:wrapped': {
        const branch = (type as types.WrappedUnionType).types[this.#int()]
        const value = this.#read(branch ?? this.#fail('is not a branch of the union'))
        return value === null || type.typeName === 'union:unwrapped'
          ? value
          : { [branch!.branchName!]: value }
      }
      default: {
        const record: Record<string, unknown> = {}
        for (const field of (type as types.RecordType).fields)
          record[field.name] = this.#member(field.name, field.type)
        return record
      }
    }
  }

  #member(key: string | number, type: Type): unknown {
    const start = this.#at
    this.#path.push(key)
    const value = this.#read(type)
    if (this.#at === start && --this.#emptyValuesLeft < 0)
      this.#fail('has too many values that take no bytes')
    this.#path.pop()
    return value
  }

  /** A negative count is followed by the size of its block, which other readers use to skip it. */
  #blocks(readItem: () => void): void {
    for (let count = this.#int(); count !== 0; count = this.#int()) {
      const end = count < 0 ? this.#int() + this.#at : undefined
      for (let left = Math.abs(count); left > 0; left--) readItem()
      if (end !== undefined && end !== this.#at) this.#fail('has a block of the wrong size')
    }
  }

  #long(): number | bigint {
    let small = 0
    for (let scale = 1; scale < 2 ** 49; scale *= 128) {
      const byte = this.#bytes[this.#take(1)]!
      small += (byte & 127) * scale
      if (byte < 128) return small % 2 === 0 ? small / 2 : -(small + 1) / 2
    }
    let large = BigInt(small)
    for (let shift = 49n, byte = 128; byte >= 128; shift += 7n) {
      byte = this.#bytes[this.#take(1)]!
      if (shift === 63n && byte > 1) this.#fail('has more than 64 bits')
      large |= BigInt(byte & 127) << shift
    }
    const value = (large >> 1n) ^ -(large & 1n)
    return Number.isSafeInteger(Number(value)) ? Number(value) : value
  }

  #int(): number {
    const value = this.#long()
    return typeof value === 'number' && value === (value | 0) ? value : this.#fail('has more than 32 bits')
  }

  #number(value: number | bigint): unknown {
    return this.#isJson && !Number.isFinite(value) ? String(value) : value
  }

  #string(): string {
    const start = this.#take(this.#int())
    const text = this.#bytes.toString('utf8', start, this.#at)
    if (text.includes('\ufffd') && !isUtf8(this.#bytes.subarray(start, this.#at))) this.#fail('is not UTF-8')
    return text
  }

  #binary(size: number): unknown {
    const bytes = this.#bytes.subarray(this.#take(size), this.#at)
    return this.#isJson ? bytes.toString('base64') : Buffer.from(bytes)
  }

  /** Returns where the bytes start. */
  #take(size: number): number {
    if (size < 0) this.#fail('has a negative length')
    if (this.#at + size > this.#bytes.length) this.#fail('ends too early')
    this.#at += size
    return this.#at - size
  }

  #fail(reason: string): never {
    throw new SchemaError({ path: pointerOf(this.#path), reason })
  }
}
